#!/bin/sh
# ago(i) looks like a function of the clock, as now() is. It is a macro that contains the word
# current_timestamp, which DuckDB resolves in the caller's scope. If a table in FROM has a column of
# that name, ago() subtracts from the column, although the statement does not mention it.
#
# Seen with duckdb 2.0.1, for a column with the value 2001-01-02:
#     ago(INTERVAL 1 DAY) is in 2001: True
#     now() - INTERVAL 1 DAY is in 2001: False
#
# Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet 'duckdb==2.0.1'
cat > "$directory/see.py" <<'PYTHON'
import sys

import duckdb

duckdb.execute("""CREATE TABLE t AS SELECT TIMESTAMP '2001-01-02' AS "current_timestamp" """)
seen = []
for time in ("ago(INTERVAL 1 DAY)", "now() - INTERVAL 1 DAY"):
    [(is_old,)] = duckdb.sql(f"SELECT year({time}) = 2001 FROM t").fetchall()
    print(f"{time} is in 2001: {is_old}")
    seen.append(is_old)
sys.exit(seen != [True, False])
PYTHON
"$directory/venv/bin/python" "$directory/see.py"

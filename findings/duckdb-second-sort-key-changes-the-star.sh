#!/bin/sh
# If COLUMNS(*) is the only key of ORDER BY, it stands for the result columns, as ALL does. Beside
# another key, it stands for the columns of the FROM clause. Appending a key to break ties can
# therefore reorder rows that were not tied.
#
# Seen with duckdb 2.0.1:
#     SELECT score FROM t ORDER BY COLUMNS(*)           [10, 20, 30]
#     SELECT score FROM t ORDER BY COLUMNS(*), score    [20, 30, 10]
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

duckdb.execute("CREATE TABLE t AS FROM (VALUES (1, 20), (2, 30), (3, 10)) v(id, score)")
expected = {
    "SELECT score FROM t ORDER BY COLUMNS(*)": [10, 20, 30],
    "SELECT score FROM t ORDER BY COLUMNS(*), score": [20, 30, 10],
}
seen = {sql: [value for (value,) in duckdb.sql(sql).fetchall()] for sql in expected}
for sql, values in seen.items():
    print(f"{sql:49} {values}")
sys.exit(seen != expected)
PYTHON
"$directory/venv/bin/python" "$directory/see.py"

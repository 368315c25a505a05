#!/bin/sh
# A filter on row_number() should return rows unchanged. For row_number() = 1, DuckDB's optimizer
# can replace the window with an aggregate, which returns a FLOAT -0.0 as 0.0. The sign stays if the
# optimizer is off, so the result depends on the plan.
#
# Seen with duckdb 2.0.1:
#     optimizer on: 0.0
#     optimizer off: -0.0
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

duckdb.execute("CREATE TABLE t AS SELECT i, 1 AS k, -(i % 2)::FLOAT AS x FROM range(4) r(i)")
seen = []
for state in ("on", "off"):
    if state == "off":
        duckdb.execute("PRAGMA disable_optimizer")
    sql = "SELECT x FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY i) = 1"
    [(value,)] = duckdb.sql(sql).fetchall()
    print(f"optimizer {state}: {value}")
    seen.append(str(value))
sys.exit(seen != ["0.0", "-0.0"])
PYTHON
"$directory/venv/bin/python" "$directory/see.py"

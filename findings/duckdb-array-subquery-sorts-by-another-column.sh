#!/bin/sh
# In ORDER BY, a result column's alias takes precedence over an input column, and ALL stands for the
# result columns. Inside ARRAY(SELECT ...), DuckDB follows neither rule. The array is sorted by the
# input column of that name, or by the table's first column, so its order differs from that of the
# same SELECT on its own. A position such as ORDER BY 1 works.
#
# Seen with duckdb 2.0.1:
#     SELECT -rank AS rank FROM t ORDER BY rank    rows [-3, -2, -1]    array [-1, -2, -3]
#     SELECT score FROM t ORDER BY ALL             rows [10, 20, 30]    array [20, 30, 10]
#     SELECT score FROM t ORDER BY 1               rows [10, 20, 30]    array [10, 20, 30]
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

duckdb.execute("CREATE TABLE t AS FROM (VALUES (1, 20), (2, 30), (3, 10)) v(rank, score)")
expected = {
    "SELECT -rank AS rank FROM t ORDER BY rank": ([-3, -2, -1], [-1, -2, -3]),
    "SELECT score FROM t ORDER BY ALL": ([10, 20, 30], [20, 30, 10]),
    "SELECT score FROM t ORDER BY 1": ([10, 20, 30], [10, 20, 30]),
}
seen = {}
for sql in expected:
    rows = [value for (value,) in duckdb.sql(sql).fetchall()]
    [(array,)] = duckdb.sql(f"SELECT ARRAY({sql})").fetchall()
    seen[sql] = rows, array
    print(f"{sql:44} rows {rows}    array {array}")
sys.exit(seen != expected)
PYTHON
"$directory/venv/bin/python" "$directory/see.py"

#!/usr/bin/env bash
# In grouping sets, two spellings of one column are two keys: DuckDB 2.0.1.
#
# Guess: qualifying a column with its table never changes a result.
# Seen: ROLLUP (x, x) returns each group twice, but ROLLUP (x, t.x) returns it once with its value and once with NULL.
# A rewrite that gives both spellings the same name therefore changes the result.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

for keys in ("x, x", "x, t.x"):
    sql = f"SELECT x FROM (VALUES (7)) AS t(x) GROUP BY ROLLUP ({keys}) ORDER BY x"
    print([row[0] for row in duckdb.execute(sql).fetchall()])
PYTHON
)
echo "$seen"
[ "$seen" = "[7, 7, None]
[7, None, None]" ]

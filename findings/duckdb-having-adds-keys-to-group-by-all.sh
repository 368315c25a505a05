#!/usr/bin/env bash
# HAVING adds its columns to the keys of GROUP BY ALL: DuckDB 2.0.1.
#
# Guess: GROUP BY ALL groups by the select list, and an ungrouped column in HAVING is an error.
# Seen: each such column becomes a hidden key. The key is the column, not the expression around it,
# so a result can have several rows with the same visible keys. Moving an expression from a subquery
# into HAVING, or reading it from a precomputed column, therefore changes the result.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

rows = "(SELECT 'a' AS shop, x, abs(x) AS size FROM (VALUES (-1), (1)) AS t(x))"
for condition in ("abs(x) = 1", "size = 1"):
    sql = f"SELECT shop, count(*) FROM {rows} GROUP BY ALL HAVING {condition}"
    print(duckdb.execute(sql).fetchall())
PYTHON
)
echo "$seen"
[ "$seen" = "[('a', 1), ('a', 1)]
[('a', 2)]" ]

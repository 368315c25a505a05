#!/usr/bin/env bash
# A constant grouping key replaces every equal literal outside the aggregates: DuckDB 2.0.1.
#
# Guess: a literal keeps its value and type, whatever the query groups by.
# Seen: if the query groups by `0 AS k`, the 0 in coalesce(max(x), 0) is that key. It is NULL in the
# total row of a ROLLUP. It is also an INTEGER, so the result is no longer a SMALLINT.
# A rewrite that adds a literal to such a query can therefore change the result.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

for key in (5, 0):
    result = duckdb.execute(
        f"SELECT {key} AS k, coalesce(max(x), 0) FROM (VALUES (NULL::SMALLINT)) AS t(x) "
        "GROUP BY ROLLUP (k) ORDER BY k"
    )
    print(result.description[1][1], result.fetchall())
PYTHON
)
echo "$seen"
[ "$seen" = "SMALLINT [(5, 0), (None, 0)]
INTEGER [(0, 0), (None, None)]" ]

#!/usr/bin/env bash
# DuckDB 2.0.1 keeps a distinct count for each column that can be more than five times too high for strings.
#
# Guess: `stats(x).approx_unique` is about as accurate as `approx_count_distinct(x)`, whatever the type and the order of the rows.
# Seen: a million rows have 125,000 values. The aggregate is within 5 % of that. The stored statistic is a fifth too high for
# integers. For strings it is 3.3 times the true count if the values are interleaved, and 5.6 times if equal values are adjacent,
# as the IDs of visits or orders are. A size that is estimated from the statistic, such as that of a GROUP BY, has the same error.
# Output: the statistic / the aggregate, each as a multiple of the true count, as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
cat >"$work/probe.py" <<'PYTHON'
import duckdb

engine = duckdb.connect(config={"threads": 1})
for order, visit in (("adjacent", "i // 8"), ("interleaved", "i % 125000")):
    engine.execute(
        f"CREATE OR REPLACE TABLE t AS SELECT {visit} AS integers, 'visit-' || ({visit}) AS strings FROM range(1000000) AS r(i)"
    )
    for column in ("integers", "strings"):
        ((stored,),) = engine.execute(f"SELECT stats({column}).approx_unique::BIGINT FROM t LIMIT 1").fetchall()
        ((counted,),) = engine.execute(f"SELECT approx_count_distinct({column}) FROM t").fetchall()
        print(f"{order} {column}: {stored / 125000:.1f} / {counted / 125000:.1f}")
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "adjacent integers: 1.2 / 1.0
adjacent strings: 5.6 / 1.0
interleaved integers: 1.2 / 1.0
interleaved strings: 3.3 / 1.0" ]

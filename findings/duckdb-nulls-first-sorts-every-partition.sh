#!/usr/bin/env bash
# DuckDB 2.0.1 finds the first row of each partition without sorting, but not with NULLS FIRST,
# which is what PostgreSQL's `ORDER BY t DESC` means.
#
# Guess: for a NOT NULL column, the position of NULLs does not affect the plan.
# Seen: with NULLS LAST, an aggregate replaces `row_number() ... = 1`. With NULLS FIRST, the plan
# keeps the window operator, which sorts all rows.
# Output: LAST:aggregate FIRST:window
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
cat >"$work/probe.py" <<'PYTHON'
import duckdb

duckdb.execute("CREATE TABLE readings (sensor INT NOT NULL, t INT NOT NULL)")
duckdb.execute("INSERT INTO readings SELECT i % 100, i FROM range(100000) r(i)")
seen = []
for nulls in ("LAST", "FIRST"):
    number = f"row_number() OVER (PARTITION BY sensor ORDER BY t DESC NULLS {nulls})"
    plan = duckdb.execute(f"EXPLAIN (FORMAT json) FROM readings QUALIFY {number} = 1").fetchone()[1]
    seen.append(nulls + ":" + "window" * ("WINDOW" in plan) + "aggregate" * ("GROUP_BY" in plan))
print(*seen)
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "LAST:aggregate FIRST:window" ]

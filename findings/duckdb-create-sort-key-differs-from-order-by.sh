#!/usr/bin/env bash
# create_sort_key does not always give the order of ORDER BY: DuckDB 2.0.1.
#
# Guess: sorting by create_sort_key(x, 'ASC NULLS LAST') is the same as ORDER BY x, because the function exists for that purpose.
# Seen: the key of an interval compares months, days and microseconds one after another, so 1 month follows 31 days. ORDER BY
# normalizes the intervals first. The key also ignores the collation of its argument. A program that sorts by these keys outside
# DuckDB must exclude both cases.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

for values in ("INTERVAL 1 MONTH, INTERVAL 31 DAY, INTERVAL 800 HOUR", "'a', 'B'"):
    key = "x" if "INTERVAL" in values else "x COLLATE NOCASE"
    for order in (key, f"create_sort_key({key}, 'ASC NULLS LAST')"):
        sql = f"SELECT x::VARCHAR AS shown FROM unnest([{values}]) AS t(x) ORDER BY {order}"
        print(", ".join(row[0] for row in duckdb.execute(sql).fetchall()))
PYTHON
)
echo "$seen"
[ "$seen" = "1 month, 31 days, 800:00:00
800:00:00, 31 days, 1 month
a, B
B, a" ]

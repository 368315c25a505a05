#!/usr/bin/env bash
# time_bucket aligns its buckets in UTC, whatever the session's time zone is: DuckDB 2.0.1.
#
# Guess: a bucket of one day starts at local midnight, as the result of date_trunc does.
# Seen: it starts at midnight in UTC, unless the third argument names a zone.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

duckdb.execute("SET TimeZone = 'Asia/Tokyo'")
for call in (
    "date_trunc('day', t)",
    "time_bucket(INTERVAL 1 DAY, t)",
    "time_bucket(INTERVAL 1 DAY, t, 'Asia/Tokyo')",
):
    sql = f"SELECT {call}::VARCHAR FROM (SELECT TIMESTAMPTZ '2024-04-19 03:00+09' AS t)"
    print(duckdb.execute(sql).fetchone()[0])
PYTHON
)
echo "$seen"
[ "$seen" = '2024-04-19 00:00:00+09
2024-04-18 09:00:00+09
2024-04-19 00:00:00+09' ]

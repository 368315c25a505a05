#!/usr/bin/env bash
# With a time zone, time_bucket depends on the zone's history since 2000: DuckDB 2.0.1.
#
# Guess: buckets start at whole local hours or at local midnight, and never go back in time.
# Seen: buckets of hours count elapsed time from local midnight on 2000-01-03. Norfolk Island has
# moved its clocks by half an hour since then, so its buckets now start at half past the hour. Before
# that origin, daily buckets are not monotonic on the day before a skipped midnight: in Havana on
# 1997-04-05, 00:00 belongs to that day's bucket, and 00:30 to a bucket of the day before.
# Output: 2026-06-01 19:30, 1997-04-05 00:00, 1997-04-04 01:00
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(cd "$work" && python3 - <<'PYTHON'
import duckdb

cases = [
    ("2 hours", "2026-06-01 21:10", "Pacific/Norfolk"),
    ("1 day", "1997-04-05 00:00", "America/Havana"),
    ("1 day", "1997-04-05 00:30", "America/Havana"),
]
starts = []
for width, local, zone in cases:
    bucket = f"time_bucket(INTERVAL '{width}', timezone('{zone}', TIMESTAMP '{local}'), '{zone}')"
    sql = f"SELECT strftime(timezone('{zone}', {bucket}), '%Y-%m-%d %H:%M')"
    starts += duckdb.execute(sql).fetchone()
print(*starts, sep=", ")
PYTHON
)
echo "$seen"
[ "$seen" = "2026-06-01 19:30, 1997-04-05 00:00, 1997-04-04 01:00" ]

#!/usr/bin/env bash
# DuckDB 2.0.1 adds the parts of an interval in another order if the time has a time zone.
#
# Guess: in UTC, a TIMESTAMPTZ minus an interval is the same time as a TIMESTAMP minus that interval.
# Seen: for a TIMESTAMP, the month is subtracted first. For a TIMESTAMPTZ, the hours are. At the end of a month,
# the results are a day apart.
# Output: 2026-11-29 02:00:00|2026-11-30 02:00:00+00
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

duckdb.execute("SET TimeZone = 'UTC'")
sql = "SELECT ({} '2026-12-31' - INTERVAL '1 month 22 hours')::VARCHAR"
print(*(duckdb.execute(sql.format(kind)).fetchone()[0] for kind in ("TIMESTAMP", "TIMESTAMPTZ")), sep="|")
PYTHON
)
echo "$seen"
[ "$seen" = "2026-11-29 02:00:00|2026-11-30 02:00:00+00" ]

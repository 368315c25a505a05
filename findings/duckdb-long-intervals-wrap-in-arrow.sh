#!/usr/bin/env bash
# DuckDB 2.0.1 hands an interval of more than 292 years in hours to Arrow as another interval, without an error.
#
# Guess: what does not fit Arrow's 64 bits of nanoseconds is carried into the days, or refused.
# Seen: the microseconds are multiplied by 1,000 and wrap around. 3 million hours, as 3 million sessions of an hour add up to, arrive as
# a negative time. fetchall() gives the right value.
# Output: fetchall 3000000 hours; Arrow 0 days and -2124096 hours
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" duckdb==2.0.1 pyarrow==26.0.1
cat >"$work/probe.py" <<'PYTHON'
import duckdb

sql = "SELECT to_hours(3000000)"
plain = duckdb.sql(sql).fetchall()[0][0].total_seconds() / 3600
arrow = duckdb.sql(sql).to_arrow_table()[0][0].value
print(f"fetchall {plain:.0f} hours; Arrow {arrow.days} days and {arrow.nanoseconds / 3.6e12:.0f} hours")
PYTHON
seen=$(PYTHONPATH=$work/packages python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "fetchall 3000000 hours; Arrow 0 days and -2124096 hours" ]

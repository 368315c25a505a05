#!/usr/bin/env bash
# Arrow's kernels apply no daylight saving time after 2037.
#
# Guess: Arrow and Python's zoneinfo read the same system files, so their local times are equal.
# Seen with pyarrow 27.0.0 and Debian's tzdata 2025b: `local_timestamp` agrees with zoneinfo in July 2037. In July 2038, it uses New York's winter offset, without an error, whereas zoneinfo continues the zone's rule.
# Output: 2037: Arrow 8, zoneinfo 8 | 2038: Arrow 7, zoneinfo 8
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/lib" pyarrow==27.0.0
cd "$work"
cat >probe.py <<'PYTHON'
import datetime as dt
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.compute as pc

zone, seen = "America/New_York", []
for year in (2037, 2038):
    noon = dt.datetime(year, 7, 1, 12, tzinfo=dt.UTC)
    local = pc.local_timestamp(pa.array([noon], pa.timestamp("us", zone)))[0].as_py()
    seen.append(f"{year}: Arrow {local.hour}, zoneinfo {noon.astimezone(ZoneInfo(zone)).hour}")
print(" | ".join(seen))
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = '2037: Arrow 8, zoneinfo 8 | 2038: Arrow 7, zoneinfo 8' ]

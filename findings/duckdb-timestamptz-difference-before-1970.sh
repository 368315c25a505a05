#!/usr/bin/env bash
# Before 1970, a difference of two TIMESTAMPTZ values can have mixed signs: DuckDB 2.0.1.
#
# Guess: in UTC, subtracting two TIMESTAMPTZ values gives the same fields as for two TIMESTAMPs.
# Seen: if the difference is a microsecond short of a whole day, it becomes one day and a negative
# microsecond, so `extract(day ...)` is 1 instead of 0. The same times in 1971 give no days.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

duckdb.execute("SET TimeZone = 'UTC'")
for kind, year in (("TIMESTAMPTZ", 1969), ("TIMESTAMP", 1969), ("TIMESTAMPTZ", 1971)):
    end, start = f"{kind} '{year}-03-02 10:00:00.500400'", f"{kind} '{year}-03-01 10:00:00.500401'"
    print(duckdb.execute(f"SELECT ({end} - {start})::VARCHAR").fetchone()[0], end="; ")
PYTHON
)
echo "$seen"
[ "$seen" = "1 day -00:00:00.000001; 23:59:59.999999; 23:59:59.999999; " ]

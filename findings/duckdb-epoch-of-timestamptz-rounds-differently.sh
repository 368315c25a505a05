#!/usr/bin/env bash
# In UTC, `epoch` can return different doubles for a TIMESTAMPTZ and for the same TIMESTAMP.
#
# Guess: Both types store the same number of microseconds, so the results are equal.
# Seen with DuckDB 2.0.1: For a TIMESTAMP, the result is the microseconds divided by a million. For a TIMESTAMPTZ, it differs from that in the last bit for some values with a fraction of a second. A query that is rewritten from one type to the other therefore changes its result.
# Output: TIMESTAMP: 1447412732.72862 | TIMESTAMPTZ: 1447412732.7286198 | quotient: 1447412732.72862
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/lib" duckdb==2.0.1
cd "$work"
cat >probe.py <<'PYTHON'
import duckdb

duckdb.execute("SET TimeZone = 'UTC'")
sql = """
SELECT epoch(make_timestamp(us)), epoch(make_timestamptz(us)), us / 1e6
FROM (VALUES (1447412732728620)) AS t(us)
"""
print("TIMESTAMP: %r | TIMESTAMPTZ: %r | quotient: %r" % duckdb.execute(sql).fetchone())
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'TIMESTAMP: 1447412732.72862 | TIMESTAMPTZ: 1447412732.7286198 | quotient: 1447412732.72862' ]

#!/usr/bin/env bash
# greatest and least of INTERVAL values disagree with the comparison operators in DuckDB 2.0.1.
#
# Guess: greatest(a, b) is b if a < b.
# Seen: 1 day < 36 hours is true, and ORDER BY, max and list_max agree, but greatest returns 1 day. It appears to compare months,
# then days, then the time, without converting between them. PostgreSQL 15 returns 36 hours.
# Output: less True, greatest 1 day, list_max 36:00:00
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
cat >"$work/probe.py" <<'PYTHON'
import duckdb

less, greatest, largest = duckdb.sql(
    "SELECT a < b, greatest(a, b)::VARCHAR, list_max([a, b])::VARCHAR "
    "FROM (VALUES (INTERVAL '1 day', INTERVAL '36 hours')) AS spans(a, b)"
).fetchall()[0]
print(f"less {less}, greatest {greatest}, list_max {largest}")
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "less True, greatest 1 day, list_max 36:00:00" ]

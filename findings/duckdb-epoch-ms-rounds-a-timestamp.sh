#!/usr/bin/env bash
# DuckDB's `epoch_ms` rounds a timestamp to the nearest millisecond, but truncates an interval.
#
# Guess: `epoch_ms(t)` equals `epoch_us(t) // 1000`, so `epoch_ms(t) >= n` selects the same rows as `t >= epoch_ms(n)`.
# Seen with DuckDB 2.0.1: The last half millisecond of a year gets the number of the next year's first millisecond. A filter on Unix milliseconds therefore includes that row, and the equivalent range of timestamps does not.
# Output: rounded: 1767225600000 | divided: 1767225599999 | interval: 999
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/lib" duckdb==2.0.1
cd "$work"
cat >probe.py <<'PYTHON'
import duckdb

[row] = duckdb.sql(
    "SELECT epoch_ms(t), epoch_us(t) // 1000, epoch_ms(t - TIMESTAMP '2025-12-31 23:59:59') "
    "FROM (SELECT TIMESTAMP '2025-12-31 23:59:59.9996' AS t)"
).fetchall()
print("rounded: {} | divided: {} | interval: {}".format(*row))
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'rounded: 1767225600000 | divided: 1767225599999 | interval: 999' ]

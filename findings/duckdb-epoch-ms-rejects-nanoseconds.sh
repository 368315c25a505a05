#!/usr/bin/env bash
# `epoch_ms` fails for a nanosecond timestamp, as pandas 2 writes to Parquet: DuckDB 2.0.1.
#
# Guess: `epoch_ms` accepts a TIMESTAMP_NS, as `epoch` and `epoch_us` do.
# Seen: the call binds, but each value raises an error about a cast from INT64 to INT64. A cast of
# the argument to TIMESTAMP avoids the error.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

duckdb.execute("CREATE TABLE t AS SELECT TIMESTAMP_NS '1970-01-01 00:00:01' AS ts")
for call in ("epoch_us(ts)", "epoch_ms(ts::TIMESTAMP)", "epoch_ms(ts)"):
    try:
        print(duckdb.execute(f"SELECT {call} FROM t").fetchone()[0], end="; ")
    except duckdb.Error as error:
        print(error)
PYTHON
)
echo "$seen"
[ "$seen" = "1000000; 1000; Conversion Error: Unimplemented type for cast (INT64 -> INT64)" ]

#!/bin/sh
# PostgreSQL's idiom for a Unix time is TIMESTAMP 'epoch' + n * INTERVAL '1 second'. DuckDB accepts a
# BIGINT for n, but converts it to 32 bits. The idiom therefore fails for seconds after January 2038,
# and for any recent time in milliseconds. It works if n is a DOUBLE.
#
# Seen with duckdb 2.0.1:
#     BIGINT ['2038-01-19 03:14:07', 'InvalidInputException', 'InvalidInputException']
#     DOUBLE ['2038-01-19 03:14:07', '2038-01-19 03:14:08', '2024-04-17 00:00:00']
#
# Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet 'duckdb==2.0.1'
cd "$directory"
venv/bin/python - <<'PYTHON'
import sys

import duckdb


def outcome(count, unit, kind):
    time = f"TIMESTAMP 'epoch' + {count}::{kind} * INTERVAL 1 {unit}"
    try:
        return duckdb.sql(f"SELECT ({time})::VARCHAR").fetchall()[0][0]
    except duckdb.Error as error:
        return type(error).__name__


times = (2**31 - 1, "SECOND"), (2**31, "SECOND"), (1713312000000, "MILLISECOND")
seen = []
for kind in "BIGINT", "DOUBLE":
    seen.append([outcome(*time, kind) for time in times])
    print(kind, seen[-1])
right = ["2038-01-19 03:14:07", "2038-01-19 03:14:08", "2024-04-17 00:00:00"]
sys.exit(seen != [[right[0], *["InvalidInputException"] * 2], right])
PYTHON

#!/bin/sh
# A Unix time in milliseconds is exact as a DOUBLE, and DECIMAL(38, 6) has room for it. Yet the cast
# between them changes the value. A cast through BIGINT does not.
#
# Seen with duckdb 2.0.1:
#     ['1713312000000.999936', '1713312000001.000000']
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

seen = [
    duckdb.sql(f"SELECT 1713312000001::{kinds}::DECIMAL(38, 6)::VARCHAR").fetchall()[0][0]
    for kinds in ("DOUBLE", "DOUBLE::BIGINT")
]
print(seen)
sys.exit(seen != ["1713312000000.999936", "1713312000001.000000"])
PYTHON

#!/usr/bin/env bash
# DuckDB 2.0.1 skips row groups by Parquet's deprecated `min` and `max` of strings, which are in signed byte order.
#
# Guess: the format says that these fields are in signed order whatever the type, so a reader ignores them for strings.
# Seen: of 'a', 'z' and 'é', an old writer records 'é' as the minimum, because its first byte is negative. DuckDB then finds no row
# with 'a'. pyarrow ignores such bounds. The script replaces the statistics of a new file with those that an old writer records.
# Output: rows with 'a': DuckDB by WHERE 0, DuckDB in all rows 1, pyarrow 1
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" duckdb==2.0.1 pyarrow==27.0.0
cat >"$work/probe.py" <<'PYTHON'
import struct
import sys
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

path = Path(sys.argv[1]) / "old.parquet"
pq.write_table(pa.table({"s": ["a", "z", "é"]}), path, store_schema=False)
data = path.read_bytes()
start = len(data) - 8 - struct.unpack("<i", data[-8:-4])[0]
footer = data[start:-8]
for new, old in [
    # null_count, max_value, min_value and their exactness become max, min and null_count
    (b"\x36\x00\x28\x02\xc3\xa9\x18\x01a\x11\x11", b"\x18\x01z\x18\x02\xc3\xa9\x16\x00"),
    (b"\x19\x1c\x1c\x00\x00\x00", b"\x00"),  # no column_orders
]:
    assert footer.count(new) == 1
    footer = footer.replace(new, old)
path.write_bytes(data[:start] + footer + struct.pack("<i", len(footer)) + b"PAR1")
counts = [
    len(duckdb.execute(f"FROM '{path}' WHERE s = 'a'").fetchall()),
    duckdb.execute(f"FROM '{path}'").fetchall().count(("a",)),
    pq.read_table(path, filters=[("s", "=", "a")]).num_rows,
]
print("rows with 'a': DuckDB by WHERE {}, DuckDB in all rows {}, pyarrow {}".format(*counts))
sys.exit(counts != [0, 1, 1])
PYTHON
PYTHONPATH="$work/packages" python3 "$work/probe.py" "$work"

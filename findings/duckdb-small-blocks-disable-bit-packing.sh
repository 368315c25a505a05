#!/usr/bin/env bash
# With a small block size, DuckDB stores wide integers without bit-packing.
#
# Guess: The block size sets a file's minimum size, and hardly affects the size of a large table.
# Seen with DuckDB 2.0.1: A BIGINT column with the values 0 to 96 is bit-packed only in blocks of at least 64 KiB, and a HUGEINT column only in blocks of at least 128 KiB. In smaller blocks, both are uncompressed, without a warning. Sums have the type HUGEINT, so a table of aggregates becomes several times larger.
# Output: 16: Uncompressed Uncompressed | 32: Uncompressed Uncompressed | 64: BitPacking Uncompressed | 128: BitPacking BitPacking
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/lib" duckdb==2.0.1
cd "$work"
cat >probe.py <<'PYTHON'
import duckdb

seen = []
for kib in (16, 32, 64, 128):
    duckdb.execute(
        f"ATTACH 'b{kib}.duckdb' AS b{kib} (BLOCK_SIZE {kib * 1024});"
        f"CREATE TABLE b{kib}.t AS SELECT i % 97 AS a, (i % 97)::HUGEINT AS b FROM range(100000) r(i);"
        f"CHECKPOINT b{kib}"
    )
    methods = duckdb.execute(
        f"SELECT mode(compression) FROM pragma_storage_info('b{kib}.t') "
        "WHERE segment_type <> 'VALIDITY' GROUP BY column_name ORDER BY column_name"
    ).fetchall()
    seen.append(f"{kib}: {' '.join(method for (method,) in methods)}")
print(" | ".join(seen))
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = '16: Uncompressed Uncompressed | 32: Uncompressed Uncompressed | 64: BitPacking Uncompressed | 128: BitPacking BitPacking' ]

"""Deletion vectors of Delta Lake and Iceberg v3: bitmaps of the deleted rows of a data file.

Both formats store a magic number followed by a portable Roaring bitmap of 64-bit positions
(https://github.com/RoaringBitmap/RoaringFormatSpec). This module decodes them without a library,
because loaders must start quickly and the input may be corrupt.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import duckdb

from accel_dask.errors import SnapshotGone, ValidationFailed
from accel_dask.model.datasets.snapshot import DataFile, DeletionVector
from accel_dask.readers.source_files import VECTORS, PathOf, local_path

_MAGIC: Final = 1681511377
_WITH_RUNS, _WITHOUT_RUNS = 12347, 12346
_OFFSET_TABLE_THRESHOLD: Final = 4
"""A bitmap with at least this many containers always has an offset table.

A smaller bitmap omits the table if it uses run containers.
"""
_MAX_ARRAY_CARDINALITY: Final = 4096
"""The maximum cardinality of an array container. Larger containers are stored as bitsets."""
_CONTAINER_BYTES: Final = 8192
_REVERSED: Final = bytes(int(f"{byte:08b}"[::-1], 2) for byte in range(256))
"""A translation table that reverses the bits of a byte. DuckDB numbers bits from the most
significant end, whereas Roaring bitmaps number them from the least significant end.
"""


ReadPart = Callable[[str, int, int], bytes]
"""A function that reads a byte range of a file, given (path, start, exclusive end)."""


def read_part(path: str, start: int, end: int) -> bytes:
    """Read a byte range of a local file. The result is shorter if the file ends before `end`.

    Raises:
        OSError: If the file cannot be read.
    """
    with Path(path).open("rb") as file:
        file.seek(start)
        return file.read(end - start)


def collect_vectors(
    connection: duckdb.DuckDBPyConnection,
    files: Sequence[DataFile],
    relation: str = VECTORS,
    path_of: PathOf = local_path,
    read: ReadPart = read_part,
) -> int:
    """Load the deletion vectors of `files` into a table, and return the number of deleted rows.

    The table is named `relation` and has one row per data file that has a vector. The column `file`
    contains the path. The column `deleted` contains a bit string with one bit per row of the file.

    Raises:
        SnapshotGone: If a vector's file is missing.
        ValidationFailed: If a vector is corrupt or does not match its data file.
    """
    is_created = False
    for file in files:
        vector = file.deletion_vector
        if vector is None:
            continue
        if not is_created:
            kind = "TEMP TABLE" if relation == VECTORS else "TABLE"
            connection.execute(f"CREATE OR REPLACE {kind} {relation} (file VARCHAR, deleted BIT)")
            is_created = True
        bits = deleted_bits(_bitmap(vector, path_of, read), file)
        connection.execute(
            f"INSERT INTO {relation} VALUES ($1, CAST($2 AS BIT))",  # noqa: S608 - an internal name
            [path_of(file.path), bits],
        )
    return sum(f.deletion_vector.record_count for f in files if f.deletion_vector is not None)


def _bitmap(vector: DeletionVector, path_of: PathOf, read: ReadPart) -> bytes:
    """Return the bitmap of a vector, after verifying its length prefix and checksum."""
    if vector.inline:
        return vector.inline
    try:
        stored = read(path_of(vector.path), vector.offset, vector.end)
    except OSError as error:
        raise SnapshotGone(
            f"{vector.path} is no longer available ({error.strerror or error}). Publish the "
            "newest snapshot."
        ) from error
    bitmap = stored[4:-4]
    framed = struct.pack(">I", vector.size_bytes) + bitmap + struct.pack(">I", zlib.crc32(bitmap))
    if stored != framed:
        raise ValidationFailed(
            f"{vector.path} is damaged. The deletion vector at offset {vector.offset} should "
            f"have {vector.size_bytes} bytes, but its length or checksum is wrong. Restore the "
            "file or compact the table."
        )
    return bitmap


def deleted_bits(bitmap: bytes, file: DataFile) -> bytes:
    """Return one bit per row of `file`, most significant first. A set bit marks a deleted row.

    Raises:
        ValidationFailed: If `bitmap` is malformed or does not match the file.
    """
    assert file.deletion_vector is not None
    bits = bytearray(-(-file.record_count // 8))
    try:
        for first_byte, container in _containers(bitmap):
            inside = container[: max(0, len(bits) - first_byte)]
            if any(container[len(inside) :]):
                raise ValueError("it refers to rows past the end of the file")
            bits[first_byte : first_byte + len(inside)] = inside
    except (ValueError, struct.error) as error:
        raise ValidationFailed(
            f"The deletion vector of {file.path} cannot be read: {error}. Compact the table "
            "(rewrite its data files) and publish again."
        ) from error
    deleted = int.from_bytes(bits, "big").bit_count()
    trailing_bits = bits[-1] & (0xFF >> (file.record_count % 8 or 8)) if bits else 0
    if deleted != file.deletion_vector.record_count or trailing_bits:
        raise ValidationFailed(
            f"The deletion vector of {file.path} deletes {deleted} of {file.record_count} rows, "
            f"but the snapshot records {file.deletion_vector.record_count} deleted rows. Compact "
            "the table (rewrite its data files) and publish again."
        )
    return bytes(bits)


def _containers(bitmap: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield `(byte offset, bitset)` for each container (65,536 positions) of a Roaring bitmap."""
    magic, count = struct.unpack_from("<IQ", bitmap)
    if magic != _MAGIC:
        raise ValueError(f"unknown format {magic}")
    at = 12
    for _ in range(count):
        (high,) = struct.unpack_from("<I", bitmap, at)
        size, run_flags, at = _header(bitmap, at + 4)
        keys = struct.unpack_from(f"<{2 * size}H", bitmap, at)
        at += 4 * size
        if not run_flags or size >= _OFFSET_TABLE_THRESHOLD:
            at += 4 * size  # Skip the offset table, because the containers are contiguous.
        for index in range(size):
            key, length = keys[2 * index], keys[2 * index + 1] + 1
            first_byte = (high << 16 | key) * _CONTAINER_BYTES
            if run_flags >> index & 1:
                (runs,) = struct.unpack_from("<H", bitmap, at)
                yield (
                    first_byte,
                    _bits_from_runs(struct.unpack_from(f"<{2 * runs}H", bitmap, at + 2)),
                )
                at += 2 + 4 * runs
            elif length <= _MAX_ARRAY_CARDINALITY:
                yield (
                    first_byte,
                    _bits_from_positions(struct.unpack_from(f"<{length}H", bitmap, at)),
                )
                at += 2 * length
            else:
                (words,) = struct.unpack_from(f"<{_CONTAINER_BYTES}s", bitmap, at)
                yield first_byte, words.translate(_REVERSED)
                at += _CONTAINER_BYTES
    if at != len(bitmap):
        raise ValueError(f"the bitmap has {len(bitmap) - at} unexpected bytes after its end")


def _header(bitmap: bytes, at: int) -> tuple[int, int, int]:
    """Parse the header of the 32-bit bitmap at `at`.

    Return (number of containers, bit mask of the run containers, offset of the container keys).
    """
    cookie, size = struct.unpack_from("<II", bitmap, at)
    if cookie == _WITHOUT_RUNS:
        return size, 0, at + 8
    if cookie & 0xFFFF != _WITH_RUNS:
        raise ValueError(f"unknown bitmap type {cookie}")
    size = (cookie >> 16) + 1
    flag_bytes = (size + 7) // 8
    return size, int.from_bytes(bitmap[at + 4 : at + 4 + flag_bytes], "little"), at + 4 + flag_bytes


def _bits_from_positions(positions: Sequence[int]) -> bytes:
    bits = bytearray(_CONTAINER_BYTES)
    for position in positions:
        bits[position >> 3] |= 0x80 >> (position & 7)
    return bytes(bits)


def _bits_from_runs(runs: Sequence[int]) -> bytes:
    """Convert a Roaring run container to a bitset.

    `runs` has two numbers for each run: the run's start, and its length minus one.
    """
    bits = 0
    for start, more in zip(runs[::2], runs[1::2], strict=True):
        bits |= ((2 << more) - 1) << (65535 - start - more)
    return bits.to_bytes(_CONTAINER_BYTES, "big")

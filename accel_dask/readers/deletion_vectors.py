"""Deletion vectors of Delta Lake and Iceberg v3: rows of a data file that are gone, as a bitmap.

Both formats store the same bytes: a magic number and a roaring bitmap of 64-bit positions in its
portable form (https://github.com/RoaringBitmap/RoaringFormatSpec). They are decoded here, without a
library: loaders start often, and what they read may be damaged.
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
_FEW_CONTAINERS: Final = 4
"""Fewer have no table of offsets where some hold runs."""
_MOST_LISTED: Final = 4096
"""Positions in a container that lists them; with more it has a bit for each."""
_CONTAINER_BYTES: Final = 8192
_REVERSED: Final = bytes(int(f"{byte:08b}"[::-1], 2) for byte in range(256))
"""The engine's bit strings begin with a byte's highest bit, roaring bitmaps with its lowest."""


ReadPart = Callable[[str, int, int], bytes]
"""Gives the bytes of a file from an offset to another one, not included."""


def read_part(path: str, start: int, end: int) -> bytes:
    """The same of a file on a mounted file system; fewer where it ends before.

    Raises:
        OSError: it cannot be read.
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
    """Make the table `relation` from the files' deletion vectors; the number of rows that they
    delete. It has a row for each data file with one: `file`, its path, and `deleted`, a BIT for
    each of its rows.

    Raises:
        SnapshotGone: a vector's file is not there.
        ValidationFailed: a vector cannot be read, or does not fit its data file.
    """
    is_made = False
    for file in files:
        vector = file.deletion_vector
        if vector is None:
            continue
        if not is_made:
            kind = "TEMP TABLE" if relation == VECTORS else "TABLE"
            connection.execute(f"CREATE OR REPLACE {kind} {relation} (file VARCHAR, deleted BIT)")
            is_made = True
        bits = deleted_bits(_bitmap(vector, path_of, read), file)
        connection.execute(
            f"INSERT INTO {relation} VALUES ($1, CAST($2 AS BIT))",  # noqa: S608 - a name of ours
            [path_of(file.path), bits],
        )
    return sum(f.deletion_vector.record_count for f in files if f.deletion_vector is not None)


def _bitmap(vector: DeletionVector, path_of: PathOf, read: ReadPart) -> bytes:
    """The vector's bytes, checked against the length and the checksum around them."""
    if vector.inline:
        return vector.inline
    try:
        stored = read(path_of(vector.path), vector.offset, vector.end)
    except OSError as error:
        raise SnapshotGone(
            f"{vector.path} is not there any more ({error.strerror or error}); publish the newest "
            "snapshot"
        ) from error
    bitmap = stored[4:-4]
    framed = struct.pack(">I", vector.size_bytes) + bitmap + struct.pack(">I", zlib.crc32(bitmap))
    if stored != framed:
        raise ValidationFailed(
            f"{vector.path} is damaged: there is no deletion vector of {vector.size_bytes} bytes "
            f"with a right checksum at {vector.offset}; restore the file, or compact the table"
        )
    return bitmap


def deleted_bits(bitmap: bytes, file: DataFile) -> bytes:
    """A bit for each row of `file`, the first one highest; set: the row is gone.

    Raises:
        ValidationFailed: `bitmap` is none, or not one of this file.
    """
    assert file.deletion_vector is not None
    bits = bytearray(-(-file.record_count // 8))
    try:
        for first_byte, container in _containers(bitmap):
            inside = container[: max(0, len(bits) - first_byte)]
            if any(container[len(inside) :]):
                raise ValueError("it names rows behind the file's end")
            bits[first_byte : first_byte + len(inside)] = inside
    except (ValueError, struct.error) as error:
        raise ValidationFailed(
            f"the deletion vector of {file.path} cannot be read: {error}; compact the table"
        ) from error
    deleted = int.from_bytes(bits, "big").bit_count()
    behind = bits[-1] & (0xFF >> (file.record_count % 8 or 8)) if bits else 0
    if deleted != file.deletion_vector.record_count or behind:
        raise ValidationFailed(
            f"the deletion vector of {file.path} deletes {deleted} of {file.record_count} rows, "
            f"and the snapshot says {file.deletion_vector.record_count}; compact the table"
        )
    return bytes(bits)


def _containers(bitmap: bytes) -> Iterator[tuple[int, bytes]]:
    """The parts of 65536 positions that have any, as bits, each with where its first byte
    belongs."""
    magic, count = struct.unpack_from("<IQ", bitmap)
    if magic != _MAGIC:
        raise ValueError(f"unknown format {magic}")
    at = 12
    for _ in range(count):
        (high,) = struct.unpack_from("<I", bitmap, at)
        size, run_flags, at = _header(bitmap, at + 4)
        keys = struct.unpack_from(f"<{2 * size}H", bitmap, at)
        at += 4 * size
        if not run_flags or size >= _FEW_CONTAINERS:
            at += 4 * size  # where each begins, which is one behind the other
        for index in range(size):
            key, length = keys[2 * index], keys[2 * index + 1] + 1
            first_byte = (high << 16 | key) * _CONTAINER_BYTES
            if run_flags >> index & 1:
                (runs,) = struct.unpack_from("<H", bitmap, at)
                yield first_byte, _of_runs(struct.unpack_from(f"<{2 * runs}H", bitmap, at + 2))
                at += 2 + 4 * runs
            elif length <= _MOST_LISTED:
                yield first_byte, _of_positions(struct.unpack_from(f"<{length}H", bitmap, at))
                at += 2 * length
            else:
                (words,) = struct.unpack_from(f"<{_CONTAINER_BYTES}s", bitmap, at)
                yield first_byte, words.translate(_REVERSED)
                at += _CONTAINER_BYTES
    if at != len(bitmap):
        raise ValueError(f"it has {len(bitmap)} bytes, and ends after {at}")


def _header(bitmap: bytes, at: int) -> tuple[int, int, int]:
    """How many containers there are, a bit for each that holds runs, and where the keys begin."""
    cookie, size = struct.unpack_from("<II", bitmap, at)
    if cookie == _WITHOUT_RUNS:
        return size, 0, at + 8
    if cookie & 0xFFFF != _WITH_RUNS:
        raise ValueError(f"unknown kind {cookie} of bitmap")
    size = (cookie >> 16) + 1
    flag_bytes = (size + 7) // 8
    return size, int.from_bytes(bitmap[at + 4 : at + 4 + flag_bytes], "little"), at + 4 + flag_bytes


def _of_positions(positions: Sequence[int]) -> bytes:
    bits = bytearray(_CONTAINER_BYTES)
    for position in positions:
        bits[position >> 3] |= 0x80 >> (position & 7)
    return bytes(bits)


def _of_runs(runs: Sequence[int]) -> bytes:
    """Of pairs: where a run begins, and how many positions follow."""
    bits = 0
    for start, more in zip(runs[::2], runs[1::2], strict=True):
        bits |= ((2 << more) - 1) << (65535 - start - more)
    return bits.to_bytes(_CONTAINER_BYTES, "big")

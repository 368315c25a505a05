"""Deletion vectors in their stored format, built with pyroaring."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable
from pathlib import Path

from pyroaring import BitMap64

from accel_dask.model.datasets.snapshot import DeletionVector


def bitmap_of(positions: Iterable[int]) -> bytes:
    vector = BitMap64(positions)
    vector.run_optimize()
    return struct.pack("<I", 1681511377) + vector.serialize()


def append_vector(file: Path, positions: set[int]) -> DeletionVector:
    """Append a deletion vector to `file` and return its descriptor."""
    before, bitmap = file.read_bytes() if file.exists() else b"", bitmap_of(positions)
    length, checksum = struct.pack(">I", len(bitmap)), struct.pack(">I", zlib.crc32(bitmap))
    file.write_bytes(before + length + bitmap + checksum)
    return DeletionVector(
        path=str(file), offset=len(before), size_bytes=len(bitmap), record_count=len(positions)
    )

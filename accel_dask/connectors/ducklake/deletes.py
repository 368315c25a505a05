"""Builds one deletion vector that covers all hidden rows of a data file.

DuckLake hides rows in three ways: with a delete file, with deletes that are inlined in the catalog,
and with a column that says in which snapshot each row was inserted. A delete file cannot simply be
passed to the hosts, for two reasons. It can include the deletes of later snapshots, and the paths
in it are outdated if the data files have been moved.
"""

from __future__ import annotations

import io
import struct
from pathlib import Path
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from numpy.typing import NDArray

from accel_dask.connectors.ducklake.metadata import LakeFile
from accel_dask.errors import SnapshotGone, ValidationFailed
from accel_dask.model.datasets.snapshot import DeletionVector
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import is_remote

_SNAPSHOT_COLUMN: Final = "_ducklake_internal_snapshot_id"
_MAGIC: Final = 1681511377
_WITHOUT_RUNS: Final = 12346
_CONTAINER_ROWS: Final = 65536
_MAX_ARRAY_CARDINALITY: Final = 4096


def deletion_vector(file: LakeFile, snapshot: int, objects: Objects) -> DeletionVector | None:
    """Return the rows of `file` that are not part of `snapshot`, or None if there are none.

    Raises:
        SnapshotGone: If a file is missing.
        ValidationFailed: If a file is damaged or refers to a row that does not exist.
    """
    if not (file.inlined_deletes or file.delete_files or file.has_later_rows):
        return None
    hidden = [np.array(file.inlined_deletes, np.int64)]
    for path, size in file.delete_files:
        deletes = _read(path, size, objects, "pos", optional=_SNAPSHOT_COLUMN)
        if _SNAPSHOT_COLUMN in deletes.column_names:
            deletes = deletes.filter(pc.field(_SNAPSHOT_COLUMN) <= snapshot)
        hidden.append(deletes["pos"].to_numpy())
    if file.has_later_rows:
        inserted = _read(file.path, file.size_bytes, objects, _SNAPSHOT_COLUMN)
        hidden.append(np.flatnonzero(inserted[_SNAPSHOT_COLUMN].to_numpy() > snapshot))
    positions = np.concatenate(hidden)
    if not positions.size:
        return None
    if positions.min() < 0 or positions.max() >= min(file.rows, 2**32):
        raise ValidationFailed(
            f"The DuckLake marks a row of {file.path} as deleted, but the row's position is "
            f"outside of that file, which has {file.rows:,} rows. Restore the catalog and its "
            "delete files from a backup."
        )
    mask = np.zeros(file.rows, np.bool_)
    mask[positions] = True
    return DeletionVector(record_count=int(mask.sum()), inline=bitmap_of(mask))


def bitmap_of(mask: NDArray[np.bool_]) -> bytes:
    """Encode the true positions of `mask` in the format of `readers.deletion_vectors`."""
    keys, containers = [], []
    for key, start in enumerate(range(0, len(mask), _CONTAINER_ROWS)):
        part = mask[start : start + _CONTAINER_ROWS]
        count = int(part.sum())
        if count > _MAX_ARRAY_CARDINALITY:
            bits = np.packbits(part, bitorder="little").tobytes()
            containers.append(bits.ljust(_CONTAINER_ROWS // 8, b"\0"))
        elif count:
            containers.append(np.flatnonzero(part).astype("<u2").tobytes())
        else:
            continue
        keys.append(struct.pack("<HH", key, count - 1))
    offsets = np.cumsum([8 + 8 * len(keys), *map(len, containers[:-1])]).astype("<u4")
    header = struct.pack("<IQIII", _MAGIC, 1, 0, _WITHOUT_RUNS, len(keys))
    return b"".join([header, *keys, offsets.tobytes(), *containers])


def _read(path: str, size: int, objects: Objects, column: str, optional: str = "") -> pa.Table:
    """Read one or two integer columns of a Parquet file."""
    try:
        with (
            _ObjectFile(objects, path, size)
            if is_remote(path)
            else Path(path.removeprefix("file://")).open("rb") as opened,
            pq.ParquetFile(opened, pre_buffer=False) as parquet,
        ):
            names = [name for name in parquet.schema_arrow.names if name in {column, optional}]
            table = parquet.read(names, use_threads=False)
    except FileNotFoundError as error:
        raise SnapshotGone(
            f"{path} does not exist. Publish the newest snapshot, or check the 'data_path' option."
        ) from error
    except pa.ArrowInvalid as error:
        raise ValidationFailed(f"{path} cannot be read as Parquet: {error}") from error
    if column not in names or any(c.null_count or c.type != pa.int64() for c in table.columns):
        raise ValidationFailed(
            f"{path} must have a BIGINT column {column!r} without NULLs. Rewrite the table with "
            "ducklake_rewrite_data_files()."
        )
    return table


class _ObjectFile(io.RawIOBase):
    """A seekable file in an object store, so that one column can be read without the others."""

    def __init__(self, objects: Objects, location: str, size: int) -> None:
        self._objects, self._location, self._size = objects, location, size
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        self._position = offset + (0, self._position, self._size)[whence]
        return self._position

    def readinto(self, buffer: Any, /) -> int:
        count = max(0, min(len(buffer), self._size - self._position))
        if count:
            end = self._position + count
            buffer[:count] = self._objects.read(self._location, self._position, end)[0].tobytes()
            self._position = end
        return count

"""Snapshots of a table with daily partitions. The files do not exist on disk."""

from __future__ import annotations

from collections.abc import Iterable

from accel_dask.model.datasets.snapshot import (
    Column,
    ColumnStats,
    DataFile,
    SnapshotId,
    SourceSnapshot,
)
from accel_dask.model.tenant import MIB


def day_file(day: int, name: str = "first", size_bytes: int = MIB) -> DataFile:
    """Return the description of a file with ten rows in which `n` equals `day`."""
    return DataFile(
        path=f"/{day}/{name}.parquet",
        size_bytes=size_bytes,
        record_count=10,
        partition=f"{day:04d}",
        stats=(ColumnStats(name="n", null_count=0, lower=str(day), upper=str(day)),),
    )


def snapshot_of(files: Iterable[DataFile], sequence: int = 1) -> SourceSnapshot:
    return SourceSnapshot(
        snapshot_id=SnapshotId(table_uuid="t", snapshot=str(sequence), schema_id="0"),
        sequence=sequence,
        columns=(Column(name="n", type="BIGINT"),),
        files=tuple(files),
    )

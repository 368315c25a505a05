"""What a dataset's source holds, for whoever declares the dataset or looks at it."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass

from accel_dask.connectors.base import SnapshotInfo
from accel_dask.connectors.registry import open_source
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import Column, SnapshotId


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceDescription:
    """A snapshot of a dataset's source, as it would be loaded."""

    snapshot: SnapshotId
    columns: tuple[Column, ...]
    """Columns that the dataset would hold, with the engine's types."""
    rows: int
    """Rows of all files, before deletes and the dataset's row filter."""
    deleted_rows: int | None
    """At most so many of them are deleted; None: as many as have the values of Iceberg's equality
    deletes."""
    files: int
    size_bytes: int
    """Bytes of the data files, as they are stored."""
    notices: tuple[str, ...] = ()
    """What its owner should know, in sentences: columns that are left out, and why."""


def describe_source(dataset: Dataset, snapshot: str | None = None) -> SourceDescription:
    """Open the source of `dataset` and plan its newest snapshot, or the one that is named, without
    loading anything.

    Raises:
        SnapshotGone: the source has no such snapshot (any more).
        ConfigError: options that do not fit, or a catalog, table or directory that is not there.
        SourceUnavailable: the source did not answer.
        NotAcceleratable: the snapshot uses a feature that would not be read right.
        SchemaUnsupported: a column that the engine cannot hold, or that is not there.
    """
    with closing(open_source(dataset)) as source:
        planned = source.preview(snapshot)
    return SourceDescription(
        snapshot=planned.snapshot_id,
        columns=planned.columns,
        rows=sum(file.record_count for file in planned.files),
        deleted_rows=None
        if any(file.equality for file in planned.files)
        else sum({d.path: d.record_count for file in planned.files for d in file.deletes}.values())
        + sum(f.deletion_vector.record_count for f in planned.files if f.deletion_vector),
        files=len(planned.files),
        size_bytes=sum(file.size_bytes for file in planned.files),
        notices=planned.notices,
    )


def snapshots_of(dataset: Dataset) -> tuple[SnapshotInfo, ...]:
    """The snapshots that the source of `dataset` keeps, newest first; none if it keeps no earlier
    ones.

    Raises:
        ConfigError, SourceUnavailable: as `describe_source`.
    """
    with closing(open_source(dataset)) as source:
        return source.history()

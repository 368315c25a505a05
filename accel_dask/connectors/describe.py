"""Describes the content of a dataset's source without loading it."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass

from accel_dask.connectors.base import SnapshotInfo
from accel_dask.connectors.registry import open_source
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import Column, SnapshotId


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceDescription:
    """A summary of what loading a snapshot would produce."""

    snapshot: SnapshotId
    columns: tuple[Column, ...]
    """The columns that the dataset would load, with their DuckDB types."""
    rows: int
    """The total number of rows in all files. This includes deleted rows, and rows that the
    dataset's row filter excludes.
    """
    deleted_rows: int | None
    """An upper bound on the number of deleted rows.

    The value is None if the table has Iceberg equality deletes, which can match any number of rows.
    """
    files: int
    size_bytes: int
    """The total size of the data files."""
    sort_by: tuple[str, ...] = ()
    """The columns by which the source is sorted or partitioned."""
    notices: tuple[str, ...] = ()
    """Messages for the dataset's owner, such as which columns are omitted and why."""


def describe_source(dataset: Dataset, snapshot: str | None = None) -> SourceDescription:
    """Describe a snapshot of the dataset's source. The default is the latest snapshot.

    Raises:
        SnapshotGone: If the snapshot does not exist.
        ConfigError: If an option is invalid, or the catalog, table or directory does not exist.
        SourceUnavailable: If the source does not respond.
        NotAcceleratable: If the snapshot uses a feature that would be read incorrectly.
        SchemaUnsupported: If a requested column is missing or has an unsupported type.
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
        sort_by=planned.sort_by,
        files=len(planned.files),
        size_bytes=sum(file.size_bytes for file in planned.files),
        notices=planned.notices,
    )


def snapshots_of(dataset: Dataset) -> tuple[SnapshotInfo, ...]:
    """Return the source's snapshots, newest first.

    The result is empty if the source keeps no history.

    Raises:
        ConfigError, SourceUnavailable: See `describe_source`.
    """
    with closing(open_source(dataset)) as source:
        return source.history()

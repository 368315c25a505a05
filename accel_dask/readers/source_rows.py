"""Prepare a shard's files for reading. Both loaders and cold executors use this module."""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass, replace

import duckdb

from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.measurements import ALL_COLUMNS, Contradiction
from accel_dask.readers.deletes import collect_deletes
from accel_dask.readers.deletion_vectors import ReadPart, collect_vectors, read_part
from accel_dask.readers.equality_deletes import equality_delete_joins
from accel_dask.readers.source_files import (
    DELETED_ROWS,
    VECTORS,
    EqualityJoins,
    Footer,
    PathOf,
    local_path,
    read_footers,
    select_rows,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceRows:
    """A shard's source files, ready to be queried. Their footers and deletes have been read."""

    task: LoadTask
    """The load task. Its row counts come from the Parquet footers, not from the table's metadata.
    """
    count: int | None
    """The number of rows before the dataset's row filter is applied.

    It is None if there are equality deletes, because their effect is not known in advance.
    """
    contradictions: tuple[Contradiction, ...]
    """The first row count mismatch that was found, or an empty tuple.

    In a mismatch, the table's metadata and a Parquet footer give different counts for one file.
    """
    footers: Mapping[str, Footer]
    path_of: PathOf
    deleted_rows: str
    vectors: str
    equality_joins: EqualityJoins | None

    def select(self, distrusted: Container[str] = (), file_column: str = "") -> str:
        """Return a SELECT of the shard's rows, without applying the dataset's row filter."""
        return select_rows(
            self.task,
            self.footers,
            self.deleted_rows,
            self.path_of,
            self.vectors,
            self.equality_joins,
            distrusted=distrusted,
            file_column=file_column,
        )


def open_rows(
    connection: duckdb.DuckDBPyConnection,
    task: LoadTask,
    *,
    path_of: PathOf = local_path,
    deleted_rows: str = DELETED_ROWS,
    vectors: str = VECTORS,
    read: ReadPart = read_part,
) -> SourceRows:
    """Prepare the task's files for querying: read their footers and collect their deletes.

    If there are deletes, they are stored in the relations named `deleted_rows` and `vectors`.

    Raises:
        LoadError: If a file is missing, was replaced or cannot be read.
    """
    footers = read_footers(connection, task.files, path_of)
    files = tuple(replace(f, record_count=footers[path_of(f.path)].rows) for f in task.files)
    miscounted = [
        Contradiction(
            column=ALL_COLUMNS,
            detail=f"expected {planned.record_count:,} rows in a file, found {file.record_count:,}",
        )
        for planned, file in zip(task.files, files, strict=True)
        if planned.record_count != file.record_count
    ]
    task = replace(task, files=files)
    deleted = collect_deletes(connection, files, deleted_rows, path_of)
    deleted += collect_vectors(connection, files, vectors, path_of, read)
    equality_joins = equality_delete_joins(connection, task, path_of)
    return SourceRows(
        task=task,
        count=sum(file.record_count for file in files) - deleted
        if equality_joins is None
        else None,
        contradictions=tuple(miscounted[:1]),
        footers=footers,
        path_of=path_of,
        deleted_rows=deleted_rows,
        vectors=vectors,
        equality_joins=equality_joins,
    )

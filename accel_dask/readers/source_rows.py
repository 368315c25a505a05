"""Prepare a shard's files for reading, for loaders and cold executors."""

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
    """The files of a shard, with their footers read and their deletes collected."""

    task: LoadTask
    """The task, with its row counts replaced by those in the footers."""
    count: int | None
    """The number of rows before the row filter, or None if there are equality deletes."""
    contradictions: tuple[Contradiction, ...]
    """The first mismatch between the row counts in the table's metadata and a footer, if any."""
    footers: Mapping[str, Footer]
    path_of: PathOf
    deleted_rows: str
    vectors: str
    equality_joins: EqualityJoins | None

    def select(self, distrusted: Container[str] = (), file_column: str = "") -> str:
        """Return the query for the rows before the row filter; see `select_rows`."""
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
    """Read the footers of the task's files, and create `deleted_rows` and `vectors` if needed.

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

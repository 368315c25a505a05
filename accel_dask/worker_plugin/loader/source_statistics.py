"""Verify the statistics of each source file against the rows of that file.

A file's minimum and maximum values have two uses. They determine which rows a refresh removes from
a shard. They also determine which equality deletes apply to the file. Checking the shard as a whole
would not reveal wrong values for a single file.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import duckdb

from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.file_stats import file_stats
from accel_dask.model.datasets.measurements import Contradiction, find_contradictions
from accel_dask.model.datasets.snapshot import Column, ColumnStats, DataFile
from accel_dask.model.names import quoted
from accel_dask.readers.measuring import column_values, measure
from accel_dask.readers.source_rows import SourceRows


def check_each_file(
    connection: duckdb.DuckDBPyConnection, source: SourceRows, among: Sequence[DataFile] = ()
) -> Iterator[Contradiction]:
    """Compare each source file's statistics with its rows, and yield any mismatches.

    A column is checked only if it can distinguish between files: there must be two files whose
    ranges of values in that column do not overlap. If `source` has only some files of a shard,
    `among` lists all of them.
    """
    task = source.task
    files = {source.path_of(file.path): file for file in task.files}
    claims = {path: file_stats(task.columns, file) for path, file in files.items()}
    compared = [file_stats(task.columns, file) for file in among] or claims.values()
    columns = [c for c in task.columns if _separates(c, [claim.get(c.name) for claim in compared])]
    if not columns:
        return
    # Name the extra column that holds the file's path so that it cannot collide with a real column.
    name = "_" * (1 + max(len(column.name) for column in task.columns))
    select = source.select({column.name for column in columns}, file_column=name)
    for rows, stats, (path,) in measure(connection, select, column_values(columns), [quoted(name)]):
        claimed_rows = files[path].record_count
        yield from find_contradictions(columns, claims[path].values(), claimed_rows, stats, rows)


def _separates(column: Column, claims: Sequence[ColumnStats | None]) -> bool:
    """Return whether at least two of the files have non-overlapping ranges in `column`."""

    def keys(bounds: Iterator[str | None]) -> list[Any]:
        found = (bound_key(column.type, bound) for bound in bounds if bound is not None)
        return [key for key in found if key is not None]

    lowers = keys(claim.lower for claim in claims if claim)
    uppers = keys(claim.upper for claim in claims if claim)
    return bool(lowers and uppers and min(uppers) < max(lowers))

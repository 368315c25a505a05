"""Check the statistics of single files against their rows; used by the loader.

A refresh removes the rows of a file from a shard by the file's bounds. Bounds that are right for
the shard as a whole can still be wrong for each of its files, so they are checked separately.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import duckdb

from accel_dask.executor.sources.measuring import column_values, measure
from accel_dask.executor.sources.source_rows import SourceRows
from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.measurements import Contradiction, find_contradictions
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.names import quoted


def check_each_file(
    connection: duckdb.DuckDBPyConnection, source: SourceRows
) -> Iterator[Contradiction]:
    """Read the columns whose bounds separate the files, and yield contradictions."""
    task = source.task
    if task.rows is None:  # such a shard is never trimmed
        return
    claims = [{s.name: s for s in file.stats if not s.exact} for file in task.files]
    columns = [c for c in task.columns if _separates(c, [claim.get(c.name) for claim in claims])]
    if not columns:
        return
    files = {source.path_of(file.path): file for file in task.files}
    path = "_" * (1 + max(len(column.name) for column in task.columns))  # no column has this name
    select = source.select({column.name for column in columns}, file_column=path)
    for found in measure(connection, select, column_values(columns), [quoted(path)]):
        file = files[found.extra[0]]
        yield from find_contradictions(
            columns, file.stats, file.record_count, found.stats, found.rows
        )


def _separates(column: Column, claims: Sequence[ColumnStats | None]) -> bool:
    """Return whether the bounds of one file end before those of another begin."""

    def keys(bounds: Iterator[str | None]) -> list[Any]:
        found = (bound_key(column.type, bound) for bound in bounds if bound is not None)
        return [key for key in found if key is not None]

    lowers = keys(claim.lower for claim in claims if claim)
    uppers = keys(claim.upper for claim in claims if claim)
    return bool(lowers and uppers and min(uppers) < max(lowers))

"""Read cold shards before their epoch serves: check a sample of files, measure the watermark."""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Any, Final

import duckdb

from accel_dask.errors import LoadError
from accel_dask.executor.sources.deletion_vectors import ReadPart
from accel_dask.executor.sources.measuring import column_values, measure
from accel_dask.executor.sources.source_rows import open_rows
from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.measurements import (
    Contradiction,
    Watermark,
    find_contradictions,
    greatest,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted

log = logging.getLogger(__name__)

ROWS_READ_REGARDLESS: Final = 20_000_000
"""The watermark is measured in this many rows even if their bounds rule out a greater value."""


def check_sample(
    cursor: duckdb.DuckDBPyConnection, sample: LoadTask, read: ReadPart
) -> tuple[Contradiction, ...]:
    """Compare the rows of the files of `sample` with its statistics."""
    try:
        source = open_rows(cursor, sample, read=read)
        select = source.select({column.name for column in sample.columns})
        (found,) = measure(cursor, select, column_values(sample.columns))
    except (LoadError, duckdb.Error) as error:  # a query that needs these rows reports it
        log.warning("statistics of shard %s could not be checked: %s", sample.shard_id, error)
        return ()
    claimed_rows = sum(file.record_count for file in sample.files)
    return (
        *source.contradictions,
        *find_contradictions(sample.columns, sample.stats, claimed_rows, found.stats, found.rows),
    )


def measure_watermark(
    cursor: duckdb.DuckDBPyConnection,
    column: Column,
    shards: Iterable[tuple[LoadTask, str | None]],
    relation_of: Callable[[LoadTask], str],
) -> Watermark:
    """Return the greatest value of `column` in `shards`, each given with its upper bound.

    Shards are read in descending order of their bounds. After `ROWS_READ_REGARDLESS` rows, those
    that cannot have a greater value are skipped. A bound itself is never the result.
    """

    def key_of(text: str | None) -> Any:
        return None if text is None else bound_key(column.type, text)

    keyed = [(task, key_of(upper)) for task, upper in shards]
    keyed.sort(key=lambda pair: (True,) if pair[1] is None else (False, pair[1]), reverse=True)
    best, rows = Watermark(column=column.name), 0
    for task, upper in keyed:
        is_excluded = upper is not None and best.value is not None and upper <= key_of(best.value)
        if best.problem or (is_excluded and rows >= ROWS_READ_REGARDLESS):
            break
        # TRY keeps DuckDB from taking the result from a footer.
        value = f"CAST(max(TRY({quoted(column.name)})) AS VARCHAR)"
        ((found,),) = cursor.execute(f"SELECT {value} FROM {relation_of(task)}").fetchall()
        best = greatest(column, [best.value, found])
        rows += sum(file.record_count for file in task.files)
    return best

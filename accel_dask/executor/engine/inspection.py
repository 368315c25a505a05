"""Inspect cold shards before their epoch is served.

An inspection compares a sample of the files with their statistics. It also measures the
*watermark*, which is the maximum value of a designated column. The watermark shows how recent the
data is.
"""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

import glob
import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

import duckdb

from accel_dask.errors import LoadError
from accel_dask.model.datasets.bounds import MEASURED_CHARACTERS, bound_key, merge_stats
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.measurements import (
    LONG_STRINGS,
    Contradiction,
    Watermark,
    find_contradictions,
    greatest,
)
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.names import quoted
from accel_dask.readers.deletion_vectors import ReadPart
from accel_dask.readers.measuring import column_values, measure
from accel_dask.readers.source_files import file_list, readings_of
from accel_dask.readers.source_rows import SourceRows, open_rows
from accel_dask.sql.types import FLOATS

log = logging.getLogger(__name__)

ROWS_READ_REGARDLESS: Final = 20_000_000
"""The number of rows that the search for a column's maximum reads before it trusts statistics.

Statistics can be wrong, so the search reads every shard at first. After this many rows, it skips a
shard if the statistics say that the shard cannot contain a larger value.
"""
_INTERRUPT_SECONDS: Final = 0.05
_GROUPS_SQL: Final = (
    "SELECT path_in_schema, row_group_num_rows, stats_null_count, "
    "CASE WHEN NOT contains(stats_min_value, '\\') THEN stats_min_value END, "
    "CASE WHEN NOT contains(stats_max_value, '\\') THEN stats_max_value END "
    "FROM parquet_metadata($1)"
)
"""Reads the statistics of each row group. A bound is ignored if it contains a backslash. DuckDB
uses backslashes to escape invalid UTF-8, so such a bound might not be the real value.
"""


@contextmanager
def interrupted_from(cursor: duckdb.DuckDBPyConnection, deadline: float) -> Iterator[None]:
    """Interrupt any statement that runs on `cursor` after the monotonic time `deadline`."""
    done = threading.Event()

    def interrupt() -> None:
        # Interrupt repeatedly, because an interrupt between two statements has no effect.
        while not done.wait(max(deadline - time.monotonic(), _INTERRUPT_SECONDS)):
            cursor.interrupt()

    thread = threading.Thread(target=interrupt, name="inspection-deadline", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def check_sample(
    cursor: duckdb.DuckDBPyConnection, sample: LoadTask, read: ReadPart
) -> tuple[Contradiction, ...]:
    """Compare a source file's statistics with its actual rows, and return the mismatches.

    `sample` contains exactly one file. Both the table format's statistics and the Parquet footer's
    statistics are checked.
    """
    try:
        source = open_rows(cursor, sample, read=read)
        select = source.select({column.name for column in sample.columns})
        (found,) = measure(cursor, select, column_values(sample.columns))
        in_footer = tuple(_check_footer(cursor, source))
    except (LoadError, duckdb.Error) as error:  # Queries that read the file will report it.
        log.warning("Could not verify the statistics of shard %s: %s", sample.shard_id, error)
        return ()
    claimed_rows = sum(file.record_count for file in sample.files)
    return (
        *source.contradictions,
        *find_contradictions(sample.columns, sample.stats, claimed_rows, found.stats, found.rows),
        *in_footer,
    )


def _check_footer(cursor: duckdb.DuckDBPyConnection, source: SourceRows) -> Iterator[Contradiction]:
    """Compare a Parquet footer's statistics with the file's actual values, and yield mismatches.

    DuckDB relies on these statistics to skip row groups.
    """
    (file,) = source.task.files
    path = source.path_of(file.path)
    footer, columns = source.footers[path], source.task.columns
    if not footer.rows:
        return
    groups: dict[str, list[tuple[ColumnStats, int]]] = {}
    chunks = cursor.execute(_GROUPS_SQL, [glob.escape(path)]).fetchall()
    for name, rows, nulls, lower, upper in chunks:
        stats = ColumnStats(name=name, null_count=nulls, lower=lower, upper=upper)
        groups.setdefault(name, []).append((stats, rows))
    values, claims = {}, []
    for column, reading in zip(columns, readings_of(columns, file, footer), strict=True):
        stored = next((one for one in footer.columns if reading.reads(one)), None)
        # DuckDB never uses a floating-point column to skip row groups, because the shard's view
        # replaces that column's NaN values before any filter applies.
        if stored is None or stored.parts or stored.type in FLOATS:
            continue
        values[replace(column, type=stored.type)] = f"TRY({quoted(stored.name)})"
        claims.append(merge_stats(column.name, stored.type, groups.get(stored.name, ())))
    select = f"FROM read_parquet({file_list([path])}, hive_partitioning=false)"
    (found,) = measure(cursor, select, values)
    yield from find_contradictions(values, claims, footer.rows, found.stats, found.rows)


def measure_watermark(
    cursor: duckdb.DuckDBPyConnection,
    column: Column,
    shards: Iterable[tuple[LoadTask, str | None]],
    relation_of: Callable[[LoadTask], str],
    skip_from: float,
) -> Watermark:
    """Return the maximum value of `column` in the given shards.

    Each item of `shards` is a pair: a shard, and an upper bound on its values. Shards are read in
    descending order of their upper bounds. The bounds can be wrong, so at first every shard is
    read. The bounds are trusted once `ROWS_READ_REGARDLESS` rows have been read, or once the
    monotonic time `skip_from` is reached. From then on, a shard is skipped if its upper bound does
    not exceed the maximum so far.

    The result is always a value that was read from a row, never a bound from the statistics.
    """

    def key_of(text: str | None) -> Any:
        return None if text is None else bound_key(column.type, text)

    keyed = [(task, key_of(upper)) for task, upper in shards]
    keyed.sort(key=lambda pair: (True,) if pair[1] is None else (False, pair[1]), reverse=True)
    best, rows = Watermark(column=column.name), 0
    for task, upper in keyed:
        is_excluded = upper is not None and best.value is not None and upper <= key_of(best.value)
        may_skip = rows >= ROWS_READ_REGARDLESS or time.monotonic() >= skip_from
        if best.problem or (is_excluded and may_skip):
            break
        # TRY prevents DuckDB from taking the result from the footer's statistics.
        value = f"CAST(max(TRY({quoted(column.name)})) AS VARCHAR)"
        ((found,),) = cursor.execute(f"SELECT {value} FROM {relation_of(task)}").fetchall()
        best = greatest(column, [best.value, found])
        rows += sum(file.record_count for file in task.files)
    if len(best.value or "") > MEASURED_CHARACTERS:
        return Watermark(column=column.name, problem=LONG_STRINGS)
    return best

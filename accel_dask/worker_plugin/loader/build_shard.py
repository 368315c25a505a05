"""Build a shard's DuckDB file and validate it."""

# ruff: noqa: S608 - SQL is built from quoted names and literals; predicates are the operator's own
from __future__ import annotations

import logging
import math
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import duckdb

from accel_dask.errors import (
    AccelError,
    DiskFull,
    LoaderCrashed,
    NotAcceleratable,
    QuotaExceeded,
    SchemaUnsupported,
    SnapshotGone,
    ValidationFailed,
)
from accel_dask.model.datasets import row_filter
from accel_dask.model.datasets.load_plan import LoadOrder, LoadTask
from accel_dask.model.datasets.measurements import (
    ALL_COLUMNS,
    Contradiction,
    distrusted_columns,
    one_per_column,
)
from accel_dask.model.datasets.parquet_types import CONVERSION_ERROR_MARKER
from accel_dask.model.names import quoted
from accel_dask.readers.source_files import (
    PathOf,
    check_unchanged,
    file_identities,
    filtered,
)
from accel_dask.readers.source_rows import open_rows
from accel_dask.sql.types import BLOB, JSON, VARCHAR, Type
from accel_dask.worker_plugin.loader.derive import check_merged, delete_ranges, rows_of_parts
from accel_dask.worker_plugin.loader.shard_dir import ShardDir
from accel_dask.worker_plugin.loader.source_statistics import check_each_file
from accel_dask.worker_plugin.loader.validate import Loaded, column_definition, validate

logger = logging.getLogger(__name__)

_WATCH_SECONDS = 0.2
_MIN_MEMORY_BYTES = 128 * 1024 * 1024
_MIN_BUCKET_MEMORY_BYTES = 512 * 1024 * 1024
"""Each slice leaves unused blocks in a file, which adds up if a loader builds several buckets."""
_MEMORY_PER_SOURCE_BYTE = 3.75
_SORT_OVERHEAD = 1.35
_MAX_SLICES = 32
_SAMPLE_ROWS = 20_000
_STRING_BYTES: Final = 24
"""The estimated size of a string value."""
_LIST_VALUES: Final = 8
"""The estimated number of elements in a list or map."""
SMALL_BLOCK_BYTES: Final = 16 * 1024
"""The block size for a few rows. Every DuckDB file has at least two blocks, but in blocks this
small, DuckDB does not bit-pack numbers of 8 bytes or more.
"""
_BLOCK_BYTES: Final = 256 * 1024
_SMALL_SOURCE_BYTES = 512 * 1024
"""If a shard's source files are smaller than this, the shard file has small blocks."""


class _Filled(NamedTuple):
    rows: int | None
    """The expected number of rows, or None if it is not known."""
    contradictions: tuple[Contradiction, ...] = ()


_Fill = Callable[[duckdb.DuckDBPyConnection, int], _Filled]
"""A function that inserts a shard's rows into `main.data`. To save memory, it sorts and inserts one
key range (a slice) at a time. Its second argument is the number of slices.
"""


@dataclass(frozen=True, slots=True)
class _Attempt:
    """The settings of one attempt to build a shard.

    To save memory, the rows are split into key ranges, and each range is sorted separately.
    `slices` is the number of ranges.
    """

    memory_bytes: int
    slices: int = 1


def build(order: LoadOrder, file: Path, spill: Path, path_of: PathOf) -> Loaded:
    """Build a shard from its source files, write it to `file` and validate it.

    `path_of` maps the source's file locations to local paths. On failure, the caller must remove
    `file`. See `load_shard` for errors.
    """
    return _build_within_memory(order, file, spill, partial(_from_source, order.task, path_of))


def build_from_arrow(order: LoadOrder, file: Path, spill: Path, table: object) -> Loaded:
    """Build a shard from an Arrow table, which must have the task's columns and row count."""
    columns = enumerate(order.task.columns)
    values = ", ".join(f"CAST(#{n + 1} AS {c.type}) AS {quoted(c.name)}" for n, c in columns)

    def fill(connection: duckdb.DuckDBPyConnection, slices: int) -> _Filled:
        # Arrow would evaluate the filters, and it compares some types differently.
        connection.execute("SET disabled_optimizers = 'filter_pushdown,join_filter_pushdown'")
        connection.register("staged", table)
        _insert_sorted(
            connection, order.task, f"SELECT * FROM (SELECT {values} FROM staged)", slices
        )
        return _Filled(order.task.rows)

    return _build_within_memory(order, file, spill, fill)


def build_from_shards(order: LoadOrder, file: Path, spill: Path) -> Loaded | None:
    """Build the shard from existing shard files on this host, without reading the source.

    Return None if the task lists no existing shards, or if a listed shard is missing. Also return
    None if the result does not match the source's metadata. In these cases, no file is left behind.
    """
    task, shards = order.task, ShardDir(Path(order.shard_dir))
    if not task.made_of:
        return None
    fill = partial(_from_shards, task, shards)
    try:
        parts = [shards.verify(part) for part in task.made_of]
        known = one_per_column(found for part in parts for found in part.contradictions)
        if distrusted_columns(task.columns, known) & {one.column for one in task.without}:
            logger.info(
                "Loading %s from its source because the source's statistics are unreliable", order
            )
            return None
        if task.without:
            check_size(order, parts[0].file_bytes)
            shutil.copyfile(shards.shard_file(parts[0].shard_id), file)
            loaded = _build(order, _Attempt(order.memory_bytes), file, spill, fill)
            check_size(order, file.stat().st_size)
        else:
            loaded = _build_within_memory(order, file, spill, fill)
            check_merged(task, loaded, parts)
    except (AccelError, OSError, duckdb.OutOfMemoryException) as error:
        logger.info("Loading %s from its source: %s", order, error)
        unlink_database(file)
        return None
    return replace(loaded, contradictions=one_per_column((*loaded.contradictions, *known)))


def _build_within_memory(order: LoadOrder, file: Path, spill: Path, fill: _Fill) -> Loaded:
    *attempts, last = _attempts(order)
    for attempt in attempts:
        try:
            return _build(order, attempt, file, spill, fill)
        except duckdb.OutOfMemoryException:
            logger.info("Shard %s ran out of memory with %s", order.task.shard_id, attempt)
            unlink_database(file)
    try:
        return _build(order, last, file, spill, fill)
    except duckdb.OutOfMemoryException as error:
        raise out_of_memory(order, error) from error


def out_of_memory(order: LoadOrder, error: duckdb.OutOfMemoryException) -> QuotaExceeded:
    """Return the error for a load that does not fit in the loader's memory."""
    return QuotaExceeded(
        f"{order}: the loader exceeded its memory limit of {order.memory_bytes:,} bytes. "
        "Raise [host] loader_memory_bytes or lower the dataset's shard_target_bytes. "
        f"DuckDB reported: {str(error).splitlines()[0]}"
    )


def _attempts(order: LoadOrder) -> tuple[_Attempt, ...]:
    """Return the memory settings for each attempt to build a shard, in order.

    The first attempt has a memory limit of a few times the source's size. It splits the rows into
    slices that can each be sorted in memory, which is faster than spilling to disk. The second
    attempt uses all the allowed memory. Later attempts use smaller slices, because sorting wide
    rows needs a lot of memory even with spilling.
    """
    least = _MIN_BUCKET_MEMORY_BYTES if len(order.task.buckets) > 1 else _MIN_MEMORY_BYTES
    tight = max(least, int(_MEMORY_PER_SOURCE_BYTE * order.task.source_bytes))
    slices = _slices_within(order.task, min(tight, order.memory_bytes))
    attempts = [_Attempt(tight, slices)] if tight < order.memory_bytes else []
    attempts.append(_Attempt(order.memory_bytes, slices))
    if order.task.sort_by:
        attempts += [_Attempt(order.memory_bytes, factor * slices) for factor in (8, 64)]
    return tuple(attempts)


def _slices_within(task: LoadTask, memory_bytes: int) -> int:
    """Estimate how many slices are needed to sort the rows, one slice at a time.

    Sorting one slice must need no more than `memory_bytes`.
    """
    if not task.sort_by:
        return 1
    rows = task.rows or sum(file.record_count for file in task.files) // max(1, len(task.buckets))
    row_bytes = sum(_value_bytes(Type.of(column.type)) for column in task.columns)
    wanted = math.ceil(_SORT_OVERHEAD * rows * row_bytes / (memory_bytes * 2 / 3))
    return min(max(1, wanted), _MAX_SLICES)


def _value_bytes(kind: Type) -> int:
    if kind.parts:
        values = 1 if kind.fields else _LIST_VALUES
        return values * sum(_value_bytes(part) for _, part in kind.parts)
    return _STRING_BYTES if kind in {VARCHAR, JSON, BLOB} else kind.bits // 8 or 8


def unlink_database(file: Path) -> None:
    """Remove a database file and its write-ahead log."""
    file.unlink(missing_ok=True)
    file.with_name(file.name + ".wal").unlink(missing_ok=True)


def _build(order: LoadOrder, attempt: _Attempt, file: Path, spill: Path, fill: _Fill) -> Loaded:
    task = order.task
    refusal = row_filter.refusal(str(order), task.row_filter)
    if refusal is not None:
        raise NotAcceleratable(refusal)
    with new_database(replace(order, memory_bytes=attempt.memory_bytes), file, spill) as connection:
        filled = fill(connection, attempt.slices)
        connection.execute("CHECKPOINT")
        loaded = validate(connection, task, filled.rows)
        contradictions = one_per_column((*loaded.contradictions, *filled.contradictions))
        return replace(loaded, contradictions=contradictions)


def _from_source(
    task: LoadTask, path_of: PathOf, connection: duckdb.DuckDBPyConnection, slices: int
) -> _Filled:
    """Load the rows from the source files.

    DuckDB uses Parquet statistics to skip row groups, so wrong statistics could cause rows to be
    lost. To detect this, the rows are also counted without using statistics. If the counts differ,
    the rows are loaded again without using statistics.
    """
    identities = file_identities(task.files)
    source = open_rows(connection, task, path_of=path_of)
    contradictions = [*source.contradictions, *check_each_file(connection, source)]
    unpruned = filtered(task, source.select({column.name for column in task.columns}))
    is_known = task.row_filter is None and source.count is not None
    expected = source.count if is_known else _count(connection, unpruned)
    _insert_sorted(connection, task, filtered(task, source.select()), slices)
    loaded = "SELECT * FROM main.data"
    if {_count(connection, loaded), _count(connection, filtered(task, loaded))} != {expected}:
        connection.execute("DROP TABLE main.data")
        _insert_sorted(connection, task, unpruned, slices)
        detail = "the bounds in a Parquet footer exclude rows of its file"
        contradictions.append(Contradiction(column=ALL_COLUMNS, detail=detail))
    check_unchanged(identities)
    connection.execute("DROP TABLE IF EXISTS temp.gone_rows")
    connection.execute("DROP TABLE IF EXISTS temp.deletion_vectors")
    return _Filled(expected, tuple(contradictions))


def _count(connection: duckdb.DuckDBPyConnection, select: str) -> int:
    ((rows,),) = connection.execute(f"SELECT count(*) FROM ({select})").fetchall()
    return int(rows)


def _from_shards(
    task: LoadTask, shards: ShardDir, connection: duckdb.DuckDBPyConnection, slices: int
) -> _Filled:
    if task.without:
        delete_ranges(connection, task)
    else:
        _insert_sorted(connection, task, rows_of_parts(connection, task, shards), slices)
    return _Filled(task.rows)


def _insert_sorted(
    connection: duckdb.DuckDBPyConnection, task: LoadTask, rows: str, slices: int
) -> None:
    columns = ", ".join(map(column_definition, task.columns))
    connection.execute(f"CREATE TABLE main.data ({columns})")
    for slice_of_rows in _slices(connection, task, rows, slices):
        connection.execute(f"INSERT INTO main.data {slice_of_rows}{_order_by(task)}")


@contextmanager
def new_database(
    order: LoadOrder, file: Path, spill: Path, block_bytes: int | None = None
) -> Iterator[duckdb.DuckDBPyConnection]:
    """Open `file` as a DuckDB database with the limits of `order`. Errors become load errors.

    By default, the block size depends on the size of the shard's source files.
    """
    if block_bytes is None:
        is_small = order.task.source_bytes < _SMALL_SOURCE_BYTES
        block_bytes = SMALL_BLOCK_BYTES if is_small else _BLOCK_BYTES
    with (
        _translated(order),
        _open_database(order, file, spill, block_bytes) as connection,
        _size_watch(order, file, connection),
    ):
        yield connection


def _open_database(
    order: LoadOrder, file: Path, spill: Path, block_bytes: int
) -> duckdb.DuckDBPyConnection:
    connection = duckdb.connect(
        file,
        config={
            "memory_limit": f"{order.memory_bytes}B",
            "threads": order.threads,
            "temp_directory": str(spill),
            "default_block_size": block_bytes,
            "enable_external_file_cache": False,
            "autoinstall_known_extensions": False,
            "autoload_known_extensions": False,
            "python_enable_replacements": False,
        },
    )
    connection.execute("SET TimeZone = 'UTC'")
    connection.execute("SET parquet_metadata_cache = true")  # Footers are read twice.
    connection.execute("SET enable_progress_bar = false")  # It would write to standard output.
    return connection


def _order_by(task: LoadTask) -> str:
    return " ORDER BY " + ", ".join(map(quoted, task.sort_by)) if task.sort_by else ""


def _slices(
    connection: duckdb.DuckDBPyConnection, task: LoadTask, rows: str, count: int
) -> Iterator[str]:
    """Split a query into at most `count` smaller queries, each with about the same row count.

    The argument `rows` holds the original query's SQL. The smaller queries are returned in sort
    order.
    """
    if count == 1:
        yield rows
        return
    key = quoted(task.sort_by[0])
    fractions = [number / count for number in range(1, count)]
    connection.execute(
        "CREATE TEMP TABLE bounds AS SELECT row_number() OVER (ORDER BY bound) AS n, bound FROM "
        f"(SELECT unnest(list_distinct(quantile_disc({key}, {fractions}))) AS bound FROM "
        f"(SELECT {key} FROM ({rows}) USING SAMPLE reservoir({_SAMPLE_ROWS} ROWS)))"
    )
    counted = connection.execute("SELECT count(*) FROM temp.bounds").fetchone()
    last = int(counted[0]) if counted else 0
    for number in range(last + 1):
        # The slices are ascending with NULLs last, like the sort itself.
        least = f"{key} >= (SELECT bound FROM temp.bounds WHERE n = {number})" if number else "true"
        below = f"{key} < (SELECT bound FROM temp.bounds WHERE n = {number + 1})"
        if number == last:
            below = "true"
            least = f"({least} OR {key} IS NULL)"
        yield f"SELECT * FROM ({rows}) WHERE {least} AND {below}"
    connection.execute("DROP TABLE temp.bounds")


def check_size(order: LoadOrder, file_bytes: int) -> None:
    """Raise `QuotaExceeded` if the file size `file_bytes` exceeds `order.max_file_bytes`."""
    if file_bytes > order.max_file_bytes:
        other = (
            "let queries read the remaining shards from the source: accel-dask dataset set "
            f"{order.tenant}.{order.dataset} cold=allow"
            if order.task.distribution is None
            else "add a host, or choose a distribute_by column without very frequent values."
        )
        raise QuotaExceeded(
            f"A shard of {order.dataset} needs {file_bytes:,} bytes, but only "
            f"{order.max_file_bytes:,} bytes of tenant {order.tenant}'s budget remain. Raise "
            f"memory_bytes_per_host, or load fewer columns or rows. Alternatively, {other}"
        )


@contextmanager
def _size_watch(
    order: LoadOrder, file: Path, connection: duckdb.DuckDBPyConnection
) -> Iterator[None]:
    """Interrupt the build if the shard file grows far beyond its size limit.

    Shard files are normally stored in memory, so an unlimited file could exhaust the host's memory.
    """
    limit = order.max_file_bytes + max(64 * 1024 * 1024, order.max_file_bytes // 4)
    ended = threading.Event()
    seen = 0

    def watch() -> None:
        nonlocal seen
        while not ended.wait(_WATCH_SECONDS):
            seen = file.stat().st_size if file.exists() else 0
            if seen > limit:
                connection.interrupt()
                return

    watcher = threading.Thread(target=watch, name="size-watch", daemon=True)
    watcher.start()
    try:
        yield
    except duckdb.InterruptException:
        check_size(order, seen)
        raise
    finally:
        ended.set()
        watcher.join()


@contextmanager
def _translated(order: LoadOrder) -> Iterator[None]:
    """Convert DuckDB's errors to load errors."""
    where = str(order)
    try:
        yield
    except duckdb.OutOfMemoryException:
        raise  # The caller can retry with other settings.
    except (duckdb.ConversionException, duckdb.OutOfRangeException) as error:
        raise SchemaUnsupported(
            f"{where}: a value does not fit its column's type: {error}"
        ) from error
    except duckdb.ConstraintException as error:
        raise ValidationFailed(f"{where}: a required column contains NULL: {error}") from error
    except (duckdb.BinderException, duckdb.ParserException, duckdb.CatalogException) as error:
        raise SchemaUnsupported(
            f"{where}: the row filter, a rollup or a column is invalid: {error}"
        ) from error
    except duckdb.IOException as error:
        _raise_io_error(order, where, error)
    except (duckdb.InvalidInputException, duckdb.SerializationException) as error:
        if CONVERSION_ERROR_MARKER in str(error):
            raise SchemaUnsupported(
                f"{where}: {str(error).rstrip('.')}. Exclude the column from the dataset, or "
                "declare another type (--schema). Alternatively, rewrite the files: times must "
                "have microsecond precision, and a numeric column must have the same type in "
                "all files."
            ) from error
        raise ValidationFailed(f"{where}: a data file cannot be read: {error}") from error
    except duckdb.Error as error:
        raise LoaderCrashed(f"{where}: {type(error).__name__}: {error}") from error


def _raise_io_error(order: LoadOrder, where: str, error: duckdb.IOException) -> None:
    text = str(error)
    if "No space left" in text:
        raise DiskFull(
            f"{where}: the disk of {order.shard_dir} or of {order.spill_dir} is full: {error}"
        ) from error
    if "No such file" in text or "No files found" in text:
        raise SnapshotGone(
            f"{where}: a file was removed while it was being read: {error}"
        ) from error
    raise ValidationFailed(f"{where}: a data file cannot be read: {error}") from error

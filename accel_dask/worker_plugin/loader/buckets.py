"""Build the shards of several buckets from one pass over their source files.

The pass hashes every row, and copies the rows of the wanted buckets to an uncompressed DuckDB file
in the spill directory. Each shard is then built from that file.

The pass also counts the rows of every bucket. These counts must add up to the source's row count,
and each shard must have the count of its bucket. No row is therefore lost or duplicated.
"""

# ruff: noqa: S608 - SQL is built from quoted names and numbers
from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import duckdb
import numpy as np
import pyarrow as pa
from pyiceberg_core import transform  # type: ignore[import-untyped]

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.distribution import NULL_BUCKET
from accel_dask.model.datasets.load_plan import LoadOrder, LoadTask
from accel_dask.model.datasets.measurements import one_per_column
from accel_dask.model.names import quoted
from accel_dask.readers.source_files import PathOf, check_unchanged, file_identities, filtered
from accel_dask.readers.source_rows import open_rows
from accel_dask.sql.types import Kind, Type
from accel_dask.worker_plugin.loader.build_shard import (
    build,
    build_from_query,
    new_database,
    out_of_memory,
)
from accel_dask.worker_plugin.loader.source_statistics import check_each_file
from accel_dask.worker_plugin.loader.validate import Loaded

_UNLIMITED_BYTES: Final = 2**62


class BucketFunction:
    """A function in one DuckDB connection that returns the bucket of a row, and counts the rows."""

    def __init__(self, connection: duckdb.DuckDBPyConnection, task: LoadTask) -> None:
        assert task.distribution is not None
        key = next(column for column in task.columns if column.name == task.distribution.column)
        value, hashed_type = _hashed(quoted(key.name), Type.of(key.type))
        self.sql: Final = f"coalesce(accel_bucket(CAST({value} AS {hashed_type})), {NULL_BUCKET})"
        self.counts: Final = np.zeros(task.distribution.buckets, np.int64)
        """The number of rows in each bucket for which `sql` has been evaluated."""
        self._lock = threading.Lock()
        # With side effects, DuckDB calls the function exactly once for each row.
        connection.create_function(  # type: ignore[call-overload]
            "accel_bucket",
            self._buckets,
            [duckdb.sqltype(hashed_type)],
            duckdb.sqltype("INTEGER"),
            type="arrow",
            null_handling="special",
            side_effects=True,
        )

    def _buckets(self, keys: pa.ChunkedArray) -> pa.Array:
        array = keys.chunk(0) if keys.num_chunks == 1 else keys.combine_chunks()
        if pa.types.is_timestamp(array.type):
            array = array.view(pa.int64())
        buckets = transform.bucket(array, len(self.counts))
        numbers = np.frombuffer(buckets.buffers()[1], np.int32, len(buckets), 4 * buckets.offset)
        if buckets.null_count:
            bits = np.unpackbits(np.frombuffer(buckets.buffers()[0], np.uint8), bitorder="little")
            numbers = np.where(bits[buckets.offset :][: len(buckets)], numbers, NULL_BUCKET)
        with self._lock:
            np.add(self.counts, np.bincount(numbers, minlength=len(self.counts)), out=self.counts)
        return buckets


def _hashed(key: str, kind: Type) -> tuple[str, str]:
    """Return the expression to hash for the column `key`, and the type to which it is cast."""
    match kind.kind:
        case Kind.INTEGER if kind.name in {"UBIGINT", "HUGEINT"}:
            # The lowest 64 bits, as a signed number, preserve every value that fits in a BIGINT.
            return f"xor(CAST({key} AS HUGEINT) & {2**64 - 1}, {2**63}) - {2**63}", "BIGINT"
        case Kind.INTEGER:
            return key, "BIGINT"
        case Kind.DECIMAL:
            return key, f"DECIMAL(38, {kind.scale})"
        case Kind.TIMESTAMP:
            return key, "TIMESTAMP"
        case Kind.ENUM:
            return key, "VARCHAR"
        case _:
            return key, "BLOB" if kind.name == "UUID" else kind.name


def bucket_builder(
    order: LoadOrder, tasks: Sequence[LoadTask], spill: Path, path_of: PathOf
) -> Callable[[LoadOrder, Path], Loaded]:
    """Return a function that builds the shard file of one of `tasks`, which have the same files.

    See `load_shard` for errors.
    """
    if len(order.task.buckets) == 1:
        return partial(_build_whole, spill=spill, path_of=path_of)
    task, staged = order.task, spill / "staged.duckdb"
    column = quoted("_" * (1 + max(len(column.name) for column in task.columns)))
    wanted = ", ".join(str(one.bucket) for one in tasks)
    identities = file_identities(task.files)
    try:
        with new_database(replace(order, max_file_bytes=_UNLIMITED_BYTES), staged, spill) as stage:
            stage.execute("SET force_compression = 'uncompressed'")
            source = open_rows(stage, task, path_of=path_of)
            contradictions = [*source.contradictions]
            if tasks[0].bucket == task.buckets[0]:  # One of the loaders of these files suffices.
                contradictions += check_each_file(stage, source)
            bucket = BucketFunction(stage, task)
            expected = source.count if task.row_filter is None else None
            # Without a count to check, rows that wrong Parquet statistics hide would go unnoticed.
            distrusted = {column.name for column in task.columns if expected is None}
            rows = filtered(task, source.select(distrusted))
            rows = f"SELECT *, {bucket.sql} AS {column} FROM ({rows})"
            stage.execute(f"CREATE TABLE data AS FROM ({rows}) WHERE {column} IN ({wanted})")
            stage.execute("CHECKPOINT")
    except duckdb.OutOfMemoryException as error:
        raise out_of_memory(order, error) from error
    check_unchanged(identities)
    counts = bucket.counts.tolist()
    _check_counts(order, counts, expected)

    def build_bucket(own: LoadOrder, file: Path) -> Loaded:
        assert own.task.bucket is not None
        count = counts[own.task.bucket]
        size = task.source_bytes * len(task.buckets) * count // max(1, sum(counts))
        own = replace(own, task=replace(own.task, rows=count, source_bytes=size))
        rows = f"SELECT * EXCLUDE ({column}) FROM staged.data WHERE {column} = {own.task.bucket}"
        loaded = build_from_query(own, file, spill, staged, rows)
        found = one_per_column((*loaded.contradictions, *contradictions))
        return replace(loaded, contradictions=found)

    return build_bucket


def _build_whole(order: LoadOrder, file: Path, spill: Path, path_of: PathOf) -> Loaded:
    """Build a shard from files that have only one bucket, and verify the bucket of every row."""
    loaded = build(order, file, spill, path_of)
    with new_database(order, file, spill) as connection:
        bucket = BucketFunction(connection, order.task)
        connection.execute(f"SELECT sum({bucket.sql}) FROM main.data").fetchall()
    _check_counts(order, bucket.counts.tolist(), loaded.rows)
    return loaded


def _check_counts(order: LoadOrder, counts: Sequence[int], expected: int | None) -> None:
    """Raise `ValidationFailed` unless the task's buckets have all rows of its files."""
    task, total = order.task, sum(counts)
    assert task.distribution is not None
    if expected is not None and total != expected:
        raise ValidationFailed(
            f"{order}: the source files have {expected:,} rows, but their buckets have {total:,}."
        )
    if misplaced := total - sum(counts[bucket] for bucket in task.buckets):
        raise ValidationFailed(
            f"{order}: {misplaced:,} rows are in the wrong partition of the table's bucket "
            f"transform on {task.distribution.column!r}. They are in {task.files[0].path} or in "
            "other files of its bucket. Rewrite the table's data files, or remove distribute_by."
        )

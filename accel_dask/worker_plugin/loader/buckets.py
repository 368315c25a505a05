"""Build the shards of several buckets from one pass over their source files.

The pass hashes every row, and appends the rows of each wanted bucket to an Arrow file in the spill
directory. Each shard is then built from its bucket's files. The pass skips the files that this host
or its peers have already divided; see `copies.exchange`.

The pass also counts the rows of every bucket. These counts must add up to the source's row count,
and each shard must have the count and the checksum of its bucket. No row is therefore lost,
duplicated or changed.
"""

# ruff: noqa: S608 - SQL is built from quoted names and numbers
from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial, reduce
from itertools import chain
from operator import xor
from pathlib import Path
from typing import Any, Final

import duckdb
import numpy as np
import pyarrow as pa
from numpy.typing import NDArray
from pyiceberg_core import transform  # type: ignore[import-untyped]

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.distribution import NULL_BUCKET
from accel_dask.model.datasets.load_plan import BucketRows, LoadOrder, LoadTask, Split
from accel_dask.model.datasets.measurements import one_per_column
from accel_dask.model.names import quoted
from accel_dask.object_stores.objects import ProgressCallback
from accel_dask.readers.source_files import PathOf, check_unchanged, file_identities, filtered
from accel_dask.readers.source_rows import open_rows
from accel_dask.sql.types import Kind, Type
from accel_dask.worker_plugin.loader.build_shard import (
    build,
    build_from_arrow,
    new_database,
    out_of_memory,
)
from accel_dask.worker_plugin.loader.fetch import fetch
from accel_dask.worker_plugin.loader.source_statistics import check_each_file
from accel_dask.worker_plugin.loader.validate import Loaded, row_checksum

_BATCH_BYTES: Final = 1024 * 1024
"""The size of a batch of rows in the source files. DuckDB's memory limit does not cover batches."""
_MIN_BATCH_ROWS: Final = 2048
_MAX_BATCH_ROWS: Final = 65_536


class BucketFunction:
    """Computes the bucket of each row from an Arrow array of keys, and counts the rows.

    A function inside DuckDB would be called for every 2,048 rows, which doubles the cost.
    """

    def __init__(self, connection: duckdb.DuckDBPyConnection, task: LoadTask) -> None:
        assert task.distribution is not None
        key = next(column for column in task.columns if column.name == task.distribution.column)
        value, hashed_type = _hashed(quoted(key.name), Type.of(key.type))
        self.key_sql: Final = f"CAST({value} AS {hashed_type})"
        """The expression whose values `buckets` takes. It must be evaluated in `connection`."""
        self.column: Final = task.columns.index(key) if hashed_type == key.type else None
        """The index of the column that equals `key_sql`, if there is one."""
        self.counts: Final = np.zeros(task.distribution.buckets, np.int64)
        """The number of rows in each bucket that `buckets` has seen."""
        connection.execute("SET arrow_lossless_conversion = true")

    def buckets(self, keys: pa.Array) -> NDArray[np.int32]:
        """Return the bucket of each of `keys`."""
        if pa.types.is_timestamp(keys.type):
            keys = keys.view(pa.int64())
        elif isinstance(keys, pa.ExtensionArray):  # a UUID
            keys = keys.storage
        if pa.types.is_string(keys.type) or pa.types.is_large_string(keys.type):
            # Hashing a string takes several times as long as finding that it is a repetition.
            encoded = keys.dictionary_encode()
            buckets = transform.bucket(encoded.dictionary, len(self.counts)).take(encoded.indices)
        else:
            buckets = transform.bucket(keys, len(self.counts))
        numbers = _numbers(buckets, np.int32)
        if buckets.null_count:
            bits = np.unpackbits(np.frombuffer(buckets.buffers()[0], np.uint8), bitorder="little")
            numbers = np.where(bits[buckets.offset :][: len(buckets)], numbers, NULL_BUCKET)
        np.add(self.counts, np.bincount(numbers, minlength=len(self.counts)), out=self.counts)
        return numbers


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
            return key, kind.name


def bucket_builder(
    order: LoadOrder, tasks: Sequence[LoadTask], spill: Path, on_progress: ProgressCallback | None
) -> Callable[[LoadOrder, Path], Loaded]:
    """Return a function that builds the shard file of one of `tasks`, which have the same files.

    See `load_shard` for errors.
    """
    if len(order.task.buckets) == 1:
        path_of = fetch(order, spill / "objects", on_progress)
        return partial(_build_whole, spill=spill, path_of=path_of)
    buckets = [one.bucket for one in tasks if one.bucket is not None]
    splits = list(order.splits)
    for start, stop in _gaps(splits, len(order.task.files)):
        directory = spill / str(start)
        directory.mkdir()
        gap = Split(start=start, stop=stop, directory=str(directory))
        splits.append(divide(order, gap, buckets, directory, on_progress))
    splits.sort(key=lambda split: split.start)
    return partial(_build_bucket, spill=spill, splits=splits)


def _gaps(splits: Sequence[Split], files: int) -> list[tuple[int, int]]:
    """Return the ranges of a task's `files` that are in none of the disjoint `splits`."""
    starts = sorted([0, *(split.stop for split in splits)])
    stops = sorted([*(split.start for split in splits), files])
    return [(a, b) for a, b in zip(starts, stops, strict=True) if a < b or not splits]


def divide(
    order: LoadOrder,
    split: Split,
    buckets: Sequence[int],
    spill: Path,
    on_progress: ProgressCallback | None,
) -> Split:
    """Read the files of `split`, store the rows of `buckets`, and return the completed split."""
    group, task = order.task, replace(order.task, files=order.task.files[split.start : split.stop])
    order = replace(order, task=task)
    path_of, identities = fetch(order, spill / "objects", on_progress), file_identities(task.files)
    staged = {bucket: _Staged(split.file(bucket)) for bucket in buckets}
    try:
        with new_database(order, spill / "pass.duckdb", spill) as connection:
            source = open_rows(connection, task, path_of=path_of)
            contradictions = [*source.contradictions]
            if task.buckets[0] in staged:  # One of the loaders of these files suffices.
                contradictions += check_each_file(connection, source, group.files)
            expected = source.count if task.row_filter is None else None
            # Without a count to check, rows that wrong Parquet statistics hide would go unnoticed.
            distrusted = {column.name for column in task.columns if expected is None}
            counts = _divide(connection, order, filtered(task, source.select(distrusted)), staged)
    except duckdb.OutOfMemoryException as error:
        raise out_of_memory(order, error) from error
    check_unchanged(identities)
    _check_counts(order, counts, expected)
    rows = [BucketRows(count=count) for count in counts]
    for bucket, one in staged.items():
        rows[bucket] = BucketRows(
            count=counts[bucket],
            file_bytes=one.file.stat().st_size,
            hash_xor=one.hash_xor,
            hash_sum=one.hash_sum % 2**64,
        )
    return replace(split, buckets=tuple(rows), contradictions=one_per_column(contradictions))


def _build_bucket(order: LoadOrder, file: Path, spill: Path, splits: Sequence[Split]) -> Loaded:
    """Build a shard from the rows of its bucket in `splits`, and remove their files."""
    task, bucket = order.task, order.task.bucket
    assert bucket is not None
    parts = [split.buckets[bucket] for split in splits]
    count = sum(part.count for part in parts)
    total = sum(rows.count for split in splits for rows in split.buckets)
    size = task.source_bytes * len(task.buckets) * count // max(1, total)
    order = replace(order, task=replace(task, rows=count, source_bytes=size))
    with ExitStack() as files:
        mapped = [files.enter_context(pa.memory_map(str(one.file(bucket)))) for one in splits]
        table = pa.concat_tables(pa.ipc.open_stream(one).read_all() for one in mapped)
        loaded = build_from_arrow(order, file, spill, table)
    for split in splits:
        split.file(bucket).unlink()
    hash_xor = reduce(xor, (part.hash_xor for part in parts))
    if loaded.row_checksum != row_checksum(hash_xor, sum(part.hash_sum for part in parts)):
        raise ValidationFailed(f"{order}: the rows differ from those in the source files.")
    found = chain(loaded.contradictions, *(split.contradictions for split in splits))
    return replace(loaded, contradictions=one_per_column(found))


@dataclass(slots=True)
class _Staged:
    """The file with the rows of one bucket, and the parts of their checksum."""

    file: Path
    hash_xor: int = 0
    hash_sum: int = 0


def _divide(
    connection: duckdb.DuckDBPyConnection,
    order: LoadOrder,
    rows: str,
    staged: Mapping[int, _Staged],
) -> list[int]:
    """Write the `rows` of the `staged` buckets to their files, and return all buckets' counts."""
    task, function = order.task, BucketFunction(connection, order.task)
    # Generated names cannot collide, and Arrow does not support every name.
    columns = [f"c{number}" for number in range(len(task.columns))]
    names = ", ".join(columns)
    values = ", ".join(f"CAST({quoted(column.name)} AS {column.type})" for column in task.columns)
    key = "key" if function.column is None else columns[function.column]
    exported = ", ".join(dict.fromkeys([*columns, key]))
    query = (
        f"SELECT hash({names}), {exported} FROM (SELECT {function.key_sql}, {values} FROM "
        f"({rows})) AS keyed(key, {names})"
    )
    connection.execute("SET arrow_large_buffer_size = true")
    size, count = sum(f.size_bytes for f in task.files), sum(f.record_count for f in task.files)
    batch_rows = min(max(_BATCH_BYTES * count // max(1, size), _MIN_BATCH_ROWS), _MAX_BATCH_ROWS)
    try:
        _write(connection.sql(query).to_arrow_reader(batch_rows), columns, key, function, staged)
    except (OSError, pa.ArrowException) as error:
        # Arrow drops the class of DuckDB's errors, so let DuckDB raise such an error again.
        connection.execute(f"SELECT sum(hash({values})) FROM ({rows})").fetchall()
        raise duckdb.IOException(str(error)) from error
    counts: list[int] = function.counts.tolist()
    return counts


def _write(
    batches: pa.RecordBatchReader,
    columns: Sequence[str],
    key: str,
    function: BucketFunction,
    staged: Mapping[int, _Staged],
) -> None:
    """Append the `columns` of each row to its bucket's file. A batch starts with the row hashes."""
    schema = pa.schema(map(batches.schema.field, columns))
    with ExitStack() as files:
        writers = {
            bucket: files.enter_context(pa.ipc.new_stream(str(one.file), schema))
            for bucket, one in staged.items()
        }
        for batch in batches:
            buckets, hashes = function.buckets(batch[key]), _numbers(batch[0], np.uint64)
            rows = batch.select(columns)
            for bucket, one in staged.items():
                own = np.flatnonzero(buckets == bucket)
                indexes = pa.Array.from_buffers(pa.int64(), len(own), [None, pa.py_buffer(own)])
                writers[bucket].write(rows.take(indexes))
                one.hash_xor ^= int(np.bitwise_xor.reduce(taken := hashes[own]))
                one.hash_sum += int(taken.sum())


def _numbers(array: pa.Array, dtype: type[np.integer[Any]]) -> NDArray[Any]:
    """Return the values of an integer array. `to_numpy` would import pandas, which is slow."""
    return np.frombuffer(array.buffers()[1], dtype)[array.offset :][: len(array)]


def _build_whole(order: LoadOrder, file: Path, spill: Path, path_of: PathOf) -> Loaded:
    """Build a shard from files that have only one bucket, and verify the bucket of every row."""
    loaded = build(order, file, spill, path_of)
    with new_database(order, file, spill) as connection:
        bucket = BucketFunction(connection, order.task)
        keys = connection.sql(f"SELECT {bucket.key_sql} FROM main.data")
        for batch in keys.to_arrow_reader(_MAX_BATCH_ROWS):
            bucket.buckets(batch[0])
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

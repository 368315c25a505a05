"""Prepare record batches for sending: limit their size and remove dictionary encoding.

DuckDB returns every sum of integers as a 128-bit integer, but Arrow has no such type. These values
are sent as 64-bit integers, so that clients can use them in arithmetic. The rare values that do not
fit are rejected.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Final

import pyarrow as pa
import pyarrow.compute
from duckdb.sqltypes import DuckDBPyType

from accel_dask.errors import UnsupportedQuery, integer_too_wide

READ_ROWS: Final = 4096
"""The number of rows to fetch from DuckDB at a time."""
READ_ELEMENTS: Final = 256
"""The number of rows to fetch at a time for queries that use `unnest`. Each row of such a query can
contain an entire list, and DuckDB's memory limit does not cover lists. Fetching fewer rows than
`READ_ROWS` keeps the memory use low.
"""
_MAX_ROWS: Final = 64 * 1024
_MAX_CACHED: Final = 256
"""The maximum number of cached schemas."""
_MAX_CACHED_BYTES: Final = 4096
"""The maximum serialized size of a cached schema."""
_MAX_DEPTH: Final = 32
"""The maximum nesting depth. Arrow readers fail at 64 levels, and recursion uses stack space."""
_NESTED: Final = frozenset({"array", "list", "map", "struct", "tuple", "union"})


@dataclass(frozen=True, slots=True)
class SentSchema:
    """The schema of a result as it is sent to the caller."""

    schema: pa.Schema
    message: pa.Buffer
    """The serialized schema."""
    is_unchanged: bool
    """Whether DuckDB's batches already match the schema and need no conversion."""
    intervals: tuple[int, ...] = ()
    """The position of each column that contains intervals, directly or inside a nested type."""
    unsigned: tuple[tuple[int, ...], ...] = ()
    """The path to each UHUGEINT in the schema, as returned by `unsigned_paths`.

    These values must be checked, because DuckDB exports a value of 2^127 or more as a negative
    number.
    """


class SentSchemas:
    """A thread-safe cache that converts DuckDB's result schemas to `SentSchema`.

    Most queries have the same result schema as an earlier query, so conversion is rarely needed.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._cache: dict[tuple[bytes, tuple[int, ...]], SentSchema] = {}
        """The converted schemas. Each key has two parts: DuckDB's serialized schema, and the
        positions of the 128-bit integer columns.
        """

    def of(self, schema: pa.Schema, wide: tuple[int, ...] = ()) -> SentSchema:
        """Convert DuckDB's result schema to the schema that is sent to the caller.

        `wide` contains the positions of the 128-bit integer columns, which are sent as 64-bit
        integers.

        Raises:
            UnsupportedQuery: If the schema cannot be sent.
        """
        message = schema.serialize()
        key = message.to_pybytes(), wide
        cached = self._cache.get(key)
        if cached is not None:
            return cached
        plain = plain_schema(schema)
        for index in wide:
            plain = plain.set(index, plain.field(index).with_type(pa.int64()))
        is_unchanged = plain is schema
        intervals = tuple(index for index, field in enumerate(plain) if _has_interval(field.type))
        sent = SentSchema(
            plain, message if is_unchanged else plain.serialize(), is_unchanged, intervals
        )
        if len(key[0]) <= _MAX_CACHED_BYTES:
            with self._lock:
                if len(self._cache) >= _MAX_CACHED:
                    del self._cache[next(iter(self._cache))]
                self._cache[key] = sent
        return sent


def read_some(
    reader: pa.RecordBatchReader, sent: SentSchema, max_bytes: int
) -> tuple[pa.RecordBatch | None, int, bool]:
    """Read about `max_bytes` from `reader` and convert the rows to `sent.schema`.

    Returns:
        A tuple `(batch, size, is_exhausted)`. `batch` contains the rows, or is None if there were
        none. `size` is in bytes. `is_exhausted` is True if the reader has no more rows.
    """
    batches: list[pa.RecordBatch] = []
    rows = size = 0
    while rows < _MAX_ROWS and size < max_bytes:
        try:
            batch = reader.read_next_batch()
        except StopIteration:
            return *_joined(batches, size), True
        if not sent.is_unchanged:
            batch = plain_batch(batch, sent.schema)
        for index in sent.intervals:
            if _has_overflowed(batch.column(index)):
                raise UnsupportedQuery(
                    f"Column {sent.schema.names[index]!r} contains an interval whose time part "
                    "exceeds Arrow's limit of 292 years. Convert it to seconds with epoch()."
                )
        for index, *path in sent.unsigned:
            values = reduce(_child_values, path, batch.column(index))
            if (pa.compute.min(values).as_py() or 0) < 0:
                raise UnsupportedQuery(
                    f"Column {sent.schema.names[index]!r} contains a UHUGEINT of 2^127 or more, "
                    "which Arrow cannot represent. Cast the column to VARCHAR."
                )
        batches.append(batch)
        rows += batch.num_rows
        size += batch.nbytes
    return *_joined(batches, size), False


def unsigned_paths(types: Sequence[DuckDBPyType]) -> Iterator[tuple[int, ...]]:
    """Yield the path to each UHUGEINT in `types`, including those inside nested types.

    A path is a position in `types`, followed by the position of a child at each nesting level.
    """
    for position, kind in enumerate(types):
        if kind.id == "uhugeint":
            yield (position,)
        elif kind.id in _NESTED:
            children = [child for _, child in kind.children if isinstance(child, DuckDBPyType)]
            if kind.id == "union":
                del children[0]  # DuckDB lists the tag as a child, but Arrow does not.
            yield from ((position, *path) for path in unsigned_paths(children))


def _child_values(column: pa.Array, position: int) -> pa.Array:
    """Return the values of one child of a nested column, such as a struct's field."""
    if pa.types.is_struct(column.type):
        return column.flatten()[position]
    if pa.types.is_union(column.type):
        return column.field(position)
    if pa.types.is_map(column.type):
        return column.values.field(position)
    return column.flatten()


def _has_interval(kind: pa.DataType) -> bool:
    parts = (kind.field(i).type for i in range(kind.num_fields))
    return pa.types.is_interval(kind) or any(map(_has_interval, parts))


def _has_overflowed(column: pa.Array) -> bool:
    """Return whether an interval overflowed in the conversion to Arrow's nanoseconds.

    DuckDB stores microseconds, so a correct value is divisible by 1,000. An overflowed value is
    not. This test works for intervals of up to 72,000 years.
    """
    if pa.types.is_interval(column.type):
        valid = column.drop_null()
        if not len(valid):
            return False
        words = memoryview(valid.buffers()[1].slice(16 * valid.offset, 16 * len(valid))).cast("q")
        return any(nanoseconds % 1000 for nanoseconds in words[1::2])
    if pa.types.is_struct(column.type):
        return any(map(_has_overflowed, column.flatten()))
    if pa.types.is_union(column.type):
        return any(_has_overflowed(column.field(i)) for i in range(column.type.num_fields))
    return column.type.num_fields > 0 and _has_overflowed(column.values)


def _joined(batches: list[pa.RecordBatch], size: int) -> tuple[pa.RecordBatch | None, int]:
    if len(batches) > 1:
        joined = pa.concat_batches(batches)
        return joined, joined.nbytes
    return (batches[0] if batches else None), size


def slices(batch: pa.RecordBatch, max_bytes: int) -> Iterator[pa.RecordBatch]:
    """Split `batch` into slices of roughly `max_bytes` or less. One row can exceed that size."""
    if not batch.num_rows:
        return
    size = batch.nbytes
    if size <= max_bytes or batch.num_rows == 1:
        yield batch
        return
    parts = min(-(-size // max_bytes), batch.num_rows)
    step = -(-batch.num_rows // parts)
    for offset in range(0, batch.num_rows, step):
        yield from slices(batch.slice(offset, step), max_bytes)


def plain_schema(schema: pa.Schema) -> pa.Schema:
    """Return `schema` with every dictionary type replaced by its value type."""
    dictionaries = [_has_dictionary(field.type) for field in schema]
    if not any(dictionaries):
        return schema
    return pa.schema([field.with_type(_plain(field.type)) for field in schema])


def plain_batch(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Remove dictionary encoding by casting the columns of `batch` to the types in `schema`."""
    if batch.schema.equals(schema):
        return batch
    try:
        columns = [
            column if column.type.equals(field.type) else _cast(column, field)
            for column, field in zip(batch.columns, schema, strict=True)
        ]
    except (pa.ArrowNotImplementedError, pa.ArrowInvalid) as error:
        raise UnsupportedQuery(
            "An ENUM inside a nested value cannot be returned. Cast it to VARCHAR."
        ) from error
    return pa.RecordBatch.from_arrays(columns, schema=schema)


def _cast(column: pa.Array, field: pa.Field) -> pa.Array:
    try:
        return column.cast(field.type)
    except pa.ArrowInvalid as error:
        if not pa.types.is_decimal(column.type):
            raise
        raise integer_too_wide(field.name) from error


def _has_dictionary(kind: pa.DataType, depth: int = 0) -> bool:
    if depth > _MAX_DEPTH:
        raise UnsupportedQuery(
            f"The result contains a value that is nested more than {_MAX_DEPTH} levels deep, "
            "which is not supported. Flatten the value in the query."
        )
    # Visit every child without short-circuiting, so that the depth of each is checked.
    parts = [_has_dictionary(kind.field(i).type, depth + 1) for i in range(kind.num_fields)]
    return pa.types.is_dictionary(kind) or any(parts)


def _plain(kind: pa.DataType) -> pa.DataType:
    if pa.types.is_dictionary(kind):
        return kind.value_type
    if not _has_dictionary(kind):
        return kind
    if pa.types.is_struct(kind):
        return pa.struct([f.with_type(_plain(f.type)) for f in kind])
    if pa.types.is_map(kind):
        return pa.map_(_plain(kind.key_type), _plain(kind.item_type))
    if pa.types.is_fixed_size_list(kind):
        return pa.list_(_plain(kind.value_type), kind.list_size)
    if pa.types.is_list(kind):
        return pa.list_(_plain(kind.value_type))
    if pa.types.is_large_list(kind):
        return pa.large_list(_plain(kind.value_type))
    raise UnsupportedQuery(
        f"The result type {kind} is not supported, because it contains an ENUM. Cast the ENUM "
        "to VARCHAR."
    )

"""Converts a fallback engine's result to exactly the schema that DuckDB would return.

An error is raised if a type is incompatible or a conversion would change a value.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa

from accel_dask.errors import EngineDisagrees, integer_too_wide


def conform_batch(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Convert an Arrow batch to `schema`.

    Raises:
        EngineDisagrees: If the batch cannot be converted.
        UnsupportedQuery: If an integer exceeds 64 bits. Executors have the same limit.
    """
    _check_count(batch.num_columns, schema)
    columns = [
        _converted(column, field) for column, field in zip(batch.columns, schema, strict=True)
    ]
    if not columns:
        raise EngineDisagrees("The fallback engine returned a batch without columns.")
    return pa.record_batch(columns, schema=schema)


def _check_count(count: int, schema: pa.Schema) -> None:
    if count != len(schema):
        raise EngineDisagrees(
            f"The fallback engine returned {count} columns, but {len(schema)} were expected."
        )


def _converted(column: pa.Array, field: pa.Field) -> pa.Array:
    if isinstance(column, pa.ExtensionArray):
        column = column.storage  # PostgreSQL's numeric arrives as a string
        if not (pa.types.is_decimal(field.type) or pa.types.is_integer(field.type)):
            _raise_mismatch(field, "a numeric string")
    elif not _may_convert(column.type, field.type):
        _raise_mismatch(field, str(column.type))
    if column.type == field.type:
        return column
    try:
        if pa.types.is_string(column.type) and pa.types.is_integer(field.type):
            column = column.cast(pa.decimal128(38, 0))
        if pa.types.is_integer(column.type) and pa.types.is_decimal(field.type):
            column = column.cast(pa.decimal128(20, 0))
        return column.cast(field.type)  # a safe cast, which fails if a value would change
    except pa.ArrowException as error:
        if field.type == pa.int64() and not pa.types.is_string(column.type):
            raise integer_too_wide(field.name) from error
        raise EngineDisagrees(
            f"Column {field.name!r}: The fallback engine returned a value that is not a valid "
            f"{field.type}: {str(error).splitlines()[0][:200]}"
        ) from error


def _raise_mismatch(field: pa.Field, sent: str) -> None:
    raise EngineDisagrees(
        f"Column {field.name!r}: The fallback engine returned {sent}, but {field.type} was "
        "expected."
    )


def _may_convert(kind: pa.DataType, wanted: pa.DataType) -> bool:
    kinds = pa.types
    if kind == wanted:
        return True
    if kinds.is_integer(wanted):
        return bool(kinds.is_integer(kind) or (kinds.is_decimal(kind) and kind.scale == 0))
    if kinds.is_decimal(wanted):
        return bool(kinds.is_integer(kind) or kinds.is_decimal(kind))
    if kinds.is_string(wanted):
        return bool(kinds.is_large_string(kind) or kinds.is_string_view(kind))
    if kinds.is_timestamp(wanted):
        return bool(kinds.is_timestamp(kind) and kind.tz is None)
    return False


_PYTHON: Final[tuple[tuple[Any, frozenset[type]], ...]] = (
    (pa.types.is_boolean, frozenset({int})),
    (pa.types.is_integer, frozenset({int, Decimal})),
    (pa.types.is_decimal, frozenset({int, Decimal})),
    (pa.types.is_floating, frozenset({float})),
    (pa.types.is_string, frozenset({str})),
    (pa.types.is_date, frozenset({dt.date})),
    (pa.types.is_timestamp, frozenset({dt.datetime})),
)


def conform_rows(rows: Sequence[Sequence[Any]], schema: pa.Schema) -> pa.RecordBatch:
    """Convert a MySQL client's rows of Python values to an Arrow batch that has `schema`.

    Raises:
        EngineDisagrees: If a value cannot be converted.
        UnsupportedQuery: If an integer exceeds 64 bits. Executors have the same limit.
    """
    if rows:
        _check_count(len(rows[0]), schema)
    columns = zip(*rows, strict=True) if rows else ((),) * len(schema)
    arrays = [_array(values, field) for values, field in zip(columns, schema, strict=True)]
    return pa.record_batch(arrays, schema=schema)


def _array(values: Sequence[Any], field: pa.Field) -> pa.Array:
    allowed = next((types for test, types in _PYTHON if test(field.type)), frozenset())
    kinds_sent = set(map(type, values)) - {type(None)}
    if not kinds_sent <= allowed:
        _raise_mismatch(field, ", ".join(sorted(kind.__name__ for kind in kinds_sent - allowed)))
    if pa.types.is_boolean(field.type):
        if not set(values) <= {0, 1, None}:
            _raise_mismatch(field, "a number other than 0 and 1")
        values = [None if value is None else bool(value) for value in values]
    elif pa.types.is_integer(field.type) and Decimal in kinds_sent:
        values = [_as_integer(value, field) for value in values]
    try:
        return pa.array(values, field.type)
    except (pa.ArrowException, OverflowError) as error:
        if field.type == pa.int64() and isinstance(error, OverflowError):
            raise integer_too_wide(field.name) from error
        raise EngineDisagrees(
            f"Column {field.name!r}: The fallback engine returned a value that is not a valid "
            f"{field.type}: {str(error).splitlines()[0][:200]}"
        ) from error


def _as_integer(value: Any, field: pa.Field) -> int | None:
    if value is None:
        return None
    if value != int(value):
        _raise_mismatch(field, f"{value}")
    return int(value)

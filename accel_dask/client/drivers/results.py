"""Conversion of an Arrow table to DB-API column descriptions and rows."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from typing import Any, Final

import pyarrow as pa

Row = tuple[Any, ...]

_ROWS_AT_ONCE: Final = 8192
_INTERVAL: Final = pa.month_day_nano_interval()
_NAMES: Final = (
    (pa.types.is_boolean, "BOOLEAN"),
    (pa.types.is_int8, "TINYINT"),
    (pa.types.is_int16, "SMALLINT"),
    (pa.types.is_int32, "INTEGER"),
    (pa.types.is_uint64, "UBIGINT"),
    (pa.types.is_integer, "BIGINT"),
    (pa.types.is_float32, "FLOAT"),
    (pa.types.is_floating, "DOUBLE"),
    (pa.types.is_decimal, "DECIMAL"),
    (pa.types.is_date, "DATE"),
    (pa.types.is_time, "TIME"),
    (pa.types.is_timestamp, "TIMESTAMP"),
    (pa.types.is_interval, "INTERVAL"),
    (pa.types.is_binary, "BLOB"),
    (pa.types.is_large_binary, "BLOB"),
    (pa.types.is_struct, "STRUCT"),
    (pa.types.is_map, "MAP"),
    (pa.types.is_nested, "LIST"),
)


def description_of(field: pa.Field) -> Row:
    """Return the `cursor.description` entry for `field`.

    The entry's `display_size` and `internal_size` are not set.
    """
    kind = field.type
    name = next((name for fits, name in _NAMES if fits(kind)), "VARCHAR")
    if name == "TIMESTAMP" and kind.tz:
        name = "TIMESTAMP WITH TIME ZONE"
    digits = (kind.precision, kind.scale) if name == "DECIMAL" else (None, None)
    return (field.name, name, None, None, *digits, field.nullable)


def rows_of(table: pa.Table) -> Iterator[Row]:
    """Yield the rows of `table` as tuples, converting one batch at a time.

    Raises:
        OverflowError, ValueError: If Python cannot represent a value, such as the date `infinity`.
    """
    for batch in table.to_batches(_ROWS_AT_ONCE):
        yield from zip(*map(_values, batch.columns), strict=True)


def _values(column: pa.Array) -> list[Any]:
    values: list[Any] = column.to_pylist()
    if column.type == _INTERVAL:
        return [None if value is None else _timedelta(*value) for value in values]
    return values


def _timedelta(months: int, days: int, nanoseconds: int) -> dt.timedelta:
    """Convert an interval to a `timedelta`. A month counts as 30 days, as in DuckDB's driver."""
    return dt.timedelta(days=30 * months + days, microseconds=nanoseconds // 1000)

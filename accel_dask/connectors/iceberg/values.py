"""Converts Iceberg types and values to their DuckDB equivalents."""

from __future__ import annotations

import math
import re
import struct
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

from pyiceberg.types import (
    BinaryType,
    BooleanType,
    DateType,
    DecimalType,
    DoubleType,
    FixedType,
    FloatType,
    IcebergType,
    IntegerType,
    ListType,
    LongType,
    MapType,
    NestedField,
    StringType,
    StructType,
    TimestampNanoType,
    TimestampType,
    TimestamptzNanoType,
    TimestamptzType,
    TimeType,
    UUIDType,
)

from accel_dask.connectors.projection import NAMELESS
from accel_dask.model.datasets.snapshot import Column
from accel_dask.sql.types import Kind, nested_name, part_names_refusal

_TYPES: dict[type[IcebergType], str] = {
    BooleanType: "BOOLEAN",
    IntegerType: "INTEGER",
    LongType: "BIGINT",
    FloatType: "FLOAT",
    DoubleType: "DOUBLE",
    DateType: "DATE",
    TimeType: "TIME",
    TimestampType: "TIMESTAMP",
    TimestamptzType: "TIMESTAMP WITH TIME ZONE",
    TimestampNanoType: "TIMESTAMP_NS",
    TimestamptzNanoType: "TIMESTAMP WITH TIME ZONE",  # sub-microsecond values fail to load
    StringType: "VARCHAR",
    UUIDType: "UUID",
    FixedType: "BLOB",
    BinaryType: "BLOB",
}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_EPOCH_DAY = date(1970, 1, 1).toordinal()
_DAY_MICROSECONDS = 86_400_000_000
_CYCLE_DAYS = 146_097
"""The number of days in 400 years, after which the Gregorian calendar repeats."""
_UNUSUAL_YEAR = re.compile(r"(0000|-\d+|\d{5,})-\d\d-\d\d")


def engine_type(iceberg_type: IcebergType) -> str | None:
    """Return the DuckDB type for a primitive Iceberg type.

    Return None if no DuckDB type can store its values without loss.
    """
    if isinstance(iceberg_type, DecimalType):
        return f"DECIMAL({iceberg_type.precision},{iceberg_type.scale})"
    return _TYPES.get(type(iceberg_type))


def nested_parts(iceberg_type: IcebergType) -> tuple[NestedField, ...]:
    """Return the child fields of a struct, list or map type.

    The child of a list is its element. The children of a map are its key and value. Other types
    have no children.
    """
    match iceberg_type:
        case StructType():
            return iceberg_type.fields
        case ListType():
            return (iceberg_type.element_field,)
        case MapType():
            return (iceberg_type.key_field, iceberg_type.value_field)
        case _:
            return ()


def engine_column(field: NestedField) -> Column:
    """Convert a supported field to a column."""
    parts = tuple(map(engine_column, nested_parts(field.field_type)))
    kind = engine_type(field.field_type)
    if kind is None:
        like = {ListType: Kind.LIST, MapType: Kind.MAP}.get(type(field.field_type), Kind.STRUCT)
        kind = nested_name(like, [(part.name, part.type) for part in parts])
    return Column(
        name=field.name,
        type=kind,
        nullable=not field.required,
        field_id=field.field_id,
        default=value_text(field.field_type, field.initial_default),
        parts=parts,
    )


def refusal(field: NestedField) -> str:
    """Explain why the field is unsupported. Return an empty string if it is supported."""
    parts = nested_parts(field.field_type)
    if not parts and engine_type(field.field_type) is None:
        kind = type(field.field_type).__name__.removesuffix("Type").lower()
        return f"has the unsupported type {kind}"
    if parts and field.initial_default is not None:
        return "has a default value of a nested type, which is not supported"
    if wrong := part_names_refusal(part.name for part in parts):
        return wrong
    for part in parts:
        if why := refusal(part):
            return f"has a field {part.name!r}, which {why}"
    return "" if field.name else NAMELESS


def bound_text(iceberg_type: IcebergType, bound: bytes | None) -> str | None:
    """Return a manifest's bound as a string that DuckDB can cast to the column's type.

    Return None if the bound is missing or unreliable. The following bounds are unreliable:

    - Binary values and NaN.
    - UUIDs, because older writers ordered them as signed numbers.
    - Dates outside the years 1 to 9999.
    - Bounds whose length does not match the type.
    """
    if bound is None:
        return None
    try:
        text = _bound_text(iceberg_type, bound)
    except struct.error, ValueError, OverflowError:
        return None
    is_string = isinstance(iceberg_type, StringType)
    return None if text and not is_string and _UNUSUAL_YEAR.match(text) else text


def _bound_text(iceberg_type: IcebergType, bound: bytes) -> str | None:
    match iceberg_type:
        case BooleanType():
            return "true" if bound[0] else "false"
        case IntegerType() | LongType():
            # Files written before a type promotion still have bounds of the narrower type.
            return str(struct.unpack("<i" if len(bound) == 4 else "<q", bound)[0])
        case FloatType() | DoubleType():
            number = struct.unpack("<f" if len(bound) == 4 else "<d", bound)[0]
            return None if math.isnan(number) else repr(number)
        case DecimalType():
            unscaled = int.from_bytes(bound, "big", signed=True)
            # `Decimal` arithmetic would round to the context's 28 digits.
            digits = tuple(map(int, str(abs(unscaled))))
            exact = Decimal((int(unscaled < 0), digits, -iceberg_type.scale))
            return value_text(iceberg_type, exact)
        case DateType():
            return value_text(iceberg_type, struct.unpack("<i", bound)[0])
        case (
            TimeType()
            | TimestampType()
            | TimestamptzType()
            | TimestampNanoType()
            | TimestamptzNanoType()
        ):
            return value_text(iceberg_type, struct.unpack("<q", bound)[0])
        case StringType():
            return None if b"\0" in bound else bound.decode("utf-8")
        case _:
            return None


def value_text(iceberg_type: IcebergType, value: Any) -> str | None:
    """Return a value as a string that DuckDB can cast to the column's type.

    Dates and times can be passed in the manifest format: a number of days, microseconds or
    nanoseconds.
    """
    if value is None:
        return None
    match iceberg_type:
        case BooleanType():
            text = "true" if value else "false"
        case DecimalType():
            text = format(value, "f")
        case BinaryType() | FixedType():
            text = "".join(f"\\x{byte:02X}" for byte in value)
        case _:
            text = _number_text(iceberg_type, value) if isinstance(value, int) else str(value)
    return text


def _number_text(iceberg_type: IcebergType, value: int) -> str:
    match iceberg_type:
        case DateType():
            return _date(value)
        case TimeType():
            time = _EPOCH + timedelta(microseconds=value % _DAY_MICROSECONDS)
            return time.strftime("%H:%M:%S.%f")
        case TimestampType():
            return _instant(value)
        case TimestamptzType():
            return _instant(value) + "+00"
        case TimestampNanoType():
            return f"{_instant(value // 1000)}{value % 1000:03d}"
        case TimestamptzNanoType():
            return _instant(value // 1000) + "+00"
        case _:
            return str(value)


def _instant(microseconds: int) -> str:
    days, rest = divmod(microseconds, _DAY_MICROSECONDS)
    return f"{_date(days)} {_number_text(TimeType(), rest)}"


def _date(days: int) -> str:
    """Convert days since 1970 to an ISO date. The year can be outside the range 1 to 9999."""
    cycles, rest = divmod(days, _CYCLE_DAYS)
    day = date.fromordinal(_EPOCH_DAY + rest)
    year = day.year + 400 * cycles
    return f"{'-' if year < 0 else ''}{abs(year):04d}-{day:%m-%d}"

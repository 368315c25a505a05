"""The client's type system, which groups SQL types into a few kinds."""

from __future__ import annotations

import datetime as dt
import math
import re
from collections.abc import Hashable
from dataclasses import dataclass, replace
from decimal import Decimal
from enum import StrEnum
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pyarrow as pa


class Kind(StrEnum):
    """A family of types that support the same operations and map to similar pandas dtypes."""

    BOOL = "bool"
    INT = "int"
    FLOAT = "float"
    DECIMAL = "decimal"
    STRING = "string"
    DATE = "date"
    TIMESTAMP = "timestamp"
    TIMESTAMPTZ = "timestamptz"
    DURATION = "duration"
    """A duration, stored as a BIGINT number of microseconds or nanoseconds."""
    CATEGORY = "category"
    """A categorical. Each value is stored as an INTEGER index into `DType.categories`."""
    STRUCT = "struct"
    LIST = "list"
    MAP = "map"
    NULL = "null"
    OTHER = "other"


@dataclass(frozen=True, slots=True)
class DType:
    """The type of an expression: its family (`Kind`) and the SQL type that stores its values."""

    kind: Kind
    sql: str
    zone: str = "UTC"
    """The time zone for extracting fields, such as the hour, from a TIMESTAMPTZ."""
    categories: tuple[Hashable, ...] = ()
    """The categories of a CATEGORY, in order."""
    is_ordered: bool = True
    """Whether the pandas categorical is ordered."""
    unit: str = "us"
    """The unit of a timestamp or duration: `us` or `ns`."""
    has_na: bool = False
    """Whether this is a nullable pandas dtype, such as `Int64`.

    A nullable dtype represents a missing value as `pd.NA`, and a comparison with `pd.NA` returns
    `pd.NA`. The other dtypes use NaN, which is unequal to everything.
    """
    arrow: Any = None
    """The Arrow type of a struct, list or map."""
    is_split: bool = False
    """Whether this is a list from `str.split`, which pandas represents as a Python list."""

    @property
    def is_number(self) -> bool:
        return self.kind in NUMBERS

    @property
    def is_exact(self) -> bool:
        """Whether this is a decimal type whose digits are all significant.

        Such a value must not be converted to a float if that would lose digits. The property is
        true for a decimal column and for its sum. It is also true for a decimal times an integer.
        It is false for the product of two decimals, because the extra digits of that product are
        not significant.
        """
        return self.kind is Kind.DECIMAL and "(" in self.sql

    @property
    def digits(self) -> int:
        """The precision of a decimal type.

        The value is 0 if the precision is unknown or the type is not a decimal. HUGEINT counts as
        38 digits, because it can stand for a decimal with scale 0.
        """
        if self.sql == "HUGEINT":
            return 38
        match = re.match(r"DECIMAL\((\d+)", self.sql)
        return int(match[1]) if match else 0

    @property
    def is_time(self) -> bool:
        return self.kind in TIMES


BOOL: Final = DType(Kind.BOOL, "BOOLEAN")
INT: Final = DType(Kind.INT, "BIGINT")
INT32: Final = DType(Kind.INT, "INTEGER")
UINT32: Final = DType(Kind.INT, "UINTEGER", has_na=True)
HUGE: Final = DType(Kind.INT, "HUGEINT")
FLOAT: Final = DType(Kind.FLOAT, "DOUBLE")
STRING: Final = DType(Kind.STRING, "TEXT")
DATE: Final = DType(Kind.DATE, "DATE")
TIMESTAMP: Final = DType(Kind.TIMESTAMP, "TIMESTAMP")
TIMESTAMPTZ: Final = DType(Kind.TIMESTAMPTZ, "TIMESTAMPTZ")
DURATION: Final = DType(Kind.DURATION, "BIGINT")
TIMESTAMP_NS: Final = DType(Kind.TIMESTAMP, "TIMESTAMP_NS", unit="ns")
TIMESTAMPTZ_NS: Final = DType(Kind.TIMESTAMPTZ, "TIMESTAMPTZ_NS", unit="ns")
DURATION_NS: Final = DType(Kind.DURATION, "BIGINT", unit="ns")
INTERVAL: Final = DType(Kind.OTHER, str(pa.month_day_nano_interval()))
"""An interval of months, days and time.

It is converted to a pandas `DateOffset`, and is sorted by the rules of SQL.
"""
NULL: Final = DType(Kind.NULL, "NULL")
NA: Final = DType(Kind.NULL, "NULL", unit="na")
"""The type of the value `pd.NA`."""

NUMBERS: Final = frozenset([Kind.BOOL, Kind.INT, Kind.FLOAT, Kind.DECIMAL])
TIMES: Final = frozenset([Kind.DATE, Kind.TIMESTAMP, Kind.TIMESTAMPTZ])
WITHOUT_ORDER: Final = frozenset([Kind.STRUCT, Kind.LIST, Kind.MAP, Kind.OTHER])
"""The types that pandas cannot sort. They also cannot be index labels or grouping keys."""
_HAVE_NULLABLE_VARIANT: Final = frozenset([Kind.BOOL, Kind.INT, Kind.FLOAT, Kind.STRING])
"""The types that have both a NumPy dtype and a nullable dtype in pandas."""


def nullable(dtype: DType, has_na: bool = True) -> DType:
    """Return the nullable variant of `dtype`, or its NumPy variant if `has_na` is false.

    A type that has only one variant is returned unchanged.
    """
    if dtype.has_na is has_na or dtype.kind not in _HAVE_NULLABLE_VARIANT:
        return dtype
    return replace(dtype, has_na=has_na)


def of_arrow(kind: pa.DataType) -> DType:  # noqa: PLR0911 - one return per case
    """Return the client's `DType` for the Arrow type `kind`."""
    types = pa.types
    if types.is_boolean(kind):
        return BOOL
    if types.is_integer(kind):
        return DType(Kind.INT, _INTEGERS[str(kind)])
    if types.is_floating(kind):
        return DType(Kind.FLOAT, "FLOAT" if str(kind) == "float" else "DOUBLE")
    if types.is_decimal(kind):
        if kind.scale == 0 and kind.precision == 38:
            return DType(Kind.INT, "HUGEINT")
        return DType(Kind.DECIMAL, f"DECIMAL({kind.precision}, {kind.scale})")
    if types.is_string(kind) or types.is_large_string(kind) or types.is_string_view(kind):
        return STRING
    if types.is_date(kind):
        return DATE
    if types.is_timestamp(kind):
        if kind.unit == "ns":
            return TIMESTAMPTZ_NS if kind.tz else TIMESTAMP_NS
        return TIMESTAMPTZ if kind.tz else TIMESTAMP
    if types.is_null(kind):
        return NULL
    nested = {"struct": Kind.STRUCT, "map": Kind.MAP}.get(str(kind).partition("<")[0], Kind.LIST)
    if types.is_nested(kind) and not types.is_union(kind):
        return DType(nested, str(kind), arrow=kind)
    return DType(Kind.OTHER, str(kind))


def fits(dtype: DType, value: int) -> bool:
    """Return whether `value` is in the range of the integer type `dtype`."""
    name = integer_name(dtype)
    bits = int(name.lstrip("uint")) - (not name.startswith("u"))
    return (0 if name.startswith("u") else -(2**bits)) <= value < 2**bits


def integer_name(dtype: DType) -> str:
    """Return the NumPy name of the integer type `dtype`. 128-bit integers map to `int64`."""
    names = {sql: name for name, sql in _INTEGERS.items()}
    return names.get(dtype.sql, "int64")


def nullable_name(dtype: DType) -> str:
    """Return the pandas name of the nullable type `dtype`."""
    named = {"BOOLEAN": "boolean", "FLOAT": "Float32", "DOUBLE": "Float64", "TEXT": "string"}
    if dtype.sql in named:
        return named[dtype.sql]
    return integer_name(dtype).replace("int", "Int").replace("uI", "UI")


def zoned(dtype: DType, zone: bytes) -> DType:
    """Return a copy of the TIMESTAMPTZ type `dtype` with the time zone `zone`.

    Return `dtype` unchanged if it is not a TIMESTAMPTZ, or if this machine does not know the zone.
    """
    if dtype.kind is not Kind.TIMESTAMPTZ or not zone:
        return dtype
    try:
        return replace(dtype, zone=ZoneInfo(zone.decode()).key)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return dtype


_INTEGERS: Final = {
    "int8": "TINYINT",
    "int16": "SMALLINT",
    "int32": "INTEGER",
    "int64": "BIGINT",
    "uint8": "UTINYINT",
    "uint16": "USMALLINT",
    "uint32": "UINTEGER",
    "uint64": "UBIGINT",
}


def plain(value: Any) -> Any:
    """Convert NumPy and pandas scalars to plain Python values, and all missing values to None.

    A pandas `Timestamp` or `Timedelta` is returned unchanged, because it is already an instance of
    the standard type.
    """
    if value is None or value is NotImplemented:
        return None
    name = type(value).__name__
    if name in {"NAType", "NaTType"}:
        return None
    module = type(value).__module__
    if module.partition(".")[0] == "numpy" and getattr(value, "ndim", None) == 0:
        if name in {"datetime64", "timedelta64"}:
            return _instant(value)
        value = value.item()
    if isinstance(value, float) and math.isnan(value):
        return None
    return value


def _instant(value: Any) -> Any:
    """Convert a NumPy `datetime64` or `timedelta64` to Python's `datetime` or `timedelta`.

    A value with nanoseconds becomes a pandas `Timestamp` or `Timedelta` instead.
    """
    import pandas as pd

    result: Any = (
        pd.Timestamp(value) if type(value).__name__ == "datetime64" else pd.Timedelta(value)
    )
    if result is pd.NaT:
        return None
    if nanoseconds_of(result):
        return result
    return result.to_pytimedelta() if isinstance(result, pd.Timedelta) else result.to_pydatetime()


def nanoseconds_of(value: Any) -> int:
    """Return the nanoseconds component (0 to 999) of a timestamp or duration."""
    return int(getattr(value, "nanosecond", 0) or getattr(value, "nanoseconds", 0))


def of_value(value: Any) -> DType | None:
    """Return the type of a plain Python value, or None if SQL has no such type."""
    if isinstance(value, dt.datetime | dt.timedelta) and nanoseconds_of(value):
        if isinstance(value, dt.timedelta):
            return DURATION_NS
        return TIMESTAMP_NS if value.tzinfo is None else TIMESTAMPTZ_NS
    if isinstance(value, dt.datetime) and value.tzinfo is not None:
        return TIMESTAMPTZ
    for python, dtype in _LITERALS:
        if isinstance(value, python):
            return dtype
    return NULL if value is None else None


# The order matters, because bool subclasses int and datetime subclasses date.
_LITERALS: Final[tuple[tuple[type, DType], ...]] = (
    (bool, BOOL),
    (int, INT),
    (float, FLOAT),
    (Decimal, DType(Kind.DECIMAL, "DECIMAL")),
    (str, STRING),
    (dt.datetime, TIMESTAMP),
    (dt.date, DATE),
    (dt.timedelta, DURATION),
)

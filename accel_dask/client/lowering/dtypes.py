"""Types of columns and literals as the client reasons about them: a few kinds over SQL types."""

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
    """What operations and pandas dtype a value has."""

    BOOL = "bool"
    INT = "int"
    FLOAT = "float"
    DECIMAL = "decimal"
    STRING = "string"
    DATE = "date"
    TIMESTAMP = "timestamp"
    TIMESTAMPTZ = "timestamptz"
    DURATION = "duration"
    """Microseconds, or nanoseconds, in a BIGINT."""
    CATEGORY = "category"
    """Codes into `DType.categories`, in an INTEGER."""
    STRUCT = "struct"
    LIST = "list"
    MAP = "map"
    NULL = "null"
    OTHER = "other"


@dataclass(frozen=True, slots=True)
class DType:
    """A kind and the SQL type that holds it."""

    kind: Kind
    sql: str
    zone: str = "UTC"
    """The zone in which the fields of a TIMESTAMPTZ are read."""
    categories: tuple[Hashable, ...] = ()
    """The categories of a CATEGORY, in order."""
    is_ordered: bool = True
    """Whether pandas compares the categories by their order, too."""
    unit: str = "us"
    """The unit of times and durations: `ns` where nanoseconds are kept."""
    has_na: bool = False
    """Whether it is one of pandas' nullable types: what is missing is `pd.NA`, and so is what comes
    of comparing it. Else it is NaN, which is unequal to everything."""
    arrow: Any = None
    """The Arrow type of a struct, list or map."""
    is_split: bool = False
    """Whether it is a list that `str.split` made, which pandas has as a Python list."""

    @property
    def is_number(self) -> bool:
        return self.kind in NUMBERS

    @property
    def is_exact(self) -> bool:
        """Whether it is a decimal each digit of which counts: a column's, or what sums and integers
        make of it, but no product of decimals, whose digits add up without meaning more."""
        return self.kind is Kind.DECIMAL and "(" in self.sql

    @property
    def digits(self) -> int:
        """How many digits a decimal has, as far as its type tells; 0 for other types. What comes as
        a HUGEINT may be a decimal without a fraction."""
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
"""Months, days and a time: a `DateOffset` in pandas. It is ordered as in SQL."""
NULL: Final = DType(Kind.NULL, "NULL")
NA: Final = DType(Kind.NULL, "NULL", unit="na")
"""The type of the value `pd.NA`."""

NUMBERS: Final = frozenset([Kind.BOOL, Kind.INT, Kind.FLOAT, Kind.DECIMAL])
TIMES: Final = frozenset([Kind.DATE, Kind.TIMESTAMP, Kind.TIMESTAMPTZ])
WITHOUT_ORDER: Final = frozenset([Kind.STRUCT, Kind.LIST, Kind.MAP, Kind.OTHER])
"""To pandas; nor can they be labels or keys."""
_OF_BOTH_FAMILIES: Final = frozenset([Kind.BOOL, Kind.INT, Kind.FLOAT, Kind.STRING])
"""Kinds that pandas has as NumPy's and as nullable types."""


def nullable(dtype: DType, has_na: bool = True) -> DType:
    """`dtype` as pandas' nullable type, if there is one; without `has_na` as NumPy's."""
    if dtype.has_na is has_na or dtype.kind not in _OF_BOTH_FAMILIES:
        return dtype
    return replace(dtype, has_na=has_na)


def of_arrow(kind: pa.DataType) -> DType:  # noqa: PLR0911 - a table in words
    """The type of an Arrow column as executors send it."""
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


def holds(dtype: DType, value: int) -> bool:
    """Whether `value` is within the integers of `dtype`."""
    name = integer_name(dtype)
    bits = int(name.lstrip("uint")) - (not name.startswith("u"))
    return (0 if name.startswith("u") else -(2**bits)) <= value < 2**bits


def integer_name(dtype: DType) -> str:
    """What NumPy calls the integers of `dtype`; those of 128 bits come as 64."""
    names = {sql: name for name, sql in _INTEGERS.items()}
    return names.get(dtype.sql, "int64")


def nullable_name(dtype: DType) -> str:
    """What pandas calls `dtype`, one of its nullable types."""
    named = {"BOOLEAN": "boolean", "FLOAT": "Float32", "DOUBLE": "Float64", "TEXT": "string"}
    if dtype.sql in named:
        return named[dtype.sql]
    return integer_name(dtype).replace("int", "Int").replace("uI", "UI")


def zoned(dtype: DType, zone: bytes) -> DType:
    """`dtype` with the `zone` of the source's times, if it has one that this machine knows."""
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
    """`value` as plain Python: NumPy and pandas scalars unwrapped, everything missing as None.

    Durations and timestamps of pandas are subclasses of the plain ones and stay.
    """
    if value is None or value is NotImplemented:
        return None
    name = type(value).__name__
    if name in {"NAType", "NaTType"}:
        return None
    module = type(value).__module__
    if module.partition(".")[0] == "numpy" and hasattr(value, "item"):
        if name in {"datetime64", "timedelta64"}:
            return _instant(value)
        value = value.item()
    if isinstance(value, float) and math.isnan(value):
        return None
    return value


def _instant(value: Any) -> Any:
    """NumPy's time or duration as the plain one; as pandas' where there are nanoseconds."""
    import pandas as pd

    found: Any = (
        pd.Timestamp(value) if type(value).__name__ == "datetime64" else pd.Timedelta(value)
    )
    if found is pd.NaT:
        return None
    if nanoseconds_of(found):
        return found
    return found.to_pytimedelta() if isinstance(found, pd.Timedelta) else found.to_pydatetime()


def nanoseconds_of(value: Any) -> int:
    """Nanoseconds that a time or duration, then one of pandas, has beyond its microseconds."""
    return int(getattr(value, "nanosecond", 0) or getattr(value, "nanoseconds", 0))


def of_value(value: Any) -> DType | None:
    """The type of a plain literal; None: it has none in SQL."""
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


# A bool is an int, and a datetime is a date: the order decides.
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

"""Formats dates, times, timestamps and intervals as in ISO 8601."""

from __future__ import annotations

import datetime as dt
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from flightsql_gateway.protocols.http.formats.strings import concatenated, string_column

_DIGITS: Final = {"s": 0, "ms": 3, "us": 6, "ns": 9}
_DAY_SECONDS: Final = 86_400
_EPOCH: Final = dt.date(1970, 1, 1).toordinal()
_COMMON_DAYS: Final = range(dt.date.min.toordinal() - _EPOCH, dt.date.max.toordinal() - _EPOCH + 1)
_CYCLE_DAYS: Final = 146_097
"""The Gregorian calendar repeats after this many days, which are 400 years."""
_SMALL_ROWS: Final = 16
"""Up to this many values, Python is faster than Arrow's compute functions."""


def is_time(kind: pa.DataType) -> bool:
    """Return whether `iso_strings` and `iso_column` support the portable type `kind`."""
    return bool(pa.types.is_timestamp(kind) or pa.types.is_date(kind) or pa.types.is_time(kind))


def iso_strings(column: pa.Array) -> list[str | None]:
    """Return the values of `column` as strings.

    Fractions of seconds have no trailing zeros. A timestamp with a time zone is in UTC and ends in
    `Z`. Years outside 0000 to 9999 have a sign and at least six digits.
    """
    if len(column) > _SMALL_ROWS and _is_common(column):
        return list(_common(column).to_pylist())
    kind = column.type
    return [None if one is None else _iso(one, kind) for one in _ticks(column).to_pylist()]


def iso_column(column: pa.Array) -> pa.Array:
    """Return the result of `iso_strings` as an Arrow column."""
    return _common(column) if _is_common(column) else string_column(iso_strings(column))


def iso_duration(interval: pa.MonthDayNano) -> str:
    """Format an interval like `P14M2DT3.5S`. Each of the three parts has its own sign."""
    seconds, fraction = divmod(abs(interval.nanoseconds), 10**9)
    number = f"{seconds}.{fraction:09}".rstrip("0").rstrip(".")
    return f"P{interval.months}M{interval.days}DT{'-' * (interval.nanoseconds < 0)}{number}S"


def _ticks(column: pa.Array) -> pa.Array:
    return column.view(pa.int32() if pa.types.is_date(column.type) else pa.int64())


def _is_common(column: pa.Array) -> bool:
    """Return whether all values are in the range that Arrow formats correctly."""
    kind = column.type
    per_day = 1 if pa.types.is_date(kind) else _DAY_SECONDS * 10 ** _DIGITS[kind.unit]
    days = range(1) if pa.types.is_time(kind) else _COMMON_DAYS
    return all(
        ticks is None or (ticks // per_day in days and abs(ticks) < 2**63 - 1)
        for ticks in pc.min_max(_ticks(column)).as_py().values()
    )


def _common(column: pa.Array) -> pa.Array:
    kind = column.type
    if pa.types.is_timestamp(kind):
        text = column.view(pa.timestamp(kind.unit)).cast(pa.string())
        text = pc.binary_replace_slice(text, 10, 11, "T")
    else:
        text = column.cast(pa.string())
    if getattr(kind, "unit", "s") != "s":
        text = pc.ascii_rtrim(pc.ascii_rtrim(text, "0"), ".")
    return concatenated(text, "Z") if getattr(kind, "tz", None) else text


def _iso(ticks: int, kind: pa.DataType) -> str:
    if abs(ticks) == 2 ** (kind.bit_width - 1) - 1:  # DuckDB's representation of infinity
        return "Infinity" if ticks > 0 else "-Infinity"
    if pa.types.is_date(kind):
        return _date(ticks)
    digits = _DIGITS[kind.unit]
    if pa.types.is_time(kind):
        return _time(ticks, digits)
    days, ticks = divmod(ticks, _DAY_SECONDS * 10**digits)
    return f"{_date(days)}T{_time(ticks, digits)}{'Z' if kind.tz else ''}"


def _date(days: int) -> str:
    cycles, days = divmod(days, _CYCLE_DAYS)
    date = dt.date.fromordinal(_EPOCH + days)
    year = date.year + 400 * cycles
    return format(year, "04" if 0 <= year <= dt.MAXYEAR else "+07") + date.isoformat()[4:]


def _time(ticks: int, digits: int) -> str:
    seconds, fraction = divmod(ticks, 10**digits)
    text = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{text}.{fraction:0{digits}}".rstrip("0") if fraction else text

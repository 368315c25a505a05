"""Encodes columns in PostgreSQL's text format.

The output corresponds to the settings `DateStyle = ISO` and `IntervalStyle = postgres`.
"""

from __future__ import annotations

import datetime as dt
import math
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from accel_dask.sql.constants import SECOND
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.time_zones import time_zone
from flightsql_gateway.protocols.rows.text import as_text, concat, interval_parts, joined_items

_FIRST_DAY: Final = -719_162
"""The date 0001-01-01, in days since 1970-01-01."""
_DAY: Final = 86_400
_CYCLE: Final = 146_097 * _DAY


def text_cells(column: pa.Array, kind: PgType, zone: str) -> pa.Array:
    """Format `column` as strings, preserving NULLs. A timestamptz is shown in time zone `zone`."""
    if kind.element:
        return _arrays(column, kind.element, zone)
    match kind.name:
        case "bool":
            return pc.if_else(column, "t", "f")
        case "bytea":
            return concat("\\x", as_text(column))
        case "float4" | "float8":
            return _floats(column)
        case "inexact":
            return plain_digits(column)
        case "date" | "time" | "timestamp" | "timestamptz":
            return _datetimes(column, kind, zone)
        case "interval":
            return _intervals(column)
        case _:
            return as_text(column)


def _floats(column: pa.Array) -> pa.Array:
    """Format floats as PostgreSQL does, with the fewest digits that preserve each value."""
    text, size = as_text(column), np.abs(column.fill_null(0).to_numpy())
    exponent_threshold = 1e6 if column.type == pa.float32() else 1e15
    needs_reformat = ~((size >= 1e-4) & (size < min(exponent_threshold, 1e10)) | (size == 0))
    if not needs_reformat.any():
        return text
    values = column.filter(needs_reformat).to_numpy()
    with np.errstate(all="ignore"):  # The largest float has no finite successor.
        below, above = (
            np.abs(np.nextafter(values, toward) - values) / 2 for toward in (-np.inf, np.inf)
        )
    shortest = text.filter(needs_reformat).to_pylist()
    reformatted = [
        _float(_without_tie(*one), exponent_threshold)
        for one in zip(shortest, values.tolist(), below.tolist(), above.tolist(), strict=True)
    ]
    return pc.replace_with_mask(text, pa.array(needs_reformat), pa.array(reformatted))


def _without_tie(digits: str, value: float, below: float, above: float) -> str:
    """Add digits if `digits` is exactly halfway between `value` and the next float.

    Arrow accepts such a tie as the shortest form, but PostgreSQL does not. `below` and `above` are
    the distances from `value` to the two halfway points. Only large integers can have a tie.
    """
    is_large = below >= 1 and math.isfinite(value)
    while is_large and int(Decimal(digits)) - int(value) in {-below, above}:
        precision = len(Decimal(digits).normalize().as_tuple().digits)
        while Decimal(longer := f"{value:.{precision}e}") == Decimal(digits):
            precision += 1
        digits = longer
    return digits


def plain_digits(column: pa.Array) -> pa.Array:
    """Format doubles as numerics: with the fewest digits that preserve them, and no exponent."""
    text = as_text(pc.add(column, 0.0))  # numeric has no negative zero
    size = np.abs(column.fill_null(0).to_numpy())
    needs_reformat = ~((size >= 1e-4) & (size < 1e10) | (size == 0))
    if not needs_reformat.any():
        return text
    numbers = (Decimal(digits).normalize() for digits in text.filter(needs_reformat).to_pylist())
    reformatted = ["NaN" if number.is_nan() else f"{number:f}" for number in numbers]
    return pc.replace_with_mask(text, pa.array(needs_reformat), pa.array(reformatted))


def _float(digits: str, exponent_threshold: float) -> str:
    number = Decimal(digits).normalize()
    if not number.is_finite() or 1e-4 <= abs(float(digits)) < exponent_threshold:
        return f"{number:f}"
    return f"{number.scaleb(-number.adjusted()):f}e{number.adjusted():+03}"


def _datetimes(column: pa.Array, kind: PgType, zone: str) -> pa.Array:
    text = as_text(column)
    if kind == types.TIME:
        return _trimmed(pc.if_else(pc.starts_with(text, "<"), "24:00:00.0", text))
    ticks = column.view(pa.int32() if kind == types.DATE else pa.int64())
    first = _FIRST_DAY if kind == types.DATE else _FIRST_DAY * 86_400_000_000
    if (pc.min(ticks).as_py() or 0) < first and pc.any(
        pc.match_substring_regex(text, r"^(-\d|0000)")
    ).as_py():
        raise not_supported(
            "text output of dates before the year 1", "select their fields with extract()"
        )
    if kind == types.DATE:
        return text
    if kind == types.TIMESTAMP:
        return _trimmed(text)
    is_infinite = pc.ends_with(text, "y")
    if zone == "UTC":
        return pc.if_else(is_infinite, text, concat(_trimmed(text), "+00"))
    finite = pc.if_else(is_infinite, None, ticks)
    east = _utc_offsets(finite.fill_null(0).to_numpy() // SECOND, zone) * SECOND
    local = pc.add(finite, east).view(pa.timestamp("us"))
    offset = pc.replace_substring_regex(_clock(np.abs(east)), "(:00)+$", "")
    sign = pc.if_else(east < 0, "-", "+")
    return pc.if_else(is_infinite, text, concat(_trimmed(as_text(local)), sign, offset))


def _utc_offsets(instants: NDArray[Any], zone: str) -> NDArray[Any]:
    """Return the offset of `zone` at each Unix time. Both are in seconds.

    Arrow's kernel would use the operating system's rules, and ends them in 2037.
    """
    place = time_zone(zone)

    def at(times: NDArray[Any]) -> NDArray[Any]:
        # Python's dates end in 9999, but the calendar repeats after 400 years.
        times = np.where(times > _CYCLE, _CYCLE + times % _CYCLE, np.maximum(times, -_CYCLE))
        found = [dt.datetime.fromtimestamp(one, place).utcoffset() for one in times.tolist()]
        return np.array([one.total_seconds() if one else 0 for one in found], np.int64)

    days, day_of = np.unique(instants // _DAY * _DAY, return_inverse=True)
    offsets: NDArray[Any] = at(days)[day_of]
    changes = offsets != at(days + _DAY)[day_of]
    offsets[changes] = at(instants[changes])
    return offsets


def _trimmed(with_fraction: pa.Array) -> pa.Array:
    return pc.ascii_rtrim(pc.ascii_rtrim(with_fraction, "0"), ".")


def _clock(microseconds: NDArray[Any]) -> pa.Array:
    hours, rest = np.divmod(microseconds, 3_600_000_000)
    minutes = pc.utf8_slice_codeunits(as_text(pa.array(rest).view(pa.time64("us"))), 2)
    return concat(pc.ascii_lpad(as_text(pa.array(hours)), 2, "0"), _trimmed(minutes))


def _intervals(column: pa.Array) -> pa.Array:
    parts = interval_parts(column)
    months, time = np.fmod(parts["months"], 12), parts["nanoseconds"] // 1000
    previous = np.zeros(len(column), np.int64)  # A positive part after a negative part gets a "+".
    pieces = []
    for count, unit in (
        ((parts["months"] - months) // 12, " year"),
        (months, " mon"),
        (parts["days"], " day"),
    ):
        plus = pc.if_else((previous < 0) & (count > 0), "+", "")
        text = concat(plus, as_text(pa.array(count)), unit, pc.if_else(count == 1, " ", "s "))
        pieces.append(pc.if_else(count != 0, text, ""))
        previous = np.where(count, count, previous)
    sign = pc.if_else(time < 0, "-", pc.if_else(previous < 0, "+", ""))
    clock = pc.if_else((time != 0) | (previous == 0), concat(sign, _clock(np.abs(time))), "")
    return pc.if_else(column.is_valid(), pc.ascii_rtrim(concat(*pieces, clock), " "), None)


def _arrays(column: pa.Array, element: PgType, zone: str) -> pa.Array:
    items = text_cells(column.flatten(), element, zone)
    escaped = pc.replace_substring_regex(items, r'["\\]', r"\\\0")
    needs_quotes = pc.match_substring_regex(items, r'(?i)^$|^null$|[{},"\\\s\v]')
    items = pc.if_else(needs_quotes, concat('"', escaped, '"'), items).fill_null("NULL")
    return concat("{", joined_items(column, items), "}")

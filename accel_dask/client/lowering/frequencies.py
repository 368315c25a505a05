"""Parses frequencies such as `D`, `6h` or `ME`, and assigns timestamps to time bins."""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final
from zoneinfo import ZoneInfo

from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.expressions import Expr, call, literal
from accel_dask.client.unsupported import refuse

_MICROSECONDS: Final = {
    "us": 1, "ms": 1_000, "s": 1_000_000, "min": 60_000_000, "h": 3_600_000_000,
    "D": 86_400_000_000,
}  # fmt: skip
_CALENDAR: Final = {
    "W": "week", "MS": "month", "ME": "month", "QS": "quarter", "QE": "quarter", "YS": "year",
    "YE": "year",
}  # fmt: skip
_MONTHS_OF: Final = {"month": 1, "quarter": 3, "year": 12}
_YEAR_AND_MONTH: Final = ("year", "month")
_AT_END: Final = frozenset(["W", "ME", "QE", "YE"])
_DAYS: Final = ("SUN", "SAT", "FRI", "THU", "WED", "TUE", "MON")
_MONTHS: Final = ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV",
                  "DEC")  # fmt: skip
_TRUNCATED: Final = {"D": "day", "1D": "day", "h": "hour", "1h": "hour", "min": "minute",
                     "1min": "minute", "s": "second", "1s": "second"}  # fmt: skip
_SYNTAX: Final = re.compile(r"(\d*)([A-Za-z]+)(?:-([A-Z]{3}))?")
_HOUR: Final = _MICROSECONDS["h"]
_DAY: Final = _MICROSECONDS["D"]


@dataclass(frozen=True, slots=True)
class Frequency:
    """A parsed frequency."""

    text: str
    unit: str
    count: int
    shift: int = 0
    """Where each period starts in an anchored frequency, such as `W-WED` or `QS-FEB`.

    For weeks, the value is the number of days before Monday. For quarters and years, it is the
    number of months after January.
    """

    @property
    def is_calendar(self) -> bool:
        return self.unit in _CALENDAR

    @property
    def microseconds(self) -> int:
        """The length of one bin in microseconds. Only fixed frequencies have a length."""
        return _MICROSECONDS[self.unit] * self.count


def parse(freq: Any) -> Frequency:
    """Parse a pandas frequency string.

    Raises:
        UnsupportedOperation: If the frequency is not supported.
    """
    text = str(freq)
    match = _SYNTAX.fullmatch(text)
    if match is not None:
        count, unit, anchor = int(match[1] or 1), match[2], match[3]
        if unit in _MICROSECONDS and count > 0 and not anchor:
            return Frequency(text, unit, count)
        shift = _shift(unit, anchor)
        if unit in _CALENDAR and count > 0 and shift is not None:
            return Frequency(text, unit, count, shift)
    known = ", ".join([*_MICROSECONDS, *_CALENDAR])
    raise refuse(f"The frequency {text!r}", f"Use one of {known}, optionally preceded by a number.")


def _shift(unit: str, anchor: str | None) -> int | None:
    """Convert a frequency's anchor, such as the `FEB` in `QS-FEB`, to a `Frequency.shift`.

    Return None if the anchor is not valid for `unit`.
    """
    if anchor is None:
        return 0
    if unit == "W":
        return _DAYS.index(anchor) if anchor in _DAYS else None
    length = {"Q": 3, "Y": 12}.get(unit[0])
    if length is None or anchor not in _MONTHS:
        return None
    return (_MONTHS.index(anchor) + (unit in _AT_END)) % length


def fixed_microseconds(freq: Any) -> int:
    """Return the length of the fixed frequency `freq` in microseconds.

    Raises:
        UnsupportedOperation: If `freq` is a calendar frequency, such as a month.
    """
    frequency = parse(freq)
    if frequency.is_calendar:
        raise refuse(
            f"Using the calendar frequency {frequency.text!r} for rounding or for a rolling window",
            "Use a frequency of fixed length, such as '7D'. To get the year or month, use "
            "dt.year or dt.month.",
        )
    return frequency.microseconds


def floored(expr: Expr, freq: Any) -> Expr:
    """Round the timestamp `expr` down to a fixed frequency. Intervals are counted from 1970."""
    unit = _TRUNCATED.get(parse(freq).text)
    if unit is not None:
        # Use date_trunc, because the planner recognizes it when it looks for a rollup, and because
        # fallback engines support it.
        return call("date_trunc", dtypes.TIMESTAMP, expr, options=(unit,))
    step = fixed_microseconds(freq)
    here = operations.microseconds(expr)
    within = call("mod", dtypes.INT, here, literal(step))
    return call("timestamp_of", dtypes.TIMESTAMP, operations.arithmetic("sub", here, within))


def zone_of_bins(frequency: Frequency, zone: str) -> str:
    """Return the time zone in which to compute time bins. `zone` is the zone of the timestamps.

    Bins of a day or longer are computed in `zone`. Shorter bins are computed in UTC, so that a
    daylight saving change does not alter their length.

    Raises:
        UnsupportedOperation: If the bins are shorter than a day, and their boundaries in UTC differ
            from those in `zone`.
    """
    if frequency.is_calendar or frequency.unit == "D" or zone == "UTC":
        return zone
    shifts = _utc_offsets(zone)
    if len(shifts) == 1:
        return zone
    if any(shift % frequency.microseconds for shift in shifts):
        raise refuse(
            f"Binning by {frequency.text!r} in time zone {zone}",
            "Changes of this zone's UTC offset, such as daylight saving time, would shift the "
            "boundaries of such bins. Use shorter bins or bins of whole days, or call "
            ".dt.tz_convert('UTC') first.",
        )
    return "UTC"


def zone_of_rounding(freq: Any, zone: str) -> str:
    """Return the time zone in which to round timestamps. `zone` is the zone of the timestamps.

    When daylight saving time ends, one local hour occurs twice, so rounding in local time is
    ambiguous. UTC avoids this problem. Return UTC if `freq` is at most an hour and gives the same
    instants in both zones. Otherwise, return `zone`.
    """
    step = fixed_microseconds(freq)
    boundaries_coincide = step <= _HOUR and not any(shift % step for shift in _utc_offsets(zone))
    return "UTC" if boundaries_coincide else zone


@lru_cache(maxsize=64)
def _utc_offsets(zone: str) -> frozenset[int]:
    """Return all UTC offsets of `zone` in microseconds, including daylight saving time."""
    shifts = set()
    for year in range(1970, 2038):
        for month in (1, 4, 7, 10):
            shift = dt.datetime(year, month, 1, tzinfo=ZoneInfo(zone)).utcoffset() or dt.timedelta()
            shifts.add(shift // dt.timedelta(microseconds=1))
    return frozenset(shifts)


def bin_label(expr: Expr, frequency: Frequency, first_of: Callable[[Expr], Expr]) -> Expr:
    """Return the label of the time bin that contains the timestamp `expr`.

    Bins that divide a day evenly, such as `6h`, start at midnight. Bins such as `7h`, `2W` or `3MS`
    are counted from the earliest timestamp, as in pandas. `first_of` runs a query to find that
    timestamp.
    """
    if not frequency.is_calendar:
        if not _DAY % frequency.microseconds:
            return floored(expr, frequency.text)
        day = floored(expr, "D")
        return _floored_from(first_of(day), expr, frequency.microseconds)
    unit = _CALENDAR[frequency.unit]
    start = _period_start(expr, unit, frequency.shift)
    if frequency.count > 1:
        start = _joined(start, first_of(start), frequency)
    if frequency.unit not in _AT_END:
        return start
    return call("bin_end", dtypes.TIMESTAMP, start, options=(unit,))


def _floored_from(first: Expr, expr: Expr, step: int) -> Expr:
    """Round the timestamp `expr` down to the start of its bin.

    The bins are `step` microseconds long and are counted from the timestamp `first`.
    """
    here = operations.microseconds(expr)
    since = operations.arithmetic("sub", here, operations.microseconds(first))
    within = call("mod", dtypes.INT, since, literal(step))
    return call("timestamp_of", dtypes.TIMESTAMP, operations.arithmetic("sub", here, within))


def _joined(start: Expr, first: Expr, frequency: Frequency) -> Expr:
    """Return the label of a bin that spans several periods, such as the three months of `3MS`.

    The label is normally the start of the first period in the bin. For an end-of-period frequency,
    such as `3ME`, this function returns the start of the last period instead.

    Args:
        start: The start of the period that contains the row's timestamp.
        first: The start of the earliest period. Bins are counted from this time.
        frequency: The frequency of the bins.
    """
    is_week = frequency.unit == "W"
    length = 7 * _DAY if is_week else _MONTHS_OF[_CALENDAR[frequency.unit]]
    number, origin = (
        operations.microseconds(one) if is_week else _month_number(one) for one in (start, first)
    )
    at_end = frequency.unit in _AT_END
    ends = (origin, number) if at_end else (number, origin)
    distance = call(
        "mod", dtypes.INT, operations.arithmetic("sub", *ends), literal(length * frequency.count)
    )  # fmt: skip
    if is_week:
        return call(
            "timestamp_of", dtypes.TIMESTAMP, operations.arithmetic("add", number, distance)
        )  # fmt: skip
    signed = distance if at_end else operations.negative(distance)
    return call("add_months", dtypes.TIMESTAMP, start, signed)


def _month_number(expr: Expr) -> Expr:
    year, month = (call("date_part", dtypes.INT, expr, options=(part,)) for part in _YEAR_AND_MONTH)
    return operations.arithmetic("add", operations.arithmetic("mul", year, literal(12)), month)


def _period_start(expr: Expr, unit: str, shift: int) -> Expr:
    """Round the timestamp `expr` down to the start of its week, quarter or year.

    `shift` moves the start of the period, as described for `Frequency.shift`.
    """

    def begin(of: Expr, unit: str) -> Expr:
        return call("date_trunc", dtypes.TIMESTAMP, of, options=(unit,))

    def moved(of: Expr, count: int, by: str) -> Expr:
        return call("moved", dtypes.TIMESTAMP, of, options=(count, by))

    if not shift:
        return begin(expr, unit)
    if unit == "week":
        return moved(begin(moved(expr, shift, "DAY"), unit), -shift, "DAY")
    # Shift from the first day of the month, because months differ in length.
    return moved(begin(moved(begin(expr, "month"), -shift, "MONTH"), unit), shift, "MONTH")

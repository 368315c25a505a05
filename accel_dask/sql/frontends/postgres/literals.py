"""Parses constants and parameters in PostgreSQL's text format.

DuckDB's input formats differ from PostgreSQL's, so each value is converted to a canonical form.
Every function raises ValueError or ArithmeticError if its input is invalid.
"""

from __future__ import annotations

import datetime as dt
import math
import re
import struct
import uuid
from collections.abc import Iterator
from decimal import Decimal
from functools import cache
from typing import Final, NamedTuple

from accel_dask.sql.time_zones import zone_names

_DAY: Final = 86_400_000_000
_SPACE: Final = " \t\n\r\f\v"
_MAX_MOMENT: Final = 100
"""The maximum length of a date or time. PostgreSQL's limit is slightly higher."""
_CLOCK: Final = r"(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?P<fraction>\.\d+)?)?"
_ZONE: Final = r"(?P<zone>Z|UTC|GMT|[-+](?:\d\d?(?::\d\d){0,2}|\d{3,4}))"
_TIME: Final = re.compile(rf"T?{_CLOCK} ?{_ZONE}?", re.ASCII | re.IGNORECASE)
_TIMESTAMP: Final = re.compile(
    rf"(\d{{4}})-(\d\d?)-(\d\d?)(?!-)(?:(?: +| *T *){_CLOCK})? ?{_ZONE}?", re.ASCII | re.IGNORECASE
)
_OTHER_DATES: Final = tuple(
    re.compile(pattern + r"(?= |$)", re.ASCII | re.IGNORECASE)
    for pattern in (
        r"(?P<year>\d{4})/(?P<month>\d\d?)/(?P<day>\d\d?)",
        r"(?P<year>\d{4})(?P<month>\d\d)(?P<day>\d\d)",
        r"(?P<month>[a-z]{3,9}) (?P<day>\d\d?),? (?P<year>\d{4})",
        r"(?P<day>\d\d?)([ -])(?P<month>[a-z]{3,9})\2(?P<year>\d{4})",
    )
)
_MONTHS: Final = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september",
    "october", "november", "december",
)  # fmt: skip
_NUMBER: Final = re.compile(
    r"[-+]?(?:\d{1,400}(?:\.\d{0,400})?|\.\d{1,400})(?:[eE][-+]?\d{1,3})?", re.ASCII
)
_NOT_FINITE: Final = re.compile(r"nan|[-+]?inf(?:inity)?", re.ASCII | re.IGNORECASE)
_UUID: Final = re.compile(r"(\{)?[0-9a-fA-F]{4}(?:-?[0-9a-fA-F]{4}){7}(?(1)\})")
_BOOLEANS: Final = {
    word[:length]: value
    for value, words in ((True, "true yes on 1"), (False, "false no off 0"))
    for word in words.split()
    for length in range(1 + word.startswith("o"), len(word) + 1)
}
_INTERVAL_FORMAT: Final = "expected a format such as '1 day 2 hours'"
_INTERVAL_PART: Final = re.compile(
    r" *(?:(?P<sign>[-+]) ?(?=\d))?(?:"
    r"(?P<hour>\d+):(?P<minute>\d+)(?::(?P<second>\d+)(?P<fraction>\.\d+)?)?(?= |$)"
    r"|(?=\.?\d)(?P<whole>\d*)(?P<part>\.\d+)? *(?P<unit>[a-z]+(?= |$)|[ydhms](?=\d)|$))"
)
_ISO_INTERVAL: Final = re.compile(
    "P(?=.){0}Y)?{0}M)?{0}W)?{0}D)?(?:T{0}H)?{0}M)?{0}S)?)?".format(r"(?:(-?[\d.]{1,15})")
)
_ITEM: Final = re.compile(r'\s*+(?:"((?:[^"\\]++|\\.)*+)"\s*|([^",{}\\]++)),', re.ASCII | re.DOTALL)


class Interval(NamedTuple):
    months: int = 0
    days: int = 0
    microseconds: int = 0

    def __str__(self) -> str:
        seconds, rest = divmod(self.microseconds, 1_000_000)
        time = (self.microseconds, "microseconds") if rest else (seconds, "seconds")
        parts = (self.months, "months"), (self.days, "days"), time
        return " ".join(f"{count} {unit}" for count, unit in parts if count) or "0 days"


_UNITS: Final = {
    name: unit
    for names, unit in {
        "decade decades": Interval(120),
        "y yr yrs year years": Interval(12),
        "mon mons month months": Interval(1),
        "w week weeks": Interval(0, 7),
        "d day days": Interval(0, 1),
        "h hr hrs hour hours": Interval(0, 0, 3_600_000_000),
        "m min mins minute minutes": Interval(0, 0, 60_000_000),
        "s sec secs second seconds": Interval(0, 0, 1_000_000),
        "ms msec msecs millisecond milliseconds": Interval(0, 0, 1000),
        "us usec usecs microsecond microseconds": Interval(0, 0, 1),
    }.items()
    for name in names.split()
}


def unit_name(text: str) -> str:
    """Return the full, singular name of a unit of time, such as `minute` for `MINS`."""
    text = text.lower()
    spellings = [name for name, unit in _UNITS.items() if unit == _UNITS.get(text)]
    return max(spellings, key=len, default=text).removesuffix("s")


def trimmed(text: str) -> str:
    """Remove the whitespace that PostgreSQL ignores around a value, which is only ASCII."""
    return text.strip(_SPACE)


def read_boolean(text: str) -> bool:
    value = _BOOLEANS.get(trimmed(text).lower())
    if value is None:
        raise ValueError("expected true or false")
    return value


def read_number(text: str) -> Decimal:
    """Parse a number, which can be NaN or infinite."""
    if not (_NUMBER.fullmatch(trimmed(text)) or _NOT_FINITE.fullmatch(trimmed(text))):
        raise ValueError("expected a number")
    return Decimal(text)


def read_float(text: str, *, is_real: bool) -> str:
    """Return the canonical spelling of a double, or of a real if `is_real` is set."""
    number = read_number(text)
    double = stored = float(number)
    if is_real:
        (stored,) = struct.unpack("<f", struct.pack("<f", double))
    if number.is_finite() and number and not 0 < abs(stored) < math.inf:
        raise ValueError("the number is out of range")
    # A real keeps its digits, because rounding it to a double first could change its value.
    return str(number) if is_real and number.is_finite() else repr(double)


def read_uuid(text: str) -> uuid.UUID:
    if not _UUID.fullmatch(text):
        raise ValueError("expected 32 hexadecimal digits")
    return uuid.UUID(text)


def read_moment(text: str) -> tuple[dt.datetime, dt.timedelta]:
    """Parse a date or timestamp into the start of its day and its time of day.

    The time of day can be 24 hours, so the sum of the two can be on the next day. The start has a
    time zone only if `text` has an offset.
    """
    text = trimmed(text)
    found = _TIMESTAMP.fullmatch(text) or _TIMESTAMP.fullmatch(_iso_date(text))
    if found is None or len(text) > _MAX_MOMENT:
        raise ValueError("expected the format 2026-01-31 12:00:00+00")
    year, month, day = map(int, found.groups()[:3])
    return dt.datetime(year, month, day, tzinfo=_offset(found["zone"])), _time_of_day(found)


def read_time(text: str) -> str:
    """Return the canonical spelling of a time of day. A UTC offset is checked and ignored."""
    found = _TIME.fullmatch(trimmed(text))
    if found is None or len(text) > _MAX_MOMENT:
        raise ValueError("expected the format 12:00:00")
    _offset(found["zone"])
    time = _time_of_day(found)
    return "24:00:00" if time.days else str(time).zfill(15 if time.microseconds else 8)


def _time_of_day(found: re.Match[str]) -> dt.timedelta:
    microseconds = _microseconds(found)
    if microseconds > _DAY:
        raise ValueError("the time of day is invalid")
    return dt.timedelta(microseconds=microseconds)


def _microseconds(found: re.Match[str]) -> int:
    """Return the length of a time such as `1:30:00.5`."""
    hours, minutes, seconds = (int(part or 0) for part in found.group("hour", "minute", "second"))
    if minutes > 59 or seconds > 60:
        raise ValueError("the minutes or seconds are out of range")
    # PostgreSQL rounds the fraction as a double, which decides the ties.
    fraction = round(float(found["fraction"] or 0) * 1e6)
    return (hours * 3600 + minutes * 60 + seconds) * 1_000_000 + fraction


def _offset(zone: str | None) -> dt.timezone | None:
    if zone is None or zone.isalpha():
        return dt.UTC if zone else None
    digits = zone[1:]
    parts = [digits[:-2], digits[-2:]] if digits[2:] and ":" not in digits else digits.split(":")
    hours, minutes, seconds = map(int, [*parts, "0", "0"][:3])
    if hours > 15 or max(minutes, seconds) > 59:
        raise ValueError("the UTC offset is out of range")
    east = dt.timedelta(hours=hours, minutes=minutes, seconds=seconds)
    return dt.timezone(-east if zone[0] == "-" else east)


def _iso_date(text: str) -> str:
    """Rewrite a leading date to ISO format, if its meaning does not depend on `DateStyle`."""
    for pattern in _OTHER_DATES:
        if found := pattern.match(text):
            month = found["month"].lower()
            number = next(
                (at for at, name in enumerate(_MONTHS, 1) if month in (name, name[:3])), month
            )
            return f"{found['year']}-{number}-{found['day']}{text[found.end() :]}"
    return text


def read_interval(text: str) -> Interval:
    if len(text) > 200 or not text.isascii() or not (text := trimmed(text).lstrip("@ ")):
        raise ValueError(_INTERVAL_FORMAT)
    if iso := _ISO_INTERVAL.fullmatch(text):
        counts = (math.modf(float(count)) for count in iso.groups("0"))
        names = "y", "mon", "w", "d", "h", "m", "s"
        parts = [
            _quantity(int(whole), fraction, _UNITS[name])
            for (fraction, whole), name in zip(counts, names, strict=True)
        ]
    else:
        parts = list(_interval_parts(text.lower()))
    direction = -1 if text.lower().endswith(" ago") else 1
    return Interval(*(direction * sum(field) for field in zip(*parts, strict=True)))


def _interval_parts(text: str) -> Iterator[Interval]:
    """Yield the parts of an interval such as `1 day 02:00 ago`. A unit can occur only once."""
    at, end = 0, len(text.removesuffix(" ago"))
    seen: set[Interval] = set()
    follows_time = False
    while at < end:
        found = _INTERVAL_PART.match(text, at)
        # PostgreSQL discards some fractions that follow a time.
        if (
            found is None
            or (found["unit"] or "s") not in _UNITS
            or (follows_time and found["part"])
        ):
            raise ValueError(_INTERVAL_FORMAT)
        sign, unit = -1 if found["sign"] == "-" else 1, _UNITS[found["unit"] or "s"]
        whole, fraction = int(found["whole"] or 0), float(found["part"] or 0)
        units = {unit}
        if found["hour"] or (fraction and unit == _UNITS["s"]):
            units |= {_UNITS["ms"], _UNITS["us"]}
        if found["hour"]:
            units |= {_UNITS["h"], _UNITS["m"]}
            whole, unit, follows_time = _microseconds(found), _UNITS["us"], True
        if seen & units:
            raise ValueError("a unit occurs more than once")
        seen |= units
        yield _quantity(sign * whole, sign * fraction, unit)
        at = found.end()


def _quantity(whole: int, fraction: float, unit: Interval) -> Interval:
    """Multiply `unit` by `whole + fraction`, with PostgreSQL's floating-point arithmetic.

    Fractional months carry over to days and fractional days to the time. Fractional years are
    rounded to whole months.
    """
    if unit.months > 1:
        return Interval(whole * unit.months + round(fraction * (unit.months // 12) * 12))
    part_of_day, days = math.modf(fraction * (30 * unit.months + unit.days))
    rest, microseconds = math.modf(part_of_day * _DAY + fraction * unit.microseconds)
    return Interval(
        whole * unit.months,
        whole * unit.days + int(days),
        whole * unit.microseconds + int(microseconds) + round(rest),
    )


def read_bytes(text: str) -> bytes:
    if text.startswith("\\x") and not re.search(r"[\f\v]", text):
        return bytes.fromhex(text[2:])
    if "\\" in text:
        raise ValueError("expected \\x followed by hexadecimal digits")
    return text.encode()


def read_array(text: str) -> Iterator[str | None]:
    """Yield the elements of a one-dimensional array."""
    text = trimmed(text)
    inner, at = text[1:-1] + ",", 0
    while text != "{}" and at < len(inner):
        found = _ITEM.match(inner, at)
        if found is None or text[0] + text[-1] != "{}":
            raise ValueError("expected a one-dimensional array such as {1,2}")
        if found[1] is not None:
            yield re.sub(r"(?s)\\(.)", r"\1", found[1])
        else:
            yield None if trimmed(found[2]).upper() == "NULL" else trimmed(found[2])
        at = found.end()


def zone_name(text: str) -> str:
    """Return the IANA name of a time zone. All aliases of UTC yield `UTC`."""
    name = text.lower()
    if re.fullmatch(r"(etc/)?(utc|gmt|uct|zulu|z)([-+]00?(:00)?)?|[-+]?00?(:00)?", name):
        return "UTC"
    # In both `UTC+2:00` and `Etc/GMT+2`, a positive offset means west of Greenwich.
    name = re.sub(r"^(?:utc|gmt)?([-+])0?(\d+):00$", r"etc/gmt\1\2", name)
    if name not in _zones():
        raise ValueError("use UTC or a name such as Europe/Berlin")
    return _zones()[name]


@cache
def _zones() -> dict[str, str]:
    """Return the names of the IANA time zones, keyed by their lowercase spelling.

    Abbreviations such as CET are omitted. PostgreSQL can interpret them as fixed UTC offsets
    instead of zones.
    """
    return {name.lower(): name for name in zone_names() if "/" in name}

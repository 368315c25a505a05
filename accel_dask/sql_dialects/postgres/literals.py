"""Parses constants and parameters in PostgreSQL's text format.

DuckDB's input formats differ from PostgreSQL's, so each value is converted to a canonical form.
Every function raises ValueError or ArithmeticError if its input is invalid.
"""

from __future__ import annotations

import datetime as dt
import re
import zoneinfo
from collections.abc import Iterator
from decimal import Decimal
from fractions import Fraction
from functools import cache
from typing import Final, NamedTuple

_DAY: Final = 86_400_000_000
_TIMESTAMP: Final = re.compile(
    r"(\d{4})-(\d\d?)-(\d\d?)(?:[ T]+(\d\d?):(\d\d)(?::(\d\d(?:\.\d{1,9})?))?)?"
    r" ?(Z|UTC|GMT|([-+])(\d\d?)(?::?(\d\d))?(?::(\d\d))?)?",
    re.IGNORECASE,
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
_INTERVAL_PART: Final = re.compile(
    r" *([-+]?) ?(?:(\d+):(\d+)(?::(\d+(?:\.\d+)?))?|(\d+(?:\.\d+)?|\.\d+) *([a-z]+|$))"
)
_ISO_INTERVAL: Final = re.compile(
    "p{0}y)?{0}m)?{0}w)?{0}d)?(?:t{0}h)?{0}m)?{0}s)?)?".format(r"(?:(-?[\d.]+)")
)
_ITEM: Final = re.compile(r'\s*+(?:"((?:[^"\\]++|\\.)*+)"\s*|([^",{}\\]++)),', re.DOTALL)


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


def read_boolean(text: str) -> bool:
    word = text.strip().lower()
    if word not in ("t", "true", "y", "yes", "on", "1", "f", "false", "n", "no", "off", "0"):
        raise ValueError("expected true or false")
    return word[0] in "ty1" or word == "on"


def read_number(text: str) -> Decimal:
    if not _NUMBER.fullmatch(text.strip()):
        raise ValueError("expected a finite number")
    return Decimal(text)


def read_moment(text: str) -> dt.datetime:
    """Parse a date or timestamp. The result has a time zone only if `text` has an offset."""
    found = _TIMESTAMP.fullmatch(text.strip()) or _TIMESTAMP.fullmatch(_iso_date(text.strip()))
    if found is None:
        raise ValueError("expected the format 2026-01-31 12:00:00+00")
    year, month, day, hours, minutes = (int(part or 0) for part in found.groups()[:5])
    written = found[6] or "0"
    seconds = int(written) if written.isdecimal() else Fraction(written)  # Fraction is slow.
    if minutes > 59 or seconds > 60 or (hours, minutes, seconds) > (24, 0, 0):
        raise ValueError("the time of day is invalid")
    east = dt.timedelta(
        hours=int(found[9] or 0), minutes=int(found[10] or 0), seconds=int(found[11] or 0)
    )
    zone = dt.timezone(-east if found[8] == "-" else east) if found[7] else None
    time = dt.timedelta(hours=hours, minutes=minutes, microseconds=round(seconds * 1_000_000))
    return dt.datetime(year, month, day, tzinfo=zone) + time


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
    text = text.lower().strip("@ ")
    if not 0 < len(text) <= 200:
        raise ValueError("expected a format such as '1 day 2 hours'")
    if iso := _ISO_INTERVAL.fullmatch(text):
        pairs = zip(iso.groups("0"), ("y", "mon", "w", "d", "h", "m", "s"), strict=True)
        text = " ".join(map("".join, pairs))
    direction = -1 if text.endswith(" ago") else 1
    months = days = microseconds = 0
    for count, unit in _quantities(text.removesuffix(" ago")):
        # Fractional months carry over to days and fractional days to the time. Fractional years are
        # rounded to whole months.
        whole = round(count * unit.months) if unit.months > 1 else int(count * unit.months)
        in_days = (count - whole) * 30 if unit.months == 1 else count * unit.days
        months += whole
        days += int(in_days)
        microseconds += round((in_days - int(in_days)) * _DAY + count * unit.microseconds)
    return Interval(direction * months, direction * days, direction * microseconds)


def _quantities(text: str) -> Iterator[tuple[Fraction, Interval]]:
    at = 0
    while at < len(text):
        found = _INTERVAL_PART.match(text, at)
        if found is None or (found[6] or "s") not in _UNITS:
            raise ValueError("expected a format such as '1 day 2 hours'")
        sign, hours, minutes, seconds, number, _ = found.groups("0")
        count = int(hours) * 3600 + int(minutes) * 60 + Fraction(seconds) + Fraction(number)
        yield -count if sign == "-" else count, _UNITS[found[6] or "s"]
        at = found.end()


def read_bytes(text: str) -> bytes:
    if text.startswith("\\x"):
        return bytes.fromhex(text[2:])
    if "\\" in text:
        raise ValueError("expected \\x followed by hexadecimal digits")
    return text.encode()


def read_array(text: str) -> Iterator[str | None]:
    """Yield the elements of a one-dimensional array."""
    text = text.strip()
    inner, at = text[1:-1] + ",", 0
    while text != "{}" and at < len(inner):
        found = _ITEM.match(inner, at)
        if found is None or text[0] + text[-1] != "{}":
            raise ValueError("expected a one-dimensional array such as {1,2}")
        if found[1] is not None:
            yield re.sub(r"(?s)\\(.)", r"\1", found[1])
        else:
            yield None if found[2].strip().upper() == "NULL" else found[2].strip()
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
    return {name.lower(): name for name in zoneinfo.available_timezones() if "/" in name}

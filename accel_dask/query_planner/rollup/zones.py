"""Determines whether a time zone's local time is aligned with time buckets in UTC."""

from __future__ import annotations

import datetime as dt
import re
from functools import lru_cache
from math import gcd
from typing import Final
from zoneinfo import ZoneInfo

_DAY: Final = 86_400
_YEAR: Final = 366 * _DAY
_YEARS: Final = range(130)
"""The years that are examined, as periods of 366 days counted from 1970. Earlier years are omitted,
because versions of the time zone database disagree about them.
"""
_IANA_NAME: Final = re.compile(r"[A-Za-z]{1,20}(?:/[\w+-]{1,30}){1,2}", re.ASCII)
"""Matches a name such as Asia/Kolkata. DuckDB and Python interpret abbreviations differently."""


def is_zone_aligned(zone: str, seconds: int, first: int, last: int) -> bool:
    """Return whether UTC buckets of length `seconds` are also whole buckets in `zone`.

    This holds if the zone's offsets and the instants at which they change are multiples of
    `seconds`. Only the time from `first` to `last`, in seconds since 1970, is considered.
    """
    years = range(first // _YEAR, last // _YEAR + 1)
    if not _IANA_NAME.fullmatch(zone) or years[0] not in _YEARS or years[-1] not in _YEARS:
        return False
    try:
        return all(_common_divisor(zone, year) % seconds == 0 for year in years)
    except (KeyError, ValueError, OSError):  # Python does not know the zone
        return False


@lru_cache(maxsize=4096)
def _common_divisor(zone: str, year: int) -> int:
    """Return the greatest common divisor of a zone's offsets and transition times in one year."""
    place = ZoneInfo(zone)

    def offset(at: int) -> int:
        found = dt.datetime.fromtimestamp(at, place).utcoffset() or dt.timedelta()
        return int(found.total_seconds())

    before = offset(year * _YEAR)
    divisor = gcd(_DAY, before)
    for day in range(year * _YEAR, (year + 1) * _YEAR, _DAY):
        low, high = day, day + _DAY
        after = offset(high)
        if after != before:
            while high - low > 1:
                middle = (low + high) // 2
                low, high = (middle, high) if offset(middle) == before else (low, middle)
            divisor, before = gcd(divisor, after, high), after
    return divisor

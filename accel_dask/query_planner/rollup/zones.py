"""Determines whether a time zone's local time is aligned with time buckets in UTC."""

from __future__ import annotations

import datetime as dt
import re
from functools import lru_cache
from math import gcd
from typing import Final

from accel_dask.sql.time_zones import time_zone

_DAY: Final = 86_400
_YEAR: Final = 366 * _DAY
_YEARS: Final = range(130)
"""The years to examine, counted from 1970. Each year is taken to have 366 days.

Versions of the time zone database disagree about earlier years.
"""
_IANA_NAME: Final = re.compile(r"[A-Za-z]{1,20}(?:/[\w+-]{1,30}){1,2}", re.ASCII)
"""Matches a full time zone name such as Asia/Kolkata.

Abbreviations are excluded, because DuckDB and Python interpret them differently.
"""


def is_zone_aligned(zone: str, seconds: int, first: int, last: int) -> bool:
    """Return whether UTC buckets of length `seconds` are also whole buckets in `zone`.

    This is true if every UTC offset of the zone is a multiple of `seconds`, and every change of
    offset happens on a bucket boundary. Only the times from `first` to `last` are checked. Both are
    in seconds since 1970.
    """
    years = range(first // _YEAR, last // _YEAR + 1)
    if not _IANA_NAME.fullmatch(zone) or years[0] not in _YEARS or years[-1] not in _YEARS:
        return False
    try:
        return all(_common_divisor(zone, year) % seconds == 0 for year in years)
    except KeyError:  # The zone is unknown.
        return False


@lru_cache(maxsize=4096)
def _common_divisor(zone: str, year: int) -> int:
    """Return the greatest common divisor of a zone's offsets and transition times in one year."""
    place = time_zone(zone)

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

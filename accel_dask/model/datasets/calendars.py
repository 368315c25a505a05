"""Corrects dates and timestamps that Spark and Hive store in a nonstandard calendar or time zone.

Parquet uses the proleptic Gregorian calendar. Some writers instead use the Julian calendar for days
before 1582-10-15, and record this in the footer. These writers are Hive, Spark 2, and later Spark
versions in the rebase mode `LEGACY`. A date is stored as a count of days since 1970, and the same
count means a different date in each calendar. The correction adjusts the count, so that queries see
the year, month and day that the writer meant.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.datasets.spark_schema import SPARK_SCHEMA
from accel_dask.model.names import quoted_text

_SPARK_VERSION: Final = b"org.apache.spark.version"
_SPARK_ZONE: Final = b"org.apache.spark.timeZone"
_LEGACY: Final = b"org.apache.spark.legacyDateTime"
_LEGACY_INT96: Final = b"org.apache.spark.legacyINT96"
_HIVE_ZONE: Final = b"writer.time.zone"
_HIVE_PROLEPTIC: Final = b"writer.date.proleptic"
CALENDAR_KEYS: Final = (
    _SPARK_VERSION, _SPARK_ZONE, _LEGACY, _LEGACY_INT96, _HIVE_ZONE, _HIVE_PROLEPTIC,
)  # fmt: skip
"""The footer keys that `calendar_of` reads, in addition to Spark's schema."""
AMBIGUOUS: Final = (
    "dates before 1582-10-15 or timestamps before 1900 that Spark or Hive might have written in "
    "the Julian calendar, and whose exact value cannot be determined (rewrite the file with "
    "Spark 3 or later, with spark.sql.parquet.datetimeRebaseModeInWrite and "
    "int96RebaseModeInWrite set to CORRECTED)"
)
"""The error text for an old date or timestamp that `Calendar.sql` cannot convert reliably."""

_INSTANT: Final = "TIMESTAMP WITH TIME ZONE"
_UTC: Final = re.compile(r"|(Etc/)?(UTC|UCT|GMT|Zulu|Universal|Greenwich|UT|Z)?([+-]?0+(:00)?)?")
_OFFSET: Final = re.compile(r"(?:GMT|UTC|UT)?([+-])(\d\d):(\d\d)")
_DAY_US: Final = 86_400_000_000
_GREGORIAN_DAY: Final = -141_427
"""The first day of the Gregorian calendar (1582-10-15), in days since 1970."""
_STANDARD_TIME_DAY: Final = -25_567
"""1900-01-01, in days since 1970. For earlier times, time zone offsets depend on the writer's Java
version.
"""
_JULIAN_MARCH: Final = 719_470
"""Days from 0000-03-01 in the Julian calendar to 1970-01-01."""


@dataclass(frozen=True, slots=True)
class Calendar:
    """The calendar and time zone corrections that a Parquet date or timestamp column needs."""

    is_certain: bool = True
    """Whether the file is known to store old dates in the Julian calendar. If this is false, the
    calendar is unknown, and reading an old date raises an error.
    """
    zone: str = ""
    """The writer's time zone. Empty if it is UTC or unknown, or if the column contains dates."""
    is_local: bool = False
    """Whether the writer converted the values from local times in `zone` to UTC.

    If so, they are converted back to local times when they are read.
    """

    def sql(self, value: str, kind: str, failure: str) -> str:
        """Return SQL that converts `value` to the standard calendar and time zone.

        Args:
            value: A SQL expression of the date or timestamp type `kind`.
            failure: SQL that raises an error. It is used for values that cannot be converted.
        """
        if kind == "DATE":
            day = f"({value} - DATE '1970-01-01')"
            old = f"{value} + {_shift(day)}" if self.is_certain else failure
            return f"CASE WHEN {day} < {_GREGORIAN_DAY} THEN {old} ELSE {value} END"
        micros = f"epoch_us({value})"
        limit = _STANDARD_TIME_DAY if self.zone else _GREGORIAN_DAY
        old = failure
        if self.is_certain and not self.zone:
            shift = _shift(
                f"(({micros} - ({micros} % {_DAY_US} + {_DAY_US}) % {_DAY_US}) // {_DAY_US})"
            )
            make = "make_timestamptz" if kind == _INSTANT else "make_timestamp"
            old = f"{make}({micros} + {shift}::BIGINT * {_DAY_US})::{kind}"
        if self.is_local and self.zone and kind != _INSTANT:
            value = f"{_wall_clock(micros, self.zone)}::{kind}"
        return f"CASE WHEN {micros} < {limit * _DAY_US} THEN {old} ELSE {value} END"


def _shift(day: str) -> str:
    """Return SQL for the number of days to add to `day`, a date written in the Julian calendar.

    The sum has the same year, month and day in the Gregorian calendar. The number decreases by one
    at each leap day that only the Julian calendar has, such as 1500-02-29.
    """
    since = f"({day} + {_JULIAN_MARCH})"
    return f"(2 - floor({since} / 36525) + floor({since} / 146100))::INTEGER"


def _wall_clock(micros: str, zone: str) -> str:
    if offset := _OFFSET.fullmatch(zone):
        minutes = int(offset[1] + "1") * (int(offset[2]) * 60 + int(offset[3]))
        return f"make_timestamp({micros} + {minutes * 60_000_000})"
    # Braces would be mistaken for the placeholders of `Conversion`.
    return f"timezone({quoted_text(zone.replace('{', ''))}, make_timestamptz({micros}))"


def calendar_of(kind: str, footer: Mapping[bytes, bytes]) -> Calendar | None:
    """Return the calendar correction for a column of the Parquet type `kind`.

    Return None if the column needs no correction.

    Args:
        footer: The file's key-value metadata.
    """
    is_int96 = kind.startswith("INT96")
    if not is_int96 and kind not in {"DATE", "TIMESTAMP", _INSTANT}:
        return None
    if _HIVE_ZONE in footer or _HIVE_PROLEPTIC in footer:
        if is_int96:
            return Calendar(is_certain=False, zone=_zone(footer.get(_HIVE_ZONE)), is_local=True)
        return Calendar() if kind == "DATE" and footer.get(_HIVE_PROLEPTIC) == b"false" else None
    version = tuple(map(int, re.findall(rb"\d{1,4}", footer.get(_SPARK_VERSION, b""))[:2]))
    if kind == "TIMESTAMP" and version >= (3, 2):
        return None  # TIMESTAMP_NTZ is never rebased; older versions do not mark UTC timestamps
    key, corrected_since = (_LEGACY_INT96, (3, 1)) if is_int96 else (_LEGACY, (3, 0))
    if key in footer or (version and version < corrected_since):
        return Calendar(zone="" if kind == "DATE" else _zone(footer.get(_SPARK_ZONE)))
    if not version and (SPARK_SCHEMA in footer or (is_int96 and _LEGACY in footer)):
        return Calendar(is_certain=False)  # Spark before 2.4.6, or a program that imitates Spark
    return None


def _zone(value: bytes | None) -> str:
    zone = (value or b"").decode(errors="replace")
    return "" if _UTC.fullmatch(zone) else zone


def without_julian_bounds(kind: str, stats: ColumnStats) -> ColumnStats:
    """Return a copy of `stats` that omits any very old date or timestamp bound.

    Very old values can be shifted by a calendar correction when they are read. The stored bound
    would then no longer match them.
    """
    if kind != "DATE" and not kind.startswith("TIMESTAMP"):
        return stats
    limit = "1582-10-15" if kind == "DATE" else "1900-01-01"
    lower, upper = (
        None if bound is None or bound < limit or "(BC)" in bound else bound
        for bound in (stats.lower, stats.upper)
    )
    if (lower, upper) == (stats.lower, stats.upper):
        return stats
    return replace(stats, lower=lower, upper=upper, exact=False)

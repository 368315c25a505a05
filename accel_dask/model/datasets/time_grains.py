"""Defines the time units, called grains, to which a rollup can truncate a time column.

The values that are truncated to the same instant form a *bucket*. Buckets of a TIMESTAMP WITH TIME
ZONE are always in UTC. Queries in another time zone can use these buckets if the zone's offset from
UTC is a multiple of the bucket length. For example, hourly buckets suit UTC+1 but not UTC+5:30.
Buckets of 15 minutes suit the current offset of every zone.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from accel_dask.model.datasets.unix_times import UNIX_TYPES, by_unit

_DAY: Final = 86_400
GRAIN_SECONDS: Final[Mapping[str, int]] = MappingProxyType(
    {
        "minute": 60,
        "5 minutes": 300,
        "15 minutes": 900,
        "hour": 3600,
        "day": _DAY,
        "week": 7 * _DAY,
        "month": 31 * _DAY,
        "quarter": 92 * _DAY,
        "year": 366 * _DAY,
    }
)
"""The maximum bucket length of each grain, in seconds. The finest grain is first."""
GRAINS: Final = tuple(GRAIN_SECONDS)
UNIFORM_GRAINS: Final = GRAINS[: GRAINS.index("week")]
"""The grains whose buckets all have the same length and are aligned to 1970-01-01."""

_ZONED: Final = "TIMESTAMP WITH TIME ZONE"
_NANOSECONDS: Final = "TIMESTAMP_NS"
_GRAINS_OF: Final = {
    "DATE": GRAINS[len(UNIFORM_GRAINS) :],
    **dict.fromkeys(["TIMESTAMP", _NANOSECONDS, _ZONED], GRAINS),
    **dict.fromkeys(UNIX_TYPES, UNIFORM_GRAINS),
}
MAX_NANOSECOND_TIME: Final = 100_000 * _DAY * 1_000_000
"""A TIMESTAMP_NS is truncated only within this many microseconds of 1970, so nothing overflows."""


def grains_of(kind: str) -> tuple[str, ...]:
    """Return the grains to which a column of type `kind` can be truncated, finest first."""
    return _GRAINS_OF.get(kind, ())


def serves(fine: str, coarse: str) -> bool:
    """Return whether each bucket of the grain `fine` lies within one bucket of `coarse`.

    For example, a month determines its year, but a week can span two months. The empty string
    stands for values that are not truncated.
    """
    if not fine or not coarse or fine == "week":
        return fine in {"", coarse}
    return GRAIN_SECONDS[fine] <= GRAIN_SECONDS[coarse]


def truncation(grain: str, value: str) -> str:
    """Return the SQL call that truncates the expression `value` to `grain`."""
    if grain[0].isdigit():
        return f"time_bucket(INTERVAL '{grain}', {value})"
    return f"date_trunc('{grain}', {value})"


def bucket_start(grain: str, column: str, kind: str) -> str:
    """Return SQL that truncates `column` to the start of its bucket. `kind` is the column's type.

    The result has the same type, and does not depend on the session's time zone.

    A TIMESTAMP_NS in the last microsecond of a bucket is not truncated, because some of DuckDB's
    functions round it into the next bucket, and others do not. An integer is truncated only if it
    is a Unix time; see `unix_times`.
    """
    if kind in UNIX_TYPES:
        start = by_unit(column, lambda n: f"{column} - {column} % {GRAIN_SECONDS[grain] * n}")
        return f"coalesce(CAST({start} AS {kind}), {column})"
    if kind == _NANOSECONDS:
        at = f"epoch_us({column})"
        start, later = (truncation(grain, f"make_timestamp({at} + {n})") for n in (0, 1))
        is_inside = f"abs({at}) < {MAX_NANOSECOND_TIME} AND {start} = {later}"
        return f"CASE WHEN {is_inside} THEN TRY_CAST({start} AS {kind}) ELSE {column} END"
    if kind != _ZONED:
        return f"CAST({truncation(grain, column)} AS {kind})"
    start = truncation(grain, f"make_timestamp(epoch_us({column}))")
    # An infinite time cannot be converted to a Unix time, so it forms its own bucket.
    return f"coalesce(make_timestamptz(epoch_us({start})), {column})"


def bucket_bounds(grain: str, value: str, kind: str) -> tuple[str, str]:
    """Return SQL for the start and the end of the time bucket that contains `value`.

    Both have the type `kind`. Neither expression raises an error. If the type cannot represent
    the start, the first expression is NULL, so a comparison with it matches no rows. If the type
    cannot represent the end, the second expression is infinity.
    """
    is_zoned = kind == _ZONED
    start = truncation(grain, f"make_timestamp(epoch_us({value}))" if is_zoned else value)
    end = f"{start} + INTERVAL '{grain if grain[0].isdigit() else f'1 {grain}'}'"
    start, end = (
        f"TRY(make_timestamptz(epoch_us({at})))" if is_zoned else f"TRY(CAST({at} AS {kind}))"
        for at in (start, end)
    )
    return start, f"coalesce({end}, CAST('infinity' AS {kind}))"

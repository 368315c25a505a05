"""Measures the gaps between the typical times of a shard's column and its outliers."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import duckdb

from accel_dask.model.datasets.outliers import MIN_GAP, Span, typical_times
from accel_dask.model.datasets.snapshot import Column, ColumnStats, Outliers
from accel_dask.model.datasets.time_grains import grains_of
from accel_dask.model.datasets.unix_times import UNIX_TYPES, YEARS, by_unit, ticks_of_column
from accel_dask.model.names import quoted
from accel_dask.sql.types import TIMESTAMP_NS

_MAX_MONTHS: Final = 5000
"""A column that has values in more months has no typical times."""
_DAYS: Final = "'0001-01-01'", "'9999-12-31'"
"""The planner cannot parse the bounds outside these days, such as infinity."""
_NANOSECOND_DAYS: Final = "'1678-01-01'", "'2262-01-01'"


def with_outliers(
    connection: duckdb.DuckDBPyConnection, column: Column, stats: ColumnStats
) -> ColumnStats:
    """Return the `stats` of a column of `main.data`, with its outliers if it is a time column."""
    value = f"data.{quoted(column.name)}"
    if column.type in UNIX_TYPES:
        return _with_unix_outliers(connection, value, column.type, stats)
    if not grains_of(column.type) or (stats.lower or "")[:7] == (stats.upper or "")[:7]:
        return stats
    ends = _NANOSECOND_DAYS if column.type == TIMESTAMP_NS.name else _DAYS
    return _measured(connection, stats, value, "epoch_us({})", *ends)


def _with_unix_outliers(
    connection: duckdb.DuckDBPyConnection, value: str, kind: str, stats: ColumnStats
) -> ColumnStats:
    lower, upper = int(stats.lower or 0), int(stats.upper or 0)
    ticks = ticks_of_column(kind, [(stats, 1)])
    if not ticks and upper >= YEARS.start:
        ((ticks,),) = connection.execute(
            f"SELECT {by_unit(value, str)} FROM main.data WHERE {value} > 0 "  # noqa: S608 - quoted
            "GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 1"
        ).fetchall()
    if not ticks or (upper - lower) * 10**6 < MIN_GAP * ticks:
        return stats
    found = _measured(connection, stats, value, f"{{}} * {1e6 / ticks:e}", "NULL", "NULL")
    return found if ticks_of_column(kind, [(found, 1)]) else stats


def _measured(
    connection: duckdb.DuckDBPyConnection,
    stats: ColumnStats,
    value: str,
    to_microseconds: str,
    low: str,
    high: str,
) -> ColumnStats:
    """Add the outliers of `value` to `stats`. `to_microseconds` is a format string of SQL.

    The values are limited to the range from `low` to `high`, unless those are NULL.
    """
    at = to_microseconds.format(f"least(greatest({value}, {low}), {high})")
    # No group is long enough to contain a gap.
    groups = connection.execute(
        "SELECT min(us), max(us), count(*), "  # noqa: S608 - a quoted name
        f"least(min(x), {high})::VARCHAR, greatest(max(x), {low})::VARCHAR "
        f"FROM (SELECT {value} AS x, {at} AS us "
        f"FROM main.data WHERE {value} IS NOT NULL) "
        f"GROUP BY floor(us / {MIN_GAP}) ORDER BY 1 LIMIT {_MAX_MONTHS + 1}"
    ).fetchall()
    first, last = typical_times([Span(*map(int, group[:3])) for group in groups])
    typical = [number for number, group in enumerate(groups) if first <= int(group[0]) <= last]
    if not len(typical) < len(groups) <= _MAX_MONTHS:
        return stats
    *_, lowers, uppers = zip(*groups, strict=True)
    start, end = typical[0], typical[-1] + 1
    outliers = Outliers(
        before=uppers[start - 1] if start else None,
        lower=lowers[start],
        upper=uppers[end - 1],
        after=lowers[end] if end < len(groups) else None,
    )
    return replace(stats, outliers=outliers)

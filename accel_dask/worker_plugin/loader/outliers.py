"""Measures the gaps between the typical times of a shard's column and its outliers."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import duckdb

from accel_dask.model.datasets.outliers import MIN_GAP, Span, typical_times
from accel_dask.model.datasets.snapshot import Column, ColumnStats, Outliers
from accel_dask.model.datasets.time_grains import grains_of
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
    if not grains_of(column.type) or (stats.lower or "")[:7] == (stats.upper or "")[:7]:
        return stats
    value = f"data.{quoted(column.name)}"
    low, high = _NANOSECOND_DAYS if column.type == TIMESTAMP_NS.name else _DAYS
    # No group is long enough to contain a gap.
    groups = connection.execute(
        "SELECT min(us), max(us), count(*), "  # noqa: S608 - a quoted name
        f"least(min(x), {high})::VARCHAR, greatest(max(x), {low})::VARCHAR "
        f"FROM (SELECT {value} AS x, epoch_us(least(greatest({value}, {low}), {high})) AS us "
        f"FROM main.data WHERE {value} IS NOT NULL) "
        f"GROUP BY floor(us / {MIN_GAP}) ORDER BY 1 LIMIT {_MAX_MONTHS + 1}"
    ).fetchall()
    first, last = typical_times([Span(*group[:3]) for group in groups])
    typical = [number for number, group in enumerate(groups) if first <= group[0] <= last]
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

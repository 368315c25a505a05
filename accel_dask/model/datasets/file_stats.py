"""Adjusts a data file's statistics so that they describe the values that queries see."""

from __future__ import annotations

from collections.abc import Iterable

from accel_dask.model.datasets.calendars import without_julian_bounds
from accel_dask.model.datasets.snapshot import Column, ColumnStats, DataFile
from accel_dask.sql.types import FLOATS


def file_stats(columns: Iterable[Column], file: DataFile) -> dict[str, ColumnStats]:
    """Return a data file's statistics by column name. Partition columns are included."""
    by_name = {stats.name: stats for stats in file.stats}
    all_columns = tuple(columns)
    types = {column.name: column.type for column in all_columns}
    for name, value in file.constants:
        is_unknown = by_name.get(name, ColumnStats(name=name)) == ColumnStats(name=name)
        if value is not None and is_unknown and types.get(name) not in FLOATS:
            by_name[name] = ColumnStats(
                name=name, null_count=0, lower=value, upper=value, exact=True
            )
    # Some values are changed when they are read, such as padded strings and Julian dates. The
    # file's bounds do not apply to the changed values, so drop those bounds.
    for column in all_columns:
        stats = by_name.get(column.name)
        if stats is not None and column.is_padded:
            by_name[column.name] = ColumnStats(name=column.name, null_count=stats.null_count)
        elif stats is not None:
            by_name[column.name] = without_julian_bounds(column.type, stats)
    return by_name

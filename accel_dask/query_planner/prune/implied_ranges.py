"""Derives a range of a time column from the conditions on its functions.

DuckDB reads every row group of a shard for `year(ts) = 2025 AND month(ts) = 3`, but skips most of
them for a range of `ts`. The range is found by pruning the column's days as if they were shards, so
it exists for every condition that can prune.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import bounds_of, value_range, with_bounds
from accel_dask.query_planner.prune.outliers import typical_range
from accel_dask.query_planner.prune.predicates import (
    HIGHEST,
    LOWEST,
    TRUE,
    Bound,
    Bounds,
    Predicate,
)
from accel_dask.sql.bind.scans import ImpliedRange
from accel_dask.sql.bind.sources import Operand, Place
from accel_dask.sql.constants import DAY_MICROSECONDS, is_in_calendar
from accel_dask.sql.types import NATIVE_TIMES, Type

MIN_ROWS: Final = 50_000
"""With fewer rows, planning the additional filter takes DuckDB longer than the filter saves."""
_MAX_PERIODS: Final = 512
"""A column with more days is divided into periods of several days."""


def implied_range(
    route: DatasetRoute, shards: Sequence[int], place: Place, predicates: Iterable[Predicate]
) -> ImpliedRange | None:
    """Return a range of the time column `place` outside which no row satisfies all `predicates`.

    Return None if the range would exclude no row of `shards`, or if they have too few rows.
    """
    if sum([route.shards[index].rows or 0 for index in shards]) < MIN_ROWS:
        return None
    if (key := (_periods, place.column)) not in route.derived:
        route.derived[key] = _periods(route, place.column)
    starts, periods = route.derived[key]
    null = len(starts) - 1
    kept = (1 << len(starts)) - 1
    for predicate in predicates if starts else ():
        kept &= predicate.may_be(TRUE, partial(_in_periods, place, periods))
    if not kept or kept >> null or not (own := value_range(route, place.column, shards)):
        return None
    start, end = starts[(kept & -kept).bit_length() - 1], starts[kept.bit_length()]
    start, end = start if start > own[0] else None, end if end <= own[1] else None
    is_open = start is None and end is None
    return None if is_open else ImpliedRange(route.columns[place.column], start, end)


def _periods(route: DatasetRoute, column: int) -> tuple[Sequence[int], DatasetRoute]:
    """Divide the values of a column into adjacent periods.

    Return their starts, followed by the end of the last one. Also return a route with a shard for
    each period, and a last one for NULL. There are no starts if the column's bounds are unknown.
    """
    whole = value_range(route, column, range(len(route.shards)))
    typical = typical_range(route, column)
    is_time = Type.of(route.columns[column].type) in NATIVE_TIMES
    if not (is_time and whole and typical and all(map(is_in_calendar, whole))):
        return (), route
    first, last = (at // DAY_MICROSECONDS for at in typical)
    step = math.ceil((last + 1 - first) / _MAX_PERIODS)
    days = (day * DAY_MICROSECONDS for day in range(first, last + step + 1, step))
    starts = [whole[0], *(at for at in days if whole[0] < at <= whole[1]), whole[1] + 1]
    lowers: list[Bound] = [*starts[:-1], HIGHEST]
    uppers: list[Bound] = [*(end - 1 for end in starts[1:]), LOWEST]
    return starts, with_bounds(route, column, Bounds(lowers, uppers, 1 << len(starts) - 1))


def _in_periods(place: Place, periods: DatasetRoute, operand: Operand) -> Bounds | None:
    return bounds_of(periods, place.column, operand.steps) if place in operand.places else None

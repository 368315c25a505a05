"""Parses the minimum and maximum values in shard statistics, and caches them for pruning."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import ColumnStats, field_name
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.predicates import HIGHEST, LOWEST, NULL, Bound, Bounds
from accel_dask.sql.bind.sources import FIELD, Operand, Step, kind_of
from accel_dask.sql.cache import BoundedCache, CacheBudget
from accel_dask.sql.constants import Value, calendar_day, instant, truncated
from accel_dask.sql.types import Type

_Parse = Callable[[str], tuple[Value, Value] | None]
"""A function that parses a minimum or maximum from shard statistics.

The function returns a range (low, high) that contains the value, or None if parsing fails. `low`
equals `high` unless the value cannot be represented exactly.
"""

_MAX_DATASETS: Final = 256
"""The maximum number of datasets in the bounds cache.

The bounds of one column take about 50 KiB for 500 shards.
"""


class _Entry(NamedTuple):
    shards: tuple[ShardSummary, ...]
    """The shards of the dataset's most recently queried epoch."""
    bounds: dict[tuple[int, tuple[Step, ...]], Bounds]


class BoundsCache:
    """Caches column bounds for one epoch per dataset.

    This class is thread-safe without a lock. At worst, two threads parse the same bounds.
    """

    def __init__(self, capacity: int = _MAX_DATASETS) -> None:
        self._entries: BoundedCache[DatasetId, _Entry] = BoundedCache(CacheBudget(capacity))
        self._last: tuple[DatasetRoute, _Entry] | None = None
        """The most recently used route and its cache entry. Each query needs them many times."""

    def __len__(self) -> int:
        return len(self._entries)

    def bounds(self, route: DatasetRoute, column: int, steps: tuple[Step, ...] = ()) -> Bounds:
        """Return the bounds of a column of `route` after applying the functions in `steps`."""
        known = self._of(route)
        bounds = known.get((column, steps))
        if bounds is not None:
            return bounds
        if steps and steps[-1][0] != FIELD:
            bounds = _stepped(self.bounds(route, column, steps[:-1]), steps[-1])
        else:
            bounds = _column_bounds(route, column, steps[0][1:] if steps else ())
        if len(steps) <= 1:  # nested functions are not cached, as their number is unbounded
            known[column, steps] = bounds
        return bounds

    def _of(self, route: DatasetRoute) -> dict[tuple[int, tuple[Step, ...]], Bounds]:
        last = self._last
        if last is not None and last[0] is route:
            return last[1].bounds
        entry = self._entries.get(route.dataset_id)
        if entry is None or entry.shards is not route.shards:
            entry = _Entry(route.shards, {})
            self._entries.put(route.dataset_id, entry)
        self._last = route, entry
        return entry.bounds


class TableShards(NamedTuple):
    """Provides the shard bounds of one table in a query. Implements `predicates.Shards`."""

    table: int
    route: DatasetRoute
    cache: BoundsCache

    @property
    def count(self) -> int:  # type: ignore[override]
        return len(self.route.shards)

    def bounds(self, operand: Operand) -> Bounds | None:
        for place in operand.places:
            if place.table == self.table:
                return self.cache.bounds(self.route, place.column, operand.steps)
        return None


_ALL_NULL: Final = Bounds((HIGHEST,), (LOWEST,), (NULL,))


class NullRow(NamedTuple):
    """A pseudo-shard with one row of NULLs, such as an outer join produces when no row matches."""

    table: int

    @property
    def count(self) -> int:  # type: ignore[override]
        return 1

    def bounds(self, operand: Operand) -> Bounds | None:
        is_here = any(place.table == self.table for place in operand.places)
        return _ALL_NULL if is_here else None


def _column_bounds(route: DatasetRoute, column: int, path: Sequence[str]) -> Bounds:
    """Return the bounds of a column, or of the struct field at the given path."""
    name = field_name(route.columns[column].name, path)
    column_type = Type.of(route.columns[column].type).at(path)
    parse = _INSTANTS.get(kind_of(column_type)) or partial(_plain, column_type.name)
    lowers: list[Bound] = []
    uppers: list[Bound] = []
    nulls: list[int] = []
    for shard in route.shards:
        stats = _stats_of(shard, name, column)
        lower, upper, null = _shard_bounds(shard, stats, parse)
        lowers.append(lower)
        uppers.append(upper)
        nulls.append(null)
    return Bounds(tuple(lowers), tuple(uppers), tuple(nulls))


def _stats_of(shard: ShardSummary, name: str, likely: int) -> ColumnStats | None:
    if likely < len(shard.stats) and shard.stats[likely].name == name:
        return shard.stats[likely]
    return next((stats for stats in shard.stats if stats.name == name), None)


def _shard_bounds(
    shard: ShardSummary, stats: ColumnStats | None, parse: _Parse
) -> tuple[Bound, Bound, int]:
    if stats is None:
        return LOWEST, HIGHEST, NULL
    if stats.null_count is not None and shard.rows is not None and stats.null_count == shard.rows:
        return HIGHEST, LOWEST, NULL
    low = parse(stats.lower) if stats.lower is not None else None
    high = parse(stats.upper) if stats.upper is not None else None
    lower: Bound = LOWEST if low is None else low[0]
    upper: Bound = HIGHEST if high is None else high[1]
    if lower > upper:  # type: ignore[operator] # statistics that contradict themselves
        lower, upper = LOWEST, HIGHEST
    return lower, upper, 0 if stats.null_count == 0 else NULL


def _plain(column_type: str, text: str) -> tuple[Value, Value] | None:
    key = bound_key(column_type, text)
    return None if key is None else (key, key)


def _instant(text: str) -> tuple[Value, Value] | None:
    at = instant(text)
    return None if at is None else (at, at)


def _instant_utc(text: str) -> tuple[Value, Value] | None:
    return _instant(text.removesuffix("+00")) if text.endswith("+00") else None


_NANOSECONDS: Final = re.compile(r"(.*\.\d{6})\d{1,3}", re.ASCII)


def _instant_ns(text: str) -> tuple[Value, Value] | None:
    match = _NANOSECONDS.fullmatch(text)
    at = instant(match[1] if match else text)
    return None if at is None else (at, at + 1 if match else at)


_INSTANTS: Final[dict[str, _Parse]] = {
    "date": _instant,
    "timestamp": _instant,
    "timestamp_ns": _instant_ns,
    "timestamptz": _instant_utc,
}


def _stepped(bounds: Bounds, step: Step) -> Bounds:
    """Return the minimum and maximum that a function such as `year(x)` can have in each shard.

    `step` describes the function. `bounds` contains the minimum and maximum of its argument in each
    shard.
    """
    pairs = [
        (lower, upper)
        if lower is HIGHEST  # the shard has only NULLs
        else _step_range(step, lower, upper)
        for lower, upper in zip(bounds.lowers, bounds.uppers, strict=True)
    ]
    # year() and similar functions return NULL for an infinite date. A shard can contain such a date
    # only if one of its bounds is unknown.
    nulls = tuple(
        NULL if lower is LOWEST or upper is HIGHEST else null
        for lower, upper, null in zip(*bounds, strict=True)
    )
    return Bounds(tuple(lo for lo, _ in pairs), tuple(up for _, up in pairs), nulls)


def _step_range(step: Step, lower: Bound, upper: Bound) -> tuple[Bound, Bound]:
    match step:
        case ("same",):
            return lower, upper
        case ("trunc", unit):
            return _mapped(lower, lambda at: truncated(at, unit)), _mapped(
                upper, lambda at: truncated(at, unit)
            )
        case ("year",):
            return _mapped(lower, _year), _mapped(upper, _year)
        case (part,):
            return _cyclic(part, lower, upper)
        case _:
            return LOWEST, HIGHEST


def _mapped(bound: Bound, function: Callable[[int], int]) -> Bound:
    return function(bound) if isinstance(bound, int) else bound


def _year(at: int) -> int:
    return calendar_day(at).year


_CYCLES: Final = {"quarter": (1, 4), "month": (1, 12), "day": (1, 31)}


def _cyclic(part: str, lower: Bound, upper: Bound) -> tuple[Bound, Bound]:
    """Return the minimum and maximum of a date part for the dates from `lower` to `upper`.

    `part` is "quarter", "month" or "day". If the part wraps around between the two dates, return
    its full range. For example, the months from December to January give (1, 12).
    """
    if not isinstance(lower, int) or not isinstance(upper, int):
        return _CYCLES[part]
    first, last = calendar_day(lower), calendar_day(upper)
    if part == "day":
        is_one = (first.year, first.month) == (last.year, last.month)
        return (first.day, last.day) if is_one else _CYCLES[part]
    if first.year != last.year:
        return _CYCLES[part]
    if part == "month":
        return first.month, last.month
    return (first.month + 2) // 3, (last.month + 2) // 3

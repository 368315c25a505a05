"""Parses the minimum and maximum values in shard statistics, once for each route."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from datetime import MAXYEAR, MINYEAR
from decimal import Decimal
from functools import partial
from itertools import pairwise
from typing import Final

from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import ColumnStats, field_name
from accel_dask.model.datasets.unix_times import ticks_of_column
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.buckets import key_buckets
from accel_dask.query_planner.prune.predicates import HIGHEST, LOWEST, Bound, Bounds, indexes_of
from accel_dask.sql.bind.sources import FIELD, Operand, Step, kind_of
from accel_dask.sql.constants import (
    DAY_MICROSECONDS,
    ORDERED_FORMATS,
    SECOND,
    Value,
    calendar_day,
    datetime_of,
    instant,
    is_in_calendar,
    truncated,
    units_later,
)
from accel_dask.sql.date_numbers import number_of
from accel_dask.sql.types import Type

_Parse = Callable[[str], tuple[Value, Value] | None]
"""A function that parses a minimum or maximum from shard statistics.

The function returns a range (low, high) that contains the value, or None if parsing fails. `low`
equals `high` unless the value cannot be represented exactly.
"""

IF_FINITE: Final = ("if finite",)
"""A step after which a value is known only in the shards whose times are all finite."""
DIGITS: Final = "digits"
"""The step `(DIGITS, n)` is a cast that preserves the numbers with up to `n` integer digits."""
YEAR_PARTS: Final = {"year": "%Y", "isoyear": "%G", "yearweek": "%G%V"}
"""The date parts that never decrease, each with its key in `NUMBERINGS`."""
_FOUR_DIGITS: Final = 1000
_MAX_DERIVED: Final = 32
_ALL_NULL: Final = Bounds((HIGHEST,), (LOWEST,), 1)


def bounds_of(route: DatasetRoute, column: int, steps: tuple[Step, ...] = ()) -> Bounds:
    """Return the bounds of a column of `route` after applying the functions in `steps`."""
    bounds: Bounds | None = route.derived.get((column, steps))
    if bounds is None:
        if steps[-1:] == (IF_FINITE,):
            times = bounds_of(route, column, steps[:1] if steps[0][0] == FIELD else ())
            bounds = _unknown_in(bounds_of(route, column, steps[:-1]), _unbounded(times))
        elif steps and steps[-1][0] == DIGITS:
            bounds = _if_below(bounds_of(route, column, steps[:-1]), 10 ** int(steps[-1][1]))
        elif steps and steps[-1][0] != FIELD:
            bounds = _stepped(bounds_of(route, column, steps[:-1]), steps[-1])
        else:
            bounds = _column_bounds(route, column, steps[0][1:] if steps else ())
        # There are countless nested functions and formats, so only the first ones are stored.
        is_basic = not steps[1:] and all(x[0] != "format" or x[1] in ORDERED_FORMATS for x in steps)
        if is_basic or len(route.derived) < _MAX_DERIVED:
            route.derived[column, steps] = bounds
    return bounds


def set_joined_bounds(route: DatasetRoute, column: int, joined: Bounds) -> None:
    """Record that each shard of a new `route` can have any value of a joined column, or NULL."""
    count = len(route.shards)
    lower, upper = min(joined.lowers, default=HIGHEST), max(joined.uppers, default=LOWEST)
    route.derived[column, ()] = Bounds([lower] * count, [upper] * count, (1 << count) - 1)


def with_bounds(route: DatasetRoute, column: int, bounds: Bounds) -> DatasetRoute:
    """Return a route without shards, from which `bounds_of` applies functions to `bounds`."""
    found = route.schema_only()
    found.derived[column, ()] = bounds
    return found


def by_period(route: DatasetRoute) -> DatasetRoute:
    """Return `route` with a shard for each period, if it is a calendar table. Otherwise `route`."""
    if len(route.shards) != 1 or not route.periods:
        return route
    whole, shards = route.shards[0], []
    for number in range(len(route.periods[0].lowers)):
        stats = []
        for one in route.periods:
            lower, upper = one.lowers[number], one.uppers[number]
            nulls = whole.rows if lower is None else None
            stats.append(ColumnStats(name=one.name, null_count=nulls, lower=lower, upper=upper))
        stats += [one for one in whole.stats if all(one.name != own.name for own in route.periods)]
        shards.append(replace(whole, stats=tuple(stats)))
    return replace(route, shards=tuple(shards), periods=())


def value_range(
    route: DatasetRoute, column: int, shards: Collection[int]
) -> tuple[int, int] | None:
    """Return the bounds of whole numbers or times in `shards`, or None if they are unknown."""
    bounds = bounds_of(route, column)
    low = min(map(bounds.lowers.__getitem__, shards), default=None)
    high = max(map(bounds.uppers.__getitem__, shards), default=None)
    if isinstance(low, Decimal) and isinstance(high, Decimal):
        return math.floor(low), math.ceil(high)
    return (low, high) if isinstance(low, int) and isinstance(high, int) else None


def unix_ticks(route: DatasetRoute, column: int) -> int:
    """Return the ticks per second of a column of Unix times, and 0 for any other column."""
    ticks: int | None = route.derived.get(key := (unix_ticks, column))
    if ticks is None:
        own = route.columns[column]
        shards = ((_stats_of(shard, own.name, column), shard.rows) for shard in route.shards)
        ticks = route.derived[key] = ticks_of_column(own.type, shards)
    return ticks


def unix_columns(route: DatasetRoute) -> frozenset[str]:
    """Return the names of the columns that have `unix_ticks`."""
    return frozenset(one.name for n, one in enumerate(route.columns) if unix_ticks(route, n))


def in_microseconds(route: DatasetRoute, column: int, first: int, last: int) -> tuple[int, int]:
    """Convert the bounds of a time column, which can have Unix times, to microseconds."""
    ticks = unix_ticks(route, column) or SECOND
    return first * SECOND // ticks, last * SECOND // ticks


def extremum_of(route: DatasetRoute, column: int, *, is_max: bool) -> tuple[str, int] | None:
    """Return the minimum or maximum of an integer or time column, and a shard that has the value.

    Return None unless the value was measured in that shard, and no other shard can exceed it.
    """
    bounds = bounds_of(route, column)
    ends = bounds.uppers if is_max else bounds.lowers
    if not ends or not isinstance(end := max(ends) if is_max else min(ends), int):
        return None
    stats = _stats_of(route.shards[index := ends.index(end)], route.columns[column].name, column)
    value = stats and stats.exact and (stats.upper if is_max else stats.lower)
    return (value, index) if value else None


def is_unique(route: DatasetRoute, column: int) -> bool:
    """Return whether a column is unique within each shard, and the shards' ranges are disjoint."""
    found: bool | None = route.derived.get(key := (is_unique, column))
    if found is None:
        name, bounds = route.columns[column].name, bounds_of(route, column)
        filled = [n for n, lower in enumerate(bounds.lowers) if lower is not HIGHEST]
        stats = (_stats_of(route.shards[n], name, column) for n in filled)
        ranges = sorted((bounds.lowers[n], bounds.uppers[n]) for n in filled)
        are_disjoint = all(upper < lower for (_, upper), (lower, _) in pairwise(ranges))  # type: ignore[operator]
        found = route.derived[key] = are_disjoint and all(one and one.is_unique for one in stats)
    return found


def in_shards(table: int, route: DatasetRoute, operand: Operand) -> Bounds | None:
    """Return the bounds of `operand` in the shards of `table`, or None if it is in another one."""
    for place in operand.places:
        if place.table == table:
            return bounds_of(route, place.column, operand.steps)
    return None


def in_null_row(table: int, operand: Operand) -> Bounds | None:
    """Return the bounds of `operand` in the row of NULLs with which an outer join pads `table`."""
    return _ALL_NULL if any(place.table == table for place in operand.places) else None


def _column_bounds(route: DatasetRoute, column: int, path: Sequence[str]) -> Bounds:
    """Return the bounds of a column, or of the struct field at the given path."""
    name = field_name(route.columns[column].name, path)
    column_type = Type.of(route.columns[column].type).at(path)
    parse = _INSTANTS.get(kind_of(column_type)) or partial(_plain, column_type.name)
    lowers: list[Bound] = []
    uppers: list[Bound] = []
    nulls = 0
    for index, shard in enumerate(route.shards):
        stats = _stats_of(shard, name, column)
        lower, upper, has_nulls = _shard_bounds(shard, stats, parse)
        lowers.append(lower)
        uppers.append(upper)
        nulls |= has_nulls << index
    if not path and (buckets := key_buckets(route, column)):
        return Bounds(lowers, uppers, nulls & buckets.nulls, buckets.containing)
    return Bounds(lowers, uppers, nulls)


def _stats_of(shard: ShardSummary, name: str, likely: int) -> ColumnStats | None:
    if likely < len(shard.stats) and shard.stats[likely].name == name:
        return shard.stats[likely]
    return next((stats for stats in shard.stats if stats.name == name), None)


def _shard_bounds(
    shard: ShardSummary, stats: ColumnStats | None, parse: _Parse
) -> tuple[Bound, Bound, bool]:
    if stats is None:
        return LOWEST, HIGHEST, True
    if stats.null_count is not None and shard.rows is not None and stats.null_count == shard.rows:
        return HIGHEST, LOWEST, True
    low = parse(stats.lower) if stats.lower is not None else None
    high = parse(stats.upper) if stats.upper is not None else None
    lower: Bound = LOWEST if low is None else low[0]
    upper: Bound = HIGHEST if high is None else high[1]
    if lower > upper:  # type: ignore[operator] # statistics that contradict themselves
        lower, upper = LOWEST, HIGHEST
    return lower, upper, stats.null_count != 0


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
    nulls = bounds.nulls | _unbounded(bounds)
    return Bounds([lo for lo, _ in pairs], [up for _, up in pairs], nulls)


def _if_below(bounds: Bounds, limit: int) -> Bounds:
    """Return `bounds`, but unknown bounds for the shards in which a number might reach `limit`."""
    shards = bounds.by_lower.below(-limit, or_equal=True) | ~bounds.by_upper.below(limit)
    return _unknown_in(bounds, shards)


def _unbounded(bounds: Bounds) -> int:
    return bounds.by_lower.below(LOWEST, or_equal=True) | ~bounds.by_upper.below(HIGHEST)


def _unknown_in(bounds: Bounds, shards: int) -> Bounds:
    if not (shards := shards & ((1 << len(bounds.lowers)) - 1)):
        return bounds
    lowers, uppers = [*bounds.lowers], [*bounds.uppers]
    for shard in indexes_of(shards):
        lowers[shard], uppers[shard] = LOWEST, HIGHEST
    return Bounds(lowers, uppers, bounds.nulls | shards)


def _step_range(step: Step, lower: Bound, upper: Bound) -> tuple[Bound, Bound]:  # noqa: PLR0911 - one case for each step
    match step:
        case ("same",) | ("rounded",):  # The bounds of nanoseconds are rounded outward.
            return lower, upper
        case ("zone",):  # No offset from UTC reaches a day.
            return _moved(lower, -DAY_MICROSECONDS, LOWEST), _moved(
                upper, DAY_MICROSECONDS, HIGHEST
            )
        case ("trunc", unit):
            return _mapped(lower, lambda at: truncated(at, unit)), _mapped(
                upper, lambda at: truncated(at, unit)
            )
        case (part,) if part in YEAR_PARTS:
            return _step_range(("number", YEAR_PARTS[part]), lower, upper)
        case ("number", key):
            number = partial(number_of, key)
            return _mapped(lower, number), _mapped(upper, number)
        case ("add months", count):
            return _months_later(lower, upper, int(count))
        case ("format", pattern) if (
            isinstance(lower, int) and isinstance(upper, int) and _year(lower) >= _FOUR_DIGITS
        ):
            return f"{datetime_of(lower):{pattern}}", f"{datetime_of(upper):{pattern}}"
        case (part,):
            return _cyclic(part, lower, upper)
        case _:
            return LOWEST, HIGHEST


def _mapped(bound: Bound, function: Callable[[int], int]) -> Bound:
    return function(bound) if isinstance(bound, int) else bound


def _moved(bound: Bound, by: int, unknown: Bound) -> Bound:
    return bound + by if isinstance(bound, int) and is_in_calendar(bound + by) else unknown


def _year(at: int) -> int:
    return calendar_day(at).year


def _months_later(lower: Bound, upper: Bound, count: int) -> tuple[Bound, Bound]:
    """Add at most 12 months to both bounds, or subtract them.

    The result has whole days, because the last days of a month can all move to the same day.
    """
    if not (isinstance(lower, int) and isinstance(upper, int)):
        return LOWEST, HIGHEST
    if _year(lower) == MINYEAR or _year(upper) == MAXYEAR:
        return LOWEST, HIGHEST
    first, last = (units_later(truncated(at, "day"), count, "month") for at in (lower, upper))
    return first, last + DAY_MICROSECONDS - 1


_CYCLES: Final = {"quarter": (1, 4), "month": (1, 12), "week": (1, 53), "day": (1, 31)}


def _cyclic(part: str, lower: Bound, upper: Bound) -> tuple[Bound, Bound]:
    """Return the minimum and maximum of a date part for the dates from `lower` to `upper`.

    `part` is a key of `_CYCLES`. If the part wraps around between the two dates, return its full
    range. For example, the months from December to January give (1, 12).
    """
    if not isinstance(lower, int) or not isinstance(upper, int):
        return _CYCLES[part]
    first, last = calendar_day(lower), calendar_day(upper)
    if part == "week":
        one, other = first.isocalendar(), last.isocalendar()
        return (one.week, other.week) if one.year == other.year else _CYCLES[part]
    if part == "day":
        is_one = (first.year, first.month) == (last.year, last.month)
        return (first.day, last.day) if is_one else _CYCLES[part]
    if first.year != last.year:
        return _CYCLES[part]
    if part == "month":
        return first.month, last.month
    return (first.month + 2) // 3, (last.month + 2) // 3

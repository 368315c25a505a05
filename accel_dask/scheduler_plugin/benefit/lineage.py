"""Matches each new shard with the older shards that it replaces.

A shard's ID changes whenever one of its files changes, so shards cannot be matched by ID. They are
matched by their bounds (minimum and maximum values) instead. Queries select shards by bounds, so a
new shard can expect the same queries as the old shards in its range.

The functions in this module have no side effects.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import Any, Final

from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column

Bounds = tuple[str | None, str | None]

_MAX_PREDECESSORS: Final = 64


def bounds_of(shard: ShardSummary, column: Column | None) -> Bounds:
    stats = next((one for one in shard.stats if column and one.name == column.name), None)
    return (stats.lower, stats.upper) if stats else (None, None)


def key_column(columns: Iterable[Column], shards: Sequence[ShardSummary]) -> Column | None:
    """Return the column that best separates the shards, or None if no column has statistics.

    Each shard has a range of values in each column. The best column is the one with the most ranges
    that do not overlap.
    """
    bounds: dict[str, set[Bounds]] = {}
    for shard in shards:
        for stats in shard.stats:
            bounds.setdefault(stats.name, set()).add((stats.lower, stats.upper))

    def count_separated(column: Column) -> int:
        spans = sorted(filter(None, (_span(column, one) for one in bounds[column.name])))
        reached = accumulate((upper for _, upper in spans), max)
        return sum(end <= lower for end, (lower, _) in zip(reached, spans[1:], strict=False))

    return max(
        (column for column in columns if column.name in bounds), key=count_separated, default=None
    )


def predecessors(
    column: Column | None, old: Sequence[Bounds], new: Sequence[Bounds]
) -> list[Sequence[int]]:
    """Return the indexes of the old shards that each new shard replaces.

    `old` and `new` contain each shard's bounds in `column`. The first matching rule applies:

    1. The old shards whose bounds equal the new shard's bounds.
    2. The old shards that overlap the new shard.
    3. The old shard that precedes the new shard, such as yesterday's shard for today's.

    A shard without bounds is matched by its position in the list.
    """
    spans = [_span(column, bounds) for bounds in old]
    ordered = sorted((*span, index) for index, span in enumerate(spans) if span)
    lowers = [lower for lower, _, _ in ordered]
    reached = list(accumulate((upper for _, upper, _ in ordered), max))
    found: list[Sequence[int]] = []
    for position, bounds in enumerate(new):
        span = _span(column, bounds)
        if span is None or not ordered:
            found.append([position * len(old) // len(new)] if old else [])
            continue
        lower, upper = span
        end = bisect_right(lowers, upper)
        near = ordered[max(bisect_left(reached, lower), end - _MAX_PREDECESSORS) : end]
        found.append(
            [index for low, high, index in near if (low, high) == span]
            # Adjacent shards often share a boundary value, which does not count as overlap.
            or [index for low, high, index in near if _overlap((low, high), span)]
            or [index for _, _, index in ordered[end - 1 : end]]
        )
    return found


def _overlap(one: tuple[Any, Any], other: tuple[Any, Any]) -> bool:
    lower, upper = max(one[0], other[0]), min(one[1], other[1])
    return bool(lower < upper or (lower, upper) in {one, other})


def _span(column: Column | None, bounds: Bounds) -> tuple[Any, Any] | None:
    if column is None or bounds[0] is None or bounds[1] is None:
        return None
    lower, upper = bound_key(column.type, bounds[0]), bound_key(column.type, bounds[1])
    return None if lower is None or upper is None else (lower, upper)

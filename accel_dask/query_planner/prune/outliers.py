"""Keeps the outliers of a time column from spoiling pruning and estimates; see `Outliers`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Final

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.outliers import Span, typical_times
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import bounds_of, in_microseconds, value_range

_PARTS: Final = 3


def split_routes(route: DatasetRoute) -> Mapping[int, DatasetRoute]:
    """Return a route with three parts for each shard, by the index of each column with outliers.

    The parts with the column's typical times come first, so they have the indexes of their shards.
    The early outliers of all shards follow, and then the late ones.
    """
    names = {one.name for shard in route.shards for one in shard.stats if one.outliers}
    return {n: _split(route, one.name) for n, one in enumerate(route.columns) if one.name in names}


def split_by(route: DatasetRoute, column: int) -> DatasetRoute:
    """Return one of the `split_routes`, or `route` if the column has no outliers."""
    return route.derive(split_routes).get(column, route)


def whole_shards(route: DatasetRoute, parts: int) -> int:
    """Return the set of the shards of `route` that a set of the parts of `split_by` belongs to."""
    count = len(route.shards)
    return (parts | parts >> count | parts >> 2 * count) & ((1 << count) - 1)


def typical_range(
    route: DatasetRoute, column: int, shards: Collection[int] = ()
) -> tuple[int, int] | None:
    """Return the bounds of a time column without its outliers, or None if they are unknown.

    They are in microseconds, and by default for all shards. A shard can also consist entirely of
    outliers.
    """
    if (key := (typical_range, column)) not in route.derived:
        bounds = bounds_of(split_by(route, column), column)
        spans = [
            Span(*in_microseconds(route, column, first, last), shard.rows or 1)
            for shard, first, last in zip(route.shards, bounds.lowers, bounds.uppers, strict=False)
            if isinstance(first, int) and isinstance(last, int)
        ]
        route.derived[key] = typical_times(spans) if spans else None
    whole: tuple[int, int] | None = route.derived[key]
    if not shards:
        return whole
    own = value_range(split_by(route, column), column, shards)
    own = own and in_microseconds(route, column, *own)
    if own is None or whole is None or own[1] < whole[0] or whole[1] < own[0]:
        return own
    return max(own[0], whole[0]), min(own[1], whole[1])


def _split(route: DatasetRoute, name: str) -> DatasetRoute:
    parts = zip(*(_parts(shard, name) for shard in route.shards), strict=True)
    return replace(route, shards=sum(parts, ()))


def _parts(shard: ShardSummary, name: str) -> Iterator[ShardSummary]:
    own = next((one for one in shard.stats if one.name == name), None)
    if own is None or not (found := own.outliers):
        yield from [shard] * _PARTS
        return
    typical = found.lower, found.upper
    early = (own.lower, found.before) if found.before else typical
    late = (found.after, own.upper) if found.after else typical
    for lower, upper in (typical, early, late):
        part = ColumnStats(name=name, null_count=own.null_count, lower=lower, upper=upper)
        yield replace(shard, stats=tuple(part if one is own else one for one in shard.stats))

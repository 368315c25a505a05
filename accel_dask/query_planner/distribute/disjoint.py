"""Finds the columns whose value ranges do not overlap between executors."""

from __future__ import annotations

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from accel_dask.model.ids import ShardId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.query_planner.prune.bounds import bounds_of
from accel_dask.query_planner.prune.predicates import HIGHEST, Bounds
from accel_dask.sql.types import FLOATS

_MAX_SHARDS: Final = 4096


def disjoint_columns(
    route: DatasetRoute, parts: Sequence[Sequence[ShardId]], names: AbstractSet[str]
) -> frozenset[str]:
    """Return the columns among `names` whose value ranges do not overlap between executors.

    Each element of `parts` lists the shards that one executor reads. A column is included only if
    the shard statistics prove that there is no overlap. NULLs on two executors count as an overlap.
    All names are in lowercase.
    """
    if route.table != DATA_TABLE:  # rollups have no statistics
        return frozenset()
    executor_of = {shard: executor for executor, part in enumerate(parts) for shard in part}
    if len(executor_of) > _MAX_SHARDS:
        return frozenset()
    shards = [
        (index, executor_of[shard.shard_id])
        for index, shard in enumerate(route.shards)
        if shard.shard_id in executor_of and shard.rows != 0
    ]
    return frozenset(
        folded(column.name)
        for number, column in enumerate(route.columns)
        if folded(column.name) in names
        and column.type not in FLOATS  # the bounds do not cover NaN
        and _is_disjoint(bounds_of(route, number), shards)
    )


def may_have_nulls(route: DatasetRoute, name: str) -> bool:
    """Return whether the statistics allow NULLs in the column called `name`."""
    if route.table != DATA_TABLE:
        return True
    (number,) = (n for n, column in enumerate(route.columns) if column.name == name)
    return bool(bounds_of(route, number).nulls)


def _is_disjoint(bounds: Bounds, shards: Sequence[tuple[int, int]]) -> bool:
    lowers, uppers = bounds.lowers, bounds.uppers
    with_nulls = {executor for index, executor in shards if bounds.nulls >> index & 1}
    ranges: list[tuple[Any, Any, int]] = [
        (lowers[index], uppers[index], executor)
        for index, executor in shards
        if lowers[index] is not HIGHEST  # the shard has only NULLs
    ]
    ranges.sort(key=lambda found: (found[0], found[1]))
    return len(with_nulls) <= 1 and _are_apart(ranges)


def _are_apart(ranges: Sequence[tuple[Any, Any, int]]) -> bool:
    """Return whether the ranges of different executors never overlap.

    Each range is (lower bound, upper bound, executor number). `ranges` must be sorted by lower
    bound.
    """
    reach: dict[int, Any] = {}
    """The largest upper bound seen so far for each executor."""
    for lower, upper, executor in ranges:
        if any(other != executor and lower <= bound for other, bound in reach.items()):
            return False
        reach[executor] = max(reach.get(executor, upper), upper)
    return True

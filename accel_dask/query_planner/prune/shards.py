"""Determines which shards may contain a row that affects a query's result.

The decision uses only the query's conditions and the shards' bounds, and never drops a shard that
contains a matching row. This module performs no I/O.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sqlglot import exp

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.bind.binder import bind, datasets_of
from accel_dask.query_planner.bind.sources import Link, kind_of
from accel_dask.query_planner.log_privacy import without_text
from accel_dask.query_planner.plan import FormFacts
from accel_dask.query_planner.prune.bounds import BoundsCache, TableShards
from accel_dask.query_planner.prune.filters import Reading, readings_of
from accel_dask.query_planner.prune.predicates import HIGHEST, LOWEST, TRUE, Bound, operands

logger = logging.getLogger(__name__)

BOUNDS: Final = BoundsCache()


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptShards:
    """The shards of one table reference that remain after pruning."""

    shards: tuple[int, ...]
    """The ascending indexes of the shards in the route."""
    columns: tuple[str, ...] = ()
    """The columns whose bounds were used for pruning."""


def kept_shards(
    tree: exp.Expr,
    tables: Sequence[tuple[exp.Table, DatasetRoute]],
    cache: BoundsCache = BOUNDS,
    facts: FormFacts | None = None,
) -> tuple[KeptShards, ...]:
    """Return the shards to read for each of `tables`, the nodes of `tree` that refer to datasets.

    All other tables in `tree` must be CTEs. `facts` caches the bindings of the tree.
    """
    try:
        readings = readings_of(bind(tree, tables, facts or FormFacts()), tables)
        kept = [_matching(reading, cache) for reading in readings]
        kept = [
            _linked(reading, readings, kept, cache) if reading.links else kept[reading.number]
            for reading in readings
        ]
    except RecursionError:
        return tuple(_all_shards(route) for _, route in tables)
    except Exception as error:
        logger.exception(
            "Shard pruning failed for a query on %s, so all shards are read.",
            datasets_of(tables),
            exc_info=without_text(error),
        )
        return tuple(_all_shards(route) for _, route in tables)
    found: dict[int, KeptShards] = {}
    for reading, shards in zip(readings, kept, strict=True):
        before = found.get(id(reading.node))
        here = KeptShards(shards=tuple(shards), columns=_columns(reading))
        found[id(reading.node)] = here if before is None else _union(before, here)
    return tuple(found.get(id(node)) or _all_shards(route) for node, route in tables)


def _all_shards(route: DatasetRoute) -> KeptShards:
    return KeptShards(shards=tuple(range(len(route.shards))))


def _union(one: KeptShards, other: KeptShards) -> KeptShards:
    """Return the union of two results, because all references to a CTE share its table's shards."""
    return KeptShards(
        shards=tuple(sorted({*one.shards, *other.shards})),
        columns=tuple(sorted({*one.columns, *other.columns})),
    )


def _columns(reading: Reading) -> tuple[str, ...]:
    places = {
        place.column
        for condition in reading.conditions
        for operand in operands(condition)
        for place in operand.places
        if place.table == reading.number
    }
    places |= {link.column for link in reading.links}
    return tuple(sorted(reading.route.columns[place].name for place in places))


def _matching(reading: Reading, cache: BoundsCache) -> list[int]:
    """Return the shards that may contain a row that satisfies the conditions."""
    shards = reading.route.shards
    kept = [index for index, shard in enumerate(shards) if shard.rows != 0]
    table = TableShards(reading.number, reading.route, cache)
    for condition in reading.conditions:
        truths = condition.truths(table)
        kept = [index for index in kept if truths[index] & TRUE]
    return kept


def _linked(
    reading: Reading, readings: Sequence[Reading], kept: Sequence[list[int]], cache: BoundsCache
) -> list[int]:
    """Return the remaining shards whose bounds overlap those of the tables they are joined with."""
    found = kept[reading.number]
    for link in reading.links:
        if kind_of(reading.route.columns[link.column].type)[0] == "float":
            continue  # FLOAT bounds may be stored with fewer digits than the values
        lowest, highest = _joined_range(link, readings, kept, cache)
        bounds = cache.bounds(reading.route, link.column)
        lowers, uppers = bounds.lowers, bounds.uppers
        # The bounds of two columns of the same type are comparable.
        found = [i for i in found if lowers[i] <= highest and uppers[i] >= lowest]  # type: ignore[operator]
    return found


def _joined_range(
    link: Link, readings: Sequence[Reading], kept: Sequence[list[int]], cache: BoundsCache
) -> tuple[Bound, Bound]:
    lowest: Bound = HIGHEST
    highest: Bound = LOWEST
    for table, column in link.others:
        bounds = cache.bounds(readings[table].route, column)
        for index in kept[table]:
            lower, upper = bounds.lowers[index], bounds.uppers[index]
            lowest = min(lowest, lower)
            highest = max(highest, upper)
    return lowest, highest

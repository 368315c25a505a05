"""Determines which shards may contain a row that affects a query's result.

The decision uses only the query's conditions and the shards' bounds. A shard with a matching row is
never dropped. This module performs no I/O.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from sqlglot import exp

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import BoundsCache, TableShards
from accel_dask.query_planner.prune.filters import TableInstance, table_instances
from accel_dask.query_planner.prune.predicates import HIGHEST, LOWEST, TRUE, Bound, operands
from accel_dask.sql.bind.binder import bind, datasets_of
from accel_dask.sql.bind.sources import Link, kind_of
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.tree import FormFacts

logger = logging.getLogger(__name__)

BOUNDS: Final = BoundsCache()


@dataclass(frozen=True, slots=True, kw_only=True)
class RemainingShards:
    """The result of pruning one table reference: the shards that must still be read."""

    shards: tuple[int, ...]
    """The indexes of the shards in `DatasetRoute.shards`, in ascending order."""
    columns: tuple[str, ...] = ()
    """The columns whose bounds were used for pruning."""


def prune_shards(
    tree: exp.Expr,
    tables: Sequence[tuple[exp.Table, DatasetRoute]],
    cache: BoundsCache = BOUNDS,
    facts: FormFacts | None = None,
) -> tuple[RemainingShards, ...]:
    """Return the shards to read for each table in `tables`.

    `tables` must list every dataset reference in `tree`, but no CTE references. `facts` caches the
    result of name resolution.
    """
    try:
        instances = table_instances(bind(tree, tables, facts or FormFacts()), tables)
        remaining = [_matching(instance, cache) for instance in instances]
        remaining = [
            _linked(instance, instances, remaining, cache)
            if instance.links
            else remaining[instance.number]
            for instance in instances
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
    found: dict[int, RemainingShards] = {}
    for instance, shards in zip(instances, remaining, strict=True):
        before = found.get(id(instance.node))
        here = RemainingShards(shards=tuple(shards), columns=_columns(instance))
        found[id(instance.node)] = here if before is None else _union(before, here)
    return tuple(found.get(id(node)) or _all_shards(route) for node, route in tables)


def value_range(route: DatasetRoute, column: int, shards: Iterable[int]) -> tuple[int, int] | None:
    """Return the bounds of an integer or time column in `shards`, or None if they are unknown."""
    lowers, uppers, _ = BOUNDS.bounds(route, column)
    bounds = [one for i in shards if lowers[i] is not HIGHEST for one in (lowers[i], uppers[i])]
    known = [bound for bound in bounds if isinstance(bound, int)]
    return (min(known), max(known)) if known and len(known) == len(bounds) else None


def _all_shards(route: DatasetRoute) -> RemainingShards:
    return RemainingShards(shards=tuple(range(len(route.shards))))


def _union(one: RemainingShards, other: RemainingShards) -> RemainingShards:
    """Return the union of two pruning results for the same table.

    A table inside a CTE is pruned separately for each reference to the CTE. The CTE must then read
    every shard that any reference needs.
    """
    return RemainingShards(
        shards=tuple(sorted({*one.shards, *other.shards})),
        columns=tuple(sorted({*one.columns, *other.columns})),
    )


def _columns(instance: TableInstance) -> tuple[str, ...]:
    places = {
        place.column
        for condition in instance.conditions
        for operand in operands(condition)
        for place in operand.places
        if place.table == instance.number
    }
    places |= {link.column for link in instance.links}
    return tuple(sorted(instance.route.columns[place].name for place in places))


def _matching(instance: TableInstance, cache: BoundsCache) -> list[int]:
    """Return the shards that may contain a row that satisfies the conditions."""
    shards = instance.route.shards
    remaining = [index for index, shard in enumerate(shards) if shard.rows != 0]
    table = TableShards(instance.number, instance.route, cache)
    for condition in instance.conditions:
        truths = condition.truths(table)
        remaining = [index for index in remaining if truths[index] & TRUE]
    return remaining


def _linked(
    instance: TableInstance,
    instances: Sequence[TableInstance],
    remaining: Sequence[list[int]],
    cache: BoundsCache,
) -> list[int]:
    """Use the join conditions of a table to prune more of its shards.

    For example, take the condition `a.x = b.y`. The remaining shards of `b` give a range of `y`
    values. A shard of `a` is dropped if all of its `x` values are outside that range.
    """
    found = remaining[instance.number]
    for link in instance.links:
        if kind_of(instance.route.columns[link.column].type)[0] == "float":
            continue  # FLOAT bounds may be stored with fewer digits than the values
        lowest, highest = _joined_range(link, instances, remaining, cache)
        bounds = cache.bounds(instance.route, link.column)
        lowers, uppers = bounds.lowers, bounds.uppers
        # The bounds of two columns of the same type are comparable.
        found = [i for i in found if lowers[i] <= highest and uppers[i] >= lowest]  # type: ignore[operator]
    return found


def _joined_range(
    link: Link,
    instances: Sequence[TableInstance],
    remaining: Sequence[list[int]],
    cache: BoundsCache,
) -> tuple[Bound, Bound]:
    lowest: Bound = HIGHEST
    highest: Bound = LOWEST
    for table, column in link.others:
        bounds = cache.bounds(instances[table].route, column)
        for index in remaining[table]:
            lower, upper = bounds.lowers[index], bounds.uppers[index]
            lowest = min(lowest, lower)
            highest = max(highest, upper)
    return lowest, highest

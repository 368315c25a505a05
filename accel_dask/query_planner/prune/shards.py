"""Determines which shards may contain a row that affects a query's result.

The decision uses only the query's conditions and the shards' bounds. A shard with a matching row is
never dropped. This module performs no I/O.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence, Set
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import BoundsCache, NullRow, TableShards
from accel_dask.query_planner.prune.conditions import OPAQUE, Condition, compile_condition
from accel_dask.query_planner.prune.predicates import (
    HIGHEST,
    LOWEST,
    TRUE,
    UNKNOWN,
    Bound,
    Known,
    Predicate,
)
from accel_dask.sql.bind.binder import Bindings, Filter, bind, datasets_of
from accel_dask.sql.bind.sources import Link, Operand
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.tree import Values

logger = logging.getLogger(__name__)

BOUNDS: Final = BoundsCache()


class RemainingShards(NamedTuple):
    """The result of pruning one table reference: the shards that must still be read."""

    shards: tuple[int, ...]
    """The indexes of the shards in `DatasetRoute.shards`, in ascending order."""
    columns: Set[int] = frozenset()
    """The indexes of the columns whose bounds were used for pruning."""


class Pruning:
    """The conditions of one statement, compiled to select shards. Thread-safe."""

    def __init__(self, bindings: Bindings, tables: Sequence[exp.Table]) -> None:
        """Compile the conditions in `bindings`. `tables` lists every reference to a dataset."""
        numbers = {id(node): number for number, node in enumerate(tables)}
        self.links = bindings.links
        self.instances = [numbers[id(node)] for node in bindings.nodes]
        """The index in `tables` of each use of a dataset. Each reference to a CTE is a use."""
        self.conditions: list[tuple[Condition, Filter, dict[int, set[int]]]] = []
        """Each condition, with the indexes of the columns that it reads of each instance."""
        try:
            for found in bindings.filters if bindings.is_complete else ():
                self._add(found)
        except RecursionError:
            self.conditions = []
        if not bindings.is_complete:
            self.instances = []

    def _add(self, found: Filter) -> None:
        columns: dict[int, set[int]] = {}

        def resolve(column: exp.Column) -> Operand | None:
            operand = found.resolver.operand(column)
            for place in operand.places if operand else ():
                columns.setdefault(place.table, set()).add(place.column)
            return operand

        condition = compile_condition(found.expression, resolve)
        if condition is not OPAQUE:
            self.conditions.append((condition, found, columns))


Conditions = Sequence[tuple[Pruning, Values]]
"""The conditions of a statement and then those of its filters, each with its literals' values."""


def remaining_shards(
    conditions: Conditions, routes: Sequence[DatasetRoute], cache: BoundsCache = BOUNDS
) -> list[RemainingShards]:
    """Return the shards to read of each table, given the route of each table."""
    found: dict[int, RemainingShards] = {}
    try:
        found = _remaining(conditions, routes, cache)
    except RecursionError:
        pass
    except Exception as error:
        logger.exception(
            "Shard pruning failed for a query on %s, so all shards are read.",
            datasets_of(routes),
            exc_info=without_text(error),
        )
    return [
        found.get(table) or RemainingShards(tuple(range(len(route.shards))))
        for table, route in enumerate(routes)
    ]


def _remaining(
    conditions: Conditions, of_tables: Sequence[DatasetRoute], cache: BoundsCache
) -> dict[int, RemainingShards]:
    statement = conditions[0][0]
    routes = [of_tables[table] for table in statement.instances]
    matching = [[i for i, shard in enumerate(r.shards) if shard.rows != 0] for r in routes]
    columns = [set[int]() for _ in routes]
    tables = [TableShards(instance, route, cache) for instance, route in enumerate(routes)]
    for pruning, values in conditions:
        for condition, found, reads in (
            pruning.conditions if pruning.instances == statement.instances else ()
        ):
            if (predicate := condition(values)) is UNKNOWN:
                continue
            is_plain = reads and not found.resolver.nullable and type(predicate) is not Known
            for instance in reads if is_plain else _filtered(found, predicate, reads.keys()):
                truths = predicate.truths(tables[instance])
                matching[instance] = [i for i in matching[instance] if truths[i] & TRUE]
                columns[instance].update(reads.get(instance, ()))
    remaining: dict[int, RemainingShards] = {}
    for instance, table in enumerate(statement.instances):
        shards, used = matching[instance], columns[instance]
        for link in statement.links[instance]:
            shards = _joinable(shards, routes[instance], link, routes, matching, cache)
            used.add(link.column)
        if other := remaining.get(table):  # A CTE must read what any of its references needs.
            shards, used = sorted({*shards, *other.shards}), {*used, *other.columns}
        remaining[table] = RemainingShards(tuple(shards), used)
    return remaining


def prune_shards(
    tree: exp.Expr, tables: Sequence[tuple[exp.Table, DatasetRoute]], cache: BoundsCache = BOUNDS
) -> list[RemainingShards]:
    """Return the shards to read for each of `tables`, for a `tree` that has no parameters.

    `tables` must list every dataset reference in `tree`, but no CTE references.
    """
    pruning = Pruning(bind(tree, tables), [node for node, _ in tables])
    return remaining_shards([(pruning, ())], [route for _, route in tables], cache)


def value_range(
    route: DatasetRoute, column: int, shards: Collection[int]
) -> tuple[int, int] | None:
    """Return the bounds of an integer or time column in `shards`, or None if they are unknown."""
    lowers, uppers, _ = BOUNDS.bounds(route, column)
    low = min([lowers[index] for index in shards], default=None)
    high = max([uppers[index] for index in shards], default=None)
    return (low, high) if isinstance(low, int) and isinstance(high, int) else None


def _filtered(condition: Filter, predicate: Predicate, used: Set[int]) -> Set[int]:
    """Return the table instances whose shards can be pruned with `predicate`.

    `predicate` was compiled from `condition`, and reads columns of the instances in `used`.
    """
    if not predicate.truths(NullRow(-1))[0] & TRUE:  # for example, WHERE false
        used = {*used, *condition.tables}
    nullable = condition.resolver.nullable
    return {t for t in used if t not in nullable or not predicate.truths(NullRow(t))[0] & TRUE}


def _joinable(
    shards: list[int],
    route: DatasetRoute,
    link: Link,
    routes: Sequence[DatasetRoute],
    matching: Sequence[list[int]],
    cache: BoundsCache,
) -> list[int]:
    """Return those `shards` of `route` that can satisfy the join condition `link`.

    For example, take the condition `a.x = b.y`. The `matching` shards of `b` give a range of `y`
    values. A shard of `a` is dropped if all of its `x` values are outside that range.
    """
    if route.columns[link.column].type == "FLOAT":
        return shards  # FLOAT bounds may be stored with fewer digits than the values
    lowest: Bound = HIGHEST
    highest: Bound = LOWEST
    for instance, column in link.others:
        lowers, uppers, _ = cache.bounds(routes[instance], column)
        for index in matching[instance]:
            lowest, highest = min(lowest, lowers[index]), max(highest, uppers[index])
    lowers, uppers, _ = cache.bounds(route, link.column)
    # The bounds of two columns of the same type are comparable.
    return [i for i in shards if lowers[i] <= highest and uppers[i] >= lowest]  # type: ignore[operator]

"""Determines which shards may contain a row that affects a query's result.

The decision uses only the query's conditions and the shards' bounds. A shard with a matching row is
never dropped. This module performs no I/O.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence, Set
from functools import partial
from typing import Final

from msgspec import Struct
from sqlglot import exp

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import by_period, in_null_row, in_shards
from accel_dask.query_planner.prune.conditions import OPAQUE, Condition, compile_condition
from accel_dask.query_planner.prune.implied_ranges import implied_range
from accel_dask.query_planner.prune.links import Filtered, Link, joinable, links_of
from accel_dask.query_planner.prune.operands import operand_of
from accel_dask.query_planner.prune.outliers import split_routes, whole_shards
from accel_dask.query_planner.prune.predicates import (
    TRUE,
    UNKNOWN,
    Known,
    Predicate,
    indexes_of,
    shard_set,
)
from accel_dask.sql.bind.binder import Bindings, Filter, bind, datasets_of
from accel_dask.sql.bind.scans import ImpliedRange
from accel_dask.sql.bind.sources import FIELD, Definition, Operand, Place, Resolver
from accel_dask.sql.constants import TIMES
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.nodes import outermost
from accel_dask.sql.tree import Values

logger = logging.getLogger(__name__)

_NO_COLUMNS: Final = frozenset[int]()


class RemainingShards(Struct, frozen=True):
    """The result of pruning one table reference: the shards that must still be read."""

    shards: tuple[int, ...]
    """The indexes of the shards in `DatasetRoute.shards`, in ascending order."""
    columns: Set[int] = _NO_COLUMNS
    """The indexes of the columns whose bounds were used for pruning."""
    implied: ImpliedRange | None = None


class Pruning:
    """The conditions of one statement, compiled to select shards. Thread-safe."""

    def __init__(self, bindings: Bindings, tables: Sequence[exp.Table]) -> None:
        """Compile the conditions in `bindings`. `tables` lists every reference to a dataset."""
        numbers = {id(node): number for number, node in enumerate(tables)}
        self.instances = [numbers[id(node)] for node in bindings.nodes]
        """The index in `tables` of each use of a dataset. Each reference to a CTE is a use."""
        self.conditions: list[tuple[Condition, Filter, dict[int, set[int]]]] = []
        """Each condition, with the indexes of the columns that it reads of each instance."""
        self.links: list[Link] = []
        self.wrapped_times: dict[int, Place] = {}
        """For an instance, a time column that a condition compares through a function."""
        self._computed: dict[Definition, Operand | None] = {}
        try:
            if bindings.is_complete:
                for found in bindings.filters:
                    self._add(found)
                self.links = [*{link for match in bindings.matches for link in links_of(match)}]
        except RecursionError:
            self.conditions = []
        self.joined = {other.table for link in self.links for other in link.others}
        """The instances whose values restrict the join keys of another one."""
        if not bindings.is_complete:
            self.instances = []
        self.read = {link.place for link in self.links}
        """The columns whose bounds can exclude shards."""
        for _, _, reads in self.conditions:
            self.read.update(Place(table, one) for table, some in reads.items() for one in some)

    def _add(self, found: Filter) -> None:
        columns: dict[int, set[int]] = {}

        def resolve(column: exp.Column) -> Operand | None:
            operand = self._operand(found.resolver, column)
            for place in operand.places if operand else ():
                columns.setdefault(place.table, set()).add(place.column)
                if operand and _is_wrapped_time(column, operand):
                    self.wrapped_times.setdefault(place.table, place)
            return operand

        condition = compile_condition(found.expression, resolve)
        if condition is not OPAQUE:
            self.conditions.append((condition, found, columns))

    def _operand(self, resolver: Resolver, column: exp.Column) -> Operand | None:
        """Trace `column` to the tables, also if a subquery computes it as a function of a time."""
        if (definition := resolver.definition(column)) is None:
            return resolver.operand(column)
        if definition not in self._computed:  # A chain of CTEs would take exponential time.
            inner = Resolver(definition.scope, definition.scope.members)
            found = operand_of(definition.expression, partial(self._operand, inner))
            self._computed[definition] = None if inner.nullable else found
        return self._computed[definition]


def _is_wrapped_time(column: exp.Column, operand: Operand) -> bool:
    node = outermost(column, exp.Paren).parent
    if operand.steps:
        return operand.steps[0][0] != FIELD
    return operand.kind in TIMES and not isinstance(node, exp.Predicate)


Conditions = Sequence[tuple[Pruning, Values]]
"""The conditions of a statement and then those of its filters, each with its literals' values."""


def remaining_shards(
    conditions: Conditions, routes: Sequence[DatasetRoute]
) -> list[RemainingShards]:
    """Return the shards to read of each table, given the route of each table."""
    found: dict[int, RemainingShards] = {}
    try:
        found = _remaining(conditions, routes)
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
    conditions: Conditions, of_tables: Sequence[DatasetRoute]
) -> dict[int, RemainingShards]:
    statement = conditions[0][0]
    routes = [_in_parts(statement, n, of_tables[t]) for n, t in enumerate(statement.instances)]
    tables = [Filtered(route, route.derive(_with_rows)) for route in routes]
    columns = [_NO_COLUMNS] * len(routes)
    for pruning, values in conditions:
        for condition, found, reads in (
            pruning.conditions if pruning.instances == statement.instances else ()
        ):
            if (predicate := condition(values)) is UNKNOWN:
                continue
            nullable = found.resolver.nullable
            is_plain = reads and not nullable and type(predicate) is not Known
            for instance in reads if is_plain else _filtered(found, predicate, reads.keys()):
                own, read = tables[instance], reads.get(instance, _NO_COLUMNS)
                own.shards &= predicate.may_be(TRUE, partial(in_shards, instance, own.route))
                own.predicates.append((predicate, read))
                own.paddings = max(own.paddings, nullable.get(instance, 0))
                columns[instance] = columns[instance].union(read)
    matching = [own.shards for own in tables]
    for link in statement.links:
        if (shards := joinable(link, tables)) is not None:
            matching[link.place.table] &= shards
            columns[link.place.table] |= {link.place.column}
    remaining: dict[int, RemainingShards] = {}
    for instance, table in enumerate(statement.instances):
        kept, used = matching[instance], columns[instance]
        if routes[instance] is not (whole := of_tables[table]):
            kept = int(kept != 0) if len(whole.shards) == 1 else whole_shards(whole, kept)
        if other := remaining.get(table):  # A CTE must read what any of its references needs.
            kept, used = kept | shard_set(other.shards), used.union(other.columns)
        indexes, implied = indexes_of(kept), None
        if not other and (time := statement.wrapped_times.get(instance)):
            predicates = (one for one, read in tables[instance].predicates if time.column in read)
            implied = implied_range(whole, indexes, time, predicates)
        remaining[table] = RemainingShards(indexes, used, implied)
    return remaining


def _in_parts(statement: Pruning, instance: int, route: DatasetRoute) -> DatasetRoute:
    """Return a route whose shards are parts of the real ones, if those have narrower bounds."""
    # A calendar table is pruned period by period, which narrows the range of its join keys.
    if route.periods and instance in statement.joined:
        return route.derive(by_period)
    for column, split in route.derive(split_routes).items():
        if (instance, column) in statement.read:
            return split
    return route


def _with_rows(route: DatasetRoute) -> int:
    """Return the shards of `route` that are not known to be empty."""
    return shard_set(index for index, shard in enumerate(route.shards) if shard.rows != 0)


def prune_shards(
    tree: exp.Expr, tables: Sequence[tuple[exp.Table, DatasetRoute]]
) -> list[RemainingShards]:
    """Return the shards to read for each of `tables`, for a `tree` that has no parameters.

    `tables` must list every dataset reference in `tree`, but no CTE references.
    """
    nodes = [*tree.walk()]
    bindings = bind(tree, tables, lambda *kinds: [x for x in nodes if isinstance(x, kinds)])
    pruning = Pruning(bindings, [node for node, _ in tables])
    return remaining_shards([(pruning, ())], [route for _, route in tables])


def _filtered(condition: Filter, predicate: Predicate, used: Set[int]) -> Set[int]:
    """Return the table instances whose shards can be pruned with `predicate`.

    `predicate` was compiled from `condition`, and reads columns of the instances in `used`.
    """

    def rejects_nulls(table: int) -> bool:
        return not predicate.may_be(TRUE, partial(in_null_row, table)) & 1

    if rejects_nulls(-1):  # for example, WHERE false
        used = {*used, *condition.tables}
    return {t for t in used if t not in condition.resolver.nullable or rejects_nulls(t)}

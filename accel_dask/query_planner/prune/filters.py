"""Collects the predicates that filter each table of a query. This module performs no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field

from sqlglot import exp

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import NullRow
from accel_dask.query_planner.prune.conditions import predicate_of
from accel_dask.query_planner.prune.predicates import TRUE, Predicate, operands
from accel_dask.sql.bind.binder import Bindings, Filter
from accel_dask.sql.bind.sources import Link


@dataclass(eq=False, slots=True)
class TableInstance:
    """One use of a dataset in a query. Each reference to a CTE counts as a separate use."""

    number: int
    node: exp.Table
    route: DatasetRoute
    conditions: list[Predicate] = field(default_factory=list)
    """The predicates that a row must satisfy to affect the result."""
    links: tuple[Link, ...] = ()


def table_instances(
    bindings: Bindings, tables: Iterable[tuple[exp.Table, DatasetRoute]]
) -> tuple[TableInstance, ...]:
    """Return a `TableInstance`, with its filter predicates, for each use of a dataset in the query.

    Return an empty tuple if the query's names could not be fully resolved.
    """
    if not bindings.is_complete:
        return ()
    routes = {id(node): route for node, route in tables}
    instances = tuple(
        TableInstance(number, node, routes[id(node)], links=bindings.links[number])
        for number, node in enumerate(bindings.nodes)
    )
    for condition in bindings.filters:
        predicate = predicate_of(condition.expression, condition.resolver.operand)
        for table in filtered_by(condition, predicate):
            if predicate not in instances[table].conditions:
                instances[table].conditions.append(predicate)
    return instances


def filtered_by(condition: Filter, predicate: Predicate) -> Iterator[int]:
    """Yield the index of each table reference whose shards can be pruned with `condition`.

    `predicate` is the result of converting `condition` with `predicate_of`.
    """
    resolver = condition.resolver
    tables: Set[int] = {place.table for used in operands(predicate) for place in used.places}
    if not tables and not predicate.truths(NullRow(-1))[0] & TRUE:  # for example, WHERE false
        tables = condition.tables
    for table in tables:
        if table in resolver.nullable and predicate.truths(NullRow(table))[0] & TRUE:
            continue
        yield table

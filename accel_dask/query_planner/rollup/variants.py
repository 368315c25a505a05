"""Finds the variants of a statement that can read the attributes in its fact table's rollups.

A variant lacks the joins with some dimension tables; see `stars`. It can read only the rollups that
were built from exactly those shards of the dimension tables that the query would otherwise read.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from operator import and_
from typing import Final, NamedTuple

from msgspec import structs

from accel_dask.model.datasets.attributes import with_attributes
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.query_planner.filters import Arguments, Filter
from accel_dask.query_planner.physical import relation_of
from accel_dask.query_planner.plan import Miss, PlanContext
from accel_dask.query_planner.rollup.rollups import MATCHES, Choice
from accel_dask.query_planner.rollup.stars import Denormalized, Star, star_of, with_attributes_of
from accel_dask.query_planner.rollup.stored import rollups_of
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import LockProvider, Memo

_MAX_VARIANTS: Final = 6
_MAX_COMBINATIONS: Final = 32
"""The number of filters, and of combinations of rollups and filters, that a statement keeps."""


class Variant[C](NamedTuple):
    """One run of a statement without some of its joins."""

    query: C
    statement: Denormalized
    scans: list[Scan]
    arguments: Arguments
    removed: Sequence[DatasetRoute]
    """The routes of the dimension tables that the statement no longer reads."""

    def with_edges(self, choice: Choice, context: PlanContext) -> Choice | Miss:
        """Return `choice` with the joins that give the rows of its edges their attributes.

        Return a `Miss` if an executor with the rows of an edge lacks a dimension table.
        """
        scan, edges = choice.scan, choice.scan.edges
        if edges is None:
            return choice
        own = Scan(scan.reference, edges.route, tuple(edges.shards)).attachments
        needed = frozenset[Attachment]().union(*[one.derive(_attachments) for one in self.removed])
        for executor in context.routing.routes_of(context.tenant).executors:
            if not executor.attachments.isdisjoint(own) and not needed <= executor.attachments:
                reason = "a host with rows of a partial time bucket lacks a joined table"
                remedy = "select a period of whole buckets, or set spread=everywhere for that table"
                return Miss(reason, choice.files.table.name, MATCHES, remedy)
        relations = {r.dataset_id.name: relation_of(r, r.derive(_shard_ids)) for r in self.removed}
        source = with_attributes(choice.files.inputs, relations)
        edges = structs.replace(edges, source=source, joined=self.removed)
        return structs.replace(choice, scan=Scan(scan.reference, scan.route, scan.shards, edges))


class Variants[C]:
    """Compiles and keeps the variants of one statement. Thread-safe."""

    def __init__(self, names: Names, compile_names: Callable[[Names], C]) -> None:
        self._names, self._compile = names, compile_names
        self._stars = Memo[int, Star | None](len(names.scans))
        self._removable = Memo[Hashable, list[frozenset[int]]](_MAX_COMBINATIONS)
        self._compiled = Memo[Hashable, tuple[Denormalized, C] | None](_MAX_VARIANTS)
        self._filters = Memo[Hashable, Filter](_MAX_COMBINATIONS)

    def of(
        self,
        fact: int,
        scans: Sequence[Scan],
        arguments: Arguments,
        context: PlanContext,
        compile_lock: LockProvider,
    ) -> Iterator[Variant[C]]:
        """Yield the variants that might read a rollup of the table with the index `fact`."""
        current = [scan.route for scan in scans]
        star = self._stars.compute(fact, compile_lock, partial(star_of, self._names, fact, current))
        if star is None:
            return
        own = scans[fact]
        for removed in self._candidates(star, current, arguments):
            routes = [current[table] for table in removed]
            usable = [is_current(rollup, routes) for rollup in own.route.rollups]
            if not any(usable):
                continue
            compile_variant = partial(self._without, star, removed, context)
            known = self._compiled.compute((fact, removed), compile_lock, compile_variant)
            if known is None:
                continue
            statement, query = known
            if statement.unique_joins:
                tables = (files.table for files in own.route.derive(rollups_of).files)
                are_unique = (statement.unique_joins.isdisjoint(one.repeating) for one in tables)
                if not any(usable := [*map(and_, usable, are_unique, strict=True)]):
                    continue
            route = _denormalized(own.route, statement.attributes, tuple(usable), routes)
            original = map(scans.__getitem__, statement.tables)
            kept = [
                Scan(reference, route if one is own else one.route, one.shards, implied=one.implied)
                for one, reference in zip(original, statement.names.parsed.tables, strict=True)
            ]
            filters = [
                (place, self._moved(one, (fact, removed), statement), values)
                for place, one, values in arguments.filters
            ]
            yield Variant(query, statement, kept, arguments._replace(filters=filters), routes)

    def _without(
        self, star: Star, removed: frozenset[int], context: PlanContext
    ) -> tuple[Denormalized, C] | None:
        found = star.without(removed, context.quota)
        return found and (found, self._compile(found.names))

    def _candidates(
        self, star: Star, routes: Sequence[DatasetRoute], arguments: Arguments
    ) -> list[frozenset[int]]:
        """Return the sets of dimension tables that one of the fact table's rollups can replace."""
        route, with_nulls = routes[star.fact], star.with_nulls(routes)
        rollups = route.derive(rollups_of)
        filtered = frozenset([column for _, one, _ in arguments.filters for column in one.columns])
        key = star.fact, rollups.keys, filtered, with_nulls
        if (known := self._removable.get(key)) is not None:
            return known
        found = []
        # The query might use an attribute in another way than the rollup's measures do.
        attempts = {
            (names, files.plain_dimensions): None
            for files in rollups.files
            for inputs in [frozenset(files.table.inputs)]
            for names in (inputs, inputs.difference(files.table.measured_attributes))
        }
        for names, plain in attempts:
            removed = star.removable(partial(_is_among, names), filtered, with_nulls)
            # Compiling a variant is expensive, so skip a rollup that lacks the key of another join.
            keys = (join.flag.foreign_key for t, join in star.joins.items() if t not in removed)
            direct = (key for key in keys if any(key == column.name for column in route.columns))
            if removed and plain.issuperset(direct):
                found.append(removed)
        return self._removable.put(key, list(dict.fromkeys(found)))

    def _moved(self, one: Filter, variant: Hashable, statement: Denormalized) -> Filter:
        key = variant, one.names
        return self._filters.get(key) or self._filters.put(
            key, one.moved(statement.columns, statement.names)
        )


def is_current(rollup: Rollup, routes: Sequence[DatasetRoute]) -> bool:
    """Return whether `rollup` was built from exactly the rows of the dimension tables `routes`."""
    built = {table.name: table.shards for table in rollup.tables}
    return all(built.get(one.dataset_id.name) == one.derive(_shard_ids) for one in routes)


def _is_among(names: frozenset[str], _table: int, column: Column) -> bool:
    return column.name in names


def _shard_ids(route: DatasetRoute) -> tuple[ShardId, ...]:
    return tuple(shard.shard_id for shard in route.shards)


def _attachments(route: DatasetRoute) -> list[Attachment]:
    return [Attachment(route.dataset_id.name, route.epoch, one.shard_id) for one in route.shards]


def _denormalized(
    route: DatasetRoute,
    attributes: tuple[Column, ...],
    usable: tuple[bool, ...],
    joined: Sequence[DatasetRoute],
) -> DatasetRoute:
    """Return `route` with `attributes` as further columns, and with only the `usable` rollups."""
    known: DatasetRoute | None = route.derived.get((attributes, usable))
    if known is None:
        numbers = [number for number, is_usable in enumerate(usable) if is_usable]
        own = replace(
            route,
            rollups=tuple(route.rollups[number] for number in numbers),
            rollup_rows=tuple(tuple(rows[n] for n in numbers) for rows in route.rollup_rows),
        )
        known = route.derived[attributes, usable] = with_attributes_of(own, attributes, joined)
    return known

"""Replaces calls such as `now()` with constants, after views and policies are expanded."""

from __future__ import annotations

import datetime as dt
import math
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.errors import QueryError, RoutingError, StaleEpoch
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.filters import Split, conjunct_literals
from accel_dask.query_planner.prune.bounds import in_microseconds, unix_ticks, value_range
from accel_dask.query_planner.rollup.stored import is_stored, stored_functions
from accel_dask.sql.bind.resolve import bound, resolve
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import SECOND
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.lexer.fingerprint import MAX_BYTES, Fingerprint
from accel_dask.sql.rewrites.clock import (
    ClockTemplate,
    clock_template,
    may_be_column,
    may_have_constants,
)
from accel_dask.sql.rewrites.monotonic import ORDINARY_TIMES
from accel_dask.sql.rewrites.pull_up import pulled_up
from accel_dask.sql.rewrites.simplify import Simplification, may_simplify, simplification
from accel_dask.sql.rewrites.time_ranges import compared_outputs
from accel_dask.sql.tree import ParsedQuery, Values
from accel_dask.sql.types import Type, without_enums
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import ColumnCheck, Query
from flightsql_gateway.pipeline.translation.zone_rules import DuckDbZones, RulesUnavailable
from flightsql_gateway.routing.pins import seen_by

_NEVER: Final = dt.datetime.min  # noqa: DTZ901 - no statement reads it
_Columns = list[tuple[str, str, int, frozenset[Hashable]]]
"""The name, the type, the `ordinary_ticks` and the `stored_functions` of each column."""


def utc_now() -> dt.datetime:
    """Return the current time in UTC, without a time zone."""
    return dt.datetime.now(dt.UTC).replace(tzinfo=None)


class Clock:
    """The clock of one tenant's statements. Thread-safe.

    A statement's current time can be any instant between its arrival and its execution. Statements
    that arrive together therefore get the same time, so that they can share a scan or a result.
    """

    def __init__(self, now: Callable[[], dt.datetime]) -> None:
        self._now = now
        self._lock = threading.Lock()
        self._latest = -math.inf, _NEVER
        """The latest result of `now`, after a Unix time just before it was called."""

    def read(self, arrived_at: float) -> dt.datetime:
        """Return the latest reading, or a new one if it precedes the Unix time `arrived_at`."""
        with self._lock:
            present = time.time()
            if not arrived_at <= self._latest[0] <= present:
                self._latest = present, self._now()
            return self._latest[1]


class _Compiled(NamedTuple):
    template: ClockTemplate
    tables: tuple[str, ...]
    """The lowercase name of each table that the statement reads."""
    types: Mapping[DatasetId, _Columns]
    """The columns that the template was compiled for. Empty if a dataset was not loaded."""
    simpler: Simplification | None = None
    fixed: Sequence[int] | None = ()
    """The literals that the compilation depends on, or None if it must not be cached."""
    conjuncts: frozenset[int] = frozenset()
    """The literals whose place a filter can take."""
    split: Split | None = None
    """How the statement is divided, if the other fields were compiled for its tile."""


_UNCHANGED: Final = _Compiled(ClockTemplate(), (), {})
"""The compilation of a statement that needs no rewrite, whatever its values and columns are."""


def with_clock(
    query: Query,
    planner: Planner,
    clock: Clock,
    zones: DuckDbZones,
    is_cancelled: Callable[[], bool],
) -> Query:
    """Return `query` with calls such as `now()` and time zone conversions replaced by constants.

    If the calls cannot be replaced, return `query` unchanged. The executor then reads the clock,
    and the result is not cached.
    """
    if query.constants is not None or query.catalog:
        return query
    statement = query.explained().statement()
    tenant, literals = query.principal.tenant, statement.fingerprint.literals
    known = planner.caches[tenant].get(_Compiled, query.is_rewritten, statement.fingerprint)
    if known is _UNCHANGED:
        return query
    try:
        table, _ = seen_by(planner.routing.current(), tenant, query.options.pins, query.transaction)
        compiler = _Compiler(query, table, planner, zones, is_cancelled)
        compiled = compiler.if_current(known) or compiler.compile(statement)
    except QueryError, RoutingError:
        return query  # A later stage reports the error.
    values = compiled.split.values(literals) if compiled.split else literals
    check = partial(_check, compiled.types, query.verify)

    def simplified() -> str:
        parsed, whole = compiler.with_tree(statement, compiled)
        merge = partial(_merged, query, table)
        return whole.simpler.composed(parsed, literals, merge) if whole.simpler else ""

    def with_constants() -> str:
        parsed, whole = compiler.with_tree(statement, compiled)
        own, filled = _filled(whole.template, literals, now, query)
        return own.composed(parsed, literals, now) if filled else ""

    if compiled.simpler is not None and (simpler := compiled.simpler.fill(values)):
        changed = query.with_statement(statement, Statement(simpler, simplified), verify=check)
        return with_clock(changed, planner, clock, zones, is_cancelled)
    if compiled.template.words and _may_read_column(compiled, tenant, table):
        return query
    now = query.now or (clock.read(query.arrived_at) if compiled.template.reads_clock else _NEVER)
    template, sql = _filled(compiled.template, values, now, query)
    if sql is None:
        return query
    return query.with_statement(
        statement,
        Statement(sql, with_constants),
        reads_clock=query.reads_clock or template.reads_clock,
        verify=check if template.uses_types else query.verify,
    )


def _filled(
    template: ClockTemplate, values: Values, now: dt.datetime, query: Query
) -> tuple[ClockTemplate, str | None]:
    """Return the first alternative of `template` that can be filled, and its statement."""
    for one in template.alternatives():
        # If the translator or a batch has read the clock, the calls must agree with it at any cost.
        sql = one.fill(values, now) if one.is_reusable or query.now else None
        is_required = query.now and not one.uses_types  # A range is never required.
        if sql and (is_required or max(_size(sql), _size(query.sql) + one.growth) <= MAX_BYTES):
            return one, sql
    return template, None


def _size(sql: str) -> int:
    return len(sql.encode(errors="replace"))


class _Compiler(NamedTuple):
    """Compiles the rewrites of one query's statement."""

    query: Query
    table: RoutingTable
    planner: Planner
    zones: DuckDbZones
    is_cancelled: Callable[[], bool]

    def if_current(self, known: _Compiled | None) -> _Compiled | None:
        """Return `known` unless the columns of its tables have changed."""
        tenant = self.query.principal.tenant
        is_same = known and known.types == _types(_routes(known.tables, tenant, self.table))
        return known if is_same else None

    def compile(self, statement: Statement) -> _Compiled:
        """Compile and cache `statement`. A known tile with known filters needs no tree."""
        if split := self.planner.split(self.query, statement, self.table, self.is_cancelled):
            with suppress(QueryError):  # The whole statement might still be valid.
                if compiled := self._from_tile(statement, split):
                    return self._cached(statement, compiled)
        return self._undivided(statement)

    def with_tree(self, statement: Statement, compiled: _Compiled) -> tuple[ParsedQuery, _Compiled]:
        """Return the tree of `statement`, and a compilation that refers to the tree's nodes."""
        tenant = self.query.principal.tenant
        parsed = statement.parsed(tenant, self.table.quota_of(tenant))
        literals = statement.fingerprint.literals
        return parsed, self._from_tree(parsed, literals) if compiled.split else compiled

    def _from_tile(self, statement: Statement, split: Split) -> _Compiled | None:
        """Return the tile's compilation for `statement`. Its filters never need a rewrite."""
        tenant, own = self.query.principal.tenant, split.tile.of(statement.fingerprint)
        tile = self._known(own) or self._undivided(
            statement.part(split.tile, tenant, self.table.quota_of(tenant))
        )
        if tile is _UNCHANGED:
            return tile
        if tile.split or tile.fixed is None or not tile.conjuncts.issuperset(split.replaced):
            return None
        numbers = map(split.tile.literals.__getitem__, tile.fixed)
        return tile._replace(split=split, fixed=[n for n in numbers if n is not None])

    def _undivided(self, statement: Statement) -> _Compiled:
        tenant = self.query.principal.tenant
        quota = self.table.quota_of(tenant)
        with self.planner.lock(self.query, self.is_cancelled):
            # Another thread may have compiled the statement while this one waited.
            if known := self._known(statement.fingerprint):
                return known
            if not statement.satisfies(_may_change, tenant, quota):
                return self._cached(statement, _UNCHANGED)
            parsed = statement.parsed(tenant, quota)
            return self._cached(statement, self._from_tree(parsed, statement.fingerprint.literals))

    def _from_tree(self, parsed: ParsedQuery, values: Values) -> _Compiled:
        query, tables = self.query, tuple(folded(one.table) for one in parsed.tables)
        routes = _routes(tables, query.principal.tenant, self.table)
        try:
            template = clock_template(
                parsed, values, self.zones.for_statement(), routes, ordinary_ticks,
                has_definitions=query.is_rewritten,
            )  # fmt: skip
        except RulesUnavailable:  # A later statement tries again.
            return _Compiled(clock_template(parsed, values), tables, {}, fixed=None)
        merge = partial(_merged, query, self.table)
        simpler = simplification(
            parsed, len(values), routes, merge, has_definitions=query.is_rewritten
        )
        # Pulling up a subquery changes the meaning of the names in a filter.
        may_merge = simpler and compared_outputs(parsed)
        conjuncts = frozenset[int]() if may_merge else conjunct_literals(parsed)
        return _Compiled(template, tables, _types(routes), simpler, parsed.fixed, conjuncts)

    def _known(self, statement: Fingerprint) -> _Compiled | None:
        cache = self.planner.caches[self.query.principal.tenant]
        return self.if_current(cache.get(_Compiled, self.query.is_rewritten, statement))

    def _cached(self, statement: Statement, new: _Compiled) -> _Compiled:
        if new.fixed is not None:
            size = 4 * len(statement.text) + 8192 * (len(new.template.times) + bool(new.simpler))
            cache = self.planner.caches[self.query.principal.tenant]
            cache.put(new, self.query.is_rewritten, statement.fingerprint, new.fixed, size)
        return new


def _may_change(parsed: ParsedQuery) -> bool:
    return may_have_constants(parsed) or may_simplify(parsed)


def _merged(query: Query, table: RoutingTable, parsed: ParsedQuery) -> Names | None:
    tenant = query.principal.tenant
    names = bound(parsed, resolve(parsed, tenant, table), has_definitions=query.is_rewritten)
    merged = pulled_up(names, tenant, table.quota_of(tenant), table)
    return None if merged is names else merged


def _routes(tables: Sequence[str], tenant: TenantId, table: RoutingTable) -> list[DatasetRoute]:
    routes = [*filter(None, map(table.routes_of(tenant).by_name.get, tables))]
    return routes if len(routes) == len(tables) else []


def _types(routes: Iterable[DatasetRoute]) -> dict[DatasetId, _Columns]:
    return {route.dataset_id: route.derive(_columns) for route in routes}


def _columns(route: DatasetRoute) -> _Columns:
    return [
        (
            one.name,
            without_enums(one.type),
            ticks := ordinary_ticks(route, index),
            stored_functions(route, one.name) if ticks else frozenset(),
        )
        for index, one in enumerate(route.columns)
    ]


def ordinary_ticks(route: DatasetRoute, column: int, function: exp.Expr | None = None) -> int:
    """Return the ticks per second of a time column if it has only `ORDINARY_TIMES`, and else 0.

    Return 0 if a rollup stores `function` instead of the column. Such a rollup can serve a
    condition on that expression, but not a range of the column.
    """
    own = route.columns[column]
    ticks = SECOND if Type.of(own.type).is_time else unix_ticks(route, column)
    if not ticks or (function is not None and is_stored(route, own, function)):
        return 0
    if (bounds := value_range(route, column, range(len(route.shards)))) is None:
        return 0
    return ticks if all(x in ORDINARY_TIMES for x in in_microseconds(route, column, *bounds)) else 0


def _check(
    assumed: Mapping[DatasetId, _Columns],
    verify: ColumnCheck | None,
    routes: Sequence[DatasetRoute],
) -> None:
    if any(assumed.get(dataset, types) != types for dataset, types in _types(routes).items()):
        raise StaleEpoch.of_columns()
    if verify is not None:
        verify(routes)


def _may_read_column(compiled: _Compiled, tenant: TenantId, table: RoutingTable) -> bool:
    """Return whether a word such as `current_date` might refer to a column, not the clock."""
    for name in compiled.tables:
        key: DatasetId | None = DatasetId(tenant, name)
        if key not in table.declared:
            key = next((k for k in table.declared.of(tenant) if folded(k.name) == name), None)
        route = key and (table.datasets.get(key) or table.fallbacks.get(key))
        if not route or may_be_column(compiled.template.words, route.columns):
            return True
    return False

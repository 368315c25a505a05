"""Replaces calls such as `now()` with constants, after views and policies are expanded."""

from __future__ import annotations

import datetime as dt
import math
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from accel_dask.errors import QueryCancelled, QueryError, StaleEpoch
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.prune.bounds import value_range
from accel_dask.query_planner.rollup.stored import may_compute
from accel_dask.sql.bind.resolve import bound, resolve
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.rewrites.clock import (
    ClockTemplate,
    clock_template,
    may_be_column,
    may_have_constants,
)
from accel_dask.sql.rewrites.monotonic import ORDINARY_TIMES
from accel_dask.sql.rewrites.pull_up import pulled_up
from accel_dask.sql.rewrites.simplify import Simplification, simplification
from accel_dask.sql.tree import ParsedQuery
from accel_dask.sql.types import Type, without_enums
from flightsql_gateway.pipeline.local import explained
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import ColumnCheck, Query
from flightsql_gateway.pipeline.translation.zone_rules import DuckDbZones, RulesUnavailable
from flightsql_gateway.routing.pins import seen_by

_NEVER: Final = dt.datetime.min  # noqa: DTZ901 - no statement reads it
_Columns = list[tuple[str, str, bool]]
"""The name and type of each column, and whether it is a time column that `is_ordinary`."""


def utc_now() -> dt.datetime:
    """Return the current time in UTC, without a time zone."""
    return dt.datetime.now(dt.UTC).replace(tzinfo=None)


class Clock:
    """The clock of one tenant's statements. Thread-safe.

    A statement can take any time between its arrival and its execution. Statements that have
    arrived together therefore get the same time, so that they can share a scan or a result.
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
    statement = query.statement(explained(query.sql))
    if not may_have_constants(statement.fingerprint):
        return query
    tenant, values = query.principal.tenant, statement.fingerprint.literals
    try:
        table, _ = seen_by(planner.routing.current(), tenant, query.options.pins, query.transaction)
        compiled = _compiled(query, statement, table, planner, zones, is_cancelled)
    except QueryCancelled:
        raise
    except QueryError:
        return query  # A later stage reports the error.
    parsed = partial(statement.parsed, tenant, table.quota_of(tenant))
    check = partial(_check, compiled.types, query.verify)
    if compiled.simpler is not None and (simpler := compiled.simpler.fill(values)):
        compose, merge = compiled.simpler.composed, partial(_merged, query, table)
        source = Statement(simpler, lambda: compose(parsed(), values, merge))
        query = query.with_statement(statement, source, verify=check)
        return with_clock(query, planner, clock, zones, is_cancelled)
    if compiled.template.words and _may_read_column(compiled, tenant, table):
        return query
    now = query.now or (clock.read(query.arrived_at) if compiled.template.reads_clock else _NEVER)
    # If the translator or a batch has read the clock, the calls must agree with it at any cost.
    filled = (
        (one, one.fill(values, now))
        for one in compiled.template.alternatives()
        if one.is_reusable or query.now
    )
    template, sql = next((pair for pair in filled if pair[1]), (compiled.template, None))
    if sql is None:
        return query
    return query.with_statement(
        statement,
        Statement(sql, lambda: template.composed(parsed(), values, now)),
        reads_clock=query.reads_clock or template.reads_clock,
        verify=check if template.uses_types else query.verify,
    )


def _compiled(
    query: Query,
    statement: Statement,
    table: RoutingTable,
    planner: Planner,
    zones: DuckDbZones,
    is_cancelled: Callable[[], bool],
) -> _Compiled:
    tenant, fingerprint = query.principal.tenant, statement.fingerprint
    cache = planner.caches[tenant]
    known = cache.get(_Compiled, query.is_rewritten, fingerprint)
    if known is not None and known.types == _types(_routes(known.tables, tenant, table)):
        return known
    parsed = planner.statement(query, is_cancelled, statement)
    tables = tuple(folded(one.table) for one in parsed.tables)
    routes, size = _routes(tables, tenant, table), 4 * len(statement.text)
    try:
        template = clock_template(
            parsed, fingerprint.literals, zones.for_statement(), routes, is_ordinary,
            has_definitions=query.is_rewritten,
        )  # fmt: skip
    except RulesUnavailable:  # This template is not cached, so that a later statement tries again.
        return _Compiled(clock_template(parsed, fingerprint.literals), tables, {})
    merge, literals = partial(_merged, query, table), len(fingerprint.literals)
    simpler = simplification(parsed, literals, routes, merge, has_definitions=query.is_rewritten)
    compiled = _Compiled(template, tables, _types(routes), simpler)
    size += 8192 * (len(template.times) + bool(simpler))
    cache.put(compiled, query.is_rewritten, fingerprint, parsed.fixed, size)
    return compiled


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
        (one.name, without_enums(one.type), Type.of(one.type).is_time and is_ordinary(route, index))
        for index, one in enumerate(route.columns)
    ]


def is_ordinary(route: DatasetRoute, column: int) -> bool:
    """Return whether statistics show that a time column has only `ORDINARY_TIMES`.

    Return False if a rollup has a dimension that is computed from the column, because such a rollup
    can serve a condition on that expression, but not a range of the column.
    """
    if may_compute(route, [route.columns[column].name]):
        return False
    bounds = value_range(route, column, range(len(route.shards)))
    return bounds is not None and all(at in ORDINARY_TIMES for at in bounds)


def _check(
    assumed: Mapping[DatasetId, _Columns],
    verify: ColumnCheck | None,
    routes: Sequence[DatasetRoute],
) -> None:
    if any(assumed.get(dataset, types) != types for dataset, types in _types(routes).items()):
        raise StaleEpoch("The columns of a table have just changed. Run the query again.")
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

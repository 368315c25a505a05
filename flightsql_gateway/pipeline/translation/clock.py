"""Replaces calls such as `now()` with constants, after views and policies are expanded."""

from __future__ import annotations

import datetime as dt
import math
import threading
import time
from collections.abc import Callable

from accel_dask.errors import QueryCancelled, QueryError
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import RoutingTable
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.rewrites.clock import (
    CLOCK_STEMS,
    ClockTemplate,
    clock_template,
    may_be_column,
)
from flightsql_gateway.pipeline.local import explained
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query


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
        self._latest = -math.inf, dt.datetime.min  # noqa: DTZ901 - never returned
        """The latest result of `now`, after a Unix time just before it was called."""

    def read(self, arrived_at: float) -> dt.datetime:
        """Return the latest reading, or a new one if it precedes the Unix time `arrived_at`."""
        with self._lock:
            present = time.time()
            if not arrived_at <= self._latest[0] <= present:
                self._latest = present, self._now()
            return self._latest[1]


def with_clock(
    query: Query, planner: Planner, clock: Clock, is_cancelled: Callable[[], bool]
) -> Query:
    """Return `query` with calls such as `now()` replaced by constants.

    If the calls cannot be replaced, return `query` unchanged. The executor then reads the clock,
    and the result is not cached.
    """
    if query.constants is not None or query.catalog:
        return query
    statement = query.statement(explained(query.sql))
    fingerprint = statement.fingerprint
    if not fingerprint.mentions(CLOCK_STEMS):
        return query
    tenant = query.principal.tenant
    cache = planner.caches[tenant]
    try:
        if (template := cache.get(ClockTemplate, (), fingerprint)) is None:
            parsed = planner.statement(query, is_cancelled, statement)
            template = clock_template(parsed, fingerprint.literals)
            size = 4 * len(statement.text) + 4096 * len(template.times)
            cache.put(template, (), fingerprint, parsed.fixed, size)
    except QueryCancelled:
        raise
    except QueryError:
        return query  # A later stage reports the error.
    # If the translator or a batch has read the clock, the calls must agree with it at any cost.
    if not (template.is_reusable or query.now) or (
        template.words and _may_read_column(template, tenant, planner.routing.current())
    ):
        return query
    now = query.now or clock.read(query.arrived_at)
    sql = template.fill(fingerprint.literals, now)
    if sql is None:
        return query

    def composed() -> str:
        quota = planner.routing.current().quota_of(tenant)
        return template.composed(statement.parsed(tenant, quota), fingerprint.literals, now)

    return query.with_statement(statement, Statement(sql, composed), reads_clock=True)


def _may_read_column(template: ClockTemplate, tenant: TenantId, table: RoutingTable) -> bool:
    """Return whether a word such as `current_date` might refer to a column, not the clock."""
    for name in template.tables:
        key: DatasetId | None = DatasetId(tenant, name)
        if key not in table.declared:
            key = next((k for k in table.declared.of(tenant) if folded(k.name) == name), None)
        route = key and (table.datasets.get(key) or table.fallbacks.get(key))
        if not route or may_be_column(template.words, route.columns):
            return True
    return False

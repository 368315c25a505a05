"""Replaces calls such as `now()` with constants, after views and policies are expanded."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable

from msgspec import structs

from accel_dask.errors import QueryCancelled, QueryError
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import RoutingTable
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.rewrites.clock import (
    ClockTemplate,
    clock_template,
    may_be_column,
    may_read_clock,
)
from flightsql_gateway.pipeline.local import explained
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query


def utc_now() -> dt.datetime:
    """Return the current time in UTC, without a time zone."""
    return dt.datetime.now(dt.UTC).replace(tzinfo=None)


def with_clock(
    query: Query, planner: Planner, now: Callable[[], dt.datetime], is_cancelled: Callable[[], bool]
) -> Query:
    """Return `query` with calls such as `now()` replaced by constants.

    If the calls cannot be replaced, return `query` unchanged. The executor then reads the clock,
    and the result is not cached.
    """
    if query.constants is not None or query.catalog or not may_read_clock(query.sql):
        return query
    tenant = query.principal.tenant
    cache = planner.caches[tenant]
    try:
        statement = explained(query.sql) or query.sql
        fingerprint = DUCKDB.fingerprint(statement)
        if (template := cache.get(ClockTemplate, (), fingerprint)) is None:
            parsed = planner.statement(structs.replace(query, sql=statement), is_cancelled)
            template = clock_template(parsed, fingerprint.literals)
            size = 4 * len(statement) + 4096 * len(template.times)
            cache.put(template, (), fingerprint, parsed.fixed, size)
    except QueryCancelled:
        raise
    except QueryError:
        return query  # A later stage reports the error.
    # If the translator has read the clock, the other calls must agree with it at any cost.
    if not (template.is_reusable or query.now) or (
        template.words and _may_read_column(template, tenant, planner.routing.current())
    ):
        return query
    sql = template.fill(fingerprint.literals, query.now or now())
    if sql is None:
        return query
    return structs.replace(query, sql=query.sql.removesuffix(statement) + sql, reads_clock=True)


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

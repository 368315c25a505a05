"""Decides whether a query is sent to a fallback engine. This module performs no I/O."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from accel_dask.errors import AccelError
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackReason
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import FallbackRoute, RoutingTable
from accel_dask.sql.bind.resolve import own_name
from accel_dask.sql.tree import ParsedQuery, TableReference
from flightsql_gateway.pipeline.fallback.reasons import reason_of
from flightsql_gateway.pipeline.requests.query import Query


@dataclass(frozen=True, slots=True)
class FallbackRequest:
    """A query that must run on a fallback engine because of its datasets' policies."""

    query: Query
    statement: ParsedQuery
    """The parsed and validated statement. The SQL for the fallback engine is generated from it."""
    reason: FallbackReason
    error: AccelError | None
    """The error from the attempt to run the query in memory.

    None if the policy sends the query directly to the fallback engine.
    """


def fallback_request(
    query: Query,
    table: RoutingTable,
    error: AccelError | None,
    statement_of: Callable[[Query], ParsedQuery],
) -> FallbackRequest | None:
    """Return the request to send to a fallback engine, or None if the query does not fall back.

    If `error` is None, the query has not been tried in memory yet. It then falls back if any of its
    datasets has the policy ALWAYS. Otherwise, the query has failed in memory. It then falls back
    only if all of its datasets allow a fallback for `error`.

    The function `statement_of` parses the query. It is called only if the decision depends on the
    query's tables.

    Raises:
        QueryError: If `error` is None and the gate rejects the statement.
    """
    tenant = query.principal.tenant
    if error is None:
        reason = FallbackReason.POLICY if tenant in table.always_fallback_tenants else None
    else:
        reason = reason_of(error) if table.fallbacks else None
    # A query with pinned epochs cannot fall back, because a fallback engine ignores the pins.
    if reason is None or query.options.pins:
        return None
    try:
        statement = statement_of(query)
    except AccelError:
        if error is None:
            raise
        return None  # The caller reports `error`.
    specs = [route.spec for route in fallback_routes(statement, tenant, table)]
    if error is None:
        is_allowed = any(spec.policy is FallbackPolicy.ALWAYS for spec in specs)
    else:
        is_allowed = bool(specs) and all(spec.allows(reason) for spec in specs)
    return FallbackRequest(query, statement, reason, error) if is_allowed else None


def fallback_routes(
    statement: ParsedQuery, tenant: TenantId, table: RoutingTable
) -> list[FallbackRoute]:
    """Return the fallback route of each table in the statement.

    Return an empty list if any of the tables has no fallback engine.
    """
    routes = [_route_of(reference, tenant, table) for reference in statement.tables]
    known = [route for route in routes if route is not None]
    return known if len(known) == len(routes) else []


def _route_of(
    reference: TableReference, tenant: TenantId, table: RoutingTable
) -> FallbackRoute | None:
    name = own_name(reference, tenant)
    if name is None or table.alike.get((tenant, name)):
        return None
    own = (key for key in table.fallbacks.of(tenant) if folded(key.name) == name)
    key = next(own, None)
    return table.fallbacks[key] if key is not None else None

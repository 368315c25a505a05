"""Applies the time zone of a Flight SQL session to its statements; see `session_zone`."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import NamedTuple

import pyarrow as pa

from accel_dask.errors import StaleEpoch, UnknownTable
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql import types
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.rewrites.session_zone import (
    Routes,
    ZoneTemplate,
    in_zone,
    moments,
    not_in_zone,
    zone_template,
)
from flightsql_gateway.pipeline.catalog.tables import visible_routes
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.request import TranslationContext


class _Compiled(NamedTuple):
    template: ZoneTemplate
    routes: Routes
    """The tables that the template was compiled for."""


def check_catalog_query(query: Query, zone: str, *, is_dependent: bool) -> None:
    """Reject a catalog query that could have another result in `zone`. It has no tree to rewrite.

    `is_dependent` is the front end's `Translation.depends_on_zone`.
    """
    if is_dependent or types.TIMESTAMPTZ in _parameter_kinds(query.parameters):
        raise not_in_zone("A catalog query that involves timestamps or time zone settings", zone)


def with_zone(
    query: Query,
    zone: str,
    planner: Planner,
    context: TranslationContext,
    is_cancelled: Callable[[], bool],
) -> Query:
    """Rewrite `query` so that it behaves as if it ran in the time zone `zone`.

    The rewritten query runs in UTC, like every other query.

    Raises:
        QueryError: If the statement is invalid or cannot be rewritten.
    """
    parameters = _parameter_kinds(query.parameters)
    tenant, statement = query.principal.tenant, query.explained().statement()
    cache, fingerprint = planner.caches[tenant], statement.fingerprint
    inputs = zone, query.principal.roles, moments(fingerprint.literals), *parameters
    known = cache.get(_Compiled, inputs, fingerprint)
    if known is None or _has_changed(known.routes, context):
        parsed = planner.statement(query, is_cancelled, statement)
        found = _routes(sorted({table.table for table in parsed.tables}), context)
        with context.compile_lock:
            known = _Compiled(zone_template(parsed, zone, found, parameters), found)
        size = 4 * len(statement.text) + 8 * sum(len(one.columns) for one in found.values())
        cache.put(known, inputs, fingerprint, known.template.fixed, size)
    template, routes = known
    tree = partial(statement.parsed, tenant, planner.routing.current().quota_of(tenant))
    source = Statement(
        template.sql.fill(fingerprint.literals), lambda: in_zone(tree(), zone, routes, parameters)
    )

    def verify(_routes: object) -> None:
        if _has_changed(routes, context):
            raise StaleEpoch.of_columns()

    return query.with_statement(statement, source, verify=verify)


def _has_changed(routes: Routes, context: TranslationContext) -> bool:
    """Return whether the name or type of a visible column differs from that in `routes`."""
    return any(
        [(c.name, c.type) for c in now.columns] != [(c.name, c.type) for c in routes[name].columns]
        for name, now in _routes(routes, context).items()
        if now.columns is not routes[name].columns
    )


def _routes(names: Collection[str], context: TranslationContext) -> Routes:
    """Return the named tables, with the columns that the user can see."""
    tenant = context.principal.tenant
    routes = {folded(one.dataset_id.name): one for one in visible_routes(context.routing(), tenant)}
    for name in names:
        if folded(name) not in routes:
            context.check_dataset(name)
            raise UnknownTable(f"Tenant {tenant} has no table {name[:64]!r}.")
    return {name: routes[folded(name)].derive(DatasetRoute.schema_only) for name in names}


def _parameter_kinds(parameters: bytes) -> list[types.Type]:
    return list(map(_kind, pa.ipc.open_stream(parameters).schema.types)) if parameters else []


def _kind(kind: pa.DataType) -> types.Type:
    if pa.types.is_timestamp(kind) and kind.tz:
        return types.TIMESTAMPTZ
    if pa.types.is_timestamp(kind):
        return types.TIMESTAMP
    if pa.types.is_date(kind):
        return types.DATE
    if pa.types.is_null(kind):
        return types.NULL
    return types.UNKNOWN if "tz=" in str(kind) else types.Type("", types.Kind.OTHER)

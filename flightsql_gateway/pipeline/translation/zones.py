"""Applies the time zone of a Flight SQL session to its statements; see `session_zone`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import pyarrow as pa

from accel_dask.errors import StaleEpoch, UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.sql import types
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.rewrites.session_zone import (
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
    tables: list[str]
    columns: list[Column]
    """The visible columns of `tables` that the template was compiled for."""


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
    if known is None or known.columns != _columns(known.tables, context):
        parsed = planner.statement(query, is_cancelled, statement)
        names = sorted({table.table for table in parsed.tables})
        columns = _columns(names, context)
        with context.compile_lock:
            known = _Compiled(zone_template(parsed, zone, columns, parameters), names, columns)
        size = 4 * len(statement.text) + 8 * len(columns)
        cache.put(known, inputs, fingerprint, known.template.fixed, size)
    template, names, columns = known
    tree = partial(statement.parsed, tenant, planner.routing.current().quota_of(tenant))
    source = Statement(
        template.sql.fill(fingerprint.literals), lambda: in_zone(tree(), zone, columns, parameters)
    )

    def verify(_routes: object) -> None:
        if [(c.name, c.type) for c in _columns(names, context)] != [
            (c.name, c.type) for c in columns
        ]:
            raise StaleEpoch.of_columns()

    return query.with_statement(statement, source, verify=verify)


def _columns(names: list[str], context: TranslationContext) -> list[Column]:
    """Return the columns that the user can see in the named tables."""
    tenant = context.principal.tenant
    routes = {folded(one.dataset_id.name): one for one in visible_routes(context.routing(), tenant)}
    for name in names:
        if folded(name) not in routes:
            context.check_dataset(name)
            raise UnknownTable(f"Tenant {tenant} has no table {name[:64]!r}.")
    return [column for name in names for column in routes[folded(name)].columns]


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

"""Converts a request into a query in DuckDB's SQL."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

from accel_dask.model.names import quoted
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.sql.frontends.as_of import Pins, split_as_of
from accel_dask.sql.frontends.duckdb.statement import Statement
from flightsql_gateway.pipeline.authorization import AuthorizationStage
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.compile_locks import Compilation, CompileLocks
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.request import Request, TranslationContext, Translators
from flightsql_gateway.pipeline.translation.clock import Clock, utc_now
from flightsql_gateway.pipeline.translation.values import with_values
from flightsql_gateway.pipeline.translation.zone_rules import DuckDbZones
from flightsql_gateway.pipeline.translation.zones import check_catalog_query, with_zone
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.routing.pins import check_names
from flightsql_gateway.routing.transactions import Transaction
from flightsql_gateway.tenant_state import TenantLocal, TenantStates


class TranslationStage:
    """Translates the requests of all tenants. Thread-safe."""

    def __init__(
        self,
        routing: RoutingCache,
        planner: Planner,
        access: AuthorizationStage,
        compile_locks: CompileLocks,
        tenants: TenantStates,
    ) -> None:
        self._translators = TenantLocal(tenants, lambda tenant: Translators(planner.caches[tenant]))
        self.now = utc_now
        """The clock that statements read."""
        self.clocks = TenantLocal(tenants, lambda _: Clock(lambda: self.now()))  # noqa: PLW0108 - `now` can be replaced
        self.zones = DuckDbZones()
        self._routing = routing
        self._planner = planner
        self._access = access
        self._compile_locks = compile_locks

    def translate[D](
        self, request: Request[D], is_cancelled: Callable[[], bool], started: float
    ) -> tuple[Query, D]:
        """Translate `request`, which arrived at the monotonic time `started`, to DuckDB's SQL.

        Return two values: the query, and a description of its result columns in the client's
        dialect.

        Raises:
            AccelError: If the statement is invalid or not supported.
        """
        principal, options = request.principal, request.options
        text, pins = split_as_of(request.text)
        if pins:
            visible = self._access.visible(principal, self._routing.current())
            check_names(visible, principal.tenant, pins)
        if pins or options.pins:
            pins = self._access.own_pins(principal, self._routing.current(), (*options.pins, *pins))
            options = replace(options, pins=pins)
            self._routing.catch_up(principal.tenant, pins)
        compilation = Compilation()
        context = self.context(
            principal, options.pins, request.transaction, is_cancelled, len(text), compilation
        )
        now = self.now()
        translation = request.dialect.translate(text, context._replace(now=lambda: now))
        source = Statement(translation.sql)
        query = Query(
            sql=f"{translation.explain} {source.text}" if translation.explain else source.text,
            source=source,
            compilation=compilation,
            explain=translation.explain,
            principal=principal,
            parameters=request.parameters,
            parameter_count=request.parameter_count,
            options=options,
            transaction=request.transaction,
            catalog=translation.catalog,
            system_tables=translation.system_tables,
            constants=translation.constants,
            verify=translation.verify,
            reads_clock=translation.reads_clock,
            now=now if translation.reads_clock else None,
            text=request.text,
            dialect=request.dialect.name,
            translate_ms=(time.monotonic() - started) * 1000,
        )
        if query.parameters:
            query = with_values(query, self._planner, is_cancelled)
        if request.time_zone != "UTC" and query.catalog is not None:
            check_catalog_query(query, request.time_zone, is_dependent=translation.depends_on_zone)
        elif request.time_zone != "UTC":
            query = with_zone(query, request.time_zone, self._planner, context, is_cancelled)
        return query, translation.description

    def context(
        self,
        principal: Principal,
        pins: Pins,
        transaction: Transaction | None,
        is_cancelled: Callable[[], bool],
        length: int,
        compilation: Compilation | None = None,
    ) -> TranslationContext:
        """Return the context for parsing or translating a statement of `length` characters."""
        tenant = principal.tenant

        def routing() -> RoutingTable:
            return self._access.visible(principal, self._routing.current(), pins, transaction)

        def check_dataset(name: str) -> None:
            query = Query(sql=f"FROM {quoted(name)}", principal=principal)
            query = self._access.authorize(query, self._routing.current(), is_cancelled)
            self._planner.check(query, is_cancelled)

        compile_lock = self._compile_locks.of(
            tenant, is_cancelled, length, principal.user, compilation
        )
        return TranslationContext(
            principal, routing, check_dataset, self._translators[tenant], compile_lock, self.now
        )

"""Assembles a gateway from its components, starts it and shuts it down."""

from __future__ import annotations

import importlib
import logging
import threading
import time
from typing import Final

from accel_dask.config import GatewaySettings, WebSettings
from accel_dask.errors import StoreError
from accel_dask.metastore.base import StateStore
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import Tenant
from accel_dask.query_planner.pipeline import warm_up
from accel_dask.sql_text.cache import CacheBudget
from accel_dask.system.access import read_token
from flightsql_gateway.authentication.authenticator import Authenticator
from flightsql_gateway.membership.dead_gateways import forget_dead_gateways
from flightsql_gateway.membership.registration import Registration
from flightsql_gateway.observability.load_statistics import LoadStatistics
from flightsql_gateway.observability.metrics import Metrics
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import Receipt, Receipts
from flightsql_gateway.pipeline.admission.slot_shares import Shares
from flightsql_gateway.pipeline.admission.slots import AdmissionController
from flightsql_gateway.pipeline.catalog.processes import Catalogs
from flightsql_gateway.pipeline.collectors import (
    FallbackCollector,
    ResultCacheCollector,
    SlotCollector,
    UpkeepCollector,
)
from flightsql_gateway.pipeline.execution.clients import ExecutorClients
from flightsql_gateway.pipeline.execution.execute import Execution
from flightsql_gateway.pipeline.fallback.governor import Fallback
from flightsql_gateway.pipeline.pipeline import Pipeline, PipelineParts
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.flight_sql import server as flight_sql
from flightsql_gateway.protocols.tcp.listener import Endpoint, Listener
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.tenant_state import TenantStates

log = logging.getLogger(__name__)

DRAIN_SECONDS: Final = 10.0
_SHARES_SECONDS: Final = 5.0
"""How long a gateway waits at startup for its share of each tenant's concurrency limit."""


class GatewayApp:
    """A gateway that serves Flight SQL and, if enabled, the PostgreSQL and MySQL protocols.

    All protocols share one routing table, authenticator, query pipeline and registration.
    """

    def __init__(
        self, settings: GatewaySettings, store: StateStore, web: WebSettings | None = None
    ) -> None:
        self._settings = settings
        self._web = web or WebSettings()
        self._store = store
        self._tenants = tenants = TenantStates()
        self._observations = Observations((self._observe,), tenants)
        self._receipts = Receipts(self._observations.flush, tenants)
        self._statistics = LoadStatistics(
            self._observations.running, tenants, self._observations.flush, self._cache_usage
        )
        self._shares = Shares(store)
        self._admission = AdmissionController(
            settings.concurrency, self._shares.limit, self._shares.wake
        )
        self._fallback = Fallback(tenants)
        collectors = SlotCollector(self._admission), FallbackCollector(self._fallback)
        self._metrics = Metrics(collectors, self._observations.flush, tenants)
        self._watch = CancelMonitor(self._observations.flush)
        self._catalogs = Catalogs()
        self._clients = ExecutorClients()
        self._registration: Registration | None = None
        self._view = ClusterView(0, {})
        self._deleted: dict[TenantId, float] = {}
        """The time at which each tenant was deleted, in Unix seconds.

        An entry is removed once the tenant has no more running queries.
        """
        self.routing: Final = RoutingCache(
            store,
            frozen_serving_seconds=settings.frozen_serving_seconds,
            lease_seconds=settings.lease_seconds,
            on_applied=self._applied,
            on_deferral_end=self._report_now,
        )
        self._execution = Execution(
            self.routing, self._clients, self._shares.store_unreachable, settings.retry_seconds
        )
        budget = CacheBudget(settings.cache_entries_per_tenant, settings.cache_bytes_per_tenant)
        self.pipeline: Final = Pipeline(
            PipelineParts(
                routing=self.routing,
                admission=self._admission,
                execution=self._execution,
                fallback=self._fallback,
                catalogs=self._catalogs,
                monitor=self._watch,
                observations=self._observations,
                tenants=tenants,
                cache_budget=budget,
                caches_results=settings.result_cache,
                compile_share=settings.compile_cpu_percent / 100,
                warm_seconds=settings.warm_seconds,
                verify_share=settings.verify_cpu_percent / 100,
            )
        )
        self._metrics.registry.register(ResultCacheCollector(self.pipeline.results))
        self.routing.preparation = self.pipeline.warmer
        self._metrics.registry.register(
            UpkeepCollector(self.pipeline.warmer, self.pipeline.verifier)
        )
        self._authenticator = Authenticator(self.routing, settings.token_seconds, tenants=tenants)
        self._flight: flight_sql.FlightSqlServer | None = None
        self._listener: Listener | None = None
        self.urls: Final[dict[WireProtocol, str]] = {}
        """The URL of each enabled protocol, Flight SQL first. Set by `start`."""

    def start(self, store_timeout_seconds: float = 30.0) -> str:
        """Start the gateway and return its Flight SQL URL.

        This loads the routing table, opens the ports and registers the gateway in the metastore.

        The caller must call `close`, even if this method raises.

        Raises:
            StoreUnavailable: If the metastore does not respond in time.
            ConfigError: If a port cannot be bound, a certificate cannot be read, or an enabled
                protocol needs a package that is not installed.
        """
        parts = GatewayParts(
            settings=self._settings,
            authenticator=self._authenticator,
            pipeline=self.pipeline,
            routing=self.routing,
            receipts=self._receipts,
        )
        endpoints = _tcp_endpoints(parts)
        warm_up()
        self.routing.start(store_timeout_seconds)
        try:
            forget_dead_gateways(self._store, self.routing.view)
        except StoreError as error:
            log.warning(
                "Cannot free the slots of killed gateways before their leases expire: %s", error
            )
        if endpoints:
            self._listener = Listener(parts, endpoints)
        self._flight = flight_sql.serve(parts)
        self.urls[WireProtocol.FLIGHT_SQL] = self._flight.url
        self.urls.update(self._listener.urls if self._listener else {})
        if self._settings.metrics_port:
            token = read_token(self._web.token_file)
            self._metrics.serve(self._settings.metrics_port, self._settings.host, token)
        self._registration = Registration(
            self._store,
            self._statistics,
            self._admission,
            self._shares,
            self._fallback,
            self.pipeline.transactions,
            heat=self._observations.heat,
            needs=self._observations.needs,
            urls=self.urls,
            lease_seconds=self._settings.lease_seconds,
            routing=self.routing,
            mismatches=self.pipeline.verifier.mismatches,
        )
        self._registration.applied(self.routing.view)
        self._registration.start()
        self._shares.serve(self._registration.gateway, self._admission)
        self._shares.start(_SHARES_SECONDS)
        self.pipeline.verifier.start()
        log.info("%s is listening on %s", self._registration.gateway, ", ".join(self.urls.values()))
        return self._flight.url

    def _cache_usage(self, tenant: TenantId) -> tuple[int, int, int]:
        return self.pipeline.results.usage(tenant)

    def _applied(self, view: ClusterView) -> None:
        if self._registration is not None:
            self._registration.applied(view)
        self._shares.applied(view)
        self._forget_deleted(view)

    def _report_now(self) -> None:
        if self._registration is not None:
            self._registration.report_now()

    def _forget_deleted(self, view: ClusterView) -> None:
        """Discard the state of each deleted tenant, even if a new tenant has reused its name."""
        for _, was, now in view.changes_since(self._view, Tenant):
            if was is not None and (now is None or now.create_revision != was.create_revision):
                self._deleted[was.record.tenant] = time.time()
                self._observations.flush()
                self._tenants.discard(was.record.tenant)
        self._view = view
        for tenant in tuple(self._deleted):
            if self._admission.forget(tenant):
                self._observations.flush()
                del self._deleted[tenant]
                if view.tenant(tenant) is None:  # The last queries may have recreated state.
                    self._tenants.discard(tenant)

    def _observe(self, principal: Principal, receipt: Receipt) -> None:
        deleted_at = self._deleted.get(principal.tenant)
        is_of_predecessor = deleted_at is not None and receipt.started_at_ms <= deleted_at * 1000
        if is_of_predecessor or self._view.tenant(principal.tenant) is None:
            return  # The tenant was deleted during the query.
        self._receipts.add(principal.tenant, receipt)
        self._statistics.add(receipt)
        self._metrics.observe(principal, receipt)

    def close(self, drain_seconds: float = DRAIN_SECONDS) -> bool:
        """Stop accepting requests, wait for running requests, and deregister.

        Return False if requests are still running after `drain_seconds`. The caller should then
        exit the process.
        """
        is_drained = self._drain(drain_seconds)
        self.pipeline.verifier.close()
        self._shares.close()
        if self._registration is not None:
            self._registration.close()
        self.routing.close()
        self._watch.close()
        self._fallback.close()
        self._catalogs.close()
        self._clients.close()
        return is_drained

    def _drain(self, seconds: float) -> bool:
        """Shut down all protocols concurrently, and return whether they finished in time."""
        deadline = time.monotonic() + seconds
        threads = [
            threading.Thread(target=server.shutdown, name="drain", daemon=True)  # Has no timeout.
            for server in (self._flight, self._listener)
            if server is not None
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(max(deadline - time.monotonic(), 0))
        return not any(thread.is_alive() for thread in threads)


def _tcp_endpoints(parts: GatewayParts) -> dict[WireProtocol, Endpoint]:
    """Return the endpoints of the PostgreSQL and MySQL protocols, if they are enabled.

    A disabled protocol is not imported, because its dependencies may not be installed.
    """
    settings = parts.settings
    enabled = {WireProtocol.POSTGRES: settings.postgres, WireProtocol.MYSQL: settings.mysql}
    return {
        protocol: importlib.import_module(f"{__package__}.protocols.{protocol}.server").endpoint(
            parts
        )
        for protocol, is_enabled in enabled.items()
        if is_enabled
    }

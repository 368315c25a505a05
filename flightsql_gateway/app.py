"""Builds a gateway out of its parts, starts it and ends it. The only place that knows them all."""

from __future__ import annotations

import importlib
import logging
import threading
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
from accel_dask.system.access import read_token
from flightsql_gateway.membership.dead_gateways import forget_dead_gateways
from flightsql_gateway.membership.registration import Registration
from flightsql_gateway.observability.load_statistics import LoadFigures
from flightsql_gateway.observability.metrics import Metrics
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import Receipt, Receipts
from flightsql_gateway.pipeline.admission.slot_shares import Shares
from flightsql_gateway.pipeline.admission.slots import Admission
from flightsql_gateway.pipeline.catalog.processes import Catalogs
from flightsql_gateway.pipeline.execution.clients import ExecutorClients
from flightsql_gateway.pipeline.execution.execute import Execution
from flightsql_gateway.pipeline.fallback.governor import Fallback
from flightsql_gateway.pipeline.requests.calls import CallWatch
from flightsql_gateway.pipeline.service import QueryService
from flightsql_gateway.protocols.base import FrontEnd, GatewayParts
from flightsql_gateway.routing.cache import RoutingCache

log = logging.getLogger(__name__)

DRAIN_SECONDS: Final = 10.0
_SHARES_SECONDS: Final = 5.0
"""How long a gateway waits at its start for its shares of the tenants' concurrency."""


class GatewayApp:
    """One gateway on `store`. Serves from `start` on."""

    def __init__(
        self,
        settings: GatewaySettings,
        store: StateStore,
        web: WebSettings | None = None,
        protocol: WireProtocol = WireProtocol.FLIGHT_SQL,
    ) -> None:
        self._protocol = protocol
        self._settings = settings
        self._web = web or WebSettings()
        self._store = store
        self._observations = Observations((self._observe,))
        self._receipts = Receipts(self._observations.settle)
        self._figures = LoadFigures(self._observations.running)
        self._shares = Shares(store)
        self._admission = Admission(settings.concurrency, self._shares.limit, self._shares.wake)
        self._fallback = Fallback()
        self._metrics = Metrics(self._admission, self._fallback, self._observations.settle)
        self._watch = CallWatch(self._observations.settle)
        self._catalogs = Catalogs()
        self._clients = ExecutorClients()
        self._registration: Registration | None = None
        self._view = ClusterView(0, {})
        self._deleted: set[TenantId] = set()
        """Tenants of which something is still kept, because their queries have not ended."""
        self.routing: Final = RoutingCache(
            store,
            frozen_serving_seconds=settings.frozen_serving_seconds,
            on_applied=self._applied,
        )
        self._execution = Execution(self.routing, self._clients, self._shares.store_unreachable)
        self.service: Final = QueryService(
            self.routing,
            self._execution,
            self._watch,
            observations=self._observations,
            fallback=self._fallback,
            admission=self._admission,
            catalogs=self._catalogs,
        )
        self._server: FrontEnd | None = None

    def start(self, store_timeout_seconds: float = 30.0) -> str:
        """Follow the store, listen, register; the URL that clients use.

        Raises:
            StoreUnavailable: the store gave no listing in time.
            ConfigError: the address cannot be listened on, or a certificate not read.
        """
        warm_up()
        self.routing.start(store_timeout_seconds)
        try:
            forget_dead_gateways(self._store, self.routing.view)
        except StoreError as error:
            log.warning("slots of gateways that were killed are free later: %s", error)
        self._server = self._listen()
        url = self._server.url
        if self._settings.metrics_port:
            token = read_token(self._web.token_file)
            self._metrics.serve(self._settings.metrics_port, self._settings.host, token)
        self._registration = Registration(
            self._store,
            self._figures,
            self._admission,
            self._shares,
            self._fallback,
            self.service.transactions,
            heat=self._observations.heat,
            address=url,
            lease_seconds=self._settings.lease_seconds,
            gets_on=self.routing.gets_on,
        )
        self._registration.applied(self.routing.view)
        self._registration.start()
        self._shares.serve(self._registration.gateway, self._admission)
        self._shares.start(_SHARES_SECONDS)
        log.info("%s serves at %s", self._registration.gateway, url)
        return url

    def _listen(self) -> FrontEnd:
        # By name: a gateway loads one protocol, and needs the libraries of no other.
        module = importlib.import_module(f"flightsql_gateway.protocols.{self._protocol}.server")
        parts = GatewayParts(
            settings=self._settings,
            service=self.service,
            routing=self.routing,
            receipts=self._receipts,
        )
        server: FrontEnd = module.serve(parts)
        return server

    def _applied(self, view: ClusterView) -> None:
        if self._registration is not None:
            self._registration.applied(view)
        self._shares.applied(view)
        self._forget_deleted(view)

    def _forget_deleted(self, view: ClusterView) -> None:
        """What is kept of a tenant goes with it, also when another one has its name at once."""
        for _, was, now in view.changes_since(self._view, Tenant):
            if was is not None and (now is None or now.create_revision != was.create_revision):
                self._deleted.add(was.record.tenant)
        self._view = view
        for tenant in tuple(self._deleted):
            if not self._admission.forget(tenant):
                continue
            self._observations.settle()
            self._receipts.forget(tenant)
            self._figures.forget(tenant)
            self._metrics.forget(tenant)
            self._fallback.of(tenant).close()
            if self._server is not None:
                self._server.forget(tenant)
            self._deleted.remove(tenant)

    def _observe(self, principal: Principal, receipt: Receipt) -> None:
        if self._view.tenant(principal.tenant) is None:  # deleted meanwhile
            return
        self._receipts.add(principal.tenant, receipt)
        self._figures.add(receipt)
        self._metrics.observe(principal, receipt)

    def close(self, drain_seconds: float = DRAIN_SECONDS) -> bool:
        """Take no more calls, let those under way end, and leave. False: some were still running
        after `drain_seconds`; the caller should end the process."""
        is_drained = True
        if self._server is not None:
            # `shutdown` waits without a limit.
            drain = threading.Thread(target=self._server.shutdown, name="drain", daemon=True)
            drain.start()
            drain.join(drain_seconds)
            is_drained = not drain.is_alive()
        self._shares.close()
        if self._registration is not None:
            self._registration.close()
        self.routing.close()
        self._watch.close()
        self._fallback.close()
        self._catalogs.close()
        self._clients.close()
        return is_drained

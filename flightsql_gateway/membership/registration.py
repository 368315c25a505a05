"""The gateway's record in the metastore: its endpoints, routing revision and statistics.

The record's `applied_revision` is a guarantee to the master: every new query uses a routing table
of at least that revision. The gateway therefore records a revision only after it has switched to
that routing table. The record is written every two seconds, or every ten by an idle gateway.
It is also written immediately when an epoch is waiting to retire, when the configuration changes,
or when a probe has a new result.
"""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from accel_dask import __version__
from accel_dask.errors import AccelError, StoreError, StoreUnavailable
from accel_dask.metastore.base import Lease, StateStore
from accel_dask.metastore.heat import send_reports, send_workload
from accel_dask.metastore.records import delete_record, put_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.checks import CheckReport
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.gateway_reports import KnownGateway
from accel_dask.model.ids import DatasetId, GatewayId, Revision, WorkerId
from accel_dask.model.member import Gateway, Mismatch, TenantLoad, WireProtocol
from accel_dask.model.reachability import CONFIGURATION
from accel_dask.model.servable import unservable
from accel_dask.model.serving.move import Move
from accel_dask.model.serving.placement import Serving
from accel_dask.model.versions import PROTOCOL
from accel_dask.system.liveness import LivenessMarker
from flightsql_gateway.observability.heat import HeatCounter
from flightsql_gateway.observability.load_statistics import LoadStatistics
from flightsql_gateway.observability.query_log.log import QueryLog
from flightsql_gateway.observability.workload import WorkloadSampler
from flightsql_gateway.pipeline.admission.slot_shares import Shares
from flightsql_gateway.pipeline.admission.slots import AdmissionController
from flightsql_gateway.pipeline.fallback.governor import Fallback
from flightsql_gateway.routing.cache import RoutingCache
from flightsql_gateway.routing.paths import PathReport
from flightsql_gateway.routing.transactions import Transactions

log = logging.getLogger(__name__)

_REFRESH_SECONDS: Final = 2.0
_IDLE_SECONDS: Final = 15.0
"""A gateway is idle if there has been no query and no change in the cluster for this long."""
_IDLE_REFRESHES: Final = 5
"""The factor by which an idle gateway writes less often. Each write wakes all processes."""
_RETRY_SECONDS: Final = 1.0
_MAX_IDLE_LOADS: Final = 32
_SKEWED_MS: Final = 5000
"""The smallest offset of a host's clock that is reported to operators."""


class Registration:
    """Keeps this gateway registered in the metastore. The work runs on a background thread."""

    def __init__(  # noqa: PLR0913 - the record reports on each of these
        self,
        store: StateStore,
        statistics: LoadStatistics,
        admission: AdmissionController,
        shares: Shares,
        fallback: Fallback,
        transactions: Transactions,
        *,
        heat: HeatCounter,
        workload: WorkloadSampler,
        urls: Mapping[WireProtocol, str],
        http_port: int,
        report_token: str,
        process: int = 0,
        lease_seconds: float,
        routing: RoutingCache,
        paths: Callable[[], PathReport],
        mismatches: Callable[[], tuple[Mismatch, ...]],
        check_reports: Callable[[], tuple[CheckReport, ...]],
        query_log: QueryLog,
    ) -> None:
        """Create the registration without writing it to the metastore.

        The lease is renewed only while `routing` keeps updating. If the routing table gets stuck,
        the gateway loses its registration.
        """
        self.gateway = GatewayId(f"gateway-{secrets.token_hex(4)}")
        self._liveness = LivenessMarker(self.gateway)
        self._known = KnownGateway(
            gateway=self.gateway,
            address=urls[WireProtocol.FLIGHT_SQL],
            http_port=http_port,
            report_token=report_token,
            process=process,
            life_sign_in=self._liveness.seen_in,
            frozen_serving_seconds=routing.frozen_serving_seconds,
        )
        self._known_with: Lease | None = None
        """The lease during which `_known` was last written."""
        self._is_cut_off = routing.may_be_outdated
        self._store = store
        self._statistics = statistics
        self._admission = admission
        self._shares = shares
        self._fallback = fallback
        self._transactions = transactions
        self._heat = heat
        self._workload = workload
        self._current_routes = routing.current
        self._urls = urls
        self._lease_seconds = lease_seconds
        self._is_progressing = routing.is_progressing
        self._deferred = routing.deferred
        self._mismatches = mismatches
        self._check_reports = check_reports
        self._query_log = query_log
        self._paths = paths
        self._clock_offsets_ms = routing.clock_offsets_ms
        self._lease: Lease | None = None
        self._wake = threading.Condition()
        self._view = ClusterView(0, {})
        self._changed_at = time.monotonic()
        self._applied = Revision(0)
        self._awaited = Revision(0)
        """The latest revision whose report the master or an administrator is waiting for."""
        self._written = Revision(0)
        self._is_outdated = False
        self._is_closing = False
        self._thread = threading.Thread(target=self._run, name="registration", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def applied(self, view: ClusterView) -> None:
        """Record that the gateway now routes new queries with `view` or a later view.

        The background thread reports the view's revision to the master.
        """
        with self._wake:
            self._applied = max(self._applied, view.revision)
            self._awaited = max(self._awaited, _awaited_revision(self._view, view))
            if view.differs_from(self._view, ignoring=Gateway):
                self._changed_at = time.monotonic()
            self._view = view
            if self._awaited > self._written:
                self._wake.notify_all()

    def report_now(self) -> None:
        """Make the background thread write the record without waiting for the next refresh."""
        with self._wake:
            self._is_outdated = True
            self._wake.notify_all()

    def close(self) -> None:
        """Stop the thread and remove the record."""
        with self._wake:
            self._is_closing = True
            self._wake.notify_all()
        if self._thread.is_alive():
            self._thread.join(10)
        if self._lease is not None:
            self._remove_known()
            self._lease.close()
        self._liveness.close()

    def _remove_known(self) -> None:
        """Delete the `KnownGateway` record, so that this gateway is not reported as lost.

        The record has no lease, so it would otherwise remain after the shutdown.
        """
        try:
            if not self._is_cut_off():  # The request would only delay the shutdown.
                delete_record(self._store, self._known.path)
        except StoreError as error:
            log.warning("%s could not record its shutdown: %s", self.gateway, error)

    def _run(self) -> None:
        while not self._is_closing:
            try:
                self._write()
            except AccelError as error:
                log.warning("%s could not renew its registration: %s", self.gateway, error)
                self._pause(_RETRY_SECONDS, until=lambda: self._is_closing)
            except Exception:  # Keep the thread alive, or the gateway would appear to be lost.
                log.exception("%s could not renew its registration.", self.gateway)
                self._pause(_RETRY_SECONDS, until=lambda: self._is_closing)
            else:
                for _ in range(_IDLE_REFRESHES):
                    self._pause(_REFRESH_SECONDS, until=self._is_due)
                    if self._is_due() or not self._is_idle():
                        break

    def _is_due(self) -> bool:
        has_lost_lease = self._lease is not None and self._lease.is_lost()
        return (
            self._is_closing or self._is_outdated or self._awaited > self._written or has_lost_lease
        )

    def _is_idle(self) -> bool:
        is_settled = time.monotonic() - self._changed_at >= _IDLE_SECONDS
        return is_settled and not self._statistics.is_active(_IDLE_SECONDS)

    def _wake_up(self) -> None:
        with self._wake:
            self._wake.notify_all()

    def _pause(self, seconds: float, until: Callable[[], bool]) -> None:
        with self._wake:
            self._wake.wait_for(until, seconds)

    def _write(self) -> None:
        lease = self._lease
        if lease is None or lease.is_lost():
            if not self._is_progressing():
                raise StoreUnavailable(
                    "The routing table has stopped updating. Restart the gateway."
                )
            lease = self._lease = self._store.lease(
                self._lease_seconds, self._is_progressing, self._wake_up
            )
            self._shares.leased(lease)
        with self._wake:
            self._is_outdated = False
        record = self.record()
        put_record(self._store, record, lease.lease_id)
        with self._wake:
            self._written = record.latest_revision
        if self._known_with is not lease:  # The leader may have deleted it during an outage.
            put_record(self._store, self._known)
            self._known_with = lease
        send = partial(send_reports, self._store, self.gateway, lease_id=lease.lease_id)
        self._heat.report(time.monotonic(), send)
        self._workload.report(
            time.monotonic(),
            self._current_routes,
            partial(send_workload, self._store, self.gateway, lease_id=lease.lease_id),
        )

    def record(self) -> Gateway:
        """Return a record of the gateway's current state. This method is thread-safe."""
        with self._wake:
            applied = self._applied
        # Read the deferrals after `applied`, so that none from before that revision is missed.
        deferred = self._deferred()
        paths = self._paths()
        record = Gateway(
            gateway=self.gateway,
            version=__version__,
            protocol=PROTOCOL,
            address=self._urls[WireProtocol.FLIGHT_SQL],
            endpoints=tuple(self._urls.values()),
            applied_revision=min((applied, *deferred.values())),
            latest_revision=applied,
            deferred=tuple(sorted(deferred.items())),
            mismatches=self._mismatches(),
            check_reports=self._check_reports(),
            writes_log=self._query_log.sink is not None,
            log_problem=self._query_log.problem(),
            unreachable=paths.unreachable,
            unreached=paths.unreached,
            probed_revision=paths.probed_revision,
            skewed_clocks=tuple(
                (WorkerId(worker), round(ms / 1000))
                for worker, ms in sorted(self._clock_offsets_ms().items())
                if abs(ms) >= _SKEWED_MS
            ),
            held_epochs=self._transactions.held(),
            life_sign_in=self._liveness.seen_in,
            unservable=self._unservable(),
            admission=_notable(self._admission.loads()),
            engines=tuple(engine.load() for engine in self._fallback.engines()),
        )
        return self._statistics.shown_in(record)

    def _unservable(self) -> tuple[DatasetId, ...] | None:
        try:
            return unservable(self._current_routes())
        except StoreUnavailable:
            return None


def _notable(loads: tuple[TenantLoad, ...]) -> tuple[TenantLoad, ...]:
    """Omit most idle tenants, because every process of the cluster reads the gateway's record."""
    idle = (load for load in loads if not load.in_use and not load.queued)
    omitted = {load.tenant for load in sorted(idle, key=lambda one: -one.shed)[_MAX_IDLE_LOADS:]}
    return tuple(load for load in loads if load.tenant not in omitted)


def _awaited_revision(old: ClusterView, view: ClusterView) -> Revision:
    """Return the metastore revision that a gateway must report without delay.

    The master waits for the gateways whenever a dataset switches epochs, an epoch begins to retire
    or replicas move. Administrative commands wait whenever the configuration changes. This function
    looks for such changes between the cluster views `old` and `view`. It returns the revision of
    the latest change, or 0 if there is none.
    """
    if any(any(view.changes_since(old, kind)) for kind in CONFIGURATION):
        return view.revision  # The view does not record the revision of a deletion.
    revisions = [new.mod_revision for _, _, new in view.changes_since(old, Serving) if new]
    revisions += [new.mod_revision for _, _, new in view.changes_since(old, Move) if new]
    revisions += [
        new.mod_revision
        for _, _, new in view.changes_since(old, Epoch)
        if new and new.record.state is EpochState.RETIRING
    ]
    return max(revisions, default=Revision(0))

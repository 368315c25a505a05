"""Maintains this gateway's share of each tenant's concurrency limit in the background.

A *share* is the number of a tenant's queries that one gateway can run at a time.
`model/slot_shares.py` defines how the shares are divided. To admit a query, the gateway only reads
the share from memory and checks that its lease has not expired.

If the lease might have expired, the gateway stops admitting queries. The exception is an
unreachable metastore. The gateway then keeps its last shares until its routing table is too old to
use (see `RoutingCache.current`). If the other gateways can still reach the metastore, they take
over this gateway's slots, so the same slots can be in use twice. Even then, each executor enforces
the tenant's limit on its own host.
"""

from __future__ import annotations

import logging
import threading
import time
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.errors import AccelError, CommitConflict
from accel_dask.metastore.base import Lease, StateStore
from accel_dask.metastore.records import commit_records, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, unchanged
from accel_dask.model.ids import GatewayId, Revision, TenantId
from accel_dask.model.member import Gateway, Share
from accel_dask.model.slot_shares import (
    Holding,
    aim,
    concurrency_of,
    next_move,
    share_commit,
)
from accel_dask.model.tenant import Quota, Tenant
from flightsql_gateway.pipeline.admission.slots import AdmissionController

log = logging.getLogger(__name__)

_TICK_SECONDS: Final = 1.0
_DRAIN_SECONDS: Final = 0.05
"""The polling interval while the gateway reduces its share of a tenant's slots. The gateway polls
to find out whether enough queries have finished.
"""
_PAUSE_SECONDS: Final = 0.02
"""The minimum pause between two rounds of adjusting the shares."""
_PAUSE_FACTOR: Final = 10
"""After a round of share adjustments, the thread pauses for at least this multiple of the round's
CPU time.
"""
_PEAK_SECONDS: Final = 2.0
"""How long the gateway remembers a tenant's peak number of concurrent queries.

The gateway uses the peak to decide how many of the tenant's slots to request.
"""


@dataclass(slots=True)
class _RecentPeak:
    """The recent peak concurrency of one tenant."""

    count: int = 0
    until: float = 0.0

    def update(self, peak: int, now: float) -> int:
        if peak >= self.count or now >= self.until:
            self.count, self.until = peak, now + _PEAK_SECONDS
        return self.count


class Shares:
    """This gateway's share of each tenant's limit on concurrent queries. Thread-safe."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._gateway = GatewayId("")
        self._admission: AdmissionController | None = None
        self._lock = threading.Lock()
        """Protects `_lease` and `_held`, which must change together."""
        self._lease: Lease | None = None
        self._held: dict[TenantId, int] = {}
        """The number of slots that this gateway holds for each tenant under the current lease."""
        self._written: dict[TenantId, Revision] = {}
        self._users_elsewhere: dict[TenantId, frozenset[str]] = {}
        self._user_written_at: dict[TenantId, float] = {}
        self._recent_peaks: dict[TenantId, _RecentPeak] = {}
        self._unsettled: set[TenantId] = set()
        """The tenants whose shares must be checked in the next round."""
        self._followed: tuple[ClusterView, Lease | None] = (ClusterView(0, {}), None)
        self._view = ClusterView(0, {})
        self._wake = threading.Event()
        self._is_ready = threading.Event()
        self._is_closing = False
        self._thread = threading.Thread(target=self._run, name="shares", daemon=True)

    # Called by queries

    def limit(self, tenant: TenantId, quota: Quota) -> int:
        """Return the number of queries that `tenant` can currently run in this gateway."""
        lease = self._lease
        if lease is None or lease.is_lost():
            return 0
        held = self._held.get(tenant, 0)
        if time.monotonic() < lease.valid_until():
            return min(held, quota.concurrency)
        return max(min(held, quota.concurrency), 1) if lease.is_unanswered() else 0

    def users_elsewhere(self, tenant: TenantId) -> frozenset[str] | None:
        """Return the tenant's users in other gateways, or None if the lease might have expired."""
        return None if self.store_unreachable() else self._users_elsewhere.get(tenant, frozenset())

    def store_unreachable(self) -> bool:
        """Return whether the gateway's lease is missing or might have expired.

        In that case, other gateways might have taken over this gateway's slots.
        """
        lease = self._lease
        return lease is None or lease.is_lost() or time.monotonic() >= lease.valid_until()

    def wake(self) -> None:
        """Make the background thread adjust the shares now. Call this when a query must wait."""
        self._wake.set()

    # Called by the gateway

    def serve(self, gateway: GatewayId, admission: AdmissionController) -> None:
        """Set this gateway's ID and its admission controller."""
        self._gateway, self._admission = gateway, admission

    def start(self, seconds: float) -> None:
        """Start the background thread and wait up to `seconds` for the initial shares."""
        self._thread.start()
        if not self._is_ready.wait(seconds):
            log.warning(
                "Gateway %s is starting without shares of the tenants' concurrency.", self._gateway
            )

    def applied(self, view: ClusterView) -> None:
        """Store the latest cluster view.

        If gateways, quotas or slot shares have changed, schedule an adjustment of this gateway's
        shares.
        """
        old, self._view = self._view, view
        if old.names(Gateway) != view.names(Gateway) or _changed_tenants(old, view):
            self._wake.set()

    def leased(self, lease: Lease) -> None:
        """Switch to the gateway's new lease, and discard the slots held under the old lease."""
        with self._lock:
            if lease is self._lease:
                return
            self._held = {}  # Clear first: these slots belong to the old lease.
            self._lease = lease
        self._wake.set()

    def close(self) -> None:
        self._is_closing = True
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join(10)

    def _run(self) -> None:
        pause = _TICK_SECONDS
        while not self._is_closing:
            self._wake.wait(pause)
            self._wake.clear()
            started = time.thread_time()
            try:
                pause = _DRAIN_SECONDS if self.decide() else _TICK_SECONDS
            except AccelError as error:
                log.info("Gateway %s left its shares unchanged: %s", self._gateway, error)
                pause = _TICK_SECONDS
            except Exception:  # If this thread died, the shares would never change again.
                log.exception("Gateway %s failed to rebalance its shares.", self._gateway)
                pause = _TICK_SECONDS
            # Use only a fraction of a core, regardless of the number of tenants or events.
            time.sleep(max(_PAUSE_SECONDS, _PAUSE_FACTOR * (time.thread_time() - started)))

    def decide(self) -> bool:
        """Adjust this gateway's slot shares for each tenant that is active or has changed.

        Return True if another round of adjustments is needed soon.
        """
        view, lease = self._view, self._lease
        assert self._admission is not None
        if view.revision == 0 or lease is None or lease.is_lost():
            return False
        if view.find(Gateway, (Gateway.KIND, self._gateway)) is None:
            # The cached view can be seconds out of date after an outage, so read the metastore.
            view = read_view(self._store, Share, Tenant, Gateway)
            if view.find(Gateway, (Gateway.KIND, self._gateway)) is None:
                return True
        self._follow(view, lease)
        self._admission.limits_changed()  # A late lease renewal may unblock queries.
        has_failed = False
        self._unsettled |= self._admission.busy() | self._recent_peaks.keys()
        for tenant in sorted(self._unsettled):
            try:
                if view.tenant(tenant) is None:
                    self._drop(view, tenant)
                elif self._rebalance(view, lease, tenant, tuple(view.records(Share, tenant))):
                    continue
                self._unsettled.remove(tenant)
            except CommitConflict as error:
                has_failed = True
                log.debug("Gateway %s will retry a change of its shares: %s", self._gateway, error)
        if not has_failed:
            self._is_ready.set()
        return bool(self._unsettled)

    def _follow(self, view: ClusterView, lease: Lease) -> None:
        """Handle a new view or lease by marking the tenants whose shares must be checked."""
        old, old_lease = self._followed
        self._unsettled |= _changed_tenants(old, view)
        if lease is not old_lease or old.names(Gateway) != view.names(Gateway):
            self._unsettled.update(map(TenantId, view.names(Tenant)))
        self._followed = view, lease

    def _rebalance(
        self, view: ClusterView, lease: Lease, tenant: TenantId, shares: tuple[Share, ...]
    ) -> bool:
        """Adjust this gateway's share of one tenant's slots.

        Return True if the adjustment is incomplete and must continue in the next round.
        """
        assert self._admission is not None
        self._users_elsewhere[tenant] = frozenset(
            share.busiest_user
            for share in shares
            if share.gateway != self._gateway and share.slots and share.busiest_user
        )
        if view.revision < self._written.get(tenant, 0):
            return True  # The view does not yet include the last write.
        held = self._held.get(tenant, 0)
        holding = Holding(
            tenant=tenant,
            gateway=self._gateway,
            held=held,
            running=0,
            wanted=self._wanted(view, tenant),
        )
        target = aim(view, holding, shares)
        if target < held:
            # Lower the limit before counting running queries; see `AdmissionController.demand`.
            held = self._held[tenant] = target
        demand = self._admission.demand(tenant)
        holding = replace(holding, held=held, running=demand.running)
        move = next_move(view, holding, shares)
        # Other gateways need the user's name only if this one cannot release a slot. The busiest
        # user can change with every query, so it causes at most one write per tick.
        now = time.monotonic()
        is_due = now >= self._user_written_at.get(tenant, 0.0) + _TICK_SECONDS
        if len(view.of(Gateway)) > 1 and (move.share or (is_due and demand.running >= held)):
            move = next_move(view, replace(holding, busiest_user=demand.busiest_user), shares)
            if move.share is not None:
                self._user_written_at[tenant] = now
        if move.share is not None:
            self._write(view, lease, move.share, move.target)
        own = next((share for share in shares if share.gateway == self._gateway), None)
        slots = move.share.slots if move.share is not None else own.slots if own else 0
        return slots > move.target

    def _wanted(self, view: ClusterView, tenant: TenantId) -> int:
        assert self._admission is not None
        demand = self._admission.demand(tenant)
        concurrency = concurrency_of(view, tenant)
        if concurrency < len(view.of(Gateway)):
            # There are fewer slots than gateways, so ignore recent peaks and use the current
            # demand.
            return min(demand.present, concurrency)
        recent = self._recent_peaks.setdefault(tenant, _RecentPeak())
        if not recent.update(demand.peak, time.monotonic()):
            del self._recent_peaks[tenant]
        return min(recent.count, concurrency)

    def _write(self, view: ClusterView, lease: Lease, share: Share, target: int) -> None:
        commit = share_commit(view, share, lease.lease_id)
        self._written[share.tenant] = commit_records(self._store, commit)
        with self._lock:
            if lease is self._lease:
                self._held[share.tenant] = min(share.slots, target)
        assert self._admission is not None
        self._admission.limits_changed()

    def _drop(self, view: ClusterView, tenant: TenantId) -> None:
        """Release the slots that this gateway holds for a deleted tenant, and forget the tenant."""
        assert self._admission is not None
        self._admission.keep_only(map(TenantId, self._view.names(Tenant)))
        for state in (
            self._held,
            self._written,
            self._recent_peaks,
            self._users_elsewhere,
            self._user_written_at,
        ):
            state.pop(tenant, None)
        path = (Share.KIND, tenant, self._gateway)
        if view.get(path) is not None:
            commit = Commit(
                requirements=(unchanged(view, path),),
                changes=(Delete(path),),
                because=f"tenant {tenant} was deleted",
            )
            commit_records(self._store, commit)


def _changed_tenants(old: ClusterView, view: ClusterView) -> set[TenantId]:
    """Return the tenants whose quotas or shares differ between the two views."""
    return {
        TenantId(path[1])
        for kind in (Tenant, Share)
        for path, _, _ in view.changes_since(old, kind)
    }

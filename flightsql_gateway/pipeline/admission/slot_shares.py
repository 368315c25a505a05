"""The shares that this gateway has of the tenants' concurrency, kept on a thread of its own; see
`model/slot_shares.py`.

Queries look at a number in memory and at the lease's clock, nothing else. Past the time for which
the lease surely lives the gateway runs nothing, with one exception: when the store leaves its
renewals unanswered, it goes on with what it had, without a confirmed lease, for it may be that
nobody reaches the store. Its tickets say so, and an executor whose own host has heard from the
store refuses them: then it is this gateway alone that is cut off, and others may have its share by
now.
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
"""How often running queries are counted while a share is to shrink."""
_PAUSE_SECONDS: Final = 0.02
"""Between two rounds, at least."""
_REST: Final = 10
"""So many times as long as a round took, too."""
_MEMORY_SECONDS: Final = 2.0
"""How long a tenant's most queries at once are remembered as what it wants."""


@dataclass(slots=True)
class _Wish:
    """What a tenant wanted lately."""

    count: int = 0
    until: float = 0.0

    def seen(self, peak: int, now: float) -> int:
        if peak >= self.count or now >= self.until:
            self.count, self.until = peak, now + _MEMORY_SECONDS
        return self.count


class Shares:
    """Safe to use from several threads."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._gateway = GatewayId("")
        self._admission: AdmissionController | None = None
        self._lock = threading.Lock()
        """Between a lease and what is held on it."""
        self._lease: Lease | None = None
        self._held: dict[TenantId, int] = {}
        """Slots that the store has confirmed on this lease and that were not given up."""
        self._written: dict[TenantId, Revision] = {}
        self._wishes: dict[TenantId, _Wish] = {}
        self._unsettled: set[TenantId] = set()
        """Tenants to look at again: something of theirs has changed, or is still to change."""
        self._followed: tuple[ClusterView, Lease | None] = (ClusterView(0, {}), None)
        self._view = ClusterView(0, {})
        self._wake = threading.Event()
        self._is_ready = threading.Event()
        self._is_closing = False
        self._thread = threading.Thread(target=self._run, name="shares", daemon=True)

    # Asked by every query

    def limit(self, tenant: TenantId, quota: Quota) -> int:
        """How many queries of `tenant` may run in this gateway now."""
        lease = self._lease
        if lease is None or lease.is_lost():
            return 0
        held = self._held.get(tenant, 0)
        if time.monotonic() < lease.valid_until():
            return min(held, quota.concurrency)
        return max(min(held, quota.concurrency), 1) if lease.is_unanswered() else 0

    def store_unreachable(self) -> bool:
        """Whether nobody vouches for the shares any more."""
        lease = self._lease
        return lease is None or lease.is_lost() or time.monotonic() >= lease.valid_until()

    def wake(self) -> None:
        """A query waits."""
        self._wake.set()

    # Told by the gateway

    def serve(self, gateway: GatewayId, admission: AdmissionController) -> None:
        """Whose shares they are."""
        self._gateway, self._admission = gateway, admission

    def start(self, seconds: float) -> None:
        """Begin; wait up to `seconds` for the first shares."""
        self._thread.start()
        if not self._is_ready.wait(seconds):
            log.warning("%s begins without shares of the tenants' concurrency", self._gateway)

    def applied(self, view: ClusterView) -> None:
        """`view` is the newest."""
        old, self._view = self._view, view
        if old.names(Gateway) != view.names(Gateway) or _changed_tenants(old, view):
            self._wake.set()

    def leased(self, lease: Lease) -> None:
        """The gateway's record is on `lease` from now on."""
        with self._lock:
            if lease is self._lease:
                return
            self._held = {}  # before the lease: what was confirmed was on another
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
                log.info("%s keeps its shares as they are: %s", self._gateway, error)
                pause = _TICK_SECONDS
            except Exception:  # without the thread no share would ever change
                log.exception("a round of %s's shares failed", self._gateway)
                pause = _TICK_SECONDS
            # However many tenants there are, and whatever happens: a small part of a core.
            time.sleep(max(_PAUSE_SECONDS, _REST * (time.thread_time() - started)))

    def decide(self) -> bool:
        """Look at the tenants who ask or have changed; True: some share has still to shrink."""
        view, lease = self._view, self._lease
        assert self._admission is not None
        if view.revision == 0 or lease is None or lease.is_lost():
            return False
        if view.find(Gateway, (Gateway.KIND, self._gateway)) is None:
            # The mirror may take seconds after an outage.
            view = read_view(self._store, Share, Tenant, Gateway)
            if view.find(Gateway, (Gateway.KIND, self._gateway)) is None:
                return True
        self._follow(view, lease)
        self._admission.limits_changed()  # a lease that was renewed late
        has_failed = False
        self._unsettled |= self._admission.busy() | self._wishes.keys()
        for tenant in sorted(self._unsettled):
            try:
                if view.tenant(tenant) is None:
                    self._drop(view, tenant)
                elif self._look(view, lease, tenant, tuple(view.records(Share, tenant))):
                    continue
                self._unsettled.remove(tenant)
            except CommitConflict as error:
                has_failed = True
                log.debug("%s decides again: %s", self._gateway, error)
        if not has_failed:
            self._is_ready.set()
        return bool(self._unsettled)

    def _follow(self, view: ClusterView, lease: Lease) -> None:
        """Note the tenants whose division may have changed."""
        old, old_lease = self._followed
        self._unsettled |= _changed_tenants(old, view)
        if lease is not old_lease or old.names(Gateway) != view.names(Gateway):
            self._unsettled.update(map(TenantId, view.names(Tenant)))
        self._followed = view, lease

    def _look(
        self, view: ClusterView, lease: Lease, tenant: TenantId, shares: tuple[Share, ...]
    ) -> bool:
        """One tenant; True: it must be looked at again, whatever happens."""
        assert self._admission is not None
        if view.revision < self._written.get(tenant, 0):
            return True  # the view does not have what was written last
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
            # First nobody new begins, then who runs is counted: see `AdmissionController.demand`.
            held = self._held[tenant] = target
        demand = self._admission.demand(tenant)
        holding = replace(holding, held=held, running=demand.running)
        move = next_move(view, holding, shares)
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
            return min(demand.present, concurrency)  # slots go round: only who needs one now
        wish = self._wishes.setdefault(tenant, _Wish())
        if not wish.seen(demand.peak, time.monotonic()):
            del self._wishes[tenant]
        return min(wish.count, concurrency)

    def _write(self, view: ClusterView, lease: Lease, share: Share, target: int) -> None:
        commit = share_commit(view, share, lease.lease_id)
        self._written[share.tenant] = commit_records(self._store, commit)
        with self._lock:
            if lease is self._lease:
                self._held[share.tenant] = min(share.slots, target)
        assert self._admission is not None
        self._admission.limits_changed()

    def _drop(self, view: ClusterView, tenant: TenantId) -> None:
        """Forget a tenant that was deleted."""
        assert self._admission is not None
        self._admission.keep_only(map(TenantId, self._view.names(Tenant)))
        for kept in (self._held, self._written, self._wishes):
            kept.pop(tenant, None)
        path = (Share.KIND, tenant, self._gateway)
        if view.get(path) is not None:
            commit = Commit(
                requirements=(unchanged(view, path),),
                changes=(Delete(path),),
                because=f"tenant {tenant} was deleted",
            )
            commit_records(self._store, commit)


def _changed_tenants(old: ClusterView, view: ClusterView) -> set[TenantId]:
    """Tenants whose quotas or shares differ."""
    return {
        TenantId(path[1])
        for kind in (Tenant, Share)
        for path, _, _ in view.changes_since(old, kind)
    }

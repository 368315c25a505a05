"""Caches the current routing table, and keeps it up to date by watching the metastore."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final, Protocol

from accel_dask.errors import RestoreUnfinished, StoreUnavailable, Unauthenticated
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.mirror import Mirror
from accel_dask.model.cluster import ClusterView
from accel_dask.model.compatibility import RESTORE_UNFINISHED
from accel_dask.model.ids import DatasetId, ExecutorId, Revision, TenantId
from accel_dask.model.member import Gateway, unexpired
from accel_dask.model.names import folded
from accel_dask.model.routing import DisabledRollups, Router, RoutingTable
from accel_dask.model.serving.executor import Executor
from flightsql_gateway.routing.deferrals import (
    Deferral,
    Preparation,
    affects_watched,
    executors_of,
    may_defer,
)
from flightsql_gateway.routing.last_known import LastKnown

log = logging.getLogger(__name__)

_HUNG_SECONDS: Final = 30.0
"""The time after which a routing update counts as hung.

Updates normally take milliseconds, or seconds under load.
"""
_RETRY: Final = "Retry when the metastore is available, or use another gateway."


class HostReports(Protocol):
    """The results of probing the hosts.

    During a metastore outage, these results show whether the routing table is still current.
    """

    def last_change(self) -> int:
        """Return the revision of the latest change that makes older routing tables unsafe."""

    def is_isolated(self) -> bool:
        """Return True if executors exist but none of them responds."""

    def clock_offsets_ms(self) -> Mapping[str, int]:
        """Return how far each host's clock is ahead. Synchronized hosts are omitted."""


class RoutingCache:
    """Caches the routing table, and rebuilds it whenever the metastore's contents change.

    During a metastore outage, the last table remains in use for as long as that is safe; see
    `current`. A change of a tenant's routes can be deferred briefly; see `deferrals.py`.
    """

    def __init__(
        self,
        store: StateStore,
        *,
        frozen_serving_seconds: float,
        lease_seconds: float,
        hosts: HostReports,
        may_be_unregistered: Callable[[], bool],
        on_applied: Callable[[ClusterView], None] | None = None,
        on_deferral_end: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the cache.

        `on_applied` is called with each new cluster view, after queries have switched to that view.
        A tenant with deferred routes switches later; see `deferred`. `on_deferral_end` is called
        whenever such a tenant switches. `may_be_unregistered` returns whether the gateway's lease
        might have expired.
        """
        self.preparation: Preparation | None = None
        """The work to do before a tenant switches to new routes, such as cache warming.

        If it is None, route changes are never deferred.
        """
        self.on_switch: Callable[[], None] = lambda: None
        """A function to call after queries have switched to a new table. It must not block."""
        self._on_deferral_end = on_deferral_end
        self._hosts = hosts
        self.clock_offsets_ms: Final = hosts.clock_offsets_ms
        self._may_be_unregistered = may_be_unregistered
        self._catching_up_until = 0.0
        """The end of the catch-up period after a metastore outage.

        During this period, queries are rejected if a host knows of a change that the routing table
        does not have yet.
        """
        self.unreachable: frozenset[ExecutorId] = frozenset()
        """The executors that queries avoid. Use `avoid` to change the set."""
        self._deferrals: dict[TenantId, Deferral] = {}
        """The current deferrals. The dictionary is replaced, never mutated."""
        self._disabled_here: DisabledRollups = frozenset()
        self._reported: DisabledRollups = frozenset()
        """The rollups that are reported as wrong in the metastore record of any gateway."""
        self.frozen_serving_seconds = frozen_serving_seconds
        self._lease_seconds = lease_seconds
        self._on_applied = on_applied
        self._changed = threading.Condition()
        self._building = threading.Lock()
        """A lock that serializes table builds, so that an old table never replaces a new one."""
        self._applying_since: float | None = None
        self._last_known = LastKnown(frozen_serving_seconds)
        self._view = ClusterView(0, {})
        self._router = Router()
        self._table = self._latest = self._router.table(self._view)
        # The metastore counts as silent after half of the lease's duration.
        self._mirror = Mirror(store, on_change=self._apply, ping_seconds=0.3 * lease_seconds)

    def start(self, timeout_seconds: float = 30.0) -> None:
        """Start watching the metastore, and wait for the first routing table.

        Raises:
            StoreUnavailable: If the metastore cannot be read within `timeout_seconds`.
        """
        deadline = time.monotonic() + timeout_seconds
        self._mirror.start(timeout_seconds)
        with self._changed:  # The mirror calls `_apply` shortly after it has started.
            is_routing = self._changed.wait_for(
                lambda: self._view.revision > 0, max(deadline - time.monotonic(), 1.0)
            )
        if not is_routing:
            raise StoreUnavailable(
                "Timed out while building the routing table from the metastore. Check that the "
                "metastore is reachable."
            )

    def _apply(self, view: ClusterView) -> None:
        self._applying_since = time.monotonic()
        try:
            with self._building:
                self._route_by(view, self._last_known.follow(view))
            if self._on_applied is not None:
                self._on_applied(view)
        finally:
            self._applying_since = None

    def is_progressing(self) -> bool:
        """Return False if an update of the routing table is hung.

        The gateway must then let its lease expire. Otherwise, the master would wait forever for
        this gateway to stop using the old epochs, and could never free them.
        """
        since = self._applying_since
        return since is None or time.monotonic() - since < _HUNG_SECONDS

    def _route_by(self, view: ClusterView, lost: tuple[Executor, ...]) -> None:
        if any(
            (was.record.mismatches if was else ()) != (now.record.mismatches if now else ())
            for _, was, now in view.changes_since(self._view, Gateway)
        ):
            self._reported = _reported_rollups(view)
        previous = self._latest
        self._latest = latest = self._router.table(
            view, lost, self.disabled_rollups, self.unreachable
        )
        continuing = [one for one in self._deferrals.values() if may_defer(one, latest)]
        self._switch(view, [*continuing, *self._begin_deferrals(previous, latest)])
        log.debug("Routing by revision %d.", latest.revision)

    def _begin_deferrals(self, previous: RoutingTable, latest: RoutingTable) -> list[Deferral]:
        if self.preparation is None:
            return []
        begun = []
        for tenant in latest.datasets.tenants_changed_since(previous.datasets):
            try:
                if tenant not in self._deferrals and (watched := self.preparation.watched(tenant)):
                    deferral = Deferral(tenant, previous, watched)
                    if affects_watched(deferral, latest) and may_defer(deferral, latest):
                        self.preparation.begin(deferral)
                        begun.append(deferral)
            except Exception:  # The new routes must be applied in any case.
                log.exception("Failed to prepare for the new routes of tenant %s.", tenant)
        return begun

    def _switch(self, view: ClusterView, deferrals: Iterable[Deferral]) -> None:
        """Switch new queries to the latest table. Tenants in `deferrals` keep their old routes."""
        table, before = self._latest, self._deferrals
        after = {deferral.tenant: deferral for deferral in deferrals}
        for tenant, deferral in after.items():
            table = table.with_routes_of(deferral.table, tenant)
        with self._changed:
            self._table, self._view, self._deferrals = table, view, after
            self._changed.notify_all()
        self.on_switch()
        for tenant in before.keys() - after.keys():
            before[tenant].ended.set()
            self._on_deferral_end()

    def latest(self) -> RoutingTable:
        """Return the routing table that queries will use once all deferrals have ended."""
        with self._building:
            return self._latest

    def deferred(self) -> dict[TenantId, Revision]:
        """Return the tenants whose new routes are deferred.

        Each tenant maps to the revision of the routing table that the tenant is still using.
        """
        with self._changed:
            return {tenant: one.table.revision for tenant, one in self._deferrals.items()}

    def end_deferral(self, deferral: Deferral) -> None:
        """Switch the deferral's tenant to the latest routes.

        Do nothing if the deferral has already ended.
        """
        with self._building:
            if deferral in self._deferrals.values():
                others = [one for one in self._deferrals.values() if one is not deferral]
                self._switch(self._view, others)

    def catch_up(self, tenant: TenantId, pins: Iterable[tuple[str, int]]) -> None:
        """End the tenant's deferral if a client requests an epoch that only the new routes have.

        `pins` lists the requested epochs by dataset name. The client might have seen the newer
        epoch on another gateway, or in the metastore.
        """
        if (deferral := self._deferrals.get(tenant)) is not None:
            routes = deferral.table.datasets.of(tenant).items()
            if any(
                folded(key.name) == folded(name) and route.epoch < epoch
                for name, epoch in pins
                for key, route in routes
            ):
                self.end_deferral(deferral)

    @property
    def disabled_rollups(self) -> DisabledRollups:
        """The rollups that this gateway or another one has found to be wrong."""
        return self._disabled_here | self._reported

    def disable_rollups(self, rollups: DisabledRollups) -> None:
        """Disable `rollups`, because this gateway has found them to be wrong.

        The set replaces the one from the previous call. Queries that are planned from now on do not
        read these rollups.
        """
        with self._building:
            self._disabled_here = rollups
            self._route_by(self._view, self._last_known.lost())

    def avoid(self, unreachable: frozenset[ExecutorId]) -> None:
        """Route queries around the executors in `unreachable`, which replaces the last set."""
        with self._building:
            if unreachable != self.unreachable:
                self.unreachable = unreachable
                self._route_by(self._view, self._last_known.lost())

    def lost(self) -> tuple[Executor, ...]:
        """Return the executors that are still in use although they are no longer registered."""
        return self._last_known.lost()

    def is_gone(self, address: str) -> None:
        """Report that the executor at `address` is unresponsive.

        If the executor is also no longer registered in the metastore, it is removed from the
        routing table.
        """
        for tenant, deferral in self._deferrals.items():
            if any(address == old for old, _ in executors_of(deferral.table, tenant)):
                self.end_deferral(deferral)
        if self._last_known.forget(address):
            log.info(
                "Removed the executor at %s, which is unresponsive and no longer registered.",
                address,
            )
            with self._building:
                self._route_by(self.view, self._last_known.lost())

    @property
    def view(self) -> ClusterView:
        """The cluster view that the current table was built from."""
        with self._changed:
            return self._view

    def current(self) -> RoutingTable:
        """Return the routing table for new queries.

        Raises:
            StoreUnavailable: If the metastore has been unreachable for over
                `frozen_serving_seconds`, or is unreachable and the table may be out of date.
            RestoreUnfinished: If a backup is being restored.
        """
        now = time.monotonic()
        silence = now - self._mirror.last_contact
        is_silent = silence > self._lease_seconds / 2
        if is_silent or now < self._catching_up_until:
            self._check_changes(now, silence)
        if silence > self.frozen_serving_seconds:
            raise StoreUnavailable(
                f"This gateway has not reached the metastore for {silence:.0f} s, which exceeds "
                f"frozen_serving_seconds ({self.frozen_serving_seconds:.0f} s). {_RETRY}"
            )
        if is_silent and self._may_be_unregistered() and self._hosts.is_isolated():
            raise StoreUnavailable(
                f"This gateway has not reached the metastore for {silence:.0f} s, and no executor "
                f"responds either. {_RETRY}"
            )
        if (table := self._table).is_restoring:
            raise RestoreUnfinished(RESTORE_UNFINISHED)
        return table

    def _check_changes(self, now: float, silence: float) -> None:
        """Raise `StoreUnavailable` if the routing table has missed a change because of an outage.

        After an outage, the metastore can be reachable for several seconds before its watch
        delivers the missed changes. A valid lease therefore does not prove that the table is
        current.
        """
        if self._hosts.last_change() <= self._table.revision:
            self._catching_up_until = 0.0
            return
        is_cut_off = silence > self._lease_seconds / 2 and self._may_be_unregistered()
        if silence > self._lease_seconds or is_cut_off:
            self._catching_up_until = now + self._lease_seconds
        if now < self._catching_up_until:
            raise StoreUnavailable(
                "Users, datasets or executors have changed while this gateway could not reach the "
                f"metastore. {_RETRY}"
            )

    def last_contact(self) -> float:
        """Return the monotonic time of the last response from the metastore."""
        return self._mirror.last_contact

    def seconds_left(self) -> float:
        """Return how much longer queries can run if the metastore does not respond again."""
        return max(self.last_contact() + self.frozen_serving_seconds - time.monotonic(), 0.0)

    def may_be_outdated(self) -> bool:
        """Return whether the master might have switched epochs without waiting for this gateway.

        The master stops waiting once the gateway's lease has expired. This method returns True only
        if the metastore has been silent for more than half of the lease's duration.
        """
        return time.monotonic() - self._mirror.last_contact > self._lease_seconds / 2

    def ticket_key(self) -> bytes:
        """Return the cluster key, from which the signing keys are derived.

        Raises:
            Unauthenticated: If the cluster has no key yet, so that no user can be authenticated.
        """
        key = self._table.ticket_key
        if not key:
            raise Unauthenticated("The cluster has not been initialized yet.")
        return key

    def accepted_keys(self) -> tuple[bytes, ...]:
        """Return the cluster keys that are accepted in signatures. The signing key comes first.

        Raises:
            Unauthenticated: If the cluster has no key yet.
        """
        table = self._table  # Both parts must come from one table, or a key could be missed.
        key, others = table.ticket_key or self.ticket_key(), table.accepted_keys
        return (key, *unexpired(others, time.time() * 1000)) if others else (key,)

    def wait_newer(self, than: RoutingTable, timeout_seconds: float) -> None:
        """Wait up to `timeout_seconds` for a routing table that is newer than the given table."""
        with self._changed:
            self._changed.wait_for(lambda: self._table is not than, timeout_seconds)

    def close(self) -> None:
        self._mirror.close()


def _reported_rollups(view: ClusterView) -> DisabledRollups:
    return frozenset(
        (DatasetId(found.tenant, found.dataset), found.rollup)
        for gateway in view.records(Gateway)
        for found in gateway.mismatches
        if found.rollup
    )

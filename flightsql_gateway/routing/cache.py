"""Caches the current routing table, which a watch on the metastore keeps up to date."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import StoreUnavailable, Unauthenticated
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.mirror import Mirror
from accel_dask.model.cluster import ClusterView
from accel_dask.model.routing import Router, RoutingTable
from accel_dask.model.serving.executor import Executor
from flightsql_gateway.routing.last_known import LastKnown

log = logging.getLogger(__name__)

_HUNG_SECONDS: Final = 30.0
"""A routing update is considered hung after this time. Updates normally take milliseconds, or
seconds under load.
"""


class RoutingCache:
    """Caches the routing table, and rebuilds it whenever the metastore's contents change.

    During a metastore outage, the last table remains in use.
    """

    def __init__(
        self,
        store: StateStore,
        *,
        frozen_serving_seconds: float,
        on_applied: Callable[[ClusterView], None] | None = None,
    ) -> None:
        """Create the cache.

        `on_applied` is called with each new cluster view, after queries have switched to that view.
        """
        self._frozen_serving_seconds = frozen_serving_seconds
        self._on_applied = on_applied
        self._changed = threading.Condition()
        self._building = threading.Lock()
        """Held while a table is built, so that an older table never replaces a newer one."""
        self._applying_since: float | None = None
        self._last_known = LastKnown()
        self._view = ClusterView(0, {})
        self._router = Router()
        self._table = self._router.table(self._view)
        self._mirror = Mirror(store, on_change=self._apply)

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

        The gateway must then let its lease expire. The master frees a replaced epoch only after
        every live gateway has stopped using it, so a hung gateway would keep that epoch in memory
        indefinitely.
        """
        since = self._applying_since
        return since is None or time.monotonic() - since < _HUNG_SECONDS

    def _route_by(self, view: ClusterView, lost: tuple[Executor, ...]) -> None:
        table = self._router.table(view, lost)
        with self._changed:
            self._table = table
            self._view = view
            self._changed.notify_all()
        log.debug("Routing by revision %d.", table.revision)

    def is_gone(self, address: str) -> None:
        """Report that the executor at `address` is unresponsive.

        If the executor is also no longer registered in the metastore, it is removed from the
        routing table.
        """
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
        """Return the latest routing table.

        Raises:
            StoreUnavailable: If the metastore has been unreachable for over
                `frozen_serving_seconds`.
        """
        silence = time.monotonic() - self._mirror.last_contact
        if silence > self._frozen_serving_seconds:
            raise StoreUnavailable(
                f"This gateway has not reached the metastore for {silence:.0f} s, which exceeds "
                f"frozen_serving_seconds ({self._frozen_serving_seconds:.0f} s). Retry when the "
                "metastore is available, or use another gateway."
            )
        return self._table

    def ticket_key(self) -> bytes:
        """Return the cluster key, from which the signing keys are derived.

        Raises:
            Unauthenticated: If the cluster has no key yet, so that no user can be authenticated.
        """
        key = self._table.ticket_key
        if not key:
            raise Unauthenticated("The cluster has not been initialized yet.")
        return key

    def wait_newer(self, than: RoutingTable, timeout_seconds: float) -> None:
        """Wait for a routing table that is newer than the given table, or until the timeout
        expires.
        """
        with self._changed:
            self._changed.wait_for(lambda: self._table is not than, timeout_seconds)

    def close(self) -> None:
        self._mirror.close()

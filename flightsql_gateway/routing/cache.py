"""The current routing table, fed by the store's watch. Queries read it, and wait for newer ones."""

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
"""A table is made within milliseconds; on a busy machine within seconds."""


class RoutingCache:
    """Publishes a routing table for every view. While the store is away the last one serves on."""

    def __init__(
        self,
        store: StateStore,
        *,
        frozen_serving_seconds: float,
        on_applied: Callable[[ClusterView], None] | None = None,
    ) -> None:
        """`on_applied` is told of a view once every query from then on is routed by it."""
        self._frozen_serving_seconds = frozen_serving_seconds
        self._on_applied = on_applied
        self._changed = threading.Condition()
        self._building = threading.Lock()
        """Held while a table is made, so that an older one never replaces a newer one."""
        self._applying_since: float | None = None
        self._last_known = LastKnown()
        self._view = ClusterView(0, {})
        self._router = Router()
        self._table = self._router.table(self._view)
        self._mirror = Mirror(store, on_change=self._apply)

    def start(self, timeout_seconds: float = 30.0) -> None:
        """Follow the store.

        Raises:
            StoreUnavailable: it gave no listing in time.
        """
        deadline = time.monotonic() + timeout_seconds
        self._mirror.start(timeout_seconds)
        with self._changed:  # the mirror has its view a moment before it tells
            is_routing = self._changed.wait_for(
                lambda: self._view.revision > 0, max(deadline - time.monotonic(), 1.0)
            )
        if not is_routing:
            raise StoreUnavailable("there is no routing table although the store was read")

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
        """Whether newer views are still routed by. A gateway that hangs there must not seem to be
        alive: replaced epochs would wait for it, and keep their memory, for ever."""
        since = self._applying_since
        return since is None or time.monotonic() - since < _HUNG_SECONDS

    def _route_by(self, view: ClusterView, lost: tuple[Executor, ...]) -> None:
        table = self._router.table(view, lost)
        with self._changed:
            self._table = table
            self._view = view
            self._changed.notify_all()
        log.debug("routing by revision %d", table.revision)

    def is_gone(self, address: str) -> None:
        """An executor does not answer: it is used no more if the store does not know it either."""
        if self._last_known.forget(address):
            log.info("the executor at %s, which has no record any more, has ended", address)
            with self._building:
                self._route_by(self.view, self._last_known.lost())

    @property
    def view(self) -> ClusterView:
        """The view that the table is of."""
        with self._changed:
            return self._view

    def current(self) -> RoutingTable:
        """The newest table.

        Raises:
            StoreUnavailable: the store has been away for longer than `frozen_serving_seconds`.
        """
        silence = time.monotonic() - self._mirror.last_contact
        if silence > self._frozen_serving_seconds:
            raise StoreUnavailable(
                f"this gateway has not heard from the state store for {silence:.0f} s; it serves "
                f"from its last routing table for at most {self._frozen_serving_seconds:.0f} s"
            )
        return self._table

    def ticket_key(self) -> bytes:
        """The cluster's key, which those that sign are derived from.

        Raises:
            Unauthenticated: the cluster has none yet, so nobody can be let in.
        """
        key = self._table.ticket_key
        if not key:
            raise Unauthenticated("the cluster is not set up yet")
        return key

    def wait_newer(self, than: RoutingTable, timeout_seconds: float) -> None:
        """Wait until there is a newer table, or `timeout_seconds` have passed."""
        with self._changed:
            self._changed.wait_for(lambda: self._table is not than, timeout_seconds)

    def close(self) -> None:
        self._mirror.close()

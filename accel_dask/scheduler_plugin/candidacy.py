"""Registers a master in the metastore, and decides whether that master is eligible to lead.

In a cluster with several masters, every host regularly sends a small request, called a greeting, to
each master's scheduler. Each master records whether it receives greetings. A master is not eligible
if the hosts can reach another master but not this one. If the leader becomes ineligible, it
resigns.

If the hosts can reach no master at all, every master is eligible. This keeps leadership from
passing back and forth.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.metastore.base import Lease, StateStore
from accel_dask.metastore.records import put_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.member import Master

logger = logging.getLogger(__name__)

_SILENCE_SECONDS: Final = 6.0
"""A master is unreachable if no host has greeted it for this long. Hosts greet every 2 s."""
_PATIENCE_SECONDS: Final = 4.0
"""How long an unreachable master waits before it yields leadership to a reachable one.

A host that starts or stops does not greet all masters at the same instant. The delay keeps this
from causing a failover.
"""
_TICK_SECONDS: Final = 0.5
_SOLE_TICK_SECONDS: Final = 2.0
"""The polling interval of a registered master that has no standby, and so cannot be replaced."""


class Candidacy:
    """Keeps a master's `Master` record up to date, and decides whether it is eligible to lead."""

    def __init__(self, store: StateStore, record: Master, ttl_seconds: float) -> None:
        self._store = store
        self._record = record
        self._ttl_seconds = ttl_seconds
        self._lease: Lease | None = None
        self._written: Master | None = None
        self._written_revision = 0
        self._greeted_at = -math.inf
        self._outranked_since: float | None = None
        self._may_lead = True
        self._closing = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, view: Callable[[], ClusterView], is_healthy: Callable[[], bool]) -> None:
        """Start the background thread. The record exists only while `is_healthy` returns True."""
        self._thread = threading.Thread(
            target=self._run, args=(view, is_healthy), name="candidacy", daemon=True
        )
        self._thread.start()

    def close(self) -> None:
        """Stop the background thread and delete the master's record."""
        self._closing.set()
        if self._thread is not None:
            self._thread.join(10)
        if self._lease is not None:
            self._lease.close()

    def greeted(self, now: float) -> None:
        """Note that a host reached this master's scheduler at the monotonic time `now`."""
        self._greeted_at = now

    def may_lead(self) -> bool:
        """Return False if the hosts can reach another master but not this one."""
        return self._may_lead

    def update(self, view: ClusterView, now: float, is_healthy: Callable[[], bool]) -> None:
        """Reevaluate whether this master is eligible to lead, and store its record if it changed.

        Raises:
            StoreError: If the record could not be written.
        """
        record = replace(self._record, is_reachable=now - self._greeted_at < _SILENCE_SECONDS)
        others = (master for master in view.records(Master) if master.address != record.address)
        if record.is_reachable or not any(master.is_reachable for master in others):
            self._outranked_since = None
        elif self._outranked_since is None:
            self._outranked_since = now
        since = self._outranked_since
        self._may_lead = since is None or now - since < _PATIENCE_SECONDS
        if is_healthy():
            self._register(record, view, is_healthy)

    def _register(self, record: Master, view: ClusterView, is_healthy: Callable[[], bool]) -> None:
        if self._lease is None or self._lease.is_lost():
            self._written = None
            self._lease = self._store.lease(self._ttl_seconds, is_healthy)
        is_deleted = view.revision >= self._written_revision and view.get(record.path) is None
        if record != self._written or is_deleted:
            self._written = None  # A write that raises an exception may still have been applied.
            self._written_revision = put_record(self._store, record, self._lease.lease_id)
            self._written = record

    def _run(self, view: Callable[[], ClusterView], is_healthy: Callable[[], bool]) -> None:
        while not self._closing.is_set():
            try:
                self.update(view(), time.monotonic(), is_healthy)
            except AccelError as error:
                logger.warning("Could not register this master; retrying: %s", error)
            is_sole = [master.address for master in view().records(Master)] == [
                self._record.address
            ]
            self._closing.wait(_SOLE_TICK_SECONDS if is_sole else _TICK_SECONDS)

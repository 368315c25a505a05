"""Validate signed query requests (tickets), start their queries and count running queries."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial

from accel_dask.errors import InvariantViolated, StaleEpoch, StoreUnavailable, Unauthenticated
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.engine.running import RunningQuery
from accel_dask.model.codec import decode
from accel_dask.model.serving.ticket import Ticket, check_inputs, fence, verify, verify_begun


class LeaseStatus:
    """Tracks whether this executor may still accept new queries.

    The executor stops accepting queries when it is being replaced. It also stops if its host's
    metastore lease expired more than the grace period ago.
    """

    def __init__(self, lease_deadline: float, grace_seconds: float) -> None:
        self.lease_deadline = lease_deadline
        """The time at which the host's lease expires, in monotonic seconds. All processes of a host
        share that clock.
        """
        self.is_draining = False
        self._extended_at = lease_deadline
        self._grace_seconds = grace_seconds

    def extend(self, lease_deadline: float) -> None:
        """Record that the host has renewed its lease until `lease_deadline`."""
        if lease_deadline > self.lease_deadline:
            self.lease_deadline = lease_deadline
            self._extended_at = time.monotonic()

    def check_metastore_lost(self) -> None:
        """Decide whether to accept a query from a gateway that cannot reach the metastore.

        Such a gateway may have outdated information. Its query is accepted only if this host is
        also disconnected from the metastore. The host counts as disconnected if more than half of
        its lease time has passed without a renewal.

        Raises:
            StoreUnavailable: If this host can reach the metastore.
        """
        if time.monotonic() < (self._extended_at + self.lease_deadline) / 2:
            raise StoreUnavailable(
                "This gateway has lost its connection to the metastore, but other processes "
                "are still connected. Send the query to another gateway."
            )

    def check(self) -> None:
        """Raise `StaleEpoch` if the executor must not accept tickets."""
        if self.is_draining:
            raise StaleEpoch("This executor is being replaced. Retry the query.")
        if time.monotonic() > self.lease_deadline + self._grace_seconds:
            raise StaleEpoch(
                "This executor no longer accepts queries, because its host's lease in the "
                "metastore has expired. Retry the query."
            )


class TicketHandler:
    """Validates an executor's incoming requests and starts their queries. Thread-safe."""

    def __init__(self, engine: Engine, lease_status: LeaseStatus) -> None:
        self._engine = engine
        self._lease_status = lease_status
        self._key = bytes.fromhex(engine.spec.ticket_key)
        self._attached = frozenset(engine.spec.attachments)
        self._lock = threading.Lock()
        self._in_flight = 0

    @property
    def in_flight(self) -> int:
        """The number of queries in flight."""
        return self._in_flight

    def start_query(
        self, signed: bytes, is_disconnected: Callable[[], bool], started_at: float
    ) -> tuple[RunningQuery, Callable[[], None]]:
        """Validate a ticket, start its query and compute the first batch.

        Return the query and a function that the caller must call exactly once to close it.

        Args:
            is_disconnected: Returns whether the sender has disconnected. Another thread polls it.
            started_at: The monotonic time at which the ticket arrived.

        Raises:
            Unauthenticated: If the ticket is not signed with the tenant's key.
            StaleEpoch: If the ticket has expired, or refers to data that is not attached.
            StoreUnavailable: If the gateway has lost the metastore but this host has not.
            AccelError: See `Engine.run`.
        """
        ticket = self._check_ticket(signed)
        with self._lock:
            self._in_flight += 1
        try:
            query = self._engine.run(ticket, is_disconnected, started_at)
        except BaseException:
            self._ended()
            raise
        return query, partial(self._close, query)

    def check(self, header: memoryview, size: int) -> None:
        """Verify the signature of a ticket from its first bytes; see `verify_begun`."""
        verify_begun(header, size, self._key)

    def _close(self, query: RunningQuery) -> None:
        query.close()
        self._ended()

    def _ended(self) -> None:
        with self._lock:
            self._in_flight -= 1

    def _check_ticket(self, signed: bytes) -> Ticket:
        """Decode a signed ticket and check that this executor may run it; see `start_query`."""
        self._lease_status.check()
        try:
            ticket = decode(verify(signed, self._key), Ticket)
            check_inputs(ticket)
        except InvariantViolated as error:
            raise Unauthenticated(
                "The executor could not decode the query request (ticket) that it received."
            ) from error
        if ticket.expires_at_ms < time.time() * 1000:
            raise StaleEpoch(
                "The gateway's signed request (ticket) expired before it reached the executor. "
                "Retry the query."
            )
        fence(ticket, self._engine.spec.tenant, self._attached)
        if ticket.store_unreachable:
            self._lease_status.check_metastore_lost()
        return ticket

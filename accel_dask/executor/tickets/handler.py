"""Validate signed query requests (tickets), start their queries and count running queries."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial

from accel_dask.errors import InvariantViolated, MalformedData, StaleEpoch, Unauthenticated
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.engine.running import RunningQuery
from accel_dask.model.codec import encode
from accel_dask.model.reachability import ProbeReply
from accel_dask.model.serving.ticket import (
    Ticket,
    check_inputs,
    decode_ticket,
    fence,
    verify,
    verify_begun,
)
from accel_dask.system.logs import logged_query

_RESEND_SECONDS = 1.0
"""How long a resumed executor counts as in use while it waits for the query that resumed it."""


class LeaseStatus:
    """Tracks whether this executor can still accept new queries.

    The executor stops accepting queries when it is being replaced. It also stops at a deadline,
    which its host postpones for as long as the host is in contact with the metastore.
    """

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        """The deadline in monotonic seconds. All processes of a host share that clock."""
        self.is_draining = False
        self.last_change = 0
        """See `ProbeReply.last_change`."""

    def probe_reply(self) -> bytes:
        """Return the encoded `ProbeReply`, which is the payload of the response to a ping."""
        return encode(
            ProbeReply(
                last_change=self.last_change,
                has_expired=self._has_expired(),
                clock_ms=time.time_ns() // 1_000_000,
            )
        )

    def _has_expired(self) -> bool:
        return time.monotonic() > self.deadline

    def check(self) -> None:
        """Raise `StaleEpoch` if the executor must not accept tickets."""
        if self.is_draining:
            raise StaleEpoch("This executor is being replaced. Retry the query.")
        if self._has_expired():
            raise StaleEpoch(
                "This executor no longer accepts queries, because its host has not reached the "
                "metastore within gateway.frozen_serving_seconds. Restore that connection."
            )


class TicketHandler:
    """Validates an executor's incoming requests and starts their queries. Thread-safe."""

    def __init__(self, engine: Engine, lease_status: LeaseStatus) -> None:
        self._engine = engine
        self._lease_status = lease_status
        self._attached = frozenset(engine.spec.attachments)
        self._lock = threading.Lock()
        self._in_flight = 0
        self.used_at = time.monotonic() + _RESEND_SECONDS if engine.spec.resumptions else 0.0
        """The monotonic time at which a client's query last started or ended, or 0."""

    @property
    def in_flight(self) -> int:
        """The number of queries in flight."""
        return self._in_flight

    def start_query(
        self, signed: bytes, is_disconnected: Callable[[], bool], started_at: float
    ) -> tuple[RunningQuery, Callable[[], None]]:
        """Validate a ticket, start its query and compute the first batch.

        Return the query and a function that closes it. Call that function exactly once.

        Args:
            is_disconnected: Returns whether the sender has disconnected. Another thread polls it.
            started_at: The monotonic time at which the ticket arrived.

        Raises:
            Unauthenticated: If the ticket is not signed with the tenant's key, or is meant for
                another executor.
            VersionMismatch: If the sender's protocol version is not supported.
            StaleEpoch: If the ticket has expired, or refers to data that is not attached.
            AccelError: See `Engine.run`.
        """
        ticket = self._check_ticket(signed)
        with self._lock:
            self._in_flight += 1
            if not ticket.is_background:
                self.used_at = started_at
        try:
            query = self._engine.run(ticket, is_disconnected, started_at)
        except BaseException:
            self._ended(ticket)
            raise
        return query, partial(self._close, ticket, query)

    def check(self, header: memoryview, size: int) -> None:
        """Verify a ticket's signature using only the ticket's first bytes. See `verify_begun`."""
        verify_begun(header, size, *self._engine.peers.keys)

    def _close(self, ticket: Ticket, query: RunningQuery) -> None:
        query.close()
        self._ended(ticket)

    def _ended(self, ticket: Ticket) -> None:
        with self._lock:
            self._in_flight -= 1
            if not ticket.is_background:
                self.used_at = time.monotonic()

    def _check_ticket(self, signed: bytes) -> Ticket:
        """Decode a signed ticket and check that this executor can run it; see `start_query`."""
        self._lease_status.check()
        try:
            ticket = decode_ticket(verify(signed, *self._engine.peers.keys))
            check_inputs(ticket)
        except (InvariantViolated, MalformedData) as error:
            raise Unauthenticated(
                "The executor could not decode the query request (ticket) that it received."
            ) from error
        if ticket.executors and self._engine.spec.incarnation not in ticket.executors:
            raise Unauthenticated(
                "The query request (ticket) is meant for an executor that no longer listens at "
                "this address."
            )
        logged_query.set((ticket.query_id, self._engine.spec.tenant))  # The caller resets it.
        offset_ms = ticket.clock_offsets_ms.get(self._engine.spec.worker, 0)
        if ticket.expires_at_ms + offset_ms < time.time() * 1000:
            raise StaleEpoch(
                "The gateway's signed request (ticket) expired before it reached the executor. "
                "Retry the query."
            )
        fence(ticket, self._engine.spec.tenant, self._attached)
        return ticket

"""Takes tickets: checks them, has the engine run them, and knows what is under way."""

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
    """Whether this executor may serve: its lease, and whether it drains."""

    def __init__(self, lease_deadline: float, grace_seconds: float) -> None:
        self.lease_deadline = lease_deadline
        """Monotonic seconds, which all processes of a host share."""
        self.is_draining = False
        self._extended_at = lease_deadline
        self._grace_seconds = grace_seconds

    def extend(self, lease_deadline: float) -> None:
        """The host has renewed the lease, until then."""
        if lease_deadline > self.lease_deadline:
            self.lease_deadline = lease_deadline
            self._extended_at = time.monotonic()

    def check_lost_store(self) -> None:
        """Whether a gateway that does not reach the store may go on: only if this host does not
        reach it either. A lease is renewed well before half of its life has passed.

        Raises:
            StoreUnavailable: this host reaches the store.
        """
        if time.monotonic() < (self._extended_at + self.lease_deadline) / 2:
            raise StoreUnavailable(
                "this gateway has lost touch with the state store, and others have not; send the "
                "query to another gateway"
            )

    def check(self) -> None:
        """Raise `StaleEpoch` if no ticket may be taken."""
        if self.is_draining:
            raise StaleEpoch("this executor is being replaced; plan the query again")
        if time.monotonic() > self.lease_deadline + self._grace_seconds:
            raise StaleEpoch("this executor has lost its lease; plan the query again")


class TicketHandler:
    """Safe to use from several threads."""

    def __init__(self, engine: Engine, lease_status: LeaseStatus) -> None:
        self._engine = engine
        self._lease_status = lease_status
        self._key = bytes.fromhex(engine.spec.ticket_key)
        self._attached = frozenset(engine.spec.attachments)
        self._lock = threading.Lock()
        self._in_flight = 0

    @property
    def in_flight(self) -> int:
        """Queries under way."""
        return self._in_flight

    def answer(
        self, signed: bytes, is_gone: Callable[[], bool], started_at: float
    ) -> tuple[RunningQuery, Callable[[], None]]:
        """The query that a ticket orders, its first batch computed; and what is to be called once
        when nothing more is wanted of it.

        `is_gone` tells whether whoever sent the ticket is gone, and is called from another thread
        until then. `started_at`: monotonic seconds at which the ticket came.

        Raises:
            Unauthenticated: the ticket is not signed with the tenant's key.
            StaleEpoch: the ticket has expired, or is for data that is not here.
            StoreUnavailable: the ticket's gateway has lost touch with the state store; this host
                has not.
            AccelError: as `Engine.run`.
        """
        order = self._check_ticket(signed)
        with self._lock:
            self._in_flight += 1
        try:
            query = self._engine.run(order, is_gone, started_at)
        except BaseException:
            self._ended()
            raise
        return query, partial(self._close, query)

    def check(self, begun: memoryview, size: int) -> None:
        """See `verify_begun`."""
        verify_begun(begun, size, self._key)

    def _close(self, query: RunningQuery) -> None:
        query.close()
        self._ended()

    def _ended(self) -> None:
        with self._lock:
            self._in_flight -= 1

    def _check_ticket(self, signed: bytes) -> Ticket:
        """The ticket in `signed`, if this executor may answer it.

        Raises:
            Unauthenticated, StaleEpoch, StoreUnavailable: as `answer`.
        """
        self._lease_status.check()
        try:
            order = decode(verify(signed, self._key), Ticket)
            check_inputs(order)
        except InvariantViolated as error:
            raise Unauthenticated("this executor cannot read the ticket") from error
        if order.expires_at_ms < time.time() * 1000:
            raise StaleEpoch("the ticket has expired; plan the query again")
        fence(order, self._engine.spec.tenant, self._attached)
        if order.store_unreachable:
            self._lease_status.check_lost_store()
        return order

"""Sends a query to one or more executors, and uses the first one that returns a batch.

This technique is known as a hedged request.

One thread waits for all attempts at once. If one executor hangs, the other attempts continue and
the query's deadline still applies.
"""

from __future__ import annotations

import select
import time
from typing import Final

import pyarrow as pa

from accel_dask.errors import AccelError, ExecutorUnavailable
from accel_dask.model.routing import ExecutorRoute
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.wire.results import Incoming
from accel_dask.wire.ticket_calls import TicketCall
from flightsql_gateway.pipeline.execution.clients import ExecutorClients
from flightsql_gateway.pipeline.execution.streams import Stream


class Attempt:
    """One attempt to run a query on one executor. Created by `HedgedRequest`."""

    def __init__(self, plan: QueryPlan, route: ExecutorRoute) -> None:
        self.plan: Final = plan
        self.route: Final = route
        self.heard_at = time.monotonic()
        """The monotonic time when data last arrived from the executor."""
        self.failure: AccelError | None = None
        self.is_lost = False
        """Whether the executor was lost after it was sent the ticket. An executor is lost if it
        exits or its connection breaks.
        """
        self.call: TicketCall | None = None
        """The request to the executor, or None if the ticket could not be sent."""
        self._response = Incoming()
        self._first: pa.RecordBatch | None = None

    @property
    def has_ended(self) -> bool:
        return self._first is not None or self._response.is_complete or self.failure is not None

    def advance(self) -> None:
        """Read the frames that have arrived from the executor. Stop at the first batch."""
        assert self.call is not None
        try:
            while not self.has_ended and (found := self.call.poll()) is not None:
                self._first = self._response.take(found)
        except (AccelError, pa.ArrowException) as error:
            self.is_lost = not self._response.has_error_frame
            self.failure = (
                error
                if isinstance(error, AccelError)
                else ExecutorUnavailable(f"Cannot read the executor's response: {error}")
            )

    def stream(self, clients: ExecutorClients) -> Stream:
        """Return the result stream of a successful attempt."""
        assert self.call is not None
        return Stream(self.plan, self.route, self.call, self._response, self._first, clients)

    def close(self) -> None:
        """Close the call and discard its response."""
        if self.call is not None:
            self.call.close()


class HedgedRequest:
    """A group of attempts that run the same query, each on its own executor.

    Only `wake` may be called from other threads.
    """

    def __init__(self, query_id: str, clients: ExecutorClients) -> None:
        self.query_id: Final = query_id
        self.open: Final[list[Attempt]] = []
        """The attempts in progress."""
        self.sent_count = 0
        self._clients = clients
        self._failed: list[Attempt] = []
        """The attempts whose ticket could not be sent."""
        self._is_woken = False

    def send(self, plan: QueryPlan, route: ExecutorRoute, ticket: bytes) -> None:
        """Start an attempt on the executor at `route`."""
        attempt = Attempt(plan, route)
        self.sent_count += 1
        try:
            attempt.call = self._clients.send(route.address, ticket)
        except ExecutorUnavailable as error:
            attempt.failure = error
            self._failed.append(attempt)
            return
        self._clients.began(route.address)
        self.open.append(attempt)

    def next_ended(self, timeout_seconds: float) -> Attempt | None:
        """Wait until an attempt returns its first batch or fails, and return that attempt.

        Return None if the timeout expires or `wake` was called.
        """
        if self._failed:
            return self._failed.pop()
        if self._is_woken:
            return None
        waited = select.poll()
        by_descriptor = {}
        for attempt in self.open:
            assert attempt.call is not None
            by_descriptor[attempt.call.fileno()] = attempt
            waited.register(attempt.call, select.POLLIN)
        for descriptor, _ in waited.poll(timeout_seconds * 1000):
            attempt = by_descriptor[descriptor]
            attempt.heard_at = time.monotonic()
            attempt.advance()
            if attempt.has_ended:
                self.open.remove(attempt)
                if attempt.failure is not None:
                    self._end(attempt)
                return attempt
        return None

    def stream_of(self, attempt: Attempt) -> Stream:
        """Return the result stream of a successful attempt."""
        return attempt.stream(self._clients)

    def wake(self) -> None:
        """Cancel all attempts, so that `next_ended` returns."""
        self._is_woken = True
        for attempt in tuple(self.open):
            if attempt.call is not None:
                attempt.call.cancel()

    def silent(self, seconds: float) -> list[Attempt]:
        """Return the attempts whose executor has been unresponsive for more than `seconds`."""
        return [
            attempt
            for attempt in self.open
            if self._clients.silence(attempt.route.address, attempt.heard_at) > seconds
        ]

    def abandon(self, attempt: Attempt) -> None:
        self.open.remove(attempt)
        self._end(attempt)

    def end(self) -> None:
        """Abandon all attempts in progress."""
        for attempt in tuple(self.open):
            self.abandon(attempt)

    def _end(self, attempt: Attempt) -> None:
        attempt.close()
        self._clients.ended(attempt.route.address)

"""Executors asked for the answer to one query. The first that gives its first batch is taken.

One thread waits for all of them at once, so an executor that hangs holds up neither the query,
which is asked of another one meanwhile, nor its deadline.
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
    """One executor, asked once. Made by `HedgedRequest`."""

    def __init__(self, plan: QueryPlan, route: ExecutorRoute) -> None:
        self.plan: Final = plan
        self.route: Final = route
        self.heard_at = time.monotonic()
        """When the executor was last heard of."""
        self.failure: AccelError | None = None
        self.is_lost = False
        """Whether the executor ended, or broke off, while it had the ticket."""
        self.call: TicketCall | None = None
        """None: it could not be asked."""
        self._answer = Incoming()
        self._first: pa.RecordBatch | None = None

    @property
    def has_ended(self) -> bool:
        return self._first is not None or self._answer.is_whole or self.failure is not None

    def advance(self) -> None:
        """Take what is here of the answer, up to its first batch."""
        assert self.call is not None
        try:
            while not self.has_ended and (found := self.call.poll()) is not None:
                self._first = self._answer.take(found)
        except (AccelError, pa.ArrowException) as error:
            self.is_lost = not self._answer.has_told
            self.failure = (
                error
                if isinstance(error, AccelError)
                else ExecutorUnavailable(f"the executor's answer cannot be read: {error}")
            )

    def stream(self, clients: ExecutorClients) -> Stream:
        """The stream of an attempt that has ended well."""
        assert self.call is not None
        return Stream(self.plan, self.route, self.call, self._answer, self._first, clients)

    def close(self) -> None:
        """Nobody wants its answer any more."""
        if self.call is not None:
            self.call.close()


class HedgedRequest:
    """The attempts of one query. Used by one thread; `wake` by any."""

    def __init__(self, query_id: str, clients: ExecutorClients) -> None:
        self.query_id: Final = query_id
        self.open: Final[list[Attempt]] = []
        """Attempts that have not ended."""
        self.sent_count = 0
        self._clients = clients
        self._failed: list[Attempt] = []
        """Attempts whose executor could not be asked."""
        self._is_woken = False

    def send(self, plan: QueryPlan, route: ExecutorRoute, ticket: bytes) -> None:
        """Ask one more executor."""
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
        """The next attempt that ended, well or not; None: none did in time, or `wake`."""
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

    def taken(self, attempt: Attempt) -> Stream:
        """The stream of an attempt that has ended well."""
        return attempt.stream(self._clients)

    def wake(self) -> None:
        """The query is over: have `next_ended` return."""
        self._is_woken = True
        for attempt in tuple(self.open):
            if attempt.call is not None:
                attempt.call.cancel()

    def silent(self, seconds: float) -> list[Attempt]:
        """Attempts whose executor has been asked in vain, and not heard of for so long."""
        return [
            attempt
            for attempt in self.open
            if self._clients.silence(attempt.route.address, attempt.heard_at) > seconds
        ]

    def give_up(self, attempt: Attempt) -> None:
        self.open.remove(attempt)
        self._end(attempt)

    def end(self) -> None:
        """Give up all attempts that have not ended."""
        for attempt in tuple(self.open):
            self.give_up(attempt)

    def _end(self, attempt: Attempt) -> None:
        attempt.close()
        self._clients.ended(attempt.route.address)

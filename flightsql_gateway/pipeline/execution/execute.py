"""Runs a plan on an executor, retrying on other executors until the first batch arrives.

If an executor fails before the first batch, the query is retried on another executor or with a
newer plan. If an executor is unresponsive, the query is also sent to a second executor (a hedged
request), and the query's thread waits for both. A failure after the first batch is reported to the
client, because a retry cannot continue a partial result.
"""

from __future__ import annotations

import logging
import select
import time
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct

from accel_dask.errors import (
    AccelError,
    AuthError,
    ColdReadFailed,
    ColdStoreUnavailable,
    DeadlineExceeded,
    ExecutorUnavailable,
    GatherLimit,
    NotResident,
    ResourceExhausted,
    StaleEpoch,
)
from accel_dask.model.fair_slots import NO_USER
from accel_dask.model.routing import ExecutorRoute, RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.wire.ticket_calls import LOST_SECONDS, PATIENCE_SECONDS
from flightsql_gateway.pipeline.execution.clients import ExecutorClients
from flightsql_gateway.pipeline.execution.streams import POLL_SECONDS, ExecutorStream
from flightsql_gateway.pipeline.execution.tickets import ticket_of
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.run_lock import unlocked
from flightsql_gateway.routing.cache import RoutingCache

log = logging.getLogger(__name__)

MAX_LOST: Final = 3
"""A query is not retried after this many of its executors have crashed or disconnected."""
_FIRST_PAUSE_SECONDS: Final = 0.01
_MAX_PAUSE_SECONDS: Final = 0.1

_RETRYABLE: Final = (StaleEpoch, ExecutorUnavailable, ResourceExhausted, ColdReadFailed)
"""The retryable errors. After such an error, the query is sent to another replica of its data."""
_Candidates = Iterator[tuple[QueryPlan, ExecutorRoute]]


class Order(Struct, frozen=True, kw_only=True):
    """A request to execute one query."""

    query_id: str
    user: str = NO_USER
    parameters: bytes
    describe_only: bool
    is_background: bool = False
    """See `Ticket.is_background`."""
    plan: QueryPlan | None
    """The query's plan, or None if planning failed. The plan is based on the routing table
    `planned_on`.
    """
    planned_on: RoutingTable
    replan: Callable[[RoutingTable, frozenset[str]], QueryPlan]
    """A function that takes a routing table and returns a new plan for the query.

    Its second argument lists the addresses of executors to avoid if possible.
    """
    on_trouble: Callable[[], None] = lambda: None
    """A callback that runs whenever a missing, failed or unresponsive executor delays the query."""


class Execution:
    """Runs queries on executors. Thread-safe."""

    def __init__(
        self,
        routing: RoutingCache,
        clients: ExecutorClients,
        suspect: Callable[[str], None] = lambda _: None,
        retry_seconds: float = 5.0,
    ) -> None:
        """Create the execution stage.

        `suspect` is called with an executor's address whenever a query cannot reach that executor.
        """
        self.retry_seconds = retry_seconds
        """How long a query can wait for an executor. The wait also ends at the query's deadline."""
        self._suspect = suspect
        self._routing = routing
        self._clients = clients

    def start(self, order: Order, scope: CancelScope) -> ExecutorStream:
        """Run `order` and return its result stream once the first batch has arrived.

        Raises:
            QueryError: If the query itself caused the failure. It is not retried.
            NotResident, StaleEpoch, ExecutorUnavailable, ResourceExhausted: If no executor could
                run the query within `retry_seconds` and its deadline.
            DeadlineExceeded, QueryCancelled: If `scope` has ended.
        """
        run = _Run(order, scope, self._routing, self._clients, self._is_gone)
        retry_until = time.monotonic() + self.retry_seconds
        pause = _FIRST_PAUSE_SECONDS
        while True:
            table = self._routing.current()
            try:
                return run.attempt(table)
            except (NotResident, StaleEpoch, ExecutorUnavailable) as error:
                order.on_trouble()
                give_up_at = min(retry_until + run.resume_seconds, scope.deadline)
                if time.monotonic() + pause >= give_up_at or run.lost >= MAX_LOST:
                    raise
                log.info("Query %s is waiting for an executor: %s", order.query_id, error)
                last_error = error
            with unlocked():
                self._routing.wait_newer(table, pause)
            if time.monotonic() >= give_up_at:  # This error is more useful than DeadlineExceeded.
                raise last_error
            scope.remaining()
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)

    def _is_gone(self, address: str) -> None:
        self._clients.note_failure(address)
        self._suspect(address)
        self._routing.is_gone(address)


class _Run:
    """Tracks one query from the start of execution until its first batch arrives."""

    lost = 0
    """The number of executors that crashed or disconnected while running the query."""
    resume_seconds = 0.0
    """How long the failed requests waited for resumptions. This time does not limit retries."""
    _sent = 0
    _failure: AccelError | None = None
    """The error to raise if no executor remains."""
    _store_error: ColdStoreUnavailable | None = None
    _avoid: frozenset[str] = frozenset()

    def __init__(
        self,
        order: Order,
        scope: CancelScope,
        routing: RoutingCache,
        clients: ExecutorClients,
        on_gone: Callable[[str], None],
    ) -> None:
        self._order = order
        self._scope = scope
        self._key = routing.ticket_key()
        self._clock_offsets_ms = routing.clock_offsets_ms
        self._clients = clients
        self._on_gone = on_gone
        self._open: dict[int, ExecutorStream] = {}
        """The requests that await their first batch, by file descriptor."""

    def attempt(self, table: RoutingTable) -> ExecutorStream:
        """Try the executors in `table` until one responds, and return its result stream.

        Raises:
            AccelError: If all available executors fail; see `Execution.start`.
        """
        candidates = self._candidates(table)
        try:
            self._send(candidates)
            self._scope.on_end(self._cancel)
            while self._open:
                if (stream := self._wait(candidates)) is not None:
                    stream.retries = self._sent - 1
                    self._scope.on_end(stream.cancel)
                    return stream
                self._scope.check()
                self._check_liveness(candidates)
            raise self._failure or NotResident(
                "No executor is currently available for the tenant. Retry the query later."
            )
        except BaseException as error:
            self._scope.on_end(None)
            if isinstance(error, DeadlineExceeded) and self._store_error is not None:
                raise self._store_error from error  # This failure caused the timeout.
            raise
        finally:
            while self._open:
                self._open.popitem()[1].close()
            self._failure = None

    def _send(self, candidates: _Candidates) -> None:
        """Send the query to the next candidate that accepts a connection, if there is one."""
        order = self._order
        while self.lost < MAX_LOST and (candidate := next(candidates, None)) is not None:
            plan, route = candidate
            ticket = ticket_of(
                plan, self._key, self._scope.remaining(), order.query_id, order.user,
                parameters=order.parameters, describe_only=order.describe_only,
                clock_offsets_ms=self._clock_offsets_ms(),
                is_background=order.is_background,
            )  # fmt: skip
            self._sent += 1
            try:
                stream = ExecutorStream(plan, route, ticket, self._clients)
            except ExecutorUnavailable as error:
                self._failed(plan, route, error, is_gone=True)
            else:
                self._open[stream.call.fileno()] = stream
                return

    def _wait(self, candidates: _Candidates) -> ExecutorStream | None:
        """Wait briefly for a first batch, and return its stream. Replace a failed request."""
        poller = select.poll()
        for descriptor in self._open:
            poller.register(descriptor, select.POLLIN)
        with unlocked():
            events = poller.poll(POLL_SECONDS * 1000)
        for descriptor, _ in events:
            stream = self._open[descriptor]
            try:
                if stream.has_started():
                    return self._open.pop(descriptor)
                continue
            except AccelError as error:
                failure = error
            self._open.pop(descriptor).close()
            self._scope.check()  # A cancellation also breaks the connection.
            is_lost = not stream.has_error_frame
            self.lost += is_lost
            self.resume_seconds += stream.call.resume_ms / 1000
            self._failed(stream.plan, stream.executor, failure, is_gone=is_lost)
            self._send(candidates)
            break
        return None

    def _check_liveness(self, candidates: _Candidates) -> None:
        """Hedge the requests to unresponsive executors, and abandon them after `LOST_SECONDS`."""
        for descriptor, stream in tuple(self._open.items()):
            seconds, route = stream.silent_seconds(), stream.executor
            if seconds > PATIENCE_SECONDS and not stream.is_hedged:
                stream.is_hedged = True
                self._order.on_trouble()
                self._send(candidates)
            if seconds > LOST_SECONDS * stream.call.tolerance:
                log.warning(
                    "Query %s: the executor at %s is not responding.",
                    self._order.query_id,
                    route.address,
                )
                self._avoid |= {route.address}
                self._open.pop(descriptor).close()
                self._on_gone(route.address)
                self._failure = _unavailable(route)

    def _cancel(self) -> None:
        for stream in tuple(self._open.values()):
            stream.cancel()

    def _candidates(self, table: RoutingTable) -> _Candidates:
        """Yield each executor that can run the query, with a plan for it. The best comes first.

        The plan of a distributed query names only one coordinating executor. To find more
        candidates, this method makes a new plan that avoids the executors already tried.
        """
        plan, planned_on = self._order.plan, self._order.planned_on
        if (
            plan is None
            or self._avoid
            or not (table is planned_on or table.is_same_for(plan.tenant, planned_on))
        ):
            plan = self._order.replan(table, self._avoid)
        seen: set[str] = set()
        while True:
            fragment = plan.fragments[0]
            # The sort is stable, so equally busy executors are tried in the plan's order.
            routes = fragment.candidates
            if len(routes) > 1:
                routes = tuple(sorted(routes, key=self._rank))
            tried = len(seen)
            for route in routes:
                if route.address not in seen:
                    seen.add(route.address)
                    yield plan, route
            if len(seen) == tried:
                return
            if not fragment.inputs and not any(used.rollup for used in plan.datasets):
                # Replanning finds more candidates only if the query is distributed or reads a
                # rollup. Cold executors have no rollups, so they need a different plan.
                return
            try:
                plan = self._order.replan(table, self._avoid | seen)
            except AccelError as error:
                log.info(
                    "Query %s has no alternative plan: %s", self._order.query_id, error.for_logs()
                )
                return

    def _rank(self, route: ExecutorRoute) -> tuple[bool, bool, int]:
        clients, address = self._clients, route.address
        return (
            route.is_unreachable or clients.was_silent(address),
            route.is_cold,
            clients.in_flight(address),
        )

    def _failed(
        self, plan: QueryPlan, route: ExecutorRoute, error: AccelError, *, is_gone: bool
    ) -> None:
        """Record the failure of a request, and raise `error` unless the query can be retried."""
        log.info(
            "Query %s of tenant %s failed on executor %s/%d at %s: %s",
            self._order.query_id, route.tenant, route.worker, route.generation, route.address,
            error.for_logs(),
        )  # fmt: skip
        if isinstance(error, ColdStoreUnavailable):
            self._store_error = error
        if isinstance(error, AuthError):
            # The gateway's signature was rejected, not the user's credentials. Either the cluster
            # key changed or a different process listens at that address.
            log.warning("The executor at %s rejected the ticket: %s", route.address, error)
            self._on_gone(route.address)
            error = ExecutorUnavailable(
                "The executor rejected the gateway's ticket. Retry the query."
            )
        elif isinstance(error, ExecutorUnavailable):
            self._avoid |= {route.address} if plan.fragments[0].inputs else set()
            if is_gone:
                self._clients.forget(route.address)
                self._on_gone(route.address)
            error = _unavailable(route)
        elif isinstance(error, GatherLimit) and plan.fragments[0].splits_bucket:
            raise NotResident.of_split_bucket(route.tenant) from error
        elif not isinstance(error, _RETRYABLE):
            raise error
        self._failure = error
        self._order.on_trouble()


def _unavailable(route: ExecutorRoute) -> ExecutorUnavailable:
    return ExecutorUnavailable(
        f"The executor of tenant {route.tenant} on {route.worker} is not responding. Retry the "
        "query."
    )

"""Runs a plan on an executor, retrying on other executors until the first batch arrives.

If an executor fails before the first batch, the query is retried on another executor or with a
newer plan. If an executor is unresponsive, the query is also sent to a second executor. A failure
after the first batch is reported to the client, because a retry cannot continue a partial result.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import (
    AccelError,
    AuthError,
    ColdReadFailed,
    ColdStoreUnavailable,
    DeadlineExceeded,
    ExecutorUnavailable,
    NotResident,
    ResourceExhausted,
    StaleEpoch,
)
from accel_dask.model.fair_slots import NO_USER
from accel_dask.model.routing import ExecutorRoute, RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.wire.ticket_calls import LOST_SECONDS, PATIENCE_SECONDS
from flightsql_gateway.pipeline.execution.attempts import Attempt, HedgedRequest
from flightsql_gateway.pipeline.execution.clients import ExecutorClients
from flightsql_gateway.pipeline.execution.streams import Stream
from flightsql_gateway.pipeline.execution.tickets import TicketContext, ticket_of
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.routing.cache import RoutingCache

log = logging.getLogger(__name__)

MAX_LOST: Final = 3
"""A query is not retried after this many of its executors have crashed or disconnected."""
_FIRST_PAUSE_SECONDS: Final = 0.01
_MAX_PAUSE_SECONDS: Final = 0.1
_POLL_SECONDS: Final = 0.1

_RETRYABLE: Final = (StaleEpoch, ExecutorUnavailable, ResourceExhausted, ColdReadFailed)
"""The retryable errors. After such an error, the query is sent to another replica of its data."""
_Candidate = tuple[QueryPlan, ExecutorRoute]


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """A request to execute one query."""

    query_id: str
    user: str = NO_USER
    parameters: bytes
    describe_only: bool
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

    def start(self, order: Order, scope: CancelScope) -> Stream:
        """Run `order` and return its result stream once the first batch has arrived.

        Raises:
            QueryError: If the query itself caused the failure. It is not retried.
            NotResident, StaleEpoch, ExecutorUnavailable, ResourceExhausted: If no executor could
                run the query within `retry_seconds` and its deadline.
            DeadlineExceeded, QueryCancelled: If `scope` has ended.
        """
        context = TicketContext(
            query_id=order.query_id,
            user=order.user,
            parameters=order.parameters,
            describe_only=order.describe_only,
            key=self._routing.ticket_key(),
        )
        run = _Run(context, self._clients, order, scope, self._is_gone)
        give_up_at = min(time.monotonic() + self.retry_seconds, scope.deadline)
        pause = _FIRST_PAUSE_SECONDS
        while True:
            scope.remaining()
            table = self._routing.current()
            try:
                return run.attempt(table)
            except (NotResident, StaleEpoch, ExecutorUnavailable) as error:
                order.on_trouble()
                if time.monotonic() + pause >= give_up_at or run.lost >= MAX_LOST:
                    raise
                log.info("Query %s is waiting for an executor: %s", order.query_id, error)
                last_error = error
            self._routing.wait_newer(table, pause)
            if time.monotonic() >= give_up_at:  # This error is more useful than DeadlineExceeded.
                raise last_error
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)

    def _is_gone(self, address: str) -> None:
        self._clients.note_failure(address)
        self._suspect(address)
        self._routing.is_gone(address)


class _Run:
    """Tracks one query from the start of execution until its first batch arrives."""

    def __init__(
        self,
        context: TicketContext,
        clients: ExecutorClients,
        order: Order,
        scope: CancelScope,
        on_gone: Callable[[str], None],
    ) -> None:
        self.lost = 0
        """The number of executors that crashed or disconnected while running the query."""
        self._store_error: ColdStoreUnavailable | None = None
        self._on_gone = on_gone
        self._clients = clients
        self._order = order
        self._scope = scope
        self._context = context
        self._race = HedgedRequest(order.query_id, clients)
        self._avoid: frozenset[str] = frozenset()

    def attempt(self, table: RoutingTable) -> Stream:
        """Run the query with the routing table `table`, and return its result stream.

        Executors are tried until one succeeds.

        Raises:
            AccelError: If all available executors fail; see `Execution.start`.
        """
        candidates = self._candidates(table)
        first = next(candidates, None)
        if first is None:
            raise NotResident(
                "No executor is currently available for the tenant. Retry the query later."
            )
        self._scope.on_end(self._race.wake)
        try:
            return self._first_of(first, candidates)
        except BaseException as error:
            self._scope.on_end(None)
            if isinstance(error, DeadlineExceeded) and self._store_error is not None:
                raise self._store_error from error  # This failure caused the timeout.
            raise
        finally:
            self._race.end()

    def _first_of(self, first: _Candidate, others: Iterator[_Candidate]) -> Stream:
        race = self._race
        self._send(first)
        hedged: set[int] = set()
        while True:
            ended = race.next_ended(_POLL_SECONDS)
            if ended is not None and ended.failure is None:
                return self._accept(ended)
            self._scope.check()
            if ended is not None:
                assert ended.failure is not None
                failure = self._failed(ended, ended.failure)
                if not isinstance(failure, _RETRYABLE):
                    raise failure
                if not self._send_to_next(others) and not race.open:
                    raise failure
            for attempt in race.silent(PATIENCE_SECONDS):
                if id(attempt) not in hedged:
                    hedged.add(id(attempt))
                    self._send_to_next(others)
            self._abandon_unresponsive()

    def _abandon_unresponsive(self) -> None:
        """Abandon the attempts whose executors have been unresponsive for `LOST_SECONDS`.

        Raises:
            ExecutorUnavailable: If no other attempt remains.
        """
        race = self._race
        for attempt in race.silent(LOST_SECONDS):
            log.warning(
                "Query %s: the executor at %s is not responding.",
                self._order.query_id,
                attempt.route.address,
            )
            self._avoid |= {attempt.route.address}
            race.abandon(attempt)
            self._on_gone(attempt.route.address)
            if not race.open:
                raise _unavailable(attempt.route)

    def _accept(self, ended: Attempt) -> Stream:
        stream = self._race.stream_of(ended)
        stream.retries = self._race.sent_count - 1
        self._scope.on_end(stream.cancel)
        return stream

    def _candidates(self, table: RoutingTable) -> Iterator[_Candidate]:
        """Yield each executor that can run the query, with a plan for it. The best comes first.

        The plan of a distributed query names only one coordinating executor. To find more
        candidates, this method makes a new plan that avoids the executors already tried.
        """
        plan = self._order.plan
        if plan is None or table is not self._order.planned_on or self._avoid:
            plan = self._order.replan(table, self._avoid)
        seen: set[str] = set()
        while True:
            fragment = plan.fragments[0]
            # The sort is stable, so equally busy executors are tried in the plan's order.
            routes = fragment.candidates
            if len(routes) > 1:
                routes = tuple(sorted(routes, key=self._rank))
            new = [route for route in routes if route.address not in seen]
            if not new:
                return
            for route in new:
                seen.add(route.address)
                yield plan, route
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

    def _send(self, candidate: _Candidate) -> None:
        plan, route = candidate
        scope = self._scope
        ticket = ticket_of(plan, plan.fragments[0], self._context, scope.remaining())
        self._race.send(plan, route, ticket)

    def _send_to_next(self, others: Iterator[_Candidate]) -> bool:
        self._order.on_trouble()
        candidate = next(others, None) if self.lost < MAX_LOST else None
        if candidate is not None:
            self._send(candidate)
        return candidate is not None

    def _failed(self, attempt: Attempt, error: AccelError) -> AccelError:
        route = attempt.route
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
            return ExecutorUnavailable(
                "The executor rejected the gateway's ticket. Retry the query."
            )
        if isinstance(error, ExecutorUnavailable):
            self._avoid |= {route.address} if attempt.plan.fragments[0].inputs else set()
            self.lost += attempt.is_lost
            if attempt.is_lost or attempt.call is None:
                self._clients.forget(route.address)
                self._on_gone(route.address)
            return _unavailable(route)
        return error


def _unavailable(route: ExecutorRoute) -> ExecutorUnavailable:
    return ExecutorUnavailable(
        f"The executor of tenant {route.tenant} on {route.worker} is not responding. Retry the "
        "query."
    )

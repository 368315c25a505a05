"""Runs a plan's fragment on an executor, and on others until the first batch is here.

Up to the first batch any failure of an executor is retried, on another one or by a newer plan,
and an executor that hangs is overtaken by another; after it a failure is the client's to see,
because answers are never spliced.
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
"""A query whose executors end while they work on it is not given to more than these."""
_FIRST_PAUSE_SECONDS: Final = 0.01
_MAX_PAUSE_SECONDS: Final = 0.1
_TURN_SECONDS: Final = 0.1

_ELSEWHERE: Final = (StaleEpoch, ExecutorUnavailable, ResourceExhausted, ColdReadFailed)
"""What another executor with the same data may do better."""
_Candidate = tuple[QueryPlan, ExecutorRoute]


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """One query on its way to an executor."""

    query_id: str
    parameters: bytes
    describe_only: bool
    plan: QueryPlan | None
    """The plan on the routing table `planned_on`, or None if there was none."""
    planned_on: RoutingTable
    replan: Callable[[RoutingTable, frozenset[str]], QueryPlan]
    """The query's plan on a routing table, without executors at some addresses if it can be."""


class Execution:
    """Sends orders to executors. Safe to use from several threads."""

    def __init__(
        self,
        routing: RoutingCache,
        clients: ExecutorClients,
        store_unreachable: Callable[[], bool] = lambda: False,
        retry_seconds: float = 5.0,
    ) -> None:
        """`store_unreachable`: see `Ticket.store_unreachable`."""
        self.retry_seconds = retry_seconds
        """How long a query waits for an executor to become available, within its deadline."""
        self._store_unreachable = store_unreachable
        self._routing = routing
        self._clients = clients

    def start(self, order: Order, scope: CancelScope) -> Stream:
        """The stream of `order`, with its first batch computed.

        Raises:
            QueryError: the query's own fault; not tried again.
            NotResident, StaleEpoch, ExecutorUnavailable, ResourceExhausted: nobody could run it
                within `retry_seconds` and the call's deadline.
            DeadlineExceeded, QueryCancelled: the call ended.
        """
        context = TicketContext(
            query_id=order.query_id,
            parameters=order.parameters,
            describe_only=order.describe_only,
            key=self._routing.ticket_key(),
            store_unreachable=self._store_unreachable(),
        )
        run = _Run(context, self._clients, order, scope, self._routing.is_gone)
        give_up_at = min(time.monotonic() + self.retry_seconds, scope.deadline)
        pause = _FIRST_PAUSE_SECONDS
        while True:
            scope.remaining()
            table = self._routing.current()
            try:
                return run.attempt(table)
            except (NotResident, StaleEpoch, ExecutorUnavailable) as error:
                if time.monotonic() + pause >= give_up_at or run.lost >= MAX_LOST:
                    raise
                log.info("query %s waits for an executor: %s", order.query_id, error)
                waits_for = error
            self._routing.wait_newer(table, pause)
            if time.monotonic() >= give_up_at:  # woken late: this says more than the deadline
                raise waits_for
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)


class _Run:
    """One order, until its first batch is here."""

    def __init__(
        self,
        context: TicketContext,
        clients: ExecutorClients,
        order: Order,
        scope: CancelScope,
        on_gone: Callable[[str], None],
    ) -> None:
        self.lost = 0
        """Executors that ended while they worked on it."""
        self._dead_store: ColdStoreUnavailable | None = None
        self._on_gone = on_gone
        self._clients = clients
        self._order = order
        self._scope = scope
        self._context = context
        self._race = HedgedRequest(order.query_id, clients)
        self._avoid: frozenset[str] = frozenset()

    def attempt(self, table: RoutingTable) -> Stream:
        """The first stream that any executor of the plan on `table` gives.

        Raises:
            AccelError: as `Execution.start`, for all that can run it now.
        """
        candidates = self._candidates(table)
        first = next(candidates, None)
        if first is None:
            raise NotResident("the tenant has no executor at the moment")
        self._scope.on_end(self._race.wake)
        try:
            return self._first_of(first, candidates)
        except BaseException as error:
            self._scope.on_end(None)
            if isinstance(error, DeadlineExceeded) and self._dead_store is not None:
                raise self._dead_store from error  # what the time went into
            raise
        finally:
            self._race.end()

    def _first_of(self, first: _Candidate, others: Iterator[_Candidate]) -> Stream:
        race = self._race
        self._ask(first)
        overtaken: set[int] = set()
        while True:
            ended = race.next_ended(_TURN_SECONDS)
            if ended is not None and ended.failure is None:
                return self._taken(ended)
            self._scope.check()
            if ended is not None:
                assert ended.failure is not None
                failure = self._failed(ended, ended.failure)
                if not isinstance(failure, _ELSEWHERE):
                    raise failure
                if not self._ask_next(others) and not race.open:
                    raise failure
            for attempt in race.silent(PATIENCE_SECONDS):
                if id(attempt) not in overtaken:
                    overtaken.add(id(attempt))
                    self._ask_next(others)
            self._give_up_silent()

    def _give_up_silent(self) -> None:
        """
        Raises:
            ExecutorUnavailable: nobody else is at work on it.
        """
        race = self._race
        for attempt in race.silent(LOST_SECONDS):
            log.warning("query %s: %s is silent", self._order.query_id, attempt.route.address)
            self._avoid |= {attempt.route.address}
            race.give_up(attempt)
            self._on_gone(attempt.route.address)
            if not race.open:
                raise _unavailable(attempt.route)

    def _taken(self, ended: Attempt) -> Stream:
        stream = self._race.taken(ended)
        stream.retries = self._race.sent_count - 1
        self._scope.on_end(stream.cancel)
        return stream

    def _candidates(self, table: RoutingTable) -> Iterator[_Candidate]:
        """Who can run the query, best first. The plan of a spread query names one executor to
        ask; after it comes whoever can take its place in another plan."""
        plan = self._order.plan
        if plan is None or table is not self._order.planned_on or self._avoid:
            plan = self._order.replan(table, self._avoid)
        seen: set[str] = set()
        while True:
            fragment = plan.fragments[0]
            # Stable: executors that are equally busy are asked in the plan's order.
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
                return  # else there is another plan: rollups are on hot executors alone
            try:
                plan = self._order.replan(table, self._avoid | seen)
            except AccelError as error:
                log.info("query %s has no other plan: %s", self._order.query_id, error.for_logs())
                return

    def _rank(self, route: ExecutorRoute) -> tuple[bool, bool, int]:
        clients, address = self._clients, route.address
        return clients.was_silent(address), route.is_cold, clients.in_flight(address)

    def _ask(self, candidate: _Candidate) -> None:
        plan, route = candidate
        scope = self._scope
        ticket = ticket_of(plan, plan.fragments[0], self._context, scope.remaining())
        self._race.send(plan, route, ticket)

    def _ask_next(self, others: Iterator[_Candidate]) -> bool:
        candidate = next(others, None) if self.lost < MAX_LOST else None
        if candidate is not None:
            self._ask(candidate)
        return candidate is not None

    def _failed(self, attempt: Attempt, error: AccelError) -> AccelError:
        route = attempt.route
        log.info(
            "query %s of tenant %s: executor %s/%d at %s: %s",
            self._order.query_id, route.tenant, route.worker, route.generation, route.address,
            error.for_logs(),
        )  # fmt: skip
        if isinstance(error, ColdStoreUnavailable):
            self._dead_store = error
        if isinstance(error, AuthError):
            # Our signature, not the user's: the cluster's key changed, or another listens there.
            log.warning("executor at %s refused the ticket: %s", route.address, error)
            return ExecutorUnavailable("the executor did not accept the ticket")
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
        f"the executor of tenant {route.tenant} on {route.worker} does not answer at the "
        "moment; send the query again"
    )

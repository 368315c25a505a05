"""Runs queries that no client is waiting for.

A background query writes no receipt and never uses a fallback engine. Its shard reads are not
counted. It runs only in a spare slot, and is canceled as soon as a client's query has to wait for a
slot. Executors do not give background queries a lower priority. The caller must therefore also use
a `CpuBudget` to limit these queries.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Final

from accel_dask.errors import AccelError, InvariantViolated, ResourceExhausted
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.admission.slots import AdmissionController
from flightsql_gateway.pipeline.execution.execute import Execution, Order
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.record import BatchStream
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor, CancelScope
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result_cache.entries import CachedResult

MAX_SQL_LENGTH: Final = 16 * 1024
"""The maximum length of a background query's SQL. Planning a longer statement would hold the GIL
for too long.
"""


def can_rerun(entry: CachedResult) -> bool:
    """Return whether a background query can compute the result of `entry` again."""
    return not entry.is_from_fallback and len(entry.query.sql) <= MAX_SQL_LENGTH


def outcome_of(error: AccelError, ordinary: str) -> str:
    """Return the metric label for a failed background query: `ordinary`, unless it is a bug."""
    return "bug" if isinstance(error, InvariantViolated) else ordinary


class CpuBudget:
    """Limits work to a fraction of one core on average. Only one thread may record usage."""

    def __init__(
        self, share: float, burst_seconds: float = 0.0, clock: Callable[[], float] = time.monotonic
    ) -> None:
        """Create a budget that allows `share` CPU seconds per second.

        Unused CPU time accumulates, up to `burst_seconds`, and can be spent later.
        """
        self._share = share
        self._burst_seconds = burst_seconds
        self._clock = clock
        self._seconds, self._updated_at = burst_seconds, clock()

    def charge(self, cpu_seconds: float) -> None:
        self._seconds, self._updated_at = self._left() - cpu_seconds, self._clock()

    def is_available(self) -> bool:
        """Return whether more work can start."""
        return self._share > 0 and self._left() >= 0

    def _left(self) -> float:
        earned = (self._clock() - self._updated_at) * self._share
        return min(self._seconds + earned, self._burst_seconds)

    @contextmanager
    def charging_thread(self) -> Iterator[None]:
        """Charge this budget for the calling thread's CPU time during the `with` block."""
        started = time.thread_time()
        try:
            yield
        finally:
            self.charge(time.thread_time() - started)


class BackgroundQueries:
    """Runs background queries. The caller chooses the routing table. Thread-safe."""

    def __init__(
        self,
        planner: Planner,
        admission: AdmissionController,
        execution: Execution,
        monitor: CancelMonitor,
    ) -> None:
        self.planner: Final = planner
        self.admission: Final = admission
        self._execution = execution
        self._monitor = monitor

    @contextmanager
    def scope(self, plan: QueryPlan, is_cancelled: Callable[[], bool]) -> Iterator[CancelScope]:
        """Yield a cancel scope for `plan`. The scope ends if a client has to wait for a slot."""

        def must_stop() -> bool:
            return is_cancelled() or self.admission.load(plan.tenant)[1] > 0

        deadline = time.monotonic() + plan.limits.deadline_ms / 1000
        with closing(self._monitor.open(must_stop, deadline, "The query timed out.")) as scope:
            yield scope

    @contextmanager
    def run(
        self,
        query: Query,
        plan: QueryPlan,
        table: RoutingTable,
        scope: CancelScope,
        budget: CpuBudget,
    ) -> Iterator[BatchStream]:
        """Run `plan` and yield its result stream. The plan must be based on `table`.

        The executors' CPU time is charged to `budget`.

        Raises:
            ResourceExhausted: If the tenant has no slot to spare, or its executor is suspended.
            AccelError: If the query fails, times out or is canceled.
        """
        slot = self.admission.admit_spare(plan.tenant, table.quota_of(plan.tenant))
        if slot is None:
            raise ResourceExhausted(f"Tenant {plan.tenant} has no slot for a background query.")

        def replan(_current: RoutingTable, avoid: frozenset[str]) -> QueryPlan:
            return self.planner.plan_aside(query, table, avoid=avoid) if avoid else plan

        order = Order(
            query_id=secrets.token_hex(16),
            parameters=query.parameters,
            describe_only=False,
            is_background=True,
            plan=plan,
            planned_on=table,
            replan=replan,
        )
        started, measured = time.monotonic(), None
        try:
            with closing(self._execution.start(order, scope)) as stream:
                yield stream
                measured = stream.measured
        finally:
            slot.release()
            # A query that did not finish has no measurement, and may have used all its threads.
            at_most = (time.monotonic() - started) * plan.limits.threads
            budget.charge(measured.total_cpu_ms / 1000 if measured else at_most)

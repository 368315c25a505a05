"""Admission control: limits how many queries run at once, per tenant and per gateway.

Other queries wait in a queue. A query is rejected immediately if its predicted wait is too long.
Every rejection is a `ResourceExhausted` error that includes a retry delay.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    QueryCancelled,
    ResourceExhausted,
    Unauthenticated,
)
from accel_dask.model.ids import TenantId
from accel_dask.model.member import TenantLoad
from accel_dask.model.tenant import Quota
from flightsql_gateway.pipeline.admission.fair_queue import FairQueue, Limit, Line, ShedReason
from flightsql_gateway.pipeline.requests.cancellation import CancelScope

_MIN_RETRY_MS: Final = 50
_MAX_RETRY_MS: Final = 60_000
_POLL_SECONDS: Final = 0.1
"""How often a waiting query rechecks its tenant's limit.

Polling is needed because the limit can change without notice when the gateway's lease expires.
"""
DEFAULT_SLOTS: Final = 64


class _Waiter:
    """A query that is waiting for a slot."""

    __slots__ = ("error", "predicted_seconds", "turn")

    def __init__(self) -> None:
        self.turn: Final = threading.Event()
        """An event that is set when the query gets a slot, or when the wait is aborted."""
        self.predicted_seconds: float | None = None
        """The query's predicted duration. It is set when the query gets a slot."""
        self.error: AccelError | None = None
        """The error that aborted the wait, if any."""


class Slot:
    """A slot, which lets one query run. Releasing a slot a second time has no effect."""

    __slots__ = (
        "_admission",
        "is_held",
        "is_typical",
        "line",
        "predicted_seconds",
        "queue_ms",
        "taken_at",
    )

    def __init__(
        self,
        admission: AdmissionController,
        line: Line[_Waiter],
        predicted_seconds: float,
        taken_at: float,
        queue_ms: float,
    ) -> None:
        self.queue_ms: Final = queue_ms
        self.line: Final = line
        self.predicted_seconds: Final = predicted_seconds
        self.taken_at: Final = taken_at
        self.is_held = True
        self.is_typical = True
        """Whether the query's duration is used to predict later waiting times.

        This is False for background queries, and for queries that were delayed by a failure.
        """
        self._admission = admission

    def release(self) -> None:
        self._admission.end(self)


@dataclass(frozen=True, slots=True)
class Demand:
    """A tenant's demand for slots in this gateway."""

    running: int
    present: int
    """The number of running and waiting queries."""
    peak: int
    """The peak number of running and waiting queries since `demand` was last called."""


class AdmissionController:
    """Assigns the slots of one gateway to queries. Thread-safe."""

    def __init__(
        self,
        slots: int = DEFAULT_SLOTS,
        limit: Limit = lambda _, quota: quota.concurrency,
        on_wait: Callable[[], None] = lambda: None,
    ) -> None:
        """Create a controller that calls `on_wait` whenever a query starts to wait."""
        self._lock = threading.Lock()
        self._queue: FairQueue[_Waiter] = FairQueue(slots, limit)
        self._on_wait = on_wait

    def admit(self, tenant: TenantId, quota: Quota, scope: CancelScope) -> Slot:
        """Return a slot for one query, waiting for it if necessary.

        Raises:
            ResourceExhausted: If the queue is full or no slot becomes free in time.
            Unauthenticated: If the tenant is deleted during the wait.
            QueryCancelled: If the query is canceled during the wait.
        """
        started = time.monotonic()
        with self._lock:
            line = self._queue.line(tenant, quota)
            predicted = self._queue.enter(line)
            if predicted is not None:
                return Slot(self, line, predicted, started, 0.0)
            self._check_queue(line, scope.deadline - started)
            waiter = _Waiter()
            self._queue.join(line, waiter)
        until = min(started + quota.queue_wait_ms / 1000, scope.deadline)
        self._on_wait()
        scope.on_end(waiter.turn.set)
        try:
            while not waiter.turn.wait(min(max(until - time.monotonic(), 0.0), _POLL_SECONDS)):
                if time.monotonic() >= until:
                    break
                self.limits_changed()  # The limit depends on the lease's expiry time.
        finally:
            scope.on_end(None)
            predicted = self._stop_waiting(line, waiter)
        if predicted is None:
            raise self._wait_error(line, waiter, scope)
        now = time.monotonic()
        return Slot(self, line, predicted, now, (now - started) * 1000)

    def admit_spare(self, tenant: TenantId, quota: Quota) -> Slot | None:
        """Return a slot for a background query, or None if the tenant has no spare slot.

        A background query never takes the last free slot, which is reserved for client queries.
        """
        with self._lock:
            queue, line = self._queue, self._queue.line(tenant, quota)
            free = min(queue.limit_of(line) - line.running, queue.slots - queue.running)
            if free <= 1 or (predicted := queue.enter(line)) is None:
                return None
            slot = Slot(self, line, predicted, time.monotonic(), 0.0)
            slot.is_typical = False
            return slot

    def share(self, tenant: TenantId, quota: Quota) -> int:
        """Return the number of queries that the tenant can currently run in this gateway."""
        with self._lock:
            return self._queue.limit_of(self._queue.line(tenant, quota))

    def _check_queue(self, line: Line[_Waiter], seconds_left: float) -> None:
        """Check that the query can join the queue.

        Raises:
            ResourceExhausted: If the queue is full or the predicted wait is too long.
        """
        quota, waiting = line.quota, len(line.waiting)
        if waiting >= quota.queue_length:
            raise self._shed(
                line,
                ShedReason.QUEUE_FULL,
                f"The tenant's queue is full (queue_length is {quota.queue_length}).",
            )
        wait = line.predicted_seconds(self._slots_of(line))
        allowed = min(quota.queue_wait_ms / 1000, seconds_left)
        if wait > allowed:
            raise self._shed(
                line,
                ShedReason.PREDICTED_WAIT,
                f"The expected wait is {wait * 1000:.0f} ms (queries ahead: {waiting}). "
                f"This query can wait only {allowed * 1000:.0f} ms, as limited by queue_wait_ms "
                "or by its deadline.",
            )

    def _slots_of(self, line: Line[_Waiter]) -> int:
        """Return how many of the tenant's queries can run concurrently under the current load."""
        is_full = self._queue.running >= self._queue.slots
        return line.running if is_full else self._queue.limit_of(line)

    def _stop_waiting(self, line: Line[_Waiter], waiter: _Waiter) -> float | None:
        with self._lock:
            self._queue.leave(line, waiter)
            return waiter.predicted_seconds

    def _wait_error(self, line: Line[_Waiter], waiter: _Waiter, scope: CancelScope) -> AccelError:
        """Return the error to raise when a query stops waiting without getting a slot."""
        if waiter.error is not None:
            return waiter.error
        detail = f"No slot became free within queue_wait_ms ({line.quota.queue_wait_ms} ms)."
        try:
            scope.check()
        except DeadlineExceeded:
            detail = "No slot became free before the query's deadline."
        except QueryCancelled as error:
            return error
        with self._lock:
            return self._shed(line, ShedReason.WAITED_TOO_LONG, detail)

    def _shed(self, line: Line[_Waiter], reason: ShedReason, detail: str) -> ResourceExhausted:
        """Count a rejected query and return the error for it. The caller must hold the lock."""
        line.shed[reason] += 1
        limit = self._queue.limit_of(line)
        wait_ms = line.predicted_seconds(self._slots_of(line)) * 1000
        retry_ms = wait_ms or line.quota.queue_wait_ms / 2
        retry_ms = math.ceil(min(max(retry_ms, _MIN_RETRY_MS), _MAX_RETRY_MS))
        tenant, concurrency = line.tenant, line.quota.concurrency
        if self._queue.running >= self._queue.slots:
            cause = (
                f"This gateway is at its limit of {self._queue.slots} concurrent queries, so a "
                f"query of tenant {tenant} cannot start."
            )
            remedy = "Use another gateway"
        elif limit == 0:
            cause = (
                f"Tenant {tenant} has a limit of {concurrency} concurrent queries, and this "
                "gateway currently has no share of that limit. If another gateway was just "
                "killed, its share becomes available in a few seconds."
            )
            remedy = "Raise the tenant's concurrency"
        else:
            cause = (
                f"Tenant {tenant} has a limit of {concurrency} concurrent queries. This "
                f"gateway's share of that limit is {limit}, with {line.running} running."
            )
            remedy = "Raise the tenant's concurrency"
        return ResourceExhausted(f"{cause} {detail} {remedy}, or retry after {retry_ms} ms.")

    def end(self, slot: Slot) -> None:
        """Release `slot`, unless it was already released."""
        seconds = time.monotonic() - slot.taken_at
        with self._lock:
            if slot.is_held:
                slot.is_held = False
                self._queue.end(
                    slot.line, slot.predicted_seconds, seconds, is_typical=slot.is_typical
                )
                self._admit_waiting()

    def limits_changed(self) -> None:
        """Start the waiting queries that can now run. Call this when a limit may have increased."""
        with self._lock:
            self._admit_waiting()

    def _admit_waiting(self) -> None:
        while (next_query := self._queue.next()) is not None:
            waiter, predicted_seconds = next_query
            waiter.predicted_seconds = predicted_seconds
            waiter.turn.set()

    def keep_only(self, tenants: Iterable[TenantId]) -> None:
        """Remove all tenants except `tenants`. The waiting queries of the removed tenants fail."""
        existing = set(tenants)
        with self._lock:
            for tenant in self._queue.lines.keys() - existing:
                for waiter in self._queue.forget(tenant):
                    waiter.error = Unauthenticated(f"Tenant {tenant} no longer exists.")
                    waiter.turn.set()

    def demand(self, tenant: TenantId) -> Demand:
        """Return a tenant's running, waiting and peak query counts, and reset the peak.

        The counts include every query that has been admitted so far, because this method takes the
        same lock as `admit`.
        """
        with self._lock:
            line = self._queue.lines.get(tenant)
            if line is None:
                return Demand(0, 0, 0)
            return Demand(line.running, line.running + len(line.waiting), line.take_peak())

    def busy(self) -> set[TenantId]:
        """Return the recently active tenants.

        A tenant is active if it had a running or waiting query after its last `demand` call.
        """
        with self._lock:
            return {tenant for tenant, line in self._queue.lines.items() if line.peak}

    def load(self, tenant: TenantId) -> tuple[int, int]:
        """Return how many of the tenant's queries are running, and how many are waiting."""
        with self._lock:
            line = self._queue.lines.get(tenant)
            return (line.running, len(line.waiting)) if line is not None else (0, 0)

    def others_have_slots(self, tenant: TenantId) -> bool:
        """Return whether any other tenant is running a query. This method takes no lock."""
        line = self._queue.lines.get(tenant)
        return self._queue.running > (line.running if line is not None else 0)

    def shed(self) -> dict[tuple[TenantId, ShedReason], int]:
        """Return the number of rejected queries since startup, by tenant and reason."""
        with self._lock:
            return {
                (tenant, reason): count
                for tenant, line in self._queue.lines.items()
                for reason, count in line.shed.items()
            }

    def forget(self, tenant: TenantId) -> bool:
        """Remove a deleted tenant. Return False if it still has running or waiting queries."""
        with self._lock:
            line = self._queue.lines.get(tenant)
            if line is not None and (line.running or line.waiting):
                return False
            self._queue.lines.pop(tenant, None)
            return True

    def loads(self) -> tuple[TenantLoad, ...]:
        """Return the load of every tenant that has sent a query, sorted by tenant."""
        with self._lock:
            return tuple(
                TenantLoad(
                    tenant=tenant,
                    share=self._queue.limit_of(line),
                    in_use=line.running,
                    queued=len(line.waiting),
                    shed=line.shed.total(),
                )
                for tenant, line in sorted(self._queue.lines.items())
            )

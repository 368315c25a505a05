"""Admission control: limits how many queries run at once, per tenant and per gateway.

Other queries wait in a queue. A query is rejected immediately if its predicted wait is too long,
but see `delay_rejection`. Every rejection is a `ResourceExhausted` error with a retry delay.

`accel_dask.model.fair_slots` describes how the users of one tenant share its slots and its queue.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Final

from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    QueryCancelled,
    ResourceExhausted,
    Unauthenticated,
)
from accel_dask.model.fair_slots import NO_USER
from accel_dask.model.ids import TenantId
from accel_dask.model.member import TenantLoad
from accel_dask.model.tenant import Quota
from flightsql_gateway.pipeline.admission.fair_queue import (
    FairQueue,
    Limit,
    Line,
    ShedReason,
    UsersElsewhere,
)
from flightsql_gateway.pipeline.requests.cancellation import CancelScope
from flightsql_gateway.pipeline.requests.run_lock import unlocked

_MIN_RETRY_MS: Final = 50
_MAX_RETRY_MS: Final = 60_000
_POLL_SECONDS: Final = 0.1
"""How often a waiting query rechecks its tenant's limit.

Polling is needed because the limit can change without notice when the gateway's lease expires.
"""
DEFAULT_SLOTS: Final = 64
STALLED_SECONDS: Final = 1.0
"""How long a query can wait for its client before another user can take over its slot.

The time is at most half of `queue_wait_ms`, so that the other user's query is not rejected first.
"""
MAX_REJECTION_DELAY_SECONDS: Final = 2.0
_KEEP_PARTS: Final = 4
"""Consecutive queries can keep one slot for `queue_wait_ms / _KEEP_PARTS`."""
_SHARED_SECONDS: Final = 10.0
"""A tenant counts as shared for this long after queries of different users have arrived."""


class Slot:
    """A query's claim to a slot. Releasing a slot a second time has no effect."""

    queue_ms = 0.0
    predicted_seconds = 0.0
    """The query's predicted duration. It is set when the query gets the slot."""
    error: AccelError | None = None
    """The error that aborted the wait, if any."""
    is_kept = False
    """Whether a `KeptSlot` owns the slot. `release` then has no effect."""
    wakeups: SimpleQueue[None]
    """Receives an item when a waiting query gets the slot, or when the wait is aborted."""

    def __init__(
        self, admission: AdmissionController, line: Line[Slot], user: str, scope: CancelScope | None
    ) -> None:
        self.line: Final = line
        self.user: Final = user
        self.scope = scope
        """The query's scope, or None for a background query."""
        self.taken_at = time.monotonic()
        self.is_typical = scope is not None
        """Whether the query's duration is used to predict later waiting times.

        This is False for background queries, and for queries that were delayed by a failure.
        """
        self._admission = admission

    def wake(self) -> None:
        self.wakeups.put(None)

    def wait(self, seconds: float) -> bool:
        """Return whether `wake` is called within `seconds`."""
        try:
            with unlocked():
                self.wakeups.get(timeout=seconds)
        except Empty:
            return False
        return True

    def release(self) -> None:
        if not self.is_kept:
            self._admission.end(self)


@dataclass(frozen=True, slots=True)
class Demand:
    """A tenant's demand for slots in this gateway."""

    running: int
    """The number of running queries, except for those in reserve slots."""
    present: int
    """The number of running and waiting queries."""
    peak: int
    """The peak number of running and waiting queries since `demand` was last called."""
    busiest_user: str = NO_USER


class AdmissionController:
    """Assigns the slots of one gateway to queries. Thread-safe."""

    def __init__(
        self,
        slots: int = DEFAULT_SLOTS,
        limit: Limit = lambda _, quota: quota.concurrency,
        on_wait: Callable[[], None] = lambda: None,
        users_elsewhere: UsersElsewhere = lambda _: frozenset(),
    ) -> None:
        """Create the controller.

        It calls `on_wait` if a query waits while the gateway has only part of the tenant's slots.
        """
        self._lock = threading.Lock()
        self._queue: FairQueue[Slot] = FairQueue(slots, limit, users_elsewhere)
        self._on_wait = on_wait

    def admit(
        self,
        tenant: TenantId,
        quota: Quota,
        scope: CancelScope,
        user: str = NO_USER,
        on_backlog: Callable[[], None] = lambda: None,
    ) -> Slot:
        """Return a slot for one query of `user`, waiting for it if necessary.

        `on_backlog` is called if the query must wait behind other queries of the same user.

        Raises:
            ResourceExhausted: If the queue is full or no slot becomes free in time.
            Unauthenticated: If the tenant is deleted during the wait.
            QueryCancelled: If the query is canceled during the wait.
        """
        with self._lock:
            line = self._queue.line(tenant, quota)
            slot = Slot(self, line, user, scope)
            if user != line.last_user:
                if line.last_user != NO_USER:
                    line.shared_at = slot.taken_at
                line.last_user = user
            if self._enter(slot):
                return slot
            started = slot.taken_at
            self._make_room(slot, scope.deadline - started)
            has_backlog = line.slots.demand_of(user) > 0
            slot.wakeups = SimpleQueue()
            self._queue.join(line, slot, user)
            can_grow = self._queue.limit_of(line) < quota.concurrency
        until = min(started + quota.queue_wait_ms / 1000, scope.deadline)
        if can_grow:
            self._on_wait()
        if has_backlog:
            on_backlog()
        scope.on_end(slot.wake)
        try:
            self._cancel_stalled_for(slot)
            while not slot.wait(min(max(until - time.monotonic(), 0.0), _POLL_SECONDS)):
                if time.monotonic() >= until:
                    break
                self.limits_changed()  # The limit depends on the lease's expiry time.
                self._cancel_stalled_for(slot)
        finally:
            scope.on_end(None)
            with self._lock:
                self._queue.leave(line, slot)
                is_admitted = slot in line.slots.running
        if not is_admitted:
            raise self._wait_error(slot, scope)
        slot.taken_at = time.monotonic()
        slot.queue_ms = (slot.taken_at - started) * 1000
        return slot

    def delay_rejection(self, tenant: TenantId, user: str, scope: CancelScope) -> None:
        """Delay the rejection of a query, if its user has a backlog while others are active.

        A query is planned before it is rejected, so clients that retry at once would use up the
        gateway's CPU time. The query ends no later than if it had waited in the queue.
        """
        now, line = time.monotonic(), self._queue.lines.get(tenant)
        if line and now < line.shared_at + _SHARED_SECONDS and line.slots.demand_of(user):
            seconds = min(line.quota.queue_wait_ms / 1000, MAX_REJECTION_DELAY_SECONDS)
            scope.wait_until_age(seconds)

    def admit_spare(self, tenant: TenantId, quota: Quota) -> Slot | None:
        """Return a slot for a background query, or None if the tenant has no spare slot.

        A background query never takes the last free slot, which is reserved for client queries.
        """
        with self._lock:
            queue, line = self._queue, self._queue.line(tenant, quota)
            free = min(queue.limit_of(line) - line.running, queue.slots - queue.running)
            slot = Slot(self, line, NO_USER, None)
            return slot if free > 1 and self._enter(slot) else None

    def try_admit(
        self, tenant: TenantId, quota: Quota, scope: CancelScope, user: str
    ) -> Slot | None:
        """Return a slot if `admit` would return one without waiting, and otherwise None."""
        with self._lock:
            line = self._queue.lines.get(tenant) or self._queue.line(tenant, quota)
            slot = Slot(self, line, user, scope)
            return slot if self._enter(slot) else None

    def may_keep(self, slot: Slot) -> bool:
        """Return whether another query can run in `slot` without a new admission.

        The time is limited, so that waiting queries get their turn before they are rejected. The
        slot must also be returned if this gateway's share of the tenant's slots has shrunk.
        """
        line = slot.line
        if time.monotonic() - slot.taken_at >= line.quota.queue_wait_ms / 1000 / _KEEP_PARTS:
            return False
        with self._lock:
            needed = line.slots.regular_slots_needed(line.quota.reserve_concurrency)
            return max(needed, 1) <= self._queue.limit_of(line)

    def _enter(self, slot: Slot) -> bool:
        predicted = self._queue.enter(slot.line, slot, slot.user)
        slot.predicted_seconds = predicted or 0.0
        return predicted is not None

    def _cancel_stalled_for(self, waiter: Slot) -> None:
        """Cancel a result that is not being read, if it keeps `waiter` below its user's share."""
        line, slots = waiter.line, waiter.line.slots
        seconds = min(STALLED_SECONDS, line.quota.queue_wait_ms / 2000)
        with self._lock:
            if (
                waiter not in slots.waiting
                or slots.running_of(waiter.user) == len(slots.running)
                or not slots.is_below_share(
                    waiter.user, self._queue.capacity_of(line, self._queue.limit_of(line))
                )
            ):
                return
            stalled = [
                (count, slot.scope)
                for slot in slots.running
                if (count := slots.running_of(slot.user)) > slots.running_of(waiter.user)
                and slot.scope is not None
                and slot.scope.stalled_seconds() > seconds
            ]
        if stalled:
            _, scope = max(stalled, key=lambda one: one[0])
            scope.abort(
                ResourceExhausted(
                    f"The query was canceled, because it had waited more than {seconds * 1000:.0f} "
                    "ms for the client to read its result while another user of tenant "
                    f"{line.tenant} needed its slot. Read results without pausing, or raise the "
                    f"tenant's concurrency, and retry after {seconds * 1000:.0f} ms."
                )
            )

    def share(self, tenant: TenantId, quota: Quota) -> int:
        """Return the number of queries that the tenant can currently run in this gateway."""
        with self._lock:
            return self._queue.limit_of(self._queue.line(tenant, quota))

    def _make_room(self, slot: Slot, seconds_left: float) -> None:
        """Check that a query can join the queue, and reject a busier user's query if it is full.

        Raises:
            ResourceExhausted: If the queue is full or the predicted wait is too long.
        """
        line, quota = slot.line, slot.line.quota
        full = f"The tenant's queue is full (queue_length is {quota.queue_length})."
        displaced = None
        if line.waiting >= quota.queue_length and not (
            displaced := line.slots.displaced_by(slot.user)
        ):
            raise self._shed(slot, ShedReason.QUEUE_FULL, full)
        wait = self._predicted_seconds(slot)
        allowed = min(quota.queue_wait_ms / 1000, seconds_left)
        if wait > allowed:
            raise self._shed(
                slot,
                ShedReason.PREDICTED_WAIT,
                f"The expected wait is {wait * 1000:.0f} ms (queries ahead: "
                f"{line.slots.waiting_of(slot.user)}). This query can wait only "
                f"{allowed * 1000:.0f} ms, as limited by queue_wait_ms or by its deadline.",
            )
        if displaced is not None:
            self._queue.leave(line, displaced)
            displaced.error = self._shed(displaced, ShedReason.QUEUE_FULL, full)
            displaced.wake()

    def _predicted_seconds(self, slot: Slot) -> float:
        """Predict the wait of a new query of the slot's user under the current load."""
        line, is_full = slot.line, self._queue.running >= self._queue.slots
        slots = line.running if is_full else self._queue.limit_of(line)
        return line.predicted_seconds(slot.user, slots)

    def _wait_error(self, slot: Slot, scope: CancelScope) -> AccelError:
        """Return the error to raise when a query stops waiting without getting a slot."""
        if slot.error is not None:
            return slot.error
        detail = f"No slot became free within queue_wait_ms ({slot.line.quota.queue_wait_ms} ms)."
        try:
            scope.check()
        except DeadlineExceeded:
            detail = "No slot became free before the query's deadline."
        except QueryCancelled as error:
            return error
        with self._lock:
            return self._shed(slot, ShedReason.WAITED_TOO_LONG, detail)

    def _shed(self, slot: Slot, reason: ShedReason, detail: str) -> ResourceExhausted:
        """Count a rejected query and return the error for it. The caller must hold the lock."""
        line = slot.line
        line.shed[reason] += 1
        limit = self._queue.limit_of(line)
        wait_ms = self._predicted_seconds(slot) * 1000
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
            if slot in slot.line.slots.running:
                self._queue.end(
                    slot.line, slot, slot.predicted_seconds, seconds, is_typical=slot.is_typical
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
            waiter.wake()

    def keep_only(self, tenants: Iterable[TenantId]) -> None:
        """Remove all tenants except `tenants`. The waiting queries of the removed tenants fail."""
        existing = set(tenants)
        with self._lock:
            for tenant in self._queue.lines.keys() - existing:
                for waiter in self._queue.forget(tenant):
                    waiter.error = Unauthenticated(f"Tenant {tenant} no longer exists.")
                    waiter.wake()

    def demand(self, tenant: TenantId) -> Demand:
        """Return a tenant's running, waiting and peak query counts, and reset the peak.

        The counts include every query that has been admitted so far, because this method takes the
        same lock as `admit`.
        """
        with self._lock:
            line = self._queue.lines.get(tenant)
            if line is None:
                return Demand(0, 0, 0)
            return Demand(
                running=line.slots.regular_slots_needed(line.quota.reserve_concurrency),
                present=line.running + line.waiting,
                peak=line.take_peak(),
                busiest_user=line.slots.busiest_user(),
            )

    def busy(self) -> set[TenantId]:
        """Return the recently active tenants.

        A tenant is active if it had a running or waiting query after its last `demand` call.
        """
        with self._lock:
            return self._queue.busy()

    def load(self, tenant: TenantId) -> tuple[int, int]:
        """Return how many of the tenant's queries are running, and how many are waiting."""
        with self._lock:
            line = self._queue.lines.get(tenant)
            return (line.running, line.waiting) if line is not None else (0, 0)

    def demand_of(self, tenant: TenantId, user: str) -> int:
        """Return the number of a user's running and waiting queries. This method takes no lock."""
        line = self._queue.lines.get(tenant)
        return line.slots.demand_of(user) if line is not None else 0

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
                    queued=line.waiting,
                    shed=line.shed.total(),
                )
                for tenant, line in sorted(self._queue.lines.items())
            )

"""Chooses which waiting query runs next.

Each tenant's queries run in order of arrival. Tenants share the slots in proportion to their
weights.

This module uses no locks, threads or clocks; `slots.py` adds them.

The algorithm is start-time fair queueing (Goyal, Vin, Cheng 1996). A query's cost is the time for
which it holds its slot. Each query adds `duration / weight` to its tenant's virtual finish time.
The waiting tenant with the earliest finish time goes first, unless that tenant is at its limit.
When a query starts, its duration is predicted from earlier queries. The prediction is corrected
when the query ends. An idle tenant resumes at the current virtual time, so it cannot accumulate
credit.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Generic, TypeVar

from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota

W = TypeVar("W")

_INITIAL_SECONDS: Final = 0.01
"""The assumed duration of a tenant's first query."""
_SMOOTHING: Final = 0.1
"""The weight of the latest query in the moving average of a tenant's query durations."""
_MIN_SAMPLES: Final = 5
"""Waiting times are predicted only after this many queries have finished."""

Limit = Callable[[TenantId, Quota], int]
"""A function that returns how many queries a tenant can currently run in this gateway."""


class ShedReason(StrEnum):
    """The reason for rejecting a query."""

    QUEUE_FULL = "queue_full"
    WAITED_TOO_LONG = "waited_too_long"
    PREDICTED_WAIT = "predicted_wait"


@dataclass(slots=True)
class Line(Generic[W]):
    """The running and waiting queries of one tenant."""

    tenant: TenantId
    quota: Quota = field(default_factory=Quota)
    running: int = 0
    peak: int = 0
    """The peak number of running and waiting queries since `take_peak` was last called."""
    waiting: deque[W] = field(default_factory=deque)
    finish: float = 0.0
    """The tenant's virtual finish time. The waiting tenant with the lowest value runs next."""
    mean_seconds: float = _INITIAL_SECONDS
    """The moving average of the time that a query holds its slot."""
    ended: int = 0
    shed: Counter[ShedReason] = field(default_factory=Counter)

    def predicted_seconds(self, slots: int) -> float:
        """Predict how long a new query would wait. Return 0 if there are too few samples."""
        if self.ended < _MIN_SAMPLES:
            return 0.0
        return self.mean_seconds * (len(self.waiting) + 1) / max(slots, 1)

    def take_peak(self) -> int:
        """Return the peak number of running and waiting queries, and reset it."""
        now = self.running + len(self.waiting)
        peak, self.peak = max(self.peak, now), now
        return peak

    def measured(self, seconds: float) -> None:
        """Add the duration of a finished query to the moving average."""
        self.ended += 1
        weight = max(_SMOOTHING, 1 / self.ended)
        self.mean_seconds += weight * (seconds - self.mean_seconds)


class FairQueue(Generic[W]):
    """The query slots of one gateway, and each tenant's queue of waiting queries.

    The type parameter `W` represents a waiting query.
    """

    def __init__(self, slots: int, limit: Limit) -> None:
        self.slots: Final = slots
        self.running = 0
        self.lines: Final[dict[TenantId, Line[W]]] = {}
        self._waiting: dict[TenantId, Line[W]] = {}
        self._limit = limit
        self._now = 0.0
        """The current virtual time. It advances whenever a query starts."""

    def line(self, tenant: TenantId, quota: Quota) -> Line[W]:
        """Return the tenant's queue, creating it if necessary, and update its quota."""
        line = self.lines.get(tenant)
        if line is None:
            line = self.lines[tenant] = Line(tenant)
        line.quota = quota
        return line

    def limit_of(self, line: Line[W]) -> int:
        return self._limit(line.tenant, line.quota)

    def enter(self, line: Line[W]) -> float | None:
        """Take a slot without waiting, and return the query's predicted duration in seconds.

        Return None if no slot is free, or if the tenant already has waiting queries.
        """
        if line.waiting or self.running >= self.slots or line.running >= self.limit_of(line):
            line.peak = max(line.peak, line.running + len(line.waiting) + 1)
            return None
        return self._begin(line)

    def join(self, line: Line[W], waiter: W) -> None:
        """Append `waiter` to the tenant's queue."""
        line.waiting.append(waiter)
        self._waiting[line.tenant] = line

    def leave(self, line: Line[W], waiter: W) -> bool:
        """Remove `waiter` from the tenant's queue. Return False if it was not queued."""
        try:
            line.waiting.remove(waiter)
        except ValueError:
            return False
        if not line.waiting:
            self._waiting.pop(line.tenant, None)
        return True

    def next(self) -> tuple[W, float] | None:
        """Assign a free slot to the next waiting query.

        Return the query and its predicted duration in seconds, or None if no query can start.
        """
        if not self._waiting or self.running >= self.slots:
            return None
        first: Line[W] | None = None
        for line in self._waiting.values():
            is_behind = first is None or line.finish < first.finish
            if is_behind and line.running < self.limit_of(line):
                first = line
        if first is None:
            return None  # Every waiting tenant is at its limit.
        waiter = first.waiting.popleft()
        if not first.waiting:
            del self._waiting[first.tenant]
        return waiter, self._begin(first)

    def end(
        self, line: Line[W], predicted_seconds: float, seconds: float, *, is_typical: bool = True
    ) -> None:
        """Release a query's slot. `seconds` is how long the query ran.

        When the query started, the tenant was charged `predicted_seconds`. This method corrects
        that charge to the actual duration. The duration affects later predictions only if
        `is_typical` is True.
        """
        self.running -= 1
        line.running -= 1
        line.finish += (seconds - predicted_seconds) / max(line.quota.cpu_weight, 1)
        if is_typical:
            line.measured(seconds)

    def forget(self, tenant: TenantId) -> tuple[W, ...]:
        """Remove a deleted tenant and return its waiting queries."""
        line = self.lines.pop(tenant, None)
        self._waiting.pop(tenant, None)
        if line is None:
            return ()
        waiting = tuple(line.waiting)
        line.waiting.clear()
        return waiting

    def _begin(self, line: Line[W]) -> float:
        self.running += 1
        line.running += 1
        line.peak = max(line.peak, line.running + len(line.waiting))
        self._now = max(self._now, line.finish)
        line.finish = self._now + line.mean_seconds / max(line.quota.cpu_weight, 1)
        return line.mean_seconds

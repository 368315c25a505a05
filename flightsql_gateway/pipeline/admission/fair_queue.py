"""Chooses which waiting query runs next.

Tenants share the slots in proportion to their weights. `accel_dask.model.fair_slots` decides which
of a tenant's queries runs next.

This module uses no locks, threads or clocks; `slots.py` adds them.

The algorithm is start-time fair queueing (Goyal, Vin, Cheng 1996). A query's cost is the time for
which it holds its slot. Each query adds `duration / weight` to its tenant's virtual finish time.
The waiting tenant with the earliest finish time goes first, unless that tenant is at its limit.
When a query starts, its duration is predicted from earlier queries. The prediction is corrected
when the query ends. An idle tenant resumes at the current virtual time, so it cannot accumulate
credit.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from msgspec import Struct

from accel_dask.model.fair_slots import NO_USER, Capacity, FairSlots
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota

_INITIAL_SECONDS: Final = 0.01
"""The assumed duration of a tenant's first query."""
_SMOOTHING: Final = 0.1
"""The weight of the latest query in the moving average of a tenant's query durations."""
_MIN_SAMPLES: Final = 5
"""Waiting times are predicted only after this many of the user's queries have finished."""
_MAX_USERS: Final = 256
"""The number of each tenant's most recent users for whom waiting times are predicted."""

Limit = Callable[[TenantId, Quota], int]
"""A function that returns how many queries a tenant can currently run in this gateway."""
UsersElsewhere = Callable[[TenantId], frozenset[str] | None]
"""A function that returns the users who are known to occupy a tenant's slots in other gateways.

It returns None if this gateway's lease might have expired.
"""


class ShedReason(StrEnum):
    """The reason for rejecting a query."""

    QUEUE_FULL = "queue_full"
    WAITED_TOO_LONG = "waited_too_long"
    PREDICTED_WAIT = "predicted_wait"


class Durations(Struct):
    """The moving average of the time that a query holds its slot."""

    mean_seconds: float = _INITIAL_SECONDS
    count: int = 0

    def add(self, seconds: float) -> None:
        self.count += 1
        self.mean_seconds += max(_SMOOTHING, 1 / self.count) * (seconds - self.mean_seconds)


@dataclass(slots=True)
class Line[W: Hashable]:
    """The running and waiting queries of one tenant."""

    tenant: TenantId
    quota: Quota = field(default_factory=Quota)
    slots: FairSlots[W] = field(default_factory=FairSlots)
    peak: int = 0
    """The peak number of running and waiting queries since `take_peak` was last called."""
    finish: float = 0.0
    """The tenant's virtual finish time. The waiting tenant with the lowest value runs next."""
    durations: Durations = field(default_factory=Durations)
    user_durations: dict[str, Durations] = field(default_factory=dict)
    """The durations by user. The user whose query finished most recently comes last."""
    shed: Counter[ShedReason] = field(default_factory=Counter)
    last_user: str = NO_USER
    shared_at: float = -math.inf
    """The last time at which a query had another user than the query before it."""

    @property
    def running(self) -> int:
        return len(self.slots.running)

    @property
    def waiting(self) -> int:
        return len(self.slots.waiting)

    def predicted_seconds(self, user: str, slots: int) -> float:
        """Predict how long a new query of `user` would wait. Return 0 if that is unknown.

        Only the user's own queries count, so that one user's slow queries never cause the
        rejection of another user's query.
        """
        own, running = self.user_durations.get(user), self.slots.running_of(user)
        if running + self.slots.running_of(NO_USER) < self.running:
            if not running:
                return 0.0
            slots = running
        if own is None or own.count < _MIN_SAMPLES:
            return 0.0
        return own.mean_seconds * (self.slots.waiting_of(user) + 1) / max(slots, 1)

    def take_peak(self) -> int:
        """Return the peak number of running and waiting queries, and reset it."""
        now = self.running + self.waiting
        peak, self.peak = max(self.peak, now), now
        return peak

    def measured(self, user: str, seconds: float) -> None:
        """Add the duration of a finished query to the moving averages."""
        own = self.user_durations[user] = self.user_durations.pop(user, Durations())
        own.add(seconds)
        self.durations.add(seconds)
        if len(self.user_durations) > _MAX_USERS:
            del self.user_durations[next(iter(self.user_durations))]


class FairQueue[W: Hashable]:
    """The query slots of one gateway, and each tenant's queue of waiting queries.

    The type parameter `W` represents a query.
    """

    def __init__(
        self, slots: int, limit: Limit, users_elsewhere: UsersElsewhere = lambda _: frozenset()
    ) -> None:
        self.slots: Final = slots
        self.running = 0
        self.lines: Final[dict[TenantId, Line[W]]] = {}
        self._waiting: dict[TenantId, Line[W]] = {}
        self._busy: set[TenantId] = set()
        """A superset of the tenants whose `Line.peak` is not 0."""
        self._limit = limit
        self._users_elsewhere = users_elsewhere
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

    def capacity_of(self, line: Line[W], limit: int) -> Capacity:
        """Return the slots that this gateway can assign to a tenant. `limit` is from `limit_of`."""
        quota, elsewhere = line.quota, self._users_elsewhere(line.tenant)
        # A gateway that has lost its lease must not start any query.
        reserve = quota.reserve_concurrency if limit or elsewhere is not None else 0
        return Capacity(limit, reserve, quota.concurrency, elsewhere or frozenset())

    def _capacity_now(self, line: Line[W]) -> Capacity:
        """Return the capacity for starting one query. A free regular slot needs no reserve."""
        limit = self._limit(line.tenant, line.quota)
        return Capacity(limit) if len(line.slots.running) < limit else self.capacity_of(line, limit)

    def busy(self) -> set[TenantId]:
        """Return the tenants whose `Line.peak` is not 0, without iterating over idle tenants."""
        self._busy = {name for name in self._busy if (line := self.lines.get(name)) and line.peak}
        return set(self._busy)

    def enter(self, line: Line[W], query: W, user: str = NO_USER) -> float | None:
        """Take a slot without waiting, and return the query's predicted duration in seconds.

        Return None if the query must wait.
        """
        slots = line.slots
        line.peak = max(line.peak, len(slots.running) + len(slots.waiting) + 1)
        self._busy.add(line.tenant)
        if self.running < self.slots and slots.try_start(query, user, self._capacity_now(line)):
            return self._begin(line)
        return None

    def join(self, line: Line[W], query: W, user: str = NO_USER) -> None:
        """Append `query` to the tenant's queue."""
        line.slots.join(query, user)
        self._waiting[line.tenant] = line

    def leave(self, line: Line[W], query: W) -> None:
        """Remove `query` from the tenant's queue, if it is still waiting."""
        if query in line.slots.waiting:
            line.slots.remove(query)
            if not line.waiting:
                self._waiting.pop(line.tenant, None)

    def next(self) -> tuple[W, float] | None:
        """Assign a free slot to the next waiting query.

        Return the query and its predicted duration in seconds, or None if no query can start.
        """
        if not self._waiting or self.running >= self.slots:
            return None
        for line in sorted(self._waiting.values(), key=lambda line: line.finish):
            if (query := line.slots.start_next(self._capacity_now(line))) is not None:
                if not line.waiting:
                    del self._waiting[line.tenant]
                return query, self._begin(line)
        return None  # Every waiting tenant is at its limit.

    def end(
        self,
        line: Line[W],
        query: W,
        predicted_seconds: float,
        seconds: float,
        *,
        is_typical: bool = True,
    ) -> None:
        """Release a query's slot. `seconds` is how long the query ran.

        When the query started, the tenant was charged `predicted_seconds`. This method corrects
        that charge to the actual duration. The duration affects later predictions only if
        `is_typical` is True.
        """
        if is_typical:
            line.measured(line.slots.running[query].user, seconds)
        self.running -= 1
        line.slots.remove(query)
        line.finish += (seconds - predicted_seconds) / max(line.quota.cpu_weight, 1)

    def forget(self, tenant: TenantId) -> tuple[W, ...]:
        """Remove a deleted tenant and return its waiting queries."""
        line = self.lines.pop(tenant, None)
        if line is None:
            return ()
        waiting = tuple(line.slots.waiting)
        for query in waiting:
            self.leave(line, query)
        return waiting

    def _begin(self, line: Line[W]) -> float:
        self.running += 1
        self._busy.add(line.tenant)
        line.peak = max(line.peak, len(line.slots.running) + len(line.slots.waiting))
        self._now = max(self._now, line.finish)
        seconds = line.durations.mean_seconds
        line.finish = self._now + seconds / max(line.quota.cpu_weight, 1)
        return seconds

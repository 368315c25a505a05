"""Pauses a tenant that keeps the gateway busy while another tenant runs a short query.

A gateway has one GIL. A query needs it about a dozen times, so a tenant that uses much of it delays
every query of the others, even if only one of its threads runs at a time. Such a tenant is *busy*.
Its statements wait at their next step until the short queries of less active tenants have ended.

*Bulk work* waits for the short queries of all other tenants, even if its tenant is not busy. Bulk
work means compiling a large statement, sending a large batch of rows, or a burst of logins.

Nothing here takes a lock. A lost update only lowers an average, or omits a pause.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Hashable
from typing import Final

SHORT_QUERY_SECONDS: Final = 0.025
"""How long a new query has priority over busy tenants, and over the bulk work of any other."""
BUSY_LOAD: Final = 0.15
"""The *load*, or CPU use in cores, above which a tenant can be busy."""
BUSY_STATEMENTS: Final = 4
"""The number of statements that a busy tenant is running. A lone statement is never delayed."""
MAX_PAUSED_SHARE: Final = 0.5
"""The largest fraction of the time for which a tenant pauses, however active the others are."""
LOAD_RATIO: Final = 1.5
"""A busy tenant pauses only for a tenant whose load is lower by this factor."""
AVERAGE_SECONDS: Final = 0.25
"""The window of the averages. It is short, because other tenants are unprotected until then."""
_POLL_SECONDS: Final = 0.001
"""Also how long a statement keeps its priority between two steps, and while its result is sent."""
_BULK_POLL_SECONDS: Final = 0.004
"""Many threads of a tenant can wait to do bulk work, and each of their checks takes the GIL."""


class _Share:
    """An exponential moving average of the fraction of the time that an activity takes."""

    __slots__ = ("_at", "_value")

    def __init__(self) -> None:
        self._at, self._value = -math.inf, 0.0

    def at(self, now: float) -> float:
        return self._value * math.exp(min(self._at - now, 0) / AVERAGE_SECONDS)

    def add(self, seconds: float, now: float) -> None:
        self._at, self._value = now, min(self.at(now) + seconds / AVERAGE_SECONDS, 1.0)


class ActiveTenants:
    """The tenants of one gateway that might be running a short query."""

    def __init__(
        self,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self.clock: Final = clock
        self.sleep: Final = sleep
        self.throttles: Final[set[Throttle]] = set()


class Throttle:
    """One tenant's recent use of a gateway. Thread-safe."""

    def __init__(self, active: ActiveTenants) -> None:
        self._active = active
        self._load, self._paused = _Share(), _Share()
        self._paused_until = 0.0
        self.paused_seconds = 0.0
        """The total time during which at least one of the tenant's threads has paused."""
        self._running: dict[Hashable, float] = {}
        """The time at which each running statement stops being short."""
        self._priority_until = 0.0
        """The time until which the short statement that has ended last keeps its priority."""

    def begin(self, statement: Hashable) -> None:
        """Record that a step of `statement` starts."""
        self._running[statement] = self._active.clock() + SHORT_QUERY_SECONDS
        self._active.throttles.add(self)

    def end(self, statement: Hashable) -> None:
        """Record that the step has ended."""
        if (now := self._active.clock()) < self._running.pop(statement, 0.0):
            self._priority_until = now + _POLL_SECONDS

    def charge(self, cpu_seconds: float) -> None:
        """Add CPU time that the tenant has just used in the gateway to its load."""
        self._load.add(cpu_seconds, self._active.clock())

    def pause(self) -> None:
        """Wait for at most `SHORT_QUERY_SECONDS` if the tenant is busy and others have priority."""
        if len(self._running) < BUSY_STATEMENTS:
            return
        if (load := self._load.at(self._active.clock())) > BUSY_LOAD:
            self._wait(load, _POLL_SECONDS)

    def pause_bulk_work(self) -> float:
        """Wait as a tenant with an unlimited load would, and return the seconds waited."""
        return self._wait(math.inf, _BULK_POLL_SECONDS)

    def _wait(self, load: float, poll_seconds: float) -> float:
        active = self._active
        started = now = active.clock()
        while (
            now - started < SHORT_QUERY_SECONDS
            and self._paused.at(now) < MAX_PAUSED_SHARE
            and any(one.has_priority_over(load, now) for one in active.throttles - {self})
        ):
            active.sleep(poll_seconds)
            before, now = now, active.clock()
            # Several threads can pause at once, but their time counts only once.
            seconds, self._paused_until = max(now - max(before, self._paused_until), 0), now
            self._paused.add(seconds, now)
            self.paused_seconds += seconds
        return now - started

    def has_priority_over(self, load: float, now: float) -> bool:
        """Return whether a tenant with `load` must wait for a short query of this tenant."""
        if now < self._priority_until or now < max(self._running.copy().values(), default=0.0):
            return self._load.at(now) * LOAD_RATIO < load
        self.close()  # Busy tenants need not examine it again before its next statement.
        return False

    def close(self) -> None:
        """Remove the tenant from the `ActiveTenants`."""
        self._active.throttles.discard(self)

"""Pauses a tenant that keeps the gateway busy while another tenant runs a short query.

A gateway has one GIL. A query needs it about a dozen times, so a tenant that uses much of it delays
every query of the others, even if only one of its threads runs at a time. Such a tenant is *busy*.
Its statements wait at their next step until the new statements of the other tenants have ended.

Nothing here takes a lock. A lost update only makes an average slightly too low.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Hashable
from typing import Final

SHORT_QUERY_SECONDS: Final = 0.025
"""How long a new query has priority over busy tenants, and over the bulk work of any other."""
BUSY_SHARE: Final = 0.25
"""The fraction of a core above which a tenant is busy. The time of its pauses does not count."""
MAX_PAUSED_SHARE: Final = 0.5
"""The largest fraction of the time for which a busy tenant pauses."""
AVERAGE_SECONDS: Final = 0.25
"""The window of both fractions. It is short, because other tenants are unprotected until then."""
_POLL_SECONDS: Final = 0.001
"""Also how long a statement keeps its priority between two steps, and while its result is sent."""


class _Share:
    """An exponential moving average of the fraction of the time that an activity takes."""

    __slots__ = ("_at", "_value")

    def __init__(self) -> None:
        self._at, self._value = -math.inf, 0.0

    def at(self, now: float) -> float:
        return self._value * math.exp(min(self._at - now, 0) / AVERAGE_SECONDS)

    def add(self, seconds: float, now: float) -> None:
        self._at, self._value = now, self.at(now) + seconds / AVERAGE_SECONDS


class ShortQueries:
    """The running statements of the tenants of one gateway that are not busy."""

    def __init__(
        self,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self.clock: Final = clock
        self.sleep: Final = sleep
        self.running: Final[dict[Hashable, tuple[Throttle, float]]] = {}
        """The tenant of each statement, and the time at which the statement loses its priority."""
        self.last: tuple[Throttle | None, float] = None, 0.0
        """The same for the statement that has ended last."""

    def have_priority_over(self, tenant: Throttle, now: float) -> bool:
        statements = self.last, *self.running.copy().values()
        return any(now < until and owner is not tenant for owner, until in statements)


class Throttle:
    """One tenant's recent use of a gateway. Thread-safe."""

    def __init__(self, queries: ShortQueries) -> None:
        self._queries = queries
        self._used, self._paused = _Share(), _Share()
        self._paused_until = 0.0

    def begin(self, statement: Hashable) -> None:
        """Record that a step of `statement` starts. It has priority unless the tenant is busy."""
        if not self._is_busy(now := self._queries.clock()):
            self._queries.running[statement] = self, now + SHORT_QUERY_SECONDS

    def end(self, statement: Hashable, cpu_seconds: float) -> None:
        """Record that the step has ended, and has used `cpu_seconds` in the gateway."""
        queries = self._queries
        self._used.add(cpu_seconds, now := queries.clock())
        if (found := queries.running.pop(statement, None)) and now < found[1]:
            queries.last = self, now + _POLL_SECONDS

    def pause(self) -> None:
        """Wait for at most `SHORT_QUERY_SECONDS` if the tenant is busy and others have priority."""
        queries = self._queries
        started = now = queries.clock()
        while (
            self._is_busy(now)
            and queries.have_priority_over(self, now)
            and self._paused.at(now) < MAX_PAUSED_SHARE
            and now - started < SHORT_QUERY_SECONDS
        ):
            queries.sleep(_POLL_SECONDS)
            before, now = now, queries.clock()
            # Several threads can pause at once, but their time counts only once.
            self._paused.add(max(now - max(before, self._paused_until), 0), now)
            self._paused_until = now

    def _is_busy(self, now: float) -> bool:
        paused = min(self._paused.at(now), MAX_PAUSED_SHARE)
        return self._used.at(now) > BUSY_SHARE * (1 - paused)

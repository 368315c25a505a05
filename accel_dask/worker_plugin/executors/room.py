"""Give a host's executors room to run, by applying the decisions of `capacity.py`."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final, Protocol

from accel_dask.worker_plugin.executors.capacity import Claim, Resources, decide

_RETRY_SECONDS: Final = 0.05
"""The interval between decisions while an executor is waiting."""
FINISH_SECONDS: Final = 5.0
"""How long a busy executor holds new queries back while it waits for the running ones to finish."""


class Occupant(Protocol):
    """An executor that needs room."""

    def claim(self, since: float) -> Claim:
        """Describe the executor, which has been waiting or has had room since the given time."""

    def suspend(self, seconds: float) -> None:
        """Request a suspension within `seconds`, without blocking."""


class HostRoom:
    """Tracks which executors have room on the host, and which are waiting. Thread-safe."""

    def __init__(self, capacity: Callable[[], Resources]) -> None:
        self._capacity = capacity
        self._changed = threading.Condition()
        self._running: dict[Occupant, float] = {}
        self._waiting: dict[Occupant, float] = {}
        self._decided_at = 0.0

    def acquire(self, occupant: Occupant, is_wanted: Callable[[], bool]) -> bool:
        """Wait for room while `is_wanted` returns True, and return whether there is room.

        No other executor is suspended if `is_wanted` returns False from the start.
        """
        with self._changed:
            if occupant in self._running:
                return True
            self._waiting[occupant] = time.monotonic()
            try:
                self._decide(may_suspend=is_wanted())
                while occupant not in self._running and is_wanted():
                    self._changed.wait(_RETRY_SECONDS)
                    if time.monotonic() - self._decided_at >= _RETRY_SECONDS:
                        self._decide()
            finally:
                self._waiting.pop(occupant, None)
            return occupant in self._running

    def is_waiting(self, occupant: Occupant) -> bool:
        return occupant in self._waiting

    def release(self, occupant: Occupant) -> None:
        """Give up the occupant's room, if it has any. Its process must have exited."""
        with self._changed:
            if self._running.pop(occupant, None) is not None and self._waiting:
                self._decide()

    def shrink(self) -> None:
        """Suspend idle executors if the running ones no longer fit, as after a shard was loaded."""
        with self._changed:
            self._decide()

    def _decide(self, *, may_suspend: bool = True) -> None:
        now = self._decided_at = time.monotonic()
        running = {occupant.claim(since): occupant for occupant, since in self._running.items()}
        waiting = {occupant.claim(since): occupant for occupant, since in self._waiting.items()}
        decision = decide(self._capacity(), tuple(running), tuple(waiting), now)
        for claim in decision.admit:
            del self._waiting[waiting[claim]]
            self._running[waiting[claim]] = now
            self._changed.notify_all()
        for claim, occupant in running.items() if may_suspend else ():
            if claim.tenant in decision.finish:
                occupant.suspend(FINISH_SECONDS)
            elif claim.tenant in decision.suspend:
                occupant.suspend(0.0)

"""Limits the number of concurrent queries that one tenant runs on fallback engines."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.model.fair_slots import NO_USER, Capacity, FairSlots

_POLL_SECONDS: Final = 0.05


class EngineSlots:
    """Slots that the tenant's users share fairly. This class is thread-safe."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._slots = FairSlots[object]()

    @property
    def queue(self) -> list[object]:
        """The queries that hold slots, followed by the waiting ones."""
        with self._changed:
            return [*self._slots.running, *self._slots.waiting]

    def acquire(
        self,
        owner: object,
        capacity: Capacity,
        until: float,
        check: Callable[[], None],
        user: str = NO_USER,
    ) -> bool:
        """Wait for a free slot and assign it to `owner`, which is a query of `user`.

        Return False if no slot becomes free before the monotonic time `until`. The function `check`
        is called periodically, and can abort the wait by raising an exception.
        """
        with self._changed:
            self._slots.join(owner, user)
            try:
                while True:
                    while self._slots.start_next(capacity) is not None:
                        self._changed.notify_all()
                    if owner not in self._slots.waiting:
                        return owner in self._slots.running
                    check()
                    left = until - time.monotonic()
                    if left <= 0:
                        self.release(owner)
                    else:
                        self._changed.wait(min(left, _POLL_SECONDS))
            except BaseException:
                self.release(owner)
                raise

    def release(self, owner: object) -> None:
        """Release the slot of `owner`. If `owner` is still waiting, remove it from the queue."""
        with self._changed:
            self._slots.remove(owner)
            self._changed.notify_all()

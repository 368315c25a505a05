"""Limits the number of concurrent queries that one tenant runs on fallback engines."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

_POLL_SECONDS: Final = 0.05


class EngineSlots:
    """A first-in, first-out queue for slots. This class is thread-safe."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self.queue: Final[list[object]] = []
        """The queries in order of arrival. The first ones hold slots, and the rest are waiting."""

    def acquire(self, owner: object, limit: int, until: float, check: Callable[[], None]) -> bool:
        """Wait for a free slot and assign it to `owner`. There are `limit` slots in total.

        Return False if no slot becomes free before the monotonic time `until`. The function `check`
        is called periodically, and can abort the wait by raising an exception.
        """
        with self._changed:
            self.queue.append(owner)
            try:
                while owner in self.queue[limit:]:
                    check()
                    left = until - time.monotonic()
                    if left <= 0:
                        self.release(owner)
                    else:
                        self._changed.wait(min(left, _POLL_SECONDS))
            except BaseException:
                self.release(owner)
                raise
            return owner in self.queue

    def release(self, owner: object) -> None:
        """Release the slot of `owner`. If `owner` is still waiting, remove it from the queue."""
        with self._changed:
            if owner in self.queue:
                self.queue.remove(owner)
                self._changed.notify_all()

"""Concurrency slots that limit one tenant's queries at fallback engines."""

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
        """The owners of the slots, followed by the waiters in order of arrival."""

    def acquire(self, owner: object, limit: int, until: float, check: Callable[[], None]) -> bool:
        """Wait for one of `limit` slots, and return False if none is free by the time `until`.

        `check` is called periodically and may raise an exception to abandon the wait.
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
        """Release the slot or queue position of `owner`, if it has one."""
        with self._changed:
            if owner in self.queue:
                self.queue.remove(owner)
                self._changed.notify_all()

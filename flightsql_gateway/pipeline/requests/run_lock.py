"""Lets one thread of each tenant compete for the GIL at a time.

Each statement has its own thread, and takes the GIL about a dozen times. Without this lock, it
would wait behind the threads of all other statements each time, so a tenant with 50 active
connections would get 50 shares of the gateway. A thread that waits for the GIL also wakes after
every switch interval, whereas one that waits for this lock sleeps.

The lock protects no data, and a thread that has waited too long for it takes it over. A thread that
blocks without `unlocked` therefore delays its own tenant briefly, but cannot cause a deadlock.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from typing import Final

from flightsql_gateway.pipeline.requests.throttle import ActiveTenants, Throttle

SLICE_SECONDS: Final = 0.01
"""How long a thread waits for each thread ahead of it. Most hold the lock for a millisecond."""


class RunLock:
    """The lock of one tenant. The users whose threads wait for it take turns. Thread-safe."""

    def __init__(
        self, slice_seconds: float = SLICE_SECONDS, active: ActiveTenants | None = None
    ) -> None:
        """Create a lock. All locks of a gateway must have the same `active`."""
        self.throttle: Final = Throttle(active or ActiveTenants())
        self._slice_seconds = slice_seconds
        self._guard = threading.Lock()
        self._holder: Turn | None = None
        self._queues: dict[str, deque[Turn]] = {}
        """The waiting threads of each user, starting with the user whose turn is next."""
        self.waiting = 0
        """The number of waiting threads."""

    def acquire(self, turn: Turn, *, is_resuming: bool = False) -> None:
        """Wait for the lock.

        A statement that resumes goes before its user's new statements, because it can hold a slot.
        """
        with self._guard:
            if self._holder is None:
                self._holder = turn
                return
            turn.wakeup = wakeup = threading.Lock()
            wakeup.acquire()
            queue = self._queues.setdefault(turn.user, deque())
            (queue.appendleft if is_resuming else queue.append)(turn)
            self.waiting += 1
            seconds = self.waiting * self._slice_seconds
        while seconds > 0:
            paused = self.throttle.paused_seconds
            if wakeup.acquire(timeout=seconds):
                return
            # Pauses do not count, or the waiting threads would all run as soon as a pause ends.
            seconds = self.throttle.paused_seconds - paused
        with self._guard:
            if wakeup.locked():  # `release` has not chosen this thread in the meantime.
                self._grant(turn)

    def release(self, turn: Turn) -> None:
        """Pass the lock to the next thread, unless another thread has taken it over."""
        with self._guard:
            if self._holder is turn:
                self._holder = None
                if self._queues:
                    self._grant(next(iter(self._queues.values()))[0])

    def _grant(self, turn: Turn) -> None:
        queue = self._queues.pop(turn.user)
        queue.remove(turn)
        if queue:
            self._queues[turn.user] = queue
        self.waiting -= 1
        self._holder = turn
        turn.wakeup.release()


class Turn:
    """A context manager that holds a run lock for `user`. It does nothing inside another one."""

    __slots__ = ("_charged_cpu", "lock", "user", "wakeup")
    wakeup: threading.Lock
    """While the thread waits, it blocks on this lock."""

    def __init__(self, lock: RunLock, user: str) -> None:
        self.lock: Final = lock
        self.user: Final = user

    def __enter__(self) -> None:
        if _this_thread.turn is None:
            self._charged_cpu = time.thread_time()
            self.lock.throttle.begin(self)
            self._acquire(is_resuming=False)

    def __exit__(self, *_: object) -> None:
        if _this_thread.turn is self:
            _this_thread.turn = None
            self.lock.release(self)
            self._charge()
            self.lock.throttle.end(self)

    def resume(self) -> None:
        """Acquire the lock again after a wait or a compilation."""
        self._charge()
        self._acquire(is_resuming=True)

    def _acquire(self, *, is_resuming: bool) -> None:
        self.lock.acquire(self, is_resuming=is_resuming)
        _this_thread.turn = self
        self.lock.throttle.pause()

    def _charge(self) -> None:
        before, self._charged_cpu = self._charged_cpu, time.thread_time()
        self.lock.throttle.charge(self._charged_cpu - before)


class unlocked:  # noqa: N801 - named like the context managers of contextlib
    """A context manager that releases this thread's run lock, if it has one, while it blocks."""

    __slots__ = ("_turn",)

    def __enter__(self) -> None:
        turn, _this_thread.turn = _this_thread.turn, None
        self._turn = turn
        if turn is not None:
            turn.lock.release(turn)

    def __exit__(self, *_: object) -> None:
        if self._turn is not None:
            self._turn.resume()


class _ThisThread(threading.local):
    turn: Turn | None = None


_this_thread: Final = _ThisThread()

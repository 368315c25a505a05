"""Distinguishes a process that is slow from one that is stuck or frozen.

A fixed timeout cannot do this, because a healthy process can take any amount of time on an
overloaded machine. The classes here read the process's state from the kernel instead. They count
only the time during which the caller was checking, so a pause of the whole machine or of the caller
never counts.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

from accel_dask.system.interruptible import begin

log = logging.getLogger(__name__)

T = TypeVar("T")

CHECK_SECONDS: Final = 0.5
"""How often `StartTimeout.has_expired` should be called."""
_REMINDER_SECONDS: Final = 30.0
_STOPPED: Final = frozenset("Tt")
_BLOCKED: Final = _STOPPED | {"D"}
"""The states in proc(5) of a thread that is stopped or is waiting for a disk."""


def cpu_clock(pid: int) -> float:
    """Return the exact CPU time of a process in seconds, or 0 if the process does not exist."""
    try:
        return time.clock_gettime(~pid << 3 | 2)  # The clock that clock_getcpuclockid(3) returns.
    except OSError:
        return 0.0


def is_stopped(pid: int) -> bool:
    """Return whether a process has been stopped by a signal or a debugger."""
    return _state(Path(f"/proc/{pid}")) in _STOPPED


def family_of(*pids: int) -> list[int]:
    """Return the given processes and all of their descendants."""
    family = [pid for pid in pids if pid]
    for pid in family:  # The list grows during the loop.
        with suppress(OSError):  # The process or one of its threads has exited.
            for task in Path(f"/proc/{pid}/task").iterdir():
                family += map(int, (task / "children").read_bytes().split())
    return family


def _state(task: Path) -> str:
    try:
        return (task / "stat").read_bytes().rpartition(b") ")[2][:1].decode()
    except OSError:
        return ""


def _thread_states(pid: int) -> set[str]:
    """Return the states of the threads of a process, except that of the calling thread."""
    with suppress(OSError):
        own = str(threading.get_native_id())
        return {_state(task) for task in Path(f"/proc/{pid}/task").iterdir() if task.name != own}
    return set()


class _Stopwatch:
    """Measures the time between checks that should come every `interval` seconds."""

    def __init__(self, interval: float) -> None:
        self._interval = interval
        self._at = time.monotonic()

    def lap(self) -> float:
        """Return the time since the previous call, without any time that the caller was late."""
        before, self._at = self._at, time.monotonic()
        return min(self._at - before, 1.5 * self._interval)


class FreezeDetector:
    """Detects that a process has been stopped for `seconds` without running in between.

    A process that waits for a core, a disk or the network is not frozen. Neither is one that is
    throttled by alternating SIGSTOP and SIGCONT.
    """

    def __init__(self, seconds: float, interval: float) -> None:
        """Create a detector whose `is_frozen` is called about every `interval` seconds."""
        self._seconds = seconds
        self._stopwatch = _Stopwatch(interval)
        self._stopped_as: tuple[int, float] | None = None
        self._stopped_seconds = 0.0

    def is_frozen(self, pid: int) -> bool:
        lap, before = self._stopwatch.lap(), self._stopped_as
        self._stopped_as = (pid, cpu_clock(pid)) if is_stopped(pid) else None
        is_still_stopped = before is not None and before == self._stopped_as
        self._stopped_seconds = self._stopped_seconds + lap if is_still_stopped else 0.0
        return self._stopped_seconds >= self._seconds


class StartTimeout:
    """A timeout for a start, which does not count the time that an overloaded machine adds.

    It counts the time that the processes spend running or sleeping, as they would on an idle
    machine. It does not count their waits for a core. The time that they are stopped or wait for a
    disk counts only if they stay so for the whole timeout.
    """

    def __init__(
        self, what: str, seconds: float, pids: Callable[[], Iterable[int]] = lambda: (os.getpid(),)
    ) -> None:
        """Start the timeout.

        Args:
            what: The subject of the log message about a slow start, such as "The zygote".
            pids: Returns the processes on which the start depends. The default is this process.
        """
        self._what = what
        self._seconds = seconds
        self._pids = pids
        self._stopwatch = _Stopwatch(CHECK_SECONDS)
        self._started_at = time.monotonic()
        self._remind_at = self._started_at + seconds + 2 * CHECK_SECONDS
        self._clocks = {pid: cpu_clock(pid) for pid in pids() if pid}
        self._has_expired = False
        self._counted_seconds = 0.0
        self._blocked_seconds: dict[int, float] = {}

    def has_expired(self) -> bool:
        """Return whether to give up. Log a warning if the start is slow but making progress."""
        lap, before = self._stopwatch.lap(), self._clocks
        self._clocks = clocks = {pid: cpu_clock(pid) for pid in self._pids() if pid}
        states = {pid: _thread_states(pid) for pid in clocks}
        used = {pid: clock - before.get(pid, clock) for pid, clock in clocks.items()}
        self._blocked_seconds = {
            pid: 0.0 if used[pid] else self._blocked_seconds.get(pid, 0.0) + lap
            for pid, found in states.items()
            if found & _BLOCKED
        }
        is_delayed = self._blocked_seconds or any("R" in found for found in states.values())
        self._counted_seconds += min(lap, max(used.values())) if is_delayed else lap
        longest = max((self._counted_seconds, *self._blocked_seconds.values()))
        self._has_expired |= longest >= self._seconds
        if not self._has_expired and (now := time.monotonic()) >= self._remind_at:
            self._remind_at = now + _REMINDER_SECONDS
            log.warning(
                "%s has not started after %.0f s, because the machine is overloaded. Waiting for "
                "as long as it makes progress.",
                self._what,
                now - self._started_at,
            )
        return self._has_expired

    def wait(self, is_done: Callable[[float], object]) -> bool:
        """Wait until `is_done` returns a true value, and return False if the timeout expires first.

        `is_done` must block for up to the given number of seconds, as `Event.wait` does.
        """
        while not is_done(min(CHECK_SECONDS, self._seconds)):
            if self.has_expired():
                return False
        return True

    def run(self, call: Callable[[], T]) -> T:
        """Return the result of `call`, which must have its own timeout. Count the time it takes."""
        future: Future[T] = Future()
        begin(call, "start", future)
        while not wait((future,), CHECK_SECONDS).done:
            self.has_expired()
        return future.result()

    def retry(self, call: Callable[[], T], on: type[Exception]) -> T:
        """Return the result of `call`. Until the timeout expires, retry it if it raises `on`."""
        while True:
            try:
                return self.run(call)
            except on:
                if self.has_expired():
                    raise
            time.sleep(CHECK_SECONDS)

"""Helpers that suspend processes with SIGSTOP and resume them."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

STOPS_WITHIN_SECONDS = 20.0


def freeze(pid: int) -> None:
    """Suspend a process and wait until all of its threads have stopped.

    kill(2) returns earlier than that. A running or newly woken thread stops only when it returns
    from the kernel, and until then it can still respond to requests.
    """
    os.kill(pid, signal.SIGSTOP)
    deadline = time.monotonic() + STOPS_WITHIN_SECONDS
    while any(state not in "TtZX" for state in _states(pid)):
        assert time.monotonic() < deadline, f"process {pid} does not stop: {_states(pid)}"
        time.sleep(0.001)


def thaw(pid: int) -> None:
    """Resume a process, unless it has exited."""
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)


@contextmanager
def frozen(*roots: int) -> Iterator[None]:
    """Suspend the given processes and their descendants for the duration of the block."""
    pids: list[int] = []
    try:
        for root in roots:
            freeze(root)  # Stop the parent first, so that it starts no new children.
            pids.append(root)
            for child in psutil.Process(root).children(recursive=True):
                with suppress(ProcessLookupError):  # The child has exited.
                    freeze(child.pid)
                    pids.append(child.pid)
        yield
    finally:
        for pid in pids:
            thaw(pid)


@contextmanager
def throttled(pid: int, period_seconds: float) -> Iterator[None]:
    """Let a process run for only a moment in each period, as on an overloaded machine."""
    done = threading.Event()

    def throttle() -> None:
        with suppress(ProcessLookupError):
            while not done.wait(period_seconds):
                os.kill(pid, signal.SIGCONT)
                time.sleep(0.01)
                os.kill(pid, signal.SIGSTOP)

    thread = threading.Thread(target=throttle, name="throttle")
    freeze(pid)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        thaw(pid)


def _states(pid: int) -> list[str]:
    """Return the state letter of each thread, as defined in proc(5)."""
    found = []
    for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has exited.
            found.append(stat.read_text().rpartition(")")[2].split()[0])
    return found

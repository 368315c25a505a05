"""Stop a query if it exceeds its deadline or CPU limit, or if its client disconnects."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable
from enum import Enum
from typing import Protocol

from accel_dask.executor.engine.cpu_time import CpuMeter

TICK_SECONDS = 0.01
LINGER_SECONDS = 1.0
"""How long the watchdog keeps polling after the last query has ended. A query that starts within
this time does not have to wake the watchdog thread.
"""
FROZEN_SECONDS = 5
"""The kernel terminates the process if the watchdog thread cannot run for this long."""


STARVED_TIMES = 10
"""The limit on the elapsed time after an interrupt, as a multiple of `stuck_seconds`.

`stuck_seconds` itself limits CPU time. An interrupted query that gets little CPU time counts as
stuck when it reaches this longer limit.
"""


class StopReason(Enum):
    DEADLINE = "it exceeded its deadline"
    CPU = "it exceeded its CPU limit"
    CANCELLED = "its client disconnected"


class Watched(Protocol):
    """A query that the watchdog monitors.

    `stop` must never block. If it is called more than once, the first reason is kept.
    """

    deadline: float
    stopped_at: float | None

    @property
    def is_computing(self) -> bool: ...

    @property
    def cpu_seconds_since_stop(self) -> float: ...

    def is_over_cpu(self) -> bool: ...

    def is_client_disconnected(self) -> bool: ...

    def stop(self, reason: StopReason) -> None: ...


def is_stuck(stuck_seconds: float, seconds: float, cpu_seconds: float) -> bool:
    """Return whether a query that is still running after an interrupt counts as stuck.

    `seconds` is the elapsed time since the interrupt, and `cpu_seconds` is the query's CPU time in
    that period. Elapsed time alone is misleading, because a query on a busy machine might not have
    had a chance to run.
    """
    if seconds <= stuck_seconds:
        return False
    return cpu_seconds > stuck_seconds or seconds > stuck_seconds * STARVED_TIMES


class Watchdog:
    """A single thread that monitors all queries of an executor."""

    def __init__(
        self,
        stuck_seconds: float,
        on_stuck: Callable[[str], None],
        *,
        cpu: CpuMeter | None = None,
        die_frozen: bool = False,
        on_tick: Callable[[], None] = lambda: None,
    ) -> None:
        """Start the watchdog thread.

        Args:
            stuck_seconds: The CPU time that a query can use after being stopped; see `is_stuck`.
            on_stuck: Called with the reason when a query is stuck.
            die_frozen: Whether the kernel should terminate a frozen process. A process is frozen if
                another thread holds the GIL and keeps the watchdog from running.
            on_tick: Called periodically while queries are running, and for a while afterward.
        """
        self._stuck_seconds = stuck_seconds
        self._on_stuck = on_stuck
        self._on_tick = on_tick
        self._cpu = cpu or CpuMeter()
        self._die_frozen = die_frozen
        self._lock = threading.RLock()
        self._wake = threading.Condition(self._lock)
        self._watched: set[Watched] = set()
        self._parked = False
        self._closed = False
        self._thread = threading.Thread(target=self._run, name="watchdog", daemon=True)
        self._thread.start()

    def add(self, query: Watched) -> None:
        with self._lock:
            self._watched.add(query)
            if self._parked:
                self._wake.notify()

    def remove(self, query: Watched) -> None:
        """Stop monitoring `query`. The watchdog does not access it after this call returns."""
        with self._lock:
            self._watched.discard(query)

    def close(self) -> None:
        with self._lock:
            self._closed = True
            self._wake.notify()
        self._thread.join()

    def _run(self) -> None:
        idle_since = time.monotonic()
        while True:
            with self._lock:
                if self._closed:
                    return
                now = time.monotonic()
                if self._watched:
                    idle_since = now
                elif now - idle_since > LINGER_SECONDS:
                    self._park()
                    idle_since = time.monotonic()
                    continue
                self._tick(now)
            self._on_tick()
            self._arm(FROZEN_SECONDS)
            time.sleep(TICK_SECONDS)

    def _park(self) -> None:
        self._arm(0)
        self._parked = True
        while not self._watched and not self._closed:
            self._wake.wait()
        self._parked = False

    def _arm(self, seconds: float) -> None:
        # If the alarm is not reset in time, SIGALRM terminates the process, even while another
        # thread holds the GIL. The alarm also fires if the watchdog crashes, so queries never run
        # without a deadline.
        if self._die_frozen:
            signal.setitimer(signal.ITIMER_REAL, seconds)

    def _tick(self, now: float) -> None:
        if self._watched:
            self._cpu.settle()
        for query in tuple(self._watched):
            stopped_at = query.stopped_at
            if stopped_at is None:
                if now >= query.deadline:
                    query.stop(StopReason.DEADLINE)
                elif query.is_over_cpu():
                    query.stop(StopReason.CPU)
                elif query.is_client_disconnected():
                    query.stop(StopReason.CANCELLED)
            elif query.is_computing and is_stuck(
                self._stuck_seconds, now - stopped_at, query.cpu_seconds_since_stop
            ):
                self._on_stuck(
                    f"{query} was still running {now - stopped_at:.1f} s after being "
                    f"interrupted, and used {query.cpu_seconds_since_stop:.1f} s of CPU time in "
                    "that period"
                )
            else:
                # Repeat the interrupt, because DuckDB loses one that arrives between two phases.
                query.stop(StopReason.CANCELLED)

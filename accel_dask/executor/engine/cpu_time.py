"""Divide the process's CPU time among the running queries.

Each query has a dedicated thread that calls DuckDB. All CPU time of that thread is charged to the
query. The remaining CPU time comes mostly from DuckDB's shared worker threads, and is divided
evenly. The totals are updated whenever a query starts or stops, and on each watchdog tick.
"""

from __future__ import annotations

import threading
import time
from typing import Final

_NS_PER_MS: Final = 1e6


class CpuAccount:
    """The CPU time of one query. Any thread may read it, but only `CpuMeter` writes it."""

    def __init__(self) -> None:
        self.ns = 0
        self.clock: int | None = None
        """The CPU clock ID of the thread that currently runs the query."""
        self.seen_ns = 0
        """The reading of `clock` at the last update, in nanoseconds."""

    @property
    def ms(self) -> float:
        return self.ns / _NS_PER_MS


class CpuMeter:
    """A thread-safe meter that divides the process's CPU time among the running queries."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: list[CpuAccount] = []
        self._seen_ns = time.process_time_ns()
        self._ahead_ns = 0
        """CPU time that was charged early, as a negative number. The next update deducts it.

        The thread clocks are read after the process clock, so they can include time that the
        process clock has not counted yet.
        """

    def begin(self, account: CpuAccount, clock: int | None) -> None:
        """Start adding a query's CPU time to `account`.

        `clock` is the CPU clock ID of the query's dedicated thread. Pass None if the query has no
        dedicated thread.
        """
        with self._lock:
            self._settle()
            account.clock = clock
            account.seen_ns = time.clock_gettime_ns(clock) if clock is not None else 0
            self._open.append(account)

    def end(self, account: CpuAccount) -> None:
        with self._lock:
            self._settle()
            self._open.remove(account)

    def settle(self) -> None:
        """Charge the running queries for the CPU time since the last update."""
        with self._lock:
            self._settle()

    def _settle(self) -> None:
        used = time.process_time_ns()
        shared, self._seen_ns = used - self._seen_ns, used
        if not self._open:
            self._ahead_ns = 0
            return
        shared += self._ahead_ns
        for account in self._open:
            if account.clock is not None:
                now = time.clock_gettime_ns(account.clock)
                own = now - account.seen_ns
                account.seen_ns = now
                account.ns += own
                shared -= own
        self._ahead_ns = min(shared, 0)
        each = max(shared, 0) // len(self._open)
        for account in self._open:
            account.ns += each

"""Attribute CPU time to individual queries, although they share DuckDB's worker threads.

A query is charged for all CPU time of the thread that drives it. The rest of the process's CPU
time, mostly that of DuckDB's worker threads, is divided evenly among the queries that are running.
Accounts are updated whenever a query starts or stops running, and on every watchdog tick.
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
        """The CPU clock of the thread that currently drives the query."""
        self.seen_ns = 0
        """The value of that clock at the last update."""

    @property
    def ms(self) -> float:
        return self.ns / _NS_PER_MS


class CpuMeter:
    """A thread-safe meter that distributes the process's CPU time among open accounts."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: list[CpuAccount] = []
        self._seen_ns = time.process_time_ns()
        self._ahead_ns = 0
        """A correction, zero or negative, that the next update adds to the shared CPU time. It is
        needed because the thread clocks are read after the process clock, so they can include time
        that the process clock has not counted yet.
        """

    def begin(self, account: CpuAccount, clock: int | None) -> None:
        """Start charging `account`.

        `clock` is the CPU clock of the thread that is dedicated to the query, or None if there is
        no such thread.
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
        """Bring all accounts up to date."""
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

"""Measure how long each cluster process waits for a CPU core, using the kernel's statistics.

The waits help to explain high latency. If all processes wait, the machine has unrelated load. If
one process waits only during an attack, its CPU weight is wrong.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

import psutil

from accel_dask.worker_plugin.enforcement.kernel_files import PROC, idle_seconds

_SAMPLE_SECONDS: Final = 1.0
"""The sampling interval. A thread's time between its last sample and its exit is not counted."""
_PAUSE_SECONDS: Final = 0.002
"""The pause after each thread that is sampled during a measurement.

Without it, a sample occupies a core for tens of milliseconds and causes the slowest queries.
"""
_CLIENTS: Final = "clients"
_ROLES: Final = (
    ("accel_dask.demo.drill.clients", _CLIENTS),
    ("flightsql_gateway", "gateway"),
    ("scheduler_plugin.preload", "scheduler"),
    ("preload_nanny", "host agent"),
    ("multiprocessing", "Dask worker"),
    ("worker_plugin.loader", "loader"),
    ("etcd", "etcd"),
)


@dataclass(frozen=True, slots=True)
class CpuWait:
    """Seconds spent running and seconds spent waiting for a core, summed over threads."""

    cpu: float = 0.0
    waited: float = 0.0

    def __add__(self, other: CpuWait) -> CpuWait:
        return CpuWait(self.cpu + other.cpu, self.waited + other.waited)


@dataclass(frozen=True, slots=True)
class Waits:
    """CPU waits during one measurement, by process role."""

    seconds: float
    by_role: Mapping[str, CpuWait]
    others_cores: float
    """Average cores used by unrelated processes. A high value makes the measurement unreliable."""

    def text(self, limit: int = 4) -> str:
        """Describe the processes that waited longest for a CPU, in at most `limit` entries."""
        longest = sorted(self.by_role.items(), key=lambda item: -item[1].waited)[:limit]
        parts = (
            f"{role} {1000 * wait.waited / self.seconds:.0f} ms/s ({wait.cpu / self.seconds:.2f} "
            "cores)"
            for role, wait in longest
        )
        return f"CPU wait: {', '.join(parts)}; unrelated load {self.others_cores:.2f} cores"


def parse_schedstat(text: str) -> CpuWait:
    """Parse the contents of `/proc/<pid>/task/<tid>/schedstat`."""
    cpu_ns, waited_ns = text.split()[:2]
    return CpuWait(int(cpu_ns) / 1e9, int(waited_ns) / 1e9)


def role_of(command: str) -> str | None:
    """Infer a process's role from its command line. Return None if it is not a cluster process."""
    return next((role for mark, role in _ROLES if mark in command), None)


class RunDelay:
    """A context manager that measures how long processes wait for a CPU during the `with` block."""

    def __init__(
        self, roots: Callable[[], tuple[int, ...]], named: Callable[[], Mapping[int, str]]
    ) -> None:
        """Create a sampler.

        Args:
            roots: Returns process IDs. These processes and their descendants are sampled.
            named: Returns a map from process ID to role. It covers executors and other processes
                whose command line does not show their role.
        """
        self._roots = roots
        self._named = named
        self._before: dict[tuple[int, int], CpuWait] = {}
        self._sums: dict[str, CpuWait] = {}
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run, name="run-delay", daemon=True)
        self._started = self._idle = 0.0
        self._seconds = self._busy = 0.0

    def __enter__(self) -> Self:
        self._sample(accumulate=False)
        self._started, self._idle = time.monotonic(), idle_seconds()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._thread.join()
        self._sample()
        self._seconds = max(time.monotonic() - self._started, 1e-3)
        idle = idle_seconds() - self._idle
        self._busy = (os.cpu_count() or 1) * self._seconds - idle

    def waits(self) -> Waits:
        """Return the totals. Call this after the block has exited."""
        ours = sum(wait.cpu for wait in self._sums.values())
        by_role = {role: wait for role, wait in self._sums.items() if role != _CLIENTS}
        return Waits(self._seconds, by_role, max(0.0, self._busy - ours) / self._seconds)

    def _run(self) -> None:
        while not self._done.wait(_SAMPLE_SECONDS):
            self._sample(pause=_PAUSE_SECONDS)

    def _sample(self, *, accumulate: bool = True, pause: float = 0.0) -> None:
        named = self._named()
        for process in descendants(self._roots()):
            pid = process.pid
            role = named.get(pid) or role_of(_command(process))
            if role is None:
                continue
            for thread, now in _threads(pid):
                self._done.wait(pause)
                before = self._before.get((pid, thread), CpuWait())
                self._before[pid, thread] = now
                if accumulate:
                    more = CpuWait(now.cpu - before.cpu, now.waited - before.waited)
                    self._sums[role] = self._sums.get(role, CpuWait()) + more


def descendants(roots: tuple[int, ...]) -> set[psutil.Process]:
    """Return the processes in `roots` and all their descendants."""
    found = set[psutil.Process]()
    for root in roots:
        with suppress(psutil.Error):  # The process has exited.
            process = psutil.Process(root)
            found |= {process, *process.children(recursive=True)}
    return found


def _command(process: psutil.Process) -> str:
    try:
        return " ".join(process.cmdline())
    except psutil.Error:
        return ""


def _threads(pid: int) -> Iterator[tuple[int, CpuWait]]:
    with suppress(OSError):
        for task in (PROC / str(pid) / "task").iterdir():
            with suppress(OSError, ValueError):  # The thread exited, or there is no schedstat.
                yield int(task.name), parse_schedstat((task / "schedstat").read_text())

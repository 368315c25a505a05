"""Detection of machine stalls: periods in which even a runnable real-time thread was not run.

A stall means that the hypervisor gave the core to another guest or that the kernel was busy, so no
weight or priority inside the machine can prevent it. Run as a script with a core number, this
module probes that core and prints the stalls as JSON when its standard input closes.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from typing import Final

MIN_STALL_SECONDS: Final = 0.003
"""Shorter delays are not reported."""
_PAUSE_SECONDS: Final = 0.002

Stall = tuple[float, float]
"""The start and end of a stall in monotonic seconds."""


class StallMonitor:
    """A context manager that probes all cores and stores the stalls in `times` on exit."""

    def __init__(self) -> None:
        self.times: tuple[Stall, ...] = ()
        self._probes = [
            subprocess.Popen(
                [sys.executable, __file__, str(core)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            for core in sorted(os.sched_getaffinity(0))
        ]

    def __enter__(self) -> StallMonitor:
        return self

    def __exit__(self, *_: object) -> None:
        outputs = [probe.communicate(timeout=20)[0] for probe in self._probes]
        found = [(start, end) for text in outputs for start, end in json.loads(text)]
        self.times = tuple(sorted(found))

    def between(self, start: float, end: float) -> tuple[Stall, ...]:
        """Return the stalls that overlap the interval from `start` to `end`."""
        return tuple(one for one in self.times if one[0] < end and start < one[1])


def _watch(core: int) -> None:
    os.sched_setaffinity(0, {core})
    with contextlib.suppress(OSError):  # Without this privilege, other load also counts as a stall.
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(50))
    found: list[Stall] = []
    reader = threading.Thread(target=sys.stdin.read, daemon=True)
    reader.start()
    while reader.is_alive():
        due = time.monotonic() + _PAUSE_SECONDS
        time.sleep(_PAUSE_SECONDS)
        now = time.monotonic()
        if now - due >= MIN_STALL_SECONDS:
            found.append((due, now))
    sys.stdout.write(json.dumps(found))


if __name__ == "__main__":
    _watch(int(sys.argv[1]))

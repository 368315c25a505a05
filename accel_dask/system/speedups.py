"""Optimizations that can be disabled individually, to measure what each one saves.

`scripts/compare_gateways.py --without all` does so, and docs/explanation/benchmarks.md has the
results. The optimizations affect only speed, never results.
"""

from __future__ import annotations

import os
from enum import StrEnum
from typing import Final

OFF_VARIABLE: Final = "ACCEL_SPEEDUPS_OFF"
"""The environment variable with a comma-separated list of optimizations to disable."""


class Speedup(StrEnum):
    """An optimization. Each member's docstring describes the behavior when it is disabled."""

    THREAD_STATES = "thread-states"
    """The interpreter creates a new thread state each time a Flight thread calls into Python."""
    CALLING_THREADS = "calling-threads"
    """gRPC reads and writes sockets on its own thread pool."""
    SHORT_SWITCHES = "short-switches"
    """A thread holds the GIL for up to 5 ms while other threads wait."""
    FROZEN_OBJECTS = "frozen-objects"
    """The gateway's garbage collector also scans the objects created during startup."""
    PARKED_THREADS = "parked-threads"
    """Each ticket is handed from its connection's thread to a DuckDB thread and back."""


def is_on(speedup: Speedup) -> bool:
    return speedup not in os.environ.get(OFF_VARIABLE, "").split(",")

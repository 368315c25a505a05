"""Optimizations that can be disabled individually, to measure what each one saves.

`scripts/compare_gateways.py --without all` runs these measurements. The optimizations affect only
speed, never results.
"""

from __future__ import annotations

import os
from enum import StrEnum
from typing import Final

OFF_VARIABLE: Final = "ACCEL_SPEEDUPS_OFF"
"""The environment variable that lists the optimizations to disable, separated by commas."""


class Speedup(StrEnum):
    """An optimization. Each member's docstring describes the behavior when it is disabled."""

    CALLING_THREADS = "calling-threads"
    """If disabled, gRPC reads and writes sockets on its own thread pool."""
    SHORT_SWITCHES = "short-switches"
    """If disabled, a thread holds the GIL for up to 5 ms while other threads wait."""
    FROZEN_OBJECTS = "frozen-objects"
    """If disabled, the gateway's garbage collector also scans objects created during startup."""
    PARKED_THREADS = "parked-threads"
    """If disabled, an executor receives each query on one thread and runs it on another thread."""


def is_on(speedup: Speedup) -> bool:
    return speedup not in os.environ.get(OFF_VARIABLE, "").split(",")

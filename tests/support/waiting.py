"""Polling for asynchronous conditions, and time limits that hold on a busy machine."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

PROMPT_SECONDS: Final = 15.0
"""The time limit for an operation that must not wait for a timeout or for a query to finish.

It says nothing about speed. The timeout or query in question must take much longer than this.
"""
LONG_SECONDS: Final = 60.0
"""A timeout that must not expire during a test."""
LONG_MS: Final = int(LONG_SECONDS * 1000)


def wait_until(condition: Callable[[], object], seconds: float = 30.0) -> float:
    """Wait until `condition` is true and return the elapsed seconds. Fail after `seconds`."""
    started = time.monotonic()
    while not condition():
        waited = time.monotonic() - started
        assert waited < seconds, "timed out waiting for a condition"
        # Frequent polls during a long wait would take CPU time from the awaited processes.
        time.sleep(0.002 if waited < 1 else 0.02)
    return time.monotonic() - started

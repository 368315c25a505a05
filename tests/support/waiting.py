"""Polling for asynchronous conditions."""

from __future__ import annotations

import time
from collections.abc import Callable


def wait_until(condition: Callable[[], object], seconds: float = 30.0) -> float:
    """Wait until `condition` is true and return the elapsed seconds. Fail after `seconds`."""
    started = time.monotonic()
    while not condition():
        assert time.monotonic() - started < seconds, "timed out waiting for a condition"
        time.sleep(0.002)
    return time.monotonic() - started

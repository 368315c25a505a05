"""Briefly pauses new Flight calls, so that a shutdown does not make any of them fail.

At shutdown, gRPC lets running calls finish and notifies clients that they must reconnect. If a
client sends a call before the notice arrives, the call fails with CANCELLED, and clients do not
retry that error. To prevent this, the gateway pauses each incoming call before it shuts down. A
client sends nothing while it waits for its paused call, so it receives the notice before it makes
another call.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

_QUIET_SECONDS: Final = 0.2
"""The shutdown starts when no call has arrived for this long. Paused calls resume this long after
the shutdown starts.
"""
_MAX_WAIT_SECONDS: Final = 1.0


class CallGate:
    """A gate that can pause Flight calls. Every call passes through it. Thread-safe."""

    def __init__(self) -> None:
        self._is_open = threading.Event()
        self._is_open.set()
        self._arrived_at = float("-inf")

    def enter(self) -> None:
        """Record the arrival of a call, and wait while calls are paused."""
        self._arrived_at = time.monotonic()
        if not self._is_open.is_set():
            self._is_open.wait()

    def shut_down(self, shutdown: Callable[[], None]) -> None:
        """Pause calls until no new ones arrive. Then call `shutdown` and resume the calls."""
        self._is_open.clear()
        latest = time.monotonic() + _MAX_WAIT_SECONDS
        while (left := min(self._arrived_at + _QUIET_SECONDS, latest) - time.monotonic()) > 0:
            time.sleep(left)
        reopening = threading.Timer(_QUIET_SECONDS, self._is_open.set)
        reopening.daemon = True
        reopening.start()
        shutdown()

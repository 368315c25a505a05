"""Pauses new Flight calls for a moment, so that none is in transit when gRPC shuts down.

gRPC lets running calls finish and tells clients to reconnect. A call that a client sent before it
received that notice fails with CANCELLED, which clients do not retry. A client that is waiting for
a paused call sends nothing, so the notice reaches it before its next call.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

_QUIET_SECONDS: Final = 0.2
"""How long no call must arrive before the shutdown, and how long calls stay paused after it."""
_MAX_WAIT_SECONDS: Final = 1.0


class CallGate:
    """The point that every Flight call passes before it runs. Thread-safe."""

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
        """Call `shutdown` once no more calls arrive, and then let the paused calls run."""
        self._is_open.clear()
        latest = time.monotonic() + _MAX_WAIT_SECONDS
        while (left := min(self._arrived_at + _QUIET_SECONDS, latest) - time.monotonic()) > 0:
            time.sleep(left)
        reopening = threading.Timer(_QUIET_SECONDS, self._is_open.set)
        reopening.daemon = True
        reopening.start()
        shutdown()

"""A message queue that a thread can poll together with sockets."""

from __future__ import annotations

import contextlib
import os
import threading
from collections import deque


class Mailbox[T]:
    """A queue with a single reader. Any thread may call `put`, even after the queue is closed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._mail: deque[T] = deque()
        self._descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._is_closed = False

    def fileno(self) -> int:
        """Return a descriptor that is readable while the queue is not empty."""
        return self._descriptor

    def put(self, message: T) -> None:
        with self._lock:
            if not self._is_closed:
                self._mail.append(message)
                os.eventfd_write(self._descriptor, 1)

    def take(self) -> T | None:
        """Remove and return the oldest message, or None if the queue is empty."""
        with self._lock:
            if self._mail:
                return self._mail.popleft()
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self._descriptor)
            return None

    def close(self) -> None:
        """Close the queue. Later messages are discarded."""
        with self._lock:
            if not self._is_closed:
                self._is_closed = True
                os.close(self._descriptor)

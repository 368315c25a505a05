"""A bounded connection pool."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from accel_dask.errors import EngineUnavailable


class Pool[C]:
    """A pool of at most `size` connections, which are opened on demand and reused."""

    def __init__(
        self, open_: Callable[[], C], close: Callable[[C], None], *, size: int, name: str
    ) -> None:
        self._open = open_
        self._close = close
        self._size = size
        self._name = name
        self._changed = threading.Condition()
        self._idle: list[C] = []
        self._used = 0
        self._is_closed = False

    def acquire(self, seconds: float) -> C:
        """Acquire a connection. The caller must return it with `release`.

        Raises:
            EngineUnavailable: If no connection becomes free within `seconds`, or opening one fails.
        """
        deadline = time.monotonic() + seconds
        with self._changed:
            while not self._idle and self._used >= self._size:
                remaining = deadline - time.monotonic()
                if remaining <= 0 or not self._changed.wait(remaining):
                    raise EngineUnavailable(
                        f"All {self._size} connections to the {self._name} are busy. Retry "
                        "later, or increase the fallback engine's 'pool_size' option."
                    )
            if self._is_closed:
                raise EngineUnavailable(f"The connection pool for the {self._name} is closed.")
            self._used += 1
            if self._idle:
                return self._idle.pop()
        try:
            return self._open()
        except BaseException:
            self._free_slot()
            raise

    def release(self, connection: C, *, is_good: bool) -> None:
        """Return a connection to the pool. If `is_good` is false, close the connection instead."""
        with self._changed:
            is_reusable = is_good and not self._is_closed
            if is_reusable:
                self._idle.append(connection)
        if not is_reusable:
            self._close_in_background(connection)
        self._free_slot()

    def _close_in_background(self, connection: C) -> None:
        """Close a connection in a background thread.

        Some drivers block while closing a connection if the server does not respond.
        """
        threading.Thread(
            target=self._close, args=(connection,), name="engine-close", daemon=True
        ).start()

    def drop_idle(self) -> None:
        """Close all idle connections. They may be broken after a server restart."""
        with self._changed:
            idle, self._idle = self._idle, []
        for connection in idle:
            self._close_in_background(connection)

    def _free_slot(self) -> None:
        with self._changed:
            self._used -= 1
            self._changed.notify()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
        self.drop_idle()

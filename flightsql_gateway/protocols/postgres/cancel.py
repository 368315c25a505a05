"""The keys by which one connection cancels the statement of another."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from accel_dask.model.principal import Principal
from flightsql_gateway.protocols.tcp.link import Link


class BackendKey:
    """One connection's entry among those of its gateway. Safe to use from several threads."""

    def __init__(self, keys: dict[int, BackendKey], link: Link, principal: Principal) -> None:
        """Enters itself into `keys`, by its process id, until `close`."""
        self.secret: Final = secrets.token_bytes(4)
        self.principal: Final = principal
        self.link: Final = link
        self._keys = keys
        self._lock = threading.Lock()
        self._is_busy = self._is_cancelled = False
        # Random, so that it says nothing of other tenants and is half of what must be guessed.
        self.process_id = 0
        while not self.process_id or keys.setdefault(self.process_id, self) is not self:
            self.process_id = secrets.randbits(31)

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Around a statement. A cancel at any other time does nothing."""
        self._is_busy = True
        try:
            yield
        finally:
            with self._lock:
                self._is_busy = self._is_cancelled = False

    def cancel(self) -> None:
        with self._lock:
            self._is_cancelled = self._is_busy

    def is_cancelled(self) -> bool:
        return self._is_cancelled or self.link.is_gone()

    def signal(self, process_id: int, *, hang_up: bool) -> bool:
        """Cancel a connection of the same user, or end it. False: there is none."""
        other = self._keys.get(process_id)
        if other is None or other.principal != self.principal:
            return False
        other.cancel()
        if hang_up:
            other.link.hang_up()
        return True

    def close(self) -> None:
        del self._keys[self.process_id]

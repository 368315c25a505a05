"""Backend keys, which let one connection cancel the statement of another."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from accel_dask.model.principal import Principal
from flightsql_gateway.protocols.tcp.link import Link


class BackendKey:
    """A connection's process ID, secret key and cancellation state. Thread-safe."""

    def __init__(self, keys: dict[int, BackendKey], link: Link, principal: Principal) -> None:
        """Register the key in `keys` under its process ID until `close` is called."""
        self.secret: Final = secrets.token_bytes(4)
        self.principal: Final = principal
        self.link: Final = link
        self._keys = keys
        self._lock = threading.Lock()
        self._is_busy = self._is_cancelled = False
        # A random ID reveals nothing about other tenants, and an attacker must guess it in addition
        # to the secret.
        self.process_id = 0
        while not self.process_id or keys.setdefault(self.process_id, self) is not self:
            self.process_id = secrets.randbits(31)

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Mark a statement as running during the `with` block.

        A cancel request has no effect outside this block.
        """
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
        """Cancel the running statement of the connection that has the given process ID.

        If `hang_up` is set, also close that connection. Return False if the connection does not
        exist or belongs to another user.
        """
        other = self._keys.get(process_id)
        if other is None or other.principal != self.principal:
            return False
        other.cancel()
        if hang_up:
            other.link.hang_up()
        return True

    def close(self) -> None:
        del self._keys[self.process_id]

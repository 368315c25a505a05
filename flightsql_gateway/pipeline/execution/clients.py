"""Holds a gateway's connections to executors, and counts each executor's running queries."""

from __future__ import annotations

import threading

from accel_dask.wire.ticket_calls import Connections


class ExecutorClients(Connections):
    """A connection pool that also counts the queries in flight. Thread-safe."""

    def __init__(self) -> None:
        super().__init__()
        self._counting = threading.Lock()
        self._in_flight: dict[str, int] = {}

    def began(self, address: str) -> None:
        with self._counting:
            self._in_flight[address] = self._in_flight.get(address, 0) + 1

    def ended(self, address: str) -> None:
        with self._counting:
            left = self._in_flight.get(address, 1) - 1
            if left:
                self._in_flight[address] = left
            else:
                self._in_flight.pop(address, None)

    def in_flight(self, address: str) -> int:
        """Return how many queries this gateway is running on the executor at `address`."""
        return self._in_flight.get(address, 0)

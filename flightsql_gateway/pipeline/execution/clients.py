"""Holds a gateway's connections to executors, and counts each executor's running queries."""

from __future__ import annotations

from accel_dask.wire.ticket_calls import Connections


class ExecutorClients(Connections):
    """A connection pool that also counts the queries in flight. Thread-safe."""

    def __init__(self) -> None:
        super().__init__()
        self.running: dict[object, str] = {}
        """The executor's address for each query. Each operation is atomic, so it needs no lock."""

    def in_flight(self, address: str) -> int:
        """Return how many queries this gateway is running on the executor at `address`."""
        return list(self.running.values()).count(address)

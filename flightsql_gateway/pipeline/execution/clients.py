"""Holds a gateway's connections to executors, and counts each executor's running queries."""

from __future__ import annotations

from accel_dask.wire.ticket_calls import Connections, TicketCall
from flightsql_gateway.pipeline.requests.run_lock import unlocked


class ExecutorClients(Connections):
    """A connection pool that also counts the queries in flight. Thread-safe."""

    def __init__(self) -> None:
        super().__init__()
        self.running: dict[object, str] = {}
        """The executor's address for each query. Each operation is atomic, so it needs no lock."""

    def connect(self, to: str) -> TicketCall:
        """Connect without the run lock, because an unreachable host blocks until the timeout."""
        with unlocked():
            return super().connect(to)

    def in_flight(self, address: str) -> int:
        """Return how many queries this gateway is running on the executor at `address`."""
        return list(self.running.values()).count(address)

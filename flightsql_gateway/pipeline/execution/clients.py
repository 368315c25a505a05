"""Executors as a gateway knows them: its connections to them, and how busy it keeps each."""

from __future__ import annotations

import threading

from accel_dask.wire.ticket_calls import Connections


class ExecutorClients(Connections):
    """Safe to use from several threads."""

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
        """Queries of this gateway that the executor at `address` is answering."""
        return self._in_flight.get(address, 0)

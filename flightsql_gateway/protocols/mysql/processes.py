"""The connections of one gateway, as KILL and SHOW PROCESSLIST know them: each user its own."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from accel_dask.errors import InvalidQuery
from accel_dask.model.principal import Principal
from flightsql_gateway.protocols.tcp.link import Link


@dataclass(slots=True)
class Process:
    id: int
    link: Link
    principal: Principal | None = None
    """None until it has logged in."""
    statement: str | None = None
    """The one that runs."""
    is_killed: bool = False
    """Whether the command that runs is to stop."""

    def is_cancelled(self) -> bool:
        return self.is_killed or self.link.is_gone()


class Processes:
    """The open connections, by ID. Thread-safe."""

    def __init__(self) -> None:
        self._open: dict[int, Process] = {}

    @contextmanager
    def open(self, link: Link) -> Iterator[Process]:
        # Random: an id tells nothing of others, and means nothing to a second gateway.
        while True:
            process = Process(number := 1 + secrets.randbelow(2**31 - 1), link)
            if self._open.setdefault(number, process) is process:
                break
        try:
            yield process
        finally:
            del self._open[number]

    def of(self, principal: Principal) -> list[Process]:
        return [process for process in self._open.copy().values() if process.principal == principal]

    def kill(self, principal: Principal, number: int, *, query_only: bool) -> None:
        """Raises `InvalidQuery` alike for another user's connection and for none."""
        process = self._open.get(number)
        if process is None or process.principal != principal:
            raise InvalidQuery(f"user {principal.user} has no connection {number} to this gateway")
        process.is_killed = True
        if not query_only:
            process.link.hang_up()

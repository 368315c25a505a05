"""Tests that a host survives losing its scheduler while its first Dask worker starts."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from accel_dask.worker_plugin.following import tolerate_scheduler_restart

IS_UP = {"status": "ok"}


class Comm:
    """A fake connection whose peer can disconnect."""

    def __init__(self) -> None:
        self.is_gone = False
        self.written: list[object] = []

    async def write(self, message: object) -> int:
        if self.is_gone:
            raise ConnectionResetError("the scheduler has gone")
        self.written.append(message)
        return 1


def test_only_the_startup_confirmation_tolerates_a_lost_scheduler() -> None:
    async def connect(_: str) -> Comm:
        return Comm()

    async def run() -> None:
        nanny: Any = SimpleNamespace(rpc=SimpleNamespace(connect=connect))
        tolerate_scheduler_restart(nanny)
        comm = await nanny.rpc.connect("tls://scheduler")
        assert await comm.write({"op": "register_nanny"}) == 1
        comm.is_gone = True
        assert await comm.write(IS_UP) == 0
        with pytest.raises(ConnectionResetError):
            await comm.write({"status": "error"})
        assert comm.written == [{"op": "register_nanny"}]
        another = await nanny.rpc.connect("tls://scheduler")
        another.is_gone = True
        with pytest.raises(ConnectionResetError):
            await another.write(IS_UP)

    asyncio.run(run())

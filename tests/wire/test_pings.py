"""Tests that all queries waiting for an executor share its liveness pings."""

from __future__ import annotations

import time

import pytest

from accel_dask.wire import ticket_calls
from accel_dask.wire.ticket_calls import PATIENCE_SECONDS, Connections

LONG = 4 * PATIENCE_SECONDS


class Pinged(Connections):
    """A connection pool that counts pings and fakes their outcome."""

    def __init__(self, *, are_answered: bool) -> None:
        super().__init__()
        self.pings: list[str] = []
        self._are_answered = are_answered

    def _ping(self, address: str) -> bool:
        self.pings.append(address)
        return self._are_answered


@pytest.fixture(autouse=True)
def at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run pings synchronously instead of on a thread."""
    monkeypatch.setattr(ticket_calls.threading.Thread, "start", ticket_calls.threading.Thread.run)


def test_concurrent_queries_share_one_ping() -> None:
    connections = Pinged(are_answered=True)
    long_ago = time.monotonic() - LONG
    for address in ["a:1"] * 8 + ["b:1"]:
        assert connections.silence(address, long_ago) == 0
    assert connections.pings == ["a:1", "b:1"]


def test_recently_active_executor_is_not_pinged() -> None:
    connections = Pinged(are_answered=False)
    assert connections.silence("a:1", time.monotonic()) == 0
    assert connections.pings == []


def test_silence_is_measured_from_the_last_activity() -> None:
    connections = Pinged(are_answered=False)
    long_ago = time.monotonic() - LONG
    assert connections.silence("a:1", long_ago) == 0, "it has only been asked"
    assert connections.silence("a:1", long_ago) >= LONG
    assert connections.pings == ["a:1"]
    assert connections.silence("a:1", time.monotonic()) == 0, "to who has heard of it since"


def test_silent_executor_is_pinged_again_while_awaited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ticket_calls, "_REPING_SECONDS", 0.0)
    connections = Pinged(are_answered=False)
    long_ago = time.monotonic() - LONG
    for _ in range(3):
        connections.silence("a:1", long_ago)
    assert len(connections.pings) == 3
    connections._are_answered = True
    connections.silence("a:1", long_ago)
    assert connections.silence("a:1", long_ago) == 0

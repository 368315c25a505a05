"""Connections that stay idle for hours, as in connection pools and notebooks."""

from __future__ import annotations

import time
from functools import partial

import pytest
from gateway_world import World, flights

from flightsql_gateway.authentication.authenticator import Authenticator

pytestmark = pytest.mark.conformance


class Clock:
    ahead = 0.0

    def __call__(self) -> float:
        return time.time() + self.ahead


def test_adbc_connection_works_after_hours_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    """The driver logs in once and never renews its session token."""
    clock = Clock()

    authenticator = partial(Authenticator, clock=clock)
    monkeypatch.setattr("flightsql_gateway.app.Authenticator", authenticator)
    world = World()
    token = world.tenant("acme")
    world.serve("acme", {"flights": (1, [flights()])})
    world.start()
    try:
        with world.connect("acme", token) as connection, connection.cursor() as cursor:
            for clock.ahead in (0.0, 3700.0, 90_000.0):
                cursor.execute("SELECT count(*) FROM flights")
                assert cursor.fetchall() == [(100,)]
    finally:
        world.close()

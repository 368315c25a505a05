"""One gateway serves all protocols with shared limits, revocation and shutdown."""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import Any

import psycopg
import pymysql
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import World, flights
from pyarrow import flight
from waiting import wait_until

from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError, MissingPart
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.ids import TenantId
from accel_dask.model.member import Gateway, WireProtocol
from accel_dask.model.tenant import Quota, User
from flightsql_gateway.app import GatewayApp

ALL = GatewaySettings(port=0, postgres=True, postgres_port=0, mysql=True, mysql_port=0, http_port=0)
TOKEN = "secret-of-acme"
ERRORS = (dbapi.Error, psycopg.Error, pymysql.Error)


@contextmanager
def gateway(quota: Quota | None = None, **settings: Any) -> Iterator[World]:
    with closing(World(settings=replace(ALL, **settings), http=True)) as world:
        world.tenant("acme", quota)
        world.serve("acme", {"flights": (1, [flights(rows=7)])})
        world.start()
        yield world


def port(world: World, protocol: WireProtocol) -> int:
    return int(world.app.urls[protocol].rpartition(":")[2])


def postgres(world: World) -> Any:
    url = world.app.urls[WireProtocol.POSTGRES]
    return psycopg.connect(url, user="acme", password=TOKEN, autocommit=True)


def mysql(world: World) -> Any:
    address = {"host": "127.0.0.1", "port": port(world, WireProtocol.MYSQL)}
    return pymysql.connect(**address, user="acme", password=TOKEN, ssl_disabled=True)


def flight_sql(world: World) -> Any:
    return world.connect("acme", TOKEN)


CONNECT: tuple[Callable[[World], Any], ...] = (flight_sql, postgres, mysql)


def count(connection: Any) -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM flights")
        return cursor.fetchall()[0][0]


def test_one_registration_lists_all_endpoints_and_receipts_are_shared() -> None:
    with gateway() as world:
        for connect in CONNECT:
            with connect(world) as connection:
                assert count(connection) == 7
        wait_until(lambda: list(read_view(world.store).records(Gateway)))
        (record,) = read_view(world.store).records(Gateway)
        assert record.endpoints == tuple(world.app.urls[protocol] for protocol in WireProtocol)
        receipts = world.app._receipts.last(TenantId("acme"), 100)
        assert sum("flights" in receipt.sql for receipt in receipts) == 3


def test_revocation_applies_to_all_protocols() -> None:
    with gateway() as world:
        connections = [postgres(world), mysql(world)]
        client, session = world.client("acme", TOKEN)
        put_record(world.store, User.with_token("acme", TenantId("acme"), "another", ("admin",)))
        world.wait_applied()
        for connection in connections:
            with closing(connection), pytest.raises(ERRORS):
                count(connection)
        with client, pytest.raises(flight.FlightUnauthenticatedError):
            client.list_actions(session)


def test_logins_of_all_protocols_count_against_one_limit() -> None:
    with gateway(Quota(logins_per_second=1)) as world:
        waits: list[float] = []
        limiter = world.app._authenticator._limiter
        limiter._clock, limiter._sleep = lambda: 0.0, waits.append
        for connect in (postgres, mysql, postgres, mysql):  # The first three are a burst.
            connect(world).close()
        # Without a handshake, the first call counts. The earlier logins must not exempt it.
        headers = [(b"authorization", f"Bearer {TOKEN}".encode())]
        with flight.FlightClient(world.url) as client:
            client.list_actions(flight.FlightCallOptions(headers=headers))
        assert waits == [1.0, 2.0]


def test_postgres_and_mysql_share_the_connection_limit() -> None:
    with (
        gateway(max_tenant_connections=1) as world,
        postgres(world),
        pytest.raises(pymysql.Error, match="max_tenant_connections"),
    ):
        mysql(world)


def test_close_stops_all_protocols() -> None:
    with gateway() as world, closing(postgres(world)), closing(mysql(world)):
        assert world.app.close(30)
        for protocol in WireProtocol:
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port(world, protocol)))


def test_idle_sessions_are_told_to_reconnect() -> None:
    with gateway() as world, closing(postgres(world)) as pg, closing(mysql(world)) as my:
        client, options = world.client("acme", TOKEN)
        client.list_actions(options)
        assert world.app.close(50)
        with pytest.raises(psycopg.errors.AdminShutdown):
            pg.execute("SELECT 1")
        with pytest.raises(pymysql.OperationalError) as failed:
            my.query("SELECT 1")
        assert failed.value.args[0] == 1053
        with closing(client), pytest.raises(flight.FlightUnavailableError):
            client.list_actions(options)


def test_leaving_gateway_is_not_ready_but_accepts_connections() -> None:
    with gateway() as world:
        assert not world.app.why_not_ready()
        world.app.leave_balancer()
        assert world.app.why_not_ready()
        for connect in CONNECT:
            with connect(world) as connection, connection.cursor() as cursor:
                cursor.execute("SELECT count(*) FROM flights")
                assert cursor.fetchone()[0] == 7


@pytest.mark.parametrize("connect", [postgres, mysql])
def test_busy_sessions_get_only_correct_results_and_the_shutdown_error(
    connect: Callable[[World], Any],
) -> None:
    counts: list[int] = []

    def query_until_closed(connection: Any) -> Exception:
        with closing(connection), pytest.raises(ERRORS) as failed:  # noqa: PT012
            cursor = connection.cursor()
            while True:
                cursor.execute("SELECT count(*) FROM flights")
                counts.append(cursor.fetchone()[0])
        return failed.value

    with gateway() as world, ThreadPoolExecutor(3) as threads:
        connections = [connect(world) for _ in range(3)]
        endings = [threads.submit(query_until_closed, one) for one in connections]
        try:
            wait_until(lambda: len(counts) > 20)
        finally:
            assert world.app.close(50)
    for error in (ending.result() for ending in endings):
        if isinstance(error, psycopg.Error):
            # A client that reads its last result late sees only that the connection is closed.
            assert isinstance(error, psycopg.OperationalError)
            assert error.sqlstate in {"57P01", None}
        else:
            assert error.args[0] == 1053
    assert set(counts) == {7}


@pytest.mark.parametrize("setting", ["port", "mysql_port", "http_port"])
def test_port_in_use_fails_and_releases_the_other_ports(setting: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken, socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        ports = {setting: taken.getsockname()[1], "postgres_port": reserved.getsockname()[1]}
        with closing(World()) as world:
            app = GatewayApp(replace(ALL, **ports), world.store)
            with closing(app), pytest.raises(ConfigError, match=str(ports[setting])):
                app.start(10)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(reserved.getsockname())


def test_missing_mysql_extra_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in sys.modules if ".protocols.mysql" in name]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "mysql_mimic", None)
    with closing(World(settings=ALL)) as world, pytest.raises(MissingPart, match=r"\[mysql\]"):
        world.start()

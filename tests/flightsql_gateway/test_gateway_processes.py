"""Several gateways on the same ports behave like one. Here they are threads of one process."""

from __future__ import annotations

import socket
import struct
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from typing import Any

import psycopg
import pymysql
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import World, flights
from http_requests import fetch
from prometheus_client.parser import text_string_to_metric_families
from waiting import wait_until

from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError
from accel_dask.model.codec import decode
from accel_dask.model.gateway_reports import REPORT_PATH, GatewayReport
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.system.reserved_port import ReservedPort
from flightsql_gateway.app import GatewayApp
from flightsql_gateway.protocols.postgres.cancel import BackendKey

ATTEMPTS = 64
"""The kernel picks a process at random, so this many connections reach both."""


@dataclass
class Machine:
    world: World
    settings: GatewaySettings
    apps: list[GatewayApp]

    def postgres(self, user: str = "acme") -> Any:
        port, password = self.settings.postgres_port, f"secret-of-{user}"
        return psycopg.connect(
            host="127.0.0.1", port=port, user=user, password=password, autocommit=True
        )

    def mysql(self, user: str = "acme") -> Any:
        port, password = self.settings.mysql_port, f"secret-of-{user}"
        return pymysql.connect(
            host="127.0.0.1", port=port, user=user, password=password, ssl_disabled=True
        )

    def flight_sql(self, user: str = "acme") -> Any:
        login = {"username": user, "password": f"secret-of-{user}"}
        return dbapi.connect(self.world.url, db_kwargs=login, autocommit=True)

    def connect_to(self, index: int, connect: Callable[[str], Any], user: str = "acme") -> Any:
        """Connect until the process `index` receives the connection."""
        for _ in range(ATTEMPTS):
            connection, marker = connect(user), f"m{uuid.uuid4().hex}"
            assert ask(connection, f"SELECT count(*) AS {marker} FROM flights") == 7
            wait_until(lambda marker=marker: self._receivers(user, marker))
            if self._receivers(user, marker) == [index]:
                return connection
            connection.close()
        raise AssertionError(f"No connection reached process {index}.")

    def _receivers(self, user: str, marker: str) -> list[int]:
        return [
            index
            for index, app in enumerate(self.apps)
            if any(marker in receipt.sql for receipt in app._receipts.last(TenantId(user), 10))
        ]


def ask(connection: Any, sql: str) -> Any:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()[0][0] if cursor.description else None


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    monkeypatch.setattr("flightsql_gateway.siblings._TIMEOUT_SECONDS", 60)  # Tolerate stalls.
    with ExitStack() as stack:
        world = stack.enter_context(closing(World()))
        for tenant in ("acme", "rival"):
            world.tenant(tenant, Quota(logins_per_second=1000))
            world.serve(tenant, {"flights": (1, [flights(rows=7)])})
        ports = {
            name: stack.enter_context(closing(ReservedPort())).port
            for name in ("port", "postgres_port", "mysql_port", "http_port", "metrics_port")
        }
        settings = GatewaySettings(
            processes=2,
            postgres=True,
            mysql=True,
            **ports,
        )
        apps = [GatewayApp(settings, world.store, process=index) for index in range(2)]
        for app in apps:
            stack.callback(app.close)
            world.url = app.start()
        yield Machine(world, settings, apps)


def test_every_process_serves_every_protocol(machine: Machine) -> None:
    for connect in (machine.flight_sql, machine.postgres, machine.mysql):
        for index in range(2):
            machine.connect_to(index, connect).close()
    machine.apps[0].close()
    for connect in (machine.flight_sql, machine.postgres, machine.mysql) * 4:
        with connect() as connection:
            assert ask(connection, "SELECT count(*) FROM flights") == 7


def test_users_can_end_only_their_own_connections_in_other_processes(machine: Machine) -> None:
    with ExitStack() as stack:
        target, own, rival = (
            stack.enter_context(closing(machine.connect_to(index, machine.postgres, user)))
            for index, user in ((0, "acme"), (1, "acme"), (1, "rival"))
        )
        terminate = f"SELECT pg_terminate_backend({target.info.backend_pid})"
        assert (ask(rival, terminate), ask(target, "SELECT 1")) == (False, 1)
        assert ask(own, terminate) is True
        with pytest.raises(psycopg.OperationalError):
            ask(target, "SELECT 1")

        target, own, rival = (
            stack.enter_context(closing(machine.connect_to(index, machine.mysql, user)))
            for index, user in ((0, "acme"), (1, "acme"), (1, "rival"))
        )
        with pytest.raises(pymysql.Error):
            ask(rival, f"KILL {target.thread_id()}")
        assert ask(target, "SELECT 1") == 1
        ask(own, f"KILL {target.thread_id()}")
        with pytest.raises(pymysql.OperationalError):
            ask(target, "SELECT 1")


def test_a_cancel_request_reaches_its_connection_through_any_process(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    cancelled: list[BackendKey] = []
    monkeypatch.setattr(BackendKey, "cancel", lambda key: cancelled.append(key))  # noqa: PLW0108
    with machine.postgres() as connection:
        for _ in range(16):
            connection.cancel_safe()
        assert [key.process_id for key in cancelled] == [connection.info.backend_pid] * 16
        wrong = bytes(byte ^ 1 for byte in cancelled[0].secret)
        request = struct.pack("!III", 16, 80877102, connection.info.backend_pid) + wrong
        for _ in range(16):
            with socket.create_connection(("127.0.0.1", machine.settings.postgres_port)) as raw:
                raw.sendall(request)
                assert raw.recv(1) == b""
        assert len(cancelled) == 16


def test_one_port_reports_on_all_processes(machine: Machine) -> None:
    port = machine.settings.metrics_port
    for index in range(2):
        machine.connect_to(index, machine.postgres).close()
    families = list(text_string_to_metric_families(fetch(port, "/metrics")[1]))
    (queries,) = (family for family in families if family.name == "accel_gateway_queries")
    assert {sample.labels["process"] for sample in queries.samples} == {"0", "1"}

    wait_until(lambda: fetch(port, "/readyz")[0] == 200)
    machine.apps[1].leave_balancer()
    for app in machine.apps * 8:  # Each process has its own token for its report.
        report = decode(fetch(port, REPORT_PATH, app._report_token)[1].encode(), GatewayReport)
        assert bool(report.why_not_ready) == (app is machine.apps[1])
    assert fetch(port, REPORT_PATH, "wrong")[0] == 403
    assert {fetch(port, "/readyz")[0] for _ in range(16)} == {503}
    machine.apps[1].close()  # A process that has exited receives no connections.
    wait_until(lambda: fetch(port, "/readyz")[0] == 200)


def test_processes_require_a_fixed_http_port(machine: Machine) -> None:
    with pytest.raises(ConfigError, match="a port is 0"):
        GatewayApp(replace(machine.settings, http_port=0), machine.world.store, process=0)


def test_a_second_gateway_cannot_share_the_ports_by_accident(machine: Machine) -> None:
    with pytest.raises(ConfigError):
        GatewayApp(machine.settings, machine.world.store, process=0)

"""Every protocol and client uses the result cache and rollups, and can bypass them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Any

import psycopg
import pymysql
import pytest
import sqlalchemy
from adbc_driver_flightsql import ConnectionOptions, DatabaseOptions, dbapi
from gateway_world import World, flights
from typer.testing import CliRunner

from accel_dask.cli.main import app
from accel_dask.client import connect
from accel_dask.config import GatewaySettings
from accel_dask.errors import InvalidQuery
from accel_dask.model.member import WireProtocol
from accel_dask.model.tenant import Quota
from flightsql_gateway.pipeline.requests.options import RESULT_CACHE, read_options

TOKEN = "secret-of-acme"

Run = Callable[[str], int]
"""Runs a query and returns its single value."""
Client = Callable[[World, str], AbstractContextManager[Run]]
"""Connects with one feature disabled: `result_cache`, `rollups`, or none if the name is empty."""


@pytest.fixture(scope="module")
def gateway() -> Iterator[World]:
    settings = GatewaySettings(port=0, postgres=True, mysql=True)
    with closing(World(settings=settings, result_cache=True)) as world:
        world.tenant("acme", Quota(logins_per_second=10_000))
        world.serve("acme", {"flights": (1, [flights(rows=1000)])})
        world.start()
        yield world


def port(world: World, protocol: WireProtocol) -> int:
    return int(world.app.urls[protocol].rpartition(":")[2])


def value(connection: Any, sql: str, *parameters: Any) -> Any:
    with closing(connection.cursor()) as cursor:
        cursor.execute(sql, *parameters)
        return cursor.fetchall()[0][0]


def adbc(world: World, **options: str) -> Any:
    login = {"username": "acme", "password": TOKEN, **options}
    return dbapi.connect(world.url, db_kwargs=login, autocommit=True)


def postgres(world: World, **options: Any) -> psycopg.Connection:
    url = f"postgresql://acme:{TOKEN}@127.0.0.1:{port(world, WireProtocol.POSTGRES)}/accel"
    return psycopg.connect(url, autocommit=True, **options)


def mysql(world: World) -> pymysql.Connection:
    where = port(world, WireProtocol.MYSQL)
    return pymysql.connect(
        host="127.0.0.1", port=where, user="acme", password=TOKEN, autocommit=True
    )


@contextmanager
def flight_header(world: World, off: str) -> Iterator[Run]:
    header = f"{DatabaseOptions.RPC_CALL_HEADER_PREFIX.value}x-accel-{off.replace('_', '-')}"
    with adbc(world, **({header: "off"} if off else {})) as connection:
        yield lambda sql: value(connection, sql)


@contextmanager
def flight_session_option(world: World, off: str) -> Iterator[Run]:
    with adbc(world) as connection:
        if off:
            option = f"{ConnectionOptions.OPTION_SESSION_OPTION_PREFIX.value}accel.{off}"
            connection.adbc_connection.set_options(**{option: "off"})
            assert connection.adbc_connection.get_option(option) == "off"
        yield lambda sql: value(connection, sql)


@contextmanager
def postgres_set(world: World, off: str) -> Iterator[Run]:
    with postgres(world, prepare_threshold=None) as connection:
        if off:
            connection.execute(f"SET accel.{off} = off".encode())
            assert value(connection, f"SHOW accel.{off}") == "off"
        yield lambda sql: value(connection, sql)


@contextmanager
def postgres_prepared_with_login_option(world: World, off: str) -> Iterator[Run]:
    options = f"-c accel.{off}=false" if off else ""
    with postgres(world, options=options, prepare_threshold=0) as connection:
        yield lambda sql: value(connection, sql)


@contextmanager
def mysql_set(world: World, off: str) -> Iterator[Run]:
    with mysql(world) as connection:
        if off:
            connection.cursor().execute(f"SET accel_{off} = OFF")
            assert value(connection, f"SELECT @@accel_{off}") == 0
        yield lambda sql: value(connection, sql)


@contextmanager
def frames(world: World, off: str) -> Iterator[Run]:
    options: dict[str, Any] = {off: False} if off else {}
    with connect(world.url, user="acme", token=TOKEN, **options) as session:
        yield lambda sql: int(session.sql(sql).compute().iloc[0, 0])


@contextmanager
def sqlalchemy_url(world: World, off: str) -> Iterator[Run]:
    query = f"?{off}=off" if off else ""
    engine = sqlalchemy.create_engine(f"accel://acme:{TOKEN}@127.0.0.1:{world.port}/{query}")
    with engine.connect() as connection:
        yield lambda sql: connection.exec_driver_sql(sql).scalar_one()
    engine.dispose()


@contextmanager
def command_line(world: World, off: str) -> Iterator[Run]:
    flags = {"": [], "result_cache": ["--no-cache"], "rollups": ["--no-rollups"]}[off]
    login = ["--gateway", world.url, "--user", "acme", "--token", TOKEN]

    def run(sql: str) -> int:
        result = CliRunner().invoke(app, ["query", sql, "--csv", *login, *flags])
        assert result.exit_code == 0, result.output
        return int(result.stdout.split()[1])

    yield run


CLIENTS = (
    flight_header, flight_session_option, postgres_set, postgres_prepared_with_login_option,
    mysql_set, frames, sqlalchemy_url, command_line,
)  # fmt: skip


@pytest.mark.parametrize("off", ["", "result_cache", "rollups"])
@pytest.mark.parametrize("client", CLIENTS)
def test_switches_reach_the_pipeline(
    gateway: World, client: Client, off: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    planner, seen = gateway.app.pipeline.planner, []
    plan = planner.plan_before_admission

    def spy(running: Any) -> Any:
        seen.append(running.query.options)
        return plan(running)

    monkeypatch.setattr(planner, "plan_before_admission", spy)
    count = 100 + 3 * CLIENTS.index(client) + len(off) % 5
    with client(gateway, off) as run:
        assert run(f"SELECT count(*) FROM flights WHERE id < {count}") == count
    assert (seen[-1].use_cache, seen[-1].use_rollups) == (off != "result_cache", off != "rollups")


def test_header_rejects_other_values() -> None:
    with pytest.raises(InvalidQuery):
        read_options({RESULT_CACHE: ["false"]}, "acme")

"""Statements that read the clock are cached under the time that they read, in every dialect."""

from __future__ import annotations

import datetime as dt
import itertools
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import psycopg
import pyarrow as pa
import pymysql
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import FakeExecutor, World

from accel_dask.config import GatewaySettings
from accel_dask.model.member import WireProtocol

TOKEN = "secret-of-acme"
DAYS = pa.table({"day": [dt.date(2031, 5, 1) + dt.timedelta(n) for n in range(9)]})
SHADOWED = pa.table({"Current_Date": [dt.date(2001, 2, 3)]})

Gateway = tuple[World, FakeExecutor]


@pytest.fixture(scope="module")
def gateway() -> Iterator[Gateway]:
    settings = GatewaySettings(port=0, postgres=True, mysql=True)
    with closing(World(settings=settings)) as world:
        world.tenant("acme")
        executor = world.serve("acme", {"days": (1, [DAYS]), "Shadowed": (1, [SHADOWED])})
        world.start()
        yield world, executor


def flight(world: World) -> Any:
    login = {"username": "acme", "password": TOKEN}
    return dbapi.connect(world.url, db_kwargs=login, autocommit=True)


def postgres(world: World, zone: str = "UTC") -> Any:
    port = world.app.urls[WireProtocol.POSTGRES].rpartition(":")[2]
    url = f"postgresql://acme:{TOKEN}@127.0.0.1:{port}/accel"
    return psycopg.connect(url, autocommit=True, options=f"-c timezone={zone}", prepare_threshold=2)


def mysql(world: World) -> Any:
    port = int(world.app.urls[WireProtocol.MYSQL].rpartition(":")[2])
    return pymysql.connect(
        host="127.0.0.1", port=port, user="acme", password=TOKEN, autocommit=True
    )


def value(connection: Any, sql: str) -> Any:
    with closing(connection.cursor()) as cursor:
        cursor.execute(sql)
        return cursor.fetchall()[0][0]


@pytest.mark.parametrize(
    ("connect", "midnight"),
    [
        (flight, "2031-05-03 00:00"),
        (postgres, "2031-05-03 00:00"),
        (mysql, "2031-05-03 00:00"),
        (lambda world: postgres(world, "Asia/Kathmandu"), "2031-05-02 18:15"),
    ],
)
def test_current_date_over_midnight(
    gateway: Gateway, connect: Callable[[World], Any], midnight: str
) -> None:
    world, executor = gateway
    sql = "SELECT max(day) AS latest FROM days WHERE day <= current_date"
    with connect(world) as connection:
        for first_tick, day in ((-4, 2), (0, 3)):
            for tick in range(first_tick, first_tick + 4):
                now = dt.datetime.fromisoformat(midnight) + dt.timedelta(microseconds=tick)
                world.app.pipeline.translation.now = lambda now=now: now  # type: ignore[misc]
                executed = len(executor.tickets)
                assert value(connection, sql) == dt.date(2031, 5, day)
                assert tick == first_tick or len(executor.tickets) == executed


def test_column_named_current_date_is_not_replaced(gateway: Gateway) -> None:
    with flight(gateway[0]) as connection:
        sql = "SELECT current_date AS x FROM shadowed"
        assert value(connection, sql) == dt.date(2001, 2, 3)


@pytest.mark.parametrize("connect", [flight, postgres])
def test_clock_that_the_executor_reads_is_not_cached(
    gateway: Gateway, connect: Callable[[World], Any]
) -> None:
    world, _ = gateway
    world.app.pipeline.translation.now = lambda: dt.datetime.fromisoformat("2031-05-04")
    sql = "SELECT max(now()) AS x FROM days GROUP BY ROLLUP (now()) LIMIT 1"
    with connect(world) as connection:
        assert len({value(connection, sql) for _ in range(4)}) == 4


@pytest.mark.parametrize("connect", [flight, postgres])
def test_clock_in_a_result_column_advances(
    gateway: Gateway, connect: Callable[[World], Any]
) -> None:
    world, _ = gateway
    with connect(world) as connection:
        for tick in (0, 0, 0, 1, 2):  # The repetitions would store a response.
            now = dt.datetime.fromisoformat("2031-05-04") + dt.timedelta(microseconds=tick)
            world.app.pipeline.translation.now = lambda now=now: now  # type: ignore[misc]
            assert value(connection, "SELECT now() AS x FROM days") == now.replace(tzinfo=dt.UTC)


def test_statements_that_arrive_together_read_the_same_time(gateway: Gateway) -> None:
    world, executor = gateway
    sql = "SELECT min(day) AS first FROM days WHERE day < now()"
    ticks, have_arrived = itertools.count(), threading.Event()

    def now() -> dt.datetime:
        assert have_arrived.wait(60)
        return dt.datetime.fromisoformat("2031-05-04") + dt.timedelta(seconds=next(ticks))

    world.app.pipeline.translation.now = now
    executed = len(executor.tickets)
    with ExitStack() as stack:
        connections = [stack.enter_context(postgres(world)) for _ in range(4)]
        for connection in connections:
            connection.pgconn.send_query(sql.encode())
        have_arrived.set()
        for connection in connections:
            (result,) = connection.wait(psycopg.generators.execute(connection.pgconn))
            assert result.get_value(0, 0) == b"2031-05-01"
        assert len(executor.tickets) == executed + 1
        for connection in connections:
            value(connection, sql)
        assert len(executor.tickets) == executed + 5


def test_explain_shows_the_constant(gateway: Gateway) -> None:
    world, _ = gateway
    world.app.pipeline.translation.now = lambda: dt.datetime.fromisoformat("2031-05-09")
    with flight(world) as connection, connection.cursor() as cursor:
        cursor.execute("EXPLAIN FROM days WHERE day >= current_date - 7")
        assert "2031-05-02" in str(cursor.fetchall())


def test_other_intervals_and_values_of_a_known_form(gateway: Gateway) -> None:
    world, _ = gateway
    world.app.pipeline.translation.now = lambda: dt.datetime.fromisoformat("2031-05-09 12:00")
    sql = "SELECT count(*) FROM days WHERE day > now() - INTERVAL '{}' AND day <> '2031-05-0{}'"
    with postgres(world) as connection:
        cases = ("2 days", 1), ("5 days", 1), ("5 days", 8), ("5 hours", 1), ("13 hours", 1)
        assert [value(connection, sql.format(*case)) for case in cases] == [2, 5, 4, 0, 1]

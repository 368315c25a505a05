"""Every protocol and client uses the result cache and rollups, and can bypass them."""

from __future__ import annotations

import itertools
import time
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
from waiting import wait_until

from accel_dask.cli.main import app
from accel_dask.client import connect
from accel_dask.config import GatewaySettings
from accel_dask.errors import InvalidQuery
from accel_dask.metastore.records import read_view
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.tenant import Quota
from accel_dask.scheduler_plugin.pages.tables import render_overview
from accel_dask.scheduler_plugin.status.summary import summarize
from flightsql_gateway.pipeline.requests.options import RESULT_CACHE, read_options

ACME = TenantId("acme")
TOKEN = "secret-of-acme"

Run = Callable[[str], int]
"""Runs a query and returns its single value."""
Client = Callable[[World, str], AbstractContextManager[Run]]
"""Connects with one feature disabled: `result_cache`, `rollups`, or none if the name is empty."""


@pytest.fixture(scope="module")
def gateway() -> Iterator[World]:
    settings = GatewaySettings(port=0, postgres=True, mysql=True)
    with closing(World(settings=settings)) as world:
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


_COUNTS = itertools.count(1)


def new_query(world: World) -> tuple[str, int, Callable[[], int]]:
    """Return a query that has never run, its result, and a function that counts its executions."""
    count, tickets = next(_COUNTS), world.executors[0].tickets
    before = len(tickets)
    sql = f"SELECT count(*) AS n FROM flights WHERE id < {count}"
    return sql, count, lambda: sum(not ticket.describe_only for ticket in tickets[before:])


@pytest.mark.parametrize("client", CLIENTS)
def test_repeats_are_hits_unless_they_bypass_the_cache(gateway: World, client: Client) -> None:
    sql, count, executions = new_query(gateway)
    with client(gateway, "result_cache") as bypassing, client(gateway, "") as run:
        assert (bypassing(sql), executions()) == (count, 1)
        assert (run(sql), executions()) == (count, 2), "a bypassing query stores nothing"
        assert ([run(sql) for _ in range(3)], executions()) == ([count] * 3, 2)
        assert (bypassing(sql), executions()) == (count, 3)
    with client(gateway, "") as run:
        assert (run(sql), executions()) == (count, 3)
    with client(gateway, "rollups") as run:
        assert (run(sql), executions()) == (count, 4)


@pytest.mark.parametrize("off", ["result_cache", "rollups"])
@pytest.mark.parametrize("client", CLIENTS)
def test_only_the_rollups_switch_disables_rollups(
    gateway: World, client: Client, off: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    planner, seen = gateway.app.pipeline.planner, []
    plan = planner.plan_before_admission

    def spy(running: Any) -> Any:
        seen.append(running.query.options.use_rollups)
        return plan(running)

    monkeypatch.setattr(planner, "plan_before_admission", spy)
    with client(gateway, off) as run:
        run(new_query(gateway)[0])
    assert seen[-1] == (off != "rollups")


@pytest.mark.parametrize(
    ("connected", "name"),
    [
        (lambda world: postgres(world, prepare_threshold=None), "accel.result_cache"),
        (lambda world: postgres(world, prepare_threshold=0), "accel.result_cache"),
        (mysql, "accel_result_cache"),
    ],
)
def test_set_applies_to_a_statement_that_was_already_a_hit(
    gateway: World, connected: Callable[[World], Any], name: str
) -> None:
    sql, count, executions = new_query(gateway)
    with connected(gateway) as connection:
        for state, expected in (("on", 1), ("off", 4), ("DEFAULT", 4), ("off", 7)):
            connection.cursor().execute(f"SET {name} = {state}")
            assert [value(connection, sql) for _ in range(3)] == [count] * 3
            assert executions() == expected


def test_sql_no_cache_bypasses_the_cache(gateway: World) -> None:
    sql, count, executions = new_query(gateway)
    with mysql(gateway) as connection:
        value(connection, sql)
        for modifier in ["sql_no_cache", "/*!40001 SQL_NO_CACHE */"] * 2:
            assert value(connection, sql.replace("SELECT", f"SELECT {modifier}")) == count
    assert executions() == 5


@pytest.mark.parametrize(("connected", "mark"), [(adbc, "?"), (postgres, "%s")])
def test_bound_parameters_are_hits(
    gateway: World, connected: Callable[[World], Any], mark: str
) -> None:
    _, _, executions = new_query(gateway)
    sql = f"SELECT count(*) AS bound FROM flights WHERE id < {mark}"
    with connected(gateway) as connection:
        assert [value(connection, sql, (n,)) for n in (5, 6, 5, 6, 5)] == [5, 6, 5, 6, 5]
    assert executions() == 2


@pytest.mark.parametrize("connected", [adbc, postgres, mysql])
def test_explain_predicts_hits(gateway: World, connected: Callable[[World], Any]) -> None:
    sql, _, executions = new_query(gateway)
    with connected(gateway) as connection, closing(connection.cursor()) as cursor:

        def reuse() -> str:
            cursor.execute(f"EXPLAIN {sql}")
            return next(line for (line,) in cursor.fetchall() if line.startswith("reuse: "))

        assert [reuse(), reuse()] == ["reuse: scan"] * 2
        value(connection, f"\n  {sql}\n")
        assert (reuse(), executions()) == ("reuse: hit", 1)


def test_frames_show_how_a_result_was_produced(gateway: World) -> None:
    with connect(gateway.url, user="acme", token=TOKEN) as session:
        frame = session.sql(new_query(gateway)[0])
        seen = []
        for session.options.result_cache in (True, True, False):
            predicted = str(frame.explain())
            frame.compute()
            last = session.last_query
            assert last is not None
            assert f"reuse: {last.reuse}\n" in predicted
            assert last.not_reused in predicted
            seen.append((last.reuse, bool(last.not_reused), "cache" in last.line()))
    assert seen == [("scan", True, False), ("hit", False, True), ("scan", True, False)]


def test_bypass_also_skips_the_cache_of_a_snapshot(gateway: World) -> None:
    sql, _, executions = new_query(gateway)
    with connect(gateway.url, user="acme", token=TOKEN) as session, session.snapshot():
        frame = session.sql(sql)
        frame.compute()
        session.options.result_cache = False
        frame.compute()
    assert executions() == 2


def test_hits_are_counted_in_metrics_and_status() -> None:
    with closing(World(protocol=WireProtocol.POSTGRES)) as world:
        world.tenant("acme")
        world.serve("acme", {"flights": (1, [flights()])})
        world.start()
        with postgres(world, prepare_threshold=None) as connection:
            for _ in range(50):
                value(connection, "SELECT count(*) FROM flights")
        sample = world.app._metrics.registry.get_sample_value
        for kind, count in {"hit": 49, "rollup": 0, "scan": 1}.items():
            labels = {"tenant": "acme", "reuse": kind}
            assert sample("accel_gateway_reuse_queries_total", labels) == count
        usage = [
            sample(f"accel_gateway_result_cache_{name}", {"tenant": "acme"})
            for name in ("entries", "bytes", "budget_bytes")
        ]
        assert usage == [
            1,
            world.app.pipeline.results.usage(ACME).bytes,
            Quota().result_cache_bytes,
        ]
        wait_until(lambda: (record := world.gateway_record()) and record.queries == 50, 30)
        state = summarize(read_view(world.store), time.time_ns())
    (row,) = state.reuse
    assert (row.hits, row.scans) == (49, 1)
    assert [row.cache_entries, row.cache_bytes, row.cache_budget_bytes] == usage
    assert "<b>98%</b>" in render_overview(state)


def test_header_rejects_other_values() -> None:
    with pytest.raises(InvalidQuery):
        read_options({RESULT_CACHE: ["false"]}, "acme")

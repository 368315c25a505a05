"""The behavior of every engine client under limits, cancellation, failures and wrong results."""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import psutil
import pyarrow as pa
import pytest
from free_ports import free_port
from freezing import frozen
from olap_world import (
    KINDS,
    LIMITS,
    USERS,
    EngineWorld,
    Worlds,
    busy_seconds,
    compile_sql,
    running_on_trino,
    schema_of,
    start_world,
)
from waiting import wait_until

from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.connectors.olap.streams import EngineStream
from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    EngineDisagrees,
    EngineFailed,
    EngineUnavailable,
    QueryCancelled,
    RowLimit,
)

pytestmark = pytest.mark.contract

SLOW = (
    "select count(*) as n from fact a, fact b, fact c, fact d where a.n + b.n + c.n + d.n = 7 "
    "and a.m < b.m + c.m"
)
MANY = "select a.id as i, b.id as j, a.s as s from fact a, fact b, dim d"
ENDS_WITHIN_SECONDS = 45.0


def check_idle(world: EngineWorld) -> None:
    """Check that the server becomes idle, so the query is no longer running."""
    if world.name == "trino":  # a JVM also compiles and collects garbage while it has no query
        wait_until(lambda: not running_on_trino(world), LIMITS.seconds / 2)
        return
    deadline = time.monotonic() + ENDS_WITHIN_SECONDS
    while True:
        before = busy_seconds(world)
        threading.Event().wait(0.4)
        if busy_seconds(world) - before < 0.04:  # allows for other load on the machine
            return
        assert time.monotonic() < deadline, f"{world.name} goes on computing"


def wait_busy(world: EngineWorld) -> None:
    if world.name == "trino":
        wait_until(lambda: "RUNNING" in running_on_trino(world), 10)
    else:
        before = busy_seconds(world)
        wait_until(lambda: busy_seconds(world) - before >= 0.3, 10)


def read_all(stream: EngineStream) -> None:
    while stream.read() is not None:
        pass


def test_deadline_stops_query(engine_world: EngineWorld, worlds: Worlds) -> None:
    query = compile_sql(SLOW, worlds.tables)
    began = time.monotonic()
    with pytest.raises(DeadlineExceeded, match="fallback_deadline_ms"):
        engine_world.ask(query, replace(LIMITS, seconds=1.0))
    assert time.monotonic() - began < 5.0
    check_idle(engine_world)


def test_a_cancel_reaches_the_engine(engine_world: EngineWorld, worlds: Worlds) -> None:
    query = compile_sql(SLOW, worlds.tables)
    stream = engine_world.engine.run(engine_world.sql(query), schema_of(query), LIMITS)
    ended: list[BaseException] = []

    def read() -> None:
        try:
            stream.read()
        except AccelError as error:
            ended.append(error)

    reader = threading.Thread(target=read)
    reader.start()
    wait_busy(engine_world)
    stream.cancel()
    reader.join(10)
    stream.close()
    assert not reader.is_alive()
    assert [type(error) for error in ended] == [QueryCancelled]
    check_idle(engine_world)
    assert engine_world.ask(compile_sql("select count(*) as n from dim", worlds.tables)).rows


@pytest.mark.parametrize("limits", [{"max_rows": 5000}, {"max_bytes": 50_000}])
def test_more_than_the_limit_is_an_error(
    limits: dict[str, int], engine_world: EngineWorld, worlds: Worlds
) -> None:
    query = compile_sql(MANY, worlds.tables)
    with pytest.raises(RowLimit, match="fallback_max_"):
        engine_world.ask(query, replace(LIMITS, **limits))
    assert engine_world.ask(compile_sql("select count(*) as n from dim", worlds.tables)).rows


def test_more_rows_than_expected_fail(engine_world: EngineWorld, worlds: Worlds) -> None:
    limited = compile_sql("select id from fact order by id limit 3", worlds.tables)
    all_rows = compile_sql("select id from fact order by id", worlds.tables)
    with pytest.raises(EngineDisagrees, match="at most 3"):
        engine_world.ask_sql(
            engine_world.sql(all_rows), schema_of(limited), promised=limited.max_rows
        )


WRONG_TYPES = (
    ("select s as c from fact", pa.int64()),
    ("select x as c from fact", pa.int64()),
    ("select x as c from fact", pa.decimal128(9, 2)),
    ("select g as c from fact", pa.int32()),
    ("select m as c from fact", pa.decimal128(9, 1)),
    ("select m as c from fact", pa.float64()),
    ("select n as c from fact", pa.float64()),
    ("select n as c from fact", pa.string()),
    ("select n as c from fact", pa.bool_()),
    ("select d as c from fact", pa.timestamp("us")),
    ("select ts as c from fact", pa.date32()),
    ("select s as c from fact", pa.date32()),
    ("select id as c, n as e from fact", pa.int64()),
)


@pytest.mark.parametrize(("sql", "wanted"), WRONG_TYPES)
def test_unexpected_type_fails(
    sql: str, wanted: pa.DataType, engine_world: EngineWorld, worlds: Worlds
) -> None:
    query = compile_sql(sql, worlds.tables)
    with pytest.raises(EngineDisagrees):
        engine_world.ask_sql(engine_world.sql(query), pa.schema([pa.field("c", wanted)]))


def test_invalid_query_fails_and_client_recovers(engine_world: EngineWorld, worlds: Worlds) -> None:
    with pytest.raises(EngineFailed):
        engine_world.ask_sql("SELEKT 1", pa.schema([pa.field("c", pa.int32())]))
    assert engine_world.ask(compile_sql("select count(*) as n from dim", worlds.tables)).rows


def test_connections_are_bounded(engine_world: EngineWorld, worlds: Worlds) -> None:
    settings = EngineSettings(
        kind=engine_world.server.kind,
        uri=engine_world.server.uri,
        user=USERS[engine_world.name],
        pool_size=1,
    )
    query = compile_sql(MANY, worlds.tables)
    engine = open_engine(settings, engine_world.server.dialect)
    sql, schema = engine_world.sql(query), schema_of(query)
    with (
        closing(engine),
        closing(engine.run(sql, schema, LIMITS)),
        pytest.raises(EngineUnavailable, match=r"1 connections.*pool_size"),
    ):
        engine.run(sql, schema, replace(LIMITS, seconds=0.2))


@pytest.mark.parametrize("kind", KINDS)
def test_an_engine_that_is_down_is_unavailable(kind: str, worlds: Worlds) -> None:
    wire, dialect = {
        "sail": ("flightsql", "spark"),
        "mariadb": ("mysql", "mariadb"),
        "postgresql": ("postgresql", "postgres"),
        "mysql": ("mysql", "mysql"),
        "trino": ("trino", "trino"),
    }[kind]
    uri = "grpc" if kind == "sail" else wire
    settings = EngineSettings(kind=wire, uri=f"{uri}://127.0.0.1:{free_port()}", user="nobody")
    engine = open_engine(settings, dialect)
    with closing(engine):
        with pytest.raises(EngineUnavailable):
            engine.run("SELECT 1", pa.schema([pa.field("c", pa.int32())]), LIMITS).read()
        with pytest.raises(EngineUnavailable):
            engine.ping()


@pytest.fixture(params=[kind for kind in KINDS if kind != "trino"])  # Trino starts too slowly
def killable(
    request: pytest.FixtureRequest, worlds: Worlds, tmp_path: Path
) -> Iterator[EngineWorld]:
    """Start a dedicated server that the test can kill."""
    worlds.start(request.param)
    world = start_world(request.param, {"fact": worlds.rows["fact"]}, tmp_path / "mortal")
    yield world
    world.close()


def test_server_crash_during_result_fails(killable: EngineWorld, worlds: Worlds) -> None:
    query = compile_sql(
        "select a.id as i, b.id as j, c.id as k, a.s as s from fact a, fact b, fact c",
        worlds.tables,
    )
    limits = replace(LIMITS, max_rows=1 << 40, max_bytes=1 << 50)
    with closing(killable.engine.run(killable.sql(query), schema_of(query), limits)) as stream:
        assert stream.read() is not None
        for process in psutil.Process(killable.server.process.pid).children(recursive=True):
            # PostgreSQL exits if one process is killed
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGKILL)
        killable.server.process.send(signal.SIGKILL)
        with pytest.raises((EngineUnavailable, EngineFailed)):
            read_all(stream)
    with pytest.raises(EngineUnavailable):
        killable.engine.ping()


def test_hung_server_times_out(killable: EngineWorld, worlds: Worlds) -> None:
    if killable.name == "postgresql":
        pytest.skip("libpq waits for a stopped server; the governor does not")
    query = compile_sql("select count(*) as n from fact", worlds.tables)
    assert killable.ask(query).rows == ((400,),)
    with frozen(killable.server.process.pid):
        began = time.monotonic()
        with pytest.raises((DeadlineExceeded, EngineUnavailable)):
            killable.ask(query, replace(LIMITS, seconds=1.0))
        assert time.monotonic() - began < 6.0

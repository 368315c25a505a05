"""Every protocol's statements pass one pipeline: receipts, dialects, threads and caches."""

from __future__ import annotations

import errno
import itertools
import math
import random
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from decimal import Decimal
from functools import partial
from typing import Any

import pyarrow as pa
import pytest
from gateway_world import World
from test_shared_gateway import CONNECT, ERRORS, flight_sql, gateway, mysql, postgres
from waiting import wait_until

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.sql.frontends.mysql.column_types import mysql_type
from accel_dask.sql.frontends.mysql.variables import Variables
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate.context import Parameters
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.requests.compile_locks import CompileLock
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.pipeline.translation.mysql import MySqlDialect
from flightsql_gateway.pipeline.translation.postgres import PostgresDialect
from flightsql_gateway.protocols.mysql.result_rows import text_rows
from flightsql_gateway.protocols.postgres.values.data_rows import data_rows
from flightsql_gateway.protocols.rows import cells
from flightsql_gateway.protocols.tcp import listener

ACME = Principal("acme", TenantId("acme"), roles=("admin",))
DIALECTS = {flight_sql: "duckdb", postgres: "postgres", mysql: "mysql"}
Connect = Callable[[World], Any]


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with gateway(cache_entries_per_tenant=8) as world:
        yield world


def receipts(world: World) -> tuple[Receipt, ...]:
    return world.app._receipts.last(ACME.tenant, 1000)


def fetch(connection: Any, sql: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return list(cursor.fetchall())


@pytest.mark.parametrize("connect", CONNECT)
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT FROM WHERE (",
        "SELECT no_such_function(id) FROM flights",
        "SELECT id FROM no_such_table",
        "SELECT id FROM flights AS OF no_such_table@1",
        "DELETE FROM flights",
        "SET threads = 64",
    ],
)
def test_rejected_statement_has_one_receipt_with_its_own_text(
    world: World, connect: Connect, sql: str
) -> None:
    with connect(world) as connection:
        before = len(receipts(world))
        with pytest.raises(ERRORS):
            fetch(connection, sql)
        receipt, *earlier = receipts(world)
    assert len(earlier) == before
    assert receipt.has_failed
    assert receipt.sql.split() == sql.split()
    assert (receipt.dialect, receipt.user) == (DIALECTS[connect], "acme")


@pytest.mark.parametrize("connect", [postgres, mysql])
def test_receipt_has_the_original_and_the_translated_text(world: World, connect: Connect) -> None:
    sql = "SELECT count(*) FROM flights WHERE id < 3"
    with connect(world) as connection:
        assert fetch(connection, sql) == [(3,)]
        receipt = receipts(world)[0]
    assert (receipt.outcome, receipt.sql) == ("OK", sql)
    with flight_sql(world) as connection:
        assert receipt.translated_sql != sql
        assert fetch(connection, receipt.translated_sql) == [(3,)]


def test_operators_see_no_string_of_a_mysql_statement(world: World) -> None:
    with mysql(world) as connection:
        fetch(connection, 'SELECT id, "hidden" = "hidden" AS same FROM flights')
    receipts(world)
    assert "hidden" not in repr(world.app._statistics._recent.activity(()))


def test_idle_gateway_reports_a_rejected_statement_to_operators(world: World) -> None:
    def failures() -> int:
        return world.app._statistics.shown_in(record).failed

    wait_until(world.gateway_record)
    record = world.gateway_record()
    with postgres(world) as connection:
        wait_until(lambda: world.app._watch._is_parked)
        before = failures()
        with pytest.raises(ERRORS):
            fetch(connection, "SELECT FROM WHERE (")
        assert failures() == before + 1


def test_dialects_need_no_connection(world: World) -> None:
    for dialect, quotient in (
        (DUCKDB, 3.5),
        (PostgresDialect(initial_settings(ACME), Parameters([], ())), 3),
        (MySqlDialect(Variables(), "acme"), Decimal("3.5000")),
    ):
        request = Request(principal=ACME, dialect=dialect, text="SELECT count(*) / 2 FROM flights")
        with world.app.pipeline.run(request, lambda: False) as result:
            (value,) = pa.Table.from_batches(result.batches()).column(0).to_pylist()
        assert (value, type(value)) == (quotient, type(quotient))


@pytest.mark.parametrize("connect", CONNECT)
def test_new_literals_and_comments_are_not_compiled_again(
    world: World, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lookup(number: int) -> str:
        return f"/* panel {number} */ SELECT id FROM flights WHERE id = {number}"

    with connect(world) as connection:
        for number in range(4):
            fetch(connection, lookup(number))
        monkeypatch.setattr(CompileLock, "__enter__", lambda _: pytest.fail("compiled again"))
        assert fetch(connection, lookup(5)) == [(5,)]


def test_one_tenant_cannot_evict_the_plans_of_another(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = world.tenant("busy")
    world.serve("busy", {"t": (1, [pa.table({"v": [1]})])})
    sql = "SELECT max(id) FROM flights"
    with flight_sql(world) as calm, world.connect("busy", token) as busy:
        fetch(calm, sql)
        for number in range(20):
            fetch(busy, f"SELECT v AS v{number} FROM t")
        monkeypatch.setattr(CompileLock, "__enter__", lambda _: pytest.fail("compiled again"))
        assert fetch(calm, sql) == [(6,)]


@pytest.mark.parametrize("connect", [postgres, mysql])
def test_idle_connection_releases_its_thread_and_resumes(
    world: World, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "LINGER_SECONDS", 0.01)
    earlier = set(threading.enumerate())
    with connect(world) as connection:
        for _ in range(3):
            wait_until(
                lambda: all(
                    one.name != "connection" for one in set(threading.enumerate()) - earlier
                )
            )
            assert fetch(connection, "SELECT count(*) FROM flights") == [(7,)]


def test_listener_survives_failures_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "LINGER_SECONDS", 0.01)
    monkeypatch.setattr(listener, "_SWEEP_SECONDS", 0.01)
    failed: set[str] = set()

    def fail(*_: object, step: str) -> None:
        failed.add(step)
        raise OSError(errno.ENOSPC, "No space left on device")

    with gateway() as world:
        own = world.app._listener
        with closing(postgres(world)), monkeypatch.context() as patch:
            patch.setattr(own._connections, "close_revoked", partial(fail, step="sweep"))
            patch.setattr(own._selector, "register", partial(fail, step="park"))
            with closing(postgres(world)):
                wait_until(lambda: failed == {"sweep", "park"})
        with postgres(world) as connection:
            assert fetch(connection, "SELECT count(*) FROM flights") == [(7,)]
        assert world.app.close(30), "no connection is left without a thread or a watch"


def _sample_columns() -> list[tuple[types.PgType, pa.Array]]:
    """Return columns with common values, and columns that also contain one unusual value."""
    rng = random.Random(0)
    floats = [0.0, 1e-4, -1.0, 1e14, 999999999999999.9, 0.1 + 0.2]
    floats += [rng.choice((-1, 1)) * 10 ** rng.uniform(-4, 15) for _ in range(100)]
    days = [0, -1, -719_162, 2_932_896, *(rng.randrange(-719_162, 2_932_896) for _ in range(50))]
    ticks = [
        day * 86_400 * 10**6 + rng.choice((0, 1, 10**4, 10**7, 45_296_789_120)) for day in days
    ]
    digits = [0, -1, 10**8, 10**37, *(rng.randrange(-(10**n), 10**n) for n in range(38))]
    samples = [
        (types.INT2, pa.int16(), [-32768, 0, 7], []),
        (types.INT4, pa.int16(), [-32768, 0, 7], []),
        (types.INT8, pa.int64(), [2**63 - 1, -(2**63), 1], []),
        (types.TEXT, pa.string(), ["", "é" * 200, "x" * 70_000], []),
        (types.BOOL, pa.bool_(), [True, False], []),
        (types.DATE, pa.date32(), days, [2_932_897, 2**31 - 1, 1 - 2**31]),
    ]
    rare = [-0.0, 9e-5, 1e15, 1e22, math.inf, math.nan]
    samples += [(kind, pa.float64(), floats, rare) for kind in (types.FLOAT8, types.INEXACT)]
    for kind, zone in (types.TIMESTAMP, None), (types.TIMESTAMPTZ, "UTC"):
        samples.append((kind, pa.timestamp("us", zone), ticks, [3 * 10**17, 2**63 - 1, 1 - 2**63]))
    for scale in 0, 2, 8, 38:
        numbers = [Decimal(f"{number}e-{scale}") for number in digits]
        samples.append((types.numeric(scale, 38), pa.decimal128(38, scale), numbers, []))
    return [
        (kind, pa.array([None, None, *common, *extra], arrow)[1:])
        for kind, arrow, common, unusual in samples
        for extra in ([], *([value] for value in unusual))
    ]


def test_small_and_large_batches_are_encoded_alike(monkeypatch: pytest.MonkeyPatch) -> None:
    def encodings() -> list[Any]:
        found: list[Any] = []
        for kind, column in _sample_columns():
            batch = pa.record_batch([column, column], ["a", "b"])
            for binary, zone in itertools.product((False, True), ("UTC", "Asia/Kolkata")):
                fields = [types.Field("c", kind, binary)] * 2
                found.append(bytes(data_rows(batch, fields, zone)))
            try:
                rows = text_rows(batch, [mysql_type(column.type)] * 2)
                found.append(rows if isinstance(rows, list) else rows.to_pylist())
            except UnsupportedQuery as error:
                found.append(error.code)
        return found

    by_value = encodings()
    monkeypatch.setattr(cells, "_SMALL_ROWS", 0)
    assert by_value == encodings()

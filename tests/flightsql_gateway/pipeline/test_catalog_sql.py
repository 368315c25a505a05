"""Catalog queries return the same results as a DuckDB database with the tenant's tables."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from typing import Any

import duckdb
import psutil
import pyarrow as pa
import pytest
from gateway_world import World, flights
from msgspec import structs

from accel_dask.errors import (
    AccelError,
    ByteLimit,
    DeadlineExceeded,
    InvalidQuery,
    ReadOnly,
    UnsupportedQuery,
)
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import Quota
from flightsql_gateway.pipeline.catalog.processes import Catalogs
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.translation.duckdb import CATALOG, DuckDbDialect

pytestmark = pytest.mark.conformance

PATIENT = Quota(deadline_ms=100_000)
TABLES = {
    "flights": flights(),
    "ratings": pa.table({"show": [1], 'a "b"': [[{"x": 1.5}]]}),
}


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    world = World()
    for tenant in ("acme", "order", "empty", "new"):
        world.tenant(tenant, PATIENT)
    world.serve("acme", {name: (1, [rows]) for name, rows in TABLES.items()})
    world.serve("order", {"secrets": (1, [pa.table({"secret": [42]})])})
    world.start()
    yield world
    world.close()


def query(world: World, sql: str, tenant: str) -> Query:
    principal = Principal(user=tenant, tenant=TenantId(tenant), roles=("admin",))
    request = Request(principal=principal, dialect=DuckDbDialect(), text=sql)
    return world.app.pipeline.translate(request, lambda: False)[0]


def execute(world: World, sql: str, tenant: str = "acme", **more: Any) -> list[tuple[Any, ...]]:
    changed = structs.replace(query(world, sql, tenant), **more)
    with world.app.pipeline.run(changed, lambda: False) as answer:
        return [tuple(row.values()) for batch in answer.batches() for row in batch.to_pylist()]


def processes() -> set[psutil.Process]:
    return {
        child
        for child in psutil.process_iter(["ppid", "cmdline"])
        if child.info["ppid"] == os.getpid()
        and "accel_dask.executor.catalog.main" in (child.info["cmdline"] or ())
    }


def process_of(world: World, tenant: str) -> psutil.Process:
    execute(world, "SHOW TABLES", tenant)
    own = (process for process in processes() if process.cmdline()[-1] == tenant)
    return max(own, key=psutil.Process.create_time)


@pytest.mark.parametrize(
    "sql",
    [
        "SHOW TABLES",
        "/* a tool */ show all tables;",
        "SHOW TABLES FROM accel.acme",
        "SHOW DATABASES",
        "DESCRIBE flights",
        "/* a tool */ -- and its user\n DESC flights",
        'desc "accel"."acme"."ratings"',
        "DESCRIBE SELECT carrier, avg(delay) FROM flights GROUP BY ALL",
        "SELECT column_name FROM (DESCRIBE flights)",
        "FROM information_schema.tables ORDER BY table_name",
        'SELECT * FROM "INFORMATION_SCHEMA".columns ORDER BY table_name, ordinal_position',
        "SELECT table_name, column_count, sql FROM duckdb_tables() ORDER BY 1",
        "SELECT count(*) FROM duckdb_columns",
        "SELECT constraint_type FROM duckdb_constraints()",
        "FROM pragma_table_info('flights')",
        "SELECT schemaname, tablename FROM pg_catalog.pg_tables ORDER BY 2",
        "SELECT name FROM sqlite_master ORDER BY 1",
        "SELECT current_setting('TimeZone'), current_schema(), current_database()",
        # These resemble catalog queries but read datasets.
        'SELECT "show" FROM ratings',
        "SELECT 1 IS DISTINCT FROM system.usage AS d FROM (FROM ratings) system(usage)",
        "SELECT count(*) AS n FROM flights WHERE carrier <> 'information_schema.tables' -- show",
    ],
)
def test_result_matches_duckdb(world: World, sql: str) -> None:
    with duckdb.connect() as oracle:
        oracle.execute(
            "ATTACH ':memory:' AS accel; CREATE SCHEMA accel.acme; USE accel.acme; DETACH memory;"
            "SET TimeZone = 'UTC'"
        )
        for name, rows in TABLES.items():
            oracle.from_arrow(rows).create(name)
        expected = oracle.sql(sql).to_arrow_table()
    with world.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
        cursor.execute(sql)
        assert cursor.fetch_arrow_table().equals(expected)


def test_parameters_are_bound(world: World) -> None:
    with world.connect("acme", "secret-of-acme") as connection, connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(*), current_user FROM information_schema.columns WHERE table_name = ?",
            ["flights"],
        )
        assert cursor.fetchall() == [(4, "acme")]


@pytest.mark.parametrize("alias", ["from_date", "valid_from", '"sent from here"'])
def test_constant_query_needs_no_data_whatever_its_alias(world: World, alias: str) -> None:
    assert execute(world, f"SELECT 'from' AS {alias}", "new") == [("from",)]


def test_tenant_sees_only_its_current_tables(world: World) -> None:
    sql = "SELECT table_schema, table_name FROM information_schema.tables"
    assert execute(world, sql, "order") == [("order", "secrets")]
    assert execute(world, sql, "empty") == []
    world.serve("empty", {"news": (1, [flights()])})
    assert execute(world, sql, "empty") == [("empty", "news")]


@pytest.mark.parametrize(
    ("tenant", "sql", "error"),
    [
        ("acme", "SELECT count(*) FROM flights, information_schema.schemata", UnsupportedQuery),
        ("acme", "SELECT (SELECT count(*) FROM flights) FROM duckdb_tables()", UnsupportedQuery),
        ("acme", "FROM (SUMMARIZE flights), duckdb_tables()", UnsupportedQuery),
        ("order", "FROM query_table('secrets'), duckdb_tables()", UnsupportedQuery),
        ("acme", "FROM duckdb_tables(), checkpoint()", UnsupportedQuery),
        (
            "acme",
            "FROM duckdb_tables(), json_execute_serialized_sql(json_serialize_sql('SELECT 1'))",
            UnsupportedQuery,
        ),
        ("acme", "DESCRIBE FROM read_csv('pyproject.toml')", UnsupportedQuery),
        ("acme", 'DESCRIBE "order".secrets', InvalidQuery),
        ("acme", "SHOW TABLES; DROP TABLE flights", InvalidQuery),
        ("acme", "CREATE TABLE t AS FROM duckdb_tables()", ReadOnly),
        ("acme", "SELECT i FROM range(3000000) r(i), duckdb_tables()", ByteLimit),
    ],
)
def test_row_reads_file_access_writes_and_large_results_are_rejected(
    world: World, tenant: str, sql: str, error: type[AccelError]
) -> None:
    with pytest.raises(error):
        execute(world, sql, tenant)
    assert execute(world, "SHOW TABLES", tenant)


def test_catalog_flavor_adds_tables(world: World) -> None:
    flavor = CatalogFlavor(
        "test", lambda _, routes: [f"CREATE TEMP TABLE n AS SELECT {len(routes)}"]
    )
    assert execute(world, "FROM n", catalog=flavor) == [(2,)]
    assert execute(world, "SHOW TABLES") == [("flights",), ("ratings",)]


def test_killed_process_is_replaced_without_secrets_or_failed_queries(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_SOURCE_KEY", "secret")
    process_of(world, "order").kill()
    assert "ACCEL_SOURCE_KEY" not in process_of(world, "order").environ()


def test_frozen_process_is_killed_without_blocking_other_tenants(world: World) -> None:
    frozen = process_of(world, "order")
    frozen.suspend()
    assert execute(world, "SHOW TABLES")
    with pytest.raises(DeadlineExceeded):
        execute(world, "SHOW TABLES", "order", options=Options(limits=(("deadline_ms", 1000),)))
    assert not frozen.is_running()


def test_idle_process_is_evicted_at_the_limit(world: World) -> None:
    before, catalogs, watch = processes(), Catalogs(max_processes=1), CancelMonitor()
    call = watch.open(lambda: False, time.monotonic() + 100, "too long")
    for tenant in ("acme", "order"):
        catalogs.execute(
            query(world, "SHOW TABLES", tenant), CATALOG, world.app.routing.current(), call
        )
        assert [process.cmdline()[-1] for process in processes() - before] == [tenant]
    catalogs.close()
    watch.close()
    assert not processes() - before

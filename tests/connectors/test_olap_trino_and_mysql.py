"""Trino and MySQL 8 as sources, and what is specific to Trino as a fallback engine.

`make engines` runs this file, together with the tests that all fallback engines share.
"""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path
from typing import Any

import duckdb
import pytest
from freezing import frozen
from gateway_actions import GatewayActions
from olap_world import KINDS, LIMITS, TENANT, USERS, EngineWorld, Worlds, columns_of, compile_sql
from query_results import difference, gateway_client, plain_result
from trino_server import PASSWORD, USER
from whole_cluster import Lakehouse

from accel_dask.connectors.database.extract import extract
from accel_dask.connectors.database.list_tables import list_tables
from accel_dask.connectors.database.source import DatabaseSource
from accel_dask.errors import (
    AccelError,
    AccessRefused,
    ConfigError,
    DeadlineExceeded,
    EngineDisagrees,
    EngineFailed,
    EngineUnavailable,
    SchemaUnsupported,
    SourceUnavailable,
)
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec, Spread
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.ids import DatasetId
from accel_dask.model.tenant import Quota
from accel_dask.sql.fallback.from_clause import Table

if "trino" not in KINDS:
    pytest.skip("Trino and MySQL 8: make engines", allow_module_level=True)

pytestmark = pytest.mark.contract


@pytest.fixture
def trino(worlds: Worlds) -> EngineWorld:
    return worlds.start("trino")


@pytest.fixture(autouse=True)
def extracts_in_this_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.connectors.database.source.run_extract", extract)


def declared(world: EngineWorld, directory: Path, **options: str) -> Dataset:
    usual = {"uri": world.server.uri, "user": USERS[world.name], "extract_dir": str(directory)}
    source = SourceSpec(connector="engine", options=tuple(sorted((usual | options).items())))
    return Dataset(tenant=TENANT, name="t", source=source)


def loaded(dataset: Dataset) -> tuple[dict[str, str], list[tuple[Any, ...]], tuple[str, ...]]:
    """Return the types, the rows and the notices of a dataset."""
    planned = DatabaseSource(dataset).plan(None)
    paths = [file.path for file in planned.files]
    rows = duckdb.read_parquet(paths, hive_partitioning=False).to_arrow_table()
    types = {column.name: column.type for column in planned.columns}
    return types, [tuple(row.values()) for row in rows.to_pylist()], planned.notices


def test_table_is_loaded_exactly(engine_world: EngineWorld, worlds: Worlds, tmp_path: Path) -> None:
    schema = engine_world.server.schema if engine_world.name == "trino" else "accel"
    dataset = declared(engine_world, tmp_path, table=f"{schema}.edge")
    _, rows, _ = loaded(dataset)

    def plain(row: Any) -> list[Any]:  # MySQL has no NaN
        return [None if isinstance(one, float) and math.isnan(one) else one for one in row]

    expected = worlds.duckdb.sql("FROM edge ORDER BY id").fetchall()
    assert sorted(map(plain, rows), key=lambda row: row[0]) == list(map(list, expected))
    assert f"{schema}.edge" in list_tables(dataset)


VALUES = (
    ("TINYINT '-128'", "(-128)::TINYINT"),
    ("REAL '7.038531e-26'", "'7.038531e-26'::FLOAT"),
    ("-infinity()", "'-inf'::DOUBLE"),
    ("CAST('a' AS CHAR(3))", "'a'"),
    ("X'00FF'", r"'\x00\xFF'::BLOB"),
    ("TIME '23:59:59.999999'", "TIME '23:59:59.999999'"),
    ("TIMESTAMP '1969-12-31 23:59:59.5'", "TIMESTAMP '1969-12-31 23:59:59.5'"),
    ("TIMESTAMP '2020-01-01 00:00:00.123456789'", "TIMESTAMP_NS '2020-01-01 00:00:00.123456789'"),
    ("TIMESTAMP '2023-10-29 04:30:00.000001 Europe/Berlin'",
     "TIMESTAMPTZ '2023-10-29 03:30:00.000001+00'"),
    ("UUID '12151fd2-7586-11e9-8f9e-2a86e4085a59'", "UUID '12151fd2-7586-11e9-8f9e-2a86e4085a59'"),
    ("CAST(NULL AS DECIMAL(38, 37))", "NULL::DECIMAL(38, 37)"),
)  # fmt: skip
"""Each case is a value in Trino's SQL and in DuckDB's."""


def test_trino_types_are_loaded_exactly_or_omitted(trino: EngineWorld, tmp_path: Path) -> None:
    theirs, ours = (
        ", ".join(f"{pair[side]} AS c{index}" for index, pair in enumerate(VALUES))
        for side in (0, 1)
    )
    query = f"SELECT {theirs}, ARRAY[1] AS nested"
    planned = DatabaseSource(declared(trino, tmp_path, query=query)).plan(None)
    expected = duckdb.sql(f"SELECT {ours}")
    assert [column.type for column in planned.columns] == list(map(str, expected.types))
    found = duckdb.read_parquet([file.path for file in planned.files], hive_partitioning=False)
    strings = "COLUMNS(*)::VARCHAR"
    assert found.select(strings).fetchall() == expected.select(strings).fetchall()
    assert any("nested" in notice and "array(integer)" in notice for notice in planned.notices)


@pytest.mark.parametrize(
    ("options", "error", "named"),
    [
        ({"table": "nothing"}, ConfigError, "nothing"),
        ({"table": "sea.s.t"}, ConfigError, "sea"),
        ({"query": "SELECT nothing(1)"}, ConfigError, "nothing"),
        ({"query": "SELECT DATE '+12000-01-01' AS far"}, SchemaUnsupported, "far"),
        ({"table": "dim", "password": PASSWORD}, ConfigError, r"trino\+tls"),
        (
            {"query": "SELECT max(a.n * b.n + c.n * d.n) AS n FROM fact a, fact b, fact c, fact d",
             "seconds": "2"},
            SourceUnavailable,
            "seconds",
        ),
    ],
)  # fmt: skip
def test_trino_source_errors_name_their_cause(
    options: dict[str, str], error: type[AccelError], named: str, trino: EngineWorld, tmp_path: Path
) -> None:
    with pytest.raises(error, match=named):
        loaded(declared(trino, tmp_path, **options))


def test_trino_needs_the_password_and_a_trusted_certificate(
    trino: EngineWorld, tmp_path: Path
) -> None:
    server = trino.server
    usual = {"uri": server.tls_uri, "table": "dim", "tls_ca_file": server.ca_file}
    assert len(loaded(declared(trino, tmp_path, **usual, password=PASSWORD))[1]) == 9
    with pytest.raises(AccessRefused):
        loaded(declared(trino, tmp_path, **usual, password="wrong"))
    with pytest.raises(SourceUnavailable, match="CERTIFICATE_VERIFY_FAILED"):
        loaded(declared(trino, tmp_path, **usual | {"tls_ca_file": ""}, password=PASSWORD))


def test_trino_fails_instead_of_computing_with_infinity(trino: EngineWorld, worlds: Worlds) -> None:
    with pytest.raises(EngineFailed, match="nullif"):
        trino.ask(compile_sql("SELECT grp / k AS q FROM dim", worlds.tables))
    trino.raw("CREATE TABLE far AS SELECT infinity() AS x, CAST(1 AS REAL) AS y")
    trino.names["far"] = ("far",)
    with duckdb.connect() as engine:
        engine.execute("CREATE TABLE far (x DOUBLE, y DOUBLE)")
        tables = {"far": Table(DatasetId(TENANT, "far"), columns_of(engine, "far"))}
    with pytest.raises(EngineFailed, match="column x"):
        trino.ask(compile_sql("SELECT x - x > 0 AS b FROM far", tables))
    with pytest.raises(EngineDisagrees, match="column y"):
        trino.check(compile_sql("SELECT y FROM far", tables))


def test_trino_reads_instants_in_utc(trino: EngineWorld, worlds: Worlds) -> None:
    trino.raw("CREATE TABLE zoned AS SELECT id, with_timezone(ts, '+05:45') AS z FROM fact")
    trino.names["zoned"] = ("zoned",)
    worlds.duckdb.execute(
        "CREATE VIEW zoned AS SELECT id, timezone('Asia/Kathmandu', ts) AS z FROM fact"
    )
    tables = {"zoned": Table(DatasetId(TENANT, "zoned"), columns_of(worlds.duckdb, "zoned"))}
    sql = (
        "SELECT date_trunc('day', z) AS d, max(z) AS last, sum(hour(z)) AS h FROM zoned "
        "WHERE z >= '2020-06-01 12:00:00+02' GROUP BY d"
    )
    query = compile_sql(sql, tables)
    trino.check(query)
    assert not difference(plain_result(worlds.duckdb, sql), trino.ask(query))


def test_hung_trino_times_out(trino: EngineWorld, worlds: Worlds) -> None:
    query = compile_sql("SELECT count(*) AS n FROM dim", worlds.tables)
    with frozen(trino.server.pid), pytest.raises((DeadlineExceeded, EngineUnavailable)):
        trino.ask(query, replace(LIMITS, seconds=1.0))
    assert trino.ask(query).rows == ((9,),)


@pytest.mark.cluster
def test_gateway_reads_the_served_snapshot_on_trino(
    trino: EngineWorld, lakehouse: Lakehouse, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = trino.server
    monkeypatch.setenv("ACCEL_ENGINE_TRINO", PASSWORD)
    options = {
        "uri": server.tls_uri,
        "table": "events",
        "user": USER,
        "password_env": "ACCEL_ENGINE_TRINO",
        "tls_ca_file": server.ca_file,
    }
    spec = FallbackSpec(
        engine="trino", policy=FallbackPolicy.ALWAYS, options=tuple(sorted(options.items()))
    )
    sql = (
        "SELECT part, count(DISTINCT value) AS n, rank() OVER (ORDER BY part DESC) AS r "
        "FROM events GROUP BY part ORDER BY part"
    )
    lakehouse.write("events", 1, rows=1000)
    events = lakehouse.catalog.load_table("ns.events").scan().to_arrow()
    expected = duckdb.from_arrow(events).query("events", sql).fetchall()
    with LocalAccelCluster(LocalOptions()) as cluster:
        token = cluster.create_tenant("acme")
        cluster.create_dataset(lakehouse.dataset("acme", "events", fallback=spec))
        cluster.publish("acme", "events")
        lakehouse.write("events", 2, rows=10)  # differs from the served snapshot
        server.register("events", lakehouse.catalog.load_table("ns.events").location())
        cluster.wait_routed()
        with gateway_client(cluster, "acme", token) as client:
            assert list(client.ask(sql).rows) == expected
    assert trino.raw("SELECT count(*) FROM events") != [(1000,)]
    pinned = "SELECT 1 FROM system.runtime.queries WHERE query LIKE '%RANK()%VERSION AS OF%'"
    assert trino.raw(f"{pinned} AND query NOT LIKE '%system.runtime%'")


@pytest.mark.cluster
def test_transfers_that_are_too_large_run_on_trino(
    trino: EngineWorld, lakehouse: Lakehouse
) -> None:
    numbers = "i % 50 AS visitor, i AS request, 'word ' || i AS phrase, i % 7 AS width"
    hits = duckdb.sql(f"SELECT {numbers} FROM range(5000) AS t(i)").to_arrow_table()
    table = lakehouse.catalog.create_table("ns.hits", schema=hits.schema)
    table.append(hits)
    trino.server.register("hits", table.location())
    options = {"uri": trino.server.uri, "table": "hits", "user": USER}
    spec = FallbackSpec(
        engine="trino", policy=FallbackPolicy.ON_BREACH, options=tuple(sorted(options.items()))
    )
    dataset = lakehouse.dataset(
        "acme", "hits", fallback=spec, spread=Spread.SPREAD, distribute_by="visitor", buckets=4
    )
    routes = {
        "SELECT count(DISTINCT visitor) FROM hits": "hot",
        "SELECT count(DISTINCT phrase) FROM hits": "olap",
        (
            "SELECT request, width, count(*) AS n, sum(visitor), avg(width) FROM hits "
            "WHERE phrase <> '' GROUP BY request, width ORDER BY n DESC LIMIT 10"
        ): "olap",
    }
    with LocalAccelCluster(LocalOptions(workers=2)) as cluster:
        token = cluster.create_tenant("acme", Quota(max_gather_rows=500))
        cluster.create_dataset(dataset)
        cluster.publish("acme", "hits")
        cluster.wait_routed()
        with (
            gateway_client(cluster, "acme", token) as client,
            GatewayActions(cluster.gateway_urls[0], "acme", token) as actions,
        ):
            for sql, route in routes.items():
                found = client.ask(sql).rows
                assert actions.receipts(1)[0]["route"] == route
                # Any ten of the tied groups are a right result.
                rows = (
                    duckdb.from_arrow(hits).query("hits", sql.removesuffix(" LIMIT 10")).fetchall()
                )
                assert len({*found}) == min(len(rows), 10)
                assert {*found} <= {*rows}

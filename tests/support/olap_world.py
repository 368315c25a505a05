"""The same tables in DuckDB and in real fallback engines, for differential tests."""

from __future__ import annotations

import os
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import duckdb
import psutil
import pyarrow as pa
from mariadb_server import MariaDbServer, MySqlServer
from portable_random import TABLES, load_edges, make_edges
from postgres_server import PostgresServer
from query_results import QueryResult, to_result
from random_queries import as_loaded, make_world
from trino_server import TrinoServer

from accel_dask.connectors.olap.dbapi import OlapEngine
from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.connectors.olap.streams import RunLimits
from accel_dask.demo.servers.processes import NotInstalled
from accel_dask.demo.servers.sail import SailServer
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import quoted
from accel_dask.model.routing import build_routing
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.fallback.compile import PortableQuery, compile_portable
from accel_dask.sql.fallback.dialects import dialect_named
from accel_dask.sql.fallback.engine_types import check_columns
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.fallback.tree import Node
from accel_dask.sql.fallback.write import EngineTable
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.wire.arrow_types import result_arrow_type

TENANT = TenantId("acme")
RANDOM_SEED = int(os.environ.get("ACCEL_OLAP_SEED", "7"))
KINDS = tuple(os.environ.get("ACCEL_ENGINES", "sail,mariadb,postgresql").split(","))
"""The engines to test. `make engines` selects trino and mysql instead."""
USERS = {"mariadb": "root", "mysql": "root", "postgresql": "accel", "trino": "accel", "sail": ""}

_STRINGS = (
    "['a', 'A', 'b', 'B', '', 'a ', ' a', 'über', 'Über', 'a''b', 'a\\b', '東京', 'ß', 'a%', 'zz']"
)
_FACT = f"""
CREATE TABLE fact AS SELECT
    i::BIGINT AS id,
    CASE WHEN hash(i) % 9 > 0 THEN (hash(i * 3) % 7)::INTEGER END AS k,
    CASE WHEN hash(i * 5) % 6 > 0 THEN (hash(i * 7) % 2001)::INTEGER - 1000 END AS n,
    CASE hash(i * 9) % 40 WHEN 0 THEN 9223372036854775807 WHEN 1 THEN -9223372036854775807
        WHEN 2 THEN NULL ELSE (hash(i * 11) % 100000)::BIGINT - 50000 END AS g,
    CASE WHEN hash(i * 11) % 8 > 0
        THEN (((hash(i * 13) % 2000001)::BIGINT - 1000000) / 100)::DECIMAL(9, 2) END AS m,
    CASE hash(i * 17) % 10 WHEN 0 THEN NULL
        ELSE ((hash(i * 19) % 81)::DOUBLE / 4 - 10) END AS x,
    {_STRINGS}[1 + (hash(i * 23) % 15)::INTEGER] AS s,
    CASE WHEN hash(i * 27) % 12 > 0 THEN DATE '2019-12-20' + (hash(i * 29) % 900)::INTEGER END AS d,
    CASE WHEN hash(i * 31) % 7 > 0 THEN TIMESTAMP '2020-02-20 00:00:00'
        + to_microseconds((hash(i * 37) % 50000000000000)::BIGINT) END AS ts,
    [true, false, NULL][1 + (hash(i * 41) % 3)::INTEGER] AS b
FROM range(400) t(i)
"""
_DIM = """
CREATE TABLE dim AS SELECT i::INTEGER AS k,
    ['red', 'Red', 'blue', NULL, 'Blue ', 'grün'][1 + i % 6] AS label, (i % 3)::INTEGER AS grp,
    (i * 1.25)::DECIMAL(12, 4) AS w FROM range(9) t(i)
"""


def duckdb_world() -> duckdb.DuckDBPyConnection:
    """Return a DuckDB connection with the tables `fact` and `dim`."""
    engine = duckdb.connect()
    engine.execute("SET GLOBAL TimeZone = 'UTC'")
    engine.execute(_FACT)
    engine.execute(_DIM)
    return engine


def columns_of(engine: duckdb.DuckDBPyConnection, table: str) -> tuple[Column, ...]:
    rows = engine.execute(f"DESCRIBE {table}").fetchall()
    return tuple(Column(name=row[0], type=row[1]) for row in rows)


def rows_of(engine: duckdb.DuckDBPyConnection, table: str) -> pa.Table:
    return engine.sql(f"SELECT * FROM {table}").to_arrow_table()


def compile_sql(
    sql: str, tables: dict[str, Table], parameters: tuple[Node, ...] = ()
) -> PortableQuery:
    """Compile `sql` to a portable query. `tables` maps names to tables.

    Raises:
        NotPortable: If the query is outside the portable subset.
    """
    context = PlanContext(tenant=TENANT, routing=build_routing(ClusterView(0, {})))
    parsed = parse(sql, context.tenant, context.quota)
    assert parsed is not None
    found = {id(one.node): tables[one.table.lower()] for one in parsed.tables}
    return compile_portable(parsed, found, parameters)


def schema_of(query: PortableQuery) -> pa.Schema:
    return pa.schema(
        [pa.field(one.name, result_arrow_type(str(one.type))) for one in query.outputs]
    )


LIMITS = RunLimits(seconds=20.0, max_rows=1_000_000, max_bytes=1 << 28)


@dataclass
class EngineWorld:
    """A real server that has the test tables, and the `OlapEngine` connected to it."""

    name: str
    server: Any
    engine: OlapEngine
    names: dict[str, tuple[str, ...]]
    snapshots: dict[str, str] = field(default_factory=dict)
    renamed: dict[str, tuple[tuple[str, str | None], ...]] = field(default_factory=dict)
    iceberg: dict[str, Any] = field(default_factory=dict)
    """The pyiceberg objects of the Iceberg tables that the server reads."""

    def sql(self, query: PortableQuery, *, is_pinned: bool = False) -> str:
        targets = {
            scan.dataset: EngineTable(
                self.names[scan.dataset.name],
                self.snapshots.get(scan.dataset.name) if is_pinned else None,
                self.renamed.get(scan.dataset.name, ()) if is_pinned else (),
            )
            for scan in query.scans
        }
        return dialect_named(self.server.dialect)(targets).write(query.query)

    def check(self, query: PortableQuery) -> None:
        writer = dialect_named(self.server.dialect)({})
        for scan in query.scans:
            parts = self.names[scan.dataset.name]
            quoted = writer.table(EngineTable(parts))
            check_columns(
                scan,
                self.engine.columns(parts, quoted),
                self.server.dialect,
                quoted,
                by_arrow=self.engine.describes_by_arrow,
            )

    def ask(self, query: PortableQuery, limits: RunLimits = LIMITS) -> QueryResult:
        return self.ask_sql(self.sql(query), schema_of(query), limits, query.max_rows)

    def ask_sql(
        self, sql: str, schema: pa.Schema, limits: RunLimits = LIMITS, promised: int | None = None
    ) -> QueryResult:
        limits = replace(limits, promised_rows=promised)
        with closing(self.engine.run(sql, schema, limits)) as stream:
            batches = []
            while (batch := stream.read()) is not None:
                batches.append(batch)
        return to_result(pa.Table.from_batches(batches, schema))

    def raw(self, sql: str) -> list[tuple[Any, ...]]:
        """Run `sql` directly on the server, without translation, to show its native behavior."""
        if isinstance(self.server, TrinoServer):
            return list(map(tuple, self.server.execute(sql)))
        if isinstance(self.server, MariaDbServer):
            with self.server.connect() as connection, connection.cursor() as cursor:
                cursor.execute(sql)
                return list(cursor.fetchall())
        if isinstance(self.server, PostgresServer):
            connection = self.server.connect()
        else:
            from adbc_driver_flightsql import dbapi

            connection = dbapi.connect(self.server.uri, autocommit=True)
        with connection, connection.cursor() as cursor:
            cursor.execute(sql)
            table = cursor.fetch_arrow_table()
            return list(zip(*(column.to_pylist() for column in table.columns), strict=True))

    def close(self) -> None:
        self.engine.close()
        self.server.close()


def running_on_trino(world: EngineWorld) -> list[str]:
    """Return the state of each unfinished query."""
    rows = world.raw(
        "SELECT state FROM system.runtime.queries WHERE state NOT IN ('FINISHED', 'FAILED') "
        "AND query NOT LIKE '%system.runtime%'"
    )
    return [state for (state,) in rows]


def busy_seconds(world: EngineWorld) -> float:
    """Return the CPU time that the server and its child processes have used."""
    server = psutil.Process(world.server.process.pid)
    total = 0.0
    for process in (server, *server.children(recursive=True)):
        try:
            times = process.cpu_times()
        except psutil.NoSuchProcess:
            continue
        total += times.user + times.system
    return total


_MARIADB_TYPES = {
    "BIGINT": "bigint", "INTEGER": "int", "DOUBLE": "double", "VARCHAR": "varchar(200)",
    "DATE": "date", "TIMESTAMP": "datetime(6)", "BOOLEAN": "tinyint(1)",
}  # fmt: skip


def start_world(kind: str, tables: dict[str, pa.Table], directory: Path) -> EngineWorld:
    """Start a server of `kind` and load `tables` into it.

    Raises:
        NotInstalled: If the server is not installed.
    """
    if kind in {"sail", "trino"}:
        return _on_iceberg(kind, tables, directory)
    if kind in {"mariadb", "mysql"}:
        server = MariaDbServer() if kind == "mariadb" else MySqlServer()
        for name, rows in tables.items():
            load_mariadb(server, name, rows)
        names = {name: ("accel", name) for name in tables}
    else:
        server = PostgresServer()
        for name, rows in tables.items():
            load_postgres(server, name, rows)
        names = {name: ("public", name) for name in tables}
    settings = EngineSettings(kind=server.kind, uri=server.uri, user=USERS[kind])
    return EngineWorld(kind, server, open_engine(settings, server.dialect), names)


def load_mariadb(server: MariaDbServer, name: str, rows: pa.Table) -> None:
    described = duckdb.from_arrow(rows).query("t", "DESCRIBE SELECT * FROM t").fetchall()
    columns = [(row[0], _MARIADB_TYPES.get(row[1], row[1].lower())) for row in described]
    server.load(name, columns, [tuple(map(_plain, row.values())) for row in rows.to_pylist()])


def _plain(value: Any) -> Any:
    """Replace NaN, which MariaDB does not support, with None."""
    return None if isinstance(value, float) and value != value else value


def load_postgres(server: PostgresServer, name: str, rows: pa.Table) -> None:
    described = duckdb.from_arrow(rows).query("t", "DESCRIBE SELECT * FROM t").fetchall()
    kinds = {"DOUBLE": "double precision", "VARCHAR": "text"}
    columns = ", ".join(f"{quoted(row[0])} {kinds.get(row[1], row[1])}" for row in described)
    server.load("incoming", rows)
    picked = ", ".join(
        f"CAST({quoted(row[0])} AS {kinds.get(row[1], row[1])})" for row in described
    )
    server.execute(
        f'DROP TABLE IF EXISTS "{name}"',
        f'CREATE TABLE "{name}" ({columns})',
        f'INSERT INTO "{name}" SELECT {picked} FROM incoming',
    )


def _on_iceberg(kind: str, tables: dict[str, pa.Table], directory: Path) -> EngineWorld:
    from pyiceberg.catalog.sql import SqlCatalog

    directory.mkdir(parents=True, exist_ok=True)
    catalog = SqlCatalog(
        "test", uri=f"sqlite:///{directory}/catalog.db", warehouse=f"file://{directory}"
    )
    catalog.create_namespace_if_not_exists("accel")
    server = SailServer() if kind == "sail" else TrinoServer()
    snapshots, iceberg = {}, {}
    for name, rows in tables.items():
        table = catalog.create_table(f"accel.{name}", schema=rows.schema)
        table.append(rows)
        snapshot = table.current_snapshot()
        assert snapshot is not None
        snapshots[name], iceberg[name] = str(snapshot.snapshot_id), table
        server.register(name, table.location())
    engine = open_engine(EngineSettings(kind=server.kind, uri=server.uri), server.dialect)
    names = {name: (name,) for name in tables}
    return EngineWorld(kind, server, engine, names, snapshots, iceberg=iceberg)


class Worlds:
    """The fallback engines of a test run, each started on first use."""

    def __init__(self, directory: Path) -> None:
        self.duckdb = duckdb_world()
        self.random = make_world(self.duckdb, "r", RANDOM_SEED)
        # Iceberg has no nanoseconds. MariaDB has no structs or lists and treats É and é as the same
        # name.
        for column in ("ns", '"É"', "nest", "many"):
            self.duckdb.execute(f"ALTER TABLE {self.random.table('fact')} DROP COLUMN {column}")
        make_edges(self.duckdb)
        names = ("fact", "dim", *TABLES, *(layout.table for layout in self.random.layouts))
        self.rows = {name: rows_of(self.duckdb, name) for name in names}
        as_loaded(self.duckdb, self.random)
        load_edges(self.duckdb)
        self.tables = {
            name: Table(DatasetId(TENANT, name), columns_of(self.duckdb, name)) for name in names
        }
        self._directory = directory
        self._started: dict[str, EngineWorld | NotInstalled] = {}

    def start(self, kind: str) -> EngineWorld:
        """Return the server of `kind`, starting it if necessary.

        Raises:
            NotInstalled: If the server is not installed.
        """
        found = self._started.get(kind)
        if found is None:
            try:
                found = start_world(kind, self.rows, self._directory / kind)
            except NotInstalled as error:
                found = error
            self._started[kind] = found
        if isinstance(found, NotInstalled):
            raise found
        return found

    def close(self) -> None:
        for world in self._started.values():
            if isinstance(world, EngineWorld):
                world.close()
        self.duckdb.close()

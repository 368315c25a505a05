"""Database sources: snapshots are consistent, and values are either exact or rejected."""

from __future__ import annotations

import os
import random
import sys
import threading
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from accounts import ACCOUNTS, Execute, make_accounts, transfer, writing
from olap_world import EngineWorld, Worlds
from pyiceberg.io import OutputFile
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.serializers import ToOutputFile
from pyiceberg.table.metadata import TableMetadata
from source_loads import load
from waiting import wait_until

from accel_dask.connectors.base import PlanMonitor
from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.database.extract import INCOMING, extract
from accel_dask.connectors.database.source import DatabaseSource, engine_settings
from accel_dask.connectors.database.versions import partition_versions
from accel_dask.connectors.database.write_files import Order, write_files
from accel_dask.connectors.describe import describe_source
from accel_dask.connectors.discover import discover, pick
from accel_dask.connectors.iceberg.catalog_errors import catalog_error
from accel_dask.connectors.olap.registry import open_engine
from accel_dask.errors import (
    AccelError,
    ConfigError,
    EngineUnavailable,
    LoadError,
    SchemaUnsupported,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.descriptions import Descriptions
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import TenantId

pytestmark = pytest.mark.contract


@dataclass
class Site:
    """A server with test tables, and the directory for its extracts."""

    world: EngineWorld
    directory: Path

    def source(self, **options: str) -> DatabaseSource:
        columns = tuple(filter(None, options.pop("columns", "").split(",")))
        named = {
            "uri": self.world.server.uri,
            "user": {"mariadb": "root", "postgresql": "accel"}.get(self.world.name, ""),
            "extract_dir": str(self.directory),
        } | options
        spec = SourceSpec(connector="engine", options=tuple(sorted(named.items())))
        return DatabaseSource(
            Dataset(tenant=TenantId("acme"), name="t", source=spec, columns=columns)
        )

    def execute(self, *statements: str) -> None:
        if self.world.name == "mariadb":
            with self.world.server.connect() as connection, connection.cursor() as cursor:
                for statement in statements:
                    cursor.execute(statement)
        else:
            self.world.server.execute(*statements)

    @property
    def files(self) -> list[Path]:
        return [path for path in self.directory.rglob("*") if path.is_file()]


@pytest.fixture
def site(engine_world: EngineWorld, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    in_this_process(monkeypatch)
    return Site(engine_world, tmp_path / "extracts")


@pytest.fixture(params=["postgresql", "mariadb"])
def database(
    request: pytest.FixtureRequest,
    worlds: Worlds,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> Site:
    in_this_process(monkeypatch)
    return Site(worlds.start(request.param), tmp_path / "extracts")


def in_this_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """Extract in this process, which saves a second. One test covers the child process."""
    monkeypatch.setattr("accel_dask.connectors.database.source.run_extract", extract)


def rows_of(planned: SourceSnapshot, columns: str = "*") -> list[tuple[Any, ...]]:
    paths = [file.path for file in planned.files]
    return duckdb.execute(
        f"SELECT {columns} FROM read_parquet($1, hive_partitioning = false) ORDER BY ALL", [paths]
    ).fetchall()


def test_rows_match_database(site: Site, worlds: Worlds) -> None:
    name = ".".join(site.world.names["fact"])
    with closing(site.source(table=name, partition_by="d")) as source:
        planned = source.plan(None)
    names = ", ".join(column.name for column in planned.columns if column.name != "b")
    names += ", CAST(b AS TINYINT)"  # MariaDB has no booleans
    expected = worlds.duckdb.execute(f"SELECT {names} FROM fact ORDER BY ALL").fetchall()
    assert len(planned.columns) == 10
    assert planned.sort_by == ("d",)
    assert sorted(map(repr, rows_of(planned, names))) == sorted(map(repr, expected))


def test_comments_are_read_and_pinned_and_change_no_file(database: Site) -> None:
    database.execute("CREATE TABLE noted (id int, fee int)", "INSERT INTO noted VALUES (1, 2)")
    source = database.source(table="noted")
    before = source.plan(None)
    if database.world.name == "mariadb":
        database.execute("ALTER TABLE noted COMMENT 'Fees', MODIFY fee int COMMENT 'In €'")
    else:
        database.execute(
            "COMMENT ON TABLE noted IS 'Fees'", "COMMENT ON COLUMN noted.fee IS 'In €'"
        )
    after = source.plan(None)
    assert before.descriptions == Descriptions()
    assert after.descriptions == Descriptions("Fees", (("fee", "In €"),))
    assert (after.snapshot_id, after.files) == (before.snapshot_id, before.files)
    source.pin(after, f"accel-c-acme-t-{after.snapshot_id.snapshot}")
    assert source.plan(after.snapshot_id.snapshot).descriptions == after.descriptions
    database.execute("DROP TABLE noted")


def test_preview_reads_no_rows(site: Site) -> None:
    described = site.source(table=".".join(site.world.names["fact"])).preview(None)
    assert [column.name for column in described.columns][:3] == ["id", "k", "n"]
    assert described.files == ()
    assert site.files == []


def test_preview_of_locked_table_times_out(database: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.connectors.database.source._PREVIEW_SECONDS", 0.3)
    make_accounts(database.execute)
    lock: tuple[str, ...] = ("BEGIN", "LOCK TABLE accounts")
    if database.world.name == "mariadb":
        lock = ("LOCK TABLES accounts WRITE",)
    with database.world.server.connect() as connection, connection.cursor() as cursor:
        for statement in lock:
            cursor.execute(statement)
        with pytest.raises(SourceUnavailable, match=r"option.seconds"):
            database.source(table="accounts").preview(None)


def test_snapshot_is_consistent_under_writes(database: Site) -> None:
    make_accounts(database.execute)

    seen = set()
    with writing(database.execute, transfer):
        for _ in range(4):
            planned = database.source(table="accounts").plan(None)
            seen.add(planned.snapshot_id.snapshot)
            assert rows_of(planned, "count(*), sum(balance)") == [(ACCOUNTS, 0)]
    assert len(seen) > 1


def test_a_table_that_is_reloaded_in_a_transaction_is_never_empty(
    worlds: Worlds, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_this_process(monkeypatch)
    site = Site(worlds.start("postgresql"), tmp_path)
    make_accounts(site.execute)

    def reload(execute: Execute, _: random.Random) -> None:
        fill = f"INSERT INTO accounts SELECT i, 0 FROM generate_series(1, {ACCOUNTS}) i"
        execute("BEGIN", "TRUNCATE accounts", fill, "SELECT pg_sleep(0.05)", "COMMIT")

    with writing(site.execute, reload):
        counts = [rows_of(site.source(table="accounts").plan(None), "count(*)") for _ in range(2)]
    assert counts == [[(ACCOUNTS,)]] * 2


def write_metadata_at_once(monkeypatch: pytest.MonkeyPatch, directory: Path) -> None:
    """Write metadata atomically, as an object store does. Sail would read a half-written file."""
    write = ToOutputFile.table_metadata

    def then_rename(metadata: TableMetadata, output: OutputFile) -> None:
        path = Path(output.location.removeprefix("file://"))
        write(metadata, PyArrowFileIO().new_output(str(directory / path.name)))
        (directory / path.name).rename(path)

    monkeypatch.setattr(ToOutputFile, "table_metadata", then_rename)


def test_sail_reads_one_snapshot_of_an_iceberg_table_and_then_the_next(
    worlds: Worlds, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_this_process(monkeypatch)
    site = Site(worlds.start("sail"), tmp_path)
    fact = site.world.iceberg["fact"]
    table = fact.catalog.create_table("accel.pairs", schema=pa.schema([("v", pa.int64())]))
    site.world.server.register("pairs", table.location())
    write_metadata_at_once(monkeypatch, tmp_path)

    def append(_: Execute, chance: random.Random) -> None:
        with lock:
            amount = chance.randrange(1, 100)
            table.append(pa.table({"v": [amount, -amount]}))

    def read_after_an_append() -> list[tuple[Any, ...]]:
        commits = len(table.history())
        wait_until(lambda: len(table.history()) > commits)
        return rows_of(site.source(table="pairs").plan(None), "count(*), sum(v)")

    lock = threading.Lock()
    table.append(pa.table({"v": [0]}))
    with writing(site.execute, append):
        seen = [read_after_an_append() for _ in range(3)]
    assert {total for ((_, total),) in seen} == {0}
    assert len({count for ((count, _),) in seen}) > 1


NIL = "00000000-0000-0000-0000-000000000000"
POSTGRES_VALUES = (
    ("1.5::numeric(30,10)", "DECIMAL(30,10)", "1.5000000000"),
    ("12.34::money", "DECIMAL(22,3)", "12.340"),
    ("4000000000::oid", "BIGINT", "4000000000"),
    ("'2020-01-01 10:00+05'::timestamptz", "TIMESTAMP WITH TIME ZONE", "2020-01-01 05:00:00+00"),
    ("'24:00'::time", "TIME", "24:00:00"),
    (
        "'0a000000-0000-0000-0000-000000000001'::uuid",
        "UUID",
        "0a000000-0000-0000-0000-000000000001",
    ),
    ("""'{"a": 1}'::jsonb""", "JSON", '{"a": 1}'),
    ("array['a', null]", "VARCHAR[]", "[a, NULL]"),
    ("array[12.34::money]", "DECIMAL(22,3)[]", "[12.340]"),
    ("array[4000000000::oid]", "BIGINT[]", "[4000000000]"),
    ("'DE'::char(4)", "VARCHAR", "DE"),
    ("array['DE'::char(4)]", "VARCHAR[]", "[DE]"),
    ("'DE '::varchar(4)", "VARCHAR", "DE "),
    ("true", "BOOLEAN", "true"),
    ("'NaN'::numeric(5, 2)", "DECIMAL(5,2)", None),
    ("'{1.5,NaN,NULL}'::numeric(6, 2)[]", "DECIMAL(6,2)[]", "[1.50, NULL, NULL]"),
    ("'-1 year 2 days -3:04:05.000006'::interval", "INTERVAL", "-1 year 2 days -03:04:05.000006"),
    ("'30000 hours'::interval", "INTERVAL", "30000:00:00"),
    ("'{9 days,NULL}'::interval[]", "INTERVAL[]", "[9 days, NULL]"),
    ("null::interval[]", "INTERVAL[]", None),
    (f"array['{NIL}'::uuid]", "UUID[]", f"[{NIL}]"),
    ("array['[1]'::jsonb]", "JSON[]", "[[1]]"),
    ("array[true, null]", "BOOLEAN[]", "[true, NULL]"),
    ("B'0101'", "VARCHAR", "0101"),
    ("'08-00-2B-01-02-03'::macaddr", "VARCHAR", "08:00:2b:01:02:03"),
    ("1::information_schema.cardinal_number", "INTEGER", "1"),
    ("0.1::real", "FLOAT", "0.1"),
)
MARIADB_VALUES = (
    ("cast(1.5 as decimal(30,10))", "DECIMAL(30,10)", "1.5000000000"),
    ("cast(18446744073709551615 as unsigned)", "UBIGINT", "18446744073709551615"),
    ("cast(1234567.5 as float)", "FLOAT", "1234567.5"),
    ("time('08:00:00.5')", "TIME", "08:00:00.5"),
    ("timestamp('2020-01-01 10:00:00.123456')", "TIMESTAMP", "2020-01-01 10:00:00.123456"),
    ("json_object('a', 1)", "VARCHAR", '{"a": 1}'),
    ("x'00ff'", "BLOB", "\\x00\\xFF"),
    ("cast('ü' as char)", "VARCHAR", "ü"),
)


@pytest.mark.parametrize(
    ("kind", "cases"), [("postgresql", POSTGRES_VALUES), ("mariadb", MARIADB_VALUES)]
)
def test_values_are_exact(
    kind: str,
    cases: tuple[tuple[str, str, str | None], ...],
    worlds: Worlds,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    in_this_process(monkeypatch)
    query = "SELECT " + ", ".join(f"{sql} AS v{n}" for n, (sql, _, _) in enumerate(cases))
    source = Site(worlds.start(kind), tmp_path).source(query=f"{query} -- all")
    planned = source.plan(None)
    load(source.dataset, planned, tmp_path / "host")
    with duckdb.connect() as engine:
        engine.execute("SET TimeZone = 'UTC'")
        (shard,) = (tmp_path / "host" / "shards").glob("*.duckdb")
        engine.execute(f"ATTACH '{shard}' AS shard (READ_ONLY)")
        found = engine.execute("SELECT COLUMNS(*)::VARCHAR FROM shard.data").fetchone()
    assert found is not None
    assert [column.type for column in planned.columns] == [kind for _, kind, _ in cases]
    assert list(found) == [value for _, _, value in cases]


def test_mariadb_floats_with_a_scale_are_rounded(
    worlds: Worlds, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_this_process(monkeypatch)
    site = Site(worlds.start("mariadb"), tmp_path)
    site.execute("CREATE OR REPLACE TABLE prices (price FLOAT(7, 2)) SELECT 12345.67 AS price")
    source = site.source(table="prices")
    assert load(source.dataset, source.plan(None), tmp_path / "host")["price"].to_pylist() == [
        12345.67
    ]


def test_collations_are_reported(database: Site) -> None:
    if database.world.name == "postgresql":
        database.execute(
            "CREATE EXTENSION IF NOT EXISTS citext",
            "CREATE COLLATION IF NOT EXISTS nocase "
            "(provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
        )
        columns = 'a citext, b text COLLATE nocase, c text, d text[], e text COLLATE "C", f int'
        expected = [("a", "citext", True), ("b", "nocase", True), ("c, d", "en-US", False)]
    else:
        columns = "a text, b char(2), c text COLLATE latin1_general_cs, e json, f int"
        expected = [("a, b", "utf8mb4_general_ci", True), ("c", "latin1_general_cs", False)]
    database.execute("DROP TABLE IF EXISTS words", f"CREATE TABLE words ({columns})")
    notices = database.source(table="words").plan(None).notices
    for notice, (names, collation, ignores_case) in zip(notices, expected, strict=True):
        assert notice.startswith(f"{names}: ")
        assert collation in notice
        assert ("case" in notice.replace(collation, "")) == ignores_case


def test_enum_columns_have_their_labels_in_order(database: Site, tmp_path: Path) -> None:
    kind = "ENUM('low', 'it''s', '😀', 'unused', 'high')"
    is_postgres = database.world.name == "postgresql"
    if is_postgres:
        database.execute(
            "CREATE TYPE level AS ENUM ('low', 'it''s', '😀', 'high')",
            "ALTER TYPE level ADD VALUE 'unused' BEFORE 'high'",
            "CREATE DOMAIN grade AS level",
            "CREATE TABLE tasks (p grade, several level[] DEFAULT '{high,low}')",
        )
    else:
        database.execute(f"CREATE TABLE tasks (p {kind}, several SET('b', 'a'))")
    database.execute("INSERT INTO tasks (p) VALUES ('high'), ('😀'), ('low'), (NULL)")
    source = database.source(table="tasks", partition_by="p")
    planned = source.plan(None)
    types = [column.type for column in planned.columns]
    assert types == [kind, f"{kind}[]" if is_postgres else "VARCHAR"]
    assert is_postgres or any(notice.startswith("several: ") for notice in planned.notices)
    loaded = load(source.dataset, planned, tmp_path / "host")
    assert set(loaded["p"].to_pylist()) == {"high", "😀", "low", None}
    source.pin(planned, f"accel-x-{planned.snapshot_id.snapshot}")
    assert source.plan(planned.snapshot_id.snapshot).columns == planned.columns
    (queried,) = database.source(query="SELECT p AS q FROM tasks").plan(None).columns
    assert queried.type == (kind if is_postgres else "ENUM('low', '😀', 'high')")


REFUSED = (
    ("postgresql", "'infinity'::date", "'infinity'.* date.*nullif.v, 'infinity'"),
    ("postgresql", "'-infinity'::timestamptz", "'infinity'.* timestamp"),
    ("postgresql", "array['infinity'::date]", "'infinity'.* list"),
    ("postgresql", "'[0:1]={1,2}'::int[]", r"bounds \[0:1\].*unnest.v"),
    ("postgresql", "'10.0.0.1'::inet", "type inet.*host"),
    ("postgresql", "'12:00+02'::timetz", "type timetz"),
    ("postgresql", "int4range(1, 9)", "type int4range.*lower"),
    ("postgresql", "array[point(1, 2)]", r"type point\[\]"),
    ("postgresql", "null::pg_am", "type pg_am.*its fields"),
    ("postgresql", "null::aclitem", "type aclitem"),
    ("postgresql", "array[1.5]", "numeric without a precision"),
    ("postgresql", "array[[1, 2], [3, 4]]", "dimensions'.* list.*to_jsonb.v"),
    ("postgresql", "1.5::numeric", "numeric without a precision"),
    ("postgresql", "1.5::numeric(50, 2)", "50, 2.*38 digits"),
    ("sail", "INTERVAL 1 DAY", "duration.us..*--query"),
    ("mariadb", "cast(1 as decimal(65, 2))", "65 digits.*38"),
    ("mariadb", "time('-01:00:00')", "'-01:00:00'.* timestamp.*time_to_sec"),
    ("mariadb", "cast('0000-00-00' as date)", "'0000-00-00'.* date.*nullif.v, 0"),
)


@pytest.mark.parametrize(("kind", "sql", "told"), REFUSED)
def test_lossy_values_are_refused(
    kind: str,
    sql: str,
    told: str,
    worlds: Worlds,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    in_this_process(monkeypatch)
    site = Site(worlds.start(kind), tmp_path)
    with pytest.raises(SchemaUnsupported, match=rf"acme\.t.*'v'.*{told}"):
        site.source(query=f"SELECT {sql} AS v", columns="v").plan(None)
    assert site.files == []


FAULTS: tuple[tuple[dict[str, str], type[AccelError], str], ...] = (
    ({"table": "nosuch"}, ConfigError, "table does not exist"),
    ({"query": "SELEKT 1"}, ConfigError, "rejected the query"),
    ({"query": "SELECT 1 AS v, 2 AS v"}, ConfigError, "rejected the query"),
    ({"table": "accounts", "user": "nobody"}, ConfigError, "password_env"),
    ({"table": "accounts", "columns": "id,balanse"}, SchemaUnsupported, "'balanse'.*'balance'"),
    ({"table": "accounts", "partition_by": "dai"}, ConfigError, "partition_by.*'dai'"),
    (
        {"query": "SELECT 1 AS i, cast(1 AS decimal(50, 2)) AS n", "partition_by": "n"},
        ConfigError,
        "partition_by.*'n'.*38",
    ),
)


@pytest.mark.parametrize(("options", "kind", "told"), FAULTS)
def test_errors_name_their_cause(
    options: dict[str, str], kind: type[AccelError], told: str, database: Site
) -> None:
    make_accounts(database.execute)
    with pytest.raises(kind, match=rf"acme\.t.*{told}"):
        database.source(**options).plan(None)
    assert database.files == []


def test_rejected_login_is_not_reported_as_unreachable(database: Site) -> None:
    settings = engine_settings(database.source(table="t", user="nobody").dataset)
    dialect = "plain" if settings.kind == "mysql" else ""
    with (
        closing(open_engine(settings, dialect)) as engine,
        pytest.raises(EngineUnavailable, match="rejected the login") as refused,
        engine.cursor(),
    ):
        pass
    by_the_driver = refused.value.__cause__
    assert isinstance(by_the_driver, Exception)
    told = catalog_error("acme.t: its catalog", by_the_driver)
    assert str(told).startswith("acme.t: its catalog rejected the login")


def test_keepalive_detects_lost_server(database: Site) -> None:
    """TCP keepalive detects this, and also stops firewalls from dropping idle connections."""
    table = database.source(table="t")._table
    remote = f":{table.settings.port:04X}"
    with open_engine(table.settings, table.dialect or "plain").session():
        lines = [line.split() for line in Path("/proc/self/net/tcp").read_text().splitlines()]
        timers = [line[5].split(":") for line in lines if line[2].endswith(remote)]
    waits = [int(ticks, 16) / os.sysconf("SC_CLK_TCK") for kind, ticks in timers if kind == "02"]
    assert 0 < min(waits) <= 60


def test_slow_extract_times_out(database: Site) -> None:
    sleep = "pg_sleep(9)::text" if database.world.name == "postgresql" else "sleep(9)"
    began = time.monotonic()
    with pytest.raises(SourceUnavailable, match=r"option.seconds"):
        database.source(query=f"SELECT {sleep} AS v", seconds="0.5").plan(None)
    assert time.monotonic() - began < 8


def test_lost_connection_leaves_no_files(database: Site) -> None:
    make_accounts(database.execute)
    wide = "a.id AS x, b.id AS y, c.id AS z, repeat('w', 1000) AS w"
    many = f"SELECT {wide} FROM accounts a, accounts b, accounts c"

    def cut() -> None:
        """Terminate the connection as an administrator would."""
        if database.world.name == "postgresql":
            database.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
                "WHERE state = 'active' AND query LIKE 'COPY%accounts c%'"
            )
            return
        with database.world.server.connect() as connection, connection.cursor() as cursor:
            cursor.execute("SHOW FULL PROCESSLIST")
            for number, *_, sql, _ in cursor.fetchall():
                if sql and "accounts c" in sql:
                    cursor.execute(f"KILL {number}")

    is_over = threading.Event()

    def keep_cutting() -> None:
        while not is_over.wait(0.3):
            cut()

    with ExitStack() as ending:
        cutter = threading.Thread(target=keep_cutting)
        ending.callback(cutter.join)
        ending.callback(is_over.set)
        cutter.start()
        with pytest.raises(SourceUnavailable, match=r"acme\.t"):
            database.source(query=many).plan(None)
    assert database.files == []


def test_its_tables_can_be_discovered(database: Site) -> None:
    make_accounts(database.execute)
    options = dict(database.source(table="t").dataset.source.options)
    del options["table"]
    spec = SourceSpec(connector="engine", options=tuple(options.items()))
    found = discover(Dataset(tenant=TenantId("acme"), name="discover", source=spec))
    (accounts,) = pick(found, ["accounts"])
    assert accounts.label in {"public.accounts", "accel.accounts"}
    declared = Dataset(tenant=TenantId("acme"), name="accounts", source=accounts.source)
    assert [column.name for column in describe_source(declared).columns] == ["id", "balance"]
    steps = check_connectivity(Dataset(tenant=TenantId("acme"), name="tested", source=spec)).steps
    assert [step.what for step in steps] == ["database's server", "tables", "table"]


def test_unchanged_partitions_are_not_reloaded(database: Site) -> None:
    database.execute(
        "DROP TABLE IF EXISTS sales",
        "CREATE TABLE sales (day date, amount decimal(10, 2))",
        "INSERT INTO sales VALUES ('2024-01-01', 1), ('2024-01-01', 2), ('2024-01-02', 3), "
        "(NULL, 4)",
    )
    source = database.source(table="sales", partition_by="day")
    first = source.plan(None)
    source.pin(first, f"accel-x-{first.snapshot_id.snapshot}")
    assert source.plan(None).snapshot_id == first.snapshot_id
    database.execute(
        "DELETE FROM sales WHERE amount = 1",
        "INSERT INTO sales VALUES ('2024-01-01', 1), ('2024-01-02', 5)",
    )
    second = source.plan(None)
    assert len({file.path for file in first.files} & {file.path for file in second.files}) == 2
    assert second.sequence > first.sequence
    source.pin(second, f"accel-x-{second.snapshot_id.snapshot}")
    assert source.plan(first.snapshot_id.snapshot).files == first.files
    source.unpin(f"accel-x-{first.snapshot_id.snapshot}")
    assert len(source.plan(second.snapshot_id.snapshot).files) == 3
    with pytest.raises(SnapshotGone, match="retained"):
        source.plan(first.snapshot_id.snapshot)
    (label,) = source.pinned_labels("accel-x-")
    source.unpin(label)
    assert database.files == []


def test_expired_pins_and_files_are_removed(tmp_path: Path) -> None:
    options = {"uri": "grpc://h:1", "table": "t", "extract_dir": str(tmp_path)}
    spec = SourceSpec(connector="engine", options=tuple(options.items()))
    source = DatabaseSource(Dataset(tenant=TenantId("acme"), name="t", source=spec))
    for dataset in ("acme.t", "acme.deleted", "others"):
        (tmp_path / dataset / "pins").mkdir(parents=True)
        for name in ("old", "new"):
            (tmp_path / dataset / f"{name}.parquet").touch()
            pin = tmp_path / dataset / "pins" / f"accel-x-{dataset.replace('.', '-')}-{name}"
            pin.write_text(f'{{"files": ["{name}.parquet"], "read_ns": 0}}')
            if name == "old" or dataset != "acme.t":
                os.utime(pin, (0, 0))
    for name in ("being-planned", "left"):
        (tmp_path / "acme.t" / f"{name}.parquet").touch()
    os.utime(tmp_path / "acme.t" / "left.parquet", (0, 0))
    source.renew_pins(["accel-x-acme-t-old"])
    left = sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*.parquet"))
    assert left == [
        "acme.t/being-planned.parquet",
        *(f"{name}.parquet" for name in ("acme.t/new", "acme.t/old", "others/new", "others/old")),
    ]
    assert not (tmp_path / "acme.deleted").exists()


@pytest.mark.parametrize("directory", ["", "/proc/nowhere"])
def test_extract_dir_is_required(directory: str) -> None:
    options = (("uri", "grpc://h:1"), ("table", "t"), ("extract_dir", directory))
    spec = SourceSpec(connector="engine", options=options)
    source = DatabaseSource(Dataset(tenant=TenantId("acme"), name="t", source=spec))
    with pytest.raises(ConfigError, match=r"acme\.t.*extract_dir"):
        source.plan(None)


def test_extract_crash_hides_traceback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    fault = (sys.executable, "-c", "raise ZeroDivisionError('/some/path')")
    monkeypatch.setattr("accel_dask.connectors.database.extract._COMMAND", fault)
    options = (("extract_dir", str(tmp_path)), ("table", "t"), ("uri", "grpc://h:1"))
    spec = SourceSpec(connector="engine", options=options)
    source = DatabaseSource(Dataset(tenant=TenantId("acme"), name="t", source=spec))
    with pytest.raises(LoadError, match=r"acme\.t.*code 1\. See the master's log\.$"):
        source.plan(None)
    assert "/some/path" in caplog.text


def test_postgres_version_detects_changes(worlds: Worlds, tmp_path: Path) -> None:
    site = Site(worlds.start("postgresql"), tmp_path)
    make_accounts(site.execute)
    site.execute("SELECT pg_stat_force_next_flush()")
    source = site.source(table="accounts", recheck_seconds="inf")
    before = source.current_version()
    site.execute("CREATE TABLE IF NOT EXISTS other (i int)", "INSERT INTO other VALUES (1)")
    assert source.current_version() == before
    site.execute("UPDATE accounts SET balance = 1 WHERE id = 1")
    changed = source.current_version()
    site.execute("ALTER TABLE accounts ADD COLUMN note text")
    altered = source.current_version()
    site.execute("CREATE TABLE newer () INHERITS (accounts)")
    inherited = source.current_version()
    site.execute("INSERT INTO newer VALUES (1, 0)")
    assert len({before, changed, altered, inherited, source.current_version()}) == 5
    site.execute("DROP TABLE newer")


def test_postgres_version_changes_with_the_catalog(worlds: Worlds, tmp_path: Path) -> None:
    site = Site(worlds.start("postgresql"), tmp_path)
    site.execute(
        "CREATE TYPE mood AS ENUM ('sad', 'glad')",
        "CREATE TABLE altered (id int, secret text, note char(9), m mood) PARTITION BY LIST (id)",
        "CREATE TABLE altered_1 (LIKE altered)",
        "CREATE TABLE allowed (id int)",
        "CREATE ROLE readers",
        "CREATE ROLE poller LOGIN IN ROLE readers",
        "GRANT SELECT ON altered TO readers",
    )
    source = site.source(table="altered", user="poller", recheck_seconds="inf")
    versions = [source.current_version()]
    for change in (
        "ALTER TABLE altered ATTACH PARTITION altered_1 FOR VALUES IN (1)",
        "ALTER TABLE altered DROP COLUMN secret",
        "ALTER TABLE altered RENAME note TO remark",
        "ALTER TABLE altered ALTER remark TYPE text",
        "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
        "ALTER TYPE mood ADD VALUE 'calm' BEFORE 'glad'",
        "TRUNCATE altered",
        "SELECT pg_stat_reset()",
        "REVOKE readers FROM poller",
        "ALTER TABLE altered ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY listed ON altered USING (id IN (SELECT id FROM allowed))",
        "INSERT INTO allowed VALUES (1)",
        "ALTER TABLE altered DISABLE ROW LEVEL SECURITY",
        "ALTER ROLE poller SET track_counts = off",
        "SET track_counts = off; INSERT INTO altered VALUES (1)",
    ):
        site.execute(*change.split("; "))
        versions.append(source.current_version())
        assert versions[-1] != versions[-2], change


def test_unreported_changes_are_found_by_reading_again(worlds: Worlds, tmp_path: Path) -> None:
    site = Site(worlds.start("postgresql"), tmp_path)
    site.execute("CREATE TABLE uncounted (id int)")
    source = site.source(table="uncounted", recheck_seconds="0.2")
    version, first = source.current_version(), source.plan(None).snapshot_id
    wait_until(lambda: source.current_version() != version)
    assert source.plan(None).snapshot_id == first
    version = source.current_version()
    site.execute("SET track_counts = off", "INSERT INTO uncounted VALUES (1)")
    wait_until(lambda: source.current_version() != version)
    assert source.plan(None).snapshot_id != first


def test_defaults_of_a_postgres_role_change_no_result(worlds: Worlds, tmp_path: Path) -> None:
    site = Site(worlds.start("postgresql"), tmp_path)
    defaults = (
        "DateStyle = 'German'", "IntervalStyle = 'iso_8601'", "bytea_output = 'escape'",
        "extra_float_digits = -5", "transform_null_equals = on", "array_nulls = off",
        "TimeZone = 'Asia/Tokyo'", "search_path = shadow, pg_catalog",
    )  # fmt: skip
    site.execute(
        "CREATE ROLE unusual LOGIN SUPERUSER",
        "CREATE SCHEMA shadow",
        "CREATE FUNCTION shadow.lower(text) RETURNS text RETURN 'shadowed'",
        "CREATE TABLE shadow.on_path AS SELECT 'A' AS a",
        *(f"ALTER ROLE unusual SET {default}" for default in defaults),
    )
    query = (
        "SELECT concat_ws('|', timestamptz '2020-01-02 00:00+00', interval '1 day', 'a'::bytea, "
        "1 / 3::float8, a = NULL, ('{NULL}'::text[])[1], lower(a)) AS v FROM on_path"
    )
    assert rows_of(site.source(query=query, user="unusual").plan(None)) == [
        ("2020-01-02 00:00:00+00|1 day|\\x61|0.3333333333333333|a",)
    ]


def test_global_settings_of_mariadb_change_no_result(
    worlds: Worlds, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_this_process(monkeypatch)
    site = Site(worlds.start("mariadb"), tmp_path)
    settings = {
        "sql_select_limit": 1000, "max_join_size": 10, "group_concat_max_len": 4,
        "div_precision_increment": 0, "lc_time_names": "'de_DE'", "default_week_format": 3,
        "max_recursive_iterations": 2,
    }  # fmt: skip
    query = (
        "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r WHERE n < 5) "
        "SELECT concat_ws('|', 1 / 3, monthname('2021-01-01'), week('2021-01-01'), "
        "(SELECT group_concat(n) FROM r)) AS v FROM seq_1_to_2500"
    )
    site.execute(*(f"SET GLOBAL {name} = {value}" for name, value in settings.items()))
    try:
        rows = rows_of(site.source(query=query).plan(None))
        assert rows == [("0.3333|January|0|1,2,3,4,5",)] * 2500
        monkeypatch.setattr("accel_dask.connectors.olap.mysql._SESSION", {"mariadb": ()})
        site.execute("SET GLOBAL max_join_size = DEFAULT")
        with pytest.raises(SourceUnavailable, match=r"2,500.*1,000"):
            site.source(table="seq_1_to_2500", dialect="mariadb").plan(None)
    finally:
        site.execute(*(f"SET GLOBAL {name} = DEFAULT" for name in settings))
    with pytest.raises(SourceUnavailable, match="max_allowed_packet"):
        site.source(query="SELECT repeat('x', seq * 1e8) FROM seq_1_to_2", dialect="mariadb").plan(
            None
        )


def test_foreign_tables_are_read_at_each_poll(worlds: Worlds, tmp_path: Path) -> None:
    site = Site(worlds.start("postgresql"), tmp_path)
    site.execute(
        "CREATE FOREIGN DATA WRAPPER far",
        "CREATE SERVER there FOREIGN DATA WRAPPER far",
        "CREATE FOREIGN TABLE elsewhere (id int) SERVER there",
    )
    source = site.source(table="elsewhere")
    try:
        assert source.current_version() != source.current_version()
    finally:
        site.execute("DROP FOREIGN DATA WRAPPER far CASCADE")


def test_extract_runs_in_child_process(worlds: Worlds, tmp_path: Path) -> None:
    """It also removes the leftovers of a killed process, but no other files."""
    site = Site(worlds.start("postgresql"), tmp_path)
    make_accounts(site.execute)
    others, left = (tmp_path / "acme.t" / name for name in ("incoming-mail", f"{INCOMING}1-x"))
    for directory in (others, left):
        directory.mkdir(parents=True)
        os.utime(directory, (0, 0))
    assert rows_of(site.source(table="accounts").plan(None), "count(*)") == [(ACCOUNTS,)]
    assert others.exists()
    assert not left.exists()


def test_canceled_extract_stops_on_server(worlds: Worlds, tmp_path: Path) -> None:
    site = Site(worlds.start("postgresql"), tmp_path)

    def runs() -> bool:
        with site.world.server.connect() as connection, connection.cursor() as cursor:
            cursor.execute(
                "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'COPY%max(pg_sleep%' "
                "AND state = 'active' AND pid <> pg_backend_pid()"
            )
            return bool(cursor.fetchone() != (0,))

    source = site.source(query="SELECT max(pg_sleep(0.001)::text) FROM generate_series(1, 20000)")
    source.set_monitor(PlanMonitor(is_wanted=lambda: not runs()))
    with pytest.raises(SourceUnavailable, match="canceled"):
        source.plan(None)
    assert site.files == []
    wait_until(lambda: not runs(), 10)


def test_one_more_row_changes_one_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.connectors.database.write_files._FILE_BYTES", 30_000)
    numbers = [number for number in range(60_000) if number != 7_777]

    def write(name: str, values: list[int]) -> set[str]:
        (tmp_path / name).mkdir()
        table = pa.table({"id": values, "text": [f"row {value}" for value in values]})
        return set(
            write_files(table.schema, table.to_batches(1000), Order("", ()), tmp_path / name)
        )

    before = write("before", numbers)
    random.Random(5).shuffle(numbers)
    assert write("shuffled", numbers) == before
    after = write("after", [*numbers, 7_777])
    assert len(before) > 10
    assert len(after - before) <= 2


def test_rows_in_place_keep_their_order_and_their_other_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accel_dask.connectors.database.write_files._FILE_BYTES", 30_000)
    numbers = list(range(60_000, 0, -1))

    def write(name: str, values: list[int], batch_rows: int) -> set[str]:
        (directory := tmp_path / name).mkdir()
        table = pa.table({"id": values, "text": [f"row {value}" for value in values]})
        order = Order("", (), keeps_rows_in_place=True)
        files = write_files(table.schema, table.to_batches(batch_rows), order, directory)
        assert pa.concat_tables(pq.read_table(directory / file) for file in files) == table
        return set(files)

    before = write("before", numbers, 1000)
    after = write("after", [*numbers[:7_777], -1, *numbers[7_777:]], 777)
    assert len(before) > 10
    assert len(after - before) <= 2


def test_identical_files_are_all_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.connectors.database.write_files._FILE_BYTES", 1000)
    table = pa.table({"id": [3] * 10_000})
    files = write_files(table.schema, table.to_batches(), Order("", ()), tmp_path)
    assert len(files) > 1
    assert len(set(files)) == len(files)


class Cursor:
    """A cursor that reports partitions as the StarRocks documentation describes."""

    description = (("PartitionId",), ("PartitionName",), ("VisibleVersion",), ("State",))

    def __init__(self, *versions: int) -> None:
        self._versions = versions

    def execute(self, sql: str) -> None:
        assert sql == "SHOW PARTITIONS FROM `shop`.`orders`"

    def fetchall(self) -> list[tuple[Any, ...]]:
        return [(n, f"p{n}", version, "NORMAL") for n, version in enumerate(self._versions)]


def test_partition_versions_detect_changes() -> None:
    first = partition_versions(Cursor(2, 7), "shop.orders")
    assert partition_versions(Cursor(2, 7), "shop.orders") == first
    assert partition_versions(Cursor(2, 8), "shop.orders") != first
    assert partition_versions(Cursor(2, 7, 1), "shop.orders") != first

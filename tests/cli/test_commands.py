"""Commands run against an in-memory metastore: their changes, errors and output."""

from __future__ import annotations

import csv
import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from datetime import date
from decimal import Decimal
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import typer
from click.testing import Result
from gateway_world import World as GatewayWorld
from gateway_world import flights
from memory_store import MemoryStore
from simulated_world import World, change_quota, make_dataset
from typer.testing import CliRunner

from accel_dask import admin
from accel_dask.cli import connection, terminal
from accel_dask.cli import tenants as cli_tenants
from accel_dask.cli.dataset import holds, publishing
from accel_dask.cli.local_tokens import (
    credentials,
    forget_tokens,
    read_given_token,
    read_tokens,
    save_token,
)
from accel_dask.cli.main import app
from accel_dask.cli.query_output import first_rows
from accel_dask.client import connect
from accel_dask.client.connection_file import Current
from accel_dask.config import Settings
from accel_dask.connectors import describe
from accel_dask.connectors.base import SnapshotInfo
from accel_dask.connectors.registry import open_source
from accel_dask.errors import (
    AccelError,
    ConfigError,
    ExecutorUnavailable,
    InvalidQuery,
    RowLimit,
    SchemaUnsupported,
)
from accel_dask.local.current import write_current
from accel_dask.metastore.keys import AUDIT_EVENTS
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.access.roles import Grant, Role
from accel_dask.model.audit import AdminEvent
from accel_dask.model.codec import decode
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Hold, Rollup, SourceSpec
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.ids import DatasetId, GatewayId, Revision, TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.serving.ticket import Ticket
from accel_dask.model.tenant import MIB, Quota, User
from accel_dask.scheduler_plugin.epochs.holds import without_failed_hold
from accel_dask.system.process_start import start_ticks

ORDERS = DatasetId(TenantId("acme"), "orders")
ENGINE = FallbackSpec(
    engine="flightsql",
    policy=FallbackPolicy.ON_MISS,
    options=(("dialect", "spark"), ("uri", "grpc://127.0.0.1:1")),
)
FULL = Dataset(
    tenant=TenantId("acme"),
    name="orders",
    source=SourceSpec(connector="parquet", options=(("path", "/data/orders"),)),
    row_filter="region = 'EU'",
    rollups=(Rollup(name="daily", dimensions=("day",), measures=("count(*)",)),),
    cold=ColdPolicy.ALLOW,
    fallback=ENGINE,
    hold=Hold(snapshot="7", since_ns=1),
)

Run = Callable[..., Result]


@pytest.fixture
def store() -> Iterator[MemoryStore]:
    with MemoryStore() as opened:
        admin.create_tenant(opened, "acme")
        yield opened


@pytest.fixture
def run(store: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr(connection, "cluster_settings", lambda _: Settings())
    monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(store))
    monkeypatch.setenv("ACCEL_CONFIG", "elsewhere.toml")
    monkeypatch.setenv("COLUMNS", "250")
    monkeypatch.setattr(terminal.console, "_width", None)  # Cached at import under pytest-xdist.
    return lambda *command: CliRunner().invoke(app, command)


def declared(store: MemoryStore) -> Dataset:
    (dataset,) = read_view(store).records(Dataset)
    return dataset


def error_message(result: Result) -> str:
    """Return the message of the error that a command raised."""
    assert isinstance(result.exception, AccelError), result.output
    return str(result.exception)


# Existing objects are replaced only on request


def test_set_changes_only_the_named_settings(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    change = ("dataset", "set", "acme.orders", "--no-check")
    done = run(*change, "poll=60", "replicas=2", "option.hive=true")
    assert done.exit_code == 0, done.output
    source = SourceSpec(connector="parquet", options=(("hive", "true"), ("path", "/data/orders")))
    assert declared(store) == replace(FULL, poll_seconds=60, replicas=2, source=source)
    assert "poll: 0 -> 60\n" in done.output
    assert "option.hive: none -> true\n" in done.output
    output = run(*change, "option.path=data").output
    assert f"option.path: /data/orders -> {Path.cwd()}/data\n" in output
    run(*change, "option.path=/data/orders")
    assert "accel-dask publish acme.orders" in done.output
    assert run(*change, "row_filter=", "option.hive=").exit_code == 0
    assert declared(store) == replace(FULL, poll_seconds=60, replicas=2, row_filter=None)
    assert run("dataset", "set", "acme.orders", "poll=5m").output == "poll: 60 -> 300\n"


def test_checks_are_validated_against_the_source(
    run: Run, store: MemoryStore, tmp_path: Path
) -> None:
    pq.write_table(pa.table({"id": [1], "amount": [2.5]}), tmp_path / "a.parquet")
    checks = ("unique(id, amount)", "sum(amount) > previous(sum(amount)) / 2", "count(*) > 0")
    create = ("dataset", "create", "acme.orders", "--parquet", str(tmp_path))
    assert run(*create, "--check", checks[0], "--check", checks[1]).exit_code == 0
    change = ("dataset", "set", "acme.orders")
    assert run(*change, "default_checks=off", "--check", checks[2]).exit_code == 0
    for wrong, shown in (
        ("count(amountt) > 0", "amountt"),
        ("count(*) > previous(count(amountt))", "amountt"),
        ("unique(di)", "di"),
        ("count(*)", "BIGINT"),
        ("amount > 0", "bool_and"),
    ):
        error = run(*change, "--check", wrong).exception
        assert isinstance(error, ConfigError | SchemaUnsupported)
        assert wrong in str(error)
        assert shown in str(error).replace(wrong, "", 1)
    assert (declared(store).checks, declared(store).has_default_checks) == (checks, False)
    assert run(*change, "checks=").exit_code == 0
    assert declared(store).checks == ()


def test_a_check_on_a_permissions_table_prints_a_warning(run: Run, store: MemoryStore) -> None:
    world = World().begin()
    for name in ("orders", "allowed"):
        world.declare(dataset := make_dataset(name=name))
        world.publish(dataset, [name])
        world.settle()
    policy = Grant(table="orders", where="day IN (SELECT day FROM allowed)")
    world.write(Role(tenant=ORDERS.tenant, name="r", grants=(policy,)))
    for entry in world.view.entries.values():
        put_record(store, entry.record)
    for name in ("orders", "allowed"):
        done = run("dataset", "set", f"acme.{name}", "--no-check", "--check", "count(*) > 0")
        assert (done.exit_code, "warning" in done.output) == (0, name == "allowed")


def test_a_forced_publish_is_audited(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    assert run("publish", "acme.orders", "--force", "--no-wait").exit_code == 0
    event = decode(store.read(AUDIT_EVENTS).items[-1].value, AdminEvent)
    assert event.changes[0].fields["force"] == (None, True)


def test_distribution_key_implies_spread(run: Run, store: MemoryStore) -> None:
    create = ("dataset", "create", "acme.orders", "--parquet", "/data", "--no-check")
    change = ("dataset", "set", "acme.orders", "--no-check")
    assert "together" in error_message(run(*create, "--distribute-by", "k", "--spread", "together"))
    assert run(*create, "--spread", "everywhere").exit_code == 0
    assert run(*change, "distribute_by=k", "buckets=8").exit_code == 0
    keyed = declared(store)
    assert (keyed.distribute_by, keyed.buckets, keyed.spread) == ("k", 8, "spread")
    for setting in ("spread=together", "spread=everywhere", "cold=allow"):
        assert setting in error_message(run(*change, setting))
    assert run(*change, "distribute_by=").exit_code == 0
    assert declared(store) == replace(keyed, distribute_by="", buckets=None)
    assert run(*create, "--replace", "--distribute-by", "k", "--buckets", "8").exit_code == 0
    assert declared(store) == keyed


def test_set_omits_publish_hint_for_immediate_settings(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    assert run("dataset", "set", "acme.orders", "poll=60").output == "poll: 0 -> 60\n"
    assert run("dataset", "set", "acme.orders", "poll=60").output == "No settings changed.\n"


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("pol=60", r"'pol'.*'poll'"),
        ("poll=often", "poll: 'often'"),
        ("spread=[red]", r"spread must be together or spread or everywhere, not '\[red\]'"),
        ("fallback=x", "accel-dask dataset fallback"),
        ("replicas=0", "replicas.* 1"),
        ("poll", "KEY=VALUE"),
        ("buckets=8", "buckets.*distribute_by"),
        ("buckets=257", "buckets.*256.*257"),
    ],
)
def test_set_rejects_invalid_setting(
    run: Run, store: MemoryStore, change: str, message: str
) -> None:
    admin.create_dataset(store, FULL)
    with pytest.raises(ConfigError, match=message):
        raise run("dataset", "set", "acme.orders", change).exception or AssertionError
    assert declared(store) == FULL


def test_recreating_dataset_requires_replace(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    again = ("dataset", "create", "acme.orders", "--parquet", "/data/new", "--no-check")
    message = error_message(run(*again))
    assert "--replace" in message
    assert "accel-dask dataset set acme.orders" in message
    assert "row_filter: region = 'EU' -> none" in message
    assert "rollups: daily: day; count(*) -> none" in message
    assert declared(store) == FULL
    done = run(*again, "--replace")
    assert done.exit_code == 0, done.output
    assert "  option.path: /data/orders -> /data/new\n" in done.output
    found = declared(store)
    assert (found.row_filter, found.cold) == (None, ColdPolicy.REFUSE)
    assert (found.fallback, found.hold) == (FULL.fallback, FULL.hold), (
        "separate commands change these"
    )


def test_recreating_tenant_requires_replace(run: Run, store: MemoryStore) -> None:
    admin.change_quota(store, "acme", cpu_weight=300, concurrency=9)
    message = error_message(run("tenant", "create", "acme", "--memory-mib", "2048"))
    assert "cpu_weight 300 -> 100" in message
    assert "accel-dask tenant quota acme FIELD=NUMBER" in message
    before = read_view(store).tenant(TenantId("acme"))
    assert before is not None
    assert (before.quota.cpu_weight, before.quota.concurrency) == (300, 9)
    done = run("tenant", "create", "acme", "--memory-mib", "2048", "--replace")
    assert done.exit_code == 0, done.output
    assert "concurrency: 9 -> 4" in done.output
    after = read_view(store).tenant(TenantId("acme"))
    assert after is not None
    assert after.quota.memory_bytes_per_host == 2048 * MIB


def test_user_delete_keeps_tenant(run: Run, store: MemoryStore) -> None:
    assert run("user", "create", "ann", "--role", "admin").exit_code == 0
    done = run("user", "delete", "ann", "--yes")
    assert done.output == "Deleted user ann from tenant acme.\n"
    view = read_view(store)
    assert not list(view.records(User))
    assert view.tenant(TenantId("acme")) is not None
    assert "ann" in error_message(run("user", "delete", "ann", "--yes"))


def test_rollup_rejects_unknown_column(run: Run, store: MemoryStore, tmp_path: Path) -> None:
    pq.write_table(pa.table({"day": [1], "region": ["EU"]}), tmp_path / "a.parquet")
    run("dataset", "create", "acme.orders", "--parquet", str(tmp_path))
    message = error_message(run("dataset", "rollup", "acme.orders", "daily: dya; count(*)"))
    assert "dya" in message
    assert "--no-check" in message
    assert declared(store).rollups == ()
    done = run("dataset", "rollup", "acme.orders", "daily: day; count(*)")
    assert done.exit_code == 0, done.output
    assert [rollup.name for rollup in declared(store).rollups] == ["daily"]
    assert run("dataset", "rollup", "acme.orders", "--drop", "daily").exit_code == 0
    assert declared(store).rollups == ()


class ListingTransport:
    """A fake transport with one table."""

    def __init__(self, *_: object, **__: object) -> None: ...

    def names(self) -> list[str]:
        return sorted(self.tables())

    def tables(self) -> dict[str, pa.Schema]:
        at = pa.field("at", pa.timestamp("us", "UTC"))
        return {
            "orders": pa.schema([at.with_metadata({"accel:zone": "Europe/Berlin"})]),
            "or ders": pa.schema([at]),
        }

    def query(self, sql: str, **_: object) -> object:
        engine = duckdb.connect()
        for name in self.tables():
            engine.execute(f'CREATE TABLE "{name}" (day DATE, "at" TIMESTAMPTZ)')
        return SimpleNamespace(batches=pa.table(engine.sql(sql)).to_batches)

    def close(self) -> None: ...


@pytest.mark.parametrize(
    ("sql", "answer"),
    [
        ("SHOW TABLES;", "orders"),
        ("show all tables", "orders"),
        ("DESCRIBE orders", "DATE"),
        ("DESCRIBE Orders", "TIME ZONE (Europe/Berlin)"),
        ("desc TABLE orders ;", "DATE"),
        ('describe "or ders"', "TIME ZONE │"),
        ('describe "ORDERS"', "TIME ZONE (Europe/Berlin)"),
        ("show columns from orders", "DATE"),
        ("describe SELECT 1 AS day;", "INTEGER"),
    ],
)
def test_query_supports_show_tables_and_describe(
    run: Run, monkeypatch: pytest.MonkeyPatch, sql: str, answer: str
) -> None:
    monkeypatch.setattr("accel_dask.client.transport.FlightTransport", ListingTransport)
    login = ("--user", "acme", "--token", "hers", "--gateway", "grpc://127.0.0.1:1")
    done = run("query", sql, *login)
    assert done.exit_code == 0, done.output
    assert answer in done.output


@pytest.mark.parametrize(
    ("sql", "asked"),
    [
        ("SELECT * FROM orders", "SELECT * FROM orders\nLIMIT 51"),
        ("SELECT x FROM t; -- the end", "SELECT x FROM t\nLIMIT 51"),
        ("FROM t -- 'all of it", "FROM t\nLIMIT 51"),
        ("SELECT ';', \"limit\" FROM t /* limit */;;", "SELECT ';', \"limit\" FROM t\nLIMIT 51"),
        ("FROM (FROM t LIMIT 9) ORDER BY x", "FROM (FROM t LIMIT 9) ORDER BY x\nLIMIT 51"),
        ("SELECT * FROM t limit 1000", None),
        ("SELECT * FROM t FETCH FIRST 5 ROWS ONLY", None),
        ("SELECT x FROM t; SELECT 2", None),
        ("SELECT 1", None),
        (" -- nothing", None),
    ],
)
def test_first_rows_adds_limit(sql: str, asked: str | None) -> None:
    assert first_rows(sql, 51) == asked


class ResultTransport(ListingTransport):
    """A fake transport that rejects any statement with an added LIMIT."""

    def __init__(self, *_: object, **__: object) -> None:
        self.schema = pa.schema({"n": pa.int64(), "l": pa.list_(pa.int64())})

    def query(self, sql: str, **_: object) -> ResultTransport:
        if "LIMIT" in sql:
            raise InvalidQuery("that is not SQL")
        return self

    def batches(self) -> Iterator[pa.RecordBatch]:
        for number in range(3):
            row = {"n": number, "l": list(range(1000 * number)) or None}
            yield pa.RecordBatch.from_pylist([row], self.schema)

    def receipt(self) -> dict[str, object]:
        return {}


class UnknownColumnTransport(ListingTransport):
    """A fake transport that reports `paid up` as an unknown column."""

    def query(self, *_: object, **__: object) -> NoReturn:
        raise InvalidQuery('Referenced column "paid up" not found in FROM clause!')


def test_query_explains_quoting_mistakes(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.client.transport.FlightTransport", UnknownColumnTransport)
    login = ("--user", "acme", "--token", "hers", "--gateway", "grpc://h:1")
    assert "'paid up'" in error_message(run("query", 'FROM t WHERE a = "paid up"', *login))
    assert "'paid up'" not in error_message(run("query", "SELECT paid up FROM t", *login))
    assert "query 'SELECT ...'" in error_message(
        run("query", "SELECT", "count", "FROM", "t", *login)
    )


def test_long_values_are_truncated_except_in_csv(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.client.transport.FlightTransport", ResultTransport)
    command = ("query", "FROM t", "--user", "acme", "--token", "hers", "--gateway", "grpc://h:1")
    shown = run(*command, "--limit", "2").output
    assert "... (4,890 characters)" in shown
    assert "first 2 of 3 rows" in shown
    assert "500 characters" in shown
    assert "500 characters" not in run(*command, "--limit", "1").output
    rows = list(csv.DictReader(run(*command, "--csv").output.splitlines()[:4]))
    assert [json.loads(row["l"] or "0") for row in rows] == [
        0,
        list(range(1000)),
        list(range(2000)),
    ]


class WideTransport(ResultTransport):
    """A fake transport whose result has many columns."""

    def __init__(self, *_: object, **__: object) -> None:
        self.schema = pa.schema({f"column_{number}": pa.int64() for number in range(16)})

    def batches(self) -> Iterator[pa.RecordBatch]:
        row = dict.fromkeys(self.schema.names[1:], 7)
        yield pa.RecordBatch.from_pylist([row], self.schema)


def test_wide_rows_print_one_value_per_line(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.client.transport.FlightTransport", WideTransport)
    command = ("query", "FROM t", "--user", "acme", "--token", "hers", "--gateway", "grpc://h:1")
    assert "│ column_0 │ column_1 │" in run(*command).output.replace("┃", "│")
    monkeypatch.setenv("COLUMNS", "80")
    lines = run(*command).output.splitlines()
    assert lines[:2] == ["column_0   NULL", "column_1   7"]
    assert lines[15] == "column_15  7"


class NestedTransport(ResultTransport):
    """A fake transport whose result has a struct and a map."""

    def __init__(self, *_: object, **__: object) -> None:
        kinds = {"at": pa.date32(), "price": pa.decimal128(5, 2), "note": pa.string()}
        self.schema = pa.schema(
            {"s": pa.struct(kinds), "m": pa.map_(pa.list_(pa.int64()), pa.string())}
        )

    def batches(self) -> Iterator[pa.RecordBatch]:
        struct = {"at": date(2024, 1, 2), "price": Decimal("12.50"), "note": None}
        yield pa.RecordBatch.from_pylist([{"s": struct, "m": [([1], "ä")]}], self.schema)


def test_structs_lists_and_maps_are_shown_as_json(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accel_dask.client.transport.FlightTransport", NestedTransport)
    command = ("query", "FROM t", "--user", "acme", "--token", "hers", "--gateway", "grpc://h:1")
    struct, mapped = '{"at": "2024-01-02", "price": 12.5, "note": null}', '{"[1]": "ä"}'
    shown = run(*command).output
    assert struct in shown
    assert mapped in shown
    (row,) = csv.DictReader(run(*command, "--csv").output.splitlines()[:2])
    assert row == {"s": struct, "m": mapped}


def test_query_limit_can_equal_max_result_rows(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    world = GatewayWorld()
    try:
        world.start()
        token = world.tenant("acme", Quota(max_result_rows=7))
        world.serve("acme", {"flights": (1, [flights(1, 10)])})
        executor = world.executors[0]

        def keep_limit(ticket: Ticket) -> None:
            rows = executor.database.execute(f"SELECT count(*) FROM ({ticket.sql})").fetchone()
            if rows is not None and rows[0] > ticket.max_result_rows:
                raise RowLimit(f"more than {ticket.max_result_rows} rows (max_result_rows)")

        executor.before = keep_limit
        command = ("query", "FROM flights", "--user", "acme", "--token", token)
        where = ("--gateway", world.url)
        done = run(*command, *where, "--limit", "7")
        assert done.exit_code == 0, done.output
        assert done.output.count("│ C") == 7
        assert "more than 7 rows (max_result_rows)" in done.output
        assert "--limit" in run(*command, *where, "--limit", "6").output
        assert "max_result_rows" in error_message(run(*command, *where, "--limit", "8"))
    finally:
        world.close()


@pytest.mark.parametrize(
    ("memory", "executor"), [("64MiB", 32), ("512MiB", 256), ("1GiB", 384), ("4GiB", 384)]
)
def test_executor_memory_defaults_from_memory(
    run: Run, store: MemoryStore, memory: str, executor: int
) -> None:
    assert run("tenant", "create", "globex", "--memory", memory).exit_code == 0
    found = read_view(store).tenant(TenantId("globex"))
    assert found is not None
    assert found.quota.executor_memory_bytes == executor * MIB
    message = error_message(run("tenant", "quota", "globex", "memory_bytes_per_host=16MiB"))
    assert "memory_bytes_per_host (16.0 MiB)" in message


def test_quota_below_usage_is_accepted_with_warning(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World().begin(hosts=1, memory_bytes_per_host=385 * MIB)
    flights = make_dataset()
    world.declare(flights)
    world.publish(flights, ["a"])
    world.settle()
    change_quota(world, memory_bytes_per_host=384 * MIB + 1)
    monkeypatch.setattr(cli_tenants, "read_view", lambda _: world.view)
    done = run("tenant", "quota", "acme", "memory_bytes_per_host=385MiB")
    assert done.exit_code == 0
    assert "1.0 MiB of shards on host host-1, above its limit of 0.0 MiB" in done.output


def test_sizes_accept_units(run: Run, store: MemoryStore) -> None:
    created = run("tenant", "create", "globex", "--memory", "2GiB", "--executor-mib", "512")
    assert created.exit_code == 0, created.output
    done = run("tenant", "quota", "globex", "max_result_bytes=1.5GB", "max_scan_bytes=1024")
    assert "2,147,483,648 (2.00 GiB)" in done.output
    found = read_view(store).tenant(TenantId("globex"))
    assert found is not None
    assert found.quota.executor_memory_bytes == 512 * MIB
    assert (found.quota.max_result_bytes, found.quota.max_scan_bytes) == (1_500_000_000, 1024)
    for text in ("2 apples", "-1", "GiB", "1e9"):
        message = error_message(run("tenant", "quota", "globex", f"max_scan_bytes={text}"))
        assert f"max_scan_bytes: {text!r}" in message
    admin.create_dataset(store, FULL)
    run("dataset", "set", "acme.orders", "shard_target_bytes=64MiB", "--no-check")
    assert declared(store).shard_target_bytes == 64 * MIB


def test_user_create_never_replaces_token(run: Run, store: MemoryStore) -> None:
    done = run("user", "create", "ann", "--role", "admin")
    assert done.output.startswith("Created user ann in tenant acme with role admin "), done.output
    before = list(read_view(store).records(User))
    assert "accel-dask user rotate-token ann" in error_message(
        run("user", "create", "ann", "--role", "admin")
    )
    assert list(read_view(store).records(User)) == before
    admin.create_tenant(store, "globex")
    assert "acme, globex" in error_message(run("user", "create", "bob", "--role", "admin"))


def test_fallback_keeps_omitted_options(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    change = ("dataset", "fallback", "acme.orders")
    assert run(*change, "--policy", "always").exit_code == 0
    assert declared(store).fallback == replace(ENGINE, policy=FallbackPolicy.ALWAYS)
    done = run(*change, "--option", "table=sales.orders", "--option", "dialect=")
    assert done.exit_code == 0, done.output
    options = (("table", "sales.orders"), ("uri", "grpc://127.0.0.1:1"))
    assert declared(store).fallback == replace(
        ENGINE, policy=FallbackPolicy.ALWAYS, options=options
    )
    assert run(*change, "--off").exit_code == 0
    assert declared(store).fallback is None
    assert "--engine" in error_message(run(*change, "--policy", "always"))


# Declarations are validated against the source


def test_dataset_create_describes_source(run: Run, store: MemoryStore, tmp_path: Path) -> None:
    pq.write_table(pa.table({"day": [1, 2, 3], "[red]": ["a", "b", "c"]}), tmp_path / "a.parquet")
    done = run("dataset", "create", "acme.orders", "--parquet", str(tmp_path))
    assert done.exit_code == 0, done.output
    assert "[red]" in done.output
    assert "3 rows in 1 file, " in done.output
    assert declared(store).source.option("path") == str(tmp_path)


def test_a_delta_lake_table_is_declared_by_its_directory(
    run: Run, store: MemoryStore, tmp_path: Path
) -> None:
    from deltalake import write_deltalake  # Imported lazily because it is optional.

    write_deltalake(tmp_path, pa.table({"day": [1, 2, 3]}))
    done = run("dataset", "create", "acme.orders", "--delta", str(tmp_path))
    assert "3 rows in 1 file, " in done.output
    assert declared(store).source.connector == "delta"
    assert "--parquet, --delta" in error_message(
        run("dataset", "create", "acme.more", "--delta", "/a", "--parquet", "/b")
    )


def test_password_in_database_url_is_rejected(run: Run) -> None:
    address = "postgresql://reader:not-told@db/shop"
    for command in (("dataset", "create", "acme.orders"), ("source", "test")):
        message = error_message(run(*command, "--engine", address, "--table", "orders"))
        assert "--option password_env=ACCEL_SOURCE_" in message
        assert "not-told" not in message


def test_tables_below_a_directory_are_listed_and_declared_by_name(
    run: Run, store: MemoryStore, tmp_path: Path
) -> None:
    for name in ("sales/day=1", "trips", "broken"):
        (tmp_path / name).mkdir(parents=True)
        pq.write_table(pa.table({"n": [1]}), tmp_path / name / "a.parquet")
    (tmp_path / "broken" / "a.parquet").write_text("No Parquet")
    look = ("dataset", "discover", "acme", "--below", str(tmp_path))
    assert "--declare NAME" in run(*look).output
    assert not list(read_view(store).records(Dataset))
    output = run(*look, "--declare", "trips", "--declare", "broken").output
    assert "accel-dask publish acme.trips" in output
    assert "Skipped broken" in output
    output = run(*look, "--all").output
    assert "acme.trips already exists" in output
    assert "accel-dask publish acme.sales" in output


def test_unreadable_source_requires_no_check(run: Run, store: MemoryStore, tmp_path: Path) -> None:
    create = ("dataset", "create", "acme.orders", "--parquet", str(tmp_path / "nowhere"))
    message = error_message(run(*create))
    assert "nowhere" in message
    assert "--no-check" in message
    assert not list(read_view(store).records(Dataset))
    assert run(*create, "--no-check").exit_code == 0
    assert declared(store).name == "orders"


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("row_filter=regoin = 'EU'", "row_filter.*regoin"),
        ("sort_by=days", "sort_by names 'days'"),
        ("columns=day,nothing", "nothing"),
    ],
)
def test_set_rejects_unknown_columns(
    run: Run, store: MemoryStore, tmp_path: Path, change: str, message: str
) -> None:
    pq.write_table(pa.table({"day": [1], "region": ["EU"]}), tmp_path / "a.parquet")
    source = ("--parquet", str(tmp_path), "--row-filter", "region = 'EU'", "--sort-by", "day")
    done = run("dataset", "create", "acme.orders", *source)
    assert done.exit_code == 0, done.output
    before = declared(store)
    with pytest.raises(SchemaUnsupported, match=message):
        raise run("dataset", "set", "acme.orders", change).exception or AssertionError
    assert declared(store) == before
    assert run("dataset", "set", "acme.orders", change, "--no-check").exit_code == 0


def test_a_dataset_may_follow_a_branch_of_its_table(run: Run, store: MemoryStore) -> None:
    where = ("--table", "sales.orders", "--catalog-uri", "sqlite:////data/catalog.db")
    done = run("dataset", "create", "acme.orders", *where, "--ref", "dev", "--no-check")
    assert done.exit_code == 0, done.output
    assert declared(store).source.option("ref") == "dev"


def test_declaration_is_validated_before_source(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.connectors.describe.describe_source", lambda _: 1 / 0)
    message = error_message(run("dataset", "create", "nobody.orders", "--parquet", "/data"))
    assert "accel-dask tenant create nobody" in message


# Holds


def test_publishing_a_snapshot_holds_dataset(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, replace(FULL, hold=None))
    assert run("publish", "acme.orders", "--snapshot", "5", "--no-wait").exit_code == 0
    hold = declared(store).hold
    assert hold is not None
    assert hold.snapshot == "5"
    request = read_view(store).publish_request(ORDERS)
    assert request is not None
    assert request.snapshot is None, "the hold selects the snapshot"
    output = run("publish", "acme.orders", "--no-wait").output
    assert "held at snapshot 5" in output
    assert "accel-dask dataset release acme.orders" in output


def test_publish_prints_notices(
    run: Run, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, flights = World().begin(hosts=1), make_dataset(name="orders")
    world.declare(flights)
    world.publish(flights, ["a"])
    world.settle()
    serving = world.view.serving_epoch(ORDERS)
    assert serving is not None
    epoch = replace(serving, notices=("column 'l' is left out", "known"))
    published = admin.Published(epoch=epoch, is_new=True)
    monkeypatch.setattr(publishing, "_wait_with_progress", lambda *_: published)
    admin.create_dataset(store, FULL)
    assert "notice: column 'l' is left out\nnotice: known\n" in run("publish", "acme.orders").output


def test_progress_without_terminal_is_throttled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    output, now = StringIO(), [0.0]
    monkeypatch.setattr(publishing, "console", terminal.PlainConsole(file=output))
    progress = publishing.Progress(terminal.console.status(""), lambda: now[0])
    for now[0], sentence in enumerate(["planned", "planned", "planned", "1 of 8", "2 of 8"] * 2):
        progress.show(sentence)
    assert output.getvalue().splitlines() == ["1 of 8", "planned", "2 of 8"]


def test_set_member_rejects_snapshot_option(run: Run, store: MemoryStore) -> None:
    for name in ("orders", "lines"):
        admin.create_dataset(store, replace(FULL, name=name, hold=None, epoch_set="sales"))
    message = error_message(
        run("publish", "acme.orders", "--snapshot", "5", "--no-wait", "--no-check")
    )
    assert "acme.lines, acme.orders" in message
    assert admin.find_dataset(read_view(store), ORDERS).hold is None


def test_failed_rollback_restores_previous_hold(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    assert (
        run("publish", "acme.orders", "--snapshot", "5", "--no-wait", "--no-check").exit_code == 0
    )
    (released,), output = without_failed_hold(read_view(store), ORDERS, "5")
    assert released == FULL
    assert "held at snapshot 7" in output
    run("publish", "acme.orders", "--snapshot", "6", "--no-wait", "--no-check")
    (released,), _ = without_failed_hold(read_view(store), ORDERS, "7")
    assert released.hold is not None
    assert released.hold.snapshot == "6"
    put_record(store, released)
    for snapshot in ("5", "6"):
        (released,), _ = without_failed_hold(read_view(store), ORDERS, snapshot)
        put_record(store, released)
    assert declared(store) == replace(FULL, hold=None)


def test_unknown_snapshot_changes_nothing(run: Run, store: MemoryStore, tmp_path: Path) -> None:
    pq.write_table(pa.table({"day": [1]}), tmp_path / "a.parquet")
    assert run("dataset", "create", "acme.orders", "--parquet", str(tmp_path)).exit_code == 0
    before = declared(store)
    for command in (
        ("dataset", "rollback", "acme.orders", "123"),
        ("dataset", "rollback", "acme.orders", "--snapshot", "123"),
        ("publish", "acme.orders", "--snapshot", "123"),
    ):
        message = error_message(run(*command))
        assert "Snapshot 123" in message
        assert "no snapshot history" in message
        assert "accel-dask dataset hold acme.orders" in message
        assert "--no-check" not in message, "the source was reached"
    assert declared(store) == before
    assert read_view(store).publish_request(ORDERS) is None
    assert run("publish", "acme.orders", "--snapshot", "123", "--no-check", "--no-wait").output
    assert read_view(store).publish_request(ORDERS) is not None


def test_rollback_reports_incompatible_settings(
    run: Run, store: MemoryStore, tmp_path: Path
) -> None:
    pq.write_table(pa.table({"day": [1]}), tmp_path / "a.parquet")
    source = ("--parquet", str(tmp_path), "--sort-by", "renamed", "--no-check")
    assert run("dataset", "create", "acme.orders", *source).exit_code == 0
    snapshot = open_source(declared(store)).current_version()
    message = error_message(run("dataset", "rollback", "acme.orders", snapshot))
    assert "sort_by names 'renamed'" in message
    assert f"snapshot {snapshot}" in message
    assert "accel-dask dataset set acme.orders sort_by=" in message
    assert declared(store).hold is None


def test_repeated_rollbacks_go_further_back(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    world, flights = World().begin(hosts=1), make_dataset()
    published: list[str] = []
    monkeypatch.setattr(holds, "read_view", lambda _: world.view)
    monkeypatch.setattr(
        holds, "publish_held", lambda _store, _name, snapshot, *_, **__: published.append(snapshot)
    )
    world.declare(flights)
    back = ("dataset", "rollback", "acme.flights")
    assert "not serving" in error_message(run(*back))
    world.publish(flights, ["a"], sequence=5)
    world.settle()
    assert "5 is the only snapshot" in error_message(run(*back))
    for sequence in (7, 9):
        world.publish(flights, [f"s{sequence}"], sequence=sequence)
        world.settle()
    for sequence in (7, 5):
        assert run(*back).exit_code == 0
        assert published.pop() == str(sequence)
        held = replace(flights, hold=Hold(snapshot=str(sequence), since_ns=1))
        world.write(held)
        world.publish(held, [f"s{sequence}"], sequence=sequence)
        world.settle()
    message = error_message(run(*back))
    assert "5 is the earliest snapshot" in message
    assert "accel-dask dataset release acme.flights" in message
    kept = [SnapshotInfo(snapshot=f"{id_}", committed_at_ms=0) for id_ in (9, 7, 6, 5)]
    monkeypatch.setattr(describe, "snapshots_of", lambda _: kept)
    rows = run("dataset", "snapshots", "acme.flights").output.splitlines()
    cells = [[cell.strip() for cell in row.split("│")] for row in rows if "UTC" in row]
    marks = [(cell[1], cell[4]) for cell in cells]
    assert marks == [("9", "served before"), ("7", "served before"), ("6", ""), ("5", "served")]


def test_directory_can_be_held_only_at_served_snapshot(
    run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    world = World().begin(hosts=1)
    source = SourceSpec(connector="parquet", options=(("path", str(tmp_path)),))
    flights = replace(make_dataset(), source=source)
    pq.write_table(pa.table({"day": [1]}), tmp_path / "a.parquet")
    held: list[str] = []
    monkeypatch.setattr(holds, "read_view", lambda _: world.view)
    monkeypatch.setattr(publishing, "read_view", lambda _: world.view)
    monkeypatch.setattr(publishing, "publish_now", lambda *_, **__: None)
    monkeypatch.setattr(
        publishing.admin, "hold_dataset", lambda _store, _name, at, _because: held.append(at)
    )
    world.declare(flights)
    for sequence in (5, 7):
        world.publish(flights, [f"s{sequence}"], sequence=sequence)
        world.settle()
    assert "no snapshot history" in run("dataset", "snapshots", "acme.flights").output
    message = error_message(run("dataset", "rollback", "acme.flights"))
    assert "Snapshot 5" in message
    assert "accel-dask dataset hold acme.flights" in message
    assert held == []
    assert run("dataset", "rollback", "acme.flights", "7").exit_code == 0
    assert held == ["7"]


def test_release_removes_hold(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    done = run("dataset", "release", "acme.orders", "--no-publish")
    assert done.output == "acme.orders is no longer held at snapshot 7.\n"
    assert declared(store).hold is None
    assert run("dataset", "release", "acme.orders").output == "acme.orders was not held.\n"
    assert "not serving" in error_message(run("dataset", "hold", "acme.orders"))


def test_redeclared_dataset_stays_held(store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    admin.create_dataset(store, replace(FULL, hold=None, replicas=2))
    assert declared(store).hold == FULL.hold


# Output


@pytest.mark.parametrize("text", ["[red]", "[/x]", ":smile:"])
def test_lists_do_not_interpret_markup(run: Run, store: MemoryStore, text: str) -> None:
    source = SourceSpec(connector="parquet", options=(("path", f"/data/{text}"),))
    hold = Hold(snapshot=text, since_ns=1, because=f"see {text}")
    admin.create_dataset(store, replace(FULL, source=source, hold=hold))
    put_record(store, User(name=text, tenant=TenantId("acme"), token_sha256=""))
    assert f"/data/{text}" in run("dataset", "show", "acme.orders").output
    for command in (["dataset", "list"], ["status"], ["dataset", "show", "acme.orders"]):
        assert f"(see {text})" in run(*command).output
    assert text in run("user", "list").output
    assert (
        f"/data/{text}"
        in run("dataset", "set", "acme.orders", "option.path=/x", "--no-check").output
    )
    assert text in error_message(run("dataset", "show", text))


def test_the_shell_completes_names_of_datasets(
    run: Run, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin.create_dataset(store, FULL)

    def completed(typed: str) -> str:
        monkeypatch.setenv("_ACCEL_DASK_COMPLETE", "complete_bash")
        monkeypatch.setenv("COMP_WORDS", f"accel-dask publish {typed}")
        monkeypatch.setenv("COMP_CWORD", "2")
        return CliRunner().invoke(app, prog_name="accel-dask").output.strip()

    assert completed("acme.o") == "acme.orders"
    assert not completed("globex")


def test_secrets_are_never_shown(run: Run, store: MemoryStore, tmp_path: Path) -> None:
    options = (
        ("catalog.credential", "id:hunter2"),
        ("catalog.s3.secret-access-key", "hunter2"),
        ("catalog.token", "hunter2"),
        ("catalog_uri", "postgresql://u:hunter2@host/db"),
        ("table", "a.b"),
    )
    source = SourceSpec(connector="iceberg", options=options)
    put_record(store, replace(FULL, source=source, fallback=None))  # Bypass validation.
    for command in (
        ["dataset", "show", "acme.orders"],
        ["dataset", "show", "acme.orders", "--json"],
    ):
        output = run(*command).output
        assert "***" in output
        assert "hunter2" not in output
    output = error_message(
        run("dataset", "set", "acme.orders", "option.catalog.token=hunter22", "--no-check")
    )
    assert "catalog.credential_env=ACCEL_SOURCE_" in output
    assert "hunter2" not in output
    file = tmp_path / "accel.toml"
    file.write_text('[store]\nuser = "root"\npassword = "hunter2"\n')
    output = run("config", "show", "--config", str(file)).output
    assert 'password = "***"' in output
    assert 'user = "root"' in output


def test_lists_support_json(run: Run, store: MemoryStore) -> None:
    admin.create_dataset(store, FULL)
    admin.create_user(store, "ann", "acme", roles=["admin"])
    (dataset,) = json.loads(run("dataset", "list", "--json").output)
    assert (dataset["dataset"], dataset["state"]) == ("orders", "declared")
    assert dataset["held"]["snapshot"] == "7"
    assert json.loads(run("dataset", "list", "globex", "--json").output) == []
    (tenant,) = json.loads(run("tenant", "list", "--json").output)
    assert (tenant["tenant"], tenant["users"], tenant["datasets"]) == ("acme", 1, 1)
    (user,) = json.loads(run("user", "list", "--json").output)
    assert user["has_token_here"] is False
    assert (user["user"], user["tenant"], user["old_token_until"]) == ("ann", "acme", None)
    shown = json.loads(run("dataset", "show", "acme.orders", "--json").output)
    assert shown["settings"]["row_filter"] == "region = 'EU'"


# Selecting the cluster


def test_settings_are_shown_before_there_is_a_cluster(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path))
    monkeypatch.delenv("ACCEL_CONFIG")
    output = run("config", "show").output
    assert output.startswith("# Default settings")
    assert "[gateway]" in output


@pytest.fixture
def local(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Simulate a running local cluster and return its settings file."""
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("ACCEL_CONFIG", raising=False)
    file = tmp_path / "cluster" / "accel.toml"
    (tmp_path / "cluster" / "logs").mkdir(parents=True)
    file.write_text("")
    write_current(
        Current(
            pid=os.getpid(),
            start_ticks=start_ticks(os.getpid()) or 0,
            directory=str(tmp_path / "cluster"),
            config_file=str(file),
            gateways=("grpc://127.0.0.1:1",),
            dashboard="",
            scheduler="",
            tokens={"acme": "hers"},
            tenants={"acme": "acme"},
        )
    )
    return file


def test_accel_config_overrides_local_cluster(
    local: Path, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert connection.is_local(None)
    assert connection.find_gateway(None) == "grpc://127.0.0.1:1"
    assert credentials(None, None, None) == ("acme", "hers")
    monkeypatch.setenv("ACCEL_CONFIG", "elsewhere.toml")
    put_record(
        store,
        Gateway(gateway=GatewayId("g"), address="grpc+tls://far:1", applied_revision=Revision(1)),
    )
    monkeypatch.setattr(connection, "cluster_settings", lambda _: Settings())
    monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(store))
    assert not connection.is_local(None)
    assert connection.find_gateway(None) == "grpc+tls://far:1"
    assert connection.is_local(local), "its settings file also selects the local cluster"
    with pytest.raises(ConfigError, match=r"--user.*ACCEL_USER"):
        credentials(None, None, None)


@pytest.mark.parametrize("select", [connection.cluster_settings, connection.find_gateway])
def test_error_names_the_settings_file_on_a_machine_of_a_cluster(
    select: Callable[[None], object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "etc" / "accel.toml"
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("ACCEL_CONFIG", raising=False)
    monkeypatch.setattr(connection, "DEFAULT_FILE", file)
    with pytest.raises(ConfigError) as elsewhere:
        select(None)
    file.parent.mkdir()
    with pytest.raises(ConfigError) as on_a_machine:
        select(None)
    assert str(file) not in str(elsewhere.value)
    assert str(file) in str(on_a_machine.value)


def test_default_user_requires_single_tenant(
    local: Path,
) -> None:
    save_token("ann", "anns", "acme")
    assert credentials(None, None, None) == ("acme", "hers")
    # The saved user was found.
    with pytest.raises(ExecutorUnavailable):
        connect("grpc://localhost:1")
    save_token("globex", "theirs", "globex")
    assert read_tokens(local.parent) == (
        {"acme": "hers", "ann": "anns", "globex": "theirs"},
        {"acme": "acme", "ann": "acme", "globex": "globex"},
    )
    with pytest.raises(ConfigError, match=r"acme, ann, globex.*--user acme.*ACCEL_USER=acme"):
        credentials(None, None, None)
    with pytest.raises(ConfigError, match=r"acme, ann, globex.*user='acme'.*ACCEL_USER=acme"):
        connect()
    with pytest.raises(ConfigError, match=r"bob.*acme, ann, globex"):
        credentials("bob", None, None)
    with pytest.raises(ConfigError, match=r"bob.*acme, ann, globex"):
        connect(user="bob")
    forget_tokens(["globex"])
    assert credentials(None, None, None) == ("acme", "hers")


def test_a_token_of_the_local_cluster_goes_to_no_other_gateway(local: Path) -> None:
    assert credentials("acme", None, None, "grpc://127.0.0.1:1") == ("acme", "hers")
    with pytest.raises(ConfigError, match=r"acme.*--token-file"):
        credentials("acme", None, None, "grpc://elsewhere:1")
    with pytest.raises(ConfigError, match="grpc://elsewhere:1"):
        connect("grpc://elsewhere:1", user="acme")


def test_the_logs_of_the_local_cluster_are_shown(local: Path) -> None:
    logs = local.parent / "logs"
    (logs / "scheduler.log").write_text("one\ntwo [red]\nthree\n")
    (logs / "worker-0.log").write_text("four\n")
    runner = CliRunner()
    assert runner.invoke(app, ["logs", "scheduler", "-n", "2"]).output == "two [red]\nthree\n"
    both = runner.invoke(app, ["logs"]).output
    assert both == "==> scheduler <==\none\ntwo [red]\nthree\n==> worker-0 <==\nfour\n"
    assert "scheduler, worker-0" in error_message(runner.invoke(app, ["logs", "gateway-0"]))


@pytest.mark.parametrize("given", [["--token", "hunter2"], ["--token=hunter2"]])
def test_token_argument_is_hidden_from_process_list(
    given: list[str],
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as gateway:  # Never responds.
        url = f"grpc://127.0.0.1:{gateway.getsockname()[1]}"
        arguments = ["query", "SELECT 1", *given, "--user", "ann", "--gateway", url]
        command = subprocess.Popen([sys.executable, "-m", "accel_dask.cli", *arguments])
        try:
            gateway.settimeout(60)
            gateway.accept()
            about = Path(f"/proc/{command.pid}")
            assert b"SELECT 1" in (about / "cmdline").read_bytes()
            assert b"hunter2" not in (about / "cmdline").read_bytes()
            assert b"ACCEL_TOKEN=hunter2" in (about / "environ").read_bytes(), "it is used"
            assert (about / "environ").stat().st_mode & 0o077 == 0
        finally:
            command.kill()
            command.wait()


def test_token_is_read_from_file_or_prompt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "token"
    file.write_text("hunter2\n")
    assert read_given_token(None, file) == "hunter2"
    assert read_given_token("given", file) == "given"
    assert read_given_token(None, None) is None
    monkeypatch.setattr(typer, "prompt", lambda *_, hide_input, err: f"typed {hide_input}")
    monkeypatch.setattr(sys, "stdin", StringIO("piped\n"))
    assert read_given_token("-", None) == "piped"
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert read_given_token("-", None) == "typed True"
    with pytest.raises(ConfigError, match="No such file"):
        read_given_token(None, tmp_path / "other")


def test_publish_fails_if_hold_was_removed(
    run: Run, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_record(store, FULL)
    monkeypatch.setattr(
        publishing, "publish_now", lambda *_, **__: admin.release_dataset(store, ORDERS)
    )
    result = run("publish", "acme.orders", "--snapshot", "5", "--no-check")
    assert result.exit_code
    assert "could not be held at snapshot 5" in f"{result.output} {result.exception}"

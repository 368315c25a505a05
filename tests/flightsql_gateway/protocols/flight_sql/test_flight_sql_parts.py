"""Unit tests of Flight SQL messages, types, handles and name patterns."""

from __future__ import annotations

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import duckdb
import pyarrow as pa
import pytest

from accel_dask.client.session import _fields
from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute, build_routing
from accel_dask.wire.arrow_types import arrow_type, schema_of
from flightsql_gateway.protocols.flight_sql import call_gate, messages
from flightsql_gateway.protocols.flight_sql.bindings import MAX_BYTES, Bindings
from flightsql_gateway.protocols.flight_sql.handles import StatementHandle, issue, redeem
from flightsql_gateway.protocols.flight_sql.metadata import get_sql_info
from flightsql_gateway.protocols.flight_sql.metadata.get_tables import (
    _serialized,
    missing_metadata,
    null_counts,
)
from flightsql_gateway.protocols.flight_sql.metadata.patterns import matches
from flightsql_gateway.protocols.flight_sql.updates import refuse_update

TYPES = [
    "BOOLEAN", "TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT", "UTINYINT", "USMALLINT",
    "UINTEGER", "UBIGINT", "FLOAT", "DOUBLE", "VARCHAR", "JSON", "UUID", "BLOB", "BIT", "DATE",
    "TIME", "TIMESTAMP", "TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS",
    "TIMESTAMP WITH TIME ZONE", "INTERVAL", "DECIMAL(18,3)", "DECIMAL(38,0)", "INTEGER[]",
    "INTEGER[3]", "VARCHAR[][]", "DECIMAL(9,2)[]", "STRUCT(a INTEGER, b VARCHAR)",
    'STRUCT("a b" INTEGER, "c,""d" DECIMAL(5,2), e STRUCT(f DATE[]))', "MAP(VARCHAR, INTEGER)",
    "MAP(VARCHAR, STRUCT(a INTEGER, b DOUBLE[]))[]",
]  # fmt: skip


@pytest.mark.parametrize("name", TYPES)
def test_arrow_type_matches_duckdb(name: str) -> None:
    with duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'UTC'")
        relation = connection.sql(f"SELECT CAST(NULL AS {name}) AS c")
        spelled = str(relation.types[0])
        assert arrow_type(spelled).equals(relation.to_arrow_table().schema.field("c").type)
    assert arrow_type(name).equals(arrow_type(spelled))


def test_unknown_type_maps_to_string() -> None:
    assert arrow_type("GEOMETRY") == pa.string()


def test_messages_round_trip() -> None:
    command = messages.new("CommandGetTables", catalog="", table_types=["a"], include_schema=True)
    name, decoded = messages.unwrap(messages.wrap(command))
    assert name == "CommandGetTables"
    assert decoded == command
    assert decoded.HasField("catalog")
    assert not decoded.HasField("db_schema_filter_pattern")


def test_messages_are_not_in_default_descriptor_pool() -> None:
    from google.protobuf import descriptor_pool

    with pytest.raises(KeyError):
        descriptor_pool.Default().FindMessageTypeByName(
            "arrow.flight.protocol.sql.CommandGetSqlInfo"
        )


@pytest.mark.parametrize(
    "data",
    [
        b"garbage",
        b"\xff\xff",
        messages.new("Any", type_url="type.googleapis.com/x.CommandGetTables").SerializeToString(),
        messages.new("Any", type_url=messages.TYPE_PREFIX + "Nope").SerializeToString(),
        messages.new(
            "Any", type_url=messages.TYPE_PREFIX + "CommandStatementQuery", value=b"\x0a\x02\xff"
        ).SerializeToString(),
    ],
)
def test_malformed_message_is_rejected(data: bytes) -> None:
    with pytest.raises(InvalidQuery):
        messages.unwrap(data)


@pytest.mark.parametrize(
    ("pattern", "name", "expected"),
    [
        (None, "x", True),
        ("%", "anything", True),
        ("fl%s", "flights", True),
        ("fl_ghts", "FLIGHTS", True),
        ("fl_ghts", "flghts", False),
        ("flights", "flights2", False),
        ("", "x", False),
        ("a.c", "abc", False),
        (r"a\%c", "a%c", True),
        (r"a\%c", "abc", False),
        (r"a\_c", "a_c", True),
        ("[", "x", False),
        ("%" * 200, "x", True),
    ],
)
def test_patterns_follow_like_semantics(pattern: str | None, name: str, expected: bool) -> None:
    assert matches(pattern, name) is expected


def test_handle_is_valid_only_for_its_tenant() -> None:
    handle = StatementHandle(tenant=TenantId("acme"), sql="select 1", parameters=b"\x00\xff")
    data = issue(handle, b"key")
    assert redeem(data, TenantId("acme"), b"key") == handle
    for tenant, key, wrong in (
        ("rival", b"key", data),
        ("acme", b"other", data),
        ("acme", b"key", data[:-1]),
        ("acme", b"key", b""),
    ):
        with pytest.raises(InvalidQuery, match="statement handle") as refused:
            redeem(wrong, TenantId(tenant), key)
        assert "acme" not in str(refused.value)


def test_query_sent_as_update_mentions_executemany() -> None:
    with pytest.raises(UnsupportedQuery, match="executemany"):
        refuse_update("  select 1")


def test_sql_info_is_complete_and_typed() -> None:
    command = messages.new("CommandGetSqlInfo")
    call = SimpleNamespace(
        table=build_routing(ClusterView(0, {})),
        principal=Principal("ann", "acme", roles=("admin",)),
        uploads=SimpleNamespace(is_enabled=False),
    )
    table = get_sql_info.result(command, call)
    table.validate(full=True)
    names = table["info_name"].to_pylist()
    assert set(range(9)) <= set(names)
    assert set(range(500, 577)) <= set(names)
    assert names == sorted(set(names))


def test_column_metadata_describes_missing_values() -> None:
    columns = (
        Column(name="id", type="BIGINT", nullable=False),
        Column(name="x", type="DOUBLE", nullable=False),
        Column(name="k", type="VARCHAR"),
        Column(name="n", type="INTEGER"),
        Column(name="d", type="DATE"),
    )
    counts = [{"x": 0, "k": 0, "n": 0, "d": None}, {"x": 0, "k": 0, "n": 3}]
    shards = tuple(
        ShardSummary(
            shard_id=ShardId(f"{number:032x}"), rows=5, source_bytes=1,
            stats=tuple(ColumnStats(name=n, null_count=c) for n, c in found.items()),
        )
        for number, found in enumerate(counts)
    )  # fmt: skip
    route = DatasetRoute(
        dataset_id=DatasetId(TenantId("acme"), "t"), epoch=EpochNumber(1), snapshot_id=None,
        columns=columns, shards=shards, executors=(),
    )  # fmt: skip
    assert [missing_metadata(null_counts(route), column) for column in columns] == [
        {"accel:nulls": "never"},
        {"accel:nan": "0", "accel:nulls": "0"},  # NOT NULL in the source, but NaN becomes NULL
        {"accel:nulls": "0"},
        {"accel:nulls": "some"},
        {},
    ]


def test_column_metadata_has_source_time_zone() -> None:
    instant = "TIMESTAMP WITH TIME ZONE"
    route = DatasetRoute(
        dataset_id=DatasetId(TenantId("acme"), "t"), epoch=EpochNumber(1), snapshot_id=None,
        columns=(
            Column(name="berlin", type=instant, zone="Europe/Berlin"),
            Column(name="utc", type=instant),
            Column(name="mars", type=instant, zone="Mars/Olympus_Mons"),
        ),
        shards=(), executors=(),
    )  # fmt: skip
    schema = pa.ipc.read_schema(pa.py_buffer(_serialized(route)))
    assert [field.dtype.zone for field in _fields(schema)] == ["Europe/Berlin", "UTC", "UTC"]


def test_column_metadata_marks_pandas_nullable_types() -> None:
    route = DatasetRoute(
        dataset_id=DatasetId(TenantId("acme"), "t"), epoch=EpochNumber(1), snapshot_id=None,
        columns=(Column(name="n", type="BIGINT", has_na=True), Column(name="i", type="BIGINT")),
        shards=(), executors=(),
    )  # fmt: skip
    schema = pa.ipc.read_schema(pa.py_buffer(_serialized(route)))
    assert [(field.metadata or {}).get(b"accel:na") for field in schema] == [b"1", None]


def test_column_metadata_marks_not_null_columns() -> None:
    columns = (
        Column(name="id", type="BIGINT", nullable=False),
        Column(name="x", type="DOUBLE", nullable=False),  # NaN becomes NULL
        Column(name="k", type="VARCHAR"),
    )
    schema = schema_of(columns, "accel", "acme", "t")
    assert [field.nullable for field in schema] == [False, True, True]


def test_bindings_evict_oldest_at_tenant_limit() -> None:
    bindings = Bindings()

    def statement(number: int, size: int = 0, tenant: str = "acme") -> StatementHandle:
        return StatementHandle(
            tenant=TenantId(tenant), sql="select ?", name=str(number), parameters=b"x" * size
        )

    bindings.store(statement(0, 10, "rival"))
    for number in range(10):
        bindings.store(statement(number, MAX_BYTES // 5))
    kept = [bool(bindings.latest(statement(number)).parameters) for number in range(10)]
    assert kept == [False] * 6 + [True] * 4
    assert bindings.latest(statement(0, tenant="rival")).parameters == b"x" * 10
    own = statement(9, 1)
    assert bindings.latest(own) is own


def test_calls_that_arrive_during_the_shutdown_run_after_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    timer = Mock()
    monkeypatch.setattr(call_gate, "threading", Mock(Event=threading.Event, Timer=timer))
    gate = call_gate.CallGate()
    gate.enter()
    call = threading.Thread(target=gate.enter, daemon=True)
    gate.shut_down(call.start)
    call.join(0.05)
    assert call.is_alive()
    _, reopen = timer.call_args.args
    reopen()
    call.join(30)
    assert not call.is_alive()

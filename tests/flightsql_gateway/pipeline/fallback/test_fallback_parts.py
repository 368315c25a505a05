"""Unit tests of fallback reasons, policies, circuit breaker, slots and validation."""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from decimal import Decimal
from itertools import pairwise

import duckdb
import pyarrow as pa
import pytest
from memory_store import MemoryStore
from olap_world import TENANT, compile_sql
from sqlglot import exp

from accel_dask import admin
from accel_dask.connectors.olap.conform import conform_batch, conform_rows
from accel_dask.connectors.olap.settings import engine_settings
from accel_dask.errors import (
    AccelError,
    ColdReadFailed,
    ConfigError,
    EngineDisagrees,
    ExecutorUnavailable,
    InvalidQuery,
    MemoryLimit,
    NotPortable,
    NotResident,
    QueryCancelled,
    ResourceExhausted,
    ScanLimit,
    StaleEpoch,
    TextLimit,
    Unauthenticated,
    UnknownTable,
    UnsupportedQuery,
)
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackReason, FallbackSpec
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.fair_slots import Capacity
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.sql.fallback.dialects import DIALECTS
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.fallback.refusals import describe
from accel_dask.sql.fallback.write import EngineTable
from flightsql_gateway.pipeline.fallback.breaker import FAILURES, Breaker
from flightsql_gateway.pipeline.fallback.governor import Fallback
from flightsql_gateway.pipeline.fallback.reasons import reason_of
from flightsql_gateway.pipeline.fallback.slots import EngineSlots

FACT = Table(
    DatasetId(TENANT, "fact"),
    tuple(
        Column(name=name, type=kind)
        for name, kind in (
            ("id", "BIGINT"), ("s", "VARCHAR"), ("x", "DOUBLE"), ("d", "DATE"),
            ("tags", "VARCHAR[]"), ("place", "STRUCT(id INTEGER)"), ("f", "FLOAT"),
            ("at", "TIMESTAMP WITH TIME ZONE"),
        )
    ),
)  # fmt: skip


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (NotResident, FallbackReason.MISS),
        (ScanLimit, FallbackReason.BREACH),
        (MemoryLimit, FallbackReason.BREACH),
        (ResourceExhausted, FallbackReason.OVERLOAD),
        (ExecutorUnavailable, FallbackReason.ERROR),
        (StaleEpoch, FallbackReason.ERROR),
        (ColdReadFailed, FallbackReason.ERROR),
        (TextLimit, None),
        (InvalidQuery, None),
        (UnknownTable, None),
        (Unauthenticated, None),
        (QueryCancelled, None),
        (AccelError, None),
    ],
)
def test_error_determines_fallback_reason(
    error: type[AccelError], reason: FallbackReason | None
) -> None:
    assert reason_of(error("no")) is reason


def test_each_policy_includes_the_previous_policy() -> None:
    allowed = [
        {
            reason
            for reason in FallbackReason
            if FallbackSpec(engine="x", policy=policy).allows(reason)
        }
        for policy in FallbackPolicy
    ]
    assert [len(reasons) for reasons in allowed] == [0, 1, 3, 4, 5]
    assert all(before < after for before, after in pairwise(allowed))


def test_breaker_opens_after_consecutive_failures_and_probes_serially() -> None:
    breaker = Breaker()
    for _ in range(FAILURES - 1):
        breaker = breaker.failed(0.0, "down")
    assert not breaker.is_open(0.0)
    assert not breaker.succeeded().failed(0.0, "down").is_open(0.0)
    breaker = breaker.failed(0.0, "down")
    assert breaker.is_open(1.9)
    assert not breaker.is_open(2.1)
    probing = breaker.began(2.1, 10.0)
    assert probing.is_open(2.2)
    assert not probing.inconclusive().is_open(2.2)
    assert not probing.is_open(12.2)  # The probe never finished.
    assert not probing.succeeded().is_open(2.2)
    again = probing.failed(3.0, "still down")
    assert again.is_open(6.9)
    assert not again.is_open(7.1)
    for _ in range(20):
        again = again.failed(100.0, "still down")
    assert again.retry_after(100.0) == 60.0


def test_slots_are_assigned_in_order() -> None:
    fallback = Fallback()
    slots = fallback.of(TenantId("a"))._slots
    assert slots.acquire("first", Capacity(1), time.monotonic() + 1, lambda: None)
    other_tenant = fallback.of(TenantId("b"))._slots
    assert other_tenant.acquire("first", Capacity(1), time.monotonic() + 1, lambda: None)
    assert not slots.acquire("late", Capacity(1), time.monotonic() + 0.05, lambda: None)
    order: list[int] = []

    def wait(number: int) -> None:
        assert slots.acquire(number, Capacity(1), time.monotonic() + 10, lambda: None)
        order.append(number)
        slots.release(number)

    threads = []
    for number in range(5):
        threads.append(threading.Thread(target=wait, args=(number,)))
        threads[-1].start()
        deadline = time.monotonic() + 5
        while number not in slots.queue:
            assert time.monotonic() < deadline
            time.sleep(0.001)
    slots.release("first")
    for thread in threads:
        thread.join(10)
    assert order == [0, 1, 2, 3, 4]
    assert (slots.queue, other_tenant.queue) == ([], ["first"])


def test_user_with_all_slots_does_not_block_another_user() -> None:
    slots, capacity = EngineSlots(), Capacity(2, 2)
    users = ["flood", "flood", "flood", "ann"]
    found = [slots.acquire(n, capacity, 0, lambda: None, user) for n, user in enumerate(users)]
    assert found == [True, True, False, True]


def test_abandoned_wait_leaks_no_slot() -> None:
    slots = EngineSlots()
    assert slots.acquire("first", Capacity(1), time.monotonic() + 1, lambda: None)

    def gone() -> None:
        raise QueryCancelled("gone")

    with pytest.raises(QueryCancelled):
        slots.acquire("second", Capacity(1), time.monotonic() + 5, gone)
    slots.release("first")
    assert slots.queue == []


def spec(engine: str = "flightsql", **options: str) -> FallbackSpec:
    return FallbackSpec(engine=engine, options=tuple(sorted(options.items())))


@pytest.mark.parametrize(
    ("declared", "expected_message"),
    [
        (spec("oracle", uri="grpc://h:1"), "'oracle'"),
        (spec(uri="http://h:1"), "must begin with one of grpc://"),
        (spec(uri="grpc://h:99999"), "with a port up to 65535"),
        (spec(uri="grpc://me:secret@h:1"), "uri.*credentials"),
        (spec(uri="grpc://h:1", password="secret"), "no option 'password'"),
        (spec(uri="grpc://h:1", password_env="HOME"), "ACCEL_ENGINE_"),
        (spec(uri="grpc://h:1", pool_size="many"), "a number from 1 to 64"),
        (spec(uri="grpc://h:1", dialect="mariadb"), "flightsql.*mariadb.*spark"),
        (spec(uri="grpc://h:1", dialect="basic"), "'basic'"),
        (spec(uri="grpc://h:1", dialect="starrocks"), "unverified_dialect=accept"),
        (spec("mysql", uri="mysql://h:1", time_travel="iceberg"), "time_travel=iceberg requires"),
        (spec(uri="grpc://h:1", time_travel="delta"), "time_travel.*'delta'"),
        (spec(uri="grpc://h:1"), "'dev'.*time_travel=iceberg"),
    ],
)
def test_invalid_fallback_is_rejected_at_declaration(
    declared: FallbackSpec, expected_message: str
) -> None:
    store = MemoryStore()
    admin.create_tenant(store, "acme")
    source = SourceSpec(connector="iceberg", options=(("ref", "dev"),))
    dataset = Dataset(tenant=TENANT, name="fact", source=source)
    admin.create_dataset(store, dataset)
    with pytest.raises(ConfigError, match=expected_message):
        admin.change_fallback(store, dataset.dataset_id, declared)
    good = spec(uri="grpc://h:1", time_travel="iceberg")
    admin.change_fallback(store, dataset.dataset_id, good)
    kept = read_view(store).dataset(dataset.dataset_id)
    assert kept is not None
    assert kept.fallback == good
    store.close()


def test_passwords_come_only_from_configured_location(
    tmp_path: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = engine_settings(spec(uri="grpc://h:1", password_env="ACCEL_ENGINE_X"), "d")
    with pytest.raises(ConfigError, match="ACCEL_ENGINE_X"):
        settings.password({})
    assert settings.password({"ACCEL_ENGINE_X": "s3cret"}) == "s3cret"
    assert "s3cret" not in repr(settings)


@pytest.mark.parametrize(
    "sql",
    [
        "select * from fact",
        "select tags from fact",
        "select place.id from fact",
        "select f from fact",
        "select count(distinct x) from fact group by sum(x)",
        "select id from fact where id in (select id from fact limit 3)",
        "select row_number() over () as r from fact",
        "select id from fact natural join fact b",
        "select x + 'a' as c from fact",
        "select random() as r from fact",
        "select current_date as r from fact",
        "select id from fact order by random()",
        "select i from fact t(i)",
        "with recursive t as (select 1 as a union all select a + 1 from t) select a from t, fact",
        "select id from fact where d = '2020-13-01'",
        "select d + interval (id) day as c from fact",
        "select id from fact limit 10 percent",
        "select distinct on (s) s, id from fact",
        "select id * 99999999999999999999999999999999999999 as c from fact",
        "select unnest([1, 2]) as u from fact",
        "select struct_pack(a := id) as u from fact",
        "select s collate nocase as c from fact",
        "select s, id from fact order by +2",
        "select s, count(*) as n from fact group by s, +1",
        "select current_user as c, id from fact",
    ],
)
def test_unverified_constructs_are_rejected(sql: str) -> None:
    with pytest.raises(AccelError) as refused:
        compile_sql(sql, {"fact": FACT})
    assert refused.value.code in {"NOT_PORTABLE", "UNSUPPORTED_QUERY", "INVALID_QUERY"}


def test_refusal_quotes_a_chain_of_ctes_without_expanding_it() -> None:
    chain = (f"c{n + 1} AS (FROM c{n} UNION ALL FROM c{n})" for n in range(40))
    sql = f"WITH RECURSIVE c0 AS (FROM fact), {', '.join(chain)} SELECT id FROM c0"
    with pytest.raises(AccelError, match=r"WITH RECURSIVE c0 .* recursive option"):
        compile_sql(sql, {"fact": FACT})


def test_refusal_names_an_expression_that_is_too_deep_to_print() -> None:
    node: exp.Expr = exp.column("id")
    for _ in range(2000):
        node = exp.Paren(this=node)
    assert describe(node) == "a deeply nested PAREN"


@pytest.mark.parametrize(
    ("sql", "same"),
    [
        ("select s, id from fact order by (2)", "select s, id from fact order by 2"),
        ("select s, id from fact order by - -2", "select s, id from fact order by 2"),
        (
            "select s, count(*) as n from fact group by (1)",
            "select s, count(*) as n from fact group by 1",
        ),
        (
            "select id from fact order by id fetch first 3 rows only",
            "select id from fact order by id limit 3",
        ),
    ],
)
def test_positions_and_limits_follow_duckdb(sql: str, same: str) -> None:
    tables = {"fact": FACT}
    assert compile_sql(sql, tables).query == compile_sql(same, tables).query


@pytest.mark.parametrize("row_filter", ["random() > 0.5", "id in (select 1)", "upper(s) = 'A'"])
def test_non_portable_row_filter_prevents_fallback(
    row_filter: str,
) -> None:
    with pytest.raises(NotPortable):
        compile_sql("select id from fact", {"fact": replace(FACT, row_filter=row_filter)})


def test_identifiers_and_strings_cannot_escape_quotes() -> None:
    evil = "x\"`'\\ ; drop table t --"
    table = Table(DatasetId(TENANT, "fact"), (Column(name=evil, type="VARCHAR"),))
    quoted = evil.replace('"', '""')
    text = evil.replace("'", "''")
    query = compile_sql(
        f"""select "{quoted}" as c from fact where "{quoted}" = '{text}'""", {"fact": table}
    )
    for writer in DIALECTS.values():
        sql = writer({table.dataset: EngineTable((evil, "t"))}).write(query.query)
        assert writer({}).quote(evil) in sql
        assert writer({}).text(evil) in sql


def test_result_is_cast_losslessly_or_rejected() -> None:
    wanted = pa.schema([pa.field("n", pa.int64()), pa.field("m", pa.decimal128(9, 2))])
    good = conform_rows([(1, Decimal("1.5")), (Decimal(2), 3), (None, None)], wanted)
    assert good.schema == wanted
    assert good.column(1).to_pylist() == [Decimal("1.50"), Decimal("3.00"), None]
    for row in ((1.0, 1), (Decimal("1.5"), 1), ("1", 1), (1, Decimal("1.555")), (1,)):
        with pytest.raises(EngineDisagrees):
            conform_rows([row], wanted)
    batch = pa.record_batch([pa.array([1.0]), pa.array([1])], names=["a", "b"])
    with pytest.raises(EngineDisagrees):
        conform_batch(batch, wanted)


@pytest.mark.parametrize("value", [2**63, -(2**63) - 1, Decimal(2**63)])
def test_integer_over_64_bits_is_rejected_with_suggested_cast(
    value: int | Decimal,
) -> None:
    wanted = pa.schema([pa.field("total", pa.int64())])
    batch = pa.record_batch([pa.array([value], pa.decimal128(38, 0))], names=["total"])
    for conform in (lambda: conform_rows([(value,)], wanted), lambda: conform_batch(batch, wanted)):
        with pytest.raises(UnsupportedQuery, match=r"total .* DECIMAL\(38, 0\)"):
            conform()


@pytest.mark.parametrize(
    ("sql", "types"),
    [
        ("select -2147483648 as a, -2147483647 as b, - 5 as c", ["BIGINT", "INTEGER", "INTEGER"]),
        ("select -(5::bigint) as a, -(5::smallint) as b", ["BIGINT", "SMALLINT"]),
        ("select dayofweek(d), weekday(d), extract(dow from d)", ["BIGINT"] * 3),
    ],
)
def test_portable_expressions_have_duckdb_types(sql: str, types: list[str]) -> None:
    query = compile_sql(f"{sql} from fact", {"fact": FACT})
    assert [str(one.type) for one in query.outputs] == types
    found = duckdb.sql(f"{sql} from (select date '2024-01-07' as d)")
    assert [str(one) for one in found.types] == types

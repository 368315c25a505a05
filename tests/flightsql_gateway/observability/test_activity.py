"""The query activity that a gateway reports to operators, and the data that it omits."""

from __future__ import annotations

import secrets
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest
from gateway_world import World
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs
from waiting import wait_until

from accel_dask.client.drivers import dbapi
from accel_dask.model.codec import decode, encode
from accel_dask.model.ids import GatewayId, Revision, TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.serving.activity import Activity
from accel_dask.model.tenant import Quota
from accel_dask.scheduler_plugin.status.queries import reuse_rows
from accel_dask.scheduler_plugin.status_records import ReuseRow
from accel_dask.sql.lexer.tokens import tokens
from flightsql_gateway.observability.activity import RecentQueries, outline
from flightsql_gateway.observability.load_statistics import LoadStatistics
from flightsql_gateway.observability.receipts import DatasetReceipt, Receipt
from flightsql_gateway.observability.reuse import RecentReuse
from flightsql_gateway.tenant_state import TenantStates

RECORD = Gateway(gateway=GatewayId("g"), address="", applied_revision=Revision(1))


def receipt(tenant: str, total_ms: float, outcome: str = "OK", sql: str = "SELECT 1") -> Receipt:
    return Receipt(
        query_id=secrets.token_hex(16), tenant=tenant, user="ann", sql=sql, outcome=outcome,
        reason="",
        verdict="bounded", total_ms=total_ms,
    )  # fmt: skip


def test_load_statistics_report_counts_and_latencies() -> None:
    figures = LoadStatistics()
    fresh = figures.shown_in(RECORD)
    assert fresh == replace(RECORD, started_ns=fresh.started_ns) != RECORD
    for number in range(100):
        figures.add(receipt("a" if number < 90 else "b", number, "OK" if number else "ROW_LIMIT"))
    shown = figures.shown_in(RECORD)
    assert (shown.queries, shown.failed, shown.p50_ms, shown.p99_ms) == (100, 1, 50, 99)
    assert [tenant for tenant, _ in shown.per_tenant] == ["a", "b"]
    assert [(one.p50_ms, one.p99_ms) for one in shown.latencies] == [(45, 89), (95, 99)]


def test_noisy_tenant_does_not_hide_quiet_tenant() -> None:
    tenants = TenantStates()
    recent = RecentQueries(tenants=tenants)
    recent.add(receipt("quiet", 1))
    for number in range(100):
        recent.add(receipt("noisy", 1000 + number * 37 % 100))
    slowest = [one.total_ms for one in recent.activity(()).slowest]
    assert slowest == [1099, 1, 1098, 1097, 1096, 1095]
    tenants.discard(TenantId("noisy"))
    assert [one.tenant for one in recent.activity(()).slowest] == ["quiet"]


def test_failure_counts_expire() -> None:
    now = 0
    recent = RecentQueries(lambda: now)
    for now in (0, 1, 200):
        recent.add(receipt("acme", now, "ROW_LIMIT"))
        recent.add(receipt("acme", now, "QUERY_CANCELLED"))
    assert [(one.count, one.last.total_ms) for one in recent.activity(()).failures] == [(3, 200)]
    now = 360
    assert [one.count for one in recent.activity(()).failures] == [1]
    now = 560
    assert recent.activity(()) == Activity()


def test_cluster_failures_are_reported_by_dataset_until_resolved() -> None:
    now = 0
    recent = RecentQueries(lambda: now)

    def after(outcome: str, sql: str, shards: int = 2) -> list[tuple[str, str, int]]:
        used = DatasetReceipt(dataset="orders", epoch=1, snapshot="", shards=shards, total_shards=2)
        recent.add(
            structs.replace(receipt("acme", 1, outcome, sql), datasets=(used,), executor="w/1")
        )
        return [(one.dataset, one.code, one.count) for one in recent.activity(()).dataset_failures]

    for of_user in ("INVALID_QUERY", "ROW_LIMIT", "RESOURCE_EXHAUSTED", "QUERY_CANCELLED"):
        assert after(of_user, "a") == []
    after("EXECUTOR_UNAVAILABLE", "a")
    assert after("EXECUTOR_UNAVAILABLE", "a") == [("orders", "EXECUTOR_UNAVAILABLE", 2)]
    assert after("OK", "b", shards=1), "it may have avoided that executor"
    assert after("OK", "b") == []
    after("ENGINE_FAILED", "a")
    assert after("OK", "b") == [("orders", "ENGINE_FAILED", 1)]
    assert after("OK", "a") == []
    assert after("ACCEL_ERROR", "a")
    now = 61
    assert after("OK", "b") == []


def test_gateway_record_size_is_bounded() -> None:
    recent, sql = RecentQueries(), "SELECT " + "列, " * 600
    for number in range(5000):
        recent.add(receipt(f"tenant-{number % 500}", number, f"CODE_{number % 7}", sql))
    running = replace(recent.activity(()).slowest[0], statement=sql)
    assert len(encode(recent.activity([running] * 1000))) < 8000


@pytest.mark.parametrize(
    ("sql", "shown"),
    [
        ("a1 = 'x''y' AND\n b > -1.5e-7", "a1 = ? AND b > -?"),
        ("1_000, .5, 0x1F, DATE'2020-01-01'", "?, ?, ?, DATE?"),
        (r"E'x\'y', $$x$$, $a$ $$ x $a$, b", "?, ?, ?, b"),
        ("-- it's x\na /* x /* x */ x */ b /* x", "a b"),
        ('''a AS "SUM(name = 'x')"''', 'a AS "SUM(name = ?)"'),
        ('"a\a" \ud800', '"a?" ?'),
        ("a = 'cut off...", "a = ?"),
    ],
    ids=ascii,
)
def test_outline_omits_literals_and_comments(sql: str, shown: str) -> None:
    assert outline(sql) == shown


@given(st.text("'\"$e\\-/*?1 \n"))
def test_tokens_cover_the_entire_text(sql: str) -> None:
    assert "".join(text for _, text in tokens(sql)) == sql


@pytest.mark.conformance
def test_metastore_receives_queries_without_literals(world: World) -> None:
    def activity() -> Any:
        return (world.gateway_record() or RECORD).activity

    world.tenant("acme", Quota(deadline_ms=120_000))
    world.wait_applied()
    release = threading.Event()
    with (
        dbapi.connect(world.url, user="acme", token="secret-of-acme") as connection,
        ThreadPoolExecutor() as pool,
    ):
        for condition in ("id = 'private'", "carrier = 'O'private'", 'carrier = "private"'):
            with pytest.raises(dbapi.ProgrammingError):
                connection.cursor().execute(f"SELECT id FROM flights WHERE {condition}")
        world.executors[0].before = lambda _: release.wait(60)
        pool.submit(connection.cursor().execute, "FROM flights WHERE carrier = 'private'")
        wait_until(lambda: any(one.statement[:4] == "FROM" for one in activity().running), 60)
        during = activity()
        release.set()
    wait_until(lambda: len(activity().slowest) == 4 and not activity().running, 60)
    assert during.running[0].statement == "FROM flights WHERE carrier = ?"
    assert [(one.last.outcome, one.count) for one in activity().failures] == [("INVALID_QUERY", 3)]
    assert b"private" not in encode([during, world.gateway_record()])


def test_reuse_is_summed_over_gateways_and_expires() -> None:
    now, entries = 0, {"acme": 2, "quiet": 0}
    recent = RecentReuse(lambda tenant: (entries[tenant], 100, 1000), clock=lambda: now)
    recent.add(structs.replace(receipt("quiet", 1), reuse="scan"))
    recent.add(structs.replace(receipt("acme", 1), reuse="hit", repeats=8, saved_cpu_ms=250.0))
    recent.add(structs.replace(receipt("acme", 1, "ROW_LIMIT"), reuse="scan"))
    recent.add(receipt("acme", 1))  # It read no dataset.
    now = 200
    recent.add(structs.replace(receipt("acme", 1), reuse="rollup"))
    record = decode(encode(replace(RECORD, reuse=recent.current())), Gateway)
    acme, quiet = reuse_rows([record, record])
    assert acme == ReuseRow(
        tenant="acme", hits=16, rollups=2, scans=0, saved_cpu_seconds=4.0, cache_entries=4,
        cache_bytes=200, cache_budget_bytes=2000,
    )  # fmt: skip
    assert (quiet.tenant, quiet.scans) == ("quiet", 2)
    now = 360
    assert [(one.tenant, one.hits, one.rollups) for one in recent.current()] == [("acme", 0, 1)]
    now = 560
    assert [(one.queries, one.cache_entries) for one in recent.current()] == [(0, 2)]

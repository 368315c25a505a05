"""A compilation gives the same plans as a fresh one, for any values, routing and quota."""

# ruff: noqa: E501 - a statement is easier to read in one line

from __future__ import annotations

import random
import re
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from typing import Any

import duckdb
import pytest
from batches import sample_size
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from literal_mutations import commented, mutated
from routes import executor_route
from test_pruning_property import DAYS, NAMES, World, conditions, make_world, of

from accel_dask.errors import AccelError, TextLimit
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute, ExecutorRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment, ExecutorKind
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.compiled import compile_query
from accel_dask.query_planner.pipeline import compiled, plan_query
from accel_dask.query_planner.plan import PlanContext, QueryPlan
from accel_dask.sql.cache import CacheBudget, StatementCache
from accel_dask.sql.frontends.duckdb.grammar import Parser
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.lexer.fingerprint import DUCKDB

pytestmark = pytest.mark.property

ACME, EPOCH = TenantId("acme"), EpochNumber(1)
WORLDS = 20


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[World]]:
    with duckdb.connect() as engine:
        engine.execute("SET TimeZone = 'UTC'")
        yield [make_world(engine, seed) for seed in range(WORLDS)]


@pytest.fixture(autouse=True)
def _fail_on_logged_errors(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail the test if the planner logs an error, because it only logs some of its own bugs."""
    yield
    assert not caplog.get_records("call")


def executors(rng: random.Random, routes: dict[str, DatasetRoute]) -> tuple[ExecutorRoute, ...]:
    """Return executors, most of which have all shards. Some are cold."""
    everything = [
        Attachment(name, EPOCH, one.shard_id)
        for name, found in routes.items()
        for one in found.shards
    ]
    found = []
    for number in range(rng.randint(1, 4)):
        share = rng.choice([1.0, 1.0, 0.7])
        is_cold = number > 0 and rng.random() < 0.25
        found.append(
            executor_route(
                (one for one in everything if rng.random() < share),
                worker=f"w{number}",
                generation=rng.randint(1, 2),
                kind=ExecutorKind.COLD if is_cold else ExecutorKind.HOT,
            )
        )
    return tuple(found)


def distributed(world: World, hosts: int) -> RoutingTable:
    """Return a routing table that distributes all shards over `hosts` hosts."""
    everything = [
        Attachment(name, EPOCH, one.shard_id)
        for name, found in world.routes.items()
        for one in found.shards
    ]
    found = tuple(
        executor_route(everything[number::hosts], worker=f"w{number}") for number in range(hosts)
    )
    routes = {
        DatasetId(ACME, key): replace(one, executors=found) for key, one in world.routes.items()
    }
    return RoutingTable(1, routes, {}, {}, b"")


def routing(rng: random.Random, world: World, revision: int) -> RoutingTable:
    """Return a random routing table for the datasets, sometimes with different shards."""
    routes = dict(world.routes)
    if rng.random() < 0.3:
        name = rng.choice("tu")
        shards = tuple(
            replace(one, rows=rng.choice([0, 5, None]), shard_id=ShardId(f"{one.shard_id}x"))
            for one in routes[name].shards
        )
        routes[name] = replace(routes[name], shards=shards[: rng.randint(1, len(shards))])
    hosts, cold = executors(rng, routes), rng.choice(list(ColdPolicy))
    found = {
        DatasetId(ACME, name): replace(one, executors=hosts, cold=cold)
        for name, one in routes.items()
    }
    return RoutingTable(revision, found, {}, {}, b"")


def rebuilt(table: RoutingTable) -> RoutingTable:
    """Return an equal routing table that consists of new objects."""
    found = {
        key: replace(
            one,
            shards=tuple(replace(shard) for shard in one.shards),
            executors=tuple(replace(host) for host in one.executors),
        )
        for key, one in table.datasets.items()
    }
    return RoutingTable(int(table.revision) + 1, found, {}, {}, b"")


def with_other_values(rng: random.Random, sql: str) -> str:
    """Return `sql` with other digits in its literals. Most dates remain valid."""
    form = DUCKDB.fingerprint(sql)
    for start, literal in zip(form.offsets, form.literals, strict=True):
        text, end = literal, start + len(literal)
        if not re.search(r"\d", text):
            continue
        day = re.search(r"\d{4}-\d\d-\d\d", text)
        if rng.random() < 0.2:
            continue
        if day is not None and rng.random() < 0.9:
            text = text.replace(day[0], rng.choice(DAYS))
        elif not text.startswith("'20") or rng.random() < 0.2:
            text = re.sub(r"\d", lambda _: rng.choice("0123579"), text)
        sql = sql[:start] + text + sql[end:]
    return sql


STATEMENTS = (
    "SELECT i, s, day FROM t WHERE {0}",
    "SELECT * FROM t WHERE {0} ORDER BY i LIMIT 10",
    "SELECT date_trunc('month', day) AS m, sum(d) FROM t WHERE {0} GROUP BY 1",
    "WITH late AS (SELECT * FROM t WHERE {0}) SELECT a.s, count(*) FROM late a JOIN u b ON a.i = b.i WHERE {1} GROUP BY 1",
    "SELECT a.i, b.s FROM t a JOIN u b ON a.day = b.day AND {2} WHERE {1}",
    "SELECT a.i, b.s FROM t a LEFT JOIN u b ON a.i = b.i WHERE {1}",
    "SELECT a.i FROM t a FULL JOIN u b USING (i) WHERE {2}",
    "SELECT x.i FROM (SELECT i, day FROM t WHERE {0} UNION ALL SELECT i, day FROM u WHERE {0}) x WHERE x.i > 15 AND x.day <= DATE '2013-02-01'",
    "SELECT i FROM t WHERE {0} AND i IN (SELECT i FROM u WHERE {0})",
    "SELECT i FROM t WHERE i + 15 > 20 AND i + 1 BETWEEN 10 AND 20 AND 5 < i AND {0}",
    "SELECT i FROM t WHERE day BETWEEN DATE '2013-01-01' AND DATE '2013-01-01' + 29 AND {0}",
    "SELECT i FROM t WHERE DATE '2013-01-01' BETWEEN day AND ts AND {0}",
    "SELECT i FROM t WHERE 1 = 10 OR {0}",
)  # fmt: skip


@st.composite
def statements(draw: st.DrawFn) -> str:
    plain = draw(conditions(NAMES, depth=1, unknown=False))
    ours = draw(conditions(of("a"), depth=1, unknown=False))
    both = draw(conditions([*of("a"), *of("b")], depth=1, unknown=False))
    return draw(st.sampled_from(STATEMENTS)).format(plain, ours, both)


def planned(sql: str, context: PlanContext, cache: StatementCache | None = None) -> QueryPlan | str:
    try:
        return plan_query(sql, context, cache)
    except AccelError as error:
        return f"{type(error).__name__}: {error}"


@settings(
    max_examples=sample_size(150),
    deadline=None,
    database=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(seed=st.integers(0, 10**6), form=statements())
def test_cached_plan_equals_uncached_plan(worlds: list[World], seed: int, form: str) -> None:
    rng = random.Random(seed)
    world, cache = worlds[seed % WORLDS], StatementCache()
    quotas = [Quota(), Quota(max_result_rows=7), Quota(max_scan_rows=2)]
    context = PlanContext(tenant=ACME, routing=routing(rng, world, 1), quota=quotas[0])
    if rng.random() < 0.5:
        context = replace(context, seed="same")
    for _ in range(12):
        chance = rng.random()
        if chance < 0.1:
            context = replace(context, routing=routing(rng, world, rng.randint(2, 10**9)))
        elif chance < 0.2:
            context = replace(context, routing=rebuilt(context.routing))
        elif chance < 0.3:
            context = replace(context, quota=rng.choice(quotas))
        sql = with_other_values(rng, form) if seed % 2 else mutated(rng, DUCKDB, form, 0.3)
        assert planned(sql, context, cache) == planned(sql, context)


PARTED = (
    "SELECT day, sum(i) FROM t WHERE i > 5 AND b <> 77 GROUP BY day",
    "SELECT a.i FROM (SELECT i FROM t WHERE i > 1 LIMIT 3) a JOIN (SELECT i FROM t WHERE i > 2 LIMIT 3) b ON a.i = b.i WHERE a.i <> 77",
    "SELECT x.i FROM (SELECT i FROM t WHERE i > 1 UNION ALL SELECT i FROM t WHERE i > 2) x WHERE x.i + 1 <> 77",
    "SELECT i FROM u WHERE i IN (SELECT i FROM t WHERE i > 1) AND s IN (SELECT s FROM t WHERE i > 2) AND i <> 77",
    "SELECT a.i, count(*) FROM t a JOIN u b ON a.i = b.i WHERE a.i > 1 AND b.i < 5 AND a.b <> 77 GROUP BY 1",
    "SELECT date_trunc('month', day) AS m, median(i) FROM t WHERE i < 5 AND b <> 77 GROUP BY m ORDER BY m LIMIT 10",
    "SELECT max(i) FROM t WHERE i > 1 AND b <> 77 UNION ALL SELECT max(i) FROM t WHERE i > 2",
    "SELECT i, current_schema FROM t WHERE i > 1 AND b <> 77 ORDER BY +1, i FETCH FIRST 3 ROWS ONLY",
)  # fmt: skip


@settings(
    max_examples=sample_size(40),
    deadline=None,
    database=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(seed=st.integers(0, 10**6), form=st.sampled_from(PARTED), hosts=st.integers(2, 3))
def test_cached_distributed_plan_equals_uncached_plan(
    worlds: list[World], seed: int, form: str, hosts: int
) -> None:
    rng = random.Random(seed)
    cache, table = StatementCache(), distributed(worlds[seed % WORLDS], hosts)
    for number in range(40):
        context = PlanContext(tenant=ACME, routing=table, seed=rng.choice("ab"))
        sql = re.sub(r"(?<=[<>] )\d\b", lambda _: rng.choice("05"), form)
        sql = sql.replace("77", str(number + 10))
        expected = planned(sql, context)
        assert planned(sql, context, cache) == expected


def test_other_values_need_no_parsing(worlds: list[World], monkeypatch: pytest.MonkeyPatch) -> None:
    seen, parse = Counter[str](), Parser.parse

    def counted(*arguments: Any) -> object:
        seen["parsed"] += 1
        return parse(*arguments)

    rng = random.Random(5)
    tables = [distributed(worlds[0], hosts) for hosts in (1, 2)]
    forms = [
        STATEMENTS[number].format(
            "i > 5 AND day BETWEEN DATE '2013-01-01' AND DATE '2013-02-01' AND NOT b IN (1, 2)",
            "(a.m < 1.50 OR a.ts >= TIMESTAMP '2013-01-01 00:00:00')",
            "a.i <> 3 AND b.day = '2013-01-15'",
        )
        for number in range(11)
    ]
    forms = [form.replace("BY 1", "BY ALL").replace(" LIMIT 10", "") for form in forms]
    for form in forms:  # The syntax that a rewrite adds is parsed once per process.
        compiled(Statement(form), PlanContext(tenant=ACME, routing=tables[0]))
    monkeypatch.setattr(Parser, "parse", counted)
    for context in (PlanContext(tenant=ACME, routing=one) for one in tables):
        cache = StatementCache()
        for form in forms:
            compiled(Statement(form), context, cache)
            for _ in range(20):
                found = planned(with_other_values(rng, form), context, cache)
                assert isinstance(found, QueryPlan), found
                seen["spread"] += bool(found.fragments[0].inputs)
    assert seen["parsed"] == len(tables) * len(forms)
    assert seen["spread"] > 30


LOOKUPS = (
    "SELECT i FROM t WHERE i = 5 AND s = 'a'",
    "SELECT i FROM t WHERE s IN ('a', 'b') AND i NOT IN (1) AND b = ? ORDER BY m",
    "SELECT s, sum(i) FROM t WHERE s BETWEEN 'a' AND 'b' OR s LIKE 'a%' AND i > -1 GROUP BY 1",
    "WITH x AS (SELECT i FROM t WHERE s >= 'a') SELECT max(x.i), current_schema() FROM x JOIN t ON x.i = t.i AND t.m < 1.5 JOIN u ON u.i = t.i WHERE u.day IN ('2013-01-01')",
    "SELECT i FROM t WHERE ts < TIMESTAMP '2013-01-01 10:00:00' AND d > CAST(1.5 AS DOUBLE) AND date_trunc('hour', day) >= '2013-01-01' AND i = '5'",
)  # fmt: skip


@pytest.mark.parametrize("hosts", [1, 2])
@pytest.mark.parametrize("form", LOOKUPS)
def test_cached_plan_equals_uncached_plan_for_hostile_values_and_comments(
    worlds: list[World], form: str, hosts: int
) -> None:
    rng, cache = random.Random(1), StatementCache()
    context = PlanContext(tenant=ACME, routing=distributed(worlds[1], hosts), seed="same")
    for _ in range(40):
        sql = commented(rng, mutated(rng, DUCKDB, form).replace("trunc('", "trunc( '"))
        assert planned(sql, context, cache) == planned(sql, context)


def test_hits_do_not_take_the_compile_lock(worlds: list[World]) -> None:
    cache, turns = StatementCache(), list[str]()
    context = PlanContext(tenant=ACME, routing=distributed(worlds[0], 1))
    for number in range(1, 12):
        items = ", ".join(map(str, range(10**6, 10**6 + number)))
        sql = f"/* {number} */ SELECT i FROM t WHERE s <> '{'é' * number}' AND i IN ({items})"
        plan_query(sql, context, cache, lambda sql=sql: nullcontext(turns.append(sql)))
    assert len(set(turns)) == 1


def test_error_position_includes_comments(worlds: list[World]) -> None:
    context = PlanContext(tenant=ACME, routing=distributed(worlds[0], 1))
    assert "line 3" in str(planned("/*\n\n*/ SELECT i,, s FROM t", context))


def test_huge_statements_do_not_evict_others(worlds: list[World]) -> None:
    cache = StatementCache(CacheBudget(entries=100, bytes=2**20))
    context = PlanContext(tenant=ACME, routing=distributed(worlds[0], 1))
    plan_query("SELECT i FROM t", context, cache)
    for number in range(10):
        plan_query(f"SELECT '{'x' * 30_000}', {number} FROM t", context, cache)
    plan_query("SELECT i FROM t", context, cache, pytest.fail)


@pytest.mark.parametrize(
    ("setting", "sql"),
    [
        ("max_joins", "SELECT i FROM u" + "".join(f" JOIN u h{n} USING (i)" for n in range(17))),
        ("max_set_operations", "SELECT 1" + " UNION ALL SELECT 1" * 65),
    ],
    ids=["joins", "set_operations"],
)
def test_cached_statement_follows_the_quota(worlds: list[World], setting: str, sql: str) -> None:
    context = PlanContext(tenant=ACME, routing=distributed(worlds[0], 1))
    cache, limit = StatementCache(), getattr(Quota(), setting)
    for _ in ("not cached", "cached"):
        with pytest.raises(TextLimit, match=rf"{limit + 1}.*{limit}.*{setting}"):
            plan_query(sql, context, cache)
        plan_query(sql, replace(context, quota=Quota(**{setting: limit + 1})), cache)


def test_compiled_statement_holds_no_value_and_no_statistic(worlds: list[World]) -> None:
    sql = "SELECT i FROM t WHERE s IN ('secret', 'other') AND i > 4711 AND day < DATE '2013-02-01'"
    context = PlanContext(tenant=ACME, routing=distributed(worlds[0], 1))
    names = compile_query(Statement(sql), context).names
    assert not re.search("secret|other|4711|2013", f"{names.parsed.text} {names.parsed.tree!r}")
    assert [scan.route.shards for scan in names.scans.values()] == [()]


@pytest.mark.parametrize("hosts", [1, 2])
def test_threads_share_a_compilation_without_seeing_each_others_values(
    worlds: list[World], hosts: int
) -> None:
    rng, cache = random.Random(2), StatementCache()
    context = PlanContext(tenant=ACME, routing=distributed(worlds[1], hosts))
    statements = [with_other_values(rng, form) for form in LOOKUPS for _ in range(12)]
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(6) as pool:
            found = list(pool.map(lambda sql: planned(sql, context, cache), statements))
    finally:
        sys.setswitchinterval(interval)
    assert found == [planned(sql, context) for sql in statements]

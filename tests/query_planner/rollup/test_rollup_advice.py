"""Tests the sentence in which EXPLAIN says why a statement reads no rollup."""

from __future__ import annotations

import random
import shlex
from collections.abc import Iterator
from dataclasses import replace

import pytest
from batches import sample_size
from equivalent_statements import DIALECTS, SUBJECTS, Subject, random_statement, random_variations
from event_routes import EVENTS, HOURS, events_context, rollup_advice
from planning_gateway import PlanningGateway, planning_gateway, request_of
from simulated_world import make_dataset

from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.rollup_workload import MIN_ROWS, Decision, Demand, Rejection, RollupLedger
from accel_dask.model.routing import RoutingTable
from accel_dask.model.serving.rollups import MissingCause, RollupFailure, StoredRollup
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.rollup.advice import RollupStatus
from accel_dask.query_planner.rollup.suggestions import requirements_of

SQL = "select s, sum(x) from events where kind = 3 and ts >= '2025-01-03' group by s"
UNKNOWN = RollupStatus()


def advice(sql: str, *rollups: str, status: RollupStatus = UNKNOWN, **types: str) -> str:
    return rollup_advice(sql, events_context(1, 3, rollups, 1, **types), status)


@pytest.mark.parametrize("rollups", [(), (HOURS, "rollup_1: d; count(*)")])
@pytest.mark.parametrize(
    "sql",
    [SQL, "select s->>'$.a.b', avg(x * 2) from events where s->>'it''s' = 'x' group by 1"],
)
def test_the_suggested_command_makes_the_query_read_a_rollup(
    sql: str, rollups: tuple[str, ...]
) -> None:
    *command, dataset, declaration = shlex.split(advice(sql, *rollups).split("`")[1])
    assert (command, dataset) == (["accel-dask", "dataset", "rollup"], str(EVENTS))
    assert advice(sql, *rollups, declaration) == ""


@pytest.mark.parametrize(
    ("sql", "named"),
    [
        ("select x from events", "individual rows"),
        ("select max(x order by s) from events", "max"),
        ("select array_agg(x order by s) from events", "array_agg"),
        ("select count(*) from events where ts::timestamptz::time > '09:00:30'", "not smaller"),
        ("select count(*) from events where d is null group by d", "d has the type BLOB"),
        ("select count(*) from events tablesample 5%", "sample"),
        ("select count(*), random() from events", "calls random()"),
        ("select count(*) from (events cross join (select 1) b) tablesample 5%", "sample"),
        (
            "select count(*) from (select 1) a join (events cross join (select 1) b) on true",
            "in parentheses",
        ),
        ("select sum(x) from (select * replace (-x as x) from events)", "cannot be merged"),
        ("select s.a, count(*) from events group by 1", "dot syntax"),
        (
            "select sum(coalesce(x, 1)) from (select 1 k) a left join events on kind = k",
            "outer join",
        ),
        (
            "select sum(x) from (select s, x from events union all select '', 1) group by cube (s)",
            "cannot be merged",
        ),
    ],
)
def test_no_declaration_is_suggested_if_none_would_help(sql: str, named: str) -> None:
    sentence = advice(sql, d="BLOB")
    assert named in sentence
    assert "accel-dask" not in sentence


def test_no_automatic_rollup_is_promised_for_a_long_expression() -> None:
    sql = f"select max(case when kind in {(*range(300),)} then x end) from events"
    context = events_context(1, 3, (), 1)
    route = context.routing.datasets[EVENTS]
    route = replace(route, shards=tuple(replace(one, rows=MIN_ROWS) for one in route.shards))
    context = replace(context, routing=RoutingTable(1, {EVENTS: route}, {}, {}, b""))
    assert "too long for an automatic rollup" in rollup_advice(sql, context, UNKNOWN)


def test_a_matching_rollup_that_is_not_read_is_named() -> None:
    sql = "select count(*) from events where ts between '2025-01-03 10:10' and '2025-01-03 10:20'"
    sentence = advice(sql, "other: s; count(*)", HOURS.replace("a:", "hours:"))
    assert "hours" in sentence
    assert "other" not in sentence


def test_the_decisions_of_the_master_are_reported_without_their_constants() -> None:
    rollup = parse_rollup("auto_7: date_trunc('day', ts), s, kind, x > 98765; sum(x)")
    (required,) = requirements_of(SQL, events_context(1, 3, ()))
    dataset = replace(make_dataset(), automatic_rollups=(rollup,))
    failure = RollupFailure(cause=MissingCause.FAILED, reason="no luck")
    ledger = RollupLedger(
        dataset_id=EVENTS,
        rejections=(Rejection(rollup=rollup, until_ns=1),),
        decisions=(Decision(at_ns=0, rollup="auto_7", because="dropped: no memory"),),
    )
    large = replace(ledger, demands=(Demand(required.requirement, 9, 9, is_too_large=True),))
    for status, named in (
        (RollupStatus(dataset), "auto_7"),
        (RollupStatus(dataset, [StoredRollup(rollup=rollup, failure=failure)]), "no luck"),
        (RollupStatus(dataset, is_replaced=True), "current epoch"),
        (RollupStatus(ledger=ledger), "no memory"),
        (RollupStatus(ledger=large), "too large"),
    ):
        sentence = advice(SQL, status=status)
        assert named in sentence
        assert "98765" not in sentence


def with_distinct(sql: str, *rollups: str, **distinct: int) -> str:
    """Return the advice for shards with these numbers of distinct values."""
    context = events_context(1, 3, rollups)
    route = context.routing.datasets[EVENTS]
    route = replace(route, distinct_values=tuple(distinct.get(c.name, 0) for c in route.columns))
    routing = RoutingTable(1, {EVENTS: route}, {}, {}, b"")
    return rollup_advice(sql, replace(context, routing=routing))


@pytest.mark.parametrize(
    "sql",
    [
        "pivot ({}) on kind in (1, 2) using sum(x)",
        "from ({}) pivot (sum(x) for kind in (1, 2))",
        "with e as ({}) pivot e on kind in (1, 2) using sum(x)",
    ],
)
def test_the_remedy_for_a_pivot_makes_it_read_a_rollup(sql: str) -> None:
    rollup = "kinds: s, kind; sum(x)"
    assert "GROUP BY" in advice(sql.format("select s, kind, x from events"), rollup)
    assert not advice(sql.format("select s, kind, sum(x) as x from events group by all"), rollup)


def test_an_approximate_count_of_many_values_is_suggested_as_a_measure() -> None:
    sql, measure = "select approx_count_distinct(s) from events", "approx_count_distinct(s)"
    assert measure in with_distinct(sql, s=10**9)
    assert measure not in with_distinct(sql, s=2)
    assert not advice(sql, f"sketch: kind; {measure}")


@pytest.mark.parametrize("rollups", [(), ("other: d; count(*)", "fitting: kind; count(*)")])
def test_a_reason_about_the_statement_outranks_missing_dimensions(rollups: tuple[str, ...]) -> None:
    sql = "select count(kind)::float(3) from events"
    sentence = advice(sql, *rollups)
    assert "alias" in sentence
    assert "accel-dask" not in sentence
    assert requirements_of(sql, events_context(1, 3, rollups)) == ()
    if rollups:
        assert plan_query(sql, events_context(1, 3, rollups)).misses[0].rollup == "fitting"
        assert advice(sql.replace(" from", " as n from"), *rollups) == ""


@pytest.mark.parametrize(
    ("sql", "named"),
    [
        ("count(*) from events where ts > (select max(ts) from events) - interval 9 day", "consta"),
        ("ts, count(*) from events group by 1", "date_trunc"),
        ("x, kind, count(*) from events group by all", "fewer"),
        ("s, median(x) from events group by 1", "percentiles"),
        (
            "count(*) from events where ts >= '2025-01-03' and ts < '2025-01-03 11:20'",
            "whole",
        ),
    ],
)
def test_no_rollup_is_suggested_that_the_planner_would_refuse(sql: str, named: str) -> None:
    sentence = with_distinct(f"select {sql}", x=100_000, kind=50, s=3)
    assert named in sentence
    assert "accel-dask" not in sentence


def test_months_are_suggested_if_days_would_be_too_many() -> None:
    sql = "select kind, sum(x) from events where ts >= '2025-01-01' group by 1"
    assert "date_trunc('day', ts)" in with_distinct(sql, kind=10)
    assert "date_trunc('month', ts)" in with_distinct(sql, kind=200_000)


def test_a_rollup_that_is_too_large_gets_a_remedy_for_its_size() -> None:
    sql = "select quantile_cont(x, [0.1, 0.5, 0.9]) q from events where ts >= '2025-01-03'"
    exact = with_distinct(sql, "exact: date_trunc('day', ts), x; count(*)", x=10_000)
    assert all(word in exact for word in ("exact", "fewer"))
    assert not any(word in exact for word in ("bucket", "accel-dask"))
    wide = with_distinct(sql, "wide: date_trunc('day', ts), x, s; count(*)", x=60)
    assert all(word in wide for word in ("wide", "accel-dask"))


def test_the_sentence_is_about_one_select_if_another_reads_a_rollup() -> None:
    sql = "select count(*) from events where x > (select sum(x) from events)"
    assert advice(sql, HOURS).startswith("One SELECT")


@pytest.fixture(scope="module")
def bare() -> Iterator[PlanningGateway]:
    """Yield a gateway whose datasets have no rollups, but have the statistics of a loader."""
    with planning_gateway(1, {}) as gateway:
        table = gateway.app.routing.current()
        for name, route in dict(table.datasets).items():
            shard = max(route.shards, key=lambda one: one.rows or 0).shard_id
            sql = f"SELECT count(DISTINCT COLUMNS(*)) FROM s_{shard}.data"
            (counts,) = gateway.world.sharded.sql(sql).fetchall()
            table.datasets = table.datasets.changed({name: replace(route, distinct_values=counts)})
        yield gateway


def explained(gateway: PlanningGateway, sql: str, dialect: str) -> str:
    pipeline = gateway.app.pipeline
    with pipeline.prepared(request_of(sql, dialect), lambda: False) as query:
        return pipeline.advice.sentence(query, pipeline.planner.plan(query))


def test_the_reason_does_not_quote_the_translator() -> None:
    with planning_gateway(1, {"sales": ["daily: sold; count(*)"]}) as gateway:
        sentence = explained(gateway, "SELECT sum(substr(note, 6)::int) FROM sales", "postgres")
    reason = sentence.partition("`")[0]
    assert all(word in reason for word in ("sum", "note"))
    assert not any(word in reason for word in ("_t1", "CAST", "CASE"))


@pytest.mark.property
@pytest.mark.parametrize("subject", SUBJECTS, ids=lambda subject: subject.table)
def test_declaring_the_suggested_rollup_makes_any_statement_read_it(
    bare: PlanningGateway, subject: Subject
) -> None:
    rng, cases = random.Random(subject.table), []
    for dialect in (rounds := sample_size(9)) * [*DIALECTS]:
        sql = random_statement(rng, subject).text(dialect, random_variations(rng))
        if command := explained(bare, sql, dialect).partition("`")[2]:
            declaration = shlex.split(command.removesuffix("`."))[-1]
            cases.append((sql, dialect, declaration))
    assert len(cases) > 1.5 * rounds
    for sql, dialect, declaration in cases:
        with planning_gateway(1, {subject.table: [declaration]}) as gateway:
            plan = gateway.plan(sql, dialect)
            assert plan.rollup_tables, (sql, declaration, explained(gateway, sql, dialect))


def advice_on_keys(sql: str, status: RollupStatus = UNKNOWN) -> str:
    """Return the advice if `s` has a value for every second row, and `d` has 2,000 strings."""
    context = events_context(1, 3, (), 1, d="VARCHAR")
    route = context.routing.datasets[EVENTS]
    counts = tuple({"s": 500_000, "d": 2000}.get(one.name, 0) for one in route.columns)
    routing = RoutingTable(1, {EVENTS: replace(route, distinct_values=counts)}, {}, {}, b"")
    return rollup_advice(sql, replace(context, routing=routing), status)


@pytest.mark.parametrize(
    ("key", "start", "named"),
    [
        ("s", "00:00", "bitstring_agg(s)"),
        ("lower(s)", "00:00", "bitstring_agg(lower(s))"),
        ("s", "10:17", "fewer distinct values"),
        ("d", "00:00", "date_trunc('day', ts), d; count(*)"),
        ("d", "10:17", "date_trunc('day', ts), d; count(*)"),
    ],
)
def test_a_dictionary_is_suggested_only_if_it_is_needed_and_would_be_read(
    key: str, start: str, named: str
) -> None:
    sql = f"select count(distinct {key}) as n from events where ts >= '2025-01-03 {start}'"
    assert named in advice_on_keys(sql)


@pytest.mark.parametrize("key", ["s", "d"])
@pytest.mark.parametrize("form", ["{}; count(*)", "; bitstring_agg({})"])
def test_either_form_of_a_distinct_count_is_reported_as_being_built(key: str, form: str) -> None:
    dataset = make_dataset(rollups=(parse_rollup(f"keys: {form.format(key)}"),))
    sentence = advice_on_keys(f"select count(distinct {key}) from events", RollupStatus(dataset))
    assert "keys is still being built" in sentence


def test_a_dictionary_is_suggested_if_a_dimension_would_multiply_another_bitmap() -> None:
    sql = "SELECT count(DISTINCT id) AS a, count(DISTINCT note) AS b FROM sales GROUP BY sold"
    rows = "SELECT i // 4000 AS sold, i % 9000 AS id, 'n' || i % 199 AS note FROM range(20000) t(i)"
    site = {"tables": {"sales": (rows, "0")}, "replicated": set(), "counts_values": True}
    with planning_gateway(1, {}, **site) as gateway:
        assert "bitstring_agg(note)" in explained(gateway, sql, "duckdb")


@pytest.mark.parametrize("test", ["EXISTS", "NOT EXISTS"])
def test_a_subquery_that_a_rollup_replaces_is_not_reported(test: str) -> None:
    sql = (
        f"SELECT count(*) FROM sales s WHERE {test} (SELECT 1 FROM products p "
        "WHERE p.product = s.product AND NOT (sold BETWEEN '2024-02-01' AND '2024-02-09'))"
    )
    rollup = "r: sold, products[product = product]; count(*)"
    with planning_gateway(1, {"sales": [rollup]}) as gateway:
        assert gateway.plan(sql).rollup_tables
        assert explained(gateway, sql, "duckdb") == ""

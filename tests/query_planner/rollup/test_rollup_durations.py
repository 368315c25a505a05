"""Durations and PostgreSQL's numeric functions get automatic rollups with a scan's results."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.rollup.suggestions import bound_requirements

ORDERS = """
SELECT i % 3 AS shop, (i % 9)::INTEGER AS items, i % 50 / 7 AS amount,
    TIMESTAMP '2024-01-30' + to_hours(i) AS placed,
    placed + to_microseconds(nullif(i % 11 - 2, 5) * 40_000_000_001) AS shipped,
    placed::DATE AS placed_on, shipped::DATE AS shipped_on,
    timezone('UTC', placed) AS placed_at, timezone('UTC', shipped) AS shipped_at
FROM range(2000) t(i)
"""
TABLES = {"orders": (ORDERS, "month(placed)")}
COMMON = [
    "avg(extract(epoch FROM shipped - placed))",
    "max(extract(epoch FROM shipped_at - placed_at) / 3600)",
    "sum(extract(epoch FROM shipped) - extract(epoch FROM placed))",
    "avg(date_part('day', shipped - placed) * 24 + date_part('hour', shipped - placed))",
    "avg(extract(day FROM date_trunc('day', shipped_at) - date_trunc('day', placed_at)))",
    "sum(extract(epoch FROM date_trunc('MINUTE', shipped) - date_trunc('minute', placed)))",
    "count(*) FILTER (WHERE date_trunc('month', shipped_at) > date_trunc('month', placed_at))",
    "count(*) FILTER (WHERE date_trunc('week', shipped) = date_trunc('week', placed))",
    "avg(shipped_on - placed_on)",
    "max(shipped - placed)",
    "min(shipped_at - placed_at)",
    "avg(shipped::date - placed::date)",
    "count(*) FILTER (WHERE shipped > placed + INTERVAL '2 days')",
    "count(*) FILTER (WHERE shipped_on > placed_on + INTERVAL '1' DAY)",
    "sum(CASE WHEN shipped - placed <= INTERVAL '36 hours' THEN 1 ELSE 0 END)",
    "sum(CASE WHEN shipped_on > placed_on + 2 THEN items END)",
    "percentile_disc(0.9) WITHIN GROUP (ORDER BY shipped_on - placed_on)",
    "sum(round(amount))",
    "sum(trunc(amount))",
    "sum(power(items, 2))",
    "sum(exp(amount))",
]
POSTGRES = [
    "avg(shipped - placed)",
    "round(sum(amount::numeric), 2)",
    "sum(round(amount::numeric, 2))",
    "sum(amount::numeric(12, 2))",
]


@pytest.fixture(scope="module")
def scanning() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, tables=TABLES) as gateway:
        yield gateway


@pytest.mark.parametrize(
    ("dialect", "aggregate"),
    [*(("duckdb", one) for one in COMMON), *(("postgres", one) for one in COMMON + POSTGRES)],
)
def test_required_rollup_gives_the_result_of_a_scan(
    scanning: PlanningGateway, dialect: str, aggregate: str
) -> None:
    sql = f"SELECT {aggregate} AS x FROM orders GROUP BY shop ORDER BY shop"
    scan = scanning.plan(sql, dialect)
    ((_, required, _),) = bound_requirements(scan.statement, scan.routes)
    assert len(required.dimensions) == 1 + aggregate.startswith("percentile")
    rollup = f"r: {', '.join(map(str, required.dimensions))}; {', '.join(required.measures)}"
    with planning_gateway(1, {"orders": [rollup]}, tables=TABLES) as gateway:
        plan = gateway.plan(sql, dialect)
        assert plan.datasets[0].rollup, list(plan.rollups)
        found, expected = gateway.world.relation(plan), scanning.world.relation(scan)
        assert found.types == expected.types
        for (value,), (other,) in zip(found.fetchall(), expected.fetchall(), strict=True):
            assert value == (pytest.approx(other, rel=1e-12) if type(other) is float else other)


@pytest.mark.parametrize(
    ("items", "dimensions"),
    [
        ("sum(CASE WHEN current_date - placed_on <= 30 THEN items END)", "placed_on"),
        ("avg(current_date - placed_on)", "placed_on"),
        ("avg(date_diff('day', placed_on, current_date))", "placed_on"),
        ("sum(CASE WHEN epoch(placed_on) > 1710000000 THEN items END)", "placed_on"),
        ("count(*), coalesce(shipped_on, current_date) - placed_on", "placed_on, shipped_on"),
        ("count(*), if(amount > 3 AND placed_on < current_date, 1, 0)", "amount > 3, placed_on"),
    ],
)
def test_required_rollup_does_not_depend_on_the_date(
    scanning: PlanningGateway, items: str, dimensions: str
) -> None:
    scan = scanning.plan(f"SELECT {items} AS x FROM orders GROUP BY ALL")
    ((_, required, _),) = bound_requirements(scan.statement, scan.routes)
    assert ", ".join(sorted(map(str, required.dimensions))) == dimensions
    assert required.measures <= {"count(*)", "sum(items)"}


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "postgres:Asia/Tokyo"])
@pytest.mark.parametrize(
    ("aggregate", "is_daily"),
    [
        ("avg(current_date - placed::date)", True),
        ("sum(items * (DATE '2024-04-01' - CAST((placed) AS DATE)))", True),
        ("sum(coalesce(shipped::date, current_date) - placed::date)", True),
        ("sum(items * (current_date - date(placed)))", True),
        ("sum(items * (current_date - (placed + INTERVAL '3 hours')::date))", False),
        ("sum(extract(epoch FROM TIMESTAMP '2024-05-01' - placed))", False),
    ],
)
def test_age_in_days_is_computed_from_daily_buckets(
    scanning: PlanningGateway, dialect: str, aggregate: str, is_daily: bool
) -> None:
    sql = f"SELECT {aggregate} AS x FROM orders WHERE placed > '2024-02-03 10:11'"
    scan = scanning.plan(sql, dialect)
    grains = {
        one.grain
        for found in bound_requirements(scan.statement, scan.routes)
        for one in found.requirement.dimensions
    }
    assert ("day" in grains) == is_daily
    rollup = "r: date_trunc('day', placed), date_trunc('day', shipped), shop; sum(items)"
    with planning_gateway(1, {"orders": [rollup]}, tables=TABLES) as gateway:
        plan = gateway.plan(sql, dialect)
        assert bool(plan.datasets[0].rollup) == is_daily, list(plan.rollups)
        assert gateway.world.run(plan) == scanning.world.run(scan)


def test_day_after_when_in_a_simple_case_is_not_a_condition() -> None:
    sql = "SELECT sum(CASE true WHEN day(placed) THEN items END) FROM orders"
    rollups = {"orders": ["r: date_trunc('day', placed); sum(items)"]}
    with planning_gateway(1, rollups, tables=TABLES) as gateway:
        assert gateway.world.run(gateway.plan(sql)) == gateway.world.expected(sql)


def test_another_duration_does_not_match() -> None:
    stored = "count_if(shipped - placed > INTERVAL '1 day')"
    with planning_gateway(1, {"orders": [f"r: shop; {stored}"]}, tables=TABLES) as gateway:
        for old, new in [
            ("'1 day'", "'2 day'"),
            ("'1 day'", "'1.5 day'"),
            ("'1 day'", "'1 day 1 hour'"),
            ("'1 day'", "1 HOUR"),
            ("shipped - placed", "placed - shipped"),
            ("placed", "placed::DATE"),
        ]:
            for call in (stored, stored.replace(old, new)):
                plan = gateway.plan(f"SELECT {call} AS n FROM orders")
                assert bool(plan.datasets[0].rollup) == (call == stored), call

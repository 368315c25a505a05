"""Conditions as dimensions: a rollup serves exactly the statements that have its constants."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from itertools import permutations
from typing import Final

import pytest
from event_routes import EVENTS, events_context, rollup_advice
from planning_gateway import TABLES, PlanningGateway, planning_gateway

from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.rollup.advice import RollupStatus
from accel_dask.query_planner.rollup.conditions import storable_parameters
from accel_dask.query_planner.rollup.suggestions import bound_requirements, requirements_of
from accel_dask.sql.bind.resolve import resolve
from accel_dask.sql.cache import StatementCache

pytestmark = pytest.mark.property

SALES: Final = """
SELECT TIMESTAMP '2024-01-01' + to_minutes(i * 7) AS ts, ts + to_minutes(i % 97) AS done,
    (i % 7)::INTEGER AS product, nullif(i % 4000 / 4 - 20, 3)::DECIMAL(10, 2) AS price,
    (i % 1511)::INTEGER AS customer, 'u' || i || ['@test.com', '@x.org', NULL][i % 3 + 1] AS email
FROM range(12000) t(i)
"""
SHOP: Final = {"sales": (SALES, "month(ts)"), "products": TABLES["products"]}
TILE: Final = (
    "SELECT category, count(*) AS n, sum(price) AS total "
    "FROM sales JOIN products ON sales.product = products.product "
    "WHERE ts >= '2024-01-03 05:10:00' AND ts < '2024-02-10' AND ({}) GROUP BY 1 ORDER BY 1"
)
STORED: Final = (
    "r: date_trunc('day', ts), product, price > 0, price > -5.5, customer NOT IN (1, 2), "
    "starts_with(email, 'v'), regexp_matches(email, 'org$'), strpos(email, '@x'), "
    "strpos(email, '@t') > 0, email NOT LIKE '%@test.com'; count(*), sum(price)"
)


@pytest.fixture(scope="module")
def plain() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, tables=SHOP, counts_values=True) as gateway:
        yield gateway


@pytest.fixture(scope="module", params=[1, 2], ids=["one host", "two hosts"])
def stored(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    with planning_gateway(request.param, {"sales": [STORED]}, tables=SHOP) as gateway:
        yield gateway


@pytest.mark.parametrize(
    ("condition", "served", "others"),
    [
        ("price > {}", ["0"], ["5", "1"]),
        ("price > -{}", ["5.5"], ["5.4", "0.5"]),
        ("NOT price > {0} OR price > {0}", ["0"], ["2"]),
        ("price > {}", ["0 AND price > 0"], ["0 AND price > 7", "7 AND price > 0"]),
        ("customer NOT IN ({})", ["1, 2", "1,2"], ["1", "1, 2, 3"]),
        ("email NOT LIKE {}", ["'%@test.com'"], ["'%@TEST.com'", "'%@x.org'"]),
        ("NOT starts_with(email, {})", ["'v'"], ["'u1'"]),
        ("regexp_matches(email, {})", ["'org$'"], ["'com$'"]),
        ("strpos(email, {}) > 5", ["'@x'"], ["'@'"]),
        ("strpos(email, {}", ["'@t') > 0"], ["'@t') > 5", "'@') > 0"]),
        ("email NOT LIKE '%@test.com' AND price > {}", ["0"], ["100"]),
    ],
)
def test_a_compilation_never_applies_a_stored_condition_to_other_values(
    stored: PlanningGateway, condition: str, served: list[str], others: list[str]
) -> None:
    world = stored.world
    for values in permutations([*served, *others], 2):
        cache = StatementCache()
        for value in values * 2:
            sql = TILE.format(condition.format(value))
            plan = plan_query(sql, world.context, cache)
            assert any(one.rollup for one in plan.datasets) == (value in served), (sql, values)
            assert world.run(plan) == world.expected(sql)


def test_a_pattern_with_an_escape_is_another_condition(stored: PlanningGateway) -> None:
    sql = TILE.format("email NOT LIKE '%@test.com' ESCAPE 't'")
    assert stored.world.run(stored.plan(sql)) == stored.world.expected(sql)


def test_repeated_operands_do_not_grow_without_limit(stored: PlanningGateway) -> None:
    condition = "customer IS DISTINCT FROM 3"
    for _ in range(17):
        condition = f"({condition}) IS DISTINCT FROM (customer = 1)"
    sql = TILE.format(condition)
    assert stored.world.run(stored.plan(sql)) == stored.world.expected(sql)


def test_a_value_from_statistics_is_not_a_constant(plain: PlanningGateway) -> None:
    plan = plain.plan(
        "SELECT count(*) FROM sales WHERE customer < (SELECT max(customer) FROM sales)"
    )
    assert plan.statement is not None
    assert len(plan.statement.scans) == 1
    assert not storable_parameters(plan.statement, plan.routes)


def test_null_safe_comparisons_keep_their_nulls() -> None:
    tests = ["price IS DISTINCT FROM 5", "email IS NOT DISTINCT FROM nullif(email, 'u3@test.com')"]
    sql = f"SELECT {tests[0]} AS a, {tests[1]} AS b, count(*) FROM sales GROUP BY ALL ORDER BY ALL"
    with planning_gateway(1, {}, tables=SHOP) as gateway:
        (found,) = requirements_of(sql, gateway.world.context)
    assert [bool(one.expression) for one in found.requirement.dimensions] == [True, True]
    rollup = f"r: {', '.join(map(str, found.requirement.dimensions))}; count(*)"
    with planning_gateway(1, {"sales": [rollup]}, tables=SHOP) as gateway:
        plan = gateway.plan(sql)
        assert plan.datasets[0].rollup
        assert gateway.world.run(plan) == gateway.world.expected(sql)


def test_a_condition_on_two_times_does_not_prevent_pruning_by_one() -> None:
    rollup = "r: done - ts > INTERVAL '30 minutes'; count(*)"
    sql = "SELECT sum(price) FROM sales WHERE strftime(ts, '%Y-%m') = '2024-02'"
    with planning_gateway(1, {"sales": [rollup]}, tables=SHOP) as gateway:
        assert "ts >= CAST('2024-02-01" in gateway.plan(sql).sql


def test_other_values_share_one_compilation(stored: PlanningGateway) -> None:
    cache, context = StatementCache(), stored.world.context
    plans = [plan_query(TILE.format(f"price > {n}"), context, cache) for n in (0, 1, 2, 3, 0, 4)]
    assert len({id(plan.statement) for plan in plans}) == 2


def test_a_new_rollup_serves_a_statement_that_was_compiled_for_another_value(
    plain: PlanningGateway, stored: PlanningGateway
) -> None:
    cache = StatementCache()
    plan_query(TILE.format("price > 5"), plain.world.context, cache)
    for value in (0, 5):
        sql = TILE.format(f"price > {value}")
        plan = plan_query(sql, stored.world.context, cache)
        assert any(one.rollup for one in plan.datasets) == (value == 0)
        assert stored.world.run(plan) == stored.world.expected(sql)


def test_a_condition_is_not_read_for_the_nulls_of_an_outer_join() -> None:
    rollup = "r: product, coalesce(price, 1) > 0; count(*)"
    sql = (
        "SELECT count(*) FROM products LEFT JOIN sales ON sales.product = products.product + 1 "
        "WHERE coalesce(price, 1) > 0"
    )
    with planning_gateway(1, {"sales": [rollup]}, tables=SHOP) as gateway:
        assert gateway.world.run(gateway.plan(sql)) == gateway.world.expected(sql)


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
def test_each_dialect_reads_the_conditions_that_it_requires(
    plain: PlanningGateway, dialect: str
) -> None:
    conditions = [
        "0 < price OR price * customer >= -5.5",
        "price NOT BETWEEN 1 AND 500 AND customer + 1 > 5",
        "customer NOT IN (1, 2, 3) AND coalesce(email, '') <> ''",
        "lower(email) NOT LIKE '%@x.org'",
    ]
    if dialect != "mysql":
        conditions += ["starts_with(email, 'u') AND strpos(email, '@x') > 0"]
        conditions += ["done - ts > INTERVAL '30 minutes'", "email IS DISTINCT FROM 'u3@test.com'"]
    rollups, plans = [], {sql: plain.plan(sql, dialect) for sql in map(TILE.format, conditions)}
    for number, plan in enumerate(plans.values()):
        assert plan.statement is not None
        routes = resolve(plan.statement.parsed, plan.tenant, plain.app.routing.current())
        constants = {n: plan.values[n] for n in storable_parameters(plan.statement, routes)}
        found = bound_requirements(plan.statement, routes, plan.filtered, None, constants)[0]
        expressions = [one.expression for one in found.requirement.dimensions if one.expression]
        dimensions = ", ".join(["date_trunc('day', ts)", "product", *expressions])
        rollups.append(f"r{number}: {dimensions}; count(*), sum(price)")
    with planning_gateway(1, {"sales": rollups}, tables=SHOP) as gateway:
        for sql, scan in plans.items():
            plan = gateway.plan(sql, dialect)
            assert any(one.rollup for one in plan.datasets), plan.rollups
            assert gateway.world.run(plan) == plain.world.run(scan)


def test_explain_suggests_the_condition() -> None:
    sql = "SELECT count(*) FROM events WHERE x > 17"
    context = events_context(1, 3, (), 1)
    route = context.routing.datasets[EVENTS]
    route = replace(route, distinct_values=(9999,) * len(route.columns))
    context = replace(context, routing=RoutingTable(1, {EVENTS: route}, {}, {}, b""))
    declaration = shlex.split(rollup_advice(sql, context, RollupStatus()).split("`")[1])[-1]
    assert declaration == "rollup_1: x > 17; count(*)"


@pytest.mark.parametrize(
    ("sql", "rollup"),
    [
        ("product, count(*) FROM sales GROUP BY ALL HAVING price > 0", ""),
        ("product, count(*) FROM sales GROUP BY ALL HAVING month(ts) = 1", ""),
        ("month(ts) + 1 AS m, count(*) FROM sales GROUP BY ALL HAVING month(ts) = 1", ""),
        ("count(*) FROM (SELECT month(ts) AS m FROM sales) GROUP BY ALL HAVING m > 0", ""),
        ("m, count(*) FROM (SELECT day(ts) m, ts FROM sales) GROUP BY ALL HAVING day(ts) = 1", ""),
        ("month(ts)::INT AS m, count(*) FROM sales GROUP BY ALL HAVING month(ts)::INT4 = 1", ""),
        ("month(ts) AS m, count(*) FROM sales GROUP BY ALL HAVING month(ts) = 1", "r"),
        ("month(ts) AS m, count(*) FROM sales GROUP BY ALL HAVING MONTH( sales.ts ) = 1", "r"),
        ("day(ts) AS d, count(*) FROM sales GROUP BY ALL HAVING dayofmonth(ts) = 1", ""),
        ("product, count(*) FROM sales GROUP BY ALL HAVING product > 2", "r"),
        ("m, count(*) FROM (SELECT month(ts) AS m FROM sales) GROUP BY ALL HAVING m > 1", "r"),
        ("month(ts) AS m, count(*) FROM sales GROUP BY ALL HAVING m = 1 AND sum(price) > 0", "r"),
    ],
)
def test_group_by_all_keeps_the_keys_that_having_adds(
    stored: PlanningGateway, sql: str, rollup: str
) -> None:
    plan = stored.plan(sql := f"SELECT {sql} ORDER BY ALL")
    assert plan.datasets[0].rollup == rollup
    assert stored.world.run(plan) == stored.world.expected(sql)

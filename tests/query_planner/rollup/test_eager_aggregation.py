"""Grouping a table's rows before left joins and percentiles does not change DuckDB's results."""

# ruff: noqa: E501 - one statement per line
from __future__ import annotations

import os
import random
import re
from collections.abc import Iterator

import duckdb
import pytest
from batches import sample_size
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.plan import QueryPlan

pytestmark = pytest.mark.property

COUNT = int(os.environ.get("ACCEL_EAGER_STATEMENTS", sample_size(80)))
TABLES = {
    "visits": (
        """SELECT i AS id, DATE '2024-01-01' + (i // 10000)::INTEGER AS day, nullif(hash(i) % 40, 7)::INTEGER AS shop,
            nullif(i % 7, 0)::INTEGER AS items, (hash(i + 1) % 20 / 4)::DECIMAL(10, 2) AS price,
            [0.0, -0.0::DOUBLE, 1.5][i % 3 + 1] AS zero, i % 5 = 0 AS is_new, if(shop = 3, 'n/a', (i % 4)::VARCHAR) AS code
        FROM range(300000) t(i)""",
        "day(day) // 20",
    ),
    # Some keys are missing, some occur twice and one is NULL.
    "shops": ("SELECT nullif(i % 30, 29)::INTEGER AS shop, 'town ' || i % 9 AS town, (i % 4)::INTEGER AS size FROM range(35) t(i)", "0"),
}  # fmt: skip
GRAMMAR = {
    "statement": (
        *["SELECT {key} AS k, {value} AS a, {value} AS b FROM {joined} {where} GROUP BY 1 {last}"] * 4,
        "SELECT town, {value} FROM {joined} {where} GROUP BY ROLLUP (town)",
        "SELECT {value}, {value} FROM {joined} {where}",
        "FROM {joined} SELECT town, {value} AS a {where} GROUP BY ALL",
        "SELECT town, rank() OVER (ORDER BY {value}) AS r FROM {joined} {where} GROUP BY town",
        "SELECT town, count(*) FROM {joined} GROUP BY 1 UNION ALL SELECT town, size FROM shops ORDER BY count(*)",
        "WITH top AS (SELECT town, {value} AS a FROM {joined} {where} GROUP BY 1) SELECT max(a), count(*) FROM top",
        "SELECT size AS items, {value} AS a FROM {joined} WHERE items > 2 GROUP BY 1",
        "SELECT size AS s, {value} AS a FROM {joined} WHERE s > 1 GROUP BY 1",
        *["SELECT {percentile} AS p, {value} AS a FROM visits v {where}"] * 3,
        "SELECT is_new, {percentile} AS p FROM visits v {where} GROUP BY 1",
    ),
    "joined": (
        *["visits v LEFT JOIN shops s ON s.shop = v.shop", "visits AS v LEFT OUTER JOIN shops s USING (shop)"] * 2,
        "visits v LEFT JOIN shops s ON s.shop = v.shop AND size < items",
        "visits v LEFT JOIN (SELECT * FROM shops WHERE size > 0) s ON s.shop = v.shop LEFT JOIN shops t(a, b, c) ON a = size",
        "visits v LEFT JOIN shops s ON s.shop = v.shop JOIN (SELECT 1 AS one) ON size = one",
        "visits v FULL JOIN shops s ON s.shop = v.shop",
        "(SELECT * FROM visits WHERE items > 1) v LEFT JOIN shops s ON s.shop = v.shop",
    ),
    "key": ("town", "town", "v.shop", "size + items", "zero::VARCHAR", "coalesce(town, 'none') || is_new", "week(day)"),
    "value": (
        "count(*)", "sum(price)", "avg(items)", "count(items)", "count(town)", "max(code)", "min(zero)::INTEGER",
        "sum(price * items)", "sum(items * size)", "count(DISTINCT items)", "count(DISTINCT town)", "max(size)",
        "sum(price) FILTER (WHERE is_new)", "count(*) FILTER (WHERE size = 1)", "round(stddev(items), 6)",
        "count(*) FILTER (WHERE day >= '2024-01-15')", "sum(CASE WHEN v.shop <> 3 THEN code::INTEGER END)",
        "sum(CASE WHEN s.shop <> 3 THEN code::INTEGER END)", "bool_or(is_new)", "approx_count_distinct(items)",
        "count(v.shop)", "sum(2)", "count(v)", "sum(id)",
    ),
    "percentile": (
        "median(price)", "quantile_cont(items, [0.1, 0.95])", "quantile_disc(price * items, 0.3)",
        "median(price) FILTER (WHERE is_new)", "list(items ORDER BY items)[CAST(0.9 * count(items) AS BIGINT)]",
        "list(price ORDER BY price DESC)[-2]",
    ),
    "where": (
        "", "", "WHERE day >= '2024-01-03'", "WHERE(day BETWEEN '2024-01-02' AND '2024-01-29' AND items IN (1, 2))",
        "WHERE price > 99", "WHERE is_new OR v.shop < 9", "WHERE town <> 'town 1'", "WHERE shop > 2",
        "WHERE v.shop IN (SELECT size FROM shops)", "WHERE date_trunc('week', day) > '2024-01-01' AND code <> '1'",
    ),
    "last": ("", "", "HAVING count(*) > 900", "ORDER BY k DESC, sum(items) LIMIT 3"),
}  # fmt: skip


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    with planning_gateway(1, {}, tables=TABLES, replicated={"shops"}, counts_values=True) as found:
        yield found


def is_eager(plan: QueryPlan) -> bool:
    return any("grouped before" in reason for reason in plan.reasons)


def result(relation: duckdb.DuckDBPyRelation) -> tuple[object, ...]:
    rows = (
        [f"{x:.12g}" if isinstance(x, float) else repr(x) for x in r] for r in relation.fetchall()
    )
    return relation.columns, relation.types, sorted(rows)


def test_random_statements_keep_their_results(gateway: PlanningGateway) -> None:
    rng, world, changed = random.Random(0), gateway.world, 0
    for _ in range(COUNT):
        sql = "{statement}"
        while "{" in sql:
            sql = re.sub(r"\{(\w+)\}", lambda found: rng.choice(GRAMMAR[found[1]]), sql)
        try:
            expected = result(world.plain.sql(sql))
        except duckdb.Error:
            continue
        if is_eager(plan := gateway.plan(sql)):
            changed += 1
            assert result(world.relation(plan)) == expected, sql
    assert changed > COUNT / 5


RANKING = "SELECT town, sum(price) AS total FROM visits v LEFT JOIN shops s ON s.shop = v.shop {} GROUP BY 1"


@pytest.mark.parametrize(
    ("dialect", "sql"),
    [
        *((dialect, RANKING.format("WHERE items > 1")) for dialect in ("duckdb", "postgres", "mysql")),
        ("postgres", "SELECT percentile_cont(0.95) WITHIN GROUP (ORDER BY items) FROM visits"),
        ("postgres", "SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY items) FROM visits"),
    ],
)  # fmt: skip
def test_each_dialect_gains(gateway: PlanningGateway, dialect: str, sql: str) -> None:
    plan = gateway.plan(sql, dialect)
    assert is_eager(plan)
    rows = sorted(gateway.world.relation(plan).fetchall(), key=repr)
    assert rows == sorted(gateway.world.plain.sql(sql).fetchall(), key=repr)


@pytest.mark.parametrize(
    "sql",
    [
        RANKING.format("WHERE day = '2024-01-05'"),
        RANKING.format("WHERE day >= '2024-01-05' AND day < '2024-01-07'"),
        RANKING.format("").replace("LEFT JOIN", "JOIN"),
        RANKING.format("").replace("s.shop = v.shop", "s.shop = v.id"),
        "SELECT median(id) FROM visits",
    ],
)
def test_statement_that_would_not_gain_is_unchanged(gateway: PlanningGateway, sql: str) -> None:
    assert not is_eager(gateway.plan(sql))


def test_filters_of_a_known_tile_apply_to_the_right_table(gateway: PlanningGateway) -> None:
    """From its second combination of filters on, a tile is compiled apart from them."""
    conditions = (
        "items > 1",
        "size = 1",
        "code <> '2' AND is_new = true",
        "items < 3 AND size = 2",
    )
    for condition in conditions * 3:
        plan = gateway.plan(sql := RANKING.format(f"WHERE day >= '2024-01-02' AND {condition}"))
        assert is_eager(plan) == ("size" not in condition)
        assert result(gateway.world.relation(plan)) == result(gateway.world.plain.sql(sql))


def test_parameters_keep_their_numbers(gateway: PlanningGateway) -> None:
    sql = "SELECT size + ?, count(*) FROM visits v LEFT JOIN shops s ON s.shop = v.shop AND size < ? WHERE items = ? GROUP BY size HAVING count(*) > ?"
    plan, values = gateway.plan(sql), [100, 3, 5, 9000]
    assert is_eager(plan)
    found = gateway.world.sharded.sql(plan.fragments[0].sql, params=values)
    assert sorted(found.fetchall(), key=repr) == sorted(
        gateway.world.plain.sql(sql, params=values).fetchall(), key=repr
    )

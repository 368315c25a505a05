"""A condition on a column that a subquery computes prunes shards, and gives DuckDB's result."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product

import pytest
from planning_gateway import TABLES, PlanningGateway, planning_gateway

BUCKETS = "SELECT CAST(date_trunc('month', sold) AS DATE) AS m, sum(price) AS s FROM sales"
MONTHS = f"{BUCKETS} GROUP BY 1"
PADDED = BUCKETS.replace("sales", "products p LEFT JOIN sales ON id = 2000 * p.product")
ALL = 4


@pytest.fixture(scope="module", params=[1, 2], ids=["one host", "two hosts"])
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    tables = {name: TABLES[name] for name in ("sales", "products")}
    with planning_gateway(request.param, {}, tables=tables) as found:
        yield found


def shards_read(gateway: PlanningGateway, sql: str, dialect: str = "duckdb") -> int:
    plan = gateway.plan(sql, dialect)
    found, expected = gateway.world.relation(plan), gateway.world.plain.sql(sql)
    assert sorted(found.fetchall(), key=repr) == sorted(expected.fetchall(), key=repr), sql
    return next(one.shards for one in plan.datasets if one.dataset_id.name == "sales")


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT m, s FROM ({MONTHS}) v WHERE m >= '2024-03-01' AND m < '2024-04-01'",
        f"WITH v(a, b) AS ({MONTHS}) SELECT b FROM v WHERE a = DATE '2024-02-01'",
        f"SELECT s FROM (SELECT * FROM ({MONTHS}) v) w WHERE m > '2024-03-01'",
        f"SELECT 1 FROM (SELECT extract(month FROM m) k FROM ({MONTHS}) v GROUP BY 1) w WHERE k=2",
        f"SELECT s FROM products LEFT JOIN ({MONTHS}) v ON m = '2024-02-01' AND product = 1",
    ],
)
def test_period_of_buckets_reads_one_shard(
    gateway: PlanningGateway, dialect: str, sql: str
) -> None:
    assert shards_read(gateway, sql, dialect) == 1


def test_other_subqueries_lose_no_row(gateway: PlanningGateway) -> None:
    subqueries = [
        MONTHS,
        f"{MONTHS} ORDER BY 1 LIMIT 2",
        f"{BUCKETS} GROUP BY ROLLUP (1)",
        f"{PADDED} GROUP BY 1",
        f"{MONTHS} UNION ALL SELECT DATE '2024-03-01', 1",
        f"{MONTHS} EXCEPT SELECT DATE '2024-03-01', 1",
        f"{MONTHS} UNION ALL BY NAME SELECT 1 AS s",
        f"SELECT m, sum(s) OVER (ORDER BY m) AS s FROM ({MONTHS})",
        f"SELECT m, s FROM products LEFT JOIN ({MONTHS}) ON month(m) = product",
        f"SELECT * REPLACE (m + 31 AS m) FROM ({MONTHS})",
        f"SELECT max(m) AS m, sum(s) AS s FROM ({MONTHS})",
    ]
    sources = ["({}) v", "products LEFT JOIN ({}) v ON month(m) = product"]
    conditions = ["m = '2024-03-01'", "m IS NULL", "m < '2024-02-01' OR m IS NULL", "month(m) <> 2"]
    counts = [
        shards_read(gateway, f"SELECT m, s FROM {source.format(subquery)} WHERE {condition}")
        for subquery, source, condition in product(subqueries, sources, conditions)
    ]
    assert min(counts) < ALL == max(counts)


def test_long_chain_of_definitions_is_traced_once(gateway: PlanningGateway) -> None:
    step = "c{} AS (SELECT year(k) * 100 + month(k) AS k FROM c{} GROUP BY 1)"
    chain = ", ".join(step.format(n + 1, n) for n in range(40))
    sql = f"WITH c0 AS (SELECT sold AS k FROM sales), {chain} SELECT k FROM c40 WHERE k = 202403"
    assert gateway.plan(sql).datasets[0].shards == ALL

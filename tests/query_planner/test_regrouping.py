"""Aggregates of grouped subqueries and of UNION ALL read rollups, with DuckDB's results."""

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

from accel_dask.query_planner.binding import bound_statement, flattened
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.templates import SqlTemplate

pytestmark = pytest.mark.property

COUNT = int(os.environ.get("ACCEL_REGROUPED_STATEMENTS", sample_size(200)))
_ROWS = """SELECT DATE '2024-01-01' + (i // {per_day})::INTEGER AS day, nullif(i % 3, 2)::INTEGER AS shop,
    nullif(hash(i) % 150, 7)::INTEGER AS customer, nullif(i % 7, 0)::{whole} AS quantity,
    (i % 40 / 4)::DECIMAL({digits}) AS price, [0.0, -0.0::DOUBLE][i % 2 + 1] AS zero FROM range(9000) t(i)"""
TABLES = {
    "web": (_ROWS.format(per_day=600, whole="INTEGER", digits="10, 2"), "week(day)"),
    "store": (_ROWS.format(per_day=900, whole="BIGINT", digits="12, 3"), "0"),
    "shops": ("SELECT (i % 2)::INTEGER AS shop, 'town ' || i AS town FROM range(3) t(i)", "0"),
}
_MEASURES = "count(*), avg(quantity), sum(price), min(price), max(price), count(customer)"
ROLLUPS = {
    "web": [f"daily: day, shop; {_MEASURES}, bitstring_agg(customer, 0, 149)"],
    "store": [f"daily: day, shop; {_MEASURES}"],
}
GRAMMAR = {
    "grouped": (
        *["SELECT {outer0} FROM ({inner}) s {outer1}"] * 3, "SELECT {outer0} FROM ({inner}) {outer1}",
        *["WITH s AS ({inner}) SELECT {outer0} FROM s {outer1}"] * 2,
        "WITH s(shop, day) AS ({inner}) SELECT {outer0} FROM s {outer1}",
        "SELECT {outer0} FROM ({inner}) s JOIN (SELECT town, shop AS k FROM shops) t ON k = shop {outer1}",
    ),
    "inner": (
        *["SELECT day, shop, customer, {part} AS n FROM web {where} GROUP BY {by} {last}"] * 3,
        "SELECT day, shop, {part} AS n, avg(price) AS m, customer FROM web {where} GROUP BY ALL {last}",
        "SELECT day, shop, {part} AS n, max(customer) AS customer FROM web {where} GROUP BY 1, 2, customer",
        "SELECT DISTINCT shop, customer, DATE '2024-01-02' AS day, 1 AS n FROM web {where}",
        "SELECT DISTINCT shop, customer FROM web {where}", "SELECT DISTINCT day, customer FROM web {last}",
        "SELECT DISTINCT zero::VARCHAR AS shop, zero AS customer FROM web",
        "SELECT customer, {part} AS n FROM web {where} GROUP BY customer {last}",
        "SELECT day, shop % 1 AS shop, {part} AS n FROM web JOIN shops USING (shop) GROUP BY 1, 2, town",
    ),
    "by": ("1, 2, 3", "customer, shop, day", "day, shop, customer, quantity", "ROLLUP (day, shop, customer)"),
    "last": (*[""] * 9, "ORDER BY 1", "HAVING count(*) > 2", "ORDER BY ALL LIMIT 50", "ORDER BY nosuch"),
    "part": (
        "sum(price)", "sum(quantity)", "sum(quantity)::BIGINT", "sum(price)::INTEGER", "count(*)",
        "count(quantity)", "max(price)", "min(price)", "count(*) FILTER (WHERE quantity > 2)",
        "sum(price) FILTER (WHERE shop = 1)", "count(DISTINCT quantity)", "sum(price) + 1", "avg(quantity)",
        "coalesce(sum(quantity), 0)", "coalesce(sum(quantity), 1)", "count(*)::DECIMAL(20, 0)", "sum(price)",
    ),
    "total": (
        "sum(n)", "sum(n)", "sum(n)", "max(n)", "min(n)", "count(*)", "count(*)", "count(customer)", "count(n)",
        "sum(n)", "sum(n)", "sum(n)", "sum(n)", "count(DISTINCT customer)", "count(*)", "min(day)",
        "count(DISTINCT customer)", "max(shop)", "sum(shop)", "count(1)", "sum(n) FILTER (WHERE shop = 1)",
        "sum(DISTINCT n)", "count(*) FILTER (WHERE shop = 1)", "sum(n * 2)", "count(CASE WHEN n > 0 THEN 1 END)", "avg(n)", "count(shop)",
    ),
    "where": ("", "", "WHERE day >= DATE '2024-01-05'", "WHERE shop = 1 OR shop IS NULL", "WHERE day > '2030-01-01'"),
    "union": (
        "SELECT {outer0} FROM ({branches}) s {outer1}", "SELECT {outer0} FROM ({branches}) {outer1}",
        "WITH s AS ({branches}) SELECT {outer0} FROM s {outer1}",
        "WITH web AS ({branches}) SELECT {outer0} FROM web {outer1}",
        "SELECT {outer0} FROM ({branches}) s {side} JOIN shops USING (shop) {outer1}",
        "SELECT {outer0} FROM shops {side} JOIN ({branches}) s USING (shop) {outer1}",
    ),
    "side": ("", "", "LEFT", "RIGHT", "FULL", "SEMI", "ANTI"),
    "branches": (
        "{first} {op} {branch}", "{first} {op} {branch}", "({first}) {op} ({branch} {op} {branch})",
        "{first} {op} {branch} ORDER BY ALL LIMIT 99",
    ),
    "op": (*["UNION ALL"] * 8, "UNION", "UNION ALL BY NAME", "EXCEPT ALL"),
    "first": ("SELECT day, shop, customer, {value} AS n FROM web {where}",),
    "branch": (
        "SELECT day, shop, customer, {value} FROM store {where}",
        "SELECT day + 1, 5, NULL, {value} AS shop FROM store t {where}",
        "SELECT day, customer AS shop, shop AS customer, {value} AS n FROM web",
        "SELECT day, shop, 1, sum(price) FROM store GROUP BY 1, 2",
    ),
    "value": ("price", "price", "quantity", "0", "NULL", "-price"),
}  # fmt: skip
OUTER = (
    ("{total}", "{where}"),
    ("{total} AS a, {total} AS b", ""),
    ("shop, {total}", "{where} GROUP BY 1"),
    ("day, shop, {total} AS n", "GROUP BY ALL ORDER BY n, 1, 2 LIMIT 5"),
    ("shop, {total} AS n", "GROUP BY shop HAVING n > 100"),
    ("week(day) AS w, {total} AS t", "GROUP BY w HAVING {total} > 3"),
    ("day, sum({total}) OVER (ORDER BY day) AS t", "GROUP BY day"),
    ("{total}", "WHERE n > 2"),
    ("DISTINCT shop", "{where}"),
)


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    with planning_gateway(1, ROLLUPS, tables=TABLES, replicated={"shops"}) as found:
        yield found


def random_statement(rng: random.Random, kind: str) -> str:
    items, clauses = rng.choice(OUTER)
    rules, sql = {**GRAMMAR, "outer0": (items,), "outer1": (clauses,)}, f"{{{kind}}}"
    while "{" in sql:
        sql = re.sub(r"\{(\w+)\}", lambda found: rng.choice(rules[found[1]]), sql)
    return sql


def result(relation: duckdb.DuckDBPyRelation) -> tuple[object, ...]:
    rows = (
        [f"{x:.12g}" if isinstance(x, float) else repr(x) for x in r] for r in relation.fetchall()
    )
    return relation.columns, relation.types, sorted(rows)


@pytest.mark.parametrize("kind", ["grouped", "union"])
def test_random_statements_keep_their_results(gateway: PlanningGateway, kind: str) -> None:
    """Run the flattened form whether or not it reads a rollup."""
    rng, world, changed = random.Random(kind), gateway.world, 0
    for sql in (random_statement(rng, kind) for _ in range(COUNT)):
        try:
            expected = result(world.plain.sql(sql))
        except duckdb.Error:
            continue
        names = bound_statement(Statement(sql), world.context)
        if (flat := flattened(names, world.context)) is not names:
            changed += 1
            written = SplicedText(flat.parsed, flat.parsed.edits).all()
            text = SqlTemplate.parse(written).fill(flat.parsed.assumptions.examples)
            assert result(world.plain.sql(text)) == expected, (sql, text)
            assert result(world.relation(gateway.plan(sql))) == expected, sql
    assert changed > COUNT / 20


BOTH = "(SELECT day, shop, price FROM web UNION ALL SELECT day, shop, price FROM store) AS s"


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) AS n FROM (SELECT DISTINCT customer FROM web WHERE day >= '2024-01-03') s",
        "SELECT day, count(*) AS n FROM (SELECT day, customer FROM web GROUP BY 1, 2) s GROUP BY 1",
        "WITH d AS (SELECT DISTINCT day, customer FROM web) SELECT count(DISTINCT customer) AS n FROM d WHERE day < '2024-01-09'",
        "SELECT shop, sum(q) AS q, sum(n) AS n FROM (SELECT shop, customer, sum(quantity) AS q, count(*) AS n FROM web GROUP BY 1, 2) s GROUP BY 1",
        "SELECT shop, count(*) AS n, max(price) AS p FROM (SELECT day, shop, price FROM web UNION ALL SELECT day, shop, price FROM web WHERE shop = 1) s GROUP BY 1",
        f"SELECT shop, sum(price) AS p FROM {BOTH} WHERE day >= '2024-01-03' GROUP BY 1",
        "SELECT sum(CASE WHEN tag = 1 THEN price END) AS p FROM (SELECT 1 AS tag, price FROM web UNION ALL SELECT 2, price FROM store) s",
        f"SELECT count(*) AS n FROM {BOTH} JOIN shops t ON s.shop = t.shop WHERE town <> 'town 0'",
    ],
)
def test_statement_reads_only_rollups(gateway: PlanningGateway, sql: str, dialect: str) -> None:
    plan, world = gateway.plan(sql, dialect), gateway.world
    assert {one.rollup for one in plan.datasets if one.dataset_id.name != "shops"} == {"daily"}
    assert set(world.relation(plan).fetchall()) == set(world.plain.sql(sql).fetchall())


@pytest.mark.parametrize("kind", ["BIGINT", "HUGEINT", "DECIMAL(30, 2)", "DECIMAL(38, 0)"])
def test_sum_can_have_any_wide_type(gateway: PlanningGateway, kind: str) -> None:
    inner = f"SELECT shop, customer, sum(quantity)::{kind} AS q FROM web GROUP BY 1, 2"
    sql, world = f"SELECT shop, sum(q) AS q FROM ({inner}) s GROUP BY 1", gateway.world
    plan = gateway.plan(sql)
    assert plan.datasets[0].rollup == "daily"
    assert result(world.relation(plan)) == result(world.plain.sql(sql))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM (SELECT DISTINCT shop + 1, -shop FROM web)",
        "SELECT count(*) FROM (SELECT date_trunc('month', day) FROM web GROUP BY 1) s",
        f"(SELECT shop FROM {BOTH} WHERE shop = 0 OR day < '2024-01-03' GROUP BY 1) ORDER BY count(*) DESC LIMIT 1",
        f"(SELECT shop FROM {BOTH} GROUP BY 1) ORDER BY s.shop",
        f"SELECT shop < 9 AND true AS k, count(*) FROM {BOTH} GROUP BY ALL HAVING shop < 9 AND true AND count(*) > 0",
        "SELECT k, count(*) FROM ((SELECT 16777217 AS k FROM web UNION ALL SELECT 1::FLOAT FROM store) UNION ALL SELECT 2::DOUBLE FROM web) GROUP BY 1",
        "SELECT sum(n) FROM (SELECT shop, count(web.*) AS n FROM web GROUP BY 1) UNION ALL SELECT count(*) FROM (SELECT DISTINCT customer FROM web)",
        "SELECT NOT k, k AND count(*) > 1 FROM (SELECT shop = 1 AS k FROM web) GROUP BY k",
        "SELECT k AND count(*) > 1 FROM (SELECT shop = 1 AND quantity > 1 AS k FROM web) GROUP BY k",
        "SELECT k, count(*) FROM (SELECT shop < 5 AND quantity > 1 AS k FROM web) GROUP BY ALL HAVING k AND true",
    ],
)
def test_unusual_statement_keeps_its_result(gateway: PlanningGateway, sql: str) -> None:
    world = gateway.world
    assert result(world.relation(gateway.plan(sql))) == result(world.plain.sql(sql))


def test_original_runs_if_no_rollup_helps(gateway: PlanningGateway) -> None:
    """The author has grouped first, so that the pattern is matched only once for each customer."""
    sql = "SELECT regexp_matches(customer::VARCHAR, '7$') AS k, sum(n) FROM (SELECT customer, count(*) AS n FROM web GROUP BY 1) GROUP BY 1"
    assert gateway.plan(sql).fragments[0].sql.count("GROUP BY") == 2


@pytest.mark.parametrize(
    "inner",
    [
        "SELECT customer, price, count(*) AS n FROM web GROUP BY 1",
        "SELECT customer, sum(day) AS m, count(*) AS n FROM web GROUP BY 1",
        "SELECT customer, avg(customer::VARCHAR) AS m, count(*) AS n FROM web GROUP BY 1",
        "SELECT customer, count(sum(price)) AS m, count(*) AS n FROM web GROUP BY 1",
        "SELECT customer, count(day + day) AS m, count(*) AS n FROM web GROUP BY 1",
        "SELECT sum(count(*)) AS n FROM web GROUP BY customer",
        "SELECT customer, count(*) AS n FROM web GROUP BY 1 ORDER BY price",
        "SELECT customer, count(*) AS n FROM web WHERE n > 1 GROUP BY 1",
    ],
)
def test_invalid_subquery_still_fails(gateway: PlanningGateway, inner: str) -> None:
    with pytest.raises(duckdb.BinderException):
        gateway.world.relation(gateway.plan(f"SELECT sum(n) FROM ({inner}) s"))

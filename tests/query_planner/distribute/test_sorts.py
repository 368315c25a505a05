"""Statements that need only a few of their sorted rows do not sort all of them."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import permutations, product

import pytest
from cut_site import Site, cut_site
from planning_gateway import planning_gateway

ROWS = 24_000
EVENTS = f"""
SELECT i AS k, i % 5 AS g, nullif(i, {ROWS - 1}) AS late_null, nullif(hash(i) % 7, 0)::INT AS few,
    [hash(i) % 99_991 / 7, NULL, 'nan', 'inf', '-inf'][greatest(1, i % 200 - 194)] AS x,
    CASE WHEN i % 61 = 0 THEN i + {ROWS} ELSE i END AS periodic
FROM range({ROWS}) r(i)
"""


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS, rows=ROWS) as site:
        yield site


@pytest.mark.parametrize("order", ["ASC", "DESC", "ASC NULLS FIRST", "DESC NULLS FIRST"])
@pytest.mark.parametrize(("key", "function"), [("periodic", "_null("), ("late_null", "first(")])
def test_first_element_needs_no_list(site: Site, key: str, function: str, order: str) -> None:
    first = f"list(x ORDER BY {key} {order})[1]"
    filtered = f"list_extract(array_agg(few ORDER BY e.{key} {order}) FILTER (g = 4), 1)"
    for rest in ("", "WHERE x = -1", "GROUP BY ROLLUP (g)", "GROUP BY floor(sqrt(k))"):
        sql = f"SELECT {first} AS a, -{filtered} AS b FROM events e {rest}"
        assert site.physical(sql).count(function) == 2
        assert not site.differs(sql)


@pytest.mark.parametrize(
    "kind",
    ["TINYINT", "UBIGINT", "HUGEINT", "DOUBLE", "DECIMAL(4, 1)", "VARCHAR", "BLOB", "JSON"],
)
def test_first_element_keeps_its_type(kind: str) -> None:
    with cut_site(f"SELECT i AS k, CAST(i::VARCHAR AS {kind}) AS v FROM range(40) r(i)") as site:
        sql = "SELECT list(v ORDER BY k DESC)[1] AS a FROM events"
        assert "list" not in site.physical(sql)
        assert not site.differs(sql)
        assert site.engine.sql(site.physical(sql)).types == site.oracle.sql(sql).types


@pytest.mark.parametrize("value", ["-(0::FLOAT)", "-(0::DOUBLE)", "[-(0::DOUBLE)]"])
@pytest.mark.parametrize("key", ["i", "nullif(i, 7)"])
def test_first_element_keeps_the_sign_of_zero(value: str, key: str) -> None:
    with cut_site(f"SELECT i AS k, {key} AS t, {value} AS v FROM range(40) r(i)") as site:
        assert not site.differs("SELECT list(v ORDER BY t)[1] AS a FROM events")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT list(k ORDER BY k)[CAST(0.9 * count(*) AS BIGINT)] = ANY([9, 4]) AS a FROM events",
        "SELECT list(k ORDER BY periodic)[2] AS a FROM events",
        "SELECT list(k ORDER BY g, periodic)[1] AS a FROM events",
        "SELECT list(DISTINCT k ORDER BY k)[1] AS a FROM events",
        "SELECT list(k ORDER BY periodic)[1] FROM events",
        "SELECT list(i ORDER BY k NULLS FIRST)[1] a FROM range(-1, 3) r(i) LEFT JOIN events ON k=i",
    ],
)
def test_other_elements_are_taken_from_the_list(site: Site, sql: str) -> None:
    assert "list(" in site.physical(sql)
    assert not site.differs(sql)


@pytest.mark.parametrize(
    ("key", "source", "is_dropped"),
    [
        ("k", "events", True),
        ("(e.k) DESC", "(SELECT * FROM events WHERE g > 1) e", True),
        ("late_null DESC", "events WHERE k < 100", True),
        ("late_null DESC", "events", False),
        ("k", "(SELECT g, late_null AS k FROM events)", False),
        ("k", "(SELECT g, k FROM events UNION ALL SELECT 1, NULL)", False),
        ("k", "(SELECT g, k FROM events UNION ALL BY NAME SELECT 1 AS g)", False),
        ("k", "(SELECT g, k FROM events GROUP BY ROLLUP (g, k))", False),
        ("k", "events GROUP BY ROLLUP (g, k)", False),
        ("k", "(VALUES (1, 1), (1, -1)) v(g, n) LEFT JOIN (SELECT k FROM events) ON k = n", False),
        ("k", "events FULL JOIN (VALUES (1, NULL::BIGINT)) v(g, k) USING (g, k)", False),
    ],
)
def test_nulls_first_is_dropped_only_without_nulls(
    site: Site, key: str, source: str, is_dropped: bool
) -> None:
    window = f"row_number() OVER (PARTITION BY g ORDER BY {key} NULLS FIRST)"
    sql = f"SELECT * FROM (SELECT g, k, {window} AS r FROM {source}) WHERE r <= 2"
    assert not site.differs(sql)
    assert ("NULLS FIRST" not in site.physical(sql)) == is_dropped


@pytest.mark.parametrize(("hosts", "rollups"), [(1, ["r: quantity; count(*)"]), (2, [])])
def test_one_of_several_percentiles_is_computed_from_counts(hosts: int, rollups: list[str]) -> None:
    with planning_gateway(hosts, {"sales": rollups}) as gateway:
        for index in ("1", "2", "0", "3", "-1", "1:1"):
            sql = f"SELECT quantile_disc(quantity, [0.2, 0.9])[{index}] AS q FROM sales"
            plan, world = gateway.plan(sql), gateway.world
            assert bool(plan.datasets[0].rollup) == bool(rollups)
            assert world.run(plan) == world.expected(sql)


def test_nulls_first_depends_on_the_shards_of_its_own_table(site: Site) -> None:
    window = "row_number() OVER (ORDER BY late_null NULLS FIRST) AS r"
    ctes = [f"a AS (SELECT k, {window} FROM events)", "b AS (SELECT k FROM events WHERE k = 1)"]
    for order, tables in product(permutations(ctes), ["a, b", "b, a", "b, b AS c, a"]):
        assert not site.differs(f"WITH {', '.join(order)} SELECT a.k FROM {tables} WHERE r = 1")


def test_translated_statements_avoid_the_sort() -> None:
    first = "SELECT * FROM (SELECT id, row_number() OVER (PARTITION BY store ORDER BY id {}) AS r "
    first += "FROM sales) s WHERE r = 1"
    with planning_gateway(1, {}) as gateway:
        for dialect, order in (("postgres", "DESC"), ("mysql", "ASC")):
            assert "NULLS FIRST" not in gateway.plan(first.format(order), dialect).fragments[0].sql

"""Pulling up a subquery changes neither the rows nor the column names, and exposes no column."""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import duckdb
import pytest
from planner_spread_world import SpreadWorld, world_of
from query_results import without_rewrites
from sqlglot import exp

from accel_dask.errors import InvalidQuery
from accel_dask.query_planner import binding
from accel_dask.query_planner.binding import bound_statement, flattened
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.rewrites.pull_up import pulled_up

pytestmark = pytest.mark.property

COUNT = int(os.environ.get("ACCEL_PULL_UP_QUERIES", "250"))
REJECTIONS = (duckdb.BinderException, InvalidQuery)
TABLES = {
    "t": "SELECT i % 3 AS a, nullif(i % 4, 0) AS b, i % 5 AS c, i AS hidden FROM range(30) r(i)",
    "u": "SELECT i AS a, i % 2 AS d FROM range(1, 5) r(i)",
}
# The few names collide often, so that many statements are invalid or have surprising meanings.
GRAMMAR = {
    "statement": (
        "SELECT {tail0} FROM {source} {tail1}",
        "WITH {cte} AS (SELECT 7 a, 1 b, 2 c, 1 d) SELECT {tail0} FROM {source} {tail1}",
        "WITH w AS ({inner}) SELECT {tail0} FROM w s {join} {tail1}",
        "WITH t AS ({inner}), u AS (SELECT 7 a, 1 d) SELECT {tail0} FROM t s {join} {tail1}",
        "WITH v AS (SELECT * FROM t), w AS (SELECT {items} FROM v) SELECT {tail0} FROM w s {tail1}",
        ("WITH w AS NOT MATERIALIZED ({inner}) "
        "(SELECT {tail0} FROM w s {tail1}) UNION ALL (SELECT {tail0} FROM w s {tail1})"),
    ),
    "source": (
        "({inner}) s {join}", "({inner}) s", "({inner})", "({inner}) s(b, a)",
        "(({inner}) s JOIN u v ON s.b = v.d) {join}",
        "((u CROSS JOIN u v) LEFT JOIN ({inner}) s ON u.d = s.b)",
        "u JOIN ({inner}) s ON u.d = s.b", "u LEFT JOIN ({inner}) s ON u.d = s.b",
        "u LEFT JOIN ({inner}) s ON s.b = d OR s.a = 1", "u FULL JOIN ({inner}) s ON u.d = s.b",
        "u LEFT JOIN ({inner}) s ON s.b = d RIGHT JOIN u v ON v.a = s.a",
        "u LEFT JOIN ({inner}) s ON u.a = s.a AND s.b > d",
        "t v LEFT JOIN ({inner}) s ON v.b IS NOT DISTINCT FROM s.b",
    ),
    "in": ("IN", "NOT IN", "> ANY"),
    "cte": ("t", "u", "v", "v"),
    "join": (
        "", "", "JOIN u v ON s.b = v.d", "JOIN t ON s.b = t.hidden", "JOIN u USING (a)",
        "LEFT JOIN u ON s.b = d", "RIGHT JOIN u ON s.b = d",
    ),
    "inner": (
        "SELECT {items} FROM t", "SELECT {items} FROM t WHERE c > 1 OR b = 2",
        "SELECT {items} FROM t ORDER BY hidden DESC, 1",
        "SELECT {items} FROM t WHERE c {in} (SELECT {x} FROM {cte} s) OR b = 2",
        "WITH {cte} AS (SELECT * FROM t WHERE c > 0) SELECT {items} FROM {cte}",
        "SELECT t.a, b, d AS c FROM t JOIN u ON t.c = u.a",
        "SELECT t.a, b, d AS c FROM t LEFT JOIN u v ON t.c = v.a WHERE hidden > 1",
        "SELECT {items} FROM t LEFT JOIN u USING (a) WHERE c <> 2",
        "SELECT {items} FROM (SELECT a, c AS b, b AS c FROM t WHERE hidden > 3) q",
    ),
    "items": (
        "*", "a, b, c", "b AS a, a AS b, c", "a + c AS b, a AS A, 2 AS c", "a, coalesce(b, 9) AS b",
        "* EXCLUDE (hidden)", "* EXCLUDE (A, b), c AS a, a AS b",
        "a, b, -a AS c, c AS d", "a, b, a AS c", "1 AS a, 1.5 AS b, c", "a, 2 AS b, NULL::INT AS c",
    ),
    "x": ("a", "b", "a", "b", "c", "s.a", "s.b", "B", "(b)", "a - b", "{rare}"),
    "rare": (
        "d", "hidden", "s", "s.hidden", "(SELECT max(d) FROM u WHERE d < b)",
        "list_transform([a], lambda b: b * 2)[1]",
    ),
    "name": ("a", "b", "n", "hidden"),
}  # fmt: skip
TAILS = (
    ("sum({x}), count(*)", "WHERE {x} > 0"),
    ("{x}, sum({x})", "GROUP BY 1"),
    ("{x}, {x}, count({x}) AS {name}", "GROUP BY ALL HAVING {name} > 0"),
    ("{x} AS {name}, max({x})", "GROUP BY {name}"),
    ("b, sum({x}) AS {name}", "WHERE {x} < 2 GROUP BY b ORDER BY {name}, 1 LIMIT 2"),
    ("s.a, c, count(*)", "GROUP BY ROLLUP (s.a, c)"),
    ("DISTINCT {x}", "WHERE {x} IN (SELECT {name} FROM u)"),
)


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    with duckdb.connect(config={"threads": "1"}) as plain:
        without_rewrites(plain)
        for name, select in TABLES.items():
            plain.execute(f"CREATE TABLE {name} AS {select}")
        shards = {name: [plain.sql(f"FROM {name}").to_arrow_table()] for name in TABLES}
        found = world_of(random.Random(1), plain, shards, {*TABLES}, 1, set())
        # Otherwise the planner would reject an unknown column before the rewrite sees it.
        yield replace(found, context=replace(found.context, has_definitions=True))
        found.sharded.close()


def random_statement(rng: random.Random) -> str:
    tail = rng.choice(TAILS)
    rules = {**GRAMMAR, "tail0": tail[:1], "tail1": tail[1:]}
    sql = "{statement}"
    while "{" in sql:
        sql = re.sub(r"\{(\w+)\}", lambda found: rng.choice(rules[found[1]]), sql)
    return sql


def selects(world: SpreadWorld, sql: str) -> int:
    """Return the number of SELECTs that remain after the rewrite."""
    return len(bound_statement(Statement(sql), world.context).parsed.find_all(exp.Select))


def result(relation: duckdb.DuckDBPyRelation) -> tuple[object, ...]:
    return relation.columns, relation.types, sorted(map(repr, relation.fetchall()))


@pytest.mark.parametrize("has_definitions", [True, False])
def test_random_statements_give_duckdbs_results(
    world: SpreadWorld, has_definitions: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Also test the merges that are otherwise used only if a rollup is read.
    monkeypatch.setattr(binding, "pulled_up", partial(pulled_up, repeats=not has_definitions))
    world = replace(world, context=replace(world.context, has_definitions=has_definitions))
    rng, pulled = random.Random(1), 0
    for sql in (random_statement(rng) for _ in range(COUNT)):
        try:
            expected = result(world.plain.sql(sql))
        except duckdb.Error as error:
            if re.search("not found|does not have|mbiguous", str(error)):
                with pytest.raises(duckdb.BinderException if has_definitions else REJECTIONS):
                    world.relation(world.plan(sql))
            continue
        plan = world.plan(sql)
        assert result(world.relation(plan)) == expected, (sql, plan.fragments[0].sql)
        assert plan.statement is not None
        pulled += len(plan.statement.parsed.find_all(exp.Select)) < sql.count("SELECT")
    assert pulled > COUNT / 8


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("(t JOIN u USING (a))", "t JOIN u USING (a)"),
        ("( ((t CROSS JOIN u)) LEFT JOIN u v ON (b) = (v.d) ), u w", None),
        ("((t JOIN u ON b = d)JOIN u v ON v.a = c)RIGHT JOIN u w ON true", None),
        ("((FROM t LIMIT 3) JOIN u USING (a))", "(FROM t LIMIT 3) JOIN u USING (a)"),
        ("(t JOIN (u JOIN u v USING (a)) ON b = v.d)", "t JOIN (u JOIN u v USING (a)) ON b = v.d"),
        ("(t JOIN u USING (a)) j", "(t JOIN u USING (a)) j"),
        ("u v JOIN (t CROSS JOIN u) ON b = v.d", "u v JOIN (t CROSS JOIN u) ON b = v.d"),
    ],
)
def test_parentheses_around_leading_joins_are_removed(
    world: SpreadWorld, source: str, expected: str | None
) -> None:
    sql = f"SELECT count(*), sum(c) FROM {source}"
    parsed = bound_statement(Statement(sql), world.context).parsed
    if expected is None:
        assert not parsed.find_all(exp.Subquery)
    else:
        assert parsed.text.split() == sql.replace(source, expected).split()
    assert result(world.relation(world.plan(sql))) == result(world.plain.sql(sql))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT a FROM (SELECT * FROM t) s",
        "SELECT sum(a) FROM (SELECT * FROM t OFFSET 0) s",
        "SELECT sum(a) FROM (SELECT * EXCLUDE (b, B) FROM t) s",
        "SELECT sum(a) FROM (SELECT * EXCLUDE (t.b) FROM t) s",
        "SELECT count(*) FROM (SELECT * EXCLUDE (a, d) FROM u) s",
        "SELECT sum(a) FROM (SELECT * FROM (SELECT * FROM t OFFSET 0) q) s",
        "SELECT sum(r - r) FROM (SELECT random() AS r FROM t) s",
        "SELECT sum(n) FROM (SELECT count(*) OVER () AS n FROM t) s WHERE n > 1",
        "SELECT count(*) FROM (SELECT a, ? AS p FROM t) s",
        "SELECT count(*) FROM (SELECT a FROM t) s WHERE a IN (SELECT hidden AS hidden)",
        "SELECT max(hidden.abs()) FROM (SELECT a FROM t) s",
        "SELECT max(s.to_json()) FROM (SELECT a FROM t) s",
        "(SELECT DISTINCT a FROM (SELECT a FROM t) s) ORDER BY hidden",
        "WITH w AS MATERIALIZED (SELECT * FROM t) SELECT sum(a) FROM w",
        "WITH w AS (SELECT * FROM t) SELECT count(*) FROM w, w AS v",
        "WITH t AS NOT MATERIALIZED (SELECT * FROM t WHERE a > 1) SELECT count(*) FROM t, t AS v",
    ],
)
def test_subquery_is_not_pulled_up(world: SpreadWorld, sql: str) -> None:
    assert selects(world, sql) == sql.count("SELECT")


def test_ungrouped_column_is_rejected_although_it_is_computed_from_a_key(
    world: SpreadWorld,
) -> None:
    sql = "SELECT x, count(*) FROM (SELECT a, a + 1 AS x FROM t) s GROUP BY a"
    for run in (world.expected, world.answer):
        with pytest.raises(duckdb.BinderException):
            run(sql)


@pytest.mark.parametrize(("operator", "count"), [("=", 1), ("IS NOT DISTINCT FROM", 2), ("<>", 2)])
def test_expression_of_a_left_join_is_null_without_a_match(
    world: SpreadWorld, operator: str, count: int
) -> None:
    labels = "SELECT b, CASE WHEN c > 2 THEN 'high' ELSE 'low' END AS label FROM t"
    sql = f"SELECT label, count(*) FROM u LEFT JOIN ({labels}) s ON u.a {operator} s.b GROUP BY 1"
    assert selects(world, sql) == count
    assert result(world.relation(world.plan(sql))) == result(world.plain.sql(sql))


def test_parameters_keep_their_numbers(world: SpreadWorld) -> None:
    sql = "WITH w AS (SELECT b AS x FROM t WHERE c = ?) SELECT sum(x) + ? AS n FROM w WHERE x > ?"
    parsed = bound_statement(Statement(sql), world.context).parsed
    assert [mark.number for mark in parsed.marks] == [1, 0, 2]


def test_statement_that_would_be_too_long_is_not_printed(
    world: SpreadWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("accel_dask.sql.rewrites.pull_up.rewritten")
    sql = f"SELECT max(least({'x, ' * 99}x)) FROM (SELECT b || '{'b' * 1000}' AS x FROM t) s"
    assert selects(world, sql) == 2


@pytest.mark.parametrize(
    ("condition", "remaining"),
    [
        ("c IN (SELECT a FROM u)", 2),
        ("NOT EXISTS (SELECT 1 FROM u WHERE d > 1)", 2),
        ("c IN (SELECT a FROM u LIMIT 2)", 3),
        ("EXISTS (SELECT 1 FROM u WHERE d = b)", 3),
    ],
)
def test_uncorrelated_filter_is_pulled_up_unless_it_might_be_a_policy(
    world: SpreadWorld, condition: str, remaining: int
) -> None:
    sql = f"SELECT sum(a) FROM (SELECT a FROM t WHERE {condition}) s"
    for has_definitions, expected in ((True, 3), (False, remaining)):
        context = replace(world.context, has_definitions=has_definitions)
        names = bound_statement(Statement(sql), context)
        # Without a rollup, remote executors filter more rows if they run the whole wrapper.
        assert len(names.parsed.find_all(exp.Select)) == 3
        assert len(flattened(names, context).parsed.find_all(exp.Select)) == expected

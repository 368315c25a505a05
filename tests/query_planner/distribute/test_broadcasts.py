"""Small results and join keys that the coordinator sends to the other executors."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from typing import Final

import duckdb
import pytest
from batches import divided
from planner_spread_world import SpreadWorld, plain_database, spread_world, world_of

SUBQUERIES: Final = [
    "SELECT count(*) FROM flights WHERE price > (SELECT avg(price) FROM flights)",
    "SELECT sum(x) FROM flights WHERE gap = (SELECT x FROM hops WHERE label = 'h5') + 3",
    "SELECT max(x) FROM flights WHERE gap < (SELECT max(x) FROM hops WHERE leg > 9)",
    "SELECT count(*) FROM flights WHERE gap IN (SELECT x FROM hops ORDER BY x DESC LIMIT 5)",
    "SELECT count(*) FROM flights WHERE name NOT IN (SELECT label FROM hops)",
    "SELECT count(*) FROM flights WHERE (gap, small) IN (SELECT x, leg FROM hops WHERE cost < 2)",
    "SELECT sum(price / total) FROM flights, (SELECT sum(big) + 38 AS total FROM flights) AS t",
    """WITH best AS (SELECT name, sum(x) AS n FROM flights GROUP BY 1 ORDER BY n DESC LIMIT 2)
    SELECT flag, count(*), max(n), (SELECT min(n) FROM best) AS least
    FROM flights JOIN best USING (name) GROUP BY 1""",
    """WITH late AS (SELECT * FROM flights WHERE delay > 1),
    means AS (SELECT small, avg(price) AS mean FROM late GROUP BY 1)
    SELECT count(*) FROM late LEFT JOIN means USING (small) WHERE price > mean""",
    """SELECT count(*) FROM flights WHERE x > (SELECT avg(x) FROM hops
    WHERE cost > (SELECT min(fee) FROM flights))""",
    """SELECT count(*) FROM flights WHERE gap IN (SELECT max(x) FROM hops UNION
    SELECT min(gap) FROM flights)""",
    """SELECT x, count(*) AS n FROM flights WHERE gap IN (SELECT x FROM hops GROUP BY x
    ORDER BY sum(cost) DESC, x LIMIT 3) GROUP BY 1 ORDER BY n DESC, 1 LIMIT 2""",
]
JOINS: Final = [
    "SELECT f.x, h.leg FROM flights f JOIN hops h ON f.gap = h.x WHERE h.label = 'h5'",
    "SELECT f.x, h.leg FROM hops h LEFT JOIN flights f ON f.gap = h.x WHERE h.label = 'h5'",
    "SELECT f.x, h.leg FROM flights f JOIN hops h ON f.gap = h.x WHERE h.label = 'none'",
    """SELECT f.x, g.x AS y FROM hops h, flights f, flights g
    WHERE f.gap = h.x AND g.gap = f.x AND h.label = 'h5'""",
]
UNSELECTIVE: Final = [
    "SELECT f.x, h.leg FROM flights f JOIN hops h ON f.gap = h.x WHERE h.leg < 9 AND f.x > 3",
    "SELECT f.x, h.leg FROM flights f LEFT JOIN hops h ON f.gap = h.x AND h.label = 'h5'",
    "SELECT f.x, h.leg FROM flights f FULL JOIN hops h ON f.gap = h.x AND f.x = 7",
    "SELECT f.x FROM flights f ANTI JOIN hops h ON f.gap = h.x AND h.label = 'h5'",
    "SELECT f.x FROM flights f WHERE NOT EXISTS (FROM hops h WHERE h.x = f.gap AND h.leg = 1)",
    "SELECT h.x, (SELECT sum(x) FROM flights f WHERE f.gap = h.x) AS s FROM hops h WHERE h.leg = 1",
]
GATHER_BYTES: Final = 30_000
"""A limit under which the planner regards the tables as large."""

pytestmark = pytest.mark.property


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with plain_database() as plain:
        yield plain


@pytest.fixture(scope="module")
def world(plain: duckdb.DuckDBPyConnection) -> Iterator[SpreadWorld]:
    tables = {name: plain.table(name).to_arrow_table() for name in ("flights", "hops")}
    cuts = {name: [t.take([*range(n, len(t), 3)]) for n in range(3)] for name, t in tables.items()}
    world = world_of(random.Random(0), plain, cuts, set(), 3, set(), is_regular=True)
    with closing(world.sharded):
        yield world.with_quota(max_gather_bytes=GATHER_BYTES)


def check(world: SpreadWorld, sql: str) -> None:
    expected, found = world.expected(sql), world.answer(sql)
    assert (found.names, found.types) == (expected.names, expected.types), sql
    assert sorted(found.rows) == sorted(expected.rows), sql


@pytest.mark.parametrize("sql", SUBQUERIES)
def test_subquery_is_sent_to_the_executors(world: SpreadWorld, sql: str) -> None:
    check(world, sql)
    last = max(world.plan(sql).fragments[0].inputs, key=lambda source: source.round)
    assert last.reads
    assert "partial results" in last.because


@pytest.mark.parametrize("sql", JOINS)
def test_filter_crosses_a_join(world: SpreadWorld, sql: str) -> None:
    check(world, sql)
    assert world.received.total() < 20
    assert not world.with_quota().plan(sql).fragments[0].steps


@pytest.mark.parametrize("sql", UNSELECTIVE)
def test_rows_that_a_join_needs_are_not_filtered(world: SpreadWorld, sql: str) -> None:
    check(world, sql)


@pytest.mark.parametrize(
    "subquery",
    [
        "SELECT max(leg) FROM (SELECT leg FROM flights) AS s",
        "SELECT max(leg + s.x) FROM (SELECT 1) AS one, (SELECT leg, x FROM flights) AS s",
    ],
)
def test_outer_column_with_the_name_of_a_result_column(world: SpreadWorld, subquery: str) -> None:
    check(world.with_quota(), f"SELECT count(*) AS n FROM hops WHERE x < ({subquery})")


def test_subquery_with_an_arbitrary_result_is_evaluated_once(world: SpreadWorld) -> None:
    sql = """WITH some_rows AS (SELECT x FROM flights LIMIT 9)
    SELECT sum(x) = (SELECT sum(x) FROM some_rows) AS same
    FROM flights SEMI JOIN some_rows USING (x)"""
    assert world.answer(sql).rows == ["(True,)"]


def test_parameters_reach_the_steps(world: SpreadWorld) -> None:
    sql = "SELECT count(*) AS n FROM flights WHERE x > ? AND gap < (SELECT max(x) - ? FROM hops)"
    assert world.answer(sql, [20, 5]) == world.expected(sql, [20, 5])
    assert world.plan(sql).fragments[0].steps[0].parameters == (1,)


@pytest.mark.parametrize("seed", divided(range(12), quick=1, slow=2))
def test_random_placements(plain: duckdb.DuckDBPyConnection, seed: int) -> None:
    with closing((world := spread_world(seed, plain)).sharded):
        for sql in (*SUBQUERIES, *JOINS, *UNSELECTIVE):
            check(world.with_quota(max_gather_bytes=GATHER_BYTES), sql)

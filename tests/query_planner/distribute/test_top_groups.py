"""Aggregations that need few of their groups fetch few, and return DuckDB's results.

`ACCEL_TOP_QUERIES` sets the number of random statements, and `ACCEL_RANDOM_SEED` selects them.
"""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

import duckdb
import pytest
from batches import divided
from planner_spread_world import ACME, SpreadWorld, world_of
from query_results import difference, plain_result, result_of

from accel_dask.errors import GatherLimit
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.pipeline import explain

QUERIES: Final = int(os.environ.get("ACCEL_TOP_QUERIES", "480"))
SEED: Final = int(os.environ.get("ACCEL_RANDOM_SEED", "1"))
BATCHES: Final = 24
ROWS: Final = 3000
# The sums of `x` are exact, so that the order of addition cannot break a tie.
HITS: Final = f"""
SELECT i, 'p' || floor(pow(600, (hash(i, 1) % 1000) / 1000))::INT AS page,
    nullif(hash(i, 2) % 400, 7)::INT AS visitor, (hash(i, 3) % 5)::INT AS kind,
    (i // 3 + 40 * (i % 2) * (i % 11 = 0)::INT) // (1 + 30 * (i % 500 < 60)::INT) AS visit,
    CASE WHEN hash(i, 4) % 3 > 0 THEN (hash(i, 5) % 20)::INT END AS n,
    (hash(i, 6) % 40)::INT - 12 AS gain, ((hash(i, 7) % 900) / 100)::DECIMAL(9, 2) AS price,
    (hash(i, 8) % 64)::INT / 8 - 1 AS x,
    CASE i WHEN 5 THEN 'NaN' WHEN 700 THEN 'inf' WHEN 1900 THEN '-inf' ELSE (i % 7)::TEXT END
        ::DOUBLE AS odd,
    DATE '2026-01-01' + (hash(i, 9) % 200)::INT AS day, md5((i % 170)::TEXT)::UUID AS id
FROM range({ROWS}) t(i)
"""
KEYS: Final = [
    "page", "page", "visitor", "visit", "page, kind", "upper(page)", "id", "i", "day, odd",
    "list_value(visitor % 90)", "visitor // 2, page < 'p3'",
]  # fmt: skip
SCORES: Final = [
    "count(*)", "count(*)", "count(n)", "count(*) FILTER (WHERE kind = 1)", "count_if(n > 9)",
    "sum(n)", "sum(gain)", "sum(-n)", "sum(price)", "sum(x)", "sum(odd)", "round(sum(price), -1)",
    "round(sum(x))", "coalesce(sum(n), 0)", "sum(price)::INT", "max(n)", "max(day)", "max(odd)",
    "min(price)", "min(page)", "max(i)", "count(DISTINCT visitor)", "count(DISTINCT day)",
]  # fmt: skip
OTHERS: Final = [
    "avg(gain)",
    "min(day)",
    "count(DISTINCT kind)",
    "sum(price)",
    "ln(count(*))",
    "median(n)",
]
PAGES: Final = "SELECT page, count(*) AS c FROM hits GROUP BY page ORDER BY c DESC LIMIT 3"

pytestmark = [pytest.mark.property, pytest.mark.timeout(120 + QUERIES // 2)]


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": 1}) as plain:
        plain.execute(f"CREATE TABLE hits AS {HITS}")
        yield plain


@pytest.fixture(scope="module")
def world(plain: duckdb.DuckDBPyConnection) -> Iterator[SpreadWorld]:
    with closing((world := hits_world(plain, 0, 3, is_regular=True)).sharded):
        yield world.with_quota(max_gather_rows=1000)


def hits_world(
    plain: duckdb.DuckDBPyConnection,
    seed: int,
    hosts: int,
    *,
    is_regular: bool = False,
    has_key: bool = False,
    rollups: tuple[str, ...] = (),
) -> SpreadWorld:
    table, shards = plain.sql("FROM hits").to_arrow_table(), 1 if has_key else 6
    cuts = {"hits": [table.slice(n * ROWS // shards, ROWS // shards) for n in range(shards)]}
    keys, rng = {"hits": "visitor"} if has_key else {}, random.Random(seed)
    return world_of(
        rng, plain, cuts, set(), hosts, set(), {"hits": rollups}, is_regular=is_regular, keys=keys
    )


def check(world: SpreadWorld, sql: str, ordered_sql: str = "") -> None:
    """Compare with DuckDB's result of `ordered_sql`, which has the planner's order of ties."""
    expected = plain_result(world.plain, ordered_sql or sql)
    wrong = difference(
        expected, result_of(world.relation(world.plan(sql))), order=range(len(expected.names))
    )
    assert not wrong, f"{sql}\n{wrong}"


def random_statement(rng: random.Random) -> tuple[str, str]:
    """Return a statement, and the same one with its ties broken."""
    keys, score = rng.choice(KEYS), rng.choice(SCORES)
    items = [keys, f"{score} AS s", *rng.sample(OTHERS, rng.choice([0, 0, 1, 2]))]
    if rng.random() < 0.2:
        items.reverse()
    source = rng.choice(
        ["hits"] * 3 + ["hits WHERE kind < 3 OR n > 5", "(SELECT * FROM hits OFFSET 0)"]
    )
    if rng.random() < 0.15:
        source = (
            "(SELECT * FROM hits QUALIFY row_number() OVER (PARTITION BY visitor ORDER BY i) < 6)"
        )
    having = rng.choice([""] * 8 + ["s > 6", f"30 <= {score}", "count(*) > 12", "count(*) < 9"])
    if "(day)" in score or "(page)" in score:
        having = ""
    direction = " DESC" * (score.startswith("min") == (rng.random() < 0.1))
    order = rng.choice(["s"] * 4 + [score, "1"]) + direction + rng.choice(["", "", " NULLS FIRST"])
    order += rng.choice(["", "", ", 2 DESC", ", min(i)"])
    head = (
        f"SELECT {', '.join(items)} FROM {source} GROUP BY {keys}"
        f"{having and ' HAVING '}{having} ORDER BY {order}"
    )
    limit = f"LIMIT {rng.choice([1, 2, 5, 12])}{rng.choice(['', '', ' OFFSET 4'])}"
    count = len(items) + (", " in keys)
    ties = "".join(f", {position + 1}" for position in range(count))
    outer = rng.choice(["{}"] * 4 + ["WITH best AS ({}) SELECT s FROM best ORDER BY s"])
    return outer.format(f"{head} {limit}"), outer.format(f"{head}{ties} {limit}")


@pytest.mark.parametrize("batch", divided(range(BATCHES), quick=1, slow=2))
def test_random_statements(plain: duckdb.DuckDBPyConnection, batch: int) -> None:
    rng, rounds = random.Random(seed := SEED * BATCHES + batch), Counter[int]()
    hosts = 4 - batch % 3  # A random placement could give one of a few hosts all shards.
    world = hits_world(plain, seed, hosts, is_regular=hosts < 4, has_key=batch % 4 == 0)
    with closing(world.sharded):
        for _ in range(QUERIES // BATCHES):
            limited = world.with_quota(max_gather_rows=rng.choice([ROWS, ROWS // 6]))
            with suppress(GatherLimit):  # The window needs all rows, unless the table has a key.
                check(limited, *random_statement(rng))
            rounds.update(limited.received.keys())
    assert len(rounds) > 1


@pytest.mark.parametrize(
    ("sql", "rounds"),
    [
        (PAGES, {0}),
        ("SELECT page, avg(x) FROM hits GROUP BY 1 HAVING count(*) > 90 ORDER BY 1", {0}),
        ("SELECT page, sum(gain) FROM hits GROUP BY 1 ORDER BY 2 DESC NULLS FIRST LIMIT 2", {0}),
        ("SELECT page, sum(DISTINCT n) FROM hits GROUP BY 1 ORDER BY sum(x) DESC LIMIT 3", {0, 2}),
        ("SELECT visitor, max(i), count(*) FROM hits GROUP BY 1 ORDER BY 2 DESC LIMIT 9", {0, 2}),
        ("SELECT visitor, count(*) FROM hits GROUP BY 1 ORDER BY 1 DESC NULLS FIRST LIMIT 9", {0}),
        ("SELECT day, page, count(*) FROM hits GROUP BY ALL ORDER BY 1, 3, 2 LIMIT 2", {0}),
        ("SELECT DISTINCT page FROM hits ORDER BY page LIMIT 9 OFFSET 9", {0}),
    ],
)  # fmt: skip
def test_few_groups_are_fetched(world: SpreadWorld, sql: str, rounds: set[int]) -> None:
    check(world, sql)
    assert world.received.keys() == rounds
    assert world.received.total() < 250


def test_second_round_rules_out_the_groups_that_no_part_has_sent(world: SpreadWorld) -> None:
    check(world, "SELECT visitor, sum(price) AS s FROM hits GROUP BY 1 ORDER BY s DESC LIMIT 1")
    assert world.received.keys() == {0, 1}
    assert world.received.total() < 3 * 400 * 0.6


def test_limit_without_order_returns_complete_groups(world: SpreadWorld) -> None:
    sql = "SELECT visitor, kind, count(*) FROM hits GROUP BY ALL"
    rows = world.answer(f"{sql} LIMIT 7").rows
    assert len({*rows} & {*world.expected(sql).rows}) == len(rows) == 7
    assert world.received == {0: 3 * 7}


def test_select_list_is_not_evaluated_for_incomplete_groups(world: SpreadWorld) -> None:
    # The logarithm is valid for the best page, and fails for most of the others.
    check(world, PAGES.replace("page,", "ln(count(*) - 100),").replace("LIMIT 3", "LIMIT 1"),
          "SELECT ln(c - 100) AS \"ln((count_star() - 100))\", c FROM "
          f"({PAGES.replace('LIMIT 3', 'LIMIT 1')})")  # fmt: skip


def test_rollup_is_ranked_like_the_rows(plain: duckdb.DuckDBPyConnection) -> None:
    world = hits_world(plain, 0, 3, is_regular=True, rollups=("pages: page; count(*)",))
    with closing(world.sharded):
        check(world := world.with_quota(max_gather_rows=1000), PAGES)
        assert world.plan(PAGES).datasets[0].rollup
        assert world.received == {0: 3 * 20}


def test_few_groups_are_fetched_at_once(world: SpreadWorld) -> None:
    (route,) = world.context.routing.datasets.values()
    counts = tuple(5 if column.name == "kind" else 500 for column in route.columns)
    routes = {DatasetId(ACME, "hits"): replace(route, distinct_values=counts)}
    context = replace(world.context, routing=RoutingTable(1, routes, {}, {}, b""))
    known = replace(world, context=context)
    assert not known.plan(PAGES.replace("page", "kind")).fragments[0].steps
    assert not known.with_quota().plan(PAGES).fragments[0].steps
    assert known.plan(PAGES).fragments[0].steps


def test_explain_shows_the_rounds_in_order(world: SpreadWorld) -> None:
    lines = explain(world.plan(PAGES)).splitlines()
    made = [line.partition(":")[0] for line in lines if line.startswith(("input", "step"))]
    assert made == [f"{'step' if n % 2 else 'input'} input_{n}" for n in range(5)]


def test_candidates_are_not_tested_beside_a_subquery_in_where(world: SpreadWorld) -> None:
    """In TPC-H's query 21, DuckDB would then evaluate a cross product of the tables."""

    def tests_rows(sql: str) -> bool:
        *_, last = world.with_quota(max_gather_rows=1000).plan(sql).fragments[0].inputs
        assert last.round == 2
        return "page IN (" in last.parts[0].sql

    assert tests_rows(PAGES)
    assert not tests_rows(PAGES.replace("GROUP BY", "WHERE EXISTS (SELECT kind) GROUP BY"))

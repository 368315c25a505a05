"""MySQL's case-insensitive comparisons are right with pruning, rollups and several hosts."""

from __future__ import annotations

import datetime as dt
import itertools
import random
from collections.abc import Iterator

import duckdb
import pyarrow as pa
import pytest
from planner_spread_world import SpreadWorld, world_of

from accel_dask.query_planner.prune.predicates import _has_spelling
from accel_dask.sql_dialects.mysql.column_types import sql_type
from accel_dask.sql_dialects.mysql.scope import Context, Output, Relation
from accel_dask.sql_dialects.mysql.translator import MySqlTranslator

SHARDS = [["BONN", "Berlin"], ["Ceuta", "Essen"], ["bonn", "ceuta"], ["\u212aiel"], ["Ulm", None]]


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    parts = [pa.table({"city": cities * 20, "n": [1] * len(cities) * 20}) for cities in SHARDS]
    with duckdb.connect(config={"threads": "1"}) as plain:
        plain.from_arrow(pa.concat_tables(parts)).create("sales")
        rollups = {"sales": ("by_city: city; count(*), sum(n)",)}
        yield world_of(random.Random(1), plain, {"sales": parts}, set(), 3, {"city"}, rollups)


def translated(sql: str) -> str:
    columns = Output("city", "city", sql_type("VARCHAR")), Output("n", "n", sql_type("BIGINT"))
    context = Context(
        table=lambda *_: Relation("sales", columns),
        variable=lambda _: "utf8mb4_0900_as_ci",
        facts={},
        now=dt.datetime.now,
    )
    return MySqlTranslator().translate(sql, context).sql


@pytest.mark.parametrize(
    ("condition", "rows", "shards"),
    [
        ("city = 'Bonn'", 40, 3),
        ("city = 'kiel'", 20, 2),
        ("city IN ('ESSEN', 'ulm')", 40, 2),
        ("city LIKE 'CE%'", 40, 3),
        ("city LIKE '_onn'", 40, 5),
        ("NOT city = 'bonn'", 120, 5),
        ("city NOT LIKE 'b%'", 100, 5),
    ],
)
def test_filter_skips_only_shards_without_any_spelling(world, condition, rows, shards):
    sql = translated(f"SELECT n FROM sales WHERE {condition}")
    assert len(world.answer(sql).rows) == rows
    assert world.plan(sql).datasets[0].shards == shards


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (
            "SELECT city, COUNT(*) FROM sales WHERE city < 'D' GROUP BY city ORDER BY city DESC",
            [("Ceuta", 40), ("BONN", 40), ("Berlin", 20)],
        ),
        ("SELECT DISTINCT city FROM sales ORDER BY 1 LIMIT 1, 2", [("Berlin",), ("BONN",)]),
        ("SELECT COUNT(DISTINCT city), COUNT(IF(city = 'bonn', 1, NULL)) FROM sales", [(6, 40)]),
    ],
)
def test_groups_are_merged_across_hosts_and_read_from_a_rollup(world, sql, expected):
    assert world.answer(translated(sql)).rows == list(map(repr, expected))
    assert world.plan(translated(sql)).datasets[0].rollup == "by_city"


def test_ungrouped_column_is_verified_across_hosts(world):
    sql = "SELECT city, COUNT(*) FROM sales WHERE city "
    assert world.answer(translated(sql + "= 'ceuta'")).rows == [repr(("Ceuta", 40))]
    with pytest.raises(duckdb.Error, match="ANY_VALUE"):
        world.answer(translated(sql + "IN ('essen', 'ulm')"))


def test_join_and_extremes_across_hosts(world):
    sql = "SELECT COUNT(*), MIN(a.city), MAX(b.city) FROM sales a JOIN sales b USING (city)"
    assert world.answer(translated(sql)).rows == [repr((4800, "Berlin", "Ulm"))]


def test_pruning_knows_every_character_that_duckdb_maps_to_ascii():
    pairs = duckdb.sql(
        "SELECT c, lower(c) FROM (SELECT chr(n::INT) c FROM range(1, 1114112) r(n) "
        "WHERE n NOT BETWEEN 55296 AND 57343) WHERE unicode(lower(c)) < 128"
    ).fetchall()
    assert all(_has_spelling(lower, letter, letter) for letter, lower in pairs)


def test_spellings_between_bounds_match_an_enumeration():
    words = sorted("".join(w) for n in range(3) for w in itertools.product("AB_ab", repeat=n))
    for (low, high), prefix in itertools.product(
        itertools.combinations_with_replacement(words, 2), ["a", "ab", "b_"]
    ):
        expected = any(low <= word <= high and word.lower().startswith(prefix) for word in words)
        assert _has_spelling(prefix, low, high) == expected

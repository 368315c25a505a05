"""MySQL's default collation gives the right results with pruning, rollups and several hosts."""

from __future__ import annotations

import datetime as dt
import itertools
import operator
import random
from collections.abc import Iterator

import duckdb
import pyarrow as pa
import pytest
from planner_spread_world import SpreadWorld, world_of

from accel_dask.model.sort_keys import COLLATOR, leading_weights
from accel_dask.query_planner.prune.predicates import TRUE, CollatedMatch
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.scope import Context, Output, Relation
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator

SHARDS = [["BONN", "Berlin"], ["Ceuta", "Essen"], ["bönn", "ceuta"], ["\u212aiel"], ["Ulm", None]]
"""The fourth shard starts with a character outside ASCII, which could be equal to any letter."""


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    parts = [pa.table({"city": cities * 20, "n": [1] * len(cities) * 20}) for cities in SHARDS]
    with duckdb.connect(config={"threads": "1"}) as plain:
        plain.from_arrow(pa.concat_tables(parts)).create("sales")
        key = f"icu_sort_key({{}}, '{COLLATOR}')".format
        is_bonn = f"{key('city')} = {key(repr('bonn'))}"
        rollups = {
            "sales": ("by_city: city; count(*), sum(n)", f"by_n: n; count(if({is_bonn}, 1, NULL))")
        }
        yield world_of(random.Random(1), plain, {"sales": parts}, set(), 3, {"city"}, rollups)


def translated(sql: str) -> str:
    columns = Output("city", "city", sql_type("VARCHAR")), Output("n", "n", sql_type("BIGINT"))
    context = Context(
        table=lambda *_: Relation("sales", columns),
        variable=lambda _: "utf8mb4_0900_ai_ci",
        facts={},
        now=dt.datetime.now,
    )
    return MySqlTranslator().translate(sql, context).sql


@pytest.mark.parametrize(
    ("condition", "rows", "shards"),
    [
        ("city = 'Bonn'", 40, 4),
        ("city = 'kiel'", 20, 2),
        ("city IN ('ESSEN', 'ulm')", 40, 3),
        ("city LIKE 'CE%'", 40, 4),
        ("city LIKE 'bon%'", 40, 4),
        ("city = 'Úlm'", 20, 5),
        ("city = 'Ulm''s'", 0, 2),
        ("city > 'f'", 40, 2),
        ("city > 'l''a'", 20, 2),
        ("city BETWEEN 'D' AND 'F'", 20, 3),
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


def test_measure_that_compares_sort_keys_is_used(world):
    sql = translated("SELECT n, COUNT(IF(city = 'BONN', 1, NULL)) FROM sales GROUP BY n")
    assert world.answer(sql).rows == [repr((1, 40))]
    assert world.plan(sql).datasets[0].rollup == "by_n"


def test_like_is_null_in_the_subtotals_of_a_lowercase_key(world):
    sql = "SELECT city LIKE 'u%' FROM sales WHERE city = 'ulm' "
    sql += "GROUP BY LOWER(city), city WITH ROLLUP"
    assert world.answer(translated(sql)).rows == [repr((x,)) for x in (True, None, None)]


def test_ungrouped_column_is_verified_across_hosts(world):
    sql = "SELECT city, COUNT(*) FROM sales WHERE city "
    assert world.answer(translated(sql + "= 'ceuta'")).rows == [repr(("Ceuta", 40))]
    with pytest.raises(duckdb.Error, match="ANY_VALUE"):
        world.answer(translated(sql + "IN ('essen', 'ulm')"))


def test_join_and_extremes_across_hosts(world):
    sql = "SELECT COUNT(*), MIN(a.city), MAX(b.city) FROM sales a JOIN sales b USING (city)"
    assert world.answer(translated(sql)).rows == [repr((4800, "Berlin", "Ulm"))]


def test_sort_key_of_another_language_skips_no_shard(world):
    sql = "SELECT n FROM sales WHERE icu_sort_key(city, '{0}') > icu_sort_key('f', '{0}')"
    assert [world.plan(sql.format(x)).datasets[0].shards for x in (COLLATOR, "cs")] == [2, 5]


def sort_keys(words: list[str]) -> dict[str, str]:
    sql = f"SELECT w, icu_sort_key(w, '{COLLATOR}') FROM unnest($1) t(w)"
    return dict(duckdb.execute(sql, [words]).fetchall())


def test_weights_of_ascii_characters_have_the_order_of_duckdb():
    keys = sort_keys([chr(code) for code in range(32, 127)])
    for a, b in itertools.product(keys, repeat=2):
        assert (keys[a] < keys[b]) == (leading_weights(a) < leading_weights(b))


@pytest.mark.parametrize(
    ("sign", "holds"), [("=", operator.eq), ("<=", operator.le), (">=", operator.ge)]
)
def test_pruning_keeps_every_shard_that_can_have_a_match(sign, holds):
    words = sorted("".join(w) for n in range(3) for w in itertools.product("\x01-A_abä", repeat=n))
    keys, skipped = sort_keys(words), 0
    for wanted in words:
        predicate = CollatedMatch(None, sign, (leading_weights(wanted),))
        matches = [holds(keys[word], keys[wanted]) for word in words]
        for low, high in itertools.combinations_with_replacement(range(len(words)), 2):
            if not predicate._truth(words[low], words[high]) & TRUE:
                skipped += 1
                assert not any(matches[low : high + 1]), (wanted, words[low], words[high])
    assert skipped > 1000

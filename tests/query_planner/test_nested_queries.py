"""Queries on structs, lists, maps and JSON return DuckDB's results on one or several executors."""

# One query per line.
# ruff: noqa: E501

from __future__ import annotations

import random
from collections.abc import Iterator

import duckdb
import pytest
from planner_spread_world import SpreadWorld, world_of
from query_results import without_rewrites

from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.sql.bind.columns import least_width

TABLES = {
    "trips": """SELECT i AS id, {'y': i % 3, 'z': 'q' || i % 4, 'B b': {'deep': i % 2, 'l': [i % 5]}} AS s,
        CASE WHEN i % 7 > 0 THEN [i % 5, i % 3, NULL] END AS l,
        [{'k': i % 4, 'v': 'w' || i % 3}, {'k': i % 2, 'v': NULL}][1 : 1 + i % 2] AS items,
        MAP {'a': i % 3, 'b': i} AS m, ('{"k": ' || i % 4 || ', "o": {"p": "x' || i % 3 || '"}}')::JSON AS j,
        i % 6 AS y, (i * 7) % 11 AS g, {'day': DATE '9999-12-31' - (i % 3)::INTEGER} AS valid
        FROM range(40) t(i)""",
    "y": "SELECT i AS y, 'n' || i AS name, {'y': i, 'z': 'q' || i} AS s FROM range(5) t(i)",
}


@pytest.fixture(scope="module")
def worlds() -> Iterator[tuple[SpreadWorld, SpreadWorld]]:
    """Yield all tables on one executor, and `trips` spread over three."""
    plain = duckdb.connect(config={"threads": "1"})
    without_rewrites(plain)
    plain.execute("CREATE SCHEMA acme; USE acme")
    for name, select in TABLES.items():
        plain.execute(f"CREATE TABLE {name} AS {select}")
    trips, y = (plain.sql(f"FROM {name}").to_arrow_table() for name in TABLES)
    cuts = [trips.slice(0, 15), trips.slice(15, 0), trips.slice(15, 12), trips.slice(27)]
    one = world_of(random.Random(1), plain, {"trips": [trips], "y": [y]}, {*TABLES}, 1, set())
    many = world_of(random.Random(2), plain, {"trips": cuts, "y": [y]}, {"y"}, 3, {"id", "y"})
    yield one, many
    for world in (one, many):
        world.sharded.close()
    plain.close()


QUERIES = """
SELECT s.y, trips.s.z, acme.trips.s."B b".deep, s['y'], (s)."b B".l[1], S.Z FROM trips
SELECT l[1], l[-1], l[2:3], l[1:-1:2], items[1].k, items[1]['v'], m['a'] FROM trips
SELECT j->'k', j->>'$.o.p', j.k, json_extract_string(j, '$.o.p'), json_object('a', id, 'b', s.z), to_json(s) FROM trips
SELECT lower(j->k), coalesce(j->k, j), lower((j)->'k'), lower(j->'$.'||k) FROM trips, (SELECT 'o' AS k)
SELECT j->'$.'||'k' AS a, count(*) FROM trips GROUP BY ALL
SELECT j->'o' AS a, j->'o'||'' AS b, max(j->'$.'||'k') AS c FROM trips GROUP BY ALL
SELECT j->'k'||min(s.z) AS a FROM trips GROUP BY j, j->'k'
SELECT list(j->'k' ORDER BY id) AS a FROM trips
SELECT y, count(*) FROM trips WHERE id > 3 AND '1' = j->'k' GROUP BY y
SELECT t.id FROM trips t JOIN trips u ON t.g = u.id WHERE u.id > 3 AND '1' = t.j->'k'
SELECT list_transform([j], lambda x: lower(x->'o'->>'p')) FROM trips
SELECT trim(BOTH FROM s.z, 'q'), trim(LEADING FROM s.z, 'q1'), trim(TRAILING '1' FROM s.z) FROM trips
SELECT '1b' IN s.z || 'b' AS a, count(*) FROM trips WHERE '2' NOT IN j->>'k' GROUP BY ALL
SELECT y, '3b' IN max(s.z) || 'b' AS a, '7' IN count(*) || 'b' AS b, '.5' IN avg(g) || '' AS c FROM trips GROUP BY y
SELECT count(*) FROM trips WHERE id NOT IN [1, NULL]
SELECT count(*) FROM trips WHERE NOT id IN [1] || l
SELECT y + g * ~max(id) AS a FROM trips GROUP BY y + g
SELECT (y > 1) = g = ANY([1, min(id)]) AS a FROM trips GROUP BY y, g, (y > 1) = g
SELECT ifnull(l[1], 9) AS a, count(*) FROM trips GROUP BY GROUPING SETS ((ifnull(l[1], 9)), (coalesce(l[1], 9), y))
SELECT g::INT AS a, count(*) FROM trips GROUP BY GROUPING SETS ((g::INT), (g::INT4, y))
SELECT ifnull(g, 0) AS a, count(*) FROM trips GROUP BY ROLLUP (coalesce(g, 0), g)
SELECT date(valid.day) AS a, count(*) FROM trips GROUP BY ROLLUP (valid.day::date, valid.day)
SELECT g IN [1] AS a, count(*) FROM trips GROUP BY ROLLUP (g, g IN (1))
SELECT list_sort(l, 'desc') AS a FROM trips GROUP BY GROUPING SETS (list_sort(l, 'desc'), list_sort(l, 'DESC'))
SELECT g = ANY([1]) AS a FROM trips GROUP BY GROUPING SETS (g = ANY([1]), g = SOME([1]))
SELECT l IS UNKNOWN, count(*) FROM trips WHERE id IS NOT UNKNOWN GROUP BY ALL
SELECT y AS unknown, max(l[1]) > 3 IS UNKNOWN AS a FROM trips WHERE l[1] > 1 IS UNKNOWN GROUP BY unknown
SELECT sum(l[1] > 1 IS TRUE::INT) AS a, max(s.z ^@ 'q' || '1') AS b FROM trips
SELECT len(l), list_contains(l, 1), list_sum(l), map_keys(m), element_at(m, 'a'), map_entries(m) FROM trips
SELECT list_filter(l, lambda x: x > 1), list_transform(items, lambda i: {'a': i.k, 'b': upper(i.v)}) FROM trips
SELECT y, list_filter(l, lambda y: y > 1) AS f, count(*) FROM trips GROUP BY ALL ORDER BY ALL
SELECT unnest(s) FROM trips
SELECT id, unnest(items, recursive := true) FROM trips
SELECT id, e FROM trips, unnest(l) AS u(e) WHERE e > 1
SELECT id, u.it.k, it.v FROM trips t LEFT JOIN LATERAL unnest(t.items) AS u(it) ON true
SELECT id, e, place FROM trips, unnest(l) WITH ORDINALITY AS u(e, place)
SELECT id, (SELECT sum(e) FROM unnest(l) AS u(e)) FROM trips
SELECT it.k, count(*) AS n, avg(it.k) FROM trips, unnest(items) AS u(it) GROUP BY it.k ORDER BY it.k
SELECT it.v, count(*), count(it) FROM trips t LEFT JOIN unnest(t.items) AS u(it) ON it.k > 1 GROUP BY it.v
SELECT place, a, b, count(*) FROM trips, unnest(l) WITH ORDINALITY u(a, place), unnest([a, g]) v(b) GROUP BY ALL
SELECT y.name, count(*) FROM trips t CROSS JOIN unnest(t.l) u(e) JOIN y ON e = y.y GROUP BY y.name
SELECT id, trips.s.y, s.y, s.z FROM trips, unnest(l) s(y)
SELECT * FROM trips, unnest(s."B b".l) u(e) WHERE id > 30 ORDER BY id LIMIT 7
WITH x AS (SELECT id, unnest(items) AS it FROM trips) SELECT it.v, sum(id) FROM x GROUP BY 1 ORDER BY 1
SELECT s, count(*), max(l), min(m) FROM trips GROUP BY s
SELECT s.y, count(*) FROM trips GROUP BY s
SELECT s.y, count(*), avg(s."B b".deep) FROM trips GROUP BY s.y HAVING s.y > 0 ORDER BY s.y
SELECT s.y + 1 AS a, s.z, sum(g) FROM trips GROUP BY s.y + 1, s.z ORDER BY ALL
SELECT DISTINCT s."B b" FROM trips
SELECT DISTINCT l, m FROM trips ORDER BY l, m
SELECT y, list(s ORDER BY id), arg_max(m, id), first(j ORDER BY id) FROM trips GROUP BY y ORDER BY y
SELECT count(DISTINCT s), count(DISTINCT s.z), count(DISTINCT l) FROM trips
SELECT t.id, y.name FROM trips t JOIN y ON t.s.y = y.s.y ORDER BY t.id
SELECT t.id, u.id FROM trips t JOIN trips u ON t.s = u.s WHERE t.id < 6 ORDER BY ALL
SELECT id FROM trips WHERE s.y = 1 AND s."B b".deep = 0 ORDER BY id DESC LIMIT 3
SELECT id, row_number() OVER (PARTITION BY s.z ORDER BY id), lag(s) OVER (ORDER BY id) FROM trips
SELECT s FROM trips UNION SELECT s FROM trips
SELECT s.y FROM trips UNION SELECT g FROM trips ORDER BY y
SELECT y.y, y.s.y FROM trips y ORDER BY y.id
SELECT s.y FROM trips s ORDER BY s.id
SELECT z.z.y, z.y FROM (SELECT s AS z, id AS y FROM trips) z
SELECT {'y': -id} AS s, id FROM trips ORDER BY s.y, id DESC
SELECT (SELECT count(*) FROM y WHERE y.y = t.s.y) FROM trips t
"""


@pytest.mark.parametrize("sql", QUERIES.strip().splitlines())
def test_nested_columns_match_duckdb(worlds: tuple[SpreadWorld, SpreadWorld], sql: str) -> None:
    expected = worlds[0].expected(sql)
    for world in worlds:
        found = world.answer(sql)
        assert (found.names, found.types) == (expected.names, expected.types)
        if "ORDER BY" in sql.rpartition(")")[2]:
            assert found.rows == expected.rows
        assert sorted(found.rows) == sorted(expected.rows)


@pytest.mark.parametrize(
    ("sql", "total"),
    [
        # DuckDB resolves `y` to the column, not to the selected field.
        ("SELECT s.y, g FROM trips ORDER BY y LIMIT 9", "trips.y, 1, 2"),
        ("SELECT g, s.y FROM trips ORDER BY s.y LIMIT 9", "s.y, 1, 2"),
        ("SELECT s.y, g FROM trips WHERE s.z = 'q1' ORDER BY y DESC LIMIT 9", "trips.y DESC, 1, 2"),
        ("SELECT s.y, sum(g) FROM trips GROUP BY s.y, y ORDER BY y LIMIT 9", "trips.y, 1, 2"),
    ],
)
def test_struct_fields_break_ties(
    worlds: tuple[SpreadWorld, SpreadWorld], sql: str, total: str
) -> None:
    start, _, limit = sql.partition(" ORDER BY ")
    expected = worlds[0].expected(f"{start} ORDER BY {total} {limit[limit.index('LIMIT') :]}")
    for world in worlds:
        assert world.answer(sql).rows == expected.rows


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT s.y, avg(s.y) FROM trips WHERE s.z = 'q1' GROUP BY s.y",
        "SELECT it.k, avg(it.k) FROM trips, unnest(items) AS u(it) WHERE it.v = 'w1' GROUP BY it.k",
    ],
)
def test_nested_keys_are_grouped_on_executors(
    worlds: tuple[SpreadWorld, SpreadWorld], sql: str
) -> None:
    assert worlds[1].plan(sql).reasons[-1].startswith("input_0: partial results of acme.trips")


def test_conditions_prune_shards_with_unnest(
    worlds: tuple[SpreadWorld, SpreadWorld],
) -> None:
    plan = worlds[1].plan("SELECT id, e FROM trips, unnest(l) AS u(e) WHERE id = 3 AND e = 30")
    assert [used.shards for used in plan.datasets] == [1]


def test_average_of_date_field(
    worlds: tuple[SpreadWorld, SpreadWorld],
) -> None:
    expected = worlds[0].expected("SELECT avg(valid.day::TIMESTAMP) FROM trips")
    for world in worlds:
        assert world.answer("SELECT avg(valid.day) FROM trips").rows == expected.rows


def test_lambda_on_stored_list_cannot_use_columns(
    worlds: tuple[SpreadWorld, SpreadWorld],
) -> None:
    with pytest.raises(UnsupportedQuery, match=r"lambda.*unnest"):
        worlds[0].plan("SELECT list_filter(l, lambda x: x > g) FROM trips")
    with pytest.raises(InvalidQuery, match="lambda parameter"):
        worlds[0].plan("SELECT list_transform(l, lambda s: s.z) FROM trips")


def test_struct_width_is_sum_of_fields() -> None:
    assert least_width('STRUCT(a INTEGER, "b, c" STRUCT(d BIGINT, e VARCHAR[]))') == 4 + 8 + 4

"""Ambiguous names resolve on a spread dataset as they do in DuckDB."""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import pairwise

import duckdb
import pytest
from planner_spread_world import SpreadWorld, world_of

from accel_dask.errors import InvalidQuery

pytestmark = pytest.mark.property

WORLDS = 6
TABLES = {
    "pairs": """SELECT (i * 3) % 5 AS x, {'carrier': (i % 3)::BIGINT, 'kind': i % 2} AS air,
        CASE WHEN i % 3 > 0 THEN i END AS n FROM range(20) t(i)""",
    "hops": "SELECT (i * 5) % 17 AS x, i % 4 AS leg FROM range(24) t(i)",
    "airlines": "SELECT i::BIGINT AS carrier, 'name' || i AS label, i % 2 AS kind FROM range(5) t(i)",
}  # fmt: skip
ROLLUPS = {"hops": ("by_leg: leg; count(*), sum(x)",)}


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    plain = duckdb.connect(config={"threads": "1"})
    plain.execute("CREATE SCHEMA acme")
    plain.execute("USE acme")
    for name, select in TABLES.items():
        plain.execute(f"CREATE TABLE acme.{name} AS {select}")
    worlds = []
    for seed in range(WORLDS):
        draw = random.Random(f"names {seed}")
        cuts = {}
        for name in TABLES:
            rows = plain.sql(f"FROM acme.{name}").to_arrow_table()
            at = [0, *sorted(draw.sample(range(rows.num_rows), 3)), rows.num_rows]
            cuts[name] = [rows.slice(a, b - a) for a, b in pairwise(at)]
        known = {"x", "carrier", "leg"}
        whole = {"airlines"}
        worlds.append(world_of(draw, plain, cuts, whole, 2 + seed % 2, known, ROLLUPS))
    yield worlds
    for world in worlds:
        world.sharded.close()
    plain.close()


def check(worlds: list[SpreadWorld], sql: str) -> None:
    for world in worlds:
        expected, got = world.expected(sql), world.answer(sql)
        assert got.types == expected.types
        if " order by " in sql:
            assert got.rows == expected.rows, world.plan(sql).fragments[0].sql
        else:
            assert sorted(got.rows) == sorted(expected.rows), world.plan(sql).fragments[0].sql


# One query per line.
# ruff: noqa: E501
FIELDS = """
select air.carrier, (select count(*) from pairs p where p.x = air.carrier) as n from airlines air where air.carrier = 4
select air.carrier, (select count(*) from pairs where x = air.carrier) as n from airlines air where air.kind = 1
select air.carrier from airlines air where exists (select 1 from pairs where n > 18 and x = air.carrier)
select p.n, air.label from pairs p join airlines air on p.x = air.carrier where p.air.carrier = 2
select p.n from pairs p join airlines air on p.x = air.kind and p.air.carrier = 2 where air.kind = 1
select p.air.carrier, air.carrier, count(*) from pairs p join airlines air on p.x = air.carrier group by 1, 2 order by all
select p.air.carrier as a, count(distinct air.carrier) from pairs p join airlines air on p.x = air.carrier group by p.air.carrier order by 1
select count(*) from pairs p join hops air on p.x = air.leg where p.air.carrier = 1
select acme.airlines.label, acme.hops.x from acme.hops join acme.airlines on acme.hops.leg = acme.airlines.carrier where acme.hops.x > 3 and acme.airlines.kind = 1
"""


@pytest.mark.parametrize("sql", FIELDS.strip().splitlines())
def test_struct_field_is_not_confused_with_table_column(
    worlds: list[SpreadWorld], sql: str
) -> None:
    check(worlds, sql)


@pytest.mark.parametrize(
    "sql",
    [
        "select air.carrier, count(*) from pairs group by all having air.carrier > 0",
        "select air.carrier, count(*) from pairs group by all having air.CARRIER > 0",
        "select abs(air.carrier), count(*) from pairs group by all having abs(air.CARRIER) > 0",
        "select count(*), n is null from pairs group by all having air.carrier > 0",
        "select air.carrier, air.CARRIER, count(*) from pairs group by rollup (1, 2)",
    ],
)
def test_struct_field_forms_the_same_groups(worlds: list[SpreadWorld], sql: str) -> None:
    check(worlds, sql)


ROWS = """
select n as f, count(f) from pairs f group by n
select n as f, f is null as missing from pairs f
select n as f from pairs f where f is null
select max(n) as f, count(f) from pairs f
select leg as f, count(*), count(f) from hops f group by f.leg
select x, count(*) as hops from hops group by x order by hops desc, x
"""


@pytest.mark.parametrize("sql", ROWS.strip().splitlines())
def test_table_name_shadows_alias_except_in_order_by(worlds: list[SpreadWorld], sql: str) -> None:
    check(worlds, sql)


@pytest.mark.parametrize(
    "sql",
    [
        "select (select max(x) from hops group by all) from airlines",
        "select (select x from hops order by all desc limit 1) from airlines",
    ],
)
def test_unaliased_subquery_keeps_its_name(worlds: list[SpreadWorld], sql: str) -> None:
    for world in worlds:
        assert world.answer(sql) == world.expected(sql)


ORDERED = """
select x, leg as x from hops order by x, 1 limit 5
select x, leg as x from hops group by all order by x, 1 limit 7
select h.x, leg as x, count(*) from hops h group by 1, 2 order by x desc, 1
select leg as "sum(x)", sum(x) from hops group by leg order by "sum(x)"
select leg as "sum(x)", sum(x), count(distinct x) as n from hops group by leg order by "sum(x)"
select leg as "first(x)", first(x) is null from hops group by leg order by "first(x)"
select x, x from hops order by x limit 5
"""


@pytest.mark.parametrize("sql", ORDERED.strip().splitlines())
def test_order_by_duplicate_name_matches_duckdb(worlds: list[SpreadWorld], sql: str) -> None:
    check(worlds, sql)


ALIASES = """
select leg as k, k * 2 as y from hops union all select -1, 100 order by k * 2, 1, 2 limit 3
select leg as k, k * 2 as y, leg * 2 as z from hops union all select 0, 9, -1 order by leg * 2 limit 1
select leg as k, k + 1 as y, count(*) from hops group by grouping sets ((leg), (leg + 1))
select leg as k, k + max(x) as y from hops group by rollup (k, leg)
select leg, sum(x) as k, k + 1 as y from hops group by rollup (leg)
select 1 as k, max(x::smallint) + (1) as y, coalesce(min(x::tinyint), 1) as z, sum(x)::decimal(9, 1) as w from hops group by k
select leg + 1 as k, abs(k) from hops group by all order by abs(k) limit 3
select leg + 1 as k from hops group by leg order by sum(k * x), 1
select 1 as k, max(k) over () as y from hops order by k + max(k)
select leg, (hops).to_json() as j from hops
select (select max(n) from pairs where n < leg + 3).abs() as m from hops
select (select max(acme.hops.x) from hops where x % 2 = 1).abs() as m
select (select x as k where k > 1), count(*) from hops group by (select x as k where k > 1)
"""


@pytest.mark.parametrize("sql", ALIASES.strip().splitlines())
def test_item_with_an_alias_matches_the_same_keys(worlds: list[SpreadWorld], sql: str) -> None:
    check(worlds, sql)


OUTER_ORDERS = """
(select leg as k, leg + x as y from hops) order by leg + x, 1 limit 3
(select leg as x from hops) order by x + 0, 1 limit 9
((select leg from hops h order by x, 1 limit 9)) order by h.x desc, 1
(select x from hops group by x) order by count(*), 1
(select leg from hops group by leg) order by sum(x)
(select leg from hops where x < 9 group by leg) order by count(*), 1
(select leg + x from hops union all select 1) order by leg + x desc limit 3
select sum(leg) from ((select leg from hops) order by x, 1 limit 5)
select array(select -x as x from hops order by x)
select array(select -leg from (select leg from hops) h order by *)
select array((select -x as x from hops) order by x limit 5)
select sum(leg) from (select leg from hops order by hops.* limit 5)
select sum(leg) from (select leg from hops order by columns(*) limit 5)
select sum(n) from (select leg, count(*) as n from hops group by leg order by columns(*) limit 3)
select leg from hops order by *, 1 limit 5
(select leg from hops) order by acme.hops.x, 1 limit 5
(select leg from hops) order by columns('x'), 1 limit 5
(select columns('(leg)') as "my_\\1" from hops) order by my_leg limit 9
select array((select leg from hops) order by x, 1 fetch first 5 rows only)
select x from hops where exists ((select 1 from airlines where carrier > x) offset 1)
"""


@pytest.mark.parametrize("sql", OUTER_ORDERS.strip().splitlines())
def test_order_after_parentheses_reads_the_tables(worlds: list[SpreadWorld], sql: str) -> None:
    check(worlds, sql)


def test_alias_stays_in_the_name_of_a_call_with_a_named_window(worlds: list[SpreadWorld]) -> None:
    sql = "select leg as k, max(k) over w from hops window w as (partition by x)"
    for world in worlds:
        assert world.relation(world.plan(sql)).columns == world.plain.sql(sql).columns


HAVING = """
select sum(x) as leg from hops group by leg + 1 having leg + 1 > 3
select sum(x) as leg from hops h group by h.leg + 1 having leg + 1 > 3
select sum(x) as leg from hops h group by leg + 1 having h.leg + 1 > 3
select sum(x) as leg from hops h group by h.leg having (leg) > 1
select sum(x) as leg from hops h group by leg, leg + 1 having leg + 1 > 2
select leg, sum(x) as x from hops group by leg having x > 45
select sum(x) as x from pairs join airlines on x = carrier group by kind having x > 20
select count(*) as carrier from (select x as carrier from hops) join airlines a using (carrier) group by a.carrier having carrier > 1
select count(*) as carrier from hops h join airlines a on h.leg = a.carrier join airlines b using (carrier) group by a.carrier having carrier > 1
"""


@pytest.mark.parametrize("sql", HAVING.strip().splitlines())
def test_alias_hides_a_column_in_having_unless_the_column_is_a_key(
    worlds: list[SpreadWorld], sql: str
) -> None:
    check(worlds, sql)


OUTER_AGGREGATES = """
select (select max(h.x)) as m from hops h
select (select sum(x) from airlines where carrier = 1) as m from hops
select (select count(air.kind)) as m from pairs order by m limit 1
select (select x.max()) as m from hops
select (values (max(h.x))) as m from hops h
select (select carrier from airlines where carrier = max(h.leg)) as m from hops h
select 24 in (select (select count(leg)) from hops) as found
select leg, (select sum(h.x)) as m from hops h group by leg
select (select sum(h.x + carrier) from airlines) as m from hops h
select * from (select (select max(h.x)) as m from hops h) where m < 5
"""


@pytest.mark.parametrize("sql", OUTER_AGGREGATES.strip().splitlines())
def test_aggregate_of_outer_columns_belongs_to_the_outer_query(
    worlds: list[SpreadWorld], sql: str
) -> None:
    check(worlds, sql)


RECURSIVE = """
with recursive a as (select count(*) from hops), hops as (select 1) select * from a
with recursive hops as (select * from hops where x < 3) select * from hops
with recursive hops as ((select 1 as x union all select x + 1 from hops where x < 3)) select * from hops
with recursive hops as (select 1 as x union all by name select x + 1 as x from hops where x < 3) select * from hops
with recursive hops as (select 1 as x intersect select x from hops) select * from hops
"""


@pytest.mark.parametrize("sql", RECURSIVE.strip().splitlines())
def test_name_in_with_recursive_is_the_cte_or_dataset_that_duckdb_reads(
    worlds: list[SpreadWorld], sql: str
) -> None:
    check(worlds, sql)


def test_order_by_string_literal_is_rejected(worlds: list[SpreadWorld]) -> None:
    for world in worlds:
        with pytest.raises(duckdb.BinderException, match="ORDER BY non-integer literal"):
            world.answer("select x, leg from hops order by 'leg'")


@pytest.mark.parametrize(
    "sql",
    [
        "select carier from airlines",
        "select carier, count(*) from airlines group by 1",
        "select x from hops, airlines where carier = 1",
    ],
)
def test_error_for_a_misspelled_column_suggests_the_right_one(
    worlds: list[SpreadWorld], sql: str
) -> None:
    for world in worlds:
        with pytest.raises(InvalidQuery, match=r'Candidate bindings[: ]*"\S*carrier"'):
            world.answer(sql)

"""A LIMIT without ORDER BY needs only some parts, and still returns enough valid rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

import pytest
from planner_spread_world import SpreadWorld, cooled, plain_database, spread_world

from accel_dask.model.tenant import Quota

pytestmark = pytest.mark.property


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    with plain_database() as plain:
        made = [spread_world(seed, plain, hosts=3) for seed in range(5)]
        worlds = [*made, cooled(made[0], 1)]
        yield [world for world in worlds if world.plan("from flights").fragments[0].inputs]
        for world in made:
            world.sharded.close()


ANY_ROWS = """
select * from flights
select x, name from flights where gap > 15
select f.* from flights f where gap > 15
select x // 2, s.y from flights
select x, now() is null as missing from flights where gap > 15
select x + 1 as y from (select * from flights where gap > 15) f
with f as (select x from flights where flag) select * from f
select f.* from flights f where x % 20 = 0 and gap > 1
select x from (select x from flights) join (values (3), (59)) v(x) using (x)
select x from (select x from flights) where x % 20 = 0
select x from flights where flag union all select x from flights where gap > 15
"""
ALL_ROWS = """
select x from flights order by x
select distinct name from flights
select name, count(*) from flights group by name
select count(*) from (select x from flights)
select geomean(x + 1) > 26 from (select x from flights where x > 1)
select x.max() from (select x from flights)
select (select max(f.x)) from (select x from flights) f
select x, count(*) over () from (select x from flights)
select unnest(case when x > 55 then [x] else [] end) from (select x from flights)
select carrier from flights union select small from flights
select x from flights except select x from flights where x < 58
select column_name, count from (summarize select x from flights)
"""


def check(world: SpreadWorld, sql: str, limit: int, offset: int = 0) -> list[int | None]:
    """Check the result against all rows of `sql`, and return `enough_rows` of each input."""
    rows = world.expected(sql).rows
    plan = world.plan(f"{sql} limit {limit} offset {offset}")
    found = world.run(plan).rows
    assert len(found) == len(rows[offset : offset + limit])
    assert not Counter(found) - Counter(rows)
    return [source.enough_rows for source in plan.fragments[0].inputs]


@pytest.mark.parametrize("sql", ANY_ROWS.strip().splitlines())
def test_limit_is_satisfied_by_any_parts(worlds: list[SpreadWorld], sql: str) -> None:
    for world in worlds:
        for limit, offset in [(0, 0), (2, 0), (5, 9), (500, 0)]:
            assert set(check(world, sql, limit, offset)) == {limit + offset}


@pytest.mark.parametrize("sql", ALL_ROWS.strip().splitlines())
def test_limit_over_all_rows_needs_all_parts(worlds: list[SpreadWorld], sql: str) -> None:
    for world in worlds:
        assert set(check(world, sql, 3)) <= {None}


def test_limit_on_one_reference_to_a_cte_leaves_the_other_whole(worlds: list[SpreadWorld]) -> None:
    sql = "with f as (select x from flights) select count(*) from f union all select x from f"
    for world in worlds:
        assert None in check(world, sql, 3)


def test_small_limit_is_not_refused_for_the_size_of_the_table(worlds: list[SpreadWorld]) -> None:
    for world in worlds:
        small = replace(world, context=replace(world.context, quota=Quota(max_gather_rows=8)))
        check(small, "select f.* from flights f", 2)

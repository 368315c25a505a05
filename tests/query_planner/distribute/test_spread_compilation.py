"""A distributed statement is compiled once for each layout, whatever its spelling and values."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace

import pytest
from planner_spread_world import SpreadWorld, plain_database, spread_world

from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.cache import StatementCache

pytestmark = pytest.mark.property


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    with plain_database() as plain:
        world = spread_world(1, plain, hosts=3)
        assert world.is_replicated("airlines")
        yield world
        world.sharded.close()


def kinds(world: SpreadWorld, sql: str, plan: QueryPlan) -> list[str]:
    """Check the result of `plan`, and return what the executors send for each input."""
    expected, found = world.expected(sql), world.run(plan)
    assert (found.types, sorted(found.rows)) == (expected.types, sorted(expected.rows))
    return [one.because.split(": ")[1].split(" of ")[0] for one in plan.fragments[0].inputs]


# ruff: noqa: E501
SPELLINGS = """
partial results|select (F.gap + 1) as g, count(*) as n from flights f group by GAP + (1) order by (g)
partial results|select gap::varchar as g, count(*) as n from flights f group by CAST(f.gap AS VARCHAR)
partial results|select UPPER(name) || '!' as u, count(*) as n from flights group by upper(flights.name)
partial results|select (gap) as gap, count(*) as n from flights group by 1 having (gap) > 3
partial results|select count(distinct gap) as a, sum(distinct (f.gap)) as b, max(distinct GAP) as c, count(distinct name) as d from flights f
partial results|select flag, sum(gap) as gap from flights group by flag having gap > 10
partial results|select count(distinct gap + 1) as a, count(distinct (gap) + 1) as b, count(distinct f.gap + 1) as c from flights f
partial results|select flag as age, count(*) as accel_x from flights where name <> 'random' group by age
selected rows|select gap as g, x as x from flights order by (g), x + 1 limit 3
rows joined and filtered|select mad(gap) as m from flights f, airlines a where (f.carrier) = (a.carrier)
"""


@pytest.mark.parametrize("line", SPELLINGS.strip().splitlines())
def test_spelling_does_not_change_the_distribution(world: SpreadWorld, line: str) -> None:
    kind, _, sql = line.partition("|")
    assert kinds(world, sql, world.plan(sql)) == [kind]


def test_different_parameters_are_different_expressions(world: SpreadWorld) -> None:
    sql = "select count(distinct x % ?) as a, count(distinct x % ?) as b from flights"
    assert world.answer(sql, [3, 5]).rows == world.expected(sql, [3, 5]).rows


def test_inputs_that_are_identical_with_their_values_run_once(world: SpreadWorld) -> None:
    cache, counts = StatementCache(), []
    for other in (9, 5, 7, 5):
        sql = (
            "select sum(gap) as s from flights where gap > 5 "
            f"union all select sum(gap) as s from flights where gap > {other}"
        )
        counts.append(len(kinds(world, sql, plan_query(sql, world.context, cache))))
    assert counts == [2, 1, 2, 1]


def test_other_values_and_coordinators_need_no_compilation(world: SpreadWorld) -> None:
    cache, compilations = StatementCache(), []

    def compile_lock() -> nullcontext[None]:
        compilations.append(value)
        return nullcontext()

    for value in range(6):
        sql = f"select name, sum(x) from flights where gap > {value} group by name"
        context = replace(world.context, seed=str(value))
        assert kinds(world, sql, plan_query(sql, context, cache, compile_lock))
    assert set(compilations) == {0}

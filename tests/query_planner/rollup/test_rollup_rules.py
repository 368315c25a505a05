"""Tests which queries use a rollup, and that the rollup does not change their results."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

import pytest
from planner_spread_world import ACME, SpreadWorld, plain_database, spread_world
from planning_gateway import planning_gateway

from accel_dask.errors import ScanLimit
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql.cache import StatementCache

pytestmark = pytest.mark.property

ROLLUPS = {
    "flights": (
        (
            "daily: date_trunc('day', \"at\"), carrier, flag; "
            "count(*), sum(price), avg(x), min(delay), max(name), sum(gap), count(gap)"
        ),
        'byday: day, carrier; count(*), avg(small), max("at"), sum(delay), avg(fee)',
        "notes: note; count(*), avg(fee)",
        "weekly: date_trunc('week', \"at\"); count(*)",
        "monthly: date_trunc('month', day), small; count(*), sum(price)",
    )
}


@pytest.fixture(scope="module")
def worlds() -> Iterator[tuple[SpreadWorld, ...]]:
    """Yield the tables on one executor and on three."""
    plain = plain_database()
    worlds = tuple(spread_world(3, plain, hosts=hosts, rollups=ROLLUPS) for hosts in (1, 3))
    yield worlds
    for world in worlds:
        world.sharded.close()
    plain.close()


def used(plan: QueryPlan) -> str:
    return ", ".join(one.rollup for one in plan.datasets if one.rollup)


# One query per line.
# ruff: noqa: E501
ANSWERED = """
weekly | select count(*) from flights
daily | select carrier, count(*), sum(price) from flights group by carrier
daily | select '"' as q, label, count(*) n from flights join airlines using (carrier) group by all order by count(*), label
daily | select CARRIER, Count(*) N from flights F group by carrier
daily | select date_trunc('month', "at") as m, count(*) n, avg(x), min(delay), max(name), count(gap), sum(gap) from flights where "at" >= '2013-01-01' and "at" < '2013-01-02' group by 1 order by 1
daily | select carrier, count(*) + 1, sum(price)/count(*) from flights where flag group by carrier having count(*) > 2 order by sum(price) desc, carrier limit 3
daily | select carrier, count(*) filter (where flag) as n, avg(x) filter (where carrier > 2) as a from flights group by carrier
daily | select a.label, count(*), sum(price) from flights f left join airlines a on a.carrier = f.carrier group by all
daily | select label, count(*), sum(price), count(label), count(distinct label), max(kind) from flights join airlines using (carrier) group by all
daily | select count(*), sum(price) from flights full join airlines using (carrier)
daily | select count(*), sum(price) from flights right join airlines using (carrier)
daily | select label, count(*), count(gap), count(f.carrier), count("at"), sum(kind), avg(x) from airlines a left join flights f on a.carrier = f.carrier and flag and kind < 3 group by 1
daily | select label, sum(case when gap is null then 1 else 0 end) n, sum(case when kind > 3 then price else 1 end) p from airlines a left join flights f on a.carrier = f.carrier and "at" > '2013-01-01 10:00' and kind < 3 group by 1
daily | select d, count(*), coalesce(sum(price), 0) p from range(date '2012-12-20', date '2013-01-09', interval 1 day) r(d) left join flights on date_trunc('day', "at") = d group by 1
daily | select sum(case when "at" >= '2013-01-01 10:00' then price end) a, sum(case when "at" < '2013-01-01 10:00' and flag then price else 0 end) b from flights
daily | select carrier, avg(case when year("at") = 2013 then x end) a, min(case when dayofweek("at") = 2 then delay when flag then 0 end) b from flights group by 1
daily | select kind, avg(x) from airlines a join flights f on a.carrier = f.carrier and f.flag where a.kind < 5 group by kind
daily | select carrier, sum(price) from flights semi join airlines using (carrier) group by carrier
daily | with t as (select carrier c, count(*) n from flights group by carrier) select max(n), sum(n) from t
daily | select * from (select carrier, sum(price) as p from flights group by all) q join airlines using (carrier) order by p
daily | select a.label, (select sum(price) from flights where carrier = 2) as s from airlines a
daily | select carrier, sum(x) from flights group by carrier union all select carrier, count(*) from flights group by carrier
daily | select count(x), avg(x), sum(x), min(carrier), count(distinct carrier), count("at"), count(1), max(year("at")) from flights where flag is not null
daily | select sum(price), avg(x), count(*), min(delay) from flights where carrier = 99
daily | select count(*), sum(price) from flights where carrier in (select carrier from airlines where kind = 1)
daily | select 'x' || carrier as k, date_trunc('day', "at") as "at", count(*) from acme.flights as f group by 1, 2 order by "at", 1
daily | select count(*) from flights where extract(year from "at") = 2013 and "at"::date = '2013-01-01' and strftime("at", '%Y-%m-%d') > '2012' and carrier = 1
daily | select cast(f."at" as date) d, dayname(f."at"), hour(date_trunc('day', f."at")), count(*) from flights f group by all having min(date_part('dow', f."at")) < 7
daily | select bool_and(flag), bool_or(carrier = 1), max(carrier + 1), sum(distinct carrier), count(distinct (carrier, flag)) from flights
daily | select carrier, flag, sum(price) from flights group by cube (carrier, flag)
daily | select count(*) from flights where not ("at" >= timestamp '2013-01-02 00:00:00') and carrier = 3
daily | select distinct flag from flights
daily | select carrier, flag, sum(price) from flights group by 1, 2 qualify rank() over (partition by flag order by sum(price) desc) <= 2 and count(*) > 1
daily | select carrier, count(*) n, sum(sum(price)) over w as running from flights group by 1 window w as (order by avg(x), carrier) qualify running > 200
daily | select distinct on (flag, count(*) > 4) flag, carrier, sum(price) from flights group by 1, 2 order by flag, count(*) > 4, sum(price) desc, carrier
daily | with f as not materialized (select * from flights where flag), a as (select carrier, sum(price) p from f group by 1), b as (select sum(price) p from f) select carrier, a.p / b.p from a, b
daily | select avg(total), count(*) from (select carrier, "at"::date, sum(price) as total from flights where flag group by 1, 2)
daily | select sum(carrier) from flights
daily | select sum(a.kind) from flights f join airlines a using (carrier)
daily | select sum(a.kind + x) from flights f join airlines a using (carrier)
daily | select carrier, count(*) from flights f where not exists (select 1 from airlines where kind = 7) group by 1
daily | select carrier, rank() over (order by sum(price) desc) as r, sum(count(*)) over () as n from flights group by carrier
daily | select rank() over (order by sum(price)), carrier from flights group by carrier
daily | select carrier, flag, avg(sum(price)) over (partition by carrier order by flag) as a, count(*) over () as c from flights group by carrier, flag
daily | select carrier, sum(price) as price from flights group by carrier order by price desc, carrier
byday | select distinct carrier, year(day) from flights where day between '2013-01-02' and '2013-01-05'
byday | select day, carrier, avg(small) from flights group by grouping sets ((day), (carrier), ())
notes | select count(note), count(coalesce(note, 'x')) as c, count(upper(note)), avg(fee) from flights where note <> 'x' or note is null
byday | select carrier from flights group by carrier having max("at") > '2013-01-01 05:00' order by carrier
byday | select avg(fee), avg(small), avg(fee) * 2 as b from flights where day < date '2013-01-04'
weekly | select date_trunc('week', "at") w, week("at"), count(*) from flights where "at" < '2013-01-07' group by all
monthly | select year(day), quarter(day), sum(price) from flights where day >= '2013-01-01' group by all
daily | select count(*) from flights where "at" > '2013-01-01' and carrier = 1
daily | select count(*) from flights where "at" <= '2013-01-01' and carrier = 1
daily | select count(*) from flights where "at" between '2013-01-01' and '2013-01-02'
weekly | select count(*) from flights where "at" >= '2013-01-01 10:00:00'
monthly | select sum(price) from flights where day < '2013-01-07'
monthly | select small, last_day(day), count(*) from flights group by all
daily | select count(*) from flights f where exists (select 1 from airlines a where a.carrier = f.carrier and kind > 0)
daily | select sum(price) from flights where not exists (select 1 from airlines where flag and carrier = 2)
daily | select (select max(label) from airlines a where a.carrier = f.carrier) as name, count(*) from flights f group by carrier
daily | with f as (select * from flights where flag) select carrier, sum(price) / (select sum(price) from f) as share from f group by 1
daily | with f as (select carrier, price from flights where flag) select carrier, sum(price) from f group by 1 union all select -1, sum(price) from f
daily | with p as (select timestamp '2013-01-01 10:30' as since) select carrier, count(*) from flights, p where "at" >= since group by 1
daily | with p(a, b) as (select 1, date '2013-01-02') select carrier, count(*) from flights where "at" < (select b from p) group by 1
"""

REFUSED = """
individual rows | select carrier from flights
individual rows | select date '2013-01-01' as d, d + 1 as e from flights group by all
individual rows | select distinct count(*) over () as n from flights group by all
gap is not a dimension | select count(*) from flights where gap > 3
at is used at a finer grain than day | select "at", count(*) from flights group by "at"
at is used at a finer grain than day | select count(*) from flights where "at" = '2013-01-01' and carrier = 1
at is used at a finer grain than day | select hour("at"), count(*) from flights group by 1
at is used at a finer grain than day | select strftime("at", '%H'), count(*) from flights group by 1
at is used at a finer grain than day | select count(*) from flights where "at" >= carrier::varchar::timestamp
avg(fee) is not a measure | select date_trunc('month', "at"), avg(fee) from flights group by all
sum(price) is not a measure | select year(day), week(day), sum(price) from flights group by all
window function | select count(*) over () as n, carrier from flights
window function | select distinct carrier, rank() over (order by carrier) as r from flights
x is not a dimension | select carrier, max(x) over () as m, count(*) from flights group by carrier, x
x is not a dimension | select carrier, count(*) from flights group by carrier qualify rank() over (order by count(distinct x)) < 3
WINDOW | select carrier from flights window unused as (order by sum(price))
window function | select distinct carrier from flights qualify count(*) over (partition by carrier) > 11
with * | select distinct * from flights
gap is not a dimension | select distinct on (gap) carrier from flights
stddev(x) is not a measure | select stddev(x) from flights group by carrier
sum() of an expression of x is not a measure | select sum(x + 1) from flights
sum(big) is not a measure | select sum(big) from flights
min(at) is not a measure | select min("at") from flights
at is used at a finer grain than day | select count(distinct "at") from flights
first(carrier) is not a measure | select first(carrier) from flights
x is not a dimension | select any_value(x) from flights
string_agg has additional arguments | select string_agg(name, ',' order by name) from flights
max has additional arguments | select max(name, 2) from flights
x is not a dimension | select count(distinct x) from flights
delay is not a dimension | select sum(price) filter (where delay > 2) as s from flights
name of a result column | select count(*)::float(3) from flights
not a measure | select sum(coalesce(price, 1)) from airlines left join flights using (carrier)
finer grain | select sum(case when "at" = '2013-01-01 10:00' then price end) from flights
join | select count(*) from flights natural join airlines
join | select label, count(*) from airlines semi join flights using (carrier) group by label
join key x | select count(*) from flights join hops using (x)
sum() of an expression of kind, x is not a measure | select sum(greatest(a.kind, x)) from flights f join airlines a using (carrier)
x is not a dimension | select count(*) from flights f where exists (select 1 from airlines a where a.carrier = x)
finer grain | select count(*) from flights f where exists (select 1 from airlines a where a.carrier = f.carrier and f."at" >= '2013-01-01 10:30')
aggregates an outer column | select (select sum(f.carrier) from airlines limit 1) as n, count(*) from flights f
might be correlated | select count(*) from flights f where exists (select 1 from airlines a where a.carrier = f.s.y)
might be correlated | select count(*) from flights f, (select f.carrier + 1 as next) n where next > 2
individual rows | with f as (select x from flights where flag) select count(*) from f union all select x from f
carrier is a column of several tables | select carrier, count(*) from flights f, airlines a where f.carrier = a.carrier group by f.carrier, 1
calls random() | select count(*) from flights where random() < 2
name f | select f, count(*) from flights f group by 1
y is not a dimension | select s.y, count(*) from flights group by 1
dot syntax | select (s).y, count(*) from flights group by 1
count has additional arguments | select count(distinct carrier order by carrier) from flights
"""


def listed(text: str) -> list[tuple[str, str]]:
    return [tuple(map(str.strip, line.split("|", 1))) for line in text.strip().splitlines()]  # type: ignore[misc]


@pytest.mark.parametrize(("rollup", "sql"), listed(ANSWERED))
def test_rollup_gives_same_result(worlds: tuple[SpreadWorld, ...], rollup: str, sql: str) -> None:
    for world in worlds:
        plan = world.plan(sql)
        assert used(plan) == rollup, plan.rollups
        assert any(f"rollup {rollup} of acme.flights (" in reason for reason in plan.reasons)
        expected, found = world.expected(sql), world.run(plan)
        assert (found.names, found.types) == (expected.names, expected.types)
        assert _rounded(found.rows) == _rounded(expected.rows)


_DOUBLE = re.compile(r"(?<![\w.'])-?\d+\.\d+(?:e[-+]\d+)?(?![\w.'])")


def _rounded(rows: list[str]) -> list[str]:
    """Round averages, which may differ in their last digit."""
    return sorted(_DOUBLE.sub(lambda found: f"{float(found[0]):.14g}", row) for row in rows)


@pytest.mark.parametrize(("why", "sql"), listed(REFUSED))
def test_unmatched_query_reads_base_rows(
    worlds: tuple[SpreadWorld, ...], why: str, sql: str
) -> None:
    plan = worlds[0].plan(sql)
    assert not used(plan), plan.rollups
    assert why in " ".join(plan.rollups)
    assert not any("rollup" in reason for reason in plan.reasons)
    assert "rollup_" not in plan.fragments[0].sql


def test_parameters_keep_their_places(worlds: tuple[SpreadWorld, ...]) -> None:
    sql = (
        "select carrier + ? as k, avg(x) filter (where carrier > ?) as a, count(*) from flights "
        "where flag = ? group by all having count(*) > ?"
    )
    values: list[object] = [10, 1, True, 0]
    for world in worlds:
        plan = world.plan(sql)
        assert used(plan) == "daily"
        assert plan.parameters == ("BIGINT", "BIGINT", "BOOLEAN", "BIGINT")
        found, expected = world.run(plan, values), world.expected(sql, values)
        assert (found.names, found.types) == (expected.names, expected.types)
        assert _rounded(found.rows) == _rounded(expected.rows)
    sql = 'select count(*) from flights where "at" >= ? and carrier = 1'
    assert used(worlds[0].plan(sql)) == "daily"


def with_route(world: SpreadWorld, **changes: object) -> SpreadWorld:
    datasets = dict(world.context.routing.datasets)
    key = DatasetId(ACME, "flights")
    datasets[key] = replace(datasets[key], **changes)  # type: ignore[arg-type]
    routing = RoutingTable(2, datasets, {}, {}, b"")
    return replace(world, context=replace(world.context, routing=routing))


def test_rollup_must_be_complete_and_smaller(
    worlds: tuple[SpreadWorld, ...],
) -> None:
    world, sql = worlds[0], "select carrier, count(*) from flights group by 1"
    route = world.context.routing.datasets[DatasetId(ACME, "flights")]
    rows = route.rollup_rows
    assert not used(with_route(world, rollup_rows=()).plan(sql))
    assert not used(with_route(world, rollup_rows=(*rows[:-1], ())).plan(sql))
    large = tuple((60,) * 5 for _ in rows)
    plan = with_route(world, rollup_rows=large).plan(sql)
    if all(shard.rows is not None for shard in route.shards):
        assert "not smaller" in plan.rollups[0]


@pytest.mark.parametrize(
    ("prefix", "wide_rows", "chosen"),
    [("auto_", 2_000, "wide"), ("auto_", 90_000, "narrow"), ("own_", 2_000, "narrow")],
)
def test_tiles_agree_on_an_automatic_rollup_that_is_about_as_cheap(
    prefix: str, wide_rows: int, chosen: str
) -> None:
    rollups = (f"{prefix}narrow: carrier; count(*)", f"{prefix}wide: carrier, flag; count(*)")
    with plain_database() as plain:
        world = spread_world(0, plain, hosts=1, rollups={"flights": rollups})
        shards = world.context.routing.datasets[DatasetId(ACME, "flights")].shards
        large = tuple(replace(shard, rows=10**6) for shard in shards)
        world = with_route(world, shards=large, rollup_rows=((5, wide_rows),) * len(shards))
        assert (
            used(world.plan("select carrier, count(*) from flights group by 1")) == prefix + chosen
        )
        world.sharded.close()


@pytest.mark.parametrize(("last", "chosen"), [("01", "by_day"), ("29", "by_region")])
def test_cost_of_a_rollup_that_starts_with_a_date_depends_on_the_period(
    last: str, chosen: str
) -> None:
    rollups = ["by_day: sold, region, product; count(*)", "by_region: region, sold; count(*)"]
    sql = f"select count(*) from sales where sold between '2024-02-01' and '2024-02-{last}'"
    with planning_gateway(1, {"sales": rollups}) as gateway:
        assert used(gateway.plan(sql)) == chosen


def test_shards_that_are_not_in_memory_have_no_rollup(worlds: tuple[SpreadWorld, ...]) -> None:
    world, sql = worlds[1], "select carrier, count(*) from flights group by 1"
    route = world.context.routing.datasets[DatasetId(ACME, "flights")]
    assert used(world.plan(sql)) == "daily"
    gone = frozenset(one.address for one in route.executors)
    plan = plan_query(sql, replace(world.context, avoid=gone))
    assert not used(plan)
    assert "not all of its shards are in memory" in plan.rollups[0]


def test_bounds_are_those_of_the_rollup(worlds: tuple[SpreadWorld, ...]) -> None:
    world = worlds[0]
    context = replace(world.context, quota=Quota(max_scan_rows=50))
    with pytest.raises(ScanLimit):
        plan_query("select x, count(*) from flights group by x", context)
    plan = plan_query("select carrier, count(*) from flights group by 1", context)
    assert plan.verdict.scan_rows is not None
    assert plan.verdict.scan_rows <= 40


def test_dropping_rollup_invalidates_cached_plan(worlds: tuple[SpreadWorld, ...]) -> None:
    world, sql = worlds[0], "select carrier, count(*) from flights group by 1"
    cache = StatementCache()
    first = plan_query(sql, world.context, cache)
    assert used(first) == "daily"
    assert plan_query(sql, replace(world.context, routing=_same(world, 9)), cache) == first
    changed = with_route(world, rollups=(), rollup_rows=(), snapshot_id=None)
    routing = changed.context.routing
    key = DatasetId(ACME, "flights")
    newer = replace(routing.datasets[key], shards=routing.datasets[key].shards[:1])
    datasets = {**routing.datasets, key: newer}
    context = replace(world.context, routing=RoutingTable(10, datasets, {}, {}, b""))
    assert not used(plan_query(sql, context, cache))


def _same(world: SpreadWorld, revision: int) -> RoutingTable:
    return RoutingTable(revision, dict(world.context.routing.datasets), {}, {}, b"")


def test_rollup_choice_depends_on_current_literals(
    worlds: tuple[SpreadWorld, ...],
) -> None:
    sql = (
        "select carrier, avg(x) filter (where flag) as a, count(*) from flights "
        "where \"at\" >= '{}' and \"at\" < '2013-01-02' and carrier <> {} group by all"
    )
    for world in worlds:
        cache = StatementCache()
        for number, (day, rollup) in enumerate(
            [
                ("2013-01-01", "daily"),
                ("2013-01-02", "daily"),
                ("2013-01-01 07:00:00", ""),
                ("2013-01-03", "daily"),
                ("2013-01-01 00:00:00", "daily"),
            ]
        ):
            asked = sql.format(day, number)
            plan = plan_query(asked, world.context, cache)
            assert used(plan) == rollup
            assert plan.fragments == plan_query(asked, world.context).fragments
            expected, found = world.expected(asked), world.run(plan)
            assert (found.names, found.types) == (expected.names, expected.types)
            assert _rounded(found.rows) == _rounded(expected.rows)


def test_cached_form_with_lists_and_strings_of_other_lengths(
    worlds: tuple[SpreadWorld, ...],
) -> None:
    sql = (
        "with n as (select carrier, count(*) as c from flights where carrier in ({}) group by 1) "
        "select sum(c) from n join airlines using (carrier) where label <> '{}'"
    )
    for world in worlds[:2]:
        cache = StatementCache()
        for items, label in ("1", "a"), ("1, 2, 30", ""), ("2,3", 'it""s long'), ("100", "b"):
            statement = sql.format(items, label)
            assert plan_query(statement, world.context, cache) == plan_query(
                statement, world.context
            )

"""Aggregates of expressions read a rollup, and return DuckDB's values, names and types."""

# ruff: noqa: E501 - One query per line.
from __future__ import annotations

import datetime as dt
import os
import random
from collections.abc import Iterator, Sequence
from functools import reduce

import duckdb
import pytest
from client_world import LocalTransport
from planner_spread_world import ACME, SpreadWorld, plain_database, spread_world, world_of
from random_measures import ExpressionWriter

from accel_dask.client.options import Options
from accel_dask.client.session import Session
from accel_dask.errors import AccelError
from accel_dask.model.datasets.rollup import parse_rollup, rollup_key, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.principal import Principal
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.scheduler_plugin.advisor.sizes import Sizes
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.frontends.mysql import scope as mysql_scope
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator

pytestmark = pytest.mark.property

WORLDS = int(os.environ.get("ACCEL_ROLLUP_WORLDS", "4"))
SALES = """
SELECT i % 5 AS store, ['paid', 'Paid', 'open', NULL][i % 7 % 4 + 1] AS status, i % 3 = 0 AS web,
    CAST(nullif(i * 13 % 100, 26) * 1.25 AS DECIMAL(12, 2)) AS price,
    CAST(i % 11 * 0.01 AS DECIMAL(4, 2)) AS discount, CAST(nullif(i % 9, 4) AS INTEGER) AS qty,
    CASE WHEN i % 5 < 4 THEN i * 7 % 31 / 4 END AS weight, 1e9 + i * 37 % 101 / 64 AS far,
    0.1::DOUBLE AS tenth, CASE WHEN i = 7 THEN 'inf'::DOUBLE WHEN i % 5 <> 2 THEN i END AS odd
FROM range(400) t(i)
"""
STORES = """
SELECT i % 4 AS store, 'r' || i % 2 AS region, CAST(nullif(i, 1) * 0.5 AS DECIMAL(3, 1)) AS rate
FROM range(5) t(i)
"""
ROLLUPS = (
    (
        "wide: store, status, web; avg(price * (1 - discount)), avg(price), avg(qty), avg(weight), "
        "sum(price * (1 - discount) * (1 + discount)), sum(weight * qty), max(price * qty), "
        "count(*) FILTER (WHERE qty > 3), sum(price) FILTER (WHERE qty > 3), count_if(weight > 2), "
        "sum(CASE WHEN weight > 5 THEN price ELSE 0 END), sum(qty + 1), bool_or(qty = 8), "
        "stddev(weight), stddev(qty), max(weight), stddev(far), stddev(tenth), stddev(odd)"
    ),
    "total: ; sum(discount), min(discount)",
)


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with plain_database() as database:
        database.execute(f"CREATE TABLE sales AS {SALES}; CREATE TABLE stores AS {STORES}")
        yield database


def world_with(plain: duckdb.DuckDBPyConnection, rollups: Sequence[str], hosts: int) -> SpreadWorld:
    sales, stores = (plain.sql(f"FROM {name}").to_arrow_table() for name in ("sales", "stores"))
    cuts = {"sales": [sales[:150], sales[150:150], sales[150:390], sales[390:]], "stores": [stores]}
    return world_of(
        random.Random(2), plain, cuts, {"stores"}, hosts, set(), {"sales": tuple(rollups)}
    )


@pytest.fixture(scope="module")
def worlds(plain: duckdb.DuckDBPyConnection) -> Iterator[list[SpreadWorld]]:
    """Yield the tables on one executor and on three."""
    worlds = [world_with(plain, ROLLUPS, hosts) for hosts in (1, 3)]
    yield worlds
    for world in worlds:
        world.sharded.close()


def check(world: SpreadWorld, sql: str, *, tolerance: float = 1e-11) -> bool:
    """Compare the result with DuckDB's, and return whether a rollup was used."""
    plan = world.plan(sql)
    assert "of an error" not in str(plan.rollups)
    assert "was rejected" not in str(plan.rollups)
    found, expected = world.relation(plan), world.plain.sql(sql)
    assert (found.columns, found.types) == (expected.columns, expected.types), sql
    for row, other in zip(found.fetchall(), expected.fetchall(), strict=True):
        close = [
            pytest.approx(value, rel=tolerance, abs=1e-9, nan_ok=True)
            if isinstance(value, float)
            else value
            for value in other
        ]
        assert list(row) == close, sql
    return any(one.rollup for one in plan.datasets)


ANSWERED = """
select sum(price * (1 - discount)), avg(S.Price*(1-S.DISCOUNT)), count((1 - discount) * price) from sales s
select store, max(price * qty), sum(weight * qty), sum(qty + 1), sum(qty::decimal(20,3)), sum(1 + qty::bigint) from sales group by 1 order by 1
select count(*) filter (where qty > 3) a, sum(price) filter (where qty > 3) b, count(case when qty > 3 then 1 end) c, count_if(weight > 2), bool_or(qty = 8) from sales
select sum(case when weight > 5 then price else 0 end) filter (where web) a, sum(price) filter (where qty > 3) b from sales where status = 'paid'
select store, sum(case when status = 'paid' then price * (1 - discount) when web then 1 else 0 end) a, avg(case status when 'Paid' then qty end) b, count_if(web) c, avg(store) d from sales group by 1 order by 1
select stddev(weight), stddev_pop(weight), var_samp(qty), var_pop(qty), variance(weight) filter (where web) f, stddev(case when web then weight else 2 end) g from sales
select store, status, stddev(weight), var_pop(weight), var_pop(odd), stddev(odd) from sales group by all order by all
select store, web, grouping(store, web), count_if(weight > 2), stddev(qty), avg(price * (1 - discount)) from sales group by rollup (store, web) order by 3, 1, 2
select store, count(*), count(*) filter (where qty > 3) n, count_if(weight > 2), var_pop(qty), max(price * qty) from sales where store > 99 group by grouping sets ((store), ())
select count(*), sum(price * (1 - discount)), stddev(weight), count(distinct status), approx_count_distinct(status), sum(store) from sales where store > 99
select store, count(distinct status), approx_count_distinct(status), stddev(weight) from sales group by 1 order by 1
select region, sum(price * rate), avg(rate * qty), sum(rate), stddev(weight), var_pop(rate) from sales left join stores using (store) group by 1 order by 1
select sum(case when region like 'r1%' then price * (1 - discount) else 0 end) / sum(price * (1 - discount)) as share from sales s, stores t where s.store = t.store
select sum(discount), min(discount), count(*) from sales
select sum(weight * rate), avg(rate * qty / 100) from sales join stores using (store)
select region, sum(price - rate), avg(rate - qty), count(price + rate) from stores left join sales on sales.store = stores.store + 3 group by 1 order by 1
select STATUS from sales group by Status order by SUM(price * (1 - discount)) desc, stddev(weight) limit 3
select sum(price * (1 - discount)) as "Price" from sales group by store, web having count_if(weight > 2) > 3 order by 1 desc
select store as qty, sum(qty + 1) as price from sales group by 1 order by sum(price), price, qty
select distinct sum(qty + 1) from sales group by store order by sum(qty + 1)
select store, avg(cast(qty as double precision)), sum(price::double), sum(qty::double) filter (where web), avg((case when web then qty end)::double) from sales group by 1 order by 1
select sum(qty::double), avg(price::double), count(qty::double) from sales where store > 99
select region, avg(qty::double), sum(case when web then qty else 0.5::double end) from stores left join sales on sales.store = stores.store + 3 group by 1 order by 1
select store, count(case when (weight > 2) = true then 1 end), count_if(false <> (weight > 2)), count(*) filter (where (qty > 3) is true), sum(price) filter (where (qty <= 3) = 0) from sales group by 1 order by 1
"""
SCANNED = """
select sum(price * (1 + discount)) from sales
select sum(price) filter (where qty > 4) from sales
select count_if(qty > 3) from sales
select sum(qty::float) from sales
select sum(qty::double / 3) from sales
select count_if((weight > 2) is true) from sales where store = 4
select count(*) filter (where (qty <= 3) is not true) from sales
select count(*) filter (where (qty > 3) = false) from sales
select count(*) filter (where (qty > 3)::int = 2) from sales
select count(*) filter (where coalesce(qty > 3, true)) from sales
select sum(case when not qty > 3 then 1 else 0 end) as n from sales
select sum(case when discount + qty is null then 1 else 0 end) as n from sales
select max(qty = 8 is null) as n from sales
select sum(price * (1 - discount)::int) from sales
select sum(price - rate * qty) from sales join stores using (store)
select sum(weight - rate) from sales join stores using (store)
select sum((price - rate)::int) from sales join stores using (store)
select sum(weight / rate) from sales join stores using (store)
select sum(discount) from sales where web
select approx_count_distinct(qty) from sales
select sum(price::decimal(12, 1)), avg(price::decimal(12, 1)) from sales
select arg_min_null(store, qty) is not null as known from sales
select median(qty) from sales
select approx_quantile(qty, 0.5) between 0 and 8 as near from sales
select mode(store // 4) from sales
select histogram(store) from sales
select sum(distinct qty) from sales
select len(list(store)) as n from sales
select sum(qty + 1) from (select 1 as qty) q, (select store from sales) s
"""


@pytest.mark.parametrize("sql", ANSWERED.strip().splitlines())
def test_rollup_gives_same_result(worlds: list[SpreadWorld], sql: str) -> None:
    for world in worlds:
        assert check(world, sql), world.plan(sql).rollups


@pytest.mark.parametrize("sql", SCANNED.strip().splitlines())
def test_other_measure_reads_the_rows(worlds: list[SpreadWorld], sql: str) -> None:
    assert not check(worlds[0], sql)


COUNTING = """
SUM(CASE WHEN {x} IS NOT NULL THEN 1 ELSE 0 END); sum((case when ({x}) is null then 0 else (1) end)::bigint)
sum(if(not {x} is null, 1, null)); sum(case when {x} is null then 2.5 else -1 end); avg(case when {x} is null then 1.0 else 0 end)
count_if({x} is not null); countif({x} is null); sum(({x} notnull)::int); sum({x} is null); count({x} is null)
count(case when {x} is not null then 'y' end); count(*) filter (where {x} is null); count(cast(({x}) as double))
sum(case when {x} is null then 1e999 else 1 end); sum(case when {x} is not null then 1 else 0 end) filter (where web)
count(1); count((1)::bigint); sum(1); sum(cast(1 as bigint)); count_star()
"""


@pytest.mark.parametrize("rest", ["group by store order by store", "", "where abs(store) > 99"])
def test_spellings_of_a_count_read_the_stored_count(worlds: list[SpreadWorld], rest: str) -> None:
    # Every weight of store 4 is NULL. The rollup counts `qty > 3` and sums `weight > 2`.
    calls = COUNTING.strip().format(x="weight").replace("\n", "; ").split("; ")
    for condition in ("qty > 3", "weight > 2"):
        calls += [
            f"sum(case when {condition} then 1 else 0 end)",
            f"sum(case when {condition} then 2 end)",
            f"count(*) filter (where {condition})",
            f"count(case when {condition} then null else 1 end)",
        ]
    sql = f"select {', '.join(f'{call} as c{n}' for n, call in enumerate(calls))} from sales {rest}"
    assert check(worlds[0], sql), worlds[0].plan(sql).rollups


def test_spellings_of_a_count_need_the_same_measure(worlds: list[SpreadWorld]) -> None:
    for call in COUNTING.strip().format(x="status").replace("\n", "; ").split("; ")[:12]:
        (found,) = requirements_of(f"select {call} as c from sales", worlds[0].context)
        assert found.requirement.measures == {"count(*)", "count(status)"}, call
        assert not found.requirement.dimensions, call


def test_tests_of_a_boolean_give_the_same_result(plain: duckdb.DuckDBPyConnection) -> None:
    tests = ["= true", "= false", "<> true", "<> false", "= 1", "= 0", "::int = 1", "::int <> 0"]
    tests += ["is true", "is not true", "is false", "is not false"]
    calls = [f"count_if((weight > 2) {test}), count(case when (weight > 2) {test} then 1 end)" for test in tests]  # fmt: skip
    sql = f"select store, {', '.join(calls)}, sum(qty is true) from sales group by 1 order by 1"
    (found,) = requirements_of(sql, world_with(plain, (), 1).context)
    assert {one.column for one in found.requirement.dimensions} == {"store"}
    rollup = f"needed: store; {', '.join(found.requirement.measures)}"
    assert check(world_with(plain, [rollup], 1), sql)


def test_average_of_doubles_needs_the_exact_measures(worlds: list[SpreadWorld]) -> None:
    def measures(value: str) -> frozenset[str]:
        (found,) = requirements_of(f"select avg({value}) from sales", worlds[0].context)
        return found.requirement.measures

    assert measures("qty::double") == measures("qty")
    # The exact sum could overflow.
    assert measures("qty::hugeint::double") != measures("qty::hugeint")


def test_rollup_files_of_other_decimal_scales_are_not_shared() -> None:
    rollup, dataset = parse_rollup("r: ; avg(price)"), DatasetId(ACME, "sales")
    columns = ([Column(name="price", type=f"DECIMAL(9,{scale})")] for scale in (2, 4))
    assert len({rollup_key(rollup_table(dataset, rollup, one)) for one in columns}) == 2


def test_sums_keep_more_digits_than_a_double(plain: duckdb.DuckDBPyConnection) -> None:
    total = "sum(qty::BIGINT * 1000000000000000000 + store)"
    world = world_with(plain, [f"r: web; {total}"], hosts=3)
    with world.sharded:
        assert check(world, f"select {total} as total from sales")


def test_variance_is_numerically_stable(worlds: list[SpreadWorld]) -> None:
    for world in worlds:
        # The mean is 2e9 times the deviation, so sums of squares would leave no correct digit.
        assert check(world, "select var_pop(far), stddev(far) from sales", tolerance=1e-6)
    assert worlds[0].answer("select stddev(tenth) from sales").rows == ["(0.0,)"]


def test_variance_is_merged_from_partial_results(worlds: list[SpreadWorld]) -> None:
    plan = worlds[1].plan("select store, stddev(weight) from sales group by 1")
    assert "GROUP BY" in plan.fragments[0].inputs[0].parts[0].sql


def test_cached_plan_is_not_reused_for_other_constants_in_a_measure(
    worlds: list[SpreadWorld],
) -> None:
    sql = (
        "select count(*) filter (where qty > {}) a, sum(case when status = '{}' then price end) b "
        "from sales where store < {}"
    )
    for world in worlds:
        cache = StatementCache()
        cases = [(3, "paid", 1), (3, "paid", 2), (3, "paid", 3), (4, "paid", 3), (3, "open", 3)]
        for values in cases:
            plan = plan_query(sql.format(*values), world.context, cache)
            assert bool(plan.datasets[0].rollup) == (values[0] == 3)
            assert world.run(plan) == world.expected(sql.format(*values))


@pytest.mark.parametrize("sql", ANSWERED.strip().splitlines()[:13])
def test_rollup_derived_from_a_query_serves_it(
    plain: duckdb.DuckDBPyConnection, worlds: list[SpreadWorld], sql: str
) -> None:
    (requirement,) = (
        n.requirement for n in requirements_of(sql, worlds[0].context) if n.dataset.name == "sales"
    )
    # `stores` has a duplicate key, so the advisor would store the foreign key, not attributes.
    names = {"store" if "stores[" in one.column else one.column for one in requirement.dimensions}
    assert names <= {"store", "status", "web"}
    rollup = f"r: {', '.join(sorted(names))}; {', '.join(requirement.measures)}"
    world = world_with(plain, [rollup], hosts=1)
    with world.sharded:
        assert check(world, sql), world.plan(sql).rollups


def measures_of_sales(world: SpreadWorld, sql: str) -> frozenset[str]:
    found = [one for one in requirements_of(sql, world.context) if one.dataset.name == "sales"]
    return found[0].requirement.measures if found else frozenset()


JOINED_SUM = "select sum({}) from sales join stores on sales.store = stores.store"


def test_wide_products_are_not_multiplied_out(worlds: list[SpreadWorld]) -> None:
    assert measures_of_sales(worlds[0], JOINED_SUM.format("(price - rate) * sales.store"))
    wide = "(price - rate) * (sales.store * discount)"
    assert not measures_of_sales(worlds[0], JOINED_SUM.format(wide))


@pytest.mark.parametrize(("scale", "is_split"), [(9, True), (18, False)])
def test_a_large_scale_leaves_no_room_for_the_sums_of_large_integers(
    worlds: list[SpreadWorld], scale: int, is_split: bool
) -> None:
    value = f"coalesce(qty, 0::BIGINT) - length(region) + rate::DECIMAL(38, {scale})"
    assert bool(measures_of_sales(worlds[0], JOINED_SUM.format(value))) is is_split


def random_polynomial(rng: random.Random, depth: int) -> str:
    if not depth or rng.random() < 0.2:
        own = ["price", "qty", "discount", "coalesce(qty, 2)", "sales.store"]
        return rng.choice(
            [*own, "rate", "rate", "length(region)", "coalesce(rate, 1)", "3", "0.25"]
        )
    left, right = (random_polynomial(rng, depth - 1) for _ in range(2))
    forms = ["{} + {}", "{} - {}", "{} * {}", "-({} * {})", "({} + {})::decimal(38, 12)"]
    return f"({rng.choice(forms).format(left, right)})"


@pytest.mark.parametrize("seed", range(2 * WORLDS))
def test_arithmetic_on_joined_columns_reads_the_rollup_that_it_requires(
    plain: duckdb.DuckDBPyConnection, worlds: list[SpreadWorld], seed: int
) -> None:
    rng = random.Random(seed)
    values = [random_polynomial(rng, 2) for _ in range(3)]
    values = [one for one in values if measures_of_sales(worlds[0], JOINED_SUM.format(one))]
    values.append(rng.choice(["price - rate * qty", "qty * (price - rate)"]))
    calls = [f"sum({x}) s{n}, avg({x}) a{n}, count({x}) c{n}" for n, x in enumerate(values)]
    join = rng.choice(["join", "left join"])
    sql = (
        f"select region, web, {', '.join(calls)} from sales {join} stores "
        "on sales.store = stores.store group by all order by all"
    )
    measures = measures_of_sales(worlds[0], sql)
    # A further dimension must not change which measures are needed.
    dimensions = rng.choice(["store, web", "store, web, qty"])
    world = world_with(plain, [f"r: {dimensions}; {', '.join(measures)}"], rng.choice([1, 3]))
    with world.sharded:
        assert check(world, sql), world.plan(sql).rollups


def random_product(rng: random.Random) -> str:
    """Return a floating-point product whose factors can be NULL, zero, negative or infinite."""
    own = ["weight", "qty", "price", "odd", "(qty - 3)", "(-far)", "(weight * 0)", "qty::double"]
    fixed = ["rate", "rate::double", "(1 / rate)", "(rate - 1)", "(-1 / rate)", "rate::float"]
    factors = [rng.choice(own), rng.choice(fixed), *rng.sample([*own, *fixed, "100", "0"], 2)]
    del factors[rng.randint(2, 4) :]
    rng.shuffle(factors)
    return reduce(lambda left, right: f"{left} {rng.choice('**/')} {right}", factors)


@pytest.mark.parametrize("seed", range(2 * WORLDS))
def test_floating_point_products_read_the_rollup_that_they_require(
    plain: duckdb.DuckDBPyConnection, worlds: list[SpreadWorld], seed: int
) -> None:
    rng = random.Random(seed)
    values = (random_product(rng) for _ in range(99))
    served = (one for one in values if measures_of_sales(worlds[0], JOINED_SUM.format(one)))
    calls = [f"sum({x}) s{n}, count({x}) c{n}" for n, x in zip(range(5), served, strict=False)]
    sql = (
        f"select sales.store, rate, web, {', '.join(calls)} from sales left join stores "
        "on sales.store = stores.store group by all order by 1, 2, 3"
    )
    rollup = f"r: store, web; {', '.join(measures_of_sales(worlds[0], sql))}"
    world = world_with(plain, [rollup], rng.choice([1, 3]))
    with world.sharded:
        assert check(world, sql), world.plan(sql).rollups


@pytest.mark.parametrize(
    ("aggregate", "dimensions"),
    [
        ("sum(case when name = 'n1' then price end)", set()),
        ('count(*) filter (where "at" is null or gap > 3)', set()),
        ("sum(case when day >= '2013-01-03' then price end)", {"day"}),
        ("count(*) filter (where \"at\" >= '2013-01-02')", {"at"}),
        ("count(distinct name)", {"name"}),
    ],
)
def test_only_periods_and_distinct_values_become_dimensions(
    plain: duckdb.DuckDBPyConnection, aggregate: str, dimensions: set[str]
) -> None:
    world = spread_world(3, plain)
    with world.sharded:
        (found,) = requirements_of(f"select {aggregate} as v from flights", world.context)
    chosen = Sizes(columns_of(world, "flights"), 1, 1, []).with_best_counts(found.requirement)
    assert {dimension.column for dimension in chosen.dimensions} == dimensions


def columns_of(world: SpreadWorld, name: str) -> tuple[Column, ...]:
    return world.context.routing.datasets[DatasetId(ACME, name)].columns


def from_postgres(world: SpreadWorld, sql: str) -> str:
    principal = Principal(user="ann", tenant=ACME, roles=("admin",))
    context = Context(
        principal=principal,
        settings=initial_settings(principal),
        process_id=lambda: 1,
        parameters=Parameters([], ()),
        columns_of=lambda name: columns_of(world, name),
    )
    return PostgresTranslator().translate(sql, context).sql


def from_mysql(world: SpreadWorld, sql: str) -> str:
    outputs = tuple(
        mysql_scope.Output(c.name, c.name, sql_type(c.type)) for c in columns_of(world, "sales")
    )
    context = mysql_scope.Context(
        table=lambda *_: mysql_scope.Relation("sales", outputs),
        variable=lambda _: None,
        facts={},
        now=dt.datetime(2024, 1, 1),  # noqa: DTZ001 - MySQL's clock has no zone
        parameters={},
    )
    return MySqlTranslator().translate(sql, context).sql


def test_client_queries_match_the_declaration(worlds: list[SpreadWorld]) -> None:
    transport = LocalTransport()
    with transport.database:
        transport.put("sales", worlds[0].plain.sql("FROM sales").to_arrow_table(), loaded=True)
        sales = Session(transport, Options(strict=True)).table("sales")
        sales = sales.assign(net=sales.price * (1 - sales.discount), load=sales.weight * sales.qty)
        groups = sales.groupby("store")
        groups.agg(a=("net", "sum"), b=("load", "sum"), c=("weight", "std")).compute()
    assert check(worlds[0], transport.sent[-1]), transport.sent[-1]


@pytest.mark.parametrize(
    "items",
    [
        "sum(price * (1 - discount)), avg(price * (1 - discount)), max(price * qty)",
        "sum(price * (1 - discount) * (1 + discount)), sum(weight * qty), sum(qty + 1), avg(qty)",
        "sum(CASE WHEN weight > 5 THEN price ELSE 0 END), count(CASE WHEN qty > 3 THEN 1 END)",
        "sum(CASE WHEN status = 'paid' THEN price ELSE 0 END), avg(CASE WHEN web THEN 1.0 ELSE 0 END)",
        "stddev_samp(qty), var_pop(weight), count(DISTINCT status)",
    ],
)
def test_translated_queries_match_the_declaration(worlds: list[SpreadWorld], items: str) -> None:
    for translate in (from_postgres, from_mysql):
        sql = translate(worlds[0], f"SELECT store, {items} FROM sales GROUP BY 1 ORDER BY 1")
        assert check(worlds[0], sql), (sql, worlds[0].plan(sql).rollups)


def random_aggregate(draw: random.Random, columns: Sequence[Column]) -> str:
    """Return an aggregate that a rollup of `sales` can store."""
    conditions = ["status = 'paid'", "web", "status IS NULL", "store IN (1, 3)"]
    writer = ExpressionWriter(draw, ["price", "discount", "qty", "weight", "store"], conditions)
    while True:
        function = draw.choice(["sum", "sum", "avg", "min", "max", "count", "stddev", "var_pop"])
        sql = f"{function}({writer.number(draw.choice([1, 1, 2]))})"
        sql = f"count_if({writer.condition(1)})" if draw.random() < 0.1 else sql
        sql += f" FILTER (WHERE {writer.condition(0)})" if draw.random() < 0.25 else ""
        try:
            rollup_table(DatasetId(ACME, "sales"), parse_rollup(f"r: ; {sql}"), columns)
        except AccelError:
            continue
        return sql


@pytest.mark.timeout(120 + 10 * WORLDS)
def test_random_measures(plain: duckdb.DuckDBPyConnection, worlds: list[SpreadWorld]) -> None:
    """A declared aggregate always reads the rollup, and any other one may."""

    def is_computable(aggregate: str) -> bool:
        try:
            plain.execute(f"SELECT {aggregate} FROM sales").fetchall()
        except duckdb.DataError:
            return False
        return True

    derived = 0
    for seed in range(WORLDS):
        draw = random.Random(seed)
        drawn = (random_aggregate(draw, columns_of(worlds[0], "sales")) for _ in range(30))
        aggregates = list(filter(is_computable, drawn))
        declared = aggregates[:8]
        basic = "avg(price), stddev(qty), sum(qty), sum(weight), min(price), max(qty)"
        rollup = f"r: store, status, web; {basic}, {', '.join(declared)}"
        world = world_with(plain, [rollup], hosts=1 + seed % 3)
        for aggregate in aggregates:
            where = draw.choice(["", "", "WHERE web", "WHERE store = 4", "WHERE store > 99"])
            keys = draw.choice(["", "status", "store, web"])
            group = draw.choice([keys, f"ROLLUP ({keys})", f"CUBE ({keys})"])
            groups = f"GROUP BY {group} ORDER BY grouping({keys}), {keys}" if keys else ""
            sql = f"SELECT {aggregate} AS v FROM sales {where} {groups}"
            is_variance = aggregate.startswith(("stddev", "var_pop"))
            is_used = check(world, sql, tolerance=1e-5 if is_variance else 1e-11)
            assert is_used or aggregate not in declared, (sql, world.plan(sql).rollups)
            derived += is_used and aggregate not in declared
        world.sharded.close()
    assert derived >= WORLDS

"""Rollups with attributes of dimension tables replace joins, and give DuckDB's result."""

# ruff: noqa: E501 - one statement per line
from __future__ import annotations

import cProfile
import random
import re
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import patch

import duckdb
import pytest
from event_routes import rollup_advice
from planner_spread_world import ACME, SpreadWorld, world_of

from accel_dask.errors import ConfigError, SchemaUnsupported, ValidationFailed
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.rollup import describe_rollup, parse_rollup, resolve_rollups
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.stars import Star
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.query_planner.sharing.tiles import Candidate
from accel_dask.sql.cache import StatementCache

pytestmark = pytest.mark.property

# Foreign keys can be NULL or lack a partner, and keys and attributes can be NULL.
TABLES = {
    "sales": """SELECT TIMESTAMP '2024-01-01' + to_minutes(i * 2) AS ts, nullif(i % 43, 7)::INTEGER AS store,
        'p' || i % 29 AS sku, (i * 7 % 41)::SMALLINT AS origin, i % 2 AS channel, (i % 97)::DECIMAL(9, 2) AS price
        FROM range(3000) t(i)""",
    "stores": """SELECT CASE WHEN i < 40 THEN i END::INTEGER AS id, CASE WHEN i % 9 > 0 THEN 'r' || i % 2 END AS Region,
        i % 4 AS nation, i % 2 AS name, [i / 2] AS area FROM range(42) t(i)""",
    "products": "SELECT 'p' || i AS sku, 'b' || i % 2 AS brand, (i % 2)::INTEGER AS pack FROM range(25) t(i)",
    "nations": "SELECT i AS nation, 'n' || i % 2 AS name FROM range(3) t(i)",
    "twice": "SELECT i % 2 AS channel, 'c' || i AS label FROM range(3) t(i)",
    "tags": "SELECT (i * i % 47)::INTEGER AS shop, 't' || i % 3 AS tag, i % 2 AS is_current FROM range(70) t(i)",
    "copies": "SELECT i % 2 AS channel FROM range(33) t(i)",
    "depots": "SELECT i::BIGINT AS depot, 'z' || i % 2 AS zone FROM range(30) t(i)",
    "codes": "SELECT ['1', '01'][i + 1] AS code, i AS kind FROM range(2) t(i)",
}
STORE, PRODUCT = "stores[id = store]", "products[sku = sku]"
TAG = "tags[shop = store]"
MEASURES = "count(*), sum(price), count(price), max(price)"
ROLLUPS = (
    f"star: {STORE}.region, {PRODUCT}.brand, {PRODUCT}.pack, channel; {MEASURES}",
    f"daily: date_trunc('day', ts), {STORE}.region; {MEASURES}",
    f"snow: nations[nation = {STORE}.nation].name, {STORE}.name; {MEASURES}",
    f"mixed: {STORE}.nation, sku; {MEASURES}",
    f"roles: {STORE}.region, stores[id = origin].region; {MEASURES}",
    "zoned: date_trunc('day', ts), depots[depot = store].zone, channel; count(*)",
    f"tagged: date_trunc('day', ts), ALL {TAG}, {TAG}.tag, {TAG}.is_current, {STORE}.name, stores[id = {TAG}.is_current].name; count(*), min(price)",
    f"""weighted: date_trunc('day', ts), channel; sum(origin // ("{STORE}.id" + 1)), max("{PRODUCT}.sku"), bitstring_agg("{STORE}.id", 0, 63), bitstring_agg("{PRODUCT}.sku")""",
)
# The rollup, the datasets that the executors still read, and the statement.
CASES = """
daily | sales | select region, sum(price) from sales join stores on store = id group by region
daily | sales | select s.region, count(*), avg(f.price) from sales f left join stores s on (s.id = f.store) group by 1 order by region
daily | sales | select count(*), count(region), count(distinct region), min(region) from sales left join stores on store = id
snow | sales | select count(*) from sales left outer join stores on store = id
snow | sales | select count(*) from stores, sales where id = store
daily | sales | select count(*) from sales left join stores on store = id where region is null
daily | sales | select upper(region), sum(price) from stores inner join sales on id = store and region <> 'r0' group by all
daily | sales | select region r, sum(price) from sales, acme.stores where (store = acme.stores.id and region like 'r%') group by r having r > 'r0' order by r
daily | sales | select distinct region from sales join stores on store = id
daily | sales | select sum(case when region = 'r1' then price end), count(*) filter (where region = 'r0') from sales join stores on store = id
daily | sales | select region, sum(price), sum(sum(price)) over () from sales join stores on store = id group by rollup (region)
daily | sales | with wide as (select region, price from sales join stores on store = id) select region, sum(price) from wide group by 1
daily | sales stores | select region, sum(price) from sales join stores on store = id where ts >= '2024-01-01 10:30' and ts < '2024-01-04 03:00' group by 1
daily | sales stores | select ts::date, count(*) from sales left join stores on store = id where ts > '2024-01-02 01:00' and region is distinct from 'r1' group by 1
daily | sales | select count(*) from sales where ts >= '2024-01-01 10:30'
star | sales | select brand, region, sum(price * pack) from products, stores, sales where sales.sku = products.sku and store = id and channel = 1 and (region = 'r0' or region = 'r1') group by 1, 2
star | sales | select region, sum(price - pack), avg(2 * (pack - price)), count(price + pack) from sales left join products using (sku) join stores on store = id group by 1
star | sales | select brand, max(price) from sales join products using (sku) left join stores on store = id where pack = 1 or region = 'r0' group by 1
star | sales | select brand, count(*) from products join sales using (sku) group by 1
star | sales | select brand, count(*) from sales cross join products where products.sku = sales.sku and pack > channel group by 1
star | sales twice | select brand, label, count(*) from sales join products using (sku) join twice using (channel) group by 1, 2
star | sales twice | select label, count(*) from sales join products using (sku) left join twice on twice.channel = pack group by 1
star | sales codes | select kind, brand, count(*) from sales, codes, products where sales.sku = products.sku and code = channel group by 1, 2
snow | sales | select n.name, s.name, sum(price) from sales join stores s on store = id join nations n on s.nation = n.nation group by 1, 2
snow | sales | select nations.name, count(*) from sales left join stores on store = id left join nations using (nation) group by 1
snow | sales | select n.name, count(*) from sales left join stores s on store = id join nations n on s.nation = n.nation group by 1
snow | sales | select n.name, count(*) from nations n, stores s, sales where store = id and s.nation = n.nation and n.name < 'n1' group by 1
snow | sales | select median(name), count(distinct name) from sales join stores on store = id
mixed | sales | select sku, nation, count(*) from sales join stores on store = id group by 1, 2
mixed | sales products | select nation, brand, count(*) from sales join stores on store = id join products using (sku) group by 1, 2
mixed | sales products | select nation, p.sku, count(*) from sales f join stores on store = id left join products p on f.sku = p.sku and pack = nation group by 1, 2
mixed | sales products | select nation, brand, count(*) from products p join sales f on p.sku = f.sku join stores on store = id group by 1, 2
mixed | sales products | select nation, brand, count(*) from products join sales using (sku) left join stores on store = id group by 1, 2
mixed | sales products | select nation, brand, count(*) from products p, stores, sales f where p.sku = f.sku and store = id group by 1, 2
mixed | sales products | select nation, brand, count(*) from stores join products p on pack <= nation join sales f on p.sku = f.sku and store = id group by 1, 2
mixed | sales products | select nation, sku, brand, count(*) from products right join sales using (sku) join stores on store = id group by all
daily | sales | select region, count(*), sum(price) from stores right outer join sales on store = id group by 1
star | sales | select brand, region, count(*) from products right join sales using (sku) left join stores on store = id group by 1, 2
roles | sales | select a.region, b.region, count(*) from sales, stores a, stores b where a.id = store and b.id = origin and a.region <> b.region group by 1, 2
daily, star | sales | select region, count(*) from sales join stores on store = id group by 1 union all select brand, count(*) from sales join products using (sku) group by 1
daily | sales | select region, count(*) from sales left join stores on store = id and region = 'r0' group by 1
daily | sales | select region, count(*) from stores right join sales on store = id and region = 'r0' group by 1
daily | sales | select count(*) from sales left join stores on region > 'r0' and store = id where ts < '2024-01-03'
star | sales | select brand, count(*) from sales f left join products p on p.sku = f.sku and concat(pack, '')::int > 0 group by 1
star | sales | select count(*) from sales where sku not in (select sku from products where concat(pack, '')::int > 0)
star | sales | select count(*) from sales f join products p on concat(pack, '')::int > 0 and p.sku = f.sku
 | sales stores | select a.region, b.region, count(*) from sales left join stores a on a.id = store left join stores b on b.id = store group by rollup (a.region, b.region)
star | sales | select brand, count(brand), max(price) from sales f left join products p on p.sku = f.sku and pack = channel where brand is distinct from 'b0' group by brand order by brand
star | sales | select brand as pack, count(*) from sales f left join (from products where pack = 1) p on p.sku = f.sku group by 1
snow | sales | select n.name, s.name, count(*) from sales left join stores s on store = id and s.name = 1 left join nations n on s.nation = n.nation group by 1, 2
snow | sales | select n.name, count(*) from sales left join stores s on store = id and s.name = 0 join nations n on s.nation = n.nation group by 1
mixed | sales products | select nation, brand, count(*) from sales f join products p on p.sku = f.sku left join stores on store = id and nation > pack group by 1, 2
daily | sales | select count(*), sum(price) from sales where store in (select id from stores where region = 'r1')
daily | sales | select count(*) from sales where store = any (select distinct s.id as region from stores s) or ts < '2024-01-02'
daily | sales | select count(*) from sales where exists (select 1 from stores where id = store and region <> 'r0' limit 1)
daily | sales | select count(*) from sales where not exists (select * from stores sales where id = store and region <> 'r0')
daily | sales | select count(*) from sales where (exists (select id from stores where store = id and region = 'r0')) is false
daily | sales stores | select count(*) from sales where store in (select id from stores where region = 'r1') and ts > '2024-01-02 01:00'
star | sales | select channel, count(*) from sales where sku not in (select sku from products where pack = 1) group by 1
star | sales | select count(*) from sales where sku <> all (select sku from products where pack = channel)
star | sales | select region, count(*) from sales join stores on store = id where not (sku in (select sku from products where brand = 'b0') and channel = 1) group by 1
snow | sales | select count(*) from sales left join stores s on store = id and s.name = 1 where nation in (select nation from nations where name = 'n1')
mixed | sales products | select nation, count(*) from sales f join stores on store = id where exists (from products p where p.sku > f.sku and pack = 1) group by 1
snow | sales tags | select count(*) from sales join stores s on store = id where exists (from tags where shop = s.name and tag = 't1')
snow | sales tags | select name, count(*) from sales left join stores on store = id and name = 1 where 0 not in (select is_current from tags where is_current < name) group by 1
tagged | sales | select tag, count(*), min(price) from sales join tags on shop = store and is_current = 1 group by 1
tagged | sales | select tag, name, count(*) from sales left join tags on shop = store left join stores on id = store group by 1, 2
tagged | sales | select name, count(*) from sales left join tags on shop = store join stores on id = is_current group by 1
tagged | sales | select count(*) from sales, tags where shop = store and store in (select id from stores where name = 1)
tagged | sales tags stores | select count(*), min(price) from sales join tags on shop = store join stores on id = store where ts > '2024-01-02 01:00' and tag = 't1' and name = 1
weighted | sales | select channel, sum(origin // (id + 1)), count(distinct id) from sales left join stores on store = id group by 1
weighted | sales stores | select sum(origin // (id + 1)), count(distinct id) from sales left join stores on store = id where ts > '2024-01-02 01:00'
weighted | sales | select count(distinct p.sku), max(p.sku) from sales f left join products p on p.sku = f.sku where channel = 1
zoned | sales | select zone, count(*) from sales join depots on store is not distinct from depot group by 1
zoned | sales | select zone, count(*) from sales left join depots on (store = depot or store is null and depot is null) group by 1
zoned | sales | select zone, count(*) from sales, depots where ((depot is null) and (store is null)) or (store = depot) group by 1
zoned | sales | select zone, count(*) from depots right join sales on not (store is distinct from depot) and zone = 'z0' group by 1
zoned | sales | select count(*) from sales where not exists (from depots where depot is not distinct from store and zone = 'z0')
zoned | sales depots | select zone, count(*) from sales left join depots on store is not distinct from depot where ts > '2024-01-02 01:00' group by 1
snow | sales | select n.name, count(*) from sales left join stores s on store = id join nations n on s.nation is not distinct from n.nation group by 1
 | sales stores | select region, count(*) from sales join stores on store is not distinct from id group by 1
 | sales stores | select region, count(*) from sales left join stores on store = id or store is null and id is null group by 1
 | sales stores | select count(*) from sales where exists (from stores where id is not distinct from store)
 | sales depots | select zone, count(*) from sales join depots on store = depot or store is null and depot is not null group by 1
 | sales depots | select zone, count(*) from sales join depots on store = depot or store is null and store is null group by 1
 | sales depots | select zone, count(*) from sales join depots on store = depot or store is null or depot is null group by 1
 | sales depots | select zone, count(*) from sales join depots on not (store is not distinct from depot) group by 1
daily | sales | select region, count(*) from sales join stores on store::bigint = id group by 1
daily | sales | select region, count(*) from sales left join stores on cast(store as decimal) = cast((id) as decimal(10, 0)) group by 1
daily | sales | select count(*) from sales where exists (from stores where try_cast(id as hugeint) = store and region = 'r0')
star | sales | select brand, count(*) from sales f join products p on f.sku::text = p.sku group by 1
zoned | sales | select zone, count(*) from sales left join depots on store::bigint = depot::decimal(19, 0) or store is null and depot::decimal(19, 0) is null group by 1
 | sales stores | select region, count(*) from sales join stores on store::bigint = id or store is null and id is null group by 1
 | sales stores | select region, count(*) from sales join stores on try_cast(store as decimal(2, 1)) = id group by 1
 | sales stores | select region, count(*) from sales join stores on store::boolean = id::boolean group by 1
 | sales stores | select region, count(*) from sales join stores on store::float = id group by 1
 | sales depots | select zone, count(*) from sales join depots on store = depot::integer group by 1
daily | sales | select region, count(*), sum(price) from stores left join sales on store = id where ts >= '2024-01-02' group by 1
daily | sales | select region, count(*) from sales right outer join stores on store = id and region = 'r0' where ts < '2024-01-03' group by 1
daily | sales | select region, count(*) from sales full join stores on store = id where ts >= '2024-01-02' and ts < '2024-01-04' group by 1
daily | sales stores | select region, count(*) from stores full outer join sales on store = id and region = 'r0' where ts > '2024-01-02 01:00' group by 1
zoned | sales | select zone, count(*) from depots full join sales on store is not distinct from depot where ts >= '2024-01-02' group by 1
 | sales stores | select region, count(*) from stores left join sales on store = id and ts >= '2024-01-02' group by 1
 | sales stores | select region, count(*) from stores left join sales on store = id where ts >= '2024-01-02' or ts is null group by 1
 | sales stores | select region, count(*) from stores left join sales on store = id where ts is distinct from '2024-01-02' group by 1
 | sales stores | select region, count(*) from sales full join stores on store = id where region > 'r0' group by 1
 | sales stores | select region, count(*) from stores left join sales on store = id where ts <> all ([]::timestamp[]) group by 1
 | sales | select min(price) + count(*) from sales
 | sales stores | select name, min(price), count(*) from sales join stores on id = store group by 1
 | sales tags | select count(*) from sales where store in (select shop from tags where tag = 't1')
 | sales tags | select count(*) from sales where not exists (from tags where shop = store)
 | sales tags | select tag, count(*) from sales left join tags on shop = store and is_current = 1 group by 1
 | sales tags | select a.tag, b.tag, count(*) from sales, tags a, tags b where a.shop = store and b.shop = store group by 1, 2
 | sales tags | select tag, count(*) from sales join tags on shop = store where store in (select shop from tags where tag = 't1') group by 1
 | sales stores | select count(*) from sales where store not in (select id from stores where region = 'r1')
 | sales stores | select count(*) from sales where origin not in (select id from stores where region = 'r1')
 | sales stores | select count(*) from sales where (store in (select id from stores where region = 'r1')) is null
 | sales stores | select count(*) from sales where store in (select id from stores where region = 'r1' order by id limit 3)
 | sales stores | select count(*) from sales where store in (select max(id) from stores where region = 'r1')
 | sales stores | select count(*) from sales where store in (select origin from stores where region = 'r1')
 | sales stores | select count(*) from sales where store > any (select id from stores where region = 'r1')
 | sales stores | select count(*) from sales where exists (select count(*) from stores where id = store)
 | sales stores | select count(*) from sales where exists (select 1 from stores where id = store limit 0)
 | sales stores | select count(*) from sales where exists (select 1 from stores where id = store offset 1)
 | sales stores | select count(*) from sales where exists (select 1 from stores where id = store or region = 'r1')
 | sales stores | select store in (select id from stores where region = 'r1'), count(*) from sales group by store
 | sales stores | select count(*) from sales f join stores s on store = id where exists (from stores f where f.id = s.name + 40)
 | sales stores tags | select count(*) from sales tag join stores on store = id where exists (from tags where shop = name + 5)
 | sales stores | select region, count(*) from sales left join stores on true where store = id group by 1
 | sales stores | select region, count(*) from sales right join stores on store = id group by 1
 | sales stores | select region, count(*) from stores right join sales on channel = 0 where store = id group by 1
 | sales stores twice | select region, count(*) from stores join twice on name = twice.channel right join sales on store = id group by 1
 | sales stores twice | select region, count(*) from stores right join twice on name = twice.channel + 1 join sales on store = id group by 1
 | sales stores twice | select label, count(*) from stores left join twice on region = label join sales on store = id group by 1
 | sales stores twice | select a.label, count(*) from twice a cross join stores left join twice b on region = b.label join sales on store = id group by 1
 | sales stores twice | select region, count(*) from sales f, stores s join twice t on region > t.label join twice u using (channel) where store = id group by 1
 | sales stores twice | select region, count(*) from twice a, stores join sales on store = id join twice u using (channel) group by 1
 | sales stores | select region, count(*) from sales full join stores on store = id group by 1
 | sales stores | select region, count(*) from stores left join sales on store = id group by 1
 | sales stores | select region, count(*) from sales join stores on store = id or origin = id group by 1
 | sales stores | select region, count(*) from sales join stores on store = nation group by 1
 | sales stores | select region, count(*) from sales join stores on store = id and origin = nation group by 1
 | sales stores | select region, count(*) from sales join (from stores where name = 1 offset 0) s on store = id group by 1
 | sales stores | select count(s), max(area) from sales join stores s on store = id
 | sales | select 'r1' as "stores[id = store].region", sum(price) from sales where "stores[id = store].region" = 'r1' and ts >= '2024-01-02'
 | sales | select 1 as "rollup:count(*)", count(*) from sales where "rollup:count(*)" = 1
 | sales stores | select name, s.name, count(*) from sales join stores s on store = id group by rollup (name, s.name)
 | sales stores | select region, rank() over w from sales join stores on store = id group by 1 window w as (order by sum(price), region) order by 2
 | sales | select rank() over w from (select channel, price * 2 as p from sales) group by channel window w as (order by sum(p)) order by 1
 | sales stores | select id, count(*) from sales join stores on store = id group by 1
 | sales stores | select region, count(*) from sales join stores s on store = id where exists (select s.nation from stores o where o.id = s.nation * 20) group by 1
 | sales stores | select region as "stores[id = store].region", count(*) from sales join stores on store = id group by 1
"""
PARSED = [
    tuple(part.strip() for part in line.split("|", 2)) for line in CASES.strip("\n").split("\n")
]
BY_REGION = PARSED[0][2]


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute("CREATE SCHEMA acme; USE acme")
        for name, select in TABLES.items():
            connection.execute(f"CREATE TABLE {name} AS {select}")
        yield connection


def star_world(plain: duckdb.DuckDBPyConnection, hosts: int, *rollups: str) -> SpreadWorld:
    cuts = {}
    for name in TABLES:
        table = plain.sql(f"FROM {name}").to_arrow_table()
        half = len(table) // 2
        cuts[name] = [table[:half], table[half:]] if name in {"sales", "stores"} else [table]
    whole = TABLES.keys() - {"sales"}
    known = {"ts", "store", "origin", "sku", "id", "channel", "nation", "depot"}
    return world_of(
        random.Random(1), plain, cuts, whole, hosts, known, {"sales": rollups}, is_regular=True
    )


@pytest.fixture(scope="module", params=[1, 2], ids=["local", "spread"])
def world(request: pytest.FixtureRequest, plain: duckdb.DuckDBPyConnection) -> SpreadWorld:
    return star_world(plain, request.param, *ROLLUPS)


def check(world: SpreadWorld, plan: QueryPlan) -> str:
    """Compare the plan's result with DuckDB's, and return the names of the rollups that it reads."""
    found, expected = world.run(plan), world.expected(plan.sql)
    assert (found.names, found.types) == (expected.names, expected.types)
    assert sorted(found.rows) == sorted(expected.rows)
    assert " order by " not in plan.sql or found.rows == expected.rows
    return "".join(used.rollup for used in plan.datasets)


def tables_read(plan: QueryPlan) -> set[str]:
    (fragment,) = plan.fragments
    parts = [part for source in fragment.inputs for part in source.parts]
    return {token.dataset for one in (fragment, *parts) for token in one.tokens}


def changed(world: SpreadWorld, routes: Mapping[DatasetId, DatasetRoute]) -> SpreadWorld:
    routing = RoutingTable(2, {**world.context.routing.datasets, **routes}, {}, {}, b"")
    return replace(world, context=replace(world.context, routing=routing))


@pytest.mark.parametrize(("rollup", "tables", "sql"), PARSED, ids=[sql for _, _, sql in PARSED])
def test_statement_reads_attributes(world: SpreadWorld, rollup: str, tables: str, sql: str) -> None:
    plan = world.plan(sql)
    # A distributed query reads neither value counts nor bitmaps.
    if ("median" in sql or rollup == "weighted") and plan.fragments[0].inputs:
        rollup, tables = "", "sales products" if "products" in sql else "sales stores"
    assert check(world, plan) == rollup
    assert tables_read(plan) == set(tables.split())
    scan = plan_query(sql, replace(world.context, use_rollups=False))
    assert plan.routes == scan.routes
    assert [(u.dataset_id, u.epoch, u.content) for u in plan.datasets] == [
        (u.dataset_id, u.epoch, u.content) for u in scan.datasets
    ]


def random_semi_join(rng: random.Random, outer: list[str]) -> str:
    """Return an IN or EXISTS condition, whose subquery can also read the columns `outer`."""
    table, key, foreign_keys, own = rng.choice(
        [
            ("stores", "id", ["store", "f.origin"], ["region", "name", "nation"]),
            ("products", "sku", ["f.sku", "sku"], ["brand", "pack"]),
            ("nations", "nation", ["s.nation", "f.channel"], ["name"]),
            ("twice", "channel", ["f.channel", "s.name", "pack"], ["label"]),
        ]
    )
    alias, foreign_key = rng.choice(["x", "x", "s", "f"]), rng.choice(foreign_keys)
    tests = [
        rng.choice([*own, *own, rng.choice(outer)])
        + rng.choice([" IS NULL", "::VARCHAR LIKE '%0'"])
        for _ in range(rng.choice([0, 1, 1, 2]))
    ]
    if rng.random() < 0.5:
        where = " AND ".join([*tests, f"{alias}.{key} = {foreign_key}"])
        sql = f"EXISTS (SELECT 1 FROM {table} {alias} WHERE {where})"
    else:
        where = f" WHERE {' AND '.join(tests)}" * bool(tests)
        operator = rng.choice(["IN", "IN", "NOT IN", "= ANY", "<> ALL"])
        sql = f"{foreign_key} {operator} (SELECT {key} FROM {table} {alias}{where})"
    return rng.choice(["{}", "{}", "NOT {}", "({} OR f.channel = 0)", "({}) IS NULL"]).format(sql)


def random_star(rng: random.Random) -> str:
    """Return a statement with random joins, in which names often collide. It may be invalid."""
    nulls = "{0} = {1} OR {0} IS NULL AND {1} IS NULL"
    joins = {
        "stores s": [
            "store = id",
            "s.id = f.store",
            "store::BIGINT = id",
            "id = origin",
            f"({nulls.format('id', 'store')})",
        ],
        "products p": ["p.sku = f.sku", "USING (sku)", "p.sku IS NOT DISTINCT FROM f.sku"],
        "nations n": [
            "s.nation = n.nation",
            "USING (nation)",
            f"({nulls.format('s.nation', 'n.nation')})",
        ],
        "twice t": ["t.channel = f.channel", "USING (channel)", "t.channel = pack"],
    }
    owned = {
        "sales f": ["channel", "f.channel", "f.sku", "sku"],
        "stores s": ["region", "s.region", "s.name", "name", "s.nation", "nation", "id"],
        "products p": ["brand", "p.pack", "p.sku"],
        "nations n": ["n.name", "name", "n.nation"],
        "twice t": ["label", "t.channel"],
    }
    tables = ["sales f", *(name for name in joins if rng.random() < 0.5 and name != "twice t")]
    tables += ["twice t"] * (rng.random() < 0.2)
    if "nations n" in tables and "stores s" not in tables:
        tables.insert(1, "stores s")
    columns = [column for table in tables for column in owned[table]]
    conditions = {table: rng.choice(joins[table]) for table in tables[1:]}
    if tables[1:] and rng.random() < 0.5:  # The fact table takes over the first table's condition.
        at = rng.choice([1, 1, min(2, len(tables) - 1)])
        tables.insert(at, tables.pop(0))
        conditions["sales f"] = conditions[tables[0]]
        if at == 2 and not conditions[tables[1]].startswith("USING"):
            conditions["sales f"] += f" AND {conditions[tables[1]]}" * (
                "=" in conditions["sales f"]
            )
            conditions[tables[1]] = f"{rng.choice(owned[tables[0]])} IS NOT NULL"

    def test() -> str:
        return rng.choice(columns) + rng.choice([" IS NULL", " IS NOT NULL", "::VARCHAR > '0'"])

    source, where = tables[0], [test() for _ in range(rng.choice([0, 0, 1]))]
    where += [random_semi_join(rng, columns) for _ in range(rng.choice([0, 0, 1, 2]))]
    if is_required := rng.random() < 0.2:
        where.append("f.channel <= f.channel")
    for table in tables[1:]:
        kinds = [",", " JOIN", " JOIN", " LEFT JOIN", *[" RIGHT JOIN"] * 2 * (table == "sales f")]
        outer = [" RIGHT JOIN", " FULL JOIN", " LEFT JOIN"] * 2 * is_required
        on, kind = conditions[table], rng.choice(kinds + outer)
        if on.startswith("USING"):
            source += f"{kind.replace(',', ' JOIN')} {table} {on}"
        elif kind == ",":
            source += f", {table}"
            where.append(on)
        else:
            source += f"{kind} {table} ON {on}" + f" AND {test()}" * (rng.random() < 0.3)
    keys = rng.sample(columns, rng.choice([1, 2]))
    names = [column.rpartition(".")[2] for column in columns]
    items = [key + f" AS {rng.choice(names)}" * (rng.random() < 0.25) for key in keys]
    value = rng.choice(["count(*)", "sum(price)", f"count({rng.choice(columns)})"])
    listed = ", ".join(keys)
    group = rng.choice(["ALL", listed, listed, f"ROLLUP ({listed})"])
    sql = f"SELECT {', '.join(items)}, {value} FROM {source}"
    sql += f" WHERE {' AND '.join(where)}" * bool(where) + f" GROUP BY {group}"
    sql += f" HAVING {rng.choice([*keys, *names])} IS NOT NULL" * (rng.random() < 0.15)
    positions = ", ".join(str(number + 1) for number in range(len(keys) + 1))
    first = rng.choice(keys).rpartition(".")[2] + rng.choice(["", " DESC", " IS NULL"])
    return sql + f" order by {first}, {positions}" * (rng.random() < 0.4)


@pytest.mark.parametrize("count", [40, pytest.param(1500, marks=pytest.mark.soak)])
def test_random_joins_give_the_same_result(plain: duckdb.DuckDBPyConnection, count: int) -> None:
    attributes = ", ".join(
        f"{store}.region, {store}.name, {store}.nation, nations[nation = {store}.nation].name"
        for store in (STORE, "stores[id = origin]")
    )
    wide = f"wide: {attributes}, {PRODUCT}.brand, {PRODUCT}.pack, channel; {MEASURES}"
    keyed = f"keyed: {STORE}.region, {STORE}.nation, {STORE}.name, sku, channel; {MEASURES}"
    repeated = f"repeated: ALL twice[channel = channel], twice[channel = channel].label, {STORE}.region, {PRODUCT}.brand; {MEASURES}"
    world = star_world(plain, 1, wide, keyed, repeated)
    rng, cache = random.Random(count), StatementCache()
    replaced = 0
    for sql in (random_star(rng) for _ in range(count)):
        try:
            world.expected(sql)
        except duckdb.BinderException:
            continue
        plan = plan_query(sql, world.context, cache)
        try:
            check(world, plan)
        except (AssertionError, duckdb.Error) as error:
            pytest.fail(f"{sql}\n{plan.fragments[0].sql}\n{error}")
        replaced += len(tables_read(plan)) < len(plan.datasets)
    assert replaced > count // 8


def test_separately_compiled_filters_read_attributes(world: SpreadWorld) -> None:
    cache = StatementCache()
    for condition in (
        "region = 'r0'",
        "s.region in ('r1') and pack = 1",
        "channel = 0",
        "name = 1",
    ):
        sql = f"select brand, count(*) from stores s, sales f, products p where id = store and f.sku = p.sku and {condition} group by 1"
        plan = plan_query(sql, world.context, cache)
        assert check(world, plan) == ("" if "name" in condition else "star")
        assert plan.filtered or plan.fragments[0].inputs


def test_filter_on_a_conditional_left_join_sees_only_its_matches(world: SpreadWorld) -> None:
    cache = StatementCache()
    for pack, brand in [(0, "is null"), (1, "is null"), (1, "= 'b0'"), (0, "= 'b0'")]:
        sql = f"select count(*) from sales f left join products p on p.sku = f.sku and pack = {pack} where channel = 1 and brand {brand}"
        assert check(world, plan_query(sql, world.context, cache)) == "star"


@pytest.mark.parametrize("condition", ["region + 1 > 2", "max(region) > 'a'"])
def test_invalid_condition_of_an_unused_join_is_reported(
    plain: duckdb.DuckDBPyConnection, condition: str
) -> None:
    world = star_world(plain, 1, ROLLUPS[1])
    sql = f"select count(*) from sales left join stores on store = id and {condition}"
    with pytest.raises(duckdb.BinderException):
        world.run(world.plan(sql))


@pytest.mark.parametrize(
    "rest",
    ["left join stores on store = id and name = 1", "join stores on store = id where nation > 1"],
)
def test_join_remains_if_only_its_foreign_key_serves(
    plain: duckdb.DuckDBPyConnection, rest: str
) -> None:
    world = star_world(
        plain, 1, f'keyed: {PRODUCT}.pack, store, {STORE}.region; sum("{STORE}.nation")'
    )
    plan = world.plan(
        f"select pack, region, count(*) from sales join products using (sku) {rest} group by all"
    )
    assert (check(world, plan), tables_read(plan)) == ("keyed", {"sales", "stores"})


@pytest.mark.parametrize(("condition", "uses"), [("store = id", 1), ("region > 'a'", 200)])
def test_work_for_a_long_join_condition_is_bounded(
    plain: duckdb.DuckDBPyConnection, condition: str, uses: int
) -> None:
    """Each equality and each use of a column once took time proportional to the whole condition."""
    world, items = star_world(plain, 1, ROLLUPS[1]), ", ".join(["max(region)"] * uses)
    on = " and ".join([f"({' and '.join([condition] * 20)})"] * 10)
    with patch.object(Star, "_column", autospec=True, side_effect=Star._column) as resolved:
        plan = world.plan(f"select {items} from sales left join stores on store = id and {on}")
    check(world, plan)
    assert resolved.call_count < 5000


@pytest.mark.parametrize(
    "sql",
    [
        "select {sku*}, count(*) from sales join products using (sku) join stores on store = id group by sku",
        "select nation as nation, {nation*}, count(*) from sales join stores on store = id group by 1",
        "select {not nation*}, count(*) from sales join stores on store = id group by nation",
        "select {nation*}, count(*) from sales join stores on store = id group by all having 1 in ({max(nation)*})",
        "select count(*) from sales join stores s on store = id where exists (select {1*} from tags where shop in ({s.nation*}))",
    ],
)
def test_work_for_a_long_select_list_is_linear(plain: duckdb.DuckDBPyConnection, sql: str) -> None:
    """Each reference to a column once took time proportional to the whole select list."""
    world, calls = star_world(plain, 1, ROLLUPS[3]), []
    for count in (40, 160):
        text = re.sub(r"\{(.*?)\*}", ", ".join([r"\1"] * count), sql)
        with cProfile.Profile() as profile:
            plan = world.plan(text)
        calls.append(sum(one.callcount for one in profile.getstats()))
        check(world, plan)
    assert calls[1] < 4.5 * calls[0]


def test_join_remains_if_it_reads_a_conditional_left_join(plain: duckdb.DuckDBPyConnection) -> None:
    world = star_world(plain, 1, f"keyed: {STORE}.name, {PRODUCT}.pack, sku; count(*)")
    plan = world.plan(
        "select pack, count(*) from sales f left join stores on store = id and name = 1 left join products p on p.sku = f.sku and pack = name group by 1"
    )
    assert (check(world, plan), tables_read(plan)) == ("keyed", {"sales", "products"})


@pytest.mark.parametrize(
    "sql",
    [
        "select count(*) from sales where sku not in (select sku from products where pack = 1)",
        "select pack, count(*) from sales f join products p on f.sku is not distinct from p.sku group by 1",
    ],
)
def test_join_that_sees_nulls_remains_once_the_key_has_nulls(world: SpreadWorld, sql: str) -> None:
    cache, key = StatementCache(), DatasetId(ACME, "products")
    assert check(world, plan_query(sql, world.context, cache)) == "star"
    route = world.context.routing.datasets[key]
    unknown = replace(route, shards=tuple(replace(shard, stats=()) for shard in route.shards))
    assert "products" in tables_read(plan_query(sql, changed(world, {key: unknown}).context, cache))


def test_rollup_of_other_dimension_rows_is_not_read(world: SpreadWorld) -> None:
    cache, key = StatementCache(), DatasetId(ACME, "stores")
    stores = world.context.routing.datasets[key]
    assert check(world, plan_query(BY_REGION, world.context, cache)) == "daily"
    fewer = changed(world, {key: replace(stores, shards=stores.shards[:1])})
    plan = plan_query(BY_REGION, fewer.context, cache)
    assert tables_read(plan) == {"sales", "stores"}
    assert not any(used.rollup for used in plan.datasets)
    # The attributes of the other dimension table are still valid.
    sql = "select brand, count(*) from sales join products using (sku) group by 1"
    assert check(fewer, plan_query(sql, fewer.context, cache)) == "star"


def test_edges_need_the_dimension_table_on_their_executor(plain: duckdb.DuckDBPyConnection) -> None:
    world = star_world(plain, 2, ROLLUPS[1])
    routes = world.context.routing.datasets
    first, second = routes[DatasetId(ACME, "sales")].executors
    own = frozenset(one for one in second.attachments if one.dataset == "sales")
    executors = (first, replace(second, attachments=own))
    world = changed(world, {key: replace(one, executors=executors) for key, one in routes.items()})
    period = BY_REGION.replace("group", "where ts < '2024-01-04 03:00' group")
    assert [check(world, world.plan(sql)) for sql in (BY_REGION, period)] == ["daily", ""]
    assert "spread=everywhere" in rollup_advice(period, world.context)


def test_tiles_share_no_scan_if_only_one_joins_its_edges(plain: duckdb.DuckDBPyConnection) -> None:
    world, keys = star_world(plain, 1, ROLLUPS[1]), set()
    for tile in ("count(*) from sales", "count(region) from sales left join stores on store = id"):
        candidate = world.plan(f"select {tile} where ts > '2024-01-02 01:00'").candidate
        assert isinstance(candidate, Candidate)
        template = candidate.template(nullcontext)
        assert template is not None
        keys.add(template.source_key(candidate.run))
    assert len(keys) == 2


@pytest.mark.slow
def test_required_rollup_serves_its_statement(plain: duckdb.DuckDBPyConnection) -> None:
    context = star_world(plain, 1).context
    required = {}
    for rollup, _, sql in PARSED:
        found = [one for one in requirements_of(sql, context) if one.dataset.name == "sales"]
        if rollup and len(found) == 1 and "twice" not in sql and "tags" not in sql:
            dimensions = tuple(sorted(map(str, found[0].requirement.dimensions)))
            assert not {"store", "origin"}.intersection(dimensions), sql
            required.setdefault(dimensions, (found[0].requirement.measures, sql))
    assert len(required) >= 12
    for dimensions, (measures, sql) in required.items():
        declared = Rollup(name="needed", dimensions=dimensions, measures=tuple(measures))
        world = star_world(plain, 1, describe_rollup(declared))
        assert check(world, world.plan(sql)) == "needed", sql


@pytest.mark.parametrize(
    ("dimension", "error", "names"),
    [
        ("twice[channel = channel].label", ValidationFailed, ["twice", "channel"]),
        ("ALL copies[channel = channel]", ValidationFailed, ["copies", "channel", "16"]),
        ("codes[code = channel].kind", SchemaUnsupported, ["code", "VARCHAR", "BIGINT"]),
        (f"{STORE}.area", SchemaUnsupported, ["area", "DOUBLE[]"]),
        (f"{STORE}.regions", SchemaUnsupported, ["regions", "Region"]),
        ("stores[id = shop]", SchemaUnsupported, ["shop"]),
    ],
)
def test_invalid_attribute_is_rejected(
    plain: duckdb.DuckDBPyConnection, dimension: str, error: type[Exception], names: list[str]
) -> None:
    with pytest.raises(error) as raised:
        star_world(plain, 1, f"wrong: {dimension}; count(*)")
    assert all(name in str(raised.value) for name in names)


@pytest.mark.parametrize("name", ['"order info"', '"order"'])
def test_field_of_a_column_whose_name_needs_quotes_is_resolved(name: str) -> None:
    columns = [Column(name=name.strip('"'), type="STRUCT(a BIGINT)")]
    rollups = [parse_rollup(f"fields: {name}.a; count(*)")]
    (resolved,) = resolve_rollups(DatasetId(ACME, "sales"), rollups, columns)
    assert resolved.dimensions == (f"{name}['a']",)


def test_two_spellings_of_one_attribute_are_reported(plain: duckdb.DuckDBPyConnection) -> None:
    with pytest.raises(ConfigError, match="two dimensions"):
        star_world(plain, 1, f'twice: {STORE}.name, "stores[id=store].name"; count(*)')

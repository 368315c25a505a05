"""Expressions as dimensions: the rollup that a statement requires serves it with DuckDB's result."""

# ruff: noqa: E501 - one statement per line
from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import product

import duckdb
import pytest
from planner_spread_world import ACME, SpreadWorld, world_of
from planning_gateway import TABLES, planning_gateway

from accel_dask.errors import ConfigError, SchemaUnsupported, ValidationFailed
from accel_dask.model.datasets.rollup import parse_rollup, resolve_rollups
from accel_dask.model.ids import DatasetId
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.rollup.suggestions import bound_requirements, requirements_of
from accel_dask.sql.cache import StatementCache

pytestmark = pytest.mark.property

EVENTS = """
SELECT TIMESTAMP '2024-01-01' + to_minutes(i * 3) AS ts, i AS id, (i % 3)::INTEGER AS site,
    CASE WHEN i % 11 > 0 THEN json_object('kind', ['view', 'Buy', NULL][i % 3 + 1], 'n', i % 4, 'id', i,
        'a.b', i % 2, 'a', {'b': i % 5})::VARCHAR END AS payload,
    {'City': 'c' || i % 2, 'geo': {'zone': i % 3}, 'id': i} AS place, [i % 2, i] AS tags,
    MAP {'os': 'o' || i % 2, 'id': 'i' || i} AS labels, ' /' || ['a', 'B', 'c;d'][i % 3 + 1] || '/' || i AS url,
    (i % 500 / 10 - 20)::DOUBLE AS latency, (i % 700 / 4)::DECIMAL(10, 2) AS price,
    CASE WHEN i % 4 > 0 THEN 'U' || i % 2 END AS name
FROM range(2000) t(i)
"""
MEASURES = "count(*), sum(price)"
ROLLUPS = (
    f"json: date_trunc('day', ts), payload->>'kind', payload->>'n', site; {MEASURES}, sum((payload->>'id')::int)",
    f"paths: payload->>'a.b', payload->'a'->>'b', payload->'n', try_cast(payload->>'kind' AS int); {MEASURES}",
    f"nested: date_trunc('day', ts), place.city, place.geo.zone, tags[1], labels['os']; {MEASURES}, max(place.id)",
    f"urls: split_part(url, '/', 2), left(trim(url), 2), regexp_extract(url, '/(.);', 1), substring(url, 3, 1), string_split(url, '/')[2]; {MEASURES}",
    f"buckets: CASE WHEN price < 10 THEN 'low' WHEN price < 100 THEN 'mid' ELSE 'high' END, round(latency / 20), id::BIGINT % 2; {MEASURES}",
    f"names: lower(name), name IS NOT NULL, price > latency; {MEASURES}",
    f"both: name, upper(name), site; {MEASURES}, min(id)",
)
CASES = """
json | select payload->>'kind', count(*) from events group by 1
json | select json_extract_string(e.payload, '$.kind') k, sum(price) from events e group by k order by k
json | select json_extract_string(payload::json, '$."kind"') k, count(*) from events group by all
json | select (payload->>'n')::int, sum(price) from events where site = 1 and payload->>'kind' = 'Buy' group by (payload->>'n')::int having (payload->>'n')::int > 0
json | select lower(payload->>'kind'), count(*) from events where ts >= '2024-01-01 10:30' and ts < '2024-01-04 03:00' group by payload->>'kind'
json | select count(distinct payload->>'kind'), count(payload->>'n'), max(payload->>'n'), sum((payload->>'id')::int) from events
json | select site, count(*) filter (where payload->>'kind' = 'view'), sum(case payload->>'kind' when 'Buy' then price end) s, sum((payload->>'n')::int) from events group by 1
json | select payload->>'kind' k, site, count(*), grouping(payload->>'kind') g from events group by rollup (payload->>'kind', site)
json | select label, count(*) from events join kinds on payload->>'kind' = kinds.kind group by 1
json | select distinct payload->>'kind' from events order by payload->>'kind'
json | select k, count(*) from (select payload->>'kind' as k, ts from events) where ts >= '2024-01-02 01:00' group by k
json | select payload->>'n', count(*) from events group by 1 union all select payload->>'kind', 0 from events group by 1
paths | select payload->>'a.b', payload->'a'->>'b', payload->'n', count(*) from events where true and payload->'a'->>'b' > '1' group by all
paths | select try_cast(payload->>'kind' as int) k, count(*) from events group by 1
nested | select place.CITY, (events.place.geo.zone), sum(price), max(place.id) from events where ts > '2024-01-02 05:00' group by 1, 2
nested | select place['city'], tags[1], labels['os'], count(*) from events where place.geo.zone = 1 group by all
urls | select split_part(url, '/', 2), left(trim(url), 2), count(*) from events where regexp_extract(url, '/(.);', 1) <> 'x' group by all
urls | select string_split(url, '/')[2], substr(url, 3, 1) || 'x', count(*) from events group by all
buckets | select case when price < 10 then 'low' when price < 100 then 'mid' else 'high' end, count(*) from events where id % 2 = 1 group by 1
buckets | select signbit(round(latency / 20)) s, count(*) from events group by 1
names | select lower(name) as name, count(*) from events where name is not null and price > latency group by lower(name) order by lower(name)
both | select upper(hex(name)) u, min(id) from events group by 1
both | select lower(hex(name)), count(*) from events group by 1
both | select upper(name), min(id) from events group by name
paths | select max(payload->'a'->>'b'), min(coalesce(payload->'a'->>'b', '')) from events
paths | select payload->>'$.a.b', payload->>'a.b', count(*) from events group by 1, 2
names | select (price > latency) is not true, (name is not null) = false, count(*) from events group by 1, 2
both | select upper(name) u, any_value(name) n, any_value(site) filter (site = 1) s from events group by 1
json | select kind, any_value(label) l, sum(price) from events join kinds on payload->>'kind' = kind group by 1
 | select site, any_value(ts) is null t from events group by 1
 | select payload->>'$.b.a', count(*) from events group by 1
 | select payload->'$.a.b', count(*) from events group by 1
 | select id::bigint % 2 k, count(*) from events group by grouping sets (id::bigint % 2, id::int8 % 2)
 | select payload->>'KIND', count(*) from events group by 1
 | select labels['OS'], tags[0], count(*) from events group by 1, 2
 | select left(trim(leading from url), 2) k, count(*) from events group by 1
 | select substring(url for 3) k, count(*) from events group by 1
 | select (payload->>'kind')::int k, count(*) from events where payload->>'kind' is null and id > 0 group by 1
 | select count(*) from kinds left join events on payload->>'kind' = kinds.kind
"""


def _world(plain: duckdb.DuckDBPyConnection, hosts: int, *rollups: str) -> SpreadWorld:
    events, kinds = (plain.sql(f"FROM {name}").to_arrow_table() for name in ("events", "kinds"))
    cuts = {"events": [events.slice(0, 900), events.slice(900)], "kinds": [kinds]}
    declared = {"events": rollups}
    return world_of(
        random.Random(0), plain, cuts, {"kinds"}, hosts, {"ts"}, declared, is_regular=True
    )


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    """Yield the tables on one executor and on two."""
    with duckdb.connect(config={"threads": "1"}) as plain:
        plain.execute(f"CREATE TABLE events AS {EVENTS}")
        plain.execute("CREATE TABLE kinds AS FROM (VALUES ('view', 1), ('Buy', 2)) t(kind, label)")
        found = [_world(plain, hosts, *ROLLUPS) for hosts in (1, 2)]
        yield found
        for world in found:
            world.sharded.close()


@pytest.mark.parametrize("case", CASES.strip("\n").splitlines())
def test_stored_expressions_give_duckdbs_result(worlds: list[SpreadWorld], case: str) -> None:
    rollup, sql = map(str.strip, case.split(" | ", 1))
    for world in worlds:
        plan = world.plan(sql)
        assert "".join(one.rollup for one in plan.datasets) == rollup, plan.rollups
        found, expected = world.run(plan), world.expected(sql)
        assert (found.names, found.types) == (expected.names, expected.types)
        assert sorted(found.rows) == sorted(expected.rows)


KEYS = [
    "CASE WHEN price < 10 THEN 'low' WHEN price < 50 THEN 'mid' ELSE 'high' END",
    "substring(note, 6, 1)",
    "left(note, 6)",
    "floor(quantity / 4)",
    "id % 4",
    "round(price / 10)",
    "floor(log10(discount + 1) * 9)",
    "left(ltrim(note), 6)",
]
KEYS_WITHOUT_MYSQL = ["split_part(note, ' ', 2)", """('{"n": ' || id % 2 || '}')::json ->> 'n'"""]


@pytest.mark.parametrize(
    ("dialect", "keys"),
    [
        *product(["duckdb", "postgres", "mysql"], [KEYS]),
        *product(["duckdb", "postgres"], [KEYS_WITHOUT_MYSQL]),
    ],
)
def test_each_dialect_reads_the_rollup_that_it_requires(dialect: str, keys: list[str]) -> None:
    statements = [f"SELECT {key} AS k, count(*) AS n FROM sales GROUP BY 1" for key in keys]
    rollups = []
    with planning_gateway(1, {}) as gateway:
        expected = [gateway.world.run(gateway.plan(sql, dialect)) for sql in statements]
        for number, sql in enumerate(statements):
            plan = gateway.plan(sql, dialect)
            assert plan.statement is not None
            required = bound_requirements(plan.statement, plan.routes)
            dimensions = [one for found in required for one in found.requirement.dimensions]
            assert [bool(one.expression) for one in dimensions] == [True], plan.fragments[0].sql
            rollups.append(f"r{number}: {dimensions[0]}; count(*)")
    with planning_gateway(1, {"sales": rollups}) as gateway:
        for sql, rows in zip(statements, expected, strict=True):
            plan = gateway.plan(sql, dialect)
            found = gateway.world.run(plan)
            assert plan.datasets[0].rollup
            assert (found.types, sorted(found.rows)) == (rows.types, sorted(rows.rows))


@pytest.mark.parametrize("condition", ["'b' = ANY(tags)", "'b' <> ALL(tags)"])
def test_postgres_searches_of_arrays_are_stored(condition: str) -> None:
    tags = "[['a', 'b'], ['a', NULL], [], NULL, [i::VARCHAR]][i % 5 + 1]"
    tables = {"events": (f"SELECT i AS id, {tags} AS tags FROM range(900) t(i)", "id % 2")}
    stored = (
        "tags: list_contains(tags, 'b'), len(tags), list_position(tags, NULL) IS NULL; count(*)"
    )
    with planning_gateway(1, {"events": [stored]}, tables=tables, replicated=set()) as gateway:
        plan = gateway.plan(f"SELECT count(*) FROM events WHERE {condition}", "postgres")
        assert plan.datasets[0].rollup
        assert gateway.world.run(plan).rows == [repr((180 if "ANY" in condition else 360,))]


def test_postgres_casts_of_strings_are_stored_with_their_checks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rows = "SELECT i AS id, (i % 9)::VARCHAR AS code, json_object('n', i % 7, 'half', 1.5) AS props FROM range(900) t(i)"
    monkeypatch.setitem(TABLES, "events", (rows, "id % 2"))
    values = [
        f"{text}::{kind}" for text in ("(props->>'n')", "code") for kind in ("int", "numeric")
    ]
    sql = f"SELECT {', '.join(f'sum({value})' for value in values)} FROM events"
    with planning_gateway(1, {}) as gateway:
        plan = gateway.plan(sql, "postgres")
        expected = gateway.world.run(plan)
        assert plan.statement is not None
        (found,) = bound_requirements(plan.statement, plan.routes)
    measures = ", ".join([*found.requirement.measures, "sum((props->>'half')::int)"])
    with planning_gateway(1, {"events": [f"needed: ; {measures}"]}) as gateway:
        plan = gateway.plan(sql, "postgres")
        assert plan.datasets[0].rollup
        assert gateway.world.run(plan) == expected
        # DuckDB's cast rounds '1.5', but PostgreSQL's must fail.
        plan = gateway.plan("SELECT sum((props->>'half')::int) FROM events", "postgres")
        with pytest.raises(duckdb.ConversionException):
            gateway.world.run(plan)


def test_a_separately_compiled_filter_can_be_a_dimension(worlds: list[SpreadWorld]) -> None:
    world, cache = worlds[0], StatementCache()
    for value in ("u0", "u1"):
        sql = f"select sum(price) from events where lower(name) = '{value}' and price > latency"
        plan = plan_query(sql, world.context, cache)
        assert plan.datasets[0].rollup == "names"
        assert world.run(plan) == world.expected(sql)


@pytest.mark.parametrize(
    ("select", "dimensions"),
    [
        ("upper(payload->>'kind'), (payload->>'n')::int", "payload->>'kind', payload->>'n'"),
        ("place.geo.zone, lower(name), ts::date", "place.geo.zone, name, date_trunc('day', ts)"),
        ("floor(latency / 10) * 10, name is null, name", "floor(latency / 10) * 10, name"),
        ("split_part(url, '/', 2), length(split_part(url, '/', 2))", "split_part(url, '/', 2)"),
        ("if(price < 5, 'a', url), ts is null", "if(price < 5, 'a', url), date_trunc('year', ts)"),
    ],
)
def test_a_statement_requires_the_most_useful_expressions(
    worlds: list[SpreadWorld], select: str, dimensions: str
) -> None:
    context = worlds[0].context
    (found,) = requirements_of(f"select {select}, count(*) from events group by all", context)
    columns = context.routing.datasets[found.dataset].columns
    (rollup,) = resolve_rollups(
        found.dataset, [parse_rollup(f"r: {dimensions}; count(*)")], columns
    )
    assert set(map(str, found.requirement.dimensions)) == set(rollup.dimensions)
    assert resolve_rollups(found.dataset, [rollup], columns) == (rollup,)


def test_only_a_subquery_has_keys(worlds: list[SpreadWorld]) -> None:
    inner = "select id, count(*) n from events where site = 1 group by 1"
    for sql, keys in ((inner, set()), (f"with v as ({inner}) select avg(n) from v", {"id"})):
        (found,) = requirements_of(sql, worlds[0].context)
        assert found.requirement.keys == keys


@pytest.mark.parametrize(
    "dimension",
    ["random()", "now()", "1 + 1", "place.geo", "place.nothing", "payload->>'$.a[*]'", "lower(no)"],
)
def test_unsuitable_expressions_are_rejected(worlds: list[SpreadWorld], dimension: str) -> None:
    dataset = DatasetId(ACME, "events")
    columns = worlds[0].context.routing.datasets[dataset].columns
    with pytest.raises((ConfigError, SchemaUnsupported), match="'odd'"):
        resolve_rollups(dataset, [parse_rollup(f"odd: {dimension}; count(*)")], columns)


@pytest.mark.parametrize(
    "dimension", ["(payload->>'kind')::int", "url->>'kind'", "regexp_extract(url, '(')"]
)
def test_a_failing_expression_builds_no_file(worlds: list[SpreadWorld], dimension: str) -> None:
    with pytest.raises(ValidationFailed, match="odd") as caught:
        _world(worlds[0].plain, 1, f"odd: {dimension}; count(*)")
    assert "view" not in str(caught.value)

"""The advice for a transfer that is too large, followed literally, makes the transfer small."""

from __future__ import annotations

import random
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

import duckdb
import pytest
from planner_spread_world import ACME, SpreadWorld, world_of

from accel_dask.cli.suggest import QueryShape, suggest_keys
from accel_dask.errors import GatherLimit
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.distribute.advice import Advice
from accel_dask.query_planner.pipeline import compiled
from accel_dask.sql.frontends.duckdb.statement import Statement

LIMIT: Final = 200
TABLES: Final = {
    "events": """SELECT i AS id, i * 7 % 601 AS visit, 'u' || i * 11 % 499 AS "user id",
        i % 31 AS day, i % 5 AS country, i / 7 AS ratio, i % 97 AS page FROM range(2400) t(i)""",
    "visits": "SELECT i AS visit, i % 31 AS day, i % 3 AS kind FROM range(601) t(i)",
    "pages": "SELECT i AS page, i % 4 AS section FROM range(97) t(i)",
}
BY_VISIT, BY_USER = "distribute_by=visit", "distribute_by=user id"
JOIN: Final = "SELECT kind, count(*) AS n FROM events JOIN visits USING (day, visit) GROUP BY 1"
USERS: Final = (
    'SELECT day, count(DISTINCT country), count(DISTINCT "user id") FROM events GROUP BY 1'
)
CASES: Final = {
    'SELECT count(DISTINCT country), count(DISTINCT "user id") FROM events': {"events": BY_USER},
    'SELECT country, count(DISTINCT "user id") AS n FROM events GROUP BY 1 ORDER BY 2, 1 LIMIT 3': {
        "events": BY_USER
    },
    JOIN: {"events": BY_VISIT, "visits": BY_VISIT},
    "SELECT count(*) FROM events WHERE visit IN (SELECT visit FROM visits WHERE kind < 2)": {
        "events": BY_VISIT,
        "visits": BY_VISIT,
    },
    "SELECT section, count(*) FROM events e JOIN pages p ON e.page = p.page GROUP BY 1": {
        "pages": "spread=everywhere"
    },
    "SELECT count(DISTINCT visit) FROM events JOIN pages USING (page) WHERE section > 0": {
        "events": BY_VISIT,
        "pages": "spread=everywhere",
    },
    "WITH e AS (FROM events), p AS (FROM pages) "
    "SELECT count(DISTINCT visit) FROM p JOIN p AS q USING (page) JOIN e USING (page)": {
        "events": BY_VISIT,
        "pages": "spread=everywhere",
    },
    "WITH n AS (SELECT count(DISTINCT visit) AS n FROM events) SELECT * FROM n, n AS m": {
        "events": BY_VISIT
    },
    "SELECT n, count(*) FROM (SELECT visit v, count(*) n FROM events GROUP BY v) GROUP BY n": {
        "events": BY_VISIT
    },
    "WITH s AS (SELECT id - lag(id) OVER (PARTITION BY visit ORDER BY id) AS gap FROM events) "
    "SELECT max(gap) FROM s": {"events": BY_VISIT},
}
HOPELESS: Final = (
    "SELECT mad(id) FROM events",
    "SELECT country, mad(id) FROM events GROUP BY 1",
    "SELECT count(DISTINCT ratio) FROM events",
    "SELECT count(DISTINCT id), count(DISTINCT visit) FROM events",
    "SELECT count(*) FROM events e JOIN visits v ON e.visit + 1 = v.visit",
    "SELECT max(r) FROM (SELECT rank() OVER (ORDER BY id) AS r FROM events)",
)


class Worlds:
    """Creates the tables on three executors, with the given settings."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, self._known = stack, dict[object, SpreadWorld]()
        self._plain = stack.enter_context(duckdb.connect(config={"threads": "1"}))
        for name, select in TABLES.items():
            self._plain.execute(f"CREATE TABLE {name} AS {select}")

    def of(self, settings: Mapping[str, str]) -> SpreadWorld:
        if (key := frozenset(settings.items())) not in self._known:
            self._known[key] = self._create(settings)
        return self._known[key]

    def _create(self, settings: Mapping[str, str]) -> SpreadWorld:
        rows = {name: self._plain.sql(f"FROM {name}").to_arrow_table() for name in TABLES}
        cuts = {
            name: [own.take(list(range(n, len(own), 3))) for n in range(3)]
            for name, own in rows.items()
        }
        whole = {name for name in settings if settings[name] == "spread=everywhere"}
        keys = {name: settings[name].partition("=")[2] for name in settings.keys() - whole}
        world = world_of(
            random.Random(1), self._plain, cuts, whole, 3, set(), is_regular=True, keys=keys
        )
        self._stack.enter_context(world.sharded)
        routes = {}
        for name, route in world.context.routing.datasets.items():
            shard = max(route.shards, key=lambda one: one.rows or 0).shard_id
            counts = world.sharded.sql(f"SELECT count(DISTINCT COLUMNS(*)) FROM s_{shard}.data")
            routes[name] = replace(route, distinct_values=counts.fetchall()[0])
        routing, quota = RoutingTable(1, routes, {}, {}, b""), Quota(max_gather_rows=LIMIT)
        return replace(world, context=replace(world.context, routing=routing, quota=quota))


@pytest.fixture(scope="module")
def worlds() -> Iterator[Worlds]:
    with ExitStack() as stack:
        yield Worlds(stack)


def is_refused(world: SpreadWorld, sql: str) -> bool:
    try:
        world.answer(sql)
    except GatherLimit:
        return True
    return sum(world.received.values()) > LIMIT


def advice_for(world: SpreadWorld, sql: str) -> Advice:
    query, routes = compiled(Statement(sql), world.context)
    return query.advice(routes, world.context)


def settings_in(advice: Advice) -> dict[str, Sequence[str]]:
    """Return the settings of each dataset, as a shell would read them from the message."""
    commands = [shlex.split(text) for text in advice.remedy.split("`")[1::2]]
    changes, publishes = commands[::2], commands[1::2]
    assert publishes == [["accel-dask", "publish", words[3]] for words in changes]
    return {words[3].removeprefix("acme."): words[4:] for words in changes}


@pytest.mark.parametrize("sql", CASES)
def test_advice_makes_the_statement_run(worlds: Worlds, sql: str) -> None:
    assert is_refused(worlds.of({}), sql)
    advice = advice_for(worlds.of({}), sql)
    assert f"acme.{'visits' if ' IN ' in sql else 'events'}" in advice.operation
    settings = {name: setting for name, (setting,) in settings_in(advice).items()}
    assert settings == CASES[sql]
    changed = worlds.of(settings)
    assert not is_refused(changed, sql)
    assert sorted(changed.answer(sql).rows) == sorted(changed.expected(sql).rows)
    assert not advice_for(changed, sql).changes


@pytest.mark.parametrize("sql", HOPELESS)
def test_no_key_is_advised_unless_it_helps(worlds: Worlds, sql: str) -> None:
    assert is_refused(worlds.of({}), sql)
    assert not settings_in(advice_for(worlds.of({}), sql))


def test_key_gets_the_buckets_of_the_table_that_it_joins(worlds: Worlds) -> None:
    advice = advice_for(worlds.of({"events": BY_VISIT}), JOIN)
    assert settings_in(advice) == {"visits": [BY_VISIT, "buckets=4"]}


def test_advice_names_the_key_that_it_replaces(worlds: Worlds) -> None:
    advice = advice_for(worlds.of({"events": BY_VISIT}), USERS)
    assert [change.replaced_key for change in advice.changes] == ["visit"]
    assert "visit" in advice.remedy


def test_dataset_with_cold_shards_gets_no_key(worlds: Worlds) -> None:
    context = worlds.of({}).context
    routes = {n: replace(r, cold=ColdPolicy.ALLOW) for n, r in context.routing.datasets.items()}
    context = replace(context, routing=RoutingTable(1, routes, {}, {}, b""))
    assert not advice_for(replace(worlds.of({}), context=context), JOIN).changes


def test_key_that_helps_the_most_queries_is_suggested(worlds: Worlds) -> None:
    transfers = {USERS: 2, JOIN: 3, HOPELESS[0]: 9, "SELECT 1 FROM dropped": 9}
    shapes = [
        QueryShape(sql=sql, queries=9, total_ms=1, large_transfers=count)
        for sql, count in transfers.items()
    ]
    context = worlds.of({}).context
    (one,) = suggest_keys(shapes, context)
    assert (one.changes, one.queries) == (advice_for(worlds.of({}), JOIN).changes, 3)
    assert not suggest_keys(shapes, context, DatasetId(ACME, "pages"))
    assert not suggest_keys([replace(shape, large_transfers=0) for shape in shapes], context)

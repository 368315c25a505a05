"""Pruning, distribution, rollups and fallback engines work for translated queries."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest
from olap_world import compile_sql
from planner_spread_world import ACME, SpreadWorld, plain_database, spread_world, world_of

from accel_dask.model.ids import DatasetId
from accel_dask.model.principal import Principal
from accel_dask.query_planner.pipeline import plan_query, shards_to_read
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator

ROLLUP = "daily: date_trunc('day', \"at\"), carrier; count(*), sum(price), avg(x), sum(delay)"


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    with plain_database() as plain:
        found = spread_world(3, plain, rollups={"flights": (ROLLUP,)})
        with found.sharded:
            yield found


def translated(world: SpreadWorld, sql: str) -> str:
    principal = Principal(user="ann", tenant=ACME, roles=("admin",))
    context = Context(
        principal=principal,
        settings=initial_settings(principal),
        process_id=lambda: 1,
        parameters=Parameters([], ()),
        columns_of=lambda name: world.context.routing.datasets[DatasetId(ACME, name)].columns,
    )
    return PostgresTranslator().translate(sql, context).sql


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT carrier, sum(price) / count(*), round(avg(x)::numeric, 2) FROM flights GROUP BY 1",
        "SELECT extract(year FROM at) AS y, sum(delay) FROM flights GROUP BY y ORDER BY 2 DESC",
        "SELECT date_part('year', at), count(*) FROM flights GROUP BY 1",
        "SELECT count(*) FROM flights WHERE extract(year FROM at) = 2013",
        "SELECT date_trunc('month', at), count(*) FROM flights GROUP BY date_trunc('month', at)",
        "SELECT count(*) FROM flights WHERE at >= to_timestamp('2013-01-02', 'YYYY-MM-DD')",
    ],
)
def test_query_uses_rollup(world: SpreadWorld, sql: str) -> None:
    assert plan_query(translated(world, sql), world.context).datasets[0].rollup == "daily"


def test_percentiles_and_distinct_counts_use_rollup() -> None:
    with plain_database() as plain:
        plain.execute(
            "CREATE TABLE t AS SELECT (i % 3)::INT AS k, nullif(hash(i) % 23, 0)::INT * 37 AS n, "
            "(n / 9)::DECIMAL(6, 2) AS price, (i % 777)::INT AS id FROM range(3000) r(i)"
        )
        cuts = {"t": [plain.table("t").to_arrow_table()]}
        rollups = {"t": ("counts: k, n, price; bitstring_agg(id, 0, 999)",)}
        found = world_of(random.Random(1), plain, cuts, set(), 1, set(), rollups, is_regular=True)
        for call in [
            "percentile_cont(0.5) WITHIN GROUP (ORDER BY n)",
            "percentile_cont(0.95) WITHIN GROUP (ORDER BY price DESC) FILTER (WHERE k > 0)",
            "percentile_cont(ARRAY[0.25, 0.5]) WITHIN GROUP (ORDER BY n * 1.5)",
            "percentile_disc(0.5) WITHIN GROUP (ORDER BY price)",
            "percentile_disc(0.07) WITHIN GROUP (ORDER BY n)",
            "count(DISTINCT id)",
        ]:
            sql = translated(found, f"SELECT k, {call} FROM t GROUP BY 1 ORDER BY 1")
            plan = found.plan(sql)
            assert plan.datasets[0].rollup, plan.rollups
            assert found.run(plan) == found.expected(sql)
        found.sharded.close()


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT carrier, sum(price), avg(x) FROM flights GROUP BY 1 ORDER BY 2 DESC LIMIT 5",
        "SELECT sum(delay), sum(x) FROM flights WHERE carrier IN (1, 2) AND name LIKE 'a%'",
        "SELECT date_trunc('day', at), count(*) FROM flights WHERE at > '2013-01-01' GROUP BY 1",
        "SELECT label FROM flights JOIN airlines USING (carrier) WHERE x > 0.5 AND price < 10",
        "SELECT name FROM flights WHERE day > DATE '2013-01-01' + INTERVAL '1 day'",
        "SELECT extract(year FROM day), coalesce(price, 0), price * 2 FROM flights",
        "SELECT day - DATE '2013-01-01' FROM flights WHERE extract(year FROM at) = 2013",
        "SELECT date_part('year', date_trunc('month', at)) FROM flights",
        "SELECT avg(price) FROM flights",
        "SELECT sum(x) / nullif(count(*), 0) FROM flights",
    ],
)
def test_query_compiles_for_fallback_engine(world: SpreadWorld, sql: str) -> None:
    tables = {
        key.name: Table(dataset=key, columns=route.columns)
        for key, route in world.context.routing.datasets.items()
    }
    assert compile_sql(translated(world, sql), tables).scans


@pytest.mark.parametrize(
    "condition",
    [
        "day < '1900-01-01'",
        "day < TIMESTAMP '1900-01-01'",
        "day < DATE '1900-01-01' + 1",
        "day < DATE '1900-01-01' + INTERVAL '1 day'",
        "day < to_timestamp('1900-01-01', 'YYYY-MM-DD')",
        "carrier = ANY ('{-5,-6}')",
        "x < -99999.5",
        "x > 999999",
    ],
)
def test_condition_prunes_shards(world: SpreadWorld, condition: str) -> None:
    (scan,) = shards_to_read(
        Statement(translated(world, f"SELECT 1 FROM flights WHERE {condition}")), world.context
    )
    assert len(scan.shards) < len(scan.route.shards)


@pytest.mark.parametrize(
    "bucket",
    [
        "floor(extract(epoch FROM at) / 86400) * 86400",
        "date_trunc('month', day)",
        "floor(price / 10) * 10",
        "round(x::numeric / 10.0, 1)",
    ],
)
def test_executors_aggregate_buckets_in_parts(world: SpreadWorld, bucket: str) -> None:
    sql = translated(world, f"SELECT {bucket}, count(*) FROM flights GROUP BY 1 ORDER BY 1")
    parts = [part for source in world.plan(sql).fragments[0].inputs for part in source.parts]
    assert parts
    assert all("GROUP BY" in part.sql for part in parts)
    assert world.answer(sql).rows == world.expected(sql).rows

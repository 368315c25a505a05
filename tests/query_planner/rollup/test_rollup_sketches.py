"""`approx_count_distinct` returns exactly the same estimate from a rollup as from the rows."""

# ruff: noqa: E501 - One query per line.
from __future__ import annotations

import random
from collections.abc import Iterator

import duckdb
import pytest
from planner_spread_world import ACME, SpreadWorld, plain_database, world_of

from accel_dask.errors import AccelError, ConfigError, SchemaUnsupported, ValidationFailed
from accel_dask.model.datasets.rollup import RollupTable, parse_rollup, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.worker_plugin.loader.build_rollups import build_rollup, check_rollup

VISITS = """
SELECT TIMESTAMP '2025-03-01' + to_seconds(i * 6) AS ts, i % 2 AS site, i % 5 AS clicks,
    CASE WHEN i % 11 > 0 THEN (hash(i) % 30000)::INTEGER - 15000 END AS visitor,
    ['page', 'PAGE'][i % 3 % 2 + 1] || hash(i, 1) % 9000 AS url
FROM range(57600) t(i)
"""
ROLLUPS = (
    "visitors: date_trunc('day', ts), site; approx_count_distinct(visitor), avg(clicks)",
    "urls: ; approx_count_distinct(url)",
)


@pytest.fixture(scope="module")
def worlds() -> Iterator[list[SpreadWorld]]:
    """Yield the table on one executor and on three."""
    with plain_database() as plain:
        plain.execute(f"CREATE TABLE visits AS {VISITS}")
        rows = plain.sql("FROM visits").to_arrow_table()
        cuts = {"visits": [rows[:20_000], rows[20_000:20_000], rows[20_000:45_000], rows[45_000:]]}
        found = [
            world_of(random.Random(2), plain, cuts, set(), hosts, set(), {"visits": ROLLUPS})
            for hosts in (1, 3)
        ]
        yield found
        for world in found:
            world.sharded.close()


QUERIES = """
urls | select approx_count_distinct(url) from visits
visitors | select approx_count_distinct(V.Visitor), count(*), sum(clicks) from visits v
visitors | select ts::date d, site, approx_count_distinct(visitor) from visits group by cube (1, 2) order by all
visitors | select site, approx_count_distinct(visitor), count(clicks) from visits where ts between '2025-03-01 17:03' and '2025-03-04 02:11' group by 1
visitors | select approx_count_distinct(visitor) filter (where site = 1) a, approx_count_distinct(site) b from visits where ts > '2025-03-02 23:00'
visitors | select approx_count_distinct(visitor) from visits where site > 9
visitors | select site from visits group by 1 order by approx_count_distinct(visitor), 1 limit 1
 | select approx_count_distinct(visitor::bigint) from visits
 | select approx_count_distinct(url collate nocase) n from visits
 | select approx_count_distinct(visitor) filter (where clicks = 1) n from visits
 | select approx_count_distinct(visitor % 5000) from visits
 | select count(distinct visitor), max(visitor) from visits
"""


@pytest.mark.parametrize("case", QUERIES.strip().splitlines())
def test_estimate_equals_that_of_a_scan(worlds: list[SpreadWorld], case: str) -> None:
    rollup, sql = map(str.strip, case.split("|"))
    for world in worlds:
        plan = world.plan(sql)
        assert plan.datasets[0].rollup == rollup, plan.rollups
        assert world.run(plan) == world.expected(sql)


def test_automatic_rollups_need_no_sketch(worlds: list[SpreadWorld]) -> None:
    (found,) = requirements_of(
        "select approx_count_distinct(visitor) from visits", worlds[0].context
    )
    assert found.requirement.measures == {"count(*)"}


def table_of(measures: str, kind: str) -> RollupTable:
    columns = [Column(name=name, type=kind, nullable=True) for name in "xy"]
    return rollup_table(DatasetId(ACME, "t"), parse_rollup(f"r: ; {measures}"), columns)


@pytest.mark.parametrize(
    "value",
    ["i::SMALLINT", "-i", "i::HUGEINT", "i::DECIMAL(9, 2)", "md5(i::TEXT)", "md5(i::TEXT)::UUID", "to_timestamp(i)"],
)  # fmt: skip
def test_loader_stores_one_value_for_each_register(value: str) -> None:
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute(f"CREATE TABLE data AS SELECT {value} AS x FROM range(20000) t(i)")
        table = table_of("approx_count_distinct(x)", str(connection.table("data").types[0]))
        build_rollup(connection, table)
        assert check_rollup(connection, ShardId("s"), table) == 1024
        connection.execute(f'UPDATE {table.table} SET "{table.columns[1].name}" = NULL')
        with pytest.raises(ValidationFailed):
            check_rollup(connection, ShardId("s"), table)


@pytest.mark.parametrize(
    ("measures", "kind", "error"),
    [
        ("approx_count_distinct(x), approx_count_distinct(y)", "INTEGER", ConfigError),
        ("approx_count_distinct(CAST(x AS BIGINT))", "INTEGER", SchemaUnsupported),
        ("approx_count_distinct(x)", "DOUBLE", SchemaUnsupported),
    ],
)
def test_unsupported_declaration(measures: str, kind: str, error: type[AccelError]) -> None:
    with pytest.raises(error):
        table_of(measures, kind)

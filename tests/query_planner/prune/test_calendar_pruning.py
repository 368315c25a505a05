"""A period that is selected through a calendar table prunes the joined table."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace

import duckdb
import pytest
from planner_spread_world import SpreadWorld, world_of
from simulated_world import World, make_dataset, shard_task

from accel_dask.model.datasets.snapshot import Column, ColumnStats, PeriodBounds
from accel_dask.model.serving.replica import Replica
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.scheduler_plugin.shard_stats import with_measurements
from accel_dask.sql.cache import StatementCache
from accel_dask.worker_plugin.loader.calendars import period_bounds

DATES = """
SELECT strftime(d, '%Y%m%d')::INTEGER AS key, d::DATE AS day, year(d) + {shift} AS year,
    month(d) AS month, year(d) * 100 + month(d) AS yearmonth, strftime(d, '%b%Y') AS label,
    dayofweek(d) AS weekday
FROM range(DATE '1996-01-01', DATE '1999-01-01', INTERVAL 1 DAY) t(d)
UNION ALL SELECT -1, NULL, NULL, NULL, NULL, 'unknown', NULL
"""


def _world(plain: duckdb.DuckDBPyConnection, shift: int = 0, columns: str = "*") -> SpreadWorld:
    """Return orders in a shard for unknown dates and one for each quarter of three years."""
    plain.execute(f"CREATE OR REPLACE TABLE days AS {DATES.format(shift=shift)}")
    plain.execute(f"CREATE OR REPLACE TABLE dates AS SELECT {columns} FROM days")
    plain.execute("CREATE OR REPLACE TABLE orders AS SELECT key AS k, n FROM days, range(2) t(n)")
    quarter = "if(k < 0, 0, (k // 10000 - 1996) * 4 + (k // 100 % 100 + 2) // 3)"
    cuts = {
        "orders": [
            plain.sql(f"FROM orders WHERE {quarter} = {n}").to_arrow_table() for n in range(13)
        ],
        "dates": [plain.sql("FROM dates").to_arrow_table()],
    }
    rollups = {"orders": ("keys: k; sum(n)",)}
    return world_of(
        random.Random(shift), plain, cuts, {"dates"}, 1, {"k"}, rollups, is_regular=True
    )


@pytest.fixture(scope="module")
def world() -> Iterator[SpreadWorld]:
    with duckdb.connect(config={"threads": "1"}) as plain, (found := _world(plain)).sharded:
        yield found


@pytest.mark.parametrize(
    ("rest", "shards"),
    [
        ("JOIN dates ON k = key WHERE year = 1997", 4),
        (", dates WHERE k = key AND yearmonth = 199703", 1),
        ("JOIN dates ON k = key WHERE day BETWEEN '1997-03-31' AND '1997-04-01'", 2),
        ("JOIN dates ON k = key WHERE label = 'Dec1998'", 1),
        ("JOIN dates ON k = key WHERE year IN (1996, 1998) AND month <= 3", 2),
        ("JOIN dates ON k = key WHERE year = 1997 OR weekday = 1", 13),
        ("JOIN dates ON k = key WHERE year = 2020", 1),
        ("JOIN dates ON k = key WHERE year IS NULL", 13),
        ("WHERE k NOT IN (SELECT key FROM dates WHERE year = 1996)", 13),
        ("LEFT JOIN dates ON k = key AND year = 1997", 13),
    ],
)
def test_only_the_shards_of_the_period_are_read(world: SpreadWorld, rest: str, shards: int) -> None:
    for aggregate, rollup in (("sum(n)", "keys"), ("max(n)", "")):
        sql = f"SELECT count(*), {aggregate} FROM orders {rest}"
        plan = world.plan(sql)
        assert world.run(plan) == world.expected(sql)
        dates, orders = plan.datasets
        assert (orders.shards, orders.rollup, dates.shards) == (shards, rollup, 1)


def test_a_new_calendar_selects_other_shards() -> None:
    cache, sql = (
        StatementCache(),
        "SELECT min(k), max(k) FROM orders, dates WHERE k = key AND year = 1997",
    )
    for shift in (0, 1):
        with duckdb.connect(config={"threads": "1"}) as plain:
            other = _world(plain, shift, "* EXCLUDE (day)")  # The days are found from the keys.
            plan = plan_query(sql, other.context, cache)
            assert plan.datasets[1].shards == 4
            assert other.run(plan) == other.expected(sql)
            other.sharded.close()


def test_a_date_outside_the_range_of_timestamps_does_not_fail_the_load() -> None:
    with duckdb.connect() as connection:
        connection.execute(
            "CREATE TABLE data AS SELECT DATE '2020-01-01' + i::INT AS day FROM range(152) t(i) "
            "UNION ALL SELECT DATE '5000000-01-01'"
        )
        columns, stats = [Column(name="day", type="DATE")], [ColumnStats(name="day")]
        (bounds,) = period_bounds(connection, columns, stats, 153)
    assert bounds.lowers[-2:] == ("2020-05-01", "5000000-01-01")


@pytest.mark.parametrize("names", ["a", "ab"])
def test_an_epoch_has_the_periods_of_its_only_shard(names: str) -> None:
    cluster, dataset = World().begin(), make_dataset()
    cluster.declare(dataset)
    cluster.publish(dataset, [shard_task(name, rows=100) for name in names])
    cluster.settle()
    periods = (PeriodBounds("day", ("1", "3"), ("2", "4")),)
    for replica in tuple(cluster.view.records(Replica)):
        cluster.write(replace(replica, periods=periods, stats=(ColumnStats(name="day"),)))
    epoch = cluster.view.serving_epoch(dataset.dataset_id)
    assert epoch is not None
    placement = cluster.view.placement(dataset.dataset_id, epoch.number)
    assert placement is not None
    measured = with_measurements(cluster.view, epoch, placement)
    assert measured.periods == (periods if names == "a" else ())

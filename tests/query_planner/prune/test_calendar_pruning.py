"""A period that is selected through a calendar table prunes the joined table."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

import duckdb
import pytest
from planner_spread_world import SpreadWorld, world_of
from planning_gateway import PlanningGateway, planning_gateway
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
        ("JOIN dates ON k = key WHERE year * 100 + month BETWEEN 199712 AND 199801", 2),
        ("JOIN dates ON k = key WHERE 23966 = 12 * year + month - 1", 1),
        ("JOIN dates ON k = key WHERE (1998 - year) * 12 - month IN (0, -1)", 2),
        ("JOIN dates ON k = key WHERE year * 100 + k = 20169801", 1),
        ("LEFT JOIN dates ON k = key WHERE year * 100 + month = 199703", 1),
        ("LEFT JOIN dates ON k = key AND year = 1997 WHERE (year + month = 0) IS NOT FALSE", 13),
        ("JOIN dates ON k = key WHERE year IN (1996, 1998) AND month <= 3", 2),
        ("JOIN dates ON k = key WHERE year = 1997 OR weekday = 1", 13),
        ("JOIN dates ON k = key WHERE year = 2020", 1),
        ("JOIN dates ON k = key WHERE year IS NULL", 13),
        ("WHERE k NOT IN (SELECT key FROM dates WHERE year = 1996)", 13),
        ("LEFT JOIN dates ON k = key AND year = 1997", 13),
        ("LEFT JOIN dates ON k = key WHERE year = 1997", 4),
        ("LEFT JOIN dates ON k = key WHERE k % 2 = 1 AND year = 1997 AND month < 4", 1),
        ("LEFT JOIN dates ON k = key AND year = 1997 WHERE key IS NOT NULL", 4),
        ("LEFT JOIN dates ON k = key AND year = 1997 WHERE key IS NULL", 13),
        ("LEFT JOIN dates ON k = key AND year = 1997 WHERE month = 1 OR k % 2 = 1", 13),
        ("LEFT JOIN dates ON k = key AND year = 1997 WHERE (month = 1) IS NOT TRUE", 13),
        ("LEFT JOIN (FROM dates WHERE year = 1997) d ON k = key", 13),
        ("RIGHT JOIN dates ON k = key WHERE year = 1997", 4),
        ("RIGHT JOIN dates ON k = key AND year = 1997", 13),
        ("FULL JOIN dates ON k = key WHERE year = 1997", 4),
        ("FULL JOIN (FROM dates WHERE year = 1997) d ON k = key", 13),
        ("SEMI JOIN dates ON k = key AND year = 1997", 4),
        ("ANTI JOIN dates ON k = key AND year = 1997", 13),
        ("JOIN dates ON k IS NOT DISTINCT FROM key WHERE year = 1997", 4),
        ("JOIN dates ON k = key OR k IS NULL AND key IS NULL WHERE year = 1997", 4),
        ("JOIN dates ON k = key OR k IS NOT NULL AND key IS NULL WHERE year = 1997", 13),
        ("JOIN dates ON k::BIGINT = key OR k IS NULL AND key IS NULL WHERE year = 1997", 4),
        ("JOIN dates ON NOT (k <> key) WHERE year = 1997", 4),
        ("JOIN dates ON k::BIGINT = key WHERE year::numeric = 1997::numeric", 4),
        ("WHERE k IN (SELECT key FROM dates WHERE year = 1997)", 4),
        ("WHERE k IN (SELECT key FROM dates WHERE year = 1997) OR k % 2 = 1", 13),
        ("WHERE k IN (SELECT key - 10000 FROM dates WHERE year = 1997)", 13),
        ("WHERE k >= (SELECT min(key) FROM dates WHERE year = 1998)", 4),
        ("WHERE (SELECT max(key) FROM dates WHERE year = 1996) >= k", 5),
        ("WHERE k > (SELECT max(key) FROM dates WHERE key < 19970101 AND year > 0)", 12),
        ("WHERE k = (SELECT key FROM dates WHERE day = '1997-05-05')", 1),
        ("WHERE k >= (SELECT min(key) FROM dates WHERE year = 2020)", 1),
        ("WHERE k >= (SELECT min(key) FROM dates WHERE year = 1998) OR k % 2 = 1", 13),
        ("WHERE k >= (SELECT min(key) - 10000 FROM dates WHERE year = 1998)", 13),
        ("WHERE k >= (SELECT count(key) FROM dates WHERE year = 1998)", 13),
        ("WHERE k BETWEEN (SELECT min(key) FROM dates WHERE year = 1998) AND 1e9::FLOAT", 13),
        (
            """WHERE k BETWEEN (SELECT min(key) FROM dates WHERE year = 1997)
            AND (SELECT max(key) FROM dates WHERE year = 1997)""",
            4,
        ),
        ("WHERE EXISTS (SELECT 1 FROM dates WHERE key = k AND year = 1997)", 4),
        ("WHERE EXISTS (SELECT count(*) FROM dates WHERE key = k AND year = 1997)", 13),
        ("WHERE NOT EXISTS (SELECT 1 FROM dates WHERE key = k AND year = 1997)", 13),
    ],
)
def test_only_the_shards_of_the_period_are_read(world: SpreadWorld, rest: str, shards: int) -> None:
    for aggregate, rollup in (("sum(n)", "keys"), ("max(n)", "")):
        sql = f"SELECT count(*), {aggregate} FROM orders {rest}"
        plan = world.plan(sql)
        assert world.run(plan) == world.expected(sql)
        dates, orders = plan.datasets
        assert (orders.shards, orders.rollup, dates.shards) == (shards, rollup, 1)


def test_aggregate_in_an_outer_order_makes_exists_true(world: SpreadWorld) -> None:
    query = "(SELECT 1 FROM dates WHERE key = k AND year = 1997) ORDER BY count(*)"
    sql = f"SELECT count(*) FROM orders WHERE EXISTS ({query})"
    assert world.answer(sql) == world.expected(sql)


@pytest.mark.parametrize(
    ("source", "shards"),
    [
        ("(FROM orders LEFT JOIN dates ON k = key LIMIT 9999) q WHERE year = 1997", 13),
        ("(FROM orders LEFT JOIN dates ON k = key) q WHERE year = 1997", 4),
        ("range(2) r LEFT JOIN (orders LEFT JOIN dates ON k = key) ON year = 1997", 4),
        # The condition rejects only the rows that the inner one of the two joins pads.
        (
            """orders LEFT JOIN (SELECT key FROM range(1) LEFT JOIN dates ON true WHERE year = 1997)
            ON k = key""",
            13,
        ),
    ],
)
def test_a_condition_affects_only_the_outer_joins_below_it(
    world: SpreadWorld, source: str, shards: int
) -> None:
    sql = f"SELECT count(*), count(DISTINCT k) FROM {source}"
    plan = world.plan(sql)
    assert (world.run(plan), plan.datasets[1].shards) == (world.expected(sql), shards)


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    """Yield a gateway with a calendar that lacks some days, and a rollup that has its months."""
    calendar = """SELECT d::DATE AS day, year(d)::INTEGER AS year, strftime(d, '%Y-%m') AS label
        FROM range(DATE '2023-11-01', DATE '2024-04-10', INTERVAL 1 DAY) t(d) WHERE day(d) <> 13
        UNION ALL SELECT NULL, NULL, 'unknown'"""
    events = """SELECT TIMESTAMP '2024-01-01' + to_hours(nullif(i, 900)) AS ts, ts::DATE AS sold,
        i % 3 AS n FROM range(2900) t(i)"""
    tables = {"calendar": (calendar, "0"), "events": (events, "coalesce(month(ts), 0)")}
    rollups = {"events": ["star: calendar[day = sold].label; count(*), sum(n)"]}
    with planning_gateway(2, rollups, tables=tables, replicated={"calendar"}) as found:
        yield found


@pytest.mark.parametrize("dialect", ["duckdb", "postgres", "mysql"])
@pytest.mark.parametrize(
    "source",
    [
        "events e LEFT JOIN calendar c ON e.sold = c.day WHERE {}",
        "events e LEFT JOIN calendar c ON e.sold = c.day WHERE n > 0 AND {}",
        "calendar c LEFT JOIN events e ON e.sold = c.day WHERE {}",
        "events e JOIN calendar c ON CAST(e.ts AS DATE) = c.day WHERE {}",
        "events e LEFT JOIN calendar c ON (DATE(e.ts)) = (DATE(c.day)) WHERE {}",
        """events e WHERE sold >= (SELECT min(c.day) FROM calendar c WHERE {0})
        AND DATE(ts) <= (SELECT max(c.day) FROM calendar c WHERE {0})""",
        "events e WHERE sold IN (SELECT c.day FROM calendar c WHERE {})",
        "events e WHERE DATE(ts) = ANY (SELECT c.day FROM calendar c WHERE {})",
        """events e LEFT JOIN calendar c ON e.sold = c.day
        WHERE CAST(c.year AS decimal) = CAST(2023 AS decimal) OR {}""",
    ],
)
def test_every_dialect_reads_one_month(gateway: PlanningGateway, dialect: str, source: str) -> None:
    for month in ("2024-02", "2024-03"):
        sql = f"SELECT count(*), sum(n) FROM {source}".format(f"c.label = '{month}'")
        plan = gateway.plan(sql, dialect)
        assert [used.shards for used in plan.datasets] == [1, 1]
        assert gateway.world.relation(plan).fetchall() == gateway.world.plain.sql(sql).fetchall()


def test_random_limits_from_a_calendar(gateway: PlanningGateway) -> None:
    limits = [
        "SELECT {f}(day) FROM calendar WHERE {w}",
        "SELECT {f}(day) FROM calendar WHERE {w} AND n = 1",
        "SELECT day FROM calendar WHERE {w} ORDER BY day DESC LIMIT 1",
        "SELECT {f}(date_trunc('year', day)) FROM calendar WHERE {w}",
        "SELECT {f}(day) FROM calendar WHERE {w} UNION SELECT DATE '2024-01-05' ORDER BY 1 LIMIT 1",
        "SELECT {f}(day) FROM (SELECT 1) LEFT JOIN calendar ON {w}",
        "SELECT {f}(day) FROM ((FROM calendar WHERE {w}) UNION SELECT DATE '2024-01-05', 1, '')",
    ]  # fmt: skip
    filters = ["label = '2024-02'", "label > '2024-02'", "day < '2024-01-20'", "day IS NULL"]
    sources = ["events WHERE", "(SELECT 1) LEFT JOIN events ON true WHERE", "events WHERE NOT"]
    rng, pruned = random.Random(0), 0
    for _ in range(150):
        limit = rng.choice(limits).format(f=rng.choice(["min", "max"]), w=rng.choice(filters))
        test = rng.choice(["< {}", "<= {}", "= {}", ">= {}", "> {}", "BETWEEN {} AND '2024-04-01'"])
        where = f"{rng.choice(['ts', 'sold'])} {test.format(f'({limit})')}"
        sql = f"SELECT count(*), count(n) FROM {rng.choice(sources)} {where}"
        plan = gateway.plan(sql)
        assert gateway.world.run(plan) == gateway.world.expected(sql), sql
        pruned += plan.datasets[1].shards < plan.datasets[1].total_shards
    assert pruned > 30


def test_random_outer_joins_with_a_calendar(gateway: PlanningGateway) -> None:
    conditions = [
        *("c.label = '2024-02'", "c.label > '2024-02'", "c.label IS NULL", "c.label IS NOT NULL"),
        *("(c.label = '2024-03' OR c.label IS NULL)", "(c.label < '2024-03') IS NOT TRUE"),
        *("CASE WHEN c.label = '2024-01' THEN 0 ELSE 1 END = 1", "c.label = 'unknown'"),
        *("c.day < '2024-01-20'", "c.day IS NULL", "e.sold IS NULL", "e.n = 1"),
    ]
    keys = ["e.sold = c.day"] * 3 + ["e.ts::DATE = c.day", "e.sold IS NOT DISTINCT FROM c.day"]
    rng, pruned = random.Random(0), Counter[str]()
    for _ in range(200):
        left, right = rng.sample(["events e", "calendar c"], 2)
        on = " AND ".join([rng.choice(keys), *rng.sample(conditions, rng.choice([0, 0, 1]))])
        where = " AND ".join(rng.sample(conditions, rng.choice([1, 2])))
        sql = (
            f"SELECT c.label, count(*), sum(n) FROM {left} "
            f"{rng.choice(['LEFT', 'LEFT', 'RIGHT', 'FULL'])} JOIN {right} ON {on} "
            f"WHERE {where} GROUP BY 1 ORDER BY 1"
        )
        plan = gateway.plan(sql)
        assert gateway.world.run(plan) == gateway.world.expected(sql), sql
        calendar, events = plan.datasets
        assert calendar.content  # A cached result depends on it, even if a rollup replaces it.
        pruned[events.rollup] += events.shards < events.total_shards
    assert pruned[""] > 50
    assert pruned["star"] > 2


@pytest.mark.parametrize("join", [", dates WHERE k = key AND", "LEFT JOIN dates ON k = key WHERE"])
def test_a_new_calendar_selects_other_shards(join: str) -> None:
    cache = StatementCache()
    sql = f"SELECT min(k), max(k) FROM orders {join} year = 1997"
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

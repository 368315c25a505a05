"""Tests that rollups serve any period and time bucket with DuckDB's results."""

# ruff: noqa: DTZ001, E501
from __future__ import annotations

import datetime as dt
import os
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from itertools import pairwise, product
from typing import Final

import duckdb
import pytest
from planner_spread_world import ACME, SpreadWorld, cooled, world_of
from query_results import without_rewrites

from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.datasets.time_grains import GRAINS, bucket_start
from accel_dask.model.ids import DatasetId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.frontends.duckdb.parameters import parse_fingerprint
from accel_dask.sql.frontends.mysql import scope as mysql_scope
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate import context as postgres_context
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.rewrites.clock import clock_template

pytestmark = pytest.mark.property

ROUNDS: Final = int(os.environ.get("ACCEL_PERIOD_ROUNDS", "60"))
EVENTS: Final = DatasetId(ACME, "events")
FIRST: Final = dt.datetime(2025, 3, 28)
DAYS: Final = 10
"""The rows span the days on which Europe and Lord Howe Island change their clocks."""
ROWS: Final = f"""
WITH times AS (
    SELECT TIMESTAMP '{FIRST}' + to_minutes(10 * i) + to_microseconds(offset_us) AS ts, i
    FROM range({DAYS} * 144) a(i), unnest([-1, 0, 1, 200000000, 400500000]) b(offset_us)
    UNION ALL SELECT NULL, i FROM range(9) a(i)
)
SELECT ts, CAST(ts AS TIMESTAMPTZ) AS tz, CAST(ts AS DATE) AS d, i % 2 AS kind,
    CASE WHEN i % 7 > 0 THEN (hash(ts) % 1000)::INTEGER END AS x
FROM times ORDER BY ts
"""
MEASURES: Final = "count(*), sum(x), count(x), max(x)"


def _dimension(grain: str, column: str) -> str:
    if grain[0].isdigit():
        return f"time_bucket(INTERVAL '{grain}', {column})"
    return f"date_trunc('{grain}', {column})"


def _world(plain: duckdb.DuckDBPyConnection, hosts: int, *dimensions: str) -> SpreadWorld:
    """Return four shards with exact statistics, and one rollup for each of `dimensions`."""
    table = plain.sql("FROM events").to_arrow_table()
    parts = [table.slice(a, b - a) for a, b in pairwise([0, 1777, 3500, 6001, len(table)])]
    rollups = tuple(f"r{n}: {one}, kind; {MEASURES}" for n, one in enumerate(dimensions))
    world = world_of(
        random.Random(1), plain, {"events": parts}, set(), hosts, set(), {"events": rollups}
    )
    world.sharded.execute("SET GLOBAL TimeZone = 'UTC'")
    route = world.context.routing.datasets[EVENTS]
    shards = []
    for shard, part in zip(route.shards, parts, strict=True):
        stats = []
        for name in ("ts", "tz", "d"):
            bounds = f"min({name})::VARCHAR, max({name})::VARCHAR"
            ((lower, upper),) = plain.from_arrow(part).aggregate(bounds).fetchall()
            stats.append(ColumnStats(name=name, lower=lower, upper=upper))
        shards.append(replace(shard, rows=len(part), stats=tuple(stats)))
    return _with_route(world, shards=tuple(shards))


def _with_route(world: SpreadWorld, **changes: object) -> SpreadWorld:
    route = replace(world.context.routing.datasets[EVENTS], **changes)  # type: ignore[arg-type]
    routing = RoutingTable(1, {EVENTS: route}, {}, {}, b"")
    return replace(world, context=replace(world.context, routing=routing))


@pytest.fixture(scope="module")
def plain() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": "1"}) as connection:
        without_rewrites(connection)
        connection.execute("SET GLOBAL TimeZone = 'UTC'")
        connection.execute(f"CREATE TABLE events AS {ROWS}")
        yield connection


@pytest.fixture(scope="module")
def worlds(plain: duckdb.DuckDBPyConnection) -> Iterator[list[SpreadWorld]]:
    """Yield the same rollups on one executor and on three."""
    dimensions = [
        "date_trunc('hour', ts)",
        "date_trunc('day', ts)",
        "time_bucket(INTERVAL '15 minutes', tz)",
        "date_trunc('week', d)",
        "date_trunc('day', ts), date_trunc('hour', tz)",
    ]
    found = [_world(plain, hosts, *dimensions) for hosts in (1, 3)]
    yield found
    for world in found:
        world.sharded.close()


@pytest.fixture(scope="module")
def grains(plain: duckdb.DuckDBPyConnection) -> Iterator[SpreadWorld]:
    """Yield a rollup for each grain up to the month, on both timestamp columns."""
    dimensions = [f"{_dimension(one, 'ts')}, {_dimension(one, 'tz')}" for one in GRAINS[:7]]
    world = _world(plain, 1, *dimensions)
    yield world
    world.sharded.close()


def _check(world: SpreadWorld, plan: QueryPlan, values: list[object] | None = None) -> None:
    """Compare a plan's result with DuckDB's, as Arrow so that no time zone library is needed."""
    found, expected = world.relation(plan, values), world.plain.sql(plan.sql, params=values)
    assert (found.columns, found.types) == (expected.columns, expected.types)
    rows = [Counter(map(repr, one.to_arrow_table().to_pylist())) for one in (found, expected)]
    assert rows[0] == rows[1], plan.sql


def _instant(draw: random.Random) -> dt.datetime:
    step = draw.choice([86_400, 3600, 600, 1])
    seconds = draw.randrange(-86_400, (DAYS + 1) * 86_400) // step * step
    return FIRST + dt.timedelta(seconds=seconds, microseconds=draw.choice([0, 0, 0, -1, 1]))


def _limit(draw: random.Random) -> str:
    at = _instant(draw)
    return draw.choice(
        [
            f"'{at}'",
            f"TIMESTAMP '{at}'",
            f"'{at.isoformat()}Z'",
            f"'{at}+05:45'",
            f"TIMESTAMPTZ '{at}-03:30'",
            f"DATE '{at.date()}'",
            f"CAST('{at}' AS TIMESTAMP) - INTERVAL '90 minutes'",
            f"timezone('Asia/Kathmandu', TIMESTAMP '{at}')",
            f"to_timestamp({at.replace(tzinfo=dt.UTC).timestamp()})",
            "CAST(NULL AS TIMESTAMP)",
            "TIMESTAMP 'infinity'",
        ]
    )


def _condition(draw: random.Random, column: str) -> str:
    def comparison() -> str:
        sides = draw.sample([column, _limit(draw)], 2)
        return f" {draw.choice(['<', '<=', '>', '>='])} ".join(sides)

    return draw.choice(
        [
            comparison(),
            f"{comparison()} AND {comparison()}",
            f"{column} BETWEEN {_limit(draw)} AND {_limit(draw)}",
            f"{column} NOT BETWEEN {_limit(draw)} AND {_limit(draw)}",
            f"({comparison()} OR kind = 1 OR {column} IS NULL)",
            f"({comparison()}) IS NOT TRUE",
        ]
    )


def test_random_periods_give_duckdbs_results(worlds: list[SpreadWorld]) -> None:
    draw, with_edges = random.Random(ROUNDS), 0
    for number in range(ROUNDS):
        column = draw.choice(["ts", "ts", "tz", "tz", "d"])
        where, other = _condition(draw, column), _condition(draw, draw.choice(["ts", "tz"]))
        sql = draw.choice(
            [
                f"SELECT count(*) AS n, sum(x) AS s, count({column}) AS c FROM events WHERE {where}",
                f"SELECT week({column}) AS w, kind, max(x) AS m, count(x) AS c FROM events WHERE {where} GROUP BY ALL",
                f"SELECT kind, avg(x) FILTER (WHERE {where}) AS s FROM events WHERE {other} GROUP BY 1",
                f"SELECT {where} AS k, count(*) AS n FROM events GROUP BY 1",
                f"SELECT DISTINCT kind FROM events WHERE {where}",
            ]
        )
        world = worlds[number % 2]
        world = cooled(world, number) if number % 3 == 0 else world
        plan = world.plan(sql)
        with_edges += "partial" in plan.rollups[0]
        _check(world, plan)
    assert with_edges > ROUNDS // 3


@pytest.mark.parametrize("column", ["ts", "tz"])
def test_parameters_as_limits(worlds: list[SpreadWorld], column: str) -> None:
    start, end = FIRST + dt.timedelta(hours=30.3), FIRST + dt.timedelta(hours=200.7)
    for world in worlds:
        for where in (f"{column} BETWEEN ? AND ?", f"{column} > ? AND {column} < ?"):
            plan = world.plan(f"SELECT sum(x) AS s FROM events WHERE kind = ? AND {where}")
            assert plan.datasets[0].rollup
            for limits in [start, end], [str(start), f"{end}+02:30"], [start.date(), None]:
                _check(world, plan, [1, *limits])


EXTREME_TIMES: Final = (
    "-infinity",
    "290308-01-05 (BC) 10:07:00",
    "0044-03-15 (BC) 10:07:00",
    "0001-01-01 00:00:01",
    "9999-12-31 23:07:00",
    "290000-06-15 10:07:00.001",
    "294247-01-10 04:00:30",
    "infinity",
)


@pytest.mark.parametrize(
    ("column", "grain"), [("ts", "5 minutes"), ("ts", "year"), ("tz", "day"), ("d", "month")]
)
def test_limits_at_the_ends_of_the_calendar(column: str, grain: str) -> None:
    """The start or the end of such a limit's bucket may be outside the range of the type."""
    rows = f"""
    SELECT ts, coalesce(make_timestamptz(epoch_us(ts)), CAST(t AS TIMESTAMPTZ)) AS tz,
        CAST(ts AS DATE) AS d, 0 AS kind, 1 AS x
    FROM unnest({list(EXTREME_TIMES)}) a(t), range(300) b(i), unnest([-1, 0, 1]) c(n),
        LATERAL (SELECT CAST(t AS TIMESTAMP) + to_microseconds(n) AS ts)
    """
    limits = [f"'{at}'" for at in EXTREME_TIMES]
    limits += ["TIMESTAMP '290309-12-22 (BC) 00:00:01'", "DATE '294247-01-10'"]
    if column == "d":
        limits += ["DATE '5881580-07-10'", "DATE '5877642-06-25 (BC)'"]
    with duckdb.connect(config={"threads": "1"}) as plain:
        without_rewrites(plain)
        plain.execute(f"SET GLOBAL TimeZone = 'UTC'; CREATE TABLE events AS {rows}")
        table, rollup = plain.sql("FROM events").to_arrow_table(), _dimension(grain, column)
        rollups = {"events": (f"r: {rollup}; count(*)",)}
        world = world_of(random.Random(1), plain, {"events": [table]}, set(), 1, set(), rollups)
        with world.sharded:
            world.sharded.execute("SET GLOBAL TimeZone = 'UTC'")
            for limit, operator in product(limits, ["<=", ">="]):
                plan = world.plan(
                    f"SELECT count(*) AS n FROM events WHERE {column} {operator} {limit}"
                )
                assert plan.datasets[0].rollup, plan.rollups
                _check(world, plan)


@pytest.mark.parametrize(
    ("start", "end", "edge_shards"),
    [
        ("2025-03-29", "2025-04-05 23:59:59.999999", 0),
        ("2025-03-29", "2025-04-05", 1),
        ("2025-03-29 10:07", "2025-04-05 23:59:59.999999", 1),
        ("2025-03-29 10:07", "2025-04-06 10:07", 2),
        ("2020-01-01 10:07", "2030-01-01 10:07", 0),
    ],
)
def test_only_shards_with_an_edge_are_scanned(
    worlds: list[SpreadWorld], start: str, end: str, edge_shards: int
) -> None:
    world = worlds[0]
    sql = f"SELECT sum(x) AS s FROM events WHERE ts BETWEEN '{start}' AND '{end}'"
    plan = world.plan(sql)
    assert plan.fragments[0].sql.count('."data" WHERE "ts" >=') == edge_shards
    on_rows = replace(world, context=replace(world.context, use_rollups=False)).plan(sql)
    assert plan.datasets[0].content == on_rows.datasets[0].content
    assert plan.datasets[0].rollup
    _check(world, plan)


def test_moving_period_of_a_session_outside_utc(worlds: list[SpreadWorld]) -> None:
    world = worlds[0]
    sql = "SELECT sum(x) FROM events WHERE tz >= now() - INTERVAL '5 days' AND tz < now()"
    translated = _translated(world, "Europe/Berlin", sql)
    fingerprint, context = DUCKDB.fingerprint(translated), world.context
    parsed = parse_fingerprint(translated, fingerprint, context.tenant, context.quota)
    template = clock_template(parsed, fingerprint.literals)
    assert template.is_reusable
    filled = template.fill(fingerprint.literals, FIRST + dt.timedelta(days=6, seconds=1234.5))
    assert filled is not None
    plan = world.plan(filled)
    assert plan.datasets[0].rollup
    _check(world, plan)


@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin", "Australia/Lord_Howe"])
@pytest.mark.parametrize(
    "frame", ["ROWS 2 PRECEDING", "RANGE BETWEEN INTERVAL 2 DAY PRECEDING AND CURRENT ROW"]
)
def test_rolling_window_over_local_days(worlds: list[SpreadWorld], zone: str, frame: str) -> None:
    day = f"date_trunc('day', tz AT TIME ZONE '{zone}')"
    sql = (
        f"SELECT {day} AS day, sum(sum(x)) OVER (ORDER BY {day} {frame}) AS rolling FROM events "
        "WHERE tz >= '2025-03-28 10:07' AND tz < '2025-04-06 20:11' GROUP BY 1"
    )
    for world in worlds:
        plan = world.plan(sql)
        assert plan.datasets[0].rollup, plan.rollups
        _check(world, plan)


def test_period_without_a_whole_bucket_reads_the_rows(worlds: list[SpreadWorld]) -> None:
    sql = "SELECT count(*) FROM events WHERE ts >= '2025-03-29 10:07' AND ts < '2025-03-29 11:30'"
    assert not worlds[0].plan(sql).datasets[0].rollup


@pytest.mark.parametrize(
    "form",
    [
        "SELECT kind, sum(x) AS s FROM events WHERE ts BETWEEN '{0}' AND '{1}' AND kind < {2} GROUP BY 1",
        "SELECT count(*) FROM events WHERE tz > TIMESTAMPTZ '{0}+00' - INTERVAL 1 DAY AND tz < TIMESTAMP '{1}'",
        "FROM (SELECT count(*) AS n FROM events WHERE ts >= '{0}') a, (SELECT sum(x) AS s FROM events WHERE ts < '{1}') b",
        "SELECT sum(x) AS s FROM events WHERE tz BETWEEN timezone('Asia/Kolkata', TIMESTAMP '{0}') AND '{1}'",
        "SELECT count(*) FROM events WHERE ts >= '{0}' AND x < {2}",
    ],
)
def test_compilation_serves_other_periods(worlds: list[SpreadWorld], form: str) -> None:
    compiling = list[None]()
    draw = random.Random(form)
    for world in worlds if "GROUP BY" in form else worlds[:1]:
        cache, compiling[:] = StatementCache(), []
        for number in range(ROUNDS):
            start = FIRST + dt.timedelta(seconds=draw.randrange(86_400, 2 * 86_400))
            end = start + dt.timedelta(days=7, minutes=draw.randrange(600))
            if number % 6 == 5:
                start = draw.choice([start.replace(minute=0, second=0), end, _instant(draw)])
            sql = form.format(start, end, number)
            plan = plan_query(
                sql, world.context, cache, lambda: nullcontext(compiling.append(None))
            )
            assert plan == world.plan(sql)
            if number % 12 == 0:
                assert bool(plan.datasets[0].rollup) == ("x <" not in form)
                _check(world, plan)
        assert len(compiling) < ROUNDS * 0.3


@pytest.mark.parametrize("limit", ["'{}'", "TIME '{}'"])
def test_cached_match_is_not_reused_for_another_time_of_day(
    grains: SpreadWorld, limit: str
) -> None:
    form = f"SELECT sum(x) AS s FROM events WHERE ts::time >= {limit} AND kind = 1"
    cache = StatementCache()
    cases = {"07:00": "r3", "07:30": "r2", "09:00": "r3", "07:00:00.5": "", "07:01": "r0"}
    for time, rollup in cases.items():
        plan = plan_query(form.format(time), grains.context, cache)
        assert plan.datasets[0].rollup == rollup
        _check(grains, plan)


def test_cached_match_is_not_reused_for_shards_of_another_era(grains: SpreadWorld) -> None:
    shards = grains.context.routing.datasets[EVENTS].shards
    stats = (ColumnStats(name="ts", lower="1960-01-01 00:00:00", upper="2025-03-31 00:00:00"),)
    world = _with_route(grains, shards=(replace(shards[0], stats=stats), *shards[1:]))
    form = "SELECT epoch_us(ts) // 3600000000 AS k, count(*) AS n FROM events WHERE ts >= '{}' GROUP BY 1"
    cache = StatementCache()
    for day, has_edge in ("2025-04-02", False), ("1950-01-01", True), ("2025-04-03", False):
        plan = plan_query(form.format(day), world.context, cache)
        assert (plan.datasets[0].rollup, "partial" in plan.rollups[0]) == ("r3", has_edge)


@pytest.mark.parametrize("grain", GRAINS)
def test_buckets_of_extreme_times_are_in_utc(grain: str) -> None:
    """The loader's time zone must not affect the buckets."""
    times = "['infinity', '-infinity', NULL, '1500-02-28 23:59:59.9', '1969-12-31 23:59:59.999999']"
    rows = f"SELECT CAST(t AS TIMESTAMP) AS ts FROM unnest({times}) u(t)"
    zoned = bucket_start(grain, "timezone('UTC', ts)", "TIMESTAMP WITH TIME ZONE")
    with duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'Asia/Kathmandu'")
        wrong = f"timezone('UTC', {zoned}) IS DISTINCT FROM {_dimension(grain, 'ts')}"
        assert not connection.execute(f"FROM ({rows}) WHERE {wrong}").fetchall()


BUCKETS: Final = """
duckdb | hour | floor(extract(epoch FROM $) / 3600) * 3600
duckdb | 5 minutes | to_timestamp(floor(epoch($) / 600) * 600)
duckdb | minute | epoch_us($) // 120000000
duckdb | hour | floor(epoch_us($) / 3600000000.0)
duckdb | day | floor(epoch_us($) / CAST(86400000000 AS DECIMAL(18, 0)))
duckdb | day | strftime($, '%d"')
duckdb | 15 minutes | time_bucket(INTERVAL 30 MINUTE, $)
duckdb | hour | time_bucket(INTERVAL '6 hours', $)
duckdb | 5 minutes | time_bucket('1 hour', $, TIMESTAMP '2000-01-01 00:20:00')
duckdb | month | time_bucket(INTERVAL 3 MONTH, $)
duckdb | day | date_trunc('week', $ + INTERVAL 1 DAY) - INTERVAL 1 DAY
duckdb | 15 minutes | CAST($ + INTERVAL 330 MINUTE AS DATE)
duckdb | hour | date_trunc('day', $ AT TIME ZONE 'Europe/Berlin')
duckdb | 15 minutes | hour(timezone('Asia/Kathmandu', $))
duckdb | 15 minutes | strftime(timezone('Australia/Lord_Howe', $), '%d %H')
duckdb | hour | $ - ($ - (CAST(date_trunc('hour', $) AS TIMESTAMP)))
duckdb | hour | CASE WHEN 5 >= epoch($) OR NOT epoch($) > 0 THEN $ ELSE date_trunc('hour', $) END
duckdb | | CASE WHEN 5 <= epoch($) AND epoch($) > 0 THEN $ ELSE date_trunc('hour', $) END
duckdb | | epoch_us($) % 3600000000 >= 60
duckdb | | round(epoch($) / 3600)
duckdb | | CAST(epoch($) / 3600 AS BIGINT)
duckdb | | CAST(epoch($) AS BIGINT) // 3600
duckdb | | epoch_ms($) // 3600000
duckdb | | epoch($) // 3600
duckdb | | epoch_us($) // 3.6e9
duckdb | | floor(epoch($) / 90)
duckdb | | floor(CAST(epoch($) AS FLOAT) / 3600)
duckdb | | floor((epoch($) + 1) / 3600)
duckdb | | date_trunc('hour', $ + INTERVAL 1 SECOND)
duckdb | | date_trunc('hour', $ + to_seconds(kind))
duckdb | | date_trunc('day', CAST($ AS TIMESTAMP_S))
duckdb | | date_trunc('day', timezone('IST', $))
duckdb | | time_bucket(INTERVAL 30 SECOND, $)
duckdb | | $ - date_trunc('day', $)
duckdb | | CASE WHEN isfinite($) THEN $ END
duckdb | | $ = TIMESTAMP '2025-03-30'
UTC | hour | floor(extract(epoch FROM $) / 3600) * 3600
UTC | day | floor(extract(epoch FROM $) / 86400) * 86400
UTC | 5 minutes | floor(date_part('epoch', $) / 300) * 300
UTC | 15 minutes | date_bin('30 minutes', $, '2030-01-01')
UTC | day | CAST((date_trunc('week', ($ + INTERVAL '1 day')) + INTERVAL '-1 day') AS date)
UTC | hour | date_bin('1 hour', $, '2001-01-01')
UTC | day | date_bin('7 days', $, '2001-01-01')
UTC | | date_bin('1 hour', $, '2001-01-01 00:00:01')
UTC | month | to_char($, 'YYYY-MM')
UTC | week | to_char($, 'IYYY-IW')
duckdb | day | strftime($, '%Y %U %W')
Europe/Berlin | hour | date_trunc('week', tz + INTERVAL '1 day') + INTERVAL '-1 day'
Europe/Berlin | hour | extract(year FROM tz + INTERVAL '3 months')
UTC | hour | CAST(date_trunc('day', tz AT TIME ZONE 'America/New_York') AS DATE)
Europe/Berlin | hour | date_trunc('hour', tz)
Europe/Berlin | hour | date_trunc('month', tz)
Asia/Kolkata | 15 minutes | date_trunc('hour', tz)
Pacific/Chatham | 15 minutes | CAST(tz AS date)
mysql | hour | UNIX_TIMESTAMP($) DIV 3600 * 3600
mysql | 5 minutes | FLOOR(UNIX_TIMESTAMP($) / 300) * 300
mysql | hour | DATE_ADD(DATE($), INTERVAL HOUR($) HOUR)
mysql | day | DATE(DATE_SUB($, INTERVAL DAYOFMONTH($) - 1 DAY))
mysql | day | YEARWEEK($)
mysql | month | STR_TO_DATE(CONCAT(DATE_FORMAT($, '%Y-%m'), '-01'), '%Y-%m-%d')
mysql | 15 minutes | DATE(CONVERT_TZ($, 'UTC', 'Asia/Kolkata'))
mysql | 15 minutes | DATE(CONVERT_TZ($, '+00:00', '+05:45'))
mysql | | CAST(UNIX_TIMESTAMP($) / 3600 AS SIGNED) * 3600
duckdb | month | substring($::text, 1, 7)
duckdb | day | left($::text, 10)
duckdb | hour | substr(CAST($ AS VARCHAR), 1, 13) || ':00'
duckdb | minute | left($::text, 16)
duckdb | month | left(strftime($, '%Y%m%d'), 6)
duckdb | 15 minutes | left(timezone('Asia/Kathmandu', $)::text, 10)
duckdb | | left($::text, 19)
duckdb | | left($::text, -3)
duckdb | | substring($::text, 10)
duckdb | | substring($::text, 12, 10)
duckdb | | left(($ + INTERVAL 1 SECOND)::text, 10)
UTC | month | substring($::text, 1, 7)
Europe/Berlin | hour | left((tz AT TIME ZONE 'America/New_York')::text, 10)
mysql | day | LEFT($, 10)
duckdb | day | time_bucket(INTERVAL '1 DAY', tz, 'UTC')
duckdb | month | time_bucket(INTERVAL 3 MONTH, tz, 'utc')
duckdb | hour | time_bucket(INTERVAL '1 DAY', $::TIMESTAMPTZ, 'Europe/Berlin')::TIMESTAMP
duckdb | hour | time_bucket(INTERVAL 1 MONTH, tz, 'America/New_York')
duckdb | 5 minutes | time_bucket(INTERVAL 10 MINUTE, tz, 'Europe/Berlin')
duckdb | 15 minutes | time_bucket(INTERVAL 7 DAY, tz, 'Asia/Kathmandu')
duckdb | 15 minutes | time_bucket(INTERVAL 1 DAY, tz, 'Australia/Lord_Howe')
duckdb | 15 minutes | time_bucket(INTERVAL 2 HOUR, tz, 'Pacific/Norfolk')
duckdb | | time_bucket(INTERVAL 1 DAY, tz, 'IST')
duckdb | | time_bucket(INTERVAL 30 SECOND, tz, 'UTC')
UTC | 15 minutes | date_trunc('hour', $) + INTERVAL '30 minutes' * floor(extract(minute FROM $) / 30)
UTC | 15 minutes | date_trunc('hour', $) + INTERVAL '15 minutes' * floor(extract(minute FROM $) / 15)
UTC | 5 minutes | date_trunc('hour', $) + INTERVAL '10 minutes' * floor(extract(minute FROM $) / 10)
UTC | 5 minutes | date_trunc('hour', $) + INTERVAL '5 minutes' * floor(date_part('minute', $) / 5)
Asia/Kathmandu | 15 minutes | date_trunc('hour', $) + INTERVAL '30 minutes' * floor(extract(minute FROM $) / 30)
UTC | 15 minutes | extract(minute FROM $)::int / 15
mysql | 15 minutes | FLOOR(MINUTE($) / 15)
duckdb | 15 minutes | date_trunc('hour', $) + INTERVAL '30 minutes' * floor(extract(minute FROM $) / 30)
duckdb | 5 minutes | minute($) - minute($) % 20
duckdb | 5 minutes | minute($ + INTERVAL 5 MINUTE) // 15
duckdb | minute | floor(minute($) / 7)
duckdb | minute | minute($) % 15
duckdb | minute | minute($) < 20
duckdb | minute | round(minute($) / 15)
duckdb | minute | CAST(minute($) / 15 AS INTEGER)
duckdb | minute | CAST(minute($) / 15 AS DECIMAL(18, 0))
duckdb | minute | CAST(minute($) AS DECIMAL(18, 0)) // 15
duckdb | minute | CAST(minute($) AS DECIMAL(9, 2)) // 15
duckdb | minute | floor((minute($) + 1) / 15)
duckdb | month | date_diff('month', DATE '2025-01-15', $)
duckdb | month | datediff('quarter', $, TIMESTAMP '2030-01-15 10:07')
duckdb | day | date_diff('week', DATE '2025-01-15', $)
duckdb | day | date_diff('day', $, TIMESTAMPTZ '2025-04-01 10:07')
duckdb | hour | date_diff('hour', TIMESTAMP '2025-04-01 10:07', $)
duckdb | 15 minutes | date_diff('day', DATE '2025-01-15', timezone('Asia/Kolkata', $))
duckdb | | date_diff('second', DATE '2025-01-15', $)
duckdb | | date_sub('day', TIMESTAMP '2025-01-15 10:07:01', $)
duckdb | hour | ts::time >= '07:00' AND ts::time < TIME '10:00:00'
duckdb | 15 minutes | '07:30' <= ts::time
duckdb | | ts::time >= '07:00:01'
duckdb | | ts::time > '07:00'
duckdb | | ts::time <= '07:00'
duckdb | | '07:00' >= ts::time
duckdb | | ts::time BETWEEN '07:00' AND '10:00'
UTC | hour | $::time >= '07:00' AND $::time < '10:00'
Europe/Berlin | hour | tz::time < '02:00'
Asia/Kathmandu | 15 minutes | tz::time < '10:00'
mysql | hour | TIME($) >= '07:00'
"""
"""The dialect or PostgreSQL's time zone, the coarsest grain that suffices, and a grouping key."""


def _translated(world: SpreadWorld, dialect: str, sql: str) -> str:
    columns = world.context.routing.datasets[EVENTS].columns
    if dialect == "duckdb":
        return sql
    if dialect == "mysql":
        outputs = tuple(mysql_scope.Output(c.name, c.name, sql_type(c.type)) for c in columns)
        relation = mysql_scope.Relation("events", outputs)
        session = mysql_scope.Context(
            table=lambda *_: relation, variable=lambda _: None, facts={}, now=FIRST, parameters={}
        )
        return MySqlTranslator().translate(sql, session).sql
    principal = Principal(user="ann", tenant=ACME, roles=("admin",))
    context = postgres_context.Context(
        principal=principal,
        settings={**initial_settings(principal), "timezone": dialect},
        process_id=lambda: 1,
        parameters=postgres_context.Parameters([], ()),
        columns_of=lambda _: columns,
    )
    return PostgresTranslator().translate(sql, context).sql.replace('"acme".', "")


@pytest.mark.parametrize("case", BUCKETS.strip().splitlines())
def test_bucket_uses_the_coarsest_grain_that_is_right(grains: SpreadWorld, case: str) -> None:
    dialect, grain, key = map(str.strip, case.split("|", 2))
    for one in {key.replace("$", "ts"), key.replace("$", "tz")}:
        sql = f"SELECT {one} AS k, count(*) AS n FROM events GROUP BY 1"
        plan = grains.plan(_translated(grains, dialect, sql))
        assert plan.datasets[0].rollup == (f"r{GRAINS.index(grain)}" if grain else ""), plan.sql
        if grain:
            _check(grains, plan)
            (found,) = requirements_of(plan.sql, _with_route(grains, rollups=()).context)
            assert [one.grain for one in found.requirement.dimensions] == [grain]


@pytest.mark.parametrize(
    ("key", "lower", "upper"),
    [
        ("hour(timezone('America/St_Johns', tz))", "2005-01-01", "2026-01-01"),
        ("hour(timezone('Europe/Berlin', tz))", "1880-01-01", "2026-01-01"),
        ("hour(timezone('Europe/Berlin', tz))", None, None),
        ("epoch_us(tz) // 3600000000", "1969-01-01", "2026-01-01"),
        ("epoch_us(tz) - epoch_us(tz) % 3600000000", "1969-01-01", "2026-01-01"),
        ("floor(epoch(tz) / 3600)", "2025-01-01", "9999-01-01"),
        ("time_bucket(INTERVAL 1 DAY, tz, 'America/Havana')", "1997-01-01", "2026-01-01"),
    ],
)
def test_bucket_depends_on_the_range_of_the_data(
    grains: SpreadWorld, key: str, lower: str | None, upper: str | None
) -> None:
    """Until 2011, Newfoundland changed its clocks at 00:01, which only a grain of minutes serves."""
    sql = f"SELECT {key} AS k, count(*) AS n FROM events GROUP BY 1"
    assert grains.plan(sql).datasets[0].rollup in {"r2", "r3"}
    wider = _with_range(grains, lower, upper)
    assert _rollup_without_edges(wider.plan(sql)) == ("r0" if "St_Johns" in key else "")


@pytest.mark.parametrize(
    ("remainder", "rollup"),
    [("({r} + {n})", "r3"), ("(2 * {n} + ({r}))", "r3"), ("({r} + 5)", ""), ("({r})", "")],
)
def test_remainder_before_1970_needs_a_positive_dividend(
    grains: SpreadWorld, remainder: str, rollup: str
) -> None:
    dividend = remainder.format(r="epoch_us(tz) % 3600000000", n="3600000000")
    sql = f"SELECT epoch_us(tz) - {dividend} % 3600000000 AS k, count(*) FROM events GROUP BY 1"
    assert (
        _rollup_without_edges(_with_range(grains, "1969-01-01", "2026-01-01").plan(sql)) == rollup
    )


def _rollup_without_edges(plan: QueryPlan) -> str:
    return "" if "partial" in plan.rollups[0] else plan.datasets[0].rollup


def _with_range(world: SpreadWorld, lower: str | None, upper: str | None) -> SpreadWorld:
    lower, upper = (day and f"{day} 00:00:00+00" for day in (lower, upper))
    stats = (ColumnStats(name="tz", lower=lower, upper=upper),)
    shards = world.context.routing.datasets[EVENTS].shards
    return _with_route(world, shards=(*shards[:-1], replace(shards[-1], stats=stats)))


def test_short_period_reads_the_rollup_with_the_smaller_edges(
    plain: duckdb.DuckDBPyConnection,
) -> None:
    world = _world(plain, 1, _dimension("5 minutes", "ts"), _dimension("hour", "ts"))
    sql = "SELECT sum(x) AS s FROM events WHERE ts >= '2025-03-28 10:31' AND ts < '2025-03-{}'"
    with world.sharded:
        plans = [world.plan(sql.format(end)) for end in ("28 12:31", "29 12:31")]
        assert [plan.datasets[0].rollup for plan in plans] == ["r0", "r1"]
        for plan in plans:
            _check(world, plan)


@pytest.mark.parametrize(
    ("key", "where", "rows", "dimension"),
    [
        ("kind", "ts BETWEEN ? AND ?", 100, "date_trunc('day', ts)"),
        ("kind", "tz >= '2025-01-01'", 10**6, "date_trunc('day', tz)"),
        ("year(ts)", "ts < '2025-01-01'", 100, "date_trunc('day', ts)"),
        ("hour(tz AT TIME ZONE 'Asia/Kolkata')", "tz > ?", 100, "INTERVAL '15 minutes', tz)"),
        ("kind", "d > '2025-01-01'", 100, ": d, kind"),
    ],
)
def test_period_requires_a_bucket(
    grains: SpreadWorld, key: str, where: str, rows: int, dimension: str
) -> None:
    shards = tuple(
        replace(one, rows=rows) for one in grains.context.routing.datasets[EVENTS].shards
    )
    world = _with_route(grains, shards=shards, rollups=())
    sql = f"SELECT {key} AS k, sum(x) AS s FROM events WHERE {where} GROUP BY 1"
    (found,) = requirements_of(sql, world.context)
    assert dimension in ": " + ", ".join(sorted(map(str, found.requirement.dimensions)))
    assert found.requirement.periods == {
        one.column for one in found.requirement.dimensions if one.grain
    }
    assert len(found.requirement.monthly) == ("hour" not in key)


def test_percentile_gets_no_monthly_buckets(grains: SpreadWorld) -> None:
    sql = "SELECT kind, median(x) AS m FROM events WHERE ts >= '2025-01-10' GROUP BY 1"
    (found,) = requirements_of(sql, _with_route(grains, rollups=()).context)
    assert (found.requirement.periods, found.requirement.monthly) == ({"ts"}, set())

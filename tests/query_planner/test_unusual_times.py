"""Tests that outliers and nanoseconds in a time column cost neither pruning nor rollups."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import duckdb
import pytest
from batches import sample_size
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.prune.outliers import typical_range
from accel_dask.sql.constants import datetime_of

pytestmark = pytest.mark.property

ROUNDS: Final = int(os.environ.get("ACCEL_UNUSUAL_TIME_ROUNDS", sample_size(40)))
NANOSECONDS: Final = "TIMESTAMP_NS"
COLUMNS: Final = {
    "unknown and never": ("TIMESTAMPTZ", ["1970-01-01", "9999-12-31 23:59:59"]),
    # strftime writes this year with two characters, so a prefix has more fields than usual.
    "negative year": ("TIMESTAMP", ["0005-03-15 (BC) 10:07:00", "0005-03-15 (BC) 10:30:00"]),
    # Berlin's midnight lies between the two times of 1880, which are in the same hour.
    "local mean time": ("TIMESTAMPTZ", ["1880-01-01 23:01", "1880-01-01 23:30", "2088-01-24"]),
    "infinite": ("TIMESTAMP", ["-infinity", "0001-01-01", "1969-12-31 23:30", "infinity"]),
    "nanoseconds": (NANOSECONDS, ["1678-01-01 10:07", "1969-12-31 23:59:59.9999996", "2262-01-01"]),
}
"""The type of the time column, and the outliers in each of its four monthly shards."""
FEBRUARY: Final = "ts >= '2024-02-03' AND ts < '2024-02-20'"
LOCAL_DAY: Final = "CAST(CAST(ts AS TIMESTAMPTZ) AT TIME ZONE 'Europe/Berlin' AS DATE)"
KEYS: Final = (
    LOCAL_DAY, "CAST(ts AS DATE)", "date_trunc('hour', ts)", "day(ts)", "strftime(ts, '%m %d')",
    "floor(epoch(ts) / 3600)", "epoch_us(ts) // 3600000000", "week(ts)", "ts IS NULL",
    "time_bucket(INTERVAL 6 HOUR, ts)", "date_trunc('week', ts + INTERVAL 1 DAY)",
    "ts - to_microseconds(epoch_us(ts) % 3600000000)",
    "epoch_us(ts) - epoch_us(CAST(ts AS TIMESTAMP)) % 3600000000",
    "left(ts::text, 10)", "substring(ts::text, 1, 13)", "left(strftime(ts, '%Y-%m-%d %H:%M'), 13)",
    "time_bucket(INTERVAL 1 DAY, ts::TIMESTAMPTZ, 'Europe/Berlin')",
    "time_bucket(INTERVAL 1 DAY, ts::TIMESTAMPTZ, 'UTC')",
    "floor(minute(ts) / 60)", "minute(ts) // 30",
    "date_diff('hour', TIMESTAMP '2024-02-11 10:07', ts)",
    "date_diff('week', ts, DATE '2024-02-07')", "TRY_CAST(ts AS TIME) < '12:00'",
)  # fmt: skip


@contextmanager
def _gateway(column: str, hosts: int = 1, grain: str = "hour") -> Iterator[PlanningGateway]:
    kind, outliers = COLUMNS[column]
    rows = f"""
    SELECT CAST(t AS {kind}) AS ts, month(t) AS part
    FROM range(TIMESTAMP '2024-01-01 12:00', TIMESTAMP '2024-05-01', INTERVAL 12 HOUR) a(hour),
        unnest([-600000000000, -1001, -1000, -501, -500, -1, 0, 1, 999, 600000000000]) b(ns),
        LATERAL (SELECT make_timestamp_ns(epoch_ns(hour) + ns) AS t)
    UNION ALL SELECT CAST(t AS {kind}), part FROM unnest({outliers} || [NULL]) a(t), range(1, 5) b(part)
    """  # noqa: E501
    rollups, tables = [f"r: date_trunc('{grain}', ts); count(*)"], {"events": (rows, "part")}
    with planning_gateway(hosts, {"events": rollups}, tables=tables, replicated=set()) as gateway:
        for database in gateway.world.plain, gateway.world.sharded:
            database.execute("SET GLOBAL TimeZone = 'UTC'")
        yield gateway


@pytest.fixture(scope="module", params=COLUMNS)
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    with _gateway(request.param) as found:
        yield found


def _rows(relation: duckdb.DuckDBPyRelation) -> tuple[object, ...]:
    return relation.types, Counter(relation.project("COLUMNS(*)::VARCHAR").fetchall())


def _checked(gateway: PlanningGateway, sql: str) -> QueryPlan:
    plan, world = gateway.plan(sql), gateway.world
    assert _rows(world.relation(plan)) == _rows(world.plain.sql(sql)), sql
    return plan


@pytest.mark.parametrize("key", [LOCAL_DAY, "floor(epoch(ts) / 3600)", "date_trunc('day', ts)"])
@pytest.mark.parametrize("period", [FEBRUARY, "ts BETWEEN '2024-02-03 12:07' AND '2024-02-20'"])
def test_period_reads_the_rollup_of_one_shard(
    gateway: PlanningGateway, key: str, period: str
) -> None:
    sql = f"SELECT {key} AS k, count(*) AS n FROM events WHERE {period} GROUP BY 1"
    plan = _checked(gateway, sql)
    assert (plan.datasets[0].shards, plan.datasets[0].rollup) == (1, "r")
    assert ("partial" in plan.rollups[0]) == (period != FEBRUARY)


def test_function_of_the_time_prunes(gateway: PlanningGateway) -> None:
    plan = _checked(gateway, "SELECT count(*) AS n FROM events WHERE ts::DATE = '2024-02-03'")
    assert plan.datasets[0].shards == 1


@pytest.mark.parametrize(("key", "has_edges"), [(LOCAL_DAY, True), ("year(ts)", False)])
def test_outliers_are_read_from_rows_only_if_the_grouping_needs_them(
    gateway: PlanningGateway, key: str, has_edges: bool
) -> None:
    plan = _checked(gateway, f"SELECT {key} AS k, count(*) AS n FROM events GROUP BY 1")
    assert (plan.datasets[0].rollup, "partial" in plan.rollups[0]) == ("r", has_edges)


@pytest.mark.parametrize("key", KEYS)
def test_grouping_of_outliers_gives_duckdbs_result(gateway: PlanningGateway, key: str) -> None:
    _checked(gateway, f"SELECT {key} AS k, count(*) AS n FROM events GROUP BY 1")


def test_estimates_ignore_outliers(gateway: PlanningGateway) -> None:
    (route,) = gateway.world.context.routing.datasets.values()
    days = [str(datetime_of(at).date()) for at in typical_range(route, 0) or ()]
    assert days == ["2024-01-01", "2024-04-30"]


@pytest.mark.parametrize(
    ("condition", "equivalent"),
    [
        ("ts >= now() - INTERVAL '7 days 1 hour'", "ts >= '2024-04-13 11:00'"),
        ("ts BETWEEN '2024-04-03 01:00Z' AND now() + '1 hour'", "ts BETWEEN '2024-04-03 01:00' AND '2024-04-20 13:00'"),  # noqa: E501
        ("ts < '2024-02-01'", "ts < '2024-02-01'"),
        ("ts < '9999-01-01'", "ts::TIMESTAMP < '9999-01-01'"),
        ("ts > DATE '1000-01-01'", "ts::TIMESTAMP > '1000-01-01'"),
    ],
)  # fmt: skip
def test_postgres_compares_with_any_time(
    gateway: PlanningGateway, condition: str, equivalent: str
) -> None:
    sql, world = "SELECT count(*) FROM events WHERE ", gateway.world
    plan = gateway.plan(sql + condition, "postgres")
    assert plan.datasets[0].rollup
    assert world.relation(plan).fetchall() == world.plain.sql(sql + equivalent).fetchall()


def _condition(draw: random.Random, outliers: list[str]) -> str:
    def limit() -> str:
        day = draw.choice(["2024-01-31", "2024-02-01", "2024-02-11", "2024-03-31", "2010-01-01"])
        digits = draw.choice(["8", "9", "94", "95", "9999"])
        time = draw.choice(
            ["00:00", "12:00", "11:55", "00:00:00.0000004", f"23:59:59.99999{digits}"]
        )
        text = draw.choice([*[f"{day} {time}"] * 4, draw.choice(outliers)])
        return draw.choice(["'{}'", "TIMESTAMP '{}'", "'{}'::TIMESTAMP::DATE"]).format(text)

    def comparison() -> str:
        return f"{time} {draw.choice(['<', '<=', '>', '>='])} {limit()}"

    time = draw.choice(["ts", "ts", "ts", "ts::TIMESTAMP", "ts::DATE", "date_trunc('day', ts)"])
    return draw.choice(
        [
            comparison(),
            f"{comparison()} AND {comparison()}",
            f"({comparison()} OR {comparison()} OR ts IS NULL)",
            f"{time} {draw.choice(['', 'NOT'])} BETWEEN {limit()} AND {limit()}",
            f"{time} IN ({limit()}, {limit()})",
            f"year(ts) * 100 + month({time}) = {draw.choice([196901, 197001, 202402, 999912])}",
        ]
    )


@pytest.mark.parametrize("column", COLUMNS)
@pytest.mark.parametrize(("hosts", "grain"), [(1, "hour"), (3, "hour"), (1, "week")])
def test_random_queries_give_duckdbs_results(column: str, hosts: int, grain: str) -> None:
    draw, served = random.Random(f"{column} {hosts} {grain}"), 0
    with _gateway(column, hosts, grain) as gateway:
        for _ in range(ROUNDS):
            key = draw.choice(KEYS) if grain == "hour" else "week(ts)"
            where = _condition(draw, COLUMNS[column][1])
            sql = f"SELECT {key} AS k, count(*) AS n FROM events WHERE {where} GROUP BY 1"
            served += bool(_checked(gateway, sql).datasets[0].rollup)
    assert served > ROUNDS // 8

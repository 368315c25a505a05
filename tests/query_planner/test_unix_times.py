"""Tests that an integer column of Unix times gets the pruning and the rollups of a timestamp."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

import duckdb
import pytest
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.rollup.suggestions import requirements_of
from accel_dask.scheduler_plugin.advisor.profiles import spans_of

pytestmark = pytest.mark.property

ROUNDS: Final = int(os.environ.get("ACCEL_UNIX_TIME_ROUNDS", "60"))
START, DAY = 1_713_312_000, 86_400
"""Each of the four days from April 17, 2024 has a shard."""
TICKS: Final = {"s": 1, "narrow": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
PLACEHOLDERS: Final = ("0", "-1")
ERRORS: Final = (
    *PLACEHOLDERS, "3600", "200000000", "2147000000", "253402300799",
    *(f"{START + n}{zeros}" for n in (1, 999) for zeros in ("", "000")),
)  # fmt: skip
"""Outliers, which include times in the wrong unit."""


@contextmanager
def _gateway(
    outliers: Sequence[str] = PLACEHOLDERS, hosts: int = 1, grain: str = "hour"
) -> Iterator[PlanningGateway]:
    rows = f"""
    SELECT n // 1000000000 AS s, s::INTEGER AS narrow, n // 1000000 AS ms, n // 1000 AS us, n AS ns,
        (s - {START}) // {DAY} AS part
    FROM range({START + 3600}, {START + 4 * DAY}, 3600) a(hour),
        unnest([-6e11, -1e9, -1e6, -1001, -500, -300, -1, 0, 1, 300, 500, 1e6, 1e9, 6e11]) b(shift),
        LATERAL (SELECT hour * 1000000000 + shift::BIGINT AS n)
    UNION ALL SELECT n, TRY_CAST(n AS INTEGER), n, n, n, part
    FROM unnest([{", ".join(outliers)}, NULL]) a(n), range(4) b(part)"""
    rollups = {"events": [f"{x}: date_trunc('{grain}', {x}), part; count(*)" for x in TICKS]}
    tables = {"events": (rows, "part")}
    with planning_gateway(hosts, rollups, tables=tables, replicated=set()) as gateway:
        for database in gateway.world.plain, gateway.world.sharded:
            database.execute("SET GLOBAL TimeZone = 'UTC'")
        yield gateway


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    with _gateway() as found:
        yield found


def _rows(relation: duckdb.DuckDBPyRelation) -> tuple[object, ...]:
    return relation.types, Counter(relation.project("COLUMNS(*)::VARCHAR").fetchall())


def _checked(gateway: PlanningGateway, sql: str) -> QueryPlan:
    plan, world = gateway.plan(sql), gateway.world
    assert _rows(world.relation(plan)) == _rows(world.plain.sql(sql)), sql
    return plan


LAST_DAYS: Final = f"s >= {START + 2 * DAY + 60}"


@pytest.mark.parametrize(
    ("dialect", "period"),
    [
        ("duckdb", LAST_DAYS),
        ("duckdb", f"{LAST_DAYS} AND s < {START + 4 * DAY} AND part IN (1, 2, 3)"),
        ("duckdb", "ns > epoch_ns(TIMESTAMP '2024-04-19 00:01') AND part IN (1, 2, 3)"),
        ("duckdb", "ms >= epoch_ms(now() - INTERVAL '35 hours 59 minutes 7 microseconds')"),
        ("duckdb", "narrow >= epoch(TIMESTAMPTZ '2024-04-20 00:01:00.123456Z') - 86400"),
        ("duckdb", "epoch_ms(ms) >= '2024-04-19 00:01'"),
        ("duckdb", "make_timestamp(us) >= '2024-04-19 00:01'"),
        ("duckdb", "to_timestamp(ns / 1e9) >= '2024-04-19 00:01'"),
        ("postgres", f"narrow BETWEEN {START + 2 * DAY + 60} AND {START + 4 * DAY}"),
        ("postgres", "to_timestamp(s) AT TIME ZONE 'Europe/Berlin' >= '2024-04-19 02:01'"),
        ("postgres", "to_timestamp(ms / 1000) >= '2024-04-19 00:01'"),
        ("postgres", "to_timestamp(ms / 1000.0) > now() - INTERVAL '35 hours 59 minutes'"),
        ("postgres", "s >= date_part('epoch', TIMESTAMPTZ '2024-04-19 00:01:00.25Z')"),
        ("postgres", "s >= extract(epoch FROM TIMESTAMP '2024-04-19 00:01:00.5')::bigint"),
        ("postgres", "ms >= extract(epoch FROM now()) * 1000 - 129540000"),
        *((x, f"ms / 1000 >= {START + 2 * DAY + 60}") for x in ("duckdb", "postgres", "mysql")),
        ("duckdb", "TIMESTAMP 'epoch' + INTERVAL 1 SECOND * s >= '2024-04-19 00:01'"),
        ("postgres", "TIMESTAMP 'epoch' + s * INTERVAL '1 second' >= '2024-04-19 00:01'"),
        ("postgres", "TIMESTAMP 'epoch' + ms / 1000 * INTERVAL '1 second' >= '2024-04-19 00:01'"),
        ("mysql", "FROM_UNIXTIME(narrow) >= '2024-04-19 00:01:00'"),
        ("mysql", "FROM_UNIXTIME(ms / 1000) BETWEEN '2024-04-19 00:01:00' AND '2024-04-21'"),
        ("mysql", "CONVERT_TZ(FROM_UNIXTIME(s), 'UTC', 'Europe/Berlin') >= '2024-04-19 02:01:00'"),
        ("mysql", "s >= UNIX_TIMESTAMP('2024-04-19 00:01:00')"),
        ("mysql", "ms >= UNIX_TIMESTAMP(NOW() - INTERVAL 2159 MINUTE) * 1000"),
    ],
)
def test_period_prunes_and_reads_one_edge(
    gateway: PlanningGateway, dialect: str, period: str
) -> None:
    sql, world = "SELECT count(*) AS n FROM events WHERE ", gateway.world
    plan = gateway.plan(sql + period, dialect)
    assert plan.datasets[0].shards == 2
    assert "1 partial time bucket from the rows of 1 shard" in plan.rollups[0]
    assert world.relation(plan).fetchall() == world.plain.sql(sql + LAST_DAYS).fetchall()


@pytest.mark.parametrize(
    ("dialect", "column", "hour"),
    [
        ("duckdb", "ms", "time_bucket(INTERVAL 1 HOUR, epoch_ms(ms))"),
        ("duckdb", "ms", "floor(ms / 1000 / 3600)"),
        ("duckdb", "ns", "ns - ns % 3600000000000"),
        ("duckdb", "ns", "date_trunc('hour', make_timestamp(ns // 1000))"),
        ("postgres", "narrow", "floor((narrow) / 3600) * 3600"),
        ("postgres", "s", "date_trunc('hour', to_timestamp(s) AT TIME ZONE 'Asia/Tokyo')"),
        ("postgres", "s", "to_char(to_timestamp(s), 'YYYY-MM-DD HH24')"),
        ("postgres", "s", "date_bin('1 hour', to_timestamp(s), '2000-01-01')"),
        ("postgres", "s", "floor(extract(epoch FROM to_timestamp(s)) / 3600)"),
        ("postgres", "ms", "date_trunc('hour', to_timestamp(ms / 1000.0))"),
        ("postgres", "us", "date_trunc('hour', to_timestamp(us / 1000000))"),
        ("postgres", "ms", "date_trunc('hour', TIMESTAMP 'epoch' + ms / 1000 * INTERVAL '1 sec')"),
        ("mysql", "s", "s DIV 3600 * 3600"),
        ("mysql", "s", "FLOOR(s / 3600)"),
        ("mysql", "ms", "FROM_UNIXTIME(ms DIV 1000, '%Y-%m-%d %H')"),
    ],
)
def test_grouping_reads_the_rollup(
    gateway: PlanningGateway, dialect: str, column: str, hour: str
) -> None:
    sql = f"SELECT count(*) AS n FROM events WHERE {column} >= {START * TICKS[column]} GROUP BY "
    plan, world = gateway.plan(sql + hour, dialect), gateway.world
    assert (plan.datasets[0].rollup, "partial" in str(plan.rollups)) == (column, False)
    assert _rows(world.relation(plan)) == _rows(world.plain.sql(sql + "s // 3600"))


@pytest.mark.parametrize(
    ("key", "faster"),
    [
        ("date_trunc('week', to_timestamp(ms / 1000))::DATE", "make_timestamp("),
        ("hour(to_timestamp(ms // 1000) AT TIME ZONE 'Europe/Berlin')", "accel_days"),
    ],
)
def test_scan_looks_up_no_time_zone_for_each_row(key: str, faster: str) -> None:
    tables = {"events": (f"SELECT {START}000 + i * 999999 AS ms FROM range(30000) t(i)", "0")}
    with planning_gateway(1, {}, tables=tables, replicated=set()) as gateway:
        for database in gateway.world.plain, gateway.world.sharded:
            database.execute("SET GLOBAL TimeZone = 'UTC'")
        plan = _checked(gateway, f"SELECT {key} AS k, count(*) AS n FROM events GROUP BY {key}")
        assert faster in plan.fragments[0].sql


def _required(gateway: PlanningGateway, sql: str, distinct: int = 0) -> set[str]:
    context = gateway.world.context
    routes = {
        name: replace(route, distinct_values=(distinct,) * len(route.columns))
        for name, route in context.routing.datasets.items()
    }
    routing = type(context.routing)(1, routes, {}, {}, b"key", routes)
    ((_, required, _),) = requirements_of(sql, replace(context, routing=routing))
    return {*map(str, required.dimensions), *required.measures} - {"count(*)"}


@pytest.mark.parametrize(
    ("sql", "dimension"),
    [
        (f"count(*) FROM events WHERE {LAST_DAYS}", "date_trunc('day', s)"),
        (f"count(*) FILTER (WHERE {LAST_DAYS}) AS n FROM events", "date_trunc('day', s)"),
        (f"{LAST_DAYS} AS is_new, count(*) FROM events GROUP BY 1", "date_trunc('day', s)"),
        ("ms // 7200000 AS t, count(*) FROM events GROUP BY 1", "date_trunc('hour', ms)"),
        ("year(epoch_ms(ms)) AS t, count(*) FROM events GROUP BY 1", "date_trunc('day', ms)"),
        (f"count(*) FROM events WHERE s = {START}", "s"),
        ("count(*) FROM events WHERE s IS NULL", "s IS NULL"),
        (f"count(*) FROM events WHERE s IS NULL OR {LAST_DAYS}", "date_trunc('day', s)"),
        ("sum(if(s > 0, 1, 0)) AS n FROM events", "sum(CASE WHEN s > 0 THEN 1 ELSE 0 END)"),
        ("count(*) FROM events WHERE part > 1", "part"),
    ],
)
def test_automatic_rollup_truncates_only_unix_times(
    gateway: PlanningGateway, sql: str, dimension: str
) -> None:
    assert _required(gateway, f"SELECT {sql}") == {dimension}


def test_advisor_knows_the_length_of_time_without_outliers(gateway: PlanningGateway) -> None:
    (route,) = gateway.world.context.routing.datasets.values()
    seconds = 4 * DAY - 2 * 3000
    assert spans_of(route.shards, route.columns) == dict.fromkeys(TICKS, seconds)


def test_few_values_are_not_truncated(gateway: PlanningGateway) -> None:
    assert _required(gateway, f"SELECT count(*) FROM events WHERE {LAST_DAYS}", 24) == {"s"}
    assert _required(gateway, "SELECT count(*) FROM events GROUP BY s // 7200", 24) == {"s // 7200"}


def test_double_is_rounded_when_it_is_cast_to_a_decimal(gateway: PlanningGateway) -> None:
    last = (START + DAY) * 10**6 - 1
    _checked(gateway, f"SELECT count(*) AS n FROM events WHERE us > {last}e0::DECIMAL(38, 6)")


@pytest.mark.parametrize("time", ["narrow", "ms DIV 1000", "us / 1000000", "ns DIV 1000000000"])
@pytest.mark.parametrize("condition", ["{} < '2024-04-19'", "NOT ({} >= '2024-04-19')"])
def test_negative_unix_time_stays_null(gateway: PlanningGateway, time: str, condition: str) -> None:
    """A result column is never replaced with a range, so it serves as the oracle."""
    condition = condition.format(f"FROM_UNIXTIME({time})")
    filtered, counted = (
        gateway.world.relation(gateway.plan(sql, "mysql")).fetchall()
        for sql in (
            f"SELECT count(*) AS n FROM events WHERE {condition}",
            f"SELECT count(CASE WHEN {condition} THEN 1 END) AS n FROM events",
        )
    )
    assert filtered == counted


def test_limit_among_nanoseconds_is_not_after_all_times(gateway: PlanningGateway) -> None:
    time = f"to_timestamp(if(ns > {(START + DAY) * 10**9}, 0, ns) / 1e9)"
    _checked(gateway, f"SELECT count(*) AS n FROM events WHERE {time} > '2024-04-17 12:00'")


def test_conversion_in_the_wrong_unit_still_fails(gateway: PlanningGateway) -> None:
    plan = gateway.plan("SELECT count(*) FROM events WHERE to_timestamp(ns) > '2024-04-19'")
    with pytest.raises(duckdb.ConversionException):
        gateway.world.relation(plan).fetchall()


class _Statements(random.Random):
    def number(self, column: str, ticks: int, operators: Sequence[str] = ("/", "//")) -> str:
        """Return an expression that converts `column` to `ticks` per second."""
        own = TICKS[column]
        if own > 1 and self.random() < 0.3:
            column, own = f"({column} {self.choice(operators)} 1000)", own // 1000
        if own > ticks:
            return f"({column} {self.choice(operators)} {own // ticks})"
        return column if own == ticks else f"({column}::BIGINT * {ticks // own})"

    def time(self, column: str) -> str:
        return self.choice(
            [
                f"to_timestamp({self.number(column, 1)})",
                f"to_timestamp({self.choice(['floor', 'round'])}({self.number(column, 1)}))",
                f"epoch_ms({self.number(column, 1000)}::BIGINT)",
                f"make_timestamp({self.number(column, 10**6, ['//'])})",
                f"(TIMESTAMP 'epoch' + {self.number(column, 1)}::DOUBLE * INTERVAL 1 SECOND)",
                f"(TIMESTAMPTZ 'epoch' + INTERVAL '1 ms' * {self.number(column, 1000)}::DOUBLE)",
            ]
        )

    def key(self, column: str) -> str:
        ticks, time = self.choice([1, 1000]), self.time(column)
        number, other = self.number(column, ticks), self.number(column, ticks)
        length, shift = (ticks * self.choice([1800, 3600, 7200, DAY, DAY]) for _ in range(2))
        return self.choice(
            [
                "part", f"{number} // {length}", f"floor({number} / {length})",
                f"({number} + {shift}) // {length}", f"{number} - {other} % {length}",
                f"{number} % {shift} // {length}", f"date_trunc('hour', {time})", f"{time}::DATE",
                f"({time} AT TIME ZONE 'Europe/Berlin')::DATE", f"floor(epoch({time}) / 7200)",
                f"{time} - to_microseconds(epoch_us({self.time(column)}) % 3600000000)",
            ]
        )  # fmt: skip

    def limit(self, column: str, is_time: bool) -> str:
        second = START + 3600 * self.randrange(96) + self.choice([-1, 0, 0, 1, 60])
        micros = second * 10**6 + self.choice([-1000, -1, 0, 0, 0, 1, 500, 500_000])
        time, ticks = f"make_timestamp({micros}){self.choice(['', '::TIMESTAMPTZ'])}", TICKS[column]
        n = second * ticks + self.choice([-1, 0, 0, 1])
        numbers = [
            n, n, f"'{n}'", f"{n}.5", f"{n}::DOUBLE", f"{n}::FLOAT", f"epoch({time}) * {ticks}",
            f"(epoch({time}) * {ticks})::BIGINT", f"({micros} * 0.000001)::DECIMAL(38,6) * {ticks}",
            self.choice([*ERRORS, "NULL", "1e300"]),
        ]  # fmt: skip
        return time if is_time else str(self.choice(numbers))

    def condition(self, column: str) -> str:
        is_time, unit = self.random() < 0.4, column
        operand = (
            self.time(column) if is_time else self.choice([*[column] * 4, f"{column}::DOUBLE"])
        )
        if operand == column and self.random() < 0.4:
            unit = self.choice(["s", "ms"])
            operand = self.number(column, TICKS[unit])
        if self.random() < 0.2:
            operand = f"CASE WHEN {column} >= {self.choice([0, START + DAY])} THEN {operand} END"
        low, high = (self.limit(unit, is_time) for _ in range(2))
        one, other = (f"{operand} {self.choice(['<', '<=', '>', '>='])} {x}" for x in (low, high))
        between = f"{operand} {self.choice(['', 'NOT'])} BETWEEN {low} AND {high}"
        return self.choice([one, f"{one} AND {other}", f"({one} OR {other})", between, "true"])


@pytest.mark.parametrize(
    ("outliers", "hosts", "grain"),
    [(PLACEHOLDERS, 1, "hour"), (ERRORS, 1, "hour"), (ERRORS, 3, "hour"), (("NULL",), 1, "day")],
)
def test_random_queries_give_duckdbs_results(outliers: list[str], hosts: int, grain: str) -> None:
    draw, served = _Statements(f"{outliers} {hosts} {grain}"), 0
    with _gateway(outliers, hosts, grain) as gateway:
        for _ in range(ROUNDS):
            column = draw.choice([*TICKS])
            key, where = draw.key(column), draw.condition(column)
            sql = f"SELECT {key} AS k, count(*) AS n FROM events WHERE {where} GROUP BY 1"
            served += bool(_checked(gateway, sql).datasets[0].rollup)
    assert served > ROUNDS // 10


def test_deeply_nested_ranges_are_left_to_duckdb(gateway: PlanningGateway) -> None:
    """Inverting them would take exponential time in each run."""
    time = "s"
    for level in range(16):
        time = f"CASE WHEN {time} BETWEEN {level} AND {2 * 10**9 - level} THEN s ELSE s + 1 END"
    sql = f"SELECT count(*) AS n FROM events WHERE to_timestamp({time}) > '2024-04-19'"
    assert gateway.plan(sql).fragments[0].sql.count("CASE") == 16

"""Constants in place of `now()` and its relatives have the values and types that DuckDB gives."""

from __future__ import annotations

import datetime as dt
import random
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from unittest.mock import Mock

import duckdb
import pytest
from cut_site import Site, cut_site
from duckdb_zones import duckdb_zones

from accel_dask.query_planner.pipeline import plan_query
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.constants import evaluator
from accel_dask.sql.frontends.duckdb.parameters import parse_fingerprint
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.rewrites.clock import ClockTemplate, clock_template

EVENTS = """
SELECT i AS k, DATE '2026-01-01' + i::INT AS d, TIMESTAMP '2026-01-01' + to_days(i::INT) AS ts,
    TIMESTAMPTZ '2026-01-01' + to_days(i::INT) AS tz
FROM range(200) r(i)
"""
NOW = dt.datetime.fromisoformat("2026-07-15 23:59:58.123456")
CALLS = {
    "now()": "TIMESTAMPTZ",
    "CURRENT_TIMESTAMP": "TIMESTAMPTZ",
    "transaction_timestamp ( )": "TIMESTAMPTZ",
    "get_current_timestamp()": "TIMESTAMPTZ",
    "current_date": "DATE",
    "current_date()": "DATE",
    "today()": "DATE",
    "localtimestamp": "TIMESTAMP",
    "current_localtimestamp()": "TIMESTAMP",
}
UNITS = ["second", "minute", "hour", "day", "week", "month", "quarter", "year", "decade"]
WRAPPERS = [
    "({x})", "{x} - {n}", "{x} + CAST({n} AS INTEGER)", "{x}-{n}", "{x} - {n} * 2", "{n} + {x}",
    "{x} - INTERVAL {n} {unit}", "{x} + INTERVAL '{n}' {unit}S", "{x} + INTERVAL '-{n} {unit}s'",
    "{x} - INTERVAL '{n} {unit}' * 2", "{x} - INTERVAL '1 month {n} hours'", "{x} - -{n}",
    "{x} - INTERVAL '1.5 days'", "{x} - INTERVAL ({n}) {unit}", "INTERVAL {n} DAY + {x}",
    "{x} - '{n} days'::INTERVAL", "{x}::date", "({x})::TIMESTAMP", "CAST({x} AS DATE)",
    "({x})::timestamp with time zone", "({x})::TIMESTAMP_S", "({x})::timestamp(3)", "date({x})",
    "TRY_CAST({x} AS TIMESTAMP)", "CAST({x} AS TIMESTAMPTZ)", "date_trunc('{unit}', {x})",
    "DATETRUNC('{unit}', {x})", "timezone('Asia/Kathmandu', {x})", "coalesce({x})",
    "({x}) AT TIME ZONE 'America/Vancouver'", "CAST(timezone('Asia/Kathmandu', {x}) AS DATE)",
    "date_trunc('{unit}', {x} AT TIME ZONE 'Australia/Eucla')", "(SELECT {x})",
    "(SELECT {x} AS t)", "timezone('America/Havana', {x})",
]  # fmt: skip


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS, rows=200) as site:
        yield site


def as_of(site: Site, sql: str, now: dt.datetime = NOW) -> str | None:

    template = compiled(site, sql)
    values = DUCKDB.fingerprint(sql).literals
    filled = (one.fill(values, now) for one in template.alternatives() if one.is_reusable)
    return next(filter(None, filled), None)


def compiled(site: Site, sql: str) -> ClockTemplate:
    fingerprint = DUCKDB.fingerprint(sql)
    parsed = parse_fingerprint(sql, fingerprint, site.context.tenant, site.context.quota)
    return clock_template(parsed, fingerprint.literals, duckdb_zones)


def value_of(site: Site, expression: str) -> object:
    return site.oracle.sql(
        f"SELECT x::VARCHAR, typeof(x) FROM (SELECT {expression} AS x)"
    ).fetchall()


def test_calls_have_the_assumed_types(site: Site) -> None:
    for call, kind in CALLS.items():
        sql = f"SELECT typeof({call}) = typeof(NULL::{kind}), {call} = now()::{kind}"
        assert site.oracle.sql(sql).fetchall() == [(True, True)]


def test_other_literals_give_the_constants_of_a_parsed_statement(site: Site) -> None:
    rng, derived = random.Random(2), 0
    start = "SELECT k FROM events WHERE k <> {} AND ts >= "

    def statement(expression: str) -> str:
        numbers = rng.choice([1, 7, 30, 400]), rng.choice([2, 90, "007", 1234567890, 1.5])
        unit = rng.choice(["day", "day", "day", "month"])
        limit = expression.format(n=numbers[rng.random() < 0.3], unit=unit)
        return start.format(rng.choice(numbers)) + limit

    for wrapper in WRAPPERS:
        for inner in "current_date", "(now() - INTERVAL '{n} days')":
            expression = wrapper.replace("{x}", inner)
            first = DUCKDB.fingerprint(start.format(0) + expression.format(n=3, unit="day"))
            parsed = parse_fingerprint(first.text, first, site.context.tenant, site.context.quota)
            known = compiled(site, first.text)
            for other in (DUCKDB.fingerprint(statement(expression)) for _ in range(3)):
                fits = other.key == first.key and all(
                    other.literals[n] == first.literals[n] for n in parsed.fixed
                )
                if fits and (found := known.fill(other.literals, NOW)):
                    derived += 1
                    assert found == as_of(site, other.text), other.text
    assert derived > len(WRAPPERS) * 2


def test_random_expressions_keep_value_and_type(site: Site) -> None:
    rng, replaced = random.Random(1), 0
    for _ in range(500):
        expression = "@"
        for wrapper in rng.choices(WRAPPERS, k=rng.randint(0, 4)):
            expression = wrapper.format(x=expression, n=rng.randint(0, 40), unit=rng.choice(UNITS))
        call = rng.choice(list(CALLS))
        day = rng.choice(["2026-01-31", "2028-02-29", "2026-03-08", "2026-11-01", "2026-12-31"])
        now = dt.datetime.fromisoformat(day) + dt.timedelta(days=rng.choice([0, rng.random()]))
        try:
            constant = f"CAST(TIMESTAMPTZ '{now}' AS {CALLS[call]})"
            expected = value_of(site, expression.replace("@", constant))
        except duckdb.Error:
            continue
        sql = as_of(site, f"FROM events WHERE ts > {expression.replace('@', call)}", now)
        if sql is not None:
            replaced += 1
            assert value_of(site, sql.partition(" > ")[2]) == expected, (expression, call, now)
    assert replaced > 200


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT now(), current_date",
        # The name of a result column would change.
        "SELECT current_date FROM events",
        "SELECT (SELECT max(k) FROM events WHERE d < current_date)",
        "SELECT struct_pack(current_date) AS s FROM events",
        # The word may be a name.
        "SELECT current_date AS x FROM (SELECT d AS current_date FROM events)",
        'SELECT "current_date" AS x FROM events',
        "SELECT e.current_date AS x FROM events e",
        "SELECT {current_date: 1} AS x FROM events",
        "FROM events WHERE k::VARCHAR = 'now()'",
        # Another call would see a different time.
        "SELECT age(ts) AS x FROM events WHERE ts < now()",
        "SELECT current_time AS x FROM events WHERE d < current_date",
        # The key is NULL in the row of the total, and so is an expression around it.
        "SELECT current_date + 1 AS x FROM events GROUP BY CUBE (current_date)",
        "SELECT k, current_date + 1 AS x, current_date AS y FROM events GROUP BY ROLLUP (1, 3)",
        "SELECT today() + 1 AS x, today() AS y FROM events GROUP BY GROUPING SETS ((k, y), ())",
        "SELECT current_date AS x FROM events GROUP BY ROLLUP (DATE '2026-07-15')",
        # Every run would have to be parsed.
        "SELECT now() - ts AS x, count(*) FROM events WHERE ts < now() GROUP BY ROLLUP (1)",
        "SELECT rank() OVER w AS x FROM events WINDOW w AS (ORDER BY now() - ts)",
        # The two keys would become one.
        "SELECT d < today() AS x, d < current_date + 0 AS y FROM events GROUP BY CUBE (1, 2)",
    ],
)
def test_left_unchanged(site: Site, sql: str) -> None:
    assert as_of(site, sql) is None


def test_clock_beside_grouping_sets_is_replaced(site: Site) -> None:
    sql = "SELECT current_date AS x, current_date - d AS age FROM events GROUP BY ROLLUP (2)"
    assert as_of(site, sql) == sql.replace("current_date", "CAST('2026-07-15' AS DATE)")


@pytest.mark.parametrize(
    "condition",
    [
        "d IN (SELECT current_date AS x)",
        "d = ANY (SELECT current_date AS x)",
        "EXISTS (SELECT current_date AS x)",
        "d = (SELECT current_date AS x WHERE false)",
        "d = (SELECT current_date AS x LIMIT 0)",
        "d = (SELECT current_date AS x FROM events LIMIT 1)",
        "d = (SELECT x FROM (SELECT current_date AS x))",
        "d = ((SELECT current_date AS x) INTERSECT (SELECT DATE '2026-01-02'))",
    ],
)
def test_other_subqueries_are_kept(site: Site, condition: str) -> None:
    sql = f"SELECT k FROM events WHERE {condition}"
    assert as_of(site, sql) == sql.replace("current_date", "CAST('2026-07-15' AS DATE)")


@pytest.mark.parametrize(
    "item",
    [
        "current_date - d",
        "CAST(now() - INTERVAL '7 days' AS DATE)",
        "date_trunc('hour', now())",
        "CAST(timezone('Atlantic/Azores', now()) AS DATE)",
        "age(CAST(now() AS DATE), d)",
    ],
)
def test_coarse_values_repeat(site: Site, item: str) -> None:
    sql = f"SELECT {item} AS x, count(*) FROM events GROUP BY {item}"
    first = as_of(site, sql)
    assert first is not None
    assert site.plan(first).not_repeatable == ""
    assert site.differs(first) == ""
    assert as_of(site, sql, NOW + dt.timedelta(seconds=1)) == first
    assert as_of(site, sql, NOW + dt.timedelta(seconds=2)) != first


@pytest.mark.parametrize(
    "condition",
    [
        "d >= current_date - 30",
        "ts >= localtimestamp - INTERVAL 7 DAY",
        "ts > now() - INTERVAL 7 DAY",
        "tz BETWEEN now() - INTERVAL '7 days' AND now()",
        "tz >= (SELECT date_trunc('day', now()) - INTERVAL '6 days')",
        "d >= (now() AT TIME ZONE 'Asia/Tokyo')::DATE - 7",
        "tz >= timezone('Europe/Berlin', timezone('Europe/Berlin', now()) - INTERVAL '7 days')",
    ],
)
def test_constants_prune_without_parsing(site: Site, condition: str) -> None:
    cache, turns = StatementCache(), []

    def turn() -> AbstractContextManager[None]:
        turns.append(1)
        return nullcontext()

    for tick in range(10):
        now = NOW + dt.timedelta(seconds=tick / 7)
        sql = as_of(site, f"SELECT count(*) FROM events WHERE {condition}", now)
        assert sql is not None
        assert not re.search("now|current|local", sql)
        (used,) = plan_query(sql, site.context, cache, turn).datasets
        assert 0 < used.shards < used.total_shards
        assert len(turns) == (0 if tick else 3)
        turns.clear()


@pytest.mark.parametrize(
    "select",
    [
        "SELECT now() - max(tz) AS lag FROM events {}",
        "SELECT now() AS t, k % 2 AS parity, count(*) FROM events {} GROUP BY 2 ORDER BY 2",
        "SELECT k, localtimestamp - ts AS age FROM events {} ORDER BY age",
    ],
)
def test_clock_in_a_result_column_is_a_parameter(site: Site, select: str) -> None:
    cache, turn = StatementCache(), Mock(return_value=nullcontext())
    for tick in range(5):
        now = NOW + dt.timedelta(seconds=tick / 7)
        sql = as_of(site, select.format("WHERE ts > localtimestamp - INTERVAL 7 DAY"), now)
        assert sql is not None
        plan = plan_query(sql, site.context, cache, turn)
        assert 0 < plan.datasets[0].shards < plan.datasets[0].total_shards
        assert now.isoformat(" ") in plan.fragments[-1].sql
        assert site.differs(sql) == ""
        assert turn.call_count == (0 if tick else 3)
        turn.reset_mock()


@pytest.mark.parametrize("column", ["d", "ts", "tz"])
@pytest.mark.parametrize("offset", ["", "Z", "+00", "+14", "-09:30", "+05:45"])
def test_zoned_constants_prune_exactly(site: Site, column: str, offset: str) -> None:
    for day in ("02-19", "02-20"):  # The second shard starts on February 20.
        for time in ("00:00:00", "05:45:00", "14:30:00", "14:29:59.999999"):
            sql = f"SELECT k FROM events WHERE {column} <= TIMESTAMPTZ '2026-{day}T{time}{offset}'"
            assert site.plan(sql).datasets[0].shards <= 2
            assert site.differs(sql) == ""


def test_calls_share_the_evaluation_of_a_common_ancestor(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    counted = Mock(wraps=evaluator)
    monkeypatch.setattr("accel_dask.sql.rewrites.clock.evaluator", counted)
    template = compiled(site, "SELECT k FROM events WHERE " + " OR ".join(["d > today()"] * 30))
    assert len(template.times) == 30
    assert counted.call_count <= 3 * 30


def test_local_date_changes_only_at_local_midnight(site: Site) -> None:
    item = "CAST(timezone('Europe/Berlin', now()) AS DATE)"
    sql = f"SELECT {item} AS x, count(*) FROM events GROUP BY {item}"
    first, midnight = as_of(site, sql), dt.datetime.fromisoformat("2026-07-16 22:00")
    assert first is not None
    assert site.plan(first).not_repeatable == ""
    assert site.differs(first) == ""
    assert as_of(site, sql, midnight - dt.timedelta(microseconds=1)) == first
    assert as_of(site, sql, midnight) != first

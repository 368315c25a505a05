"""A condition on a function of a time selects the same rows as the range that replaces it."""

from __future__ import annotations

import datetime as dt
import random
from collections.abc import Iterator

import pytest
from batches import sample_size
from cut_site import Site, cut_site
from duckdb_zones import duckdb_zones

from accel_dask.sql.frontends.duckdb.parameters import parse_fingerprint
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.rewrites.clock import clock_template, may_have_constants
from flightsql_gateway.pipeline.translation.clock import ordinary_ticks

CHANGES = {
    "America/New_York": ["2026-03-08 07:00", "2026-11-01 06:00"],
    "America/Havana": ["2025-03-09 05:00", "2025-11-02 05:00"],
    "Australia/Lord_Howe": ["2026-04-04 15:00", "2026-10-03 15:30"],
    "Pacific/Apia": ["2011-12-30 10:00"],
    "Asia/Kathmandu": ["2026-01-01 00:00"],
}
"""Some clock changes of each zone, in UTC. Havana's are at midnight, and Samoa skipped a day."""
ALL_CHANGES = sorted(at for own in CHANGES.values() for at in own)
ROWS = 672 * len(ALL_CHANGES)
EVENTS = f"""
SELECT i AS k, ts, timezone('UTC', ts) AS tz, ts::DATE AS d
FROM range({ROWS}) r(i), LATERAL (
    SELECT CASE i WHEN 1 THEN NULL WHEN 2 THEN 'infinity' WHEN 3 THEN '-infinity' ELSE
        {ALL_CHANGES}[i // 672 + 1]::TIMESTAMP
        + to_minutes((i % 672 // 2 - 168) * 15) - to_microseconds(i % 2) END AS ts
)
"""
NOW = dt.datetime.fromisoformat("2026-07-15 12:00")
WRAPPERS = [
    "timezone('{zone}', {x})", "({x} AT TIME ZONE '{zone}')", "({x} AT TIME ZONE 'UTC')",
    "{x}::DATE", "date({x})", "CAST({x} AS TIMESTAMP)", "TRY_CAST({x} AS TIMESTAMPTZ)",
    "date_trunc('day', {x})", "date_trunc('hour', {x})", "date_trunc('week', {x})",
    "datetrunc('month', {x})", "({x})",
]  # fmt: skip
CONDITIONS = [
    *(f"{{x}} {operator} {{a}}" for operator in ("<", "<=", "=", ">=", ">", "<>")),
    *(f"{{a}} {operator} {{x}}" for operator in ("<", "<=", "=", ">=", ">")),
    "{x} BETWEEN {a} AND {b}", "{x} NOT BETWEEN {a} AND {b}", "NOT {x} BETWEEN {a} AND {b}",
    "NOT({x} = {a})", "{x} = {a} OR k < 9", "{a} BETWEEN {x} AND {b}",
]  # fmt: skip
LITERALS = ["TIMESTAMP '{0}'", "TIMESTAMPTZ '{0}+00'", "'{0}'", "DATE '{1}'", "'{1}'", "'{0}-05'"]


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS, rows=ROWS) as site:
        yield site


def rewritten(site: Site, sql: str) -> str:
    """Return `sql` as the planner receives it, after checking that its parts give the same tree."""
    fingerprint, tenant, quota = DUCKDB.fingerprint(sql), site.context.tenant, site.context.quota
    parsed = parse_fingerprint(sql, fingerprint, tenant, quota)
    routes = [site.route] * len(parsed.tables)
    best = clock_template(parsed, fingerprint.literals, duckdb_zones, routes, ordinary_ticks)
    for template in best.alternatives():
        if filled := template.fill(fingerprint.literals, NOW):
            composed = template.composed(parsed, fingerprint.literals, NOW)
            assert parse(composed, tenant, quota).tree == parse(filled, tenant, quota).tree
            return filled
    return sql


@pytest.mark.parametrize("zone", CHANGES)
def test_random_conditions_select_the_same_rows(site: Site, zone: str) -> None:
    rng, replaced = random.Random(zone), 0

    def literal() -> str:
        step = rng.choice([dt.timedelta(minutes=30), dt.timedelta(hours=3)])
        at = dt.datetime.fromisoformat(rng.choice(CHANGES[zone])) + rng.randint(-14, 14) * step
        return rng.choice(LITERALS).format(at, at.date())

    for _ in range(count := sample_size(200)):
        wrappers, x = [*rng.choices(WRAPPERS, k=rng.randint(0, 2)), WRAPPERS[0]], "{x}"
        for wrapper in rng.sample(wrappers, len(wrappers)):
            x = wrapper.format(zone=zone, x=x)
        x = x.format(x=rng.choice(["ts", "tz", "e.tz", "d::TIMESTAMP"]))
        condition = rng.choice(CONDITIONS).format(x=x, a=literal(), b=literal())
        sql = f"SELECT count(*), sum(k) FROM events e WHERE {condition}"
        new = rewritten(site, sql)
        replaced += zone not in new
        found = site.engine.sql(site.physical(new)).fetchall()
        assert found == site.oracle.sql(sql).fetchall(), (sql, new)
    assert replaced > count // 5


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (
            "timezone('America/New_York', ts) >= now() - INTERVAL 1 DAY",
            "(ts >= CAST('2026-07-14 08:00:00' AS TIMESTAMP))",
        ),
        (
            "(tz AT TIME ZONE 'America/New_York')::DATE = '2026-03-08'",
            (
                "(tz >= CAST('2026-03-08 05:00:00+00' AS TIMESTAMPTZ) "
                "AND tz < CAST('2026-03-09 04:00:00+00' AS TIMESTAMPTZ))"
            ),
        ),
        (
            "now() > timezone('Asia/Kathmandu', d::TIMESTAMP)",
            "(d < CAST('2026-07-16' AS DATE))",
        ),
        (
            "tz < TIMESTAMP '2026-11-02' AT TIME ZONE 'America/New_York'",
            "tz < CAST('2026-11-02 05:00:00+00' AS TIMESTAMPTZ)",
        ),
    ],
)
def test_conversion_moves_to_the_constant(site: Site, condition: str, expected: str) -> None:
    assert rewritten(site, f"FROM events WHERE {condition}") == f"FROM events WHERE {expected}"


@pytest.mark.parametrize(
    "sql",
    [
        "FROM events WHERE timezone('America/New_York', tz) >= '2026-11-01 01:30'",
        "FROM events WHERE timezone('America/New_York', ts) >= TIMESTAMPTZ '2026-03-08 07:30:00Z'",
        "FROM events WHERE timezone('America/New_York', tz) >= '1999-01-01'",
        "FROM events WHERE timezone('America/New_York', tz) >= ts",
        "FROM events WHERE timezone('America/New_York', tz) >= $1",
        "FROM events WHERE timezone('No/Where', tz) >= '2026-01-01'",
        "SELECT timezone('Asia/Kathmandu', tz) > '2026-01-01' FROM events",
        (
            "SELECT 1 AS x FROM events GROUP BY timezone('Asia/Kathmandu', tz) "
            "HAVING timezone('Asia/Kathmandu', tz) > '2026-01-01'"
        ),
    ],
)
def test_other_conditions_are_unchanged(site: Site, sql: str) -> None:
    assert rewritten(site, sql) == sql


@pytest.mark.parametrize(
    "condition",
    [
        "timezone('America/New_York', tz) >= '2026-11-01 01:30'",
        "year(tz AT TIME ZONE 'Pacific/Apia') = 2025",
        "tz::DATE > '2026-06-01'",
        "ts::TIMESTAMPTZ > '2026-06-01'",
    ],
)
def test_remaining_conversions_prune_shards(site: Site, condition: str) -> None:
    sql = f"SELECT k FROM events WHERE {condition}"
    (used,) = site.plan(sql).datasets
    assert used.shards < used.total_shards
    assert site.differs(sql) == ""


def test_conversion_in_a_grouping_key_needs_no_rewrite(site: Site) -> None:
    key = "timezone('Asia/Tokyo', tz)::DATE"
    sql = f"SELECT {key} FROM events WHERE k > 1 GROUP BY {key} ORDER BY {key}"
    assert not may_have_constants(parse(sql, site.context.tenant, site.context.quota))

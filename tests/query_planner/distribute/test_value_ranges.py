"""Rewrites that use the shards' ranges of values return the same results as plain DuckDB."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest
from cut_site import Site, cut_site

from accel_dask.executor.engine.zone_offsets import ZoneOffsets
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.routing import RoutingTable
from accel_dask.model.serving.zone_hints import PREFIX
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.rewrites.session_zone import CALENDAR_UNITS, CLOCK_UNITS, FIELDS

ROWS = 48_000
# Two rows share each time, and there are no rows for 200 days in the middle of the last shard.
EVENTS = f"""
SELECT i AS k, i % 5 AS g, nullif(i * 7 % 40_009 - 20_000, 5)::INTEGER AS customer,
    CASE WHEN i % 9973 <> 1 THEN
        to_timestamp(1_640_995_200 + i // 2 * 1800 + (i > 45_000)::INT * 17_280_000) END AS ts,
    ts::TIMESTAMP AS naive
FROM range({ROWS}) r(i)
"""
BERLIN = "ts AT TIME ZONE 'Europe/Berlin'"
ADDITION, BITMAP, PROBE = "make_timestamp(epoch_us(", "bitstring_agg(", "to_microseconds("


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with cut_site(EVENTS, rows=ROWS) as site:
        yield site


def _checked(site: Site, sql: str) -> str:
    """Compare the rows, names and types with the oracle's, and return the executor's SQL."""
    physical = ZoneOffsets(site.engine.cursor).expand(site.physical(sql))
    found = site.engine.sql(physical).to_arrow_table()
    expected = site.oracle.sql(sql).to_arrow_table()
    assert found.schema == expected.schema
    assert found.equals(expected)
    return physical


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT ({BERLIN})::DATE AS d, count(*) AS n FROM events GROUP BY 1 ORDER BY 1",
        (
            f"SELECT hour({BERLIN}) AS h, count(*) AS n FROM events e "
            "GROUP BY hour(timezone('Europe/Berlin', e.TS)) ORDER BY 1"
        ),
        "SELECT\"ts\"AT TIME ZONE'Asia/Kathmandu'AS t FROM events ORDER BY k",
        f"SELECT k FROM events WHERE {BERLIN} < '2022-10-30 02:30' ORDER BY ts DESC, k LIMIT 9",
        (
            f"SELECT {BERLIN} + INTERVAL 1 DAY AS t FROM events "
            "GROUP BY timezone('Europe/Berlin', ts) ORDER BY 1"
        ),
    ],
)
def test_time_zone_conversion_becomes_an_addition(site: Site, sql: str) -> None:
    assert ADDITION in _checked(site, sql)


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT {BERLIN} FROM events ORDER BY k",
        f"SELECT {BERLIN} AS t FROM (SELECT k, naive AS ts FROM events) ORDER BY k",
        (
            "SELECT g, max(naive) AS ts FROM events GROUP BY g "
            f"HAVING typeof({BERLIN}) <> 'TIMESTAMP' ORDER BY g"
        ),
        (
            "SELECT list_transform([naive], lambda ts: timezone('Europe/Berlin', ts)) AS t "
            "FROM events WHERE g = 0 ORDER BY k"
        ),
    ],
)
def test_other_time_zone_conversions_are_unchanged(site: Site, sql: str) -> None:
    assert ADDITION not in _checked(site, sql)


LOCAL_DAY = f"date_trunc('day', {BERLIN})"


@pytest.mark.parametrize(
    ("key", "conversions"),
    [
        ("naive AT TIME ZONE 'Europe/Berlin'", 1),
        ("naive::TIMESTAMPTZ", 1),
        ("(naive::TIMESTAMPTZ AT TIME ZONE 'America/Havana')::DATE", 2),
        ("(naive AT TIME ZONE 'UTC') AT TIME ZONE 'Australia/Lord_Howe'", 2),
        (f"{LOCAL_DAY} AT TIME ZONE 'Europe/Berlin'", 2),
        (f"timezone('Europe/Berlin', timezone('Europe/Berlin', {BERLIN} + INTERVAL 1 DAY))", 3),
        ("timezone('Europe/Berlin', ts + INTERVAL 400 DAY)", 1),
        ("timezone('Europe/Berlin', if(g = 1, 'infinity', naive))", 1),
    ],
)
def test_conversion_of_an_expression_gets_a_hint(site: Site, key: str, conversions: int) -> None:
    qualified = key.replace("naive", "e.naive").replace("ts ", "e.ts ")
    for sql in (
        f"SELECT {key} AS t FROM events ORDER BY k",
        f"SELECT {key} AS t, count(*) AS n FROM events e GROUP BY {qualified} ORDER BY ALL",
        f"SELECT {key} AS t, count(*) FROM events e GROUP BY ROLLUP ({qualified}) ORDER BY ALL",
    ):
        _checked(site, sql)
        assert site.physical(sql).count(PREFIX) == conversions * (1 + ("GROUP" in sql))


def test_conversion_of_a_group_gets_no_hint(site: Site) -> None:
    instant = f"timezone('Europe/Berlin', {LOCAL_DAY})"
    latest = "timezone('Europe/Berlin', max(naive))"
    sql = f"SELECT {instant} AS t, {latest} AS u FROM events GROUP BY {LOCAL_DAY} ORDER BY 1"
    _checked(site, sql)
    assert site.physical(sql).count(PREFIX) == 2


UNITS = sorted(CLOCK_UNITS | CALENDAR_UNITS)
CALENDAR_CALLS = [
    *(f"date_trunc('{unit}', ts)" for unit in [*UNITS, "decade", "century"]),
    *(f"time_bucket(INTERVAL {n} {unit}, ts)" for unit in UNITS for n in (1, 7, 99999)),
    *(f"ts - INTERVAL '{n} {unit}s'" for unit in UNITS for n in (-1, 99999)),
    "date_trunc('week', ts + INTERVAL 1 DAY) + (INTERVAL '-1 day')",
    *(f"date_part('{field}', ts)" for field in sorted(FIELDS - {"dayname", "monthname"})),
    *(f"{field}(ts)" for field in sorted(FIELDS - {"dow", "doy"})),
    *("ts::DATE", "date(ts)", 'TRY_CAST("ts"AS DATETIME)', 'extract(dow FROM"ts")'),
    *("strftime(ts, '%a %c %f %j %U %V')", "datetrunc('WEEK', (ts))::DATE"),
    "time_bucket(INTERVAL '15 minutes', date_trunc('minute', ts))",
]


@pytest.fixture(scope="module")
def centuries() -> Iterator[Site]:
    """Yield a site whose times have microseconds, and lie between the years 1700 and 2240."""
    times = f"(hash(i) % {17 * 10**15})::BIGINT - {85 * 10**14}"
    rows = f"SELECT i AS k, i % 5 AS g, make_timestamptz({times}) AS ts FROM range(24000) r(i)"
    with cut_site(rows, rows=24_000) as site:
        yield site


@pytest.mark.parametrize("call", CALENDAR_CALLS)
def test_calendar_function_in_utc_reads_a_timestamp(centuries: Site, call: str) -> None:
    assert ADDITION in _checked(centuries, f"SELECT {call} AS v FROM events ORDER BY k")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT date_trunc('day', ts) AS ts FROM events GROUP BY date_trunc('day', ts) ORDER BY 1",
        "SELECT extract(year FROM ts) + 1 AS y FROM events e GROUP BY extract(YEAR FROM e.ts)",
        "SELECT year(date_trunc('day', ts)) AS y FROM events GROUP BY date_trunc('day', ts)",
        "SELECT ts::DATE AS d, count(*) FROM events GROUP BY ROLLUP (date(ts), ts)",
        "SELECT DISTINCT month(ts) AS m FROM events ORDER BY month(ts)",
        "SELECT k FROM events WHERE hour(ts) = 3 AND strftime(ts, '%z') = '+00'",
        (
            "SELECT date_trunc('month', ts) AS m FROM events GROUP BY 1 HAVING EXISTS "
            "(SELECT 1 FROM range(9) r(i) WHERE i = month(date_trunc('month', events.ts)))"
        ),
    ],
)
def test_copies_of_a_calendar_function_stay_equal(site: Site, sql: str) -> None:
    assert ADDITION in _checked(site, sql if "ORDER" in sql else f"{sql} ORDER BY ALL")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT year(ts) FROM events GROUP BY year(ts)",
        "SELECT year(naive) AS y, ts::VARCHAR AS s, strftime(ts, '%Z') AS z FROM events",
        "SELECT date_part('timezone', ts) AS z, date_trunc('isoyear', ts) AS c FROM events",
        "SELECT extract(epoch FROM ts) AS e FROM events",
        "SELECT time_bucket(INTERVAL 1 DAY, ts, 'Asia/Tokyo') AS d FROM events",
        "SELECT ts + INTERVAL '1 month -1 day' AS t FROM events",
        "SELECT ts + INTERVAL (g) DAY AS t, naive + INTERVAL 1 DAY AS n FROM events",
        "SELECT ts + '1 day'::INTERVAL AS t FROM events GROUP BY ts + INTERVAL '1 day'",
        f"SELECT ts{' + INTERVAL 1 DAY' * 9} AS t FROM events",
        "SELECT ts.year() AS y FROM events GROUP BY year(ts)",
        "SELECT extract(years FROM ts) AS y FROM events GROUP BY extract(year FROM ts)",
        "SELECT ts AS t, year(t) AS y FROM events GROUP BY ROLLUP (year(ts), ts)",
        "SELECT g, max(naive)::DATE AS ts FROM events GROUP BY g HAVING year(ts) > 0",
        "SELECT k FROM events WHERE date_trunc('day', ts) > '2022-03-01'",
    ],
)
def test_other_calendar_functions_are_unchanged(site: Site, sql: str) -> None:
    assert ADDITION not in _checked(site, f"{sql} ORDER BY ALL")


@pytest.mark.parametrize("limit", ["infinity", "-infinity", "0001-01-01", "9999-12-31 23:59:59"])
def test_calendar_functions_of_extreme_times(limit: str) -> None:
    rows = f"SELECT k, g, if(k = 9, '{limit}', ts) AS ts FROM ({EVENTS})"
    with cut_site(rows, rows=ROWS) as site:
        sql = "SELECT ts::DATE::VARCHAR AS d, year(ts - INTERVAL 1 DAY) AS y FROM events ORDER BY k"
        assert (ADDITION in _checked(site, sql)) is limit.startswith("9999")


@pytest.mark.parametrize("limit", ["1970-01-01", "1969-12-31", "infinity", "9999-12-31"])
def test_durations_are_computed_without_icu_since_1970(limit: str) -> None:
    later = "ts + to_hours(k % 200 - 100) + to_microseconds(k % 7 - 3)"
    rows = f"SELECT k, ts, if(k = 9, '{limit}', {later}) AS done FROM ({EVENTS})"
    with cut_site(rows, rows=ROWS) as site:
        for sql in (
            "SELECT (done - (e.ts))::VARCHAR AS d FROM events e WHERE k <> 9 ORDER BY k",
            "SELECT ts - done AS d FROM events e WHERE k <> 9 GROUP BY e.ts - done ORDER BY 1",
        ):
            assert (ADDITION in _checked(site, sql)) is (limit in {"1970-01-01", "9999-12-31"})


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT done - ts AS ts FROM events GROUP BY done - ts ORDER BY done - ts",
        "SELECT done - ts AS d FROM events UNION SELECT ts - done x FROM events ORDER BY ts - done",
    ],
)
def test_a_duration_still_matches_its_copy_in_order_by(sql: str) -> None:
    with cut_site(f"SELECT k, ts, ts + to_hours(k % 9) AS done FROM ({EVENTS})", rows=ROWS) as site:
        assert not site.differs(sql)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(DISTINCT customer) AS n FROM events",
        "SELECT count(DISTINCT e.customer) / count(*) AS n, max(k) FROM events e WHERE g = 1",
        "SELECT count(DISTINCT customer) AS n FROM events WHERE abs(g + k) = -1",
        "SELECT count(DISTINCT k) FILTER (g = 1) a, count(DISTINCT k)FILTER(g = 9)b FROM events",
        f"SELECT count(DISTINCT customer) FILTER (hour({BERLIN}) = 9) AS n FROM events",
        "SELECT count(DISTINCT CASE WHEN year(ts) = 2022 THEN customer END) AS n FROM events",
        "SELECT count(DISTINCT(if(g < 2, NULL::BIGINT, k))) FILTER (g < 4) AS n FROM events",
        "SELECT count(DISTINCT k) AS n FROM range(-3, 9) r(i) LEFT JOIN events ON k % 9000 = i",
    ],
)
def test_distinct_integers_are_counted_with_a_bitmap(site: Site, sql: str) -> None:
    assert BITMAP in _checked(site, sql)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(DISTINCT customer) FROM events",
        "SELECT count(DISTINCT g) AS n, count(DISTINCT ts) AS m FROM events",
        "SELECT count(DISTINCT customer) AS n FROM events GROUP BY g ORDER BY g",
        "SELECT count(DISTINCT customer) FILTER (g = 1) OVER () AS n FROM events WHERE k < 9",
        "SELECT count(DISTINCT CASE WHEN g = 1 THEN customer ELSE 99999 END) AS n FROM events",
        "SELECT count(DISTINCT if(g = 1, customer, k::INT)) AS n FROM events",
        "SELECT count(DISTINCT if(g = 1, k, NULL::FLOAT)) AS n FROM events",
        "SELECT count(DISTINCT customer) OVER () AS n FROM events WHERE k % 999 = 0",
        "SELECT count(DISTINCT k) AS n FROM (SELECT k * 2 AS k FROM events)",
        "SELECT count(DISTINCT k) AS n FROM (SELECT k FROM events UNION ALL SELECT -1)",
    ],
)
def test_other_distinct_counts_are_unchanged(site: Site, sql: str) -> None:
    assert BITMAP not in _checked(site, sql)


def test_distinct_count_of_few_values_keeps_its_filter(site: Site) -> None:
    sql = "SELECT count(DISTINCT if(k > 2, g, NULL)) FILTER (k < 6) AS n FROM events"
    assert BITMAP not in _checked(site, sql)


def test_truncation_in_between_is_computed_without_icu(site: Site) -> None:
    sql = "SELECT k FROM events WHERE date_trunc('day', ts) BETWEEN '2022-03-01' AND '2023-03-01'"
    assert ADDITION in _checked(site, f"{sql} ORDER BY k")


def test_bounds_of_cold_datasets_are_not_trusted(site: Site) -> None:
    context = _with_route(site, cold=ColdPolicy.ALLOW)
    sql = "SELECT count(DISTINCT customer) AS n, max(hour(ts)) AS h FROM events"
    physical = plan_query(sql, context).fragments[0].sql
    assert BITMAP not in physical
    assert ADDITION not in physical


@pytest.mark.parametrize("order", ["ts DESC", "ts DESC NULLS FIRST", "naive DESC"])
@pytest.mark.parametrize(
    "condition",
    [
        "true",
        "g = 1",
        "ts < '2022-06-01' AND naive <= DATE '2022-06-01'",
        "'2022-03-01' < e.ts AND naive BETWEEN '2022-01-01' AND '2023-02-01'",
        "ts < '2023-10-01' AND naive < '2023-10-01'",  # in the gap
        "ts < '2022-05-06 01:00' AND naive < '2022-05-06 01:00'",  # just after a shard's start
        "ts < 'infinity' AND k % 5000 = 0",
        "ts < '2022-06-01' OR naive IS NULL",
        "ts < NULL",
    ],
)
def test_latest_rows_are_bounded_by_a_probe(site: Site, order: str, condition: str) -> None:
    sql = f"SELECT k, g FROM events e WHERE {condition} ORDER BY {order}, k LIMIT 20 OFFSET 1"
    assert PROBE in _checked(site, sql)


def test_probe_reads_only_the_newest_shard(site: Site) -> None:
    physical = site.physical(
        "SELECT k FROM events WHERE ts > '2020-01-01' ORDER BY ts DESC LIMIT 7"
    )
    assert [physical.count(shard.shard_id) for shard in site.route.shards] == [1, 1, 1, 2]
    probe = physical[physical.index("(SELECT CASE WHEN") : physical.rindex(" ORDER BY")]
    [(bound,)] = site.engine.sql(f"SELECT epoch({probe})").fetchall()
    [(kept,)] = site.oracle.sql(
        f"SELECT count(*) FROM events WHERE epoch(ts) >= {bound}"
    ).fetchall()
    assert 7 <= kept < ROWS // 8


@pytest.mark.parametrize(
    "form",
    [
        f"SELECT max({BERLIN}) AS t, count(DISTINCT k) AS n FROM events WHERE ts < '{{}}'",
        "SELECT k FROM events WHERE ts < '{}' ORDER BY ts DESC LIMIT 5",
    ],
)
def test_cached_plans_use_the_ranges_of_their_own_shards(site: Site, form: str) -> None:
    cache = StatementCache()
    for context in (_with_route(site, shards=site.route.shards[:3]), site.context):
        for day in ("2022-02-01", "2022-02-02", "2022-12-01", "2024-01-01", "2024-01-02"):
            sql = form.format(day)
            assert plan_query(sql, context, cache).fragments == plan_query(sql, context).fragments


def _with_route(site: Site, **changes: object) -> PlanContext:
    route = replace(site.route, **changes)  # type: ignore[arg-type]
    routing = RoutingTable(1, {route.dataset_id: route}, {}, {}, b"")
    return replace(site.context, routing=routing)

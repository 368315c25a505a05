"""One compilation serves all times of a statement, also outside its WHERE clause."""

# ruff: noqa: E501 - one statement per line
from __future__ import annotations

import datetime as dt
import io
import random
from collections.abc import Iterator
from dataclasses import replace
from itertools import product

import duckdb
import pyarrow as pa
import pytest
from planner_spread_world import ACME
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.errors import QueryError, ScanLimit
from accel_dask.model.access.roles import Grant, Role, TenantAccess
from accel_dask.model.principal import Principal
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.frontends.duckdb import statement
from accel_dask.sql.frontends.postgres import translator

ROLLUPS = {"requests": ["hourly: date_trunc('hour', started), service; count(*), sum(bytes)"]}
ROLE = Role(tenant=ACME, name="viewer", grants=(Grant(table="requests", where="service = 1"),))
VIEWER = Principal(user="ann", tenant=ACME, roles=(ROLE.name,))
A, B, C = (f"TIMESTAMP '{{{name}}}'" for name in "abc")
HOURS = f"generate_series({A}, {B}, INTERVAL '1 hour') g(h)"
IN_HOUR = "started >= h AND started < h + INTERVAL '1 hour'"
PERIOD = f"CASE WHEN started >= {B} THEN 'current' ELSE 'previous' END"
SINCE = "FROM requests WHERE started >= '{a}'"
TILES = [
    f"SELECT h, sum(bytes) AS n FROM {HOURS} LEFT JOIN requests ON {IN_HOUR} GROUP BY 1",
    f"SELECT h, count(service) AS n FROM generate_series({A}, {B}, '1 hour') g(h) LEFT JOIN requests ON date_trunc('hour', started) = h GROUP BY 1",
    f"SELECT h, count(*) AS n FROM (SELECT {A} + i * INTERVAL '2 hours' AS h FROM generate_series(0, 5) s(i)) g JOIN requests ON {IN_HOUR} GROUP BY 1",
    f"SELECT h, count(*) AS n FROM (VALUES ({A}), ({B}), ({C})) g(h) JOIN requests ON {IN_HOUR} GROUP BY 1",
    f"WITH p AS (SELECT {A} AS a, {B} AS b) SELECT service, count(*) AS n FROM requests, p WHERE started >= a AND started < b GROUP BY 1",
    f"SELECT {PERIOD} AS period, count(*) AS n {SINCE} GROUP BY 1",
    f"SELECT {PERIOD} AS period, count(*) AS n {SINCE} GROUP BY {PERIOD} HAVING {PERIOD} <> 'x' ORDER BY {PERIOD}",
    f"SELECT p, count(*) AS n FROM (SELECT {PERIOD} AS p {SINCE}) s GROUP BY 1",
    f"SELECT count(*) FILTER (WHERE started >= '{{b}}') AS n, sum(CASE WHEN started < '{{c}}' THEN bytes END) AS b {SINCE}",
    f"SELECT started::DATE - {B}::DATE AS age, count(*) AS n {SINCE} GROUP BY 1",
    f"SELECT {A} AS t, count(*) AS n {SINCE} UNION ALL SELECT {B} AS t, count(*) AS n {SINCE}",
    f"SELECT time_bucket(INTERVAL '2 hours', started, {B}) AS t, count(*) AS n {SINCE} GROUP BY 1",
    f"SELECT h, count(*) AS n FROM (VALUES ({A}, INTERVAL '1 hour'), ({B}, INTERVAL '1 month')) g(h, w) JOIN requests ON started >= h AND started < w + h GROUP BY 1",
]
GENERATED_PERIODS = [
    *TILES[:2],
    *TILES[3:5],
    f"WITH p AS (SELECT {A} AS a, {B} AS b) SELECT count(*) AS n FROM requests WHERE started >= (SELECT a FROM p) AND started < (SELECT b FROM p)",
]
DEPENDING_ON_VALUES = [
    f"SELECT {PERIOD}, count(*) {SINCE} GROUP BY {PERIOD}",
    f"SELECT started > {B} AS x, count(*) AS n {SINCE} GROUP BY started > {C}",
    f"SELECT started > {B} AS x, started > {C} AS y, count(*) AS n {SINCE} GROUP BY ROLLUP (started > {B}, started > {C})",
    f"SELECT started > {B} AS x, rank() OVER w AS r {SINCE} GROUP BY started > {B} WINDOW w AS (ORDER BY started > {B})",
    f"SELECT (epoch_us(started) - epoch_us({B})) // 7200000000 AS x, count(*) AS n {SINCE} GROUP BY 1",
    f"SELECT CASE WHEN isinf({B}) THEN minute(started) END AS x, count(*) AS n {SINCE} GROUP BY 1",
]
TIMES = [
    "2024-04-18", "2024-04-18 00:00:00", "2024-04-19 07:00:00", "2024-04-19 07:20:00",
    "2024-04-20 01:00:00", "2024-04-16 23:00:00.5", "infinity", "2024-02-30",
]  # fmt: skip
WEIGHTS = [4, 4, 6, 4, 6, 2, 1, 1]


@pytest.fixture(scope="module", params=[1, 2], ids=["one host", "two hosts"])
def gateway(request: pytest.FixtureRequest) -> Iterator[PlanningGateway]:
    with planning_gateway(request.param, ROLLUPS, TenantAccess.of([ROLE], [])) as found:
        yield found


def statements(template: str) -> Iterator[str]:
    rng = random.Random(template)
    for _ in range(16):
        yield template.format(**dict(zip("abc", rng.choices(TIMES, WEIGHTS, k=3), strict=True)))


def at(template: str, hour: int, minute: int = 0) -> str:
    a, b, c = (f"2024-04-19 {hour + later:02}:{minute:02}:00" for later in (0, 5, 9))
    return template.format(a=a, b=b, c=c)


def in_dialect(sql: str, dialect: str) -> str:
    return sql.replace("time_bucket", "date_bin") if dialect == "postgres" else sql


@pytest.mark.parametrize("template", TILES + DEPENDING_ON_VALUES)
def test_other_times_give_duckdbs_result(gateway: PlanningGateway, template: str) -> None:
    world = gateway.world
    for sql in (*statements(template), at(template.replace("{c}", "{b}"), 1)):
        try:
            expected = world.expected(sql)
        except duckdb.BinderException:
            with pytest.raises((duckdb.Error, QueryError)):
                world.run(gateway.plan(sql))
        except duckdb.Error:  # Whether an invalid time is evaluated depends on the rows.
            gateway.plan(sql)
        else:
            found = world.run(gateway.plan(sql))
            assert (found.names, found.types) == (expected.names, expected.types), sql
            assert sorted(found.rows) == sorted(expected.rows), sql


@pytest.mark.parametrize("template", TILES + DEPENDING_ON_VALUES[:4])
def test_postgres_translation_does_not_depend_on_earlier_times(
    gateway: PlanningGateway, template: str
) -> None:
    def translated(sql: str) -> str:
        try:
            return gateway.plan(sql, "postgres").sql
        except QueryError as error:
            return str(error)

    for spaces, sql in enumerate(statements(in_dialect(template, "postgres")), 2):
        assert translated(sql) == translated(sql.replace(" ", " " * spaces, 1)), sql


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize("template", TILES)
def test_new_period_is_not_compiled(
    gateway: PlanningGateway, template: str, dialect: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    template = in_dialect(template, dialect) + " LIMIT 999"
    for hour in (1, 2):
        gateway.plan(at(template, hour), dialect)
    monkeypatch.setattr(statement, "parse_fingerprint", None)
    monkeypatch.setattr(translator, "translate", None)
    (used,) = gateway.plan(at(template, 3), dialect).datasets
    assert used.rollup == "hourly"
    assert used.shards <= 2


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize("template", [TILES[1], *TILES[4:8]])
def test_clock_prunes_wherever_it_is_read(
    gateway: PlanningGateway, template: str, dialect: str
) -> None:
    start = "now() - INTERVAL '1 day'"
    sql = template.replace(A, start).replace("'{a}'", start).replace(B, "now() - INTERVAL '1 hour'")
    (used,) = gateway.plan(sql, dialect).datasets
    assert (used.shards, used.rollup) == (2, "hourly")


@pytest.mark.parametrize("dialect", ["duckdb", "postgres"])
@pytest.mark.parametrize("template", GENERATED_PERIODS)
def test_generated_period_reads_a_rollup_under_a_row_policy(
    gateway: PlanningGateway, template: str, dialect: str
) -> None:
    plan = gateway.plan(sql := at(template, 1), dialect, VIEWER)
    assert (plan.datasets[0].shards, plan.datasets[0].rollup) == (1, "hourly")
    if dialect == "duckdb":
        visible = sql.replace("requests", "(FROM requests WHERE service = 1) r")
        assert sorted(gateway.world.run(plan).rows) == sorted(gateway.world.expected(visible).rows)
        assert "OFFSET 0" in gateway.plan(sql.replace("04-19", "04-31"), dialect, VIEWER).sql


@pytest.mark.parametrize("template", GENERATED_PERIODS)
def test_generated_period_with_bound_times_is_pruned(
    gateway: PlanningGateway, template: str
) -> None:
    sql = template.replace(A, "$1").replace(B, "$2::TIMESTAMP").replace(C, "$1")
    values = [dt.datetime.fromisoformat("2024-04-19 01:00"), "2024-04-19 06:00"]
    row = pa.record_batch([[value] for value in values], names=["a", "b"])
    with pa.ipc.new_stream(stream := io.BytesIO(), row.schema) as writer:
        writer.write(row)
    plan = gateway.plan(sql, parameters=stream.getvalue(), parameter_count=2)
    assert (plan.datasets[0].shards, plan.datasets[0].rollup) == (1, "hourly")
    found, expected = gateway.world.run(plan), gateway.world.expected(sql, values)
    assert (found.types, sorted(found.rows)) == (expected.types, sorted(expected.rows))


@pytest.mark.parametrize("minutes", [(0, 20), (20, 0)])
def test_assumption_that_a_later_run_adds_applies_to_that_run(
    gateway: PlanningGateway, minutes: tuple[int, int]
) -> None:
    context, cache = gateway.world.context, StatementCache()
    plan_query(at(TILES[0], 1, minutes[0]), replace(context, use_rollups=False), cache)
    plans = [plan_query(at(TILES[0], 2, minute), context, cache) for minute in minutes[::-1] * 2]
    assert [bool(one.datasets[0].rollup) for one in plans] == [*map(bool, minutes)] * 2
    assert len({id(one.statement) for one in plans}) == 2


def test_length_of_a_series_is_checked_in_every_run(gateway: PlanningGateway) -> None:
    sql = "SELECT count(*) AS n FROM range(DATE '2024-01-01', DATE '{}', INTERVAL 1 SECOND)"
    gateway.plan(sql.format("2024-01-02"))
    with pytest.raises(ScanLimit):
        gateway.plan(sql.format("9024-01-02"))


DAYS = "generate_series(TIMESTAMPTZ '{a}', TIMESTAMPTZ '{b}', INTERVAL '1 day') g(d)"
LOCAL_PERIODS = [
    f"{DAYS} LEFT JOIN t ON at_zone::DATE = d::DATE",
    f"{DAYS} LEFT JOIN t ON day = d::DATE",
    f"{DAYS} LEFT JOIN t ON date_trunc('day', at_zone) = d",
    f"{DAYS} LEFT JOIN t ON at_zone >= d AND at_zone < d + INTERVAL '1 day'",
    "generate_series(TIMESTAMPTZ '{b}', TIMESTAMPTZ '{a}', INTERVAL '-1 day') g(d) JOIN t ON at_zone = d",
    f"generate_series({A}, {B}, INTERVAL '1 day') g(d) LEFT JOIN t ON at_zone::DATE = d::DATE",
    "(SELECT DATE '{a}' AS d, DATE '{b}' AS e) p, t WHERE at_zone >= d AND at_zone < e",
    "(VALUES (DATE '{a}', DATE '{b}')) p(d, e), t WHERE at_zone BETWEEN d AND e",
]


@pytest.mark.parametrize("zone", ["America/New_York", "Pacific/Kiritimati", "Pacific/Pago_Pago"])
def test_generated_period_prunes_in_a_session_time_zone(zone: str) -> None:
    rows = """SELECT TIMESTAMPTZ '2024-02-25 00:00:00+00' + to_minutes(30 * i) AS at_zone,
        at_zone::DATE AS day FROM range(48 * 24) t(i)"""
    tables = {"t": (rows, "dayofyear(day)")}
    with planning_gateway(1, {}, tables=tables) as own, own.world.plain.cursor() as local:
        local.execute(f"SET TimeZone = '{zone}'")
        for source in LOCAL_PERIODS:
            for a, b in ("2024-03-09", "2024-03-11"), ("2024-02-29", "2024-03-01"):
                sql = f"SELECT d::DATE AS d, count(day) AS n FROM {source} GROUP BY 1 ORDER BY 1"
                plan = own.plan(sql := sql.format(a=a, b=b), f"postgres:{zone}")
                assert own.world.relation(plan).fetchall() == local.sql(sql).fetchall(), sql
                assert plan.datasets[0].shards <= 8, sql


@pytest.mark.parametrize("unit", ["hour", "day", "week", "month", "quarter", "decade", "days"])
def test_join_on_a_converted_time_keeps_its_rows(unit: str) -> None:
    rows = "SELECT TIMESTAMPTZ '2019-12-20 00:00:00+00' + to_hours(i) AS ts FROM range(3000) t(i)"
    starts = ["2019-12-30", "2020-01-01", "2020-02-01"]
    with planning_gateway(1, {}, tables={"t": (rows, "month(ts)")}) as own:
        for zone, start in product(("Pacific/Kiritimati", "Pacific/Pago_Pago"), starts):
            local = f"date_trunc('{unit}', timezone('{zone}', ts))"
            for time, sign in product((local, f"timezone('{zone}', {local})::DATE"), ("=", "<=")):
                days = f"(VALUES (TIMESTAMP '{start}')) v(d)"
                sql = f"SELECT count(*) AS n FROM t, {days} WHERE {time} {sign} d"
                assert own.world.run(own.plan(sql)) == own.world.expected(sql), sql


def test_local_series_from_the_clock_prunes(gateway: PlanningGateway) -> None:
    days = "generate_series(date_trunc('day', now()) - INTERVAL '70 days', now() - INTERVAL '60 days', '1 day')"
    sql = f"SELECT d, count(id) FROM {days} d LEFT JOIN sales ON sold = d::DATE GROUP BY 1"
    assert gateway.plan(sql, "postgres:Europe/Berlin").datasets[0].shards == 1


@pytest.mark.parametrize(
    "limited",
    [
        "least(greatest(started, {0}), {1})",
        "least(greatest(started, {1}), {0})",
        "least(greatest(started, {0}), {1} + NULL::INTERVAL)",
        "least(greatest(started, {0}::DATE), {1}::DATE) + INTERVAL 1 HOUR",
        "least(greatest(started, CASE WHEN status = 500 THEN {0} END), {1})",
        "timezone('Asia/Tokyo', least(greatest(started, {0}), TIMESTAMP '9999-12-31 12:00'))",
    ],
)
def test_join_with_a_limited_time_keeps_its_rows(gateway: PlanningGateway, limited: str) -> None:
    time = limited.format("TIMESTAMP '2024-04-18 10:00'", "TIMESTAMP '2024-04-19 10:00'")
    times = f"SELECT DISTINCT {time} AS t FROM requests, (SELECT 1 AS one)"
    sql = f"SELECT count(*) AS n FROM ({times}) JOIN requests ON started = t"
    assert gateway.world.run(gateway.plan(sql)) == gateway.world.expected(sql)


def test_limited_interval_can_exceed_its_limits_in_a_short_month() -> None:
    rows = "SELECT TIMESTAMP '2023-02-25' + to_days(i) AS ts, 30 AS n FROM range(10) t(i)"
    later = "least(greatest(to_days(n), INTERVAL 1 DAY), INTERVAL 1 MONTH)"
    times = f"SELECT DISTINCT TIMESTAMP '2023-02-01' + {later} AS e FROM t, (SELECT 1 AS one)"
    with planning_gateway(1, {}, tables={"t": (rows, "month(ts)")}) as own:
        plan = own.plan(f"SELECT day(ts) AS d FROM t, ({times}) WHERE ts = e")
        assert own.world.relation(plan).fetchall() == [(3,)]


def test_months_added_to_the_last_days_of_a_month_keep_their_rows() -> None:
    rows = "SELECT TIMESTAMP '2024-04-29' + to_hours(i) AS started FROM range(72) t(i)"
    sql = f"SELECT count(*) AS n FROM {HOURS} JOIN t ON started = h + INTERVAL 1 MONTH"
    sql = sql.format(a="2024-03-30 12:00:00", b="2024-03-31 13:00:00")
    with planning_gateway(1, {}, tables={"t": (rows, "day(started)")}) as own:
        assert own.world.run(plan := own.plan(sql)) == own.world.expected(sql)
        assert plan.datasets[0].shards == 1


@pytest.mark.parametrize("time", ["'2024-03-01'", "DATE '2024-03-01'"])
def test_declared_measure_with_a_time_is_read_only_for_that_time(time: str) -> None:
    measure = f"sum(price) FILTER (WHERE sold >= {time})"
    with planning_gateway(1, {"sales": [f"since: region; {measure}"]}) as own:
        for day, rollup in (("03-02", ""), ("03-01", "since"), ("03-03", "")):
            sql = f"SELECT {measure} AS n FROM sales".replace("03-01", day)
            assert own.plan(sql).datasets[0].rollup == rollup


def test_stored_constants_do_not_affect_other_values() -> None:
    measure = "sum(price) FILTER (WHERE note = '{}')"
    stored = f"r: region; {measure.format('note 1')}, count(*) FILTER (WHERE sold > '2024-03-01')"
    with planning_gateway(1, {"sales": [stored]}) as own:
        values = "2024-01-01", "2024-01-02", "note 1"
        first, second, third = (
            own.plan(f"SELECT {measure.format(x)} AS n FROM sales") for x in values
        )
        assert first.statement is second.statement
        assert third.datasets[0].rollup == "r"


def test_age_in_an_aggregate_reads_a_rollup() -> None:
    with planning_gateway(1, {"sales": ["daily: sold; count(*), sum(price)"]}) as own:
        for day in ("2024-04-01", "2024-03-07"):
            sql = f"SELECT avg(DATE '{day}' - sold) AS a, sum(price * (sold > '{day}')::INT) AS b FROM sales"
            assert own.world.run(plan := own.plan(sql)) == own.world.expected(sql)
            assert plan.datasets[0].rollup == "daily"


@pytest.mark.parametrize(
    "times",
    [
        ("now() - INTERVAL 70 YEAR", "now() - INTERVAL 840 MONTH"),
        ("current_date - INTERVAL 70 YEAR", "current_date - INTERVAL 840 MONTH"),
        [f"(TIMESTAMP '2024-03-01' AT TIME ZONE 'Europe/{city}')" for city in ("Paris", "Berlin")],
    ],
)
def test_keys_of_grouping_sets_stay_apart_if_their_times_are_equal(
    gateway: PlanningGateway, times: tuple[str, str]
) -> None:
    sql = "SELECT sold >= {} AS a, sold >= {} AS b, count(*) AS n FROM sales GROUP BY GROUPING SETS (1, 2) ORDER BY ALL".format(
        *times
    )
    assert gateway.world.run(gateway.plan(sql)) == gateway.world.expected(sql)


def test_range_of_an_exponentially_large_expression_is_not_computed(
    gateway: PlanningGateway,
) -> None:
    doubled = "".join(f", c{n + 1} AS (SELECT i + i - i AS i FROM c{n})" for n in range(25))
    sql = (
        f"WITH c0 AS (SELECT DATE '2024-01-02' - DATE '2024-01-01' AS i FROM range(1)){doubled} "
        "SELECT count(*) AS n FROM c25, requests WHERE started >= TIMESTAMP '2024-04-19' + i * INTERVAL 1 HOUR"
    )
    assert gateway.plan(sql).datasets[0].shards == 4


def test_enum_labels_that_look_like_dates_are_compared_as_in_a_new_statement() -> None:
    rows = "SELECT i, ['2024-03-01', '2024-01-01'][i % 2 + 1] AS e FROM range(5) t(i)"
    source = "(SELECT e::ENUM('2024-03-01', '2024-01-01') AS e FROM t) s"
    with planning_gateway(1, {}, tables={"t": (rows, "0")}) as own:
        for day in ("2024-02-01", "2024-03-01", "2024-01-01", "2024-02-02"):
            sql = f"SELECT count(*) FILTER (WHERE e > '{day}') AS n FROM {source}"
            assert (
                own.plan(sql).fragments[0].sql
                == plan_query(sql, own.world.context).fragments[0].sql
            )


def test_list_of_dates_is_not_translated_as_one_time(gateway: PlanningGateway) -> None:
    sql = "SELECT count(*) FILTER (WHERE sold::text IN ({})) AS n FROM sales"
    for items in ("'2024-03-01'", "'2024-03-02'", "'2024-03-03'", "'2024-03-01', '2024-03-02'"):
        plan = gateway.plan(sql.format(items), "postgres")
        assert gateway.world.run(plan).rows == gateway.world.expected(sql.format(items)).rows

"""Optional filters, sorted subqueries and computed times cost no rollup, and change no result."""

# ruff: noqa: E501 - one statement per line
from __future__ import annotations

import random
import re
from collections.abc import Iterator
from functools import reduce

import duckdb
import pytest
from planning_gateway import PlanningGateway, planning_gateway

from accel_dask.errors import InvalidQuery

COUNTS = "SELECT service, count(*) AS n FROM {} GROUP BY 1 ORDER BY 1"
SINCE = "started >= '2024-04-19'"
RECENT = "count(CASE WHEN started > TIMESTAMP '2024-04-19' THEN 1 END)"
ALL = "duckdb postgres mysql"


@pytest.fixture(scope="module")
def gateway() -> Iterator[PlanningGateway]:
    rollups = {"requests": ["hourly: date_trunc('hour', started), service; count(*)"]}
    with planning_gateway(1, rollups) as gateway:
        yield gateway


def check(gateway: PlanningGateway, sql: str, dialect: str = "duckdb") -> tuple[str, int]:
    """Compare the result with DuckDB's, and return the rollup and the number of shards."""
    plan = gateway.plan(sql, dialect)
    found, expected = gateway.world.run(plan), gateway.world.expected(sql)
    assert found == expected if dialect == "duckdb" else found.rows == expected.rows, (dialect, sql)
    return next(((used.rollup, used.shards) for used in plan.datasets), ("", 0))


@pytest.mark.parametrize(
    ("dialects", "source"),
    [
        (ALL, f"requests WHERE '2024-04-19' IS NULL OR {SINCE}"),
        (ALL, f"requests WHERE (CAST('2024-04-19' AS DATE) IS NULL OR {SINCE}) AND (NULL IS NULL OR status = NULL)"),
        (ALL, f"requests WHERE {SINCE} AND (status = -1 OR -1 = -1 OR visitor = 3)"),
        ("duckdb postgres", f"requests WHERE {SINCE} AND ('All' = 'All' OR status = 1)"),
        ("duckdb postgres", f"requests WHERE {SINCE} AND ('All' IN ('a', 'All') OR status IN (1))"),
        (ALL, f"requests WHERE {SINCE} AND (CAST(NULL AS DATE) IS NULL OR status = 1)"),
        (ALL, f"requests WHERE CASE WHEN '2024-04-19' IS NULL THEN status = 1 ELSE {SINCE} END"),
        (ALL, f"requests WHERE {SINCE} AND CASE WHEN 1 = 1 THEN 1 = 1 ELSE status = 1 END"),
        (ALL, f"requests WHERE {SINCE} AND (-1 IN (2, -1) OR status IN (2, -1))"),
        (ALL, f"requests WHERE (1 = 2 AND status = 1) OR (1 = 1 AND {SINCE})"),
        (ALL, f"requests WHERE {SINCE} AND NOT (1 = 2 AND status = 1)"),
        (ALL, f"requests WHERE {SINCE} AND (NULL = 0 OR NULL IS NULL OR status = 1)"),
        (ALL, f"requests WHERE {SINCE} AND CASE WHEN 1 = 1 THEN 1 = 1 WHEN status = 1 THEN 2 = 2 END"),
        ("duckdb postgres", f"requests WHERE {SINCE} AND (false = false OR status = 1)"),
        ("duckdb postgres", f"requests WHERE {SINCE} AND (NULL::boolean IS NULL OR status = 1)"),
        ("duckdb postgres", "requests WHERE started::date >= coalesce('2024-04-19', started::date)"),
        ("duckdb postgres", "requests WHERE started >= coalesce('2024-04-19'::date, '-infinity')"),
        ("duckdb postgres", "requests WHERE started BETWEEN coalesce('2024-04-19', started) AND DATE '2030-01-01'"),
        ("duckdb postgres", f"requests WHERE ({SINCE}) = true"),
        ("duckdb postgres", "requests WHERE (started < '2024-04-19') = false"),
        (ALL, "requests WHERE started >= coalesce(DATE '2024-04-19', started)"),
        ("duckdb postgres", f"requests WHERE {SINCE} AND started <= coalesce(NULL, started)"),
        ("duckdb postgres", "requests WHERE started >= coalesce(nullif('', '')::date, '2024-04-19')"),
        ("duckdb postgres", "requests WHERE started BETWEEN coalesce('2024-04-19', started) AND coalesce(NULL::date, started)"),
        ("duckdb postgres", "requests WHERE started >= ('2024-04-19' || ' 01:00:00')::timestamp"),
        ("duckdb postgres", "requests WHERE started >= (extract(year FROM DATE '2024-12-31') || '-04-19')::date"),
        ("duckdb postgres", "requests WHERE started >= DATE '2024-04-19' + TIME '01:00'"),
        (ALL, f"(SELECT * FROM requests WHERE 1 = 1 OR status = 1) t WHERE {SINCE}"),
        (ALL, "(SELECT service, started + INTERVAL '2' HOUR AS t FROM requests) t WHERE t >= '2024-04-19 02:30' AND (NULL = 1 OR service > 0)"),
        (ALL, f"(SELECT * FROM (SELECT * FROM (SELECT * FROM requests) a WHERE {SINCE}) b) c"),
        (ALL, f"(WITH a AS (SELECT * FROM requests) SELECT * FROM a) t WHERE {SINCE}"),
        ("duckdb postgres", f"(SELECT *, 'x' AS label FROM requests) t WHERE {SINCE} AND label = 'x'"),
        (ALL, f"(SELECT * FROM requests ORDER BY started DESC, visitor) t WHERE {SINCE}"),
        (ALL, f"(SELECT * FROM (SELECT service, started FROM requests WHERE {SINCE} ORDER BY 2) a) b"),
        (ALL, "(SELECT service, started + INTERVAL '2' HOUR AS started FROM requests) t WHERE started >= '2024-04-19 02:30'"),
        ("duckdb postgres", "(SELECT *, extract(epoch FROM started) AS t FROM requests) t WHERE t > 1713500000"),
        ("duckdb postgres", "(SELECT service, started AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/Berlin' AS t FROM requests ORDER BY 2) t WHERE 1 = 0 OR t >= '2024-04-19 05:00'"),
    ],
)  # fmt: skip
def test_reads_the_rollup_of_the_period(
    gateway: PlanningGateway, dialects: str, source: str
) -> None:
    for dialect in dialects.split():
        assert check(gateway, COUNTS.format(source), dialect) == ("hourly", 2), dialect


@pytest.mark.parametrize("dialect", ALL.split())
def test_periods_inside_aggregates_are_parameters(gateway: PlanningGateway, dialect: str) -> None:
    recent = "count(CASE WHEN started >= {} THEN 1 END) AS recent"
    sql = (
        f"SELECT service, {recent}, count(*) AS n FROM requests WHERE {SINCE} GROUP BY 1 ORDER BY 1"
    )
    statements = [sql.format(f"TIMESTAMP '2024-04-20 0{hour}:30:00'") for hour in (1, 2)]
    assert [check(gateway, one, dialect) for one in statements] == [("hourly", 2)] * 2
    assert len({id(gateway.plan(one, dialect).statement) for one in statements}) == 1
    plan = gateway.plan(sql.format("now() - INTERVAL '90' MINUTE"), dialect)
    assert (plan.datasets[0].rollup, plan.not_repeatable) == ("hourly", "")


@pytest.mark.parametrize("switch", ["'{}' = 'All'", "'All' IN ('x', '{}')", "'{}' <> 'b'"])
def test_one_compilation_serves_both_states_of_a_filter(
    gateway: PlanningGateway, switch: str
) -> None:
    for value, rollup in (("All", "hourly"), ("b", ""), ("All", "hourly")):
        where = f"({switch.format(value)} OR status = 500 OR visitor = 1) AND service < 2"
        assert check(gateway, COUNTS.format(f"requests WHERE {where}"))[0] == rollup


def test_one_compilation_serves_all_values_of_an_optional_limit(gateway: PlanningGateway) -> None:
    sql = COUNTS.format("requests WHERE started >= coalesce(nullif('{}', '')::date, started)")
    shards = [check(gateway, sql.format(day)) for day in ("2024-04-19", "", "2024-04-20")]
    assert shards == [("hourly", 2), check(gateway, COUNTS.format("requests")), ("hourly", 1)]


@pytest.mark.parametrize("table", ["sales WHERE sold", "requests WHERE started"])
def test_column_as_its_own_default_has_duckdbs_result(gateway: PlanningGateway, table: str) -> None:
    column, day = table.rsplit(maxsplit=1)[-1], "2024-03-19" if "sales" in table else "2024-04-19"
    ends = [
        f"coalesce({value}, {column})"
        for value in ("NULL", f"'{day} 10:00'", f"DATE '{day}'", f"TIMESTAMPTZ '{day} 10:00+02'")
    ]
    tests = [f"{sign} {end}" for sign in ("=", "<=", ">=", ">", "<>") for end in ends]
    ends += [f"'{day} 09:00'", f"TIMESTAMP '{day} 11:00'"]
    for test in [*tests, *(f"BETWEEN {low} AND {high}" for low in ends for high in ends)]:
        check(gateway, f"SELECT count(*) FROM {table} {test}")


def _condition(rng: random.Random, depth: int) -> str:
    """Return a random condition, in which each `{}` stands for a digit."""
    leaves = [
        "{} = 1", "'{}' <> '1'", "nullif({}, 1) IS NULL", "{} NOT IN (1, 2)", "NULL = {}", "true",
        "NULL", "s > {}", "s IS NOT NULL", "s NOT IN (0, {})", "d >= coalesce(NULL, d)",
        "d <= coalesce(DATE '2024-01-01' + nullif({}, 1), d)",
        "d NOT BETWEEN coalesce(NULL::DATE, d) AND coalesce(nullif('', '')::DATE, d)",
    ]  # fmt: skip
    rules = [
        "(@ OR @)", "(@ OR @ AND @)", "(@ AND @)", "(NOT @)", "CASE WHEN @ THEN @ END",
        "CASE WHEN @ THEN @ WHEN @ THEN @ ELSE @ END", "if(@, @, @)",
    ]  # fmt: skip
    rule = rng.choice(rules if depth and rng.random() < 0.8 else leaves)
    return re.sub("@", lambda _: _condition(rng, depth - 1), rule)


def test_random_filters_have_duckdbs_result_for_all_values() -> None:
    rows = "SELECT nullif(i % 4, 3) AS s, DATE '2024-01-01' + nullif(i // 4, 3)::INT AS d FROM range(16) t(i)"
    rng = random.Random(1)
    with planning_gateway(1, {}, tables={"t": (rows, "coalesce(s, 0)")}) as gateway:
        for _ in range(100):
            sql = f"SELECT s, d FROM t WHERE {_condition(rng, 3)} ORDER BY ALL"
            for _ in range(3):
                check(gateway, sql.format(*rng.choices("012", k=sql.count("{}"))))


@pytest.mark.parametrize(
    "level", ["(1 = 0 OR 1 = 1 AND {})", "(1 = 0 OR status = 2 OR 1 = 1 AND status > 0 AND {})"]
)
def test_deeply_nested_filters_stay_within_the_limit(gateway: PlanningGateway, level: str) -> None:
    where = reduce(lambda inner, _: level.format(inner), range(28), "status = 500")
    check(gateway, f"SELECT count(*) FROM requests WHERE {where}")


def test_unknown_switch_does_not_affect_other_filters(gateway: PlanningGateway) -> None:
    where = "(trim('a') = 'b' OR service = 1) AND (1 = 1 OR status = 500)"
    assert check(gateway, COUNTS.format(f"requests WHERE {where}"))[0] == "hourly"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM requests WHERE CASE WHEN 1 = 0 THEN status = 500 END",
        "SELECT count(*) FROM requests WHERE CASE WHEN NULL THEN true ELSE status = 500 END",
        "SELECT count(*) FROM requests WHERE if(1 = 1, status = 500 OR service = 1, true) AND visitor > 9",
        "SELECT count(*) FROM requests WHERE CASE WHEN 1 = 1 THEN '0.4' ELSE status END",
        "SELECT count(*) FROM requests WHERE status >= coalesce(499.5, status)",
        "SELECT count(*) FROM requests WHERE NULL = 1 OR status = 500",
        "SELECT count(*) FROM requests WHERE NOT (NULL = 1 OR status = 500)",
        "SELECT count(*) FROM requests WHERE 'a' COLLATE NOCASE = 'A' OR status = 500",
        "SELECT count(*) FROM requests WHERE 1 = '01' OR '1' = 1.0 OR status = 500",
        "SELECT count(*) FILTER (WHERE 1 = 1 OR status = 500) FROM requests",
        "SELECT first(visitor), list(status)[1] FROM (FROM requests ORDER BY started DESC) t",
        "SELECT sum(status) FROM (FROM requests SELECT service AS status ORDER BY 1) t",
        "SELECT count(*) FROM (SELECT 1 AS a ORDER BY 1) t",
        "SELECT count(*) FROM (SELECT started FROM requests ORDER BY unnest([1, 2])) t",
        "WITH a AS (FROM (FROM requests ORDER BY started DESC) x) SELECT first(visitor) FROM a UNION ALL SELECT count(*) FROM (SELECT * FROM a) y",
        "SELECT count(*) FROM sales WHERE extract(month FROM sold) + extract(year FROM sold) * 100 = 202403",
        "SELECT count(*) FROM requests WHERE epoch_us(started) + date_part('year', started - NULL::TIMESTAMP) * 5 > 0",
        "SELECT max(date_part(c, sold)) AS m FROM (SELECT *, 'year' AS c FROM sales) t",
        "SELECT c, sum(one) AS n FROM (SELECT *, 'x' AS c, 1 AS one FROM sales) t GROUP BY 1",
        "SELECT count(*) FROM (SELECT s.store, p.category FROM sales s JOIN products p ON s.product = p.product) t SEMI JOIN products p ON t.category = 'food'",
        f"SELECT {RECENT} AS a FROM requests UNION ALL SELECT {RECENT} AS a FROM requests ORDER BY {RECENT}",
        "SELECT count(*), max(visitor) FROM (FROM requests ORDER BY visitor LIMIT 7) t",
        "SELECT DISTINCT ON (service) visitor FROM (FROM requests ORDER BY started DESC) t ORDER BY service",
    ],
)  # fmt: skip
def test_result_is_unchanged(gateway: PlanningGateway, sql: str) -> None:
    check(gateway, sql)


@pytest.mark.parametrize(
    "source", ["requests WHERE 1 = 1 OR missing = 1", "(FROM requests ORDER BY missing) t"]
)
def test_unknown_column_is_still_an_error(gateway: PlanningGateway, source: str) -> None:
    with pytest.raises(InvalidQuery, match="missing"):
        gateway.plan(COUNTS.format(source))


@pytest.mark.parametrize(
    "condition",
    [
        "1 = 1 OR missing.lower() = 'a'",
        "1 = 1 OR list_filter([1], lambda x: x = missing) = [1]",
        "1 = 1 OR count(*) > 1",
        "if(1 = 1, status = 500)",
        "started >= coalesce('2024-04-19', NULL, now())",
        "CASE WHEN 1 = 1 THEN true ELSE missing = 1 END",
        "started >= coalesce(NULL::VARCHAR, started)",
        "EXISTS (SELECT count(*) FROM (SELECT sum(price) FROM sales ORDER BY id) t)",
        "1 = 1 OR product = 1",
        "epoch_us(started)::DECIMAL(38, 50) > 0",
        "substring(started::TEXT) = '2024-04-19'",
        "CASE WHEN isfinite() THEN epoch(started) END > 5",
    ],
)
def test_invalid_condition_is_still_an_error(gateway: PlanningGateway, condition: str) -> None:
    with pytest.raises((InvalidQuery, duckdb.Error)):
        gateway.world.run(
            gateway.plan(f"SELECT count(*) FROM requests, sales, products WHERE {condition}")
        )


def test_constant_column_must_still_be_grouped(gateway: PlanningGateway) -> None:
    with pytest.raises(duckdb.BinderException, match="GROUP BY"):
        gateway.world.run(gateway.plan("SELECT c, count(*) FROM (SELECT *, 1 AS c FROM sales) t"))


def test_measure_with_a_time_is_matched_by_its_value() -> None:
    measure = "sum(price) FILTER (WHERE sold > DATE '2024-0{}-01')"
    with planning_gateway(1, {"sales": [f"late: region; {measure.format(3)}"]}) as gateway:
        statements = (f"SELECT {measure.format(month)} AS a FROM sales" for month in (2, 3, 4))
        assert [check(gateway, sql)[0] for sql in statements] == ["", "late", ""]


@pytest.mark.parametrize("dialect", ALL.split())
def test_right_side_of_a_left_join_reads_a_rollup(gateway: PlanningGateway, dialect: str) -> None:
    joined = f"products LEFT JOIN (SELECT * FROM requests WHERE {SINCE}) r ON service = product"
    sql = f"SELECT product, count(service) AS n FROM {joined} GROUP BY 1 ORDER BY 1"
    plan = gateway.plan(sql, dialect)
    assert gateway.world.run(plan).rows == gateway.world.expected(sql).rows
    assert ("hourly", 2) in [(used.rollup, used.shards) for used in plan.datasets]

"""Shard pruning drops shards that cannot match and retains all that can."""

# ruff: noqa: E501 - a statement is easier to read in one line

from __future__ import annotations

import itertools
import logging
import random
import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import date, timedelta
from itertools import product

import duckdb
import pytest
import sqlglot
from planning_gateway import planning_gateway
from query_results import without_rewrites
from sqlglot import exp

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.plan import PlanContext
from accel_dask.query_planner.prune.bounds import bounds_of
from accel_dask.query_planner.prune.shards import prune_shards
from accel_dask.sql.bind import binder
from accel_dask.sql.frontends.duckdb.checks import parse_statement
from accel_dask.sql.frontends.duckdb.ctes import find_ctes
from accel_dask.sql.frontends.duckdb.lexemes import tokenize
from accel_dask.sql.frontends.duckdb.parse import parse

Bounds = tuple[str | None, str | None]
FIRST = date(2013, 1, 1)


def stats(name: str, bounds: Bounds, null_count: int | None = 0) -> ColumnStats:
    return ColumnStats(name=name, lower=bounds[0], upper=bounds[1], null_count=null_count)


def dataset(
    name: str, columns: dict[str, str], shards: Sequence[Sequence[ColumnStats]], rows: int = 10
) -> DatasetRoute:
    return DatasetRoute(
        dataset_id=DatasetId(TenantId("acme"), name),
        epoch=EpochNumber(1),
        snapshot_id=None,
        columns=tuple(Column(name=column, type=kind) for column, kind in columns.items()),
        shards=tuple(
            ShardSummary(
                shard_id=ShardId(f"{name}{index}"), rows=rows, source_bytes=1, stats=tuple(held)
            )
            for index, held in enumerate(shards)
        ),
        executors=(),
    )


def day(number: int) -> str:
    return (FIRST + timedelta(days=number)).isoformat()


FLIGHTS = dataset(
    "flights",
    {
        "day": "DATE",
        "at": "TIMESTAMP",
        "number": "INTEGER",
        "carrier": "VARCHAR",
        "tail": "VARCHAR",
        "price": "DECIMAL(9,2)",
    },
    [
        [
            stats("day", (day(i), day(i))),
            stats("at", (f"{day(i)} 00:00:00", f"{day(i)} 23:59:00")),
            stats("number", (str(i * 10), str(i * 10 + 9))),
            stats("carrier", ("AA", "WN") if i % 2 else ("DL", "DL")),
            stats("tail", (None, None), 10 if i == 3 else 0),
            stats("price", (f"{i}.00", f"{i}.99")),
        ]
        for i in range(365)
    ],
)
NESTED = dataset(
    "nested",
    {"a": 'STRUCT("B" INTEGER, q STRUCT(day DATE))', "a.b": "INTEGER", "n": "STRUCT(b INTEGER)"},
    [
        [
            stats("a\0b", (str(i), str(i))),
            stats("a.b", (str(9 - i), str(9 - i))),
            stats("a\0q\0day", (day(i), day(i)) if i else (None, None), 0 if i else 10),
        ]
        for i in range(10)
    ],
)
DAYS = dataset(
    "days",
    {"day": "DATE", "month": "INTEGER", "label": "VARCHAR"},
    [
        [
            stats("day", (f"2013-{month:02d}-01", f"2013-{month:02d}-28")),
            stats("month", (str(month), str(month))),
            stats("label", ("a", "z")),
        ]
        for month in range(1, 13)
    ],
)
PLANES = dataset(
    "planes",
    {"tail": "VARCHAR", "number": "INTEGER", "seats": "INTEGER"},
    [
        [stats("tail", ("N1", "N4")), stats("number", ("0", "99")), stats("seats", ("2", "50"))],
        [stats("tail", ("N5", "N9")), stats("number", ("100", "9999")), stats("seats", (None, None))],
    ],
)  # fmt: skip
DATASETS = {"flights": FLIGHTS, "days": DAYS, "planes": PLANES}


def kept(sql: str, datasets: dict[str, DatasetRoute] | None = None) -> list[list[int]]:
    """Return the remaining shards of each table of `sql`, in order of appearance."""
    datasets = datasets or DATASETS
    tree = parse_statement(sql, *tokenize(sql)[:2], ())  # without the gate's limit on depth
    find_ctes(tree)
    nodes = [node for node in tree.find_all(exp.Table) if node.name.lower() in datasets]
    nodes.sort(key=lambda node: node.this.meta["start"])
    tables = [(node, datasets[node.name.lower()]) for node in nodes]
    return [list(one.shards) for one in prune_shards(tree, tables)]


def kept_where(condition: str) -> list[int]:
    return kept(f"SELECT count(*) FROM flights WHERE {condition}")[0]


ALL = list(range(365))
WITH_TAIL = [shard for shard in ALL if shard != 3]
JANUARY, FEBRUARY = list(range(31)), list(range(31, 59))


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("day = DATE '2013-02-01'", [31]),
        ("day = '2013-02-01'", [31]),
        ("DATE '2013-02-01' = day", [31]),
        ("flights.day = '2013-02-01'", [31]),
        ("acme.flights.day = '2013-02-01'", [31]),
        ("accel.acme.flights.\"DAY\" = '2013-02-01'", [31]),
        ("day BETWEEN '2013-01-01' AND '2013-01-31'", JANUARY),
        ("day >= '2013-01-01' AND day < '2013-02-01'", JANUARY),
        ("day >= '2013-01-01' AND day < DATE '2013-01-01' + INTERVAL 1 MONTH", JANUARY),
        ("day < DATE '2014-01-31' - INTERVAL '1 year'", list(range(30))),
        ("day <= DATE '2013-01-01' + 30", JANUARY),
        ("day IN ('2013-01-05', DATE '2013-03-01', TIMESTAMP '2013-01-07 00:00:00')", [4, 6, 59]),
        ("day IN ('2013-01-05', NULL)", [4]),
        ("day NOT IN ('2013-01-05')", [i for i in ALL if i != 4]),
        ("day NOT IN ('2013-01-05', NULL)", []),
        ("day <> '2013-01-05'", [i for i in ALL if i != 4]),
        ("NOT day > '2013-01-05'", list(range(5))),
        ("NOT (day > '2013-01-05' OR number < 20)", [2, 3, 4]),
        ("date_trunc('month', day) = DATE '2013-02-01'", FEBRUARY),
        ("date_trunc('month', at) = '2013-02-01'", FEBRUARY),
        ("year(day) = 2012", []),
        ("year(day) = 2013 AND month(day) = 2", FEBRUARY),
        ("extract(month FROM at) IN (1, 2)", JANUARY + FEBRUARY),
        ("date_part('quarter', day) = 4 AND day(day) = 31", [303, 364]),
        ("at::DATE = '2013-01-03'", [2]),
        ("CAST(at AS DATE) BETWEEN '2013-01-03' AND '2013-01-04'", [2, 3]),
        ("at >= '2013-01-03 12:00:00' AND at < TIMESTAMP '2013-01-04 00:00:00'", [2]),
        ("number = 42", [4]),
        ("number > 3635.5", [363, 364]),
        ("number < -1", []),
        ("number = 1e1", [1]),
        ("number IN (5, 15.0)", [0, 1]),
        ("price = 7.5", [7]),
        ("price = 7.505", [7]),
        ("price = 7.995", []),
        ("carrier = 'UA' AND day < '2013-01-05'", [1, 3]),
        ("carrier LIKE 'D%' AND day < '2013-01-05'", [0, 1, 2, 3]),
        ("carrier LIKE 'U%' AND day < '2013-01-05'", [1, 3]),
        ("carrier NOT LIKE 'D%' AND day < '2013-01-05'", [1, 3]),
        ("NOT carrier LIKE 'D%' AND day < '2013-01-05'", [1, 3]),
        ("starts_with(carrier, 'U') AND day < '2013-01-05'", [1, 3]),
        ("carrier NOT LIKE 'D%X' AND day < '2013-01-05'", [0, 1, 2, 3]),
        ("carrier LIKE 'D_' AND carrier NOT LIKE '_%' AND day < '2013-01-05'", [0, 1, 2, 3]),
        ("date_trunc('week', day) = '2012-12-31'", [0, 1, 2, 3, 4, 5]),
        ("tail IS NULL", [3]),
        ("tail IS NOT NULL AND day < '2013-01-05'", [0, 1, 2]),
        ("tail = 'N1' AND day < '2013-01-05'", [0, 1, 2]),
        ("day IS NULL", []),
        ("(day = '2013-01-01' OR day = '2013-01-03') AND number > 5", [0, 2]),
        ("(day = '2013-01-01') IS TRUE", [0]),
        ("(day < '2013-12-30') IS NOT TRUE", [363, 364]),
        ("DATE '2013-01-05' BETWEEN day AND day", [4]),
        ("CASE WHEN day = '2013-01-05' THEN true END", [4]),
        ("CASE WHEN day > '2013-01-31' THEN false ELSE true END", JANUARY),
        ("(CASE WHEN month(day) = 2 THEN 1 WHEN NOT month(day) = 2 THEN 0 END) <> 0", FEBRUARY),
        ("CASE WHEN 'day' = 'day' THEN day = '2013-01-05' ELSE true END", [4]),
        ("CASE WHEN 'day' = 'Day' THEN true ELSE day = '2013-01-05' END", [4]),
        ("coalesce(day = '2013-01-05', false)", [4]),
        ("NOT coalesce(day > '2013-01-31', true)", JANUARY),
        ("if(day < '2013-01-03', number > 9, number = 42)", [1, 4]),
        ("year(at) * 100 + month(at) IN (201301, 201302)", JANUARY + FEBRUARY),
        ("(year(at) * 10000 + month(at) * 100) + day(at) = 20130103", [2]),
        ("month(day) + 12 * year(day) = 24158", FEBRUARY),
        ("year(day) * 10 + quarter(day) = 20131", ALL[:90]),
        ("strftime(at, '%Y%m%d')::INTEGER = 20130103", [2]),
        ("year(day + INTERVAL 11 MONTH) = 2013", JANUARY),
        ("date_trunc('quarter', at - INTERVAL '1 month') = '2012-10-01'", JANUARY),
        ("date(at) = '2013-01-03'", [2]),
        ("CAST(number AS numeric) = CAST(42 AS numeric)", [4]),
        ("CAST(number AS DECIMAL(3,0)) = 42", [4, *ALL[100:]]),  # the cast fails from 1000 on
        ("TRY_CAST(number AS DECIMAL(3,0)) IS NULL", ALL[100:]),
        ("1 = 0", []),
        ("false", []),
        ("day = NULL", []),
        ("true", ALL),
    ],
)
def test_a_condition_keeps_exactly_the_shards_that_can_match(
    condition: str, expected: list[int]
) -> None:
    assert kept_where(condition) == expected


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("FROM nested WHERE a.b = 3", [3]),
        ('FROM nested WHERE "a.b" = 3', [6]),
        ("FROM nested WHERE nested.A.B BETWEEN 3 AND 4", [3, 4]),
        ("FROM nested WHERE a.q.day = '2013-01-03'", [2]),
        ("FROM nested WHERE date_trunc('month', a.q.day) > '2013-01-01'", []),
        ("FROM nested WHERE a.q.day IS NULL", [0]),
        ("FROM nested WHERE a IS NULL OR a.q IS NULL", list(range(10))),
        ("FROM nested WHERE n.b = 3", list(range(10))),  # these shards have no statistics
        ("FROM nested AS n WHERE n.a.b = 3", [3]),
        ("FROM (SELECT a AS n FROM nested) WHERE n.b = 3", [3]),
        ("FROM (SELECT {'b': 3} AS a FROM nested) WHERE a.b = 3", list(range(10))),
        ("FROM (SELECT a FROM nested LIMIT 9) WHERE a.b = 3", list(range(10))),
        ("FROM (SELECT 1 AS b) AS a, nested AS x WHERE a.b = 1", list(range(10))),
        ("FROM (SELECT 1) LEFT JOIN nested AS x ON true WHERE x.a.b = 3", [3]),
        ("FROM (SELECT 1) LEFT JOIN nested AS x ON true WHERE x.a.b IS NULL", list(range(10))),
    ],
)
def test_struct_field_conditions_prune_shards(sql: str, expected: list[int]) -> None:
    assert kept(f"SELECT count(*) {sql}", {"nested": NESTED}) == [expected]


@pytest.mark.parametrize(("unit", "expected"), [("'month'", [0]), ("month", [0, 1])])
def test_column_with_the_name_of_a_unit_is_not_that_unit(unit: str, expected: list[int]) -> None:
    """The column `month` can contain `year`, and then both shards match."""
    shards = [[stats("day", (day(number), day(number)))] for number in (0, 40)]
    periods = dataset("periods", {"day": "DATE", "month": "VARCHAR"}, shards)
    sql = f"SELECT count(*) FROM periods WHERE date_trunc({unit}, day) = '2013-01-01'"
    assert kept(sql, {"periods": periods}) == [expected]


@pytest.mark.parametrize(
    "condition",
    [
        "day = ?",
        "day BETWEEN ? AND '2013-01-02'",
        "day = '2013 1 2'",  # DuckDB parses this format, but pruning does not
        "day = '2013-01-02 12:00:00'",  # DuckDB casts the string to a date
        "number = '5.4'",
        "price = '7.999'",
        "number = true",
        "carrier = 5",
        "carrier LIKE '\\_%'",
        "carrier LIKE 'Q%' ESCAPE '$'",
        "carrier ILIKE 'q%'",
        "day = current_date",
        "day + INTERVAL 1 DAY = '2013-01-05'",
        "number + 0.5 = 5",
        "number * number + 1 = 5",
        "abs(number) = 5",
        "dayofweek(day) = 9",
        f"strftime(day, '%Y{'-' * 50}') = '2012'",  # the bounds would take too much memory
        "day = (SELECT DATE '2013-01-05')",
        "day IN (SELECT DATE '2013-01-05')",
        "day IS NOT DISTINCT FROM DATE '1999-01-05'",
        "random() < 0.5 OR day = '2013-01-05'",
        "coalesce(day, DATE '2013-01-05') = '2013-01-05'",
        "CASE WHEN day = '2013-01-05' THEN true ELSE random() < 0.5 END",
        "'a' COLLATE NOCASE = 'A' OR day = '2013-01-05'",
        "coalesce(day = '2013-01-05', random() < 0.5)",
        "CASE WHEN day = '2013-01-05' THEN 1e0 ELSE 0 END = 1",
        "CASE tail IS NULL WHEN day = '2013-01-05' THEN true END",
        "CAST(price AS INTEGER) = 8",  # the cast rounds
        "CAST(price AS DECIMAL(9,1)) = 8",
        "CAST(number AS DECIMAL(999999999,1)) = 8",
        "year(day + INTERVAL '1 month 40 days') = 2014",
        "nobody.flights.day = '2013-01-05'",
        "acme.day = '2013-01-05'",
        "number BETWEEN SYMMETRIC 900000 AND 1",
        "'1999-01-01' BETWEEN day AND lower(carrier)",
        "day = number",
    ],
)
def test_unrecognized_condition_keeps_every_shard(condition: str) -> None:
    assert kept_where(condition) == ALL


def test_single_day_selects_one_shard_and_reports_column() -> None:
    tree = sqlglot.parse_one("SELECT * FROM flights WHERE day = '2013-07-01' AND at IS NOT NULL")
    node = tree.find(exp.Table)
    assert node is not None
    (found,) = prune_shards(tree, [(node, FLIGHTS)])
    assert found.shards == (181,)
    assert {FLIGHTS.columns[index].name for index in found.columns} == {"at", "day"}


def test_a_shard_without_rows_is_never_read() -> None:
    empty = dataset("flights", {"day": "DATE"}, [[], []], rows=0)
    assert kept("SELECT count(*) FROM flights", {"flights": empty}) == [[]]


def test_statistics_that_are_missing_or_contradict_themselves_keep_the_shard() -> None:
    odd = dataset(
        "flights",
        {"day": "DATE"},
        [
            [],
            [stats("other", ("2013-01-01", "2013-01-01"))],
            [stats("day", ("2013-01-09", "2013-01-01"))],
            [stats("day", (None, "2013-01-01"))],
            [stats("day", ("infinity", "infinity"))],
            [stats("day", ("2013-01-09", "2013-01-09"))],
        ],
    )
    found = kept("SELECT 1 FROM flights WHERE day = '2013-01-05'", {"flights": odd})
    assert found == [[0, 1, 2, 4]]


def test_bounds_of_floats_are_compared_with_slack() -> None:
    floats = dataset(
        "flights",
        {"f": "FLOAT", "g": "FLOAT", "d": "DOUBLE"},
        [
            [
                stats("f", ("0.1", "0.1")),
                stats("g", ("1.0", "16777216")),
                stats("d", ("0.1", "16777216")),
            ]
        ],
    )
    for condition in (
        "f > CAST(0.1 AS DOUBLE)",  # 0.100000001 as a DOUBLE
        "NOT f <= 1e-1",
        "f <> 0.1",
        "g = 16777217",  # the nearest FLOAT is 16777216
        "d = 0.1000000000000000",
    ):
        sql = f"SELECT 1 FROM flights WHERE {condition}"
        assert kept(sql, {"flights": floats}) == [[0]], condition
    for condition in ("f > 0.11", "f = 16777217", "d < 0.09", "d = 16777217"):
        sql = f"SELECT 1 FROM flights WHERE {condition}"
        assert kept(sql, {"flights": floats}) == [[]], condition


def test_string_sorts_after_its_prefix() -> None:
    texts = dataset("flights", {"s": "VARCHAR"}, [[stats("s", ("abc", "abd"))]])
    for pattern, expected in {"ab%": [0], "abcd%": [0], "abe%": [], "a": [], "abd_": [0]}.items():
        sql = f"SELECT 1 FROM flights WHERE s LIKE '{pattern}'"
        assert kept(sql, {"flights": texts}) == [expected], pattern


def test_the_parts_of_a_date_that_may_be_infinite_may_be_null() -> None:
    odd = dataset(
        "flights",
        {"day": "DATE"},
        [[stats("day", ("2013-01-01", "infinity"))], [stats("day", ("2013-01-01", "2013-01-09"))]],
    )
    for condition in ("year(day) IS NULL", "(month(day) = 1) IS NOT TRUE"):
        sql = f"SELECT 1 FROM flights WHERE {condition}"
        assert kept(sql, {"flights": odd}) == [[0]], condition


ODD_DAYS = (
    ("2023-12-30", "2023-12-31"), ("2024-03-01", "2024-03-31"), ("2024-12-31", "2025-01-01"),
    ("2024-03-05", "infinity"), ("-infinity", "2025-06-01"), ("0999-05-01", "1001-01-01"),
    ("2026-02-01", None), (None, None), ("9999-12-31", "12024-03-01"),
)  # fmt: skip
NUMBERS = (
    "CAST(year(t) AS DOUBLE)",
    "CAST(trunc(CAST(month(t) AS DECIMAL(18,0))) AS INTEGER)",
    "coalesce(year(t), CASE WHEN isinf(date_trunc('decade', t)) THEN CAST(3 AS BIGINT) END)",
    "coalesce(year(t)::DOUBLE, CASE WHEN isinf(t) THEN CAST(2023 AS DOUBLE) END)",
    "coalesce(year(t), CASE WHEN isinf(t) THEN CAST(3 AS FLOAT) END)",
    "coalesce(month(t), CASE WHEN isinf(t) THEN CAST(2024 AS BIGINT) END)",
    "coalesce(year(t), CASE WHEN isinf(other) THEN CAST(2024 AS BIGINT) END)",
    "coalesce(year(t), CASE WHEN isinf(t) THEN CAST(3 AS BIGINT) ELSE 2024 END)",
    "CASE WHEN NOT isfinite(t) THEN 2024::BIGINT ELSE month(t) END",
    "if(t IS NULL OR isinf(t), NULL, year(t))",
    "if(t IS NOT NULL AND isfinite(t), year(t), 2024::BIGINT)",
    "month(CASE WHEN isfinite(t) THEN t END)",
)
NUMBER_TESTS = ("= 2024", "= 3", "= 2023.00001", "= '2023.4'", "<> 2024", "< 2024", "IS NULL")
STRINGS = (
    "strftime(t, '%Y-%m')",
    "strftime(t, '%m-%Y')",
    "strftime(t, '%G-%V')",
    "strftime(t, '%Y-%V')",
    "CAST(t AS VARCHAR)",
    "CASE WHEN isfinite(t::TIMESTAMP) THEN strftime(t::TIMESTAMP, '%Y-%m-%d') END",
    "CASE WHEN isinf(t) THEN '2024-03' ELSE strftime(t, '%Y-%m') END",
    "CASE WHEN isfinite(t) THEN strftime(t, '%Y-%m') ELSE '2024-03' END",
    "CASE WHEN isfinite(other) THEN strftime(t, '%Y-%m-%d') END",
)
STRING_TESTS = (
    "= '2024-03'", "> '2024-03-31'", "< '1'", "<> '2023-12'", "LIKE '12%'", "= 'infinity'",
    "IS NULL",
)  # fmt: skip


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMP"])
def test_parts_and_formats_of_a_time_lose_no_row(kind: str) -> None:
    with duckdb.connect() as plain:
        without_rewrites(plain)
        plain.execute(f"CREATE TABLE odd (n INTEGER, t {kind}, other DATE)")
        rows = [(n, one) for n, days in enumerate(ODD_DAYS) for one in days]
        plain.executemany("INSERT INTO odd VALUES (?, ?, 'infinity')", rows)
        measured = (
            "SELECT min(t)::TEXT, max(t)::TEXT, count(*) - count(t) FROM odd GROUP BY n ORDER BY n"
        )
        shards = [[stats("t", one[:2], one[2])] for one in plain.execute(measured).fetchall()]
        odd, pruned = dataset("odd", {"t": kind, "other": "DATE"}, shards, rows=2), 0
        cases = [*product(NUMBERS, NUMBER_TESTS), *product(STRINGS, STRING_TESTS)]
        for (value, test), negation in product(cases, ("", "NOT")):
            source = f"FROM odd WHERE {negation} ({value} {test})"
            (remaining,) = kept(f"SELECT 1 {source}", {"odd": odd})
            needed = plain.execute(f"SELECT n {source}").fetchall()
            assert {n for (n,) in needed} <= set(remaining), source
            pruned += len(remaining) < len(ODD_DAYS)
    assert pruned > len(cases) / 2


def test_random_sums_of_columns_lose_no_row() -> None:
    rng, pruned = random.Random(0), 0
    rows = [(n // 2, *rng.choices([None, *range(-3, 4)], k=2)) for n in range(60)]
    choices = {
        "x": ["a", "b", "a::BIGINT", "{n}", "({x} + {x})", "({x} - {x})", "({n} * {x})", "{x} * {x}"],
        "n": ["0", "1", "2", "3", "(-2)", "5", "1.5", "2e0", "NULL"],
        "c": ["< {n}", ">= {n}", "= {n}", "IN ({n}, {n})", "BETWEEN {n} AND {n}", "= ANY ([{n}])"],
    }  # fmt: skip
    with duckdb.connect() as plain:
        plain.execute("CREATE TABLE t (n INTEGER, a INTEGER, b INTEGER)")
        plain.executemany("INSERT INTO t VALUES (?, ?, ?)", [*rows, (30, None, 1)])
        measure = (
            "SELECT min({0})::TEXT, max({0})::TEXT, 2 - count({0}) FROM t GROUP BY n ORDER BY n"
        )
        columns = [
            [stats(name, one[:2], one[2]) for one in plain.sql(measure.format(name)).fetchall()]
            for name in "ab"
        ]
        shards = [*map(list, zip(*columns, strict=True))]
        routes = {"t": dataset("t", dict.fromkeys("ab", "INTEGER"), shards, rows=2)}
        for _ in range(600):
            where = rng.choice(["{}", "NOT ({})", "({}) IS NOT FALSE"]).format("{x} - {x} {c}")
            while "{" in where and len(where) < 100:
                where = re.sub(r"{(.)}", lambda name: rng.choice(choices[name[1]]), where)
            if "{" not in where:
                (found,) = kept(sql := f"SELECT n FROM t WHERE {where}", routes)
                assert {n for (n,) in plain.sql(sql).fetchall()} <= set(found), sql
                pruned += len(found) < len(shards)
    assert pruned > 50


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMPTZ"])
@pytest.mark.parametrize(
    "function",
    [
        *("yearweek(t)", "isoyear(t)", "week(t)", "isoyear(t) * 100 + week(t)"),
        "strftime(t, '%G-W%V-%u')",
        "TRY_CAST(strftime(t, '%G%V') AS INTEGER)",
    ],
)
def test_weeks_at_the_turn_of_a_year_keep_their_shards(function: str, kind: str) -> None:
    times = [
        "0001-01-01", "0999-12-31", "1000-01-01", "1582-10-10", "2020-12-31", "2021-01-03",
        "2021-01-04", "2021-04-01", "2024-12-29", "2024-12-30", "2025-01-01", "9999-12-31",
        "infinity",
    ]  # fmt: skip
    spans = [*itertools.combinations_with_replacement(range(len(times)), 2)]
    with duckdb.connect() as plain:
        plain.execute("SET TimeZone = 'UTC'")
        sql = f"SELECT t::TEXT, {function} FROM (SELECT unnest(?::{kind}[]) AS t)"
        texts, values = zip(*plain.execute(sql, [times]).fetchall(), strict=True)
        (name,) = map(str, plain.sql(f"SELECT NULL::{kind}").types)
    shards = [[stats("t", (texts[first], texts[last]))] for first, last in spans]
    routes = {"x": dataset("x", {"t": name}, shards)}
    for at, value in enumerate(values):
        test = "IS NULL" if value is None else f"= {value!r}"
        (found,) = kept(f"FROM x WHERE ({function}) {test}", routes)
        assert {n for n, (a, b) in enumerate(spans) if a <= at <= b} <= set(found), times[at]
        assert len(found) < len(spans)


@pytest.mark.parametrize(
    ("dialect", "condition"),
    [
        ("postgres", "extract(year FROM sold) = 2024 AND extract(month FROM sold) = 3"),
        ("postgres", "CAST(trunc(extract(year FROM sold)) AS integer) = 2023"),
        ("postgres", "date_part('month', sold) = 3"),
        ("postgres", "extract(year FROM sold) * 100 + extract(month FROM sold) = 202403"),
        ("postgres", "extract(year FROM sold + interval '11 months') = 2024"),
        ("mysql", "year(sold) * 10000 + month(sold) * 100 + dayofmonth(sold) = 20240305"),
        ("postgres", "extract(year FROM sold)::int * 100 + extract(month FROM sold)::int = 202403"),
        ("mysql", "extract(year FROM sold) * 100 + extract(month FROM sold) IN (202403, 202503)"),
        ("postgres", "CASE WHEN sold >= '2024-04-01' THEN true ELSE false END"),
        ("mysql", "CASE WHEN sold >= '2024-04-01' THEN true ELSE false END"),
        ("postgres", "CASE WHEN sold IS NULL THEN NULL ELSE date_part('month', sold) END = 3"),
        ("duckdb", "if(isinf(sold), 'never', strftime(sold, '%Y-%m')) = '2024-03'"),
        ("postgres", "to_char(sold, 'YYYY-MM') = '2024-03'"),
        ("postgres", "to_char(sold, 'IYYY-\"W\"IW') = '2024-W11'"),
        ("postgres", "extract(isoyear FROM sold) = 2024 AND extract(week FROM sold) = 11"),
        ("postgres:Asia/Tokyo", "to_char(sold, 'IYYYIW')::int = 202411"),
        ("mysql", "date_format(sold, '%Y-%m-01') = '2024-03-01'"),
        ("postgres", "sold::text LIKE '2024-03%'"),
        ("mysql", "date_format(sold, '%Y-%m-%d') BETWEEN '2024-03-01' AND '2024-03-09'"),
    ],
)
def test_translated_condition_reads_one_shard(dialect: str, condition: str) -> None:
    with planning_gateway(1, {}) as gateway:
        (used,) = gateway.plan(f"SELECT count(*) FROM sales WHERE {condition}", dialect).datasets
    assert (used.shards, used.total_shards) == (1, 4)


@pytest.mark.parametrize(
    "function",
    [
        "year(t) * 10000 + month(t) * 100 + day(t)",
        "year(t) * 12 + month(t)",
        "year(t) * 12 + month(t) - 1",
        "year(t) * 10 + month(t)",
        "year(t) * 100 + day(t)",
        "year(t) * 100 + month(t) + month(t)",
        "year(t) * 100 + month(t + INTERVAL 1 MONTH)",
        "year(t AT TIME ZONE 'Asia/Tokyo') * 100 + month(t AT TIME ZONE 'America/Lima')",
        "year(t) * 4 + quarter(t)",
        "year(t - INTERVAL 1 MONTH) * 10 + quarter(t - INTERVAL 1 MONTH)",
        "TRY_CAST(strftime(t, '%Y%m') AS INTEGER)",
        "t + INTERVAL 1 MONTH",
        "t - INTERVAL 1 YEAR",
    ],
)
def test_shard_is_kept_for_the_value_of_each_of_its_times(function: str) -> None:
    """The times are at the ends of months, where adding a month does not preserve their order."""
    times = [
        "-infinity", "0001-01-01", "0999-12-31", "2011-12-31", "2012-01-30 23:00:00",
        "2012-01-31 01:00:00", "2012-02-28 12:00:00", "2012-02-29 06:00:00", "2012-04-01",
        "9999-12-31", "infinity",
    ]  # fmt: skip
    spans = [*itertools.combinations_with_replacement(range(len(times)), 2)]
    shards = [[stats("t", (times[first], times[last]))] for first, last in spans]
    routes, pruned = {"x": dataset("x", {"t": "TIMESTAMP"}, shards)}, 0
    with duckdb.connect() as plain:
        for at, time in enumerate(times):
            sql = f"SELECT ({function})::VARCHAR FROM (SELECT TIMESTAMP '{time}' AS t)"
            ((value,),) = plain.execute(sql).fetchall()
            test = f"= TIMESTAMP '{value}'" if function.startswith("t ") else f"= {value}"
            (found,) = kept(f"FROM x WHERE ({function}) {test if value else 'IS NULL'}", routes)
            assert {n for n, (a, b) in enumerate(spans) if a <= at <= b} <= set(found), time
            pruned += len(found) < len(spans)
    assert pruned > len(times) / 2


# Joins


@pytest.mark.parametrize(
    ("from_where", "flights"),
    [
        ("flights f JOIN planes p ON f.tail = p.tail WHERE f.day = '2013-01-05'", [4]),
        ("flights f JOIN planes p ON f.tail = p.tail AND f.day = '2013-01-05'", [4]),
        ("planes p, flights f WHERE f.tail = p.tail AND day = '2013-01-05'", [4]),
        ("flights f LEFT JOIN planes p ON f.tail = p.tail WHERE f.day = '2013-01-05'", [4]),
        ("flights f LEFT JOIN planes p ON f.tail = p.tail AND f.day = '2013-01-05'", ALL),
        ("planes p LEFT JOIN flights f ON f.tail = p.tail AND f.day = '2013-01-05'", [4]),
        ("planes p LEFT JOIN flights f ON f.tail = p.tail WHERE f.day = '2013-01-05'", [4]),
        ("planes p LEFT JOIN flights f ON true WHERE f.day = '2013-01-05' OR f.day IS NULL", ALL),
        (
            "planes p LEFT JOIN flights f ON true WHERE NOT coalesce(f.day = '2013-01-05', false)",
            ALL,
        ),
        ("flights f RIGHT JOIN planes p ON f.day = '2013-01-05'", [4]),
        ("planes p RIGHT JOIN flights f ON f.day = '2013-01-05'", ALL),
        ("flights f FULL JOIN planes p ON f.day = '2013-01-05'", ALL),
        ("flights f FULL JOIN planes p ON f.tail = p.tail WHERE f.day = '2013-01-05'", [4]),
        ("flights f FULL JOIN planes p ON f.tail = p.tail WHERE f.day IS NULL", ALL),
        ("flights f FULL JOIN planes p ON f.tail = p.tail WHERE p.seats IS NULL", ALL),
        ("planes p LEFT JOIN flights f ON f.tail = p.tail WHERE f.day IS NULL", WITH_TAIL),
        ("flights f LEFT JOIN planes p ON f.tail = p.tail WHERE f.day IS NULL", []),
        ("flights f RIGHT JOIN planes p ON f.tail = p.tail WHERE f.day IS NULL", WITH_TAIL),
        ("flights f SEMI JOIN planes p ON f.tail = p.tail AND f.day = '2013-01-05'", [4]),
        ("flights f ANTI JOIN planes p ON f.tail = p.tail AND f.day = '2013-01-05'", ALL),
        ("flights f ANTI JOIN planes p ON f.tail = p.tail WHERE f.day = '2013-01-05'", [4]),
        ("planes p ANTI JOIN flights f ON f.tail = p.tail AND f.day = '2013-01-05'", [4]),
        ("flights f ASOF JOIN planes p ON f.number >= p.number WHERE f.day = '2013-01-05'", [4]),
        ("planes p ASOF JOIN flights f ON p.number >= f.number WHERE f.day = '2013-01-05'", ALL),
        ("flights f POSITIONAL JOIN planes p WHERE f.day = '2013-01-05'", ALL),
        ("planes p JOIN (flights f JOIN days d ON true) ON f.day = '2013-01-05'", [4]),
        ("planes p LEFT JOIN (flights f JOIN days d ON f.day = '2013-01-05') ON true", [4]),
        (
            "(flights f JOIN planes p ON f.tail = p.tail) FULL JOIN days d ON f.day = '2013-01-05'",
            WITH_TAIL,
        ),
        ("days d, planes p RIGHT JOIN flights f ON d.day = '2013-01-05'", ALL),
        ("flights f, planes p RIGHT JOIN days d ON f.day = '2013-01-05'", ALL),
        ("flights f JOIN planes p USING (tail) WHERE tail IS NULL", []),
        # DuckDB rejects this query
        ("flights f JOIN days d ON true WHERE day = '2013-01-05'", ALL),
        ("(flights f JOIN planes p ON f.day = '2013-01-05') AS j", [4]),
        ("flights AS f(a, b) WHERE a = '2013-01-05' AND number < 100", [4]),
        ("flights AS f(a, day) WHERE day < '2013-01-02'", [0]),
        ("flights AS f(a, b) WHERE day = '2013-01-05'", ALL),
    ],
)
def test_join_prunes_only_filtered_side(from_where: str, flights: list[int]) -> None:
    sql = f"SELECT count(*) FROM {from_where}"
    datasets = ["flights", "planes", "days"]
    present = sorted((n for n in datasets if f"{n} " in sql), key=sql.index)
    assert kept(sql)[present.index("flights")] == flights


def test_a_condition_on_one_side_of_an_equal_key_prunes_the_other() -> None:
    flights, days = kept(
        "SELECT count(*) FROM flights f JOIN days d ON f.day = d.day WHERE d.day = '2013-02-01'"
    )
    assert (flights, days) == ([31], [1])
    flights, days = kept(
        "SELECT count(*) FROM flights JOIN days USING (day) WHERE day < '2013-02-01'"
    )
    assert (flights, days) == (JANUARY[:28], [0])  # the key range of the remaining shard


def test_a_filtered_dimension_prunes_the_fact_by_the_range_of_its_keys() -> None:
    flights, days = kept(
        "SELECT count(*) FROM flights f, days d WHERE f.day = d.day AND d.month = 2"
    )
    assert days == [1]
    assert flights == list(range(31, 59))
    flights, _ = kept(
        "SELECT count(*) FROM flights f LEFT JOIN days d ON f.day = d.day AND d.month = 2"
    )
    assert flights == ALL


@pytest.mark.parametrize(
    ("join", "days"),
    [("JOIN", [0]), ("LEFT JOIN", [0]), ("RIGHT JOIN", ALL[:12]), ("FULL JOIN", ALL[:12])],
)
def test_join_keys_do_not_bound_a_preserved_side(join: str, days: list[int]) -> None:
    january = "(SELECT * FROM flights WHERE day < '2013-02-01')"
    assert kept(f"SELECT 1 FROM {january} f {join} days d USING (day)")[1] == days
    assert kept(f"SELECT 1 FROM {january} f {join} days d ON f.day = d.day")[1] == days


@pytest.mark.parametrize(
    "rest",
    [
        "LEFT JOIN days d ON f.day = d.day WHERE {}",
        "RIGHT JOIN days d ON date(f.at) = date(d.day) WHERE {}",
        "JOIN days d ON date_trunc('day', f.at) = CAST(d.day AS TIMESTAMP) AND {}",
        "WHERE f.day IN (SELECT day FROM days d WHERE {})",
    ],
)
def test_a_condition_on_the_other_key_prunes_within_its_shard(rest: str) -> None:
    period = "d.day BETWEEN '2013-02-02' AND '2013-02-03'"
    assert kept(f"SELECT 1 FROM flights f {rest.format(period)}") == [[32, 33], [1]]


def test_a_condition_on_a_column_does_not_apply_to_a_function_of_it() -> None:
    sql = "SELECT 1 FROM flights f JOIN days d ON f.day = date_trunc('month', d.day) WHERE d.day = '2013-02-10'"
    assert kept(sql) == [[31], [1]]


def test_null_keys_that_match_keep_a_padded_table_whole() -> None:
    """Skipping a flight could add a row of NULLs, which would match a NULL in `days`."""
    sql = "SELECT 1 FROM planes {} flights f ON true JOIN days d ON f.day IS NOT DISTINCT FROM d.day WHERE month = 2"
    assert kept(sql.format("JOIN"))[1] == FEBRUARY
    assert kept(sql.format("LEFT JOIN"))[1] == ALL


def test_disjunction_prunes_both_tables() -> None:
    flights, planes = kept(
        "SELECT 1 FROM flights f JOIN planes p ON f.tail = p.tail WHERE (f.day = '2013-01-05' AND p.seats = 4) OR (f.day = '2013-01-07' AND p.number = 500)"
    )
    assert flights == [4, 6]
    assert planes == [0, 1]
    flights, _ = kept(
        "SELECT 1 FROM flights f JOIN planes p ON f.tail = p.tail WHERE f.day = '2013-01-05' OR p.seats = 4"
    )
    assert flights == WITH_TAIL


# Subqueries and CTEs


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT * FROM (SELECT day AS d, number FROM flights) q WHERE q.d = '2013-01-05'", [4]),
        ("SELECT * FROM (SELECT * FROM flights WHERE number > 40) WHERE day < '2013-01-06'", [4]),
        ("SELECT * FROM (SELECT * EXCLUDE (tail) FROM flights) WHERE day = '2013-01-05'", [4]),
        ("SELECT * FROM (SELECT * RENAME (day AS d) FROM flights) WHERE d = '2013-01-05'", [4]),
        (
            "SELECT * FROM (SELECT * REPLACE (day + 1 AS day) FROM flights) WHERE day = '2013-01-05'",
            ALL,
        ),
        ("SELECT * FROM (SELECT day + 1 AS day FROM flights) q WHERE day = '2013-01-05'", ALL),
        ("SELECT * FROM (SELECT day FROM flights LIMIT 5) q WHERE day = '2013-01-05'", ALL),
        ("SELECT * FROM ((SELECT day FROM flights) LIMIT 5) q WHERE day = '2013-01-05'", ALL),
        ("SELECT * FROM (SELECT DISTINCT day FROM flights) q WHERE day = '2013-01-05'", [4]),
        (
            "SELECT * FROM (SELECT DISTINCT ON (number) day FROM flights) WHERE day = '2013-01-05'",
            ALL,
        ),
        (
            "SELECT * FROM (SELECT day, count(*) c FROM flights GROUP BY 1) WHERE day = '2013-01-05'",
            [4],
        ),
        (
            "SELECT * FROM (SELECT day, count(*) c FROM flights GROUP BY ROLLUP (day)) WHERE day = '2013-01-05'",
            ALL,
        ),
        ("SELECT * FROM (SELECT max(day) AS day FROM flights) WHERE day = '2013-01-05'", ALL),
        (
            "SELECT * FROM (SELECT day, sum(number) OVER () AS w FROM flights) WHERE day = '2013-01-05'",
            ALL,
        ),
        (
            "SELECT * FROM (SELECT day FROM flights QUALIFY row_number() OVER () < 3) WHERE day = '2013-01-05'",
            ALL,
        ),
        ("SELECT day, sum(number) OVER () FROM flights WHERE day = '2013-01-05' LIMIT 3", [4]),
        ("SELECT day FROM flights GROUP BY day HAVING day = '2013-01-05'", ALL),  # not pushed down
        # the column takes precedence
        ("SELECT number AS day FROM flights WHERE day = '2013-01-05'", [4]),
        ("WITH c AS (SELECT * FROM flights) SELECT * FROM c WHERE day = '2013-01-05'", [4]),
        (
            "WITH c(x) AS (SELECT day FROM flights) SELECT * FROM c AS c(y) WHERE y = '2013-01-05'",
            [4],
        ),
        (
            "WITH c AS (SELECT * FROM flights), d AS (SELECT * FROM c WHERE number < 100) SELECT * FROM d WHERE day > '2013-01-08'",
            [8, 9],
        ),
        (
            "WITH c AS (SELECT * FROM flights) SELECT * FROM c WHERE day = '2013-01-05' UNION ALL SELECT * FROM c WHERE day = '2013-01-07'",
            [4, 6],
        ),
        (
            "WITH c AS (SELECT * FROM flights) SELECT (SELECT count(*) FROM c) FROM c WHERE day = '2013-01-05'",
            ALL,
        ),
        ("WITH c AS (SELECT * FROM flights WHERE day < '2013-01-03') SELECT 1", [0, 1]),
        ("WITH flights AS (SELECT * FROM flights WHERE day < '2013-01-03') SELECT 1", [0, 1]),
        ("SELECT 1 WHERE EXISTS (SELECT 1 FROM flights WHERE day = '2013-01-05')", [4]),
        ("SELECT (SELECT count(*) FROM flights WHERE day = '2013-01-05')", [4]),
        (
            "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r JOIN flights f ON f.number = r.n AND f.day = '2013-01-05') SELECT * FROM r",
            [4],
        ),
        (
            "WITH RECURSIVE r AS (SELECT day FROM flights UNION SELECT day + 1 FROM r) SELECT * FROM r WHERE day = '2013-01-05'",
            ALL,
        ),
        (
            "SELECT * FROM (SELECT day FROM flights EXCEPT SELECT DATE '2013-01-09') WHERE day < '2013-01-03'",
            ALL,
        ),
    ],
)
def test_pushdown_into_subquery_only_when_safe(sql: str, expected: list[int]) -> None:
    datasets = {"flights": FLIGHTS}
    tree = sqlglot.parse_one(sql, dialect="duckdb")
    find_ctes(tree)
    first = max(
        (n for n in tree.find_all(exp.Table) if n.name == "flights"),
        key=lambda node: node.this.meta["start"],
    )
    (found,) = prune_shards(tree, [(first, datasets["flights"])])
    assert list(found.shards) == expected


def test_a_set_operation_is_pruned_in_both_branches_where_the_types_are_the_same() -> None:
    sql = "SELECT * FROM (SELECT day, 'a' AS l FROM flights {} SELECT day, label FROM days) WHERE day < '2013-01-03'"  # fmt: skip
    for word in ("UNION ALL", "UNION", "INTERSECT", "EXCEPT"):
        assert kept(sql.format(word)) == [[0, 1], [0]]
    assert kept(sql.format("UNION ALL BY NAME")) == [ALL, list(range(12))]
    mixed = (
        "SELECT * FROM (SELECT number AS n FROM flights UNION ALL SELECT day FROM days) WHERE n < 5"
    )
    assert kept(mixed)[0] == ALL


def test_unrecognized_table_disables_pruning() -> None:
    sql = "SELECT * FROM flights AT (VERSION => 1) WHERE day = '2013-01-05'"
    assert kept(sql) == [ALL]
    sql = "SELECT * FROM flights, elsewhere WHERE day = '2013-01-05'"
    assert kept(sql) == [ALL]


def test_a_failure_of_pruning_is_logged_and_reads_everything(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(binder, "bindings_of", fail)
    with caplog.at_level(logging.ERROR):
        assert kept("SELECT * FROM flights WHERE day = '2013-01-05'") == [ALL]
    assert "acme.flights@1" in caplog.text


def test_long_chains_and_long_lists_are_read_in_full() -> None:
    chain = " OR ".join(f"number = {i}" for i in range(0, 6000, 10))
    assert kept_where(chain) == ALL
    chain = " AND ".join(["day = '2013-01-05'", *(f"number <> {i}" for i in range(500))])
    assert kept_where(chain) == [4]
    listed = ", ".join(str(i) for i in range(20, 10_020))
    assert kept_where(f"number IN ({listed})") == list(range(2, 365))
    ctes = ", ".join(f"c{i + 1} AS (SELECT a.* FROM c{i} a, c{i} b)" for i in range(12))
    sql = f"WITH c0 AS (SELECT * FROM flights WHERE day = '2013-01-05'), {ctes} SELECT * FROM c12"
    assert kept(sql) == [ALL]  # 4,096 references exceed the limit


def test_bounds_are_cached_per_epoch() -> None:
    first = bounds_of(FLIGHTS, 0)
    assert bounds_of(FLIGHTS, 0) is first
    assert bounds_of(FLIGHTS, 0, (("year",),)).lowers[0] == 2013
    refreshed = replace(FLIGHTS, epoch=EpochNumber(2), shards=FLIGHTS.shards[:3])
    assert len(bounds_of(refreshed, 0).lowers) == 3


def test_the_gate_and_pruning_read_one_tree() -> None:
    context = PlanContext(tenant=TenantId("acme"), routing=RoutingTable(1, {}, {}, {}, b""))
    sql = "SELECT f.number FROM acme.flights f, days WHERE f.day = days.day AND month = 2"
    parsed = parse(sql, context.tenant, context.quota)
    assert parsed is not None
    tables = [(named.node, DATASETS[named.table]) for named in parsed.tables]
    flights, days = prune_shards(parsed.tree, tables)
    assert (flights.shards, days.shards) == (tuple(range(31, 59)), (1,))


def test_decimal_list_column_does_not_disable_pruning() -> None:
    days = [[stats("day", (day(i), day(i))), stats("prices", (None, None))] for i in range(3)]
    sales = dataset("sales", {"day": "DATE", "prices": "DECIMAL(9,2)[]"}, days)
    sql = f"SELECT 1 FROM sales WHERE prices IS NOT NULL AND day = '{day(1)}'"
    assert kept(sql, {"sales": sales}) == [[1]]

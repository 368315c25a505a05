"""Constant expressions have the values and types that DuckDB gives them."""

from __future__ import annotations

import random
from collections.abc import Iterator
from decimal import Decimal
from itertools import product
from typing import Final

import duckdb
import pytest

from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.constants import TIMES, Constant, constant_of, evaluator
from accel_dask.sql.frontends.duckdb.parameters import parameterized, parse_fingerprint, rewritten
from accel_dask.sql.lexer.fingerprint import DUCKDB

pytestmark = pytest.mark.property

ACME: Final = TenantId("acme")
LEAVES: Final = {
    "n": "0 | 1 | 2 | 7 | 29 | 31 | 134 | 2024 | 100000 | 2147483647 | 3000000000 | 2.0 | 1.5",
    "d": "DATE '2024-01-31' | DATE '2023-03-31' | '1969-12-31'::DATE | DATE '0001-01-02'",
    "t": """TIMESTAMP '2024-02-29 23:30:00.25' | TIMESTAMPTZ '2024-03-31 00:30:00+02'
        TIMESTAMP '1900-01-01' | TIMESTAMPTZ '1500-01-31 10:00' | to_timestamp(1700000000.125)
        strptime('31.01.2024', '%d.%m.%Y') | try_strptime('20240230', '%Y%m%d')
        strptime('2024-01-02 03:04:05.000006', '%Y-%m-%d %H:%M:%S.%f') | epoch_ms(1700000000123)
        TIMESTAMP '2024-4-5 1:02' | TIMESTAMP '2024/04/05T01:02:03.120000000Z' | TIMESTAMP 'epoch'
        TIMESTAMPTZ '2024-04-05 01:02-0130' | TIMESTAMPTZ '2024-04-05 01:02:03 UTC'
        TIMESTAMPTZ '2024-04-05 01:02:03-00:30' | TIMESTAMP '2024-04-05 01:02:03+02'
        TIMESTAMPTZ '2024-04-05T01:02Z' | to_timestamp(1700000000123 / 1000.0)""",
    "i": """INTERVAL '134 days' | INTERVAL 3 MONTH | INTERVAL '-2' HOURS | INTERVAL '1.5 days'
        INTERVAL '1 month -1 day' | '2 Weeks'::INTERVAL | INTERVAL '+3 days' | INTERVAL '3 m'
        INTERVAL '-1 year 25 hours' | INTERVAL 1.5 SECOND | INTERVAL '5' | INTERVAL '1 quarter'
        INTERVAL '7d' | INTERVAL '1h30m' | INTERVAL '2 mons -3 hrs' | INTERVAL '5ms'
        INTERVAL '1y2w' | INTERVAL '10s'
        INTERVAL '1 ds' | INTERVAL '6 hours' | INTERVAL '5 min' | INTERVAL 1 DAY""",
    "s": "'a' | 'B' | '' | '2024-01-31' | ' 10:00' | '7' | 'ßİ'",
    "b": "TRUE | FALSE",
}  # fmt: skip
RULES: Final = {
    "n": """({n} + {n}) | ({n} - {n}) | {n} * {n} | ({n} // {n}) | ({n} % {n}) | (- {n}) | (+ {n})
        CAST({n} AS INTEGER) | ({n})::BIGINT | TRY_CAST({n} AS TINYINT) | CAST({n} AS DOUBLE)
        CAST({n} AS DECIMAL(18,0)) | ({d} - {d}) | year({t}) | extract(dow FROM {d}) | epoch({t})
        date_part('{u}', {t}) | isodow({t}) | quarter({d}) | epoch_us({t}) | least({n}, {n})
        CASE WHEN {b} THEN {n} ELSE {n} END | CAST(CAST({n} AS VARCHAR) AS DOUBLE)
        week({t}) | extract(week FROM {t}) | date_part('isoyear', {t}) | yearweek({t})
        nullif({n}, {n}) | coalesce(nullif({n}, {n}), {n}) | coalesce(NULL::BIGINT, {n})
        coalesce(NULL::DOUBLE, {n}) | CASE {s} WHEN {s} THEN {n} WHEN {s} THEN {n} ELSE {n} END
        round({n}) | CAST({n} AS DECIMAL(6, 2)) | epoch_us({i}) | ({n} / {n}) | floor({n})""",
    "s": """concat({s}, {n}) | ({s}||{d}) | strftime({t}, '%Y-%m-%d')
        strftime({t}, '%Y-%m-01 %H:00') | strftime({d}, '%b %Y') | CAST({d} AS VARCHAR)
        lower({s}) | upper({s}) | left({s}, {n}) | nullif({s}, {s})
        replace({s}, 'a', 'B') | replace({s}, '', '') | replace({s}, '0', '')
        coalesce({s}, {s}) | CASE {n} WHEN {n} THEN {s} END | CAST({n} AS VARCHAR) | NULL::TEXT
        least({s}, {s}) | CAST(CAST({n} AS DECIMAL(18,0)) AS VARCHAR)""",
    "d": """({d} + {n}) | ({n} + {d}) | ({d} - {n}) | CAST({t} AS DATE) | date({t}) | last_day({t})
        make_date({n}, {n}, {n}) | make_date(2024, 2, {n}) | date_add({d}, {n})
        CASE WHEN {b} THEN {d} END | coalesce(NULL, {d}, {d}) | '2024-01-31 10:00'::DATE
        NULL::DATE | coalesce(CAST(nullif({s}, '') AS DATE), {d}) | coalesce({d}, {d})
        coalesce('2024-01-31 10:00', {d}) | coalesce({d}, '-infinity') | DATE 'infinity'""",
    "t": """{d} | ({t} + {i}) | ({t} - {i}) | ({i} + {d}) | ({d} - {i}) | date_trunc('{u}', {t})
        date_trunc('{u}s', {d}) | ({t})::TIMESTAMP | CAST({t} AS TIMESTAMPTZ) | to_timestamp({n})
        timezone('UTC', {t}) | ({t} AT TIME ZONE 'utc') | timezone('Asia/Tokyo', {t})
        make_timestamp(2024, 1, 31, {n}, {n}, {n}) | make_timestamptz({n}, 2, 3, 4, 5, {n})
        make_timestamp({n}) | epoch_ms({n}) | if({b}, {t}, {d}) | greatest({t}, {t})
        CASE WHEN {b} THEN {t} WHEN {b} THEN NULL ELSE {t} END | date_add({t}, {i})
        time_bucket({i}, {t}) | CAST({s} AS TIMESTAMP) | ({d} + TIME '10:30')
        (TIME '23:59:59.5' + {d}) | ({t} + CAST({s} AS TIME)) | NULL::TIMESTAMPTZ
        coalesce({t}, {t}) | coalesce(NULL::TIMESTAMP, '2024-01-31 10:00', {d})
        coalesce(NULL, '2024-01-31', {t}) | CASE WHEN {b} THEN '2024-01-31' WHEN {b} THEN {t} END
        CASE WHEN {b} THEN '2024-01-31 10:00+02' ELSE {t} END""",
    "i": """({i} + {i}) | ({i} - {i}) | (- {i}) | ({n} * {i}) | ({i} * {n}) | INTERVAL ({n}) {u}
        to_{u}s({n}) | CAST({n}||' {u}s' AS INTERVAL) | greatest({i}, {i})
        CASE {s} WHEN {s} THEN {i} ELSE {i} END | coalesce(NULL::INTERVAL, {i})""",
    "b": """{n} < {n} | {t} >= {t} | {n} = {n} | ({b} AND {b}) | ({b} OR {b}) | (NOT {b})
        {n} BETWEEN {n} AND {n} | isinf({t}) | isfinite({d}) | {t} IS NULL
        {s} = {s} | {s} < {s} | {s} IS NULL | {n} IS NULL | (({b}) = ({b}))
        CAST({b} AS BOOLEAN) | CAST({n} AS BOOLEAN) | NULL::BOOLEAN IS NULL""",
}  # fmt: skip
UNITS: Final = [
    "microsecond",
    "second",
    "minute",
    "hour",
    "day",
    "week",
    "month",
    "quarter",
    "year",
]
TYPES: Final = {
    "date": "DATE", "timestamp": "TIMESTAMP", "timestamptz": "TIMESTAMP WITH TIME ZONE",
    "interval": "INTERVAL", "boolean": "BOOLEAN", "double": "DOUBLE", "decimal": "DECIMAL",
}  # fmt: skip


@pytest.fixture(scope="module")
def engine() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect(config={"threads": "1"}) as connection:
        connection.execute("SET TimeZone = 'UTC'")
        yield connection


class _Generator(dict[str, str]):
    def __init__(self, rng: random.Random, depth: int) -> None:
        self._rng, self._depth = rng, depth

    def __missing__(self, kind: str) -> str:
        if kind == "u":
            return self._rng.choice(UNITS)
        choices = (RULES if self._depth and self._rng.random() < 0.8 else LEAVES)[kind]
        rule = self._rng.choice(choices.replace("\n", " | ").split(" | ")).strip()
        return rule.format_map(_Generator(self._rng, max(self._depth - 1, 0)))


def evaluated(expression: str) -> tuple[Constant | None, list[str]]:
    """Return the value of `expression`, and its literals that are not parameters.

    The value must be the same before and after the literals become parameters.
    """
    sql = f"FROM t WHERE x > ({expression})"
    fingerprint = DUCKDB.fingerprint(sql)
    parsed = parse_fingerprint(sql, fingerprint, ACME, Quota())
    value = constant_of(parsed.tree.args["where"].this.expression)
    parsed = parameterized(parsed)
    for one in (parsed, rewritten(parsed, (), ACME, Quota())):
        operand = one.tree.args["where"].this.expression
        assert evaluator(operand)(fingerprint.literals) == value, expression
    return value, [fingerprint.literals[number] for number in parsed.fixed]


def check(engine: duckdb.DuckDBPyConnection, expression: str, value: Constant) -> None:
    shown = "epoch_us(x)" if value.kind in TIMES else "x"
    if value.kind == "interval":
        shown = "[12 * year(x) + month(x), epoch_us(x - to_months(12 * year(x) + month(x)))]"
    sql = f"SELECT {shown}, typeof(x) FROM (SELECT {expression} AS x)"
    ((found, kind),) = engine.execute(sql).fetchall()
    expected = {"null": None, "interval": [value.months, value.value]}.get(value.kind, value.value)
    assert found == expected, expression
    assert isinstance(found, Decimal) == (value.kind == "decimal"), expression
    assert kind.partition("(")[0] == TYPES.get(value.kind, kind), expression
    assert value.bits > 32 or kind != "BIGINT" or value.kind == "null", expression


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMP", "TIMESTAMPTZ"])
def test_parts_of_an_interval_are_added_in_duckdbs_order(
    engine: duckdb.DuckDBPyConnection, kind: str
) -> None:
    days, rests = ["03-01", "03-30", "03-31", "05-15"], ["22 hours", "-1 day", "2 days -1 hour"]
    for day, sign, rest in product(days, "+-", rests):
        expression = f"{kind} '2026-{day}' {sign} INTERVAL '1 month {rest}'"
        value, _ = evaluated(expression)
        assert value is not None or (kind == "TIMESTAMPTZ" and day != "05-15")
        if value is not None:
            check(engine, expression, value)


def test_fractions_and_times_in_an_interval_have_duckdbs_value(
    engine: duckdb.DuckDBPyConnection,
) -> None:
    counts = ["1.5", "-1.5", "0.25", "-0.75", "7.0", "2.50", "1000.75", "0.1"]
    times = ["12:00:00", "0:00:01", "168:30:59", "-12:00:00", "12:00"]
    parts = [f"{count} {unit}s" for count, unit in product(counts, UNITS)]
    known = set()
    for text in [*parts, *times, *map(" ".join, product(["-1 day", "1.5 hours"], times))]:
        value, _ = evaluated(expression := f"INTERVAL '{text}'")
        if value is not None:
            known.add(text)
            check(engine, expression, value)
            assert engine.execute(f"SELECT day({expression})").fetchall() == [(value.days,)], text
    assert known >= {"1.5 days", "-0.75 weeks", "7.0 months", "12:00:00", "-1 day 168:30:59"}


@pytest.mark.parametrize("kind", ["TIMESTAMP", "TIMESTAMPTZ"])
def test_difference_of_timestamps_has_duckdbs_days(
    engine: duckdb.DuckDBPyConnection, kind: str
) -> None:
    times = ["1970-01-01", "2024-01-31 23:59:59.9995", "2024-02-01", "2026-03-31 01:02:03"]
    for end, start in product(times, repeat=2):
        value, _ = evaluated(expression := f"{kind} '{end}' - {kind} '{start}'")
        assert value is not None
        check(engine, expression, value)
        assert engine.execute(f"SELECT day({expression})").fetchall() == [(value.days,)]


def test_string_is_unchanged_only_if_duckdb_finds_no_match(
    engine: duckdb.DuckDBPyConnection,
) -> None:
    rng, known = random.Random(1), 0
    atoms = [*"12:-^$()|.?*+ ", r"\d", r"\D", r"\s", r"\.", r"[\d.]", "[-+]", "[^1]", "{2}"]
    for _ in range(600):
        pattern = "".join(rng.choices(atoms, k=rng.randint(0, 5)))
        text = "".join(rng.choices("12:-+. a", k=rng.randint(0, 6)))
        value, _ = evaluated(expression := f"regexp_replace('{text}', '{pattern}', '')")
        if value is not None:
            known += 1
            check(engine, expression, value)
            assert not engine.sql(f"SELECT regexp_matches('{text}', '{pattern}')").fetchall()[0][0]
    assert known > 100


def test_random_expressions_have_duckdbs_value(engine: duckdb.DuckDBPyConnection) -> None:
    rng, known = random.Random(1), 0
    for _ in range(600):
        expression = _Generator(rng, rng.randint(1, 3))[rng.choice("nddtttisb")]
        value, _ = evaluated(expression)
        if value is not None:
            known += 1
            check(engine, expression, value)
    assert known > 150


@pytest.mark.parametrize(
    ("expression", "fixed"),
    [
        ("DATE '1992-06-01' + 134", []),
        ("CAST('1992-06-01' AS DATE) + CAST(134 AS INTEGER)", []),
        ("DATE '1992-06-01' + INTERVAL '134 days'", []),
        ("DATE '1992-06-01' + INTERVAL 134 DAY - INTERVAL '1' MONTH", []),
        ("DATE '1992-06-01' + CAST(3.0 AS DOUBLE) * INTERVAL '1 days' + to_days(4)", []),
        ("TIMESTAMP '1992-06-01 10:00:00'::DATE + '1 months -1 days'::INTERVAL", []),
        ("last_day(make_date(2024, 2, 3))", []),
        ("to_timestamp(1700000000123 / 1000.0) - INTERVAL '7d'", []),
        ("time_bucket(INTERVAL '5m', TIMESTAMP '2024-04-05T01:02:03.000Z')", []),
        ("to_timestamp(CAST('1700000000.0' AS DOUBLE))", []),
        ("CASE WHEN 30 > 0 AND 2024 BETWEEN 0 AND 9999 THEN make_date(2024, 1, 1) + 30 END", []),
        ("date_trunc('month', timezone('UTC', epoch_ms(1700000000000)))", ["'month'", "'UTC'"]),
        ("DATE '2024-05-06' + TIME '10:30'", []),
        ("coalesce(CAST(nullif('', '') AS DATE), NULL::TIMESTAMP, '2024-05-06')", []),
        ("DATE '2024-05-06' - CASE 'w' WHEN 'd' THEN to_days(1) WHEN 'w' THEN to_days(7) END", []),
        ("regexp_replace('2024' || '-05-06', '^\\d\\D', '')::DATE", ["'^\\d\\D'", "''"]),
        ("strptime('03.02.2024', '%d.%m.%Y')", ["'%d.%m.%Y'"]),
        ("make_date(date_part('year', DATE '2024-05-06')::INT, 1, 1)", ["'year'"]),
    ],
)
def test_ends_of_periods_are_known_and_have_parameters(
    engine: duckdb.DuckDBPyConnection, expression: str, fixed: list[str]
) -> None:
    value, found = evaluated(expression)
    assert value is not None
    check(engine, expression, value)
    assert found == fixed

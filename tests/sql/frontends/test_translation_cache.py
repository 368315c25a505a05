"""Cached translations equal uncached ones, for any literals, parameters and sessions."""

# ruff: noqa: E501 - a statement is easier to read in one line

from __future__ import annotations

import datetime as dt
import random
import re
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from decimal import Decimal
from functools import partial
from typing import Any

import mysql_cases
import postgres_oracle
import pytest
from literal_mutations import NUMBERS, STRINGS, commented, mutated

from accel_dask.errors import AccelError, UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.sql.cache import StatementCache
from accel_dask.sql.compose import identifier
from accel_dask.sql.frontends.cache.translations import CachingTranslator, NotSeparable
from accel_dask.sql.frontends.mysql import queries as mysql_queries
from accel_dask.sql.frontends.mysql import scope
from accel_dask.sql.frontends.mysql import translator as mysql_translator
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.parse import marks
from accel_dask.sql.frontends.mysql.parse import parse as parse_mysql
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.syntax import tokens as postgres_tokens
from accel_dask.sql.frontends.postgres.syntax.statements import parse
from accel_dask.sql.frontends.postgres.syntax.tree import QueryText
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters
from accel_dask.sql.frontends.postgres.translate.queries import translate
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator
from accel_dask.sql.lexer.fingerprint import DUCKDB, MYSQL, POSTGRES

pytestmark = pytest.mark.property

COLUMNS = {
    "id": "BIGINT", "i": "INTEGER", "k": "SMALLINT", "n": "DECIMAL(12,2)", "r": "FLOAT",
    "f": "DOUBLE", "x": "DOUBLE", "y": "BOOLEAN", "d": "DATE", "ts": "TIMESTAMP", "t": "VARCHAR",
    "tz": "TIMESTAMP WITH TIME ZONE", "tm": "TIME", "c": "TIME", "bin": "BLOB",
}  # fmt: skip
POSTGRES_COLUMNS = COLUMNS | {"s": "SMALLINT", "b": "BIGINT", "a": "INTEGER[]", "v": "INTERVAL"}
MYSQL_COLUMNS = COLUMNS | {"s": "VARCHAR", "b": "BOOLEAN"}
SHARED = (
    "SELECT i FROM u WHERE id = 5 AND t = 'a'",
    "SELECT i, 'a', 1 + 2 FROM u WHERE k IN (1, 2) OR NOT t NOT IN ('a') OR i BETWEEN 1 AND 2 ORDER BY 1 LIMIT 5",
    "SELECT i FROM u WHERE d >= '2013-01-01' AND ts < TIMESTAMP '2013-01-01 10:00:00' AND tz > '2013-01-01'",
    "SELECT i FROM u WHERE n > -1.5 AND r IN (1, 2) AND t LIKE 'a%' AND i = '5' AND lower(t) <> 'a' AND d IN ('2013-01-01')",
    "WITH w AS (SELECT i FROM u WHERE i > 1) SELECT (SELECT max(i) FROM u WHERE i < 7) FROM w WHERE i IN (SELECT k FROM u WHERE t = 'a' AND w.i <> 3)",
    "SELECT q FROM (SELECT avg(i) AS q FROM u WHERE i > 1 GROUP BY k) z WHERE q > 1.5 UNION SELECT i FROM u WHERE 1 = 1 AND ts > now() - INTERVAL '1' DAY",
)  # fmt: skip


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record each text that the parser of either dialect reads."""
    statements: list[str] = []

    def record(module: object, name: str) -> None:
        original = getattr(module, name)
        monkeypatch.setattr(
            module, name, lambda text, *rest: (statements.append(text), original(text, *rest))[1]
        )

    record(postgres_tokens, "_tokenize")
    record(mysql_translator, "parse")
    return statements


class Locks:
    """Counts how often a translator starts expensive work."""

    count = 0

    def __call__(self) -> AbstractContextManager[None]:
        self.count += 1
        return nullcontext()


def outcome(function: Callable[..., object], *arguments: object) -> str:
    """Return the result or error by its `repr`, because equality ignores the scale of a type."""
    try:
        return repr(function(*arguments))
    except AccelError as error:
        return repr(error)


def postgres_context(
    user: str = "ann", columns: dict[str, str] = POSTGRES_COLUMNS, pid: int = 1, **settings: str
) -> Context:
    def columns_of(name: str) -> tuple[Column, ...]:
        if not columns:
            raise UnknownTable(name)
        return tuple(Column(name=key, type=kind) for key, kind in columns.items())

    principal = Principal(user, TenantId("acme"), roles=("admin",))
    return Context(
        principal=principal,
        settings={**initial_settings(principal), **settings},
        process_id=lambda: pid,
        columns_of=columns_of,
        parameters=Parameters([], ()),
    )


def assert_same_in_postgres(
    translator: PostgresTranslator, sql: str, context: Context, lock: Any = nullcontext
) -> None:
    def run(*, is_cached: bool) -> object:
        parameters = replace(context.parameters, kinds=list(context.parameters.kinds))
        own = replace(context, parameters=parameters, datasets={})
        if is_cached:
            (query,) = translator.split(sql, lock)
            assert query == QueryText(sql.strip())
            return translator.translate(query.text, own, lock), own.datasets, parameters.kinds
        (tree,) = parse(sql).trees.values()
        return translate(tree, own), own.datasets, parameters.kinds

    assert outcome(lambda: run(is_cached=True)) == outcome(lambda: run(is_cached=False)), sql


def mysql_context(columns: dict[str, str] = MYSQL_COLUMNS, **changes: Any) -> scope.Context:
    outputs = tuple(
        scope.Output(name, identifier(name), sql_type(kind)) for name, kind in columns.items()
    )
    context = scope.Context(
        table=lambda _, name: scope.Relation(name, outputs),
        variable=lambda _: 1,
        facts={"USER": "ann"},
        now=lambda: dt.datetime.fromisoformat("2026-01-01"),
    )
    return replace(context, **changes)


def assert_same_in_mysql(
    translator: MySqlTranslator,
    sql: str,
    context: scope.Context,
    values: tuple[Any, ...] = (),
    lock: Any = nullcontext,
) -> None:
    def uncached() -> object:
        tree = parse_mysql(text)
        parameters = dict(zip(marks(tree), values, strict=True))
        return mysql_queries.translate(tree, replace(context, parameters=parameters))

    (text,) = translator.split(sql)
    found = outcome(lambda: translator.translate(text, context, values, compile_lock=lock))
    assert found == outcome(uncached), (sql, values)


@pytest.mark.parametrize("sql", SHARED)
def test_other_literals_and_comments(sql: str) -> None:
    cache = StatementCache()  # As in a gateway, the dialects share it.
    rng, postgres, mysql = random.Random(1), PostgresTranslator(cache), MySqlTranslator(cache)
    for number in range(60):
        share = 0.25 if number else 0
        variant = commented(rng, mutated(rng, POSTGRES, sql, share))
        assert_same_in_postgres(postgres, variant, postgres_context())
        assert_same_in_mysql(
            mysql, f"/* ' */ {mutated(rng, MYSQL, sql, share)} # '", mysql_context()
        )


def test_postgres_corpus_as_conditions() -> None:
    rng, translator = random.Random(2), PostgresTranslator()
    for case in postgres_oracle.cases("same") + postgres_oracle.cases("analysts"):
        is_query = postgres_oracle.query(case) == case
        sql = case if is_query else f"SELECT id FROM kinds WHERE ({case}) IS NULL"
        if POSTGRES.fingerprint(sql).literals:
            for share in 0, 0.3, 0.6:
                assert_same_in_postgres(
                    translator, mutated(rng, POSTGRES, sql, share), postgres_context()
                )


def test_mysql_corpus_as_conditions() -> None:
    rng, translator = random.Random(3), MySqlTranslator()
    for case in (case for section in mysql_cases.cases().values() for case in section):
        items = case.removeprefix("SELECT ").removesuffix(" FROM t ORDER BY id")
        try:
            expressions = parse_mysql(case).expressions if case.endswith("t ORDER BY id") else ()
        except AccelError:
            continue
        written = [
            node.meta["written"] for node in expressions if node.meta.get("written", "~") in items
        ]
        statements = [f"SELECT id FROM t WHERE ({item}) IS NULL" for item in written[:3]]
        for sql in statements or [case] * ("WHERE" in case):
            for share in 0, 0.3, 0.6:
                assert_same_in_mysql(translator, mutated(rng, MYSQL, sql, share), mysql_context())


@pytest.mark.parametrize("zone", ["UTC", "Europe/London", "Asia/Kolkata"])
@pytest.mark.parametrize("condition", ["tz >= '{}'", "ts < '{}'", "tz BETWEEN '{}' AND '{}'"])
def test_postgres_timestamps(zone: str, condition: str) -> None:
    rng, translator = random.Random(6), PostgresTranslator()
    parts = (
        ["2025-07-01", "2024-02-29", "2025-10-26", "1000-01-01", "2025-02-29", "0001-01-01"],
        ["T01:30:00", " 00:00:00", " 23:59:59", "T24:00:00", " 10:00:60", " 10:60:00"],
        ["", "", ".5", ".000", ".999999", ".9999995"],
        ["Z", "", "+00", "-03:30", "+14", "+15", "+01:60", " UTC"],
    )
    for number in range(150):
        values = ("".join(rng.choice(part[: 2 + number // 10]) for part in parts) for _ in "ab")
        sql = f"SELECT i FROM u WHERE {condition.format(*values)}"
        context = postgres_context(timezone=rng.choice([zone, zone, "UTC"]))
        assert_same_in_postgres(translator, sql, context)


def test_mysql_words_with_quotation_marks() -> None:
    translator, context = MySqlTranslator(), mysql_context(variable=lambda _: "utf8mb4_0900_ai_ci")
    sql = "SELECT id FROM u WHERE s = '{0}' OR s IN ('{0}', 'x')"
    for word in "Bonn", "Chef''s", '"Ulm"', "Lyon":
        assert_same_in_mysql(translator, sql.format(word), context)


@pytest.mark.parametrize("collation", ["utf8mb4_bin", "utf8mb4_0900_ai_ci"])
@pytest.mark.parametrize(
    "subject", ["s", "t", "s COLLATE utf8mb4_bin", "s COLLATE utf8mb4_general_ci", "MONTHNAME(d)"]
)
def test_mysql_compiled_strings_follow_the_collation(collation: str, subject: str) -> None:
    columns = MYSQL_COLUMNS | {"t": "ENUM('b', 'a')"}
    translator, context = MySqlTranslator(), mysql_context(columns, variable=lambda _: collation)
    for test in "= '{0}'", "< '{0}'", "NOT IN ('{0}', 'x{0}')", "BETWEEN '{0}' AND 'z'":
        for word in "1", "2", "Ab", "Cd", "3", "Sample 0", "é", "it''s", "Ef":
            sql = f"SELECT id FROM u WHERE {subject} {test.format(word)}"
            assert_same_in_mysql(translator, sql, context)


def test_mysql_rounding_follows_the_length_of_a_list() -> None:
    translator = MySqlTranslator()
    for condition in "k IN ({})", "(k IN ({}) AND i > 0)", "i > 0 AND (k IN ({}))":
        for items in "1", "1, 2", "3":
            where = condition.format(items)
            sql = f"SELECT k, sum(n / 7) FROM u WHERE {where} GROUP BY k"
            assert_same_in_mysql(translator, sql, mysql_context())


def test_compiled_predicates() -> None:
    """A predicate is compiled when it recurs, so each one runs with many values."""
    rng, postgres, mysql = random.Random(9), PostgresTranslator(), MySqlTranslator()
    values = {
        "n": [*NUMBERS, "20250101"],
        "s": [*(one.replace("'", "''") for one in STRINGS if "\\" not in one), "Ab", "Cd", "é"],
        "d": ["2025-03-30", "2024-02-29", "2025-02-29", "2025-03-30T02:30:00", "2025-1-2 3:04"],
        "i": ["3 days", "1 month", "90 minutes", "1 day 2 hours", "0 days", "5"],
    }
    conditions = (
        "id = {n}", "n >= -{n}", "{n} < f", "r BETWEEN {n} AND {n}", "k IN ({n}, {n}, {n})",
        "d > {n}", "t = '{s}'", "t IN ('{s}', '{s}')", "t > '{s}' OR '{s}' = t", "t LIKE '{s}'",
        "d IN ('{d}', '{d}')", "ts < DATE '{d}'", "tz BETWEEN '{d}' AND '{d}'", "t = '{d}'",
        "d >= DATE '{d}' + {n}", "tz > now() - INTERVAL '{i}'", "d < now() - INTERVAL '{n}' DAY",
        "ts >= date_trunc('day', TIMESTAMP '{d}')", "i / {n} > round(n, {n})",
    )  # fmt: skip
    for condition in conditions:
        for _ in range(20):
            where = re.sub(r"\{(.)\}", lambda found: rng.choice(values[found[1]]), condition)
            sql, zone = f"SELECT i FROM u WHERE {where}", rng.choice(["UTC", "Europe/Berlin"])
            assert_same_in_postgres(postgres, sql, postgres_context(timezone=zone))
            assert_same_in_mysql(mysql, sql, mysql_context())


@pytest.mark.parametrize(
    "condition",
    [
        "tz >= '2025-01-{0}T10:00:00Z' AND t IN ('a', 'b{0}') AND id = {0}",
        "d >= DATE '2025-01-01' + {0} AND d < make_date(2025, 1, {0})",
        "ts > date_trunc('day', now()) - INTERVAL '{0} days'",
    ],
)
def test_recurring_predicates_skip_the_rules(
    condition: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    translator = PostgresTranslator()
    for day in 10, 11, 12:
        if day == 12:
            monkeypatch.setattr(translator, "_translate_predicate", None)
        sql = f"SELECT i FROM u WHERE {condition.format(day)}"
        assert_same_in_postgres(translator, sql, postgres_context())


@pytest.mark.parametrize("collation", ["utf8mb4_bin", "utf8mb4_0900_ai_ci"])
def test_mysql_computed_operands(collation: str) -> None:
    rng, translator = random.Random(10), MySqlTranslator()
    values = {
        "n": ["1", "2", "30", "0", "1.5", "1e1", "20250101", "9999999"],
        "s": ["Ab", "B", "b", "2025", "", "é", "it''s"],
        "d": ["2025-03-31", "2024-02-29", "2025-03-30 02:30:00.5", "2025-02-29", "0000-00-00"],
    }
    conditions = (
        "ts BETWEEN CURDATE() - INTERVAL {n} MONTH AND NOW()", "DATE(ts) IN (CURDATE(), '{d}')",
        "d > CURDATE() - {n}", "d <= LAST_DAY(ADDDATE('{d}', {n}))", "-{n} < n / 3",
        "d >= DATE_FORMAT(NOW() - INTERVAL {n} DAY, '%Y-%m-01')", "i > INSTR('{s}', '{s}')",
        "id > UNIX_TIMESTAMP() - {n} OR YEAR(d) = {n}", "LEFT(s, {n}) IN ('{s}', '{s}')",
        "LOWER(s) >= '{s}'", "s = UPPER('{s}')", "(i IN ({n}, {n})) = k",
    )  # fmt: skip
    for condition in conditions:
        for day in range(1, 16):
            where = re.sub(r"\{(.)\}", lambda found: rng.choice(values[found[1]]), condition)
            now = partial(dt.datetime.fromisoformat, f"2026-01-{day:02} 10:00:{day:02}")
            context = mysql_context(variable=lambda _: collation, now=now)
            assert_same_in_mysql(translator, f"SELECT i FROM u WHERE {where}", context)


@pytest.mark.parametrize(
    "condition",
    [
        "DATE(ts) >= DATE_SUB(CURDATE(), INTERVAL {0} DAY) AND ts < NOW() AND i > -{0}",
        "d BETWEEN STR_TO_DATE('{0}.1.2025', '%d.%m.%Y') AND '2025-02-{0}' AND s IN ('a{0}', 'b')",
    ],
)
def test_recurring_mysql_predicates_skip_the_rules(
    condition: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    translator = MySqlTranslator()
    for day in 10, 11, 12:
        context = mysql_context(now=partial(dt.datetime.fromisoformat, f"2026-01-{day}"))
        sql = f"SELECT i FROM u WHERE {condition.format(day)}"
        if day == 12:
            monkeypatch.setattr(translator, "_translate_predicate", None)
        assert_same_in_mysql(translator, sql, context)


def test_any_arrangement_of_predicates() -> None:
    """The layout is found without a parser, so it must survive misleading text."""
    rng, postgres, mysql = random.Random(8), PostgresTranslator(), MySqlTranslator()
    atoms = (
        "i = 1", "t = ' AND '", "k IN (1, 2)", "i BETWEEN 1 AND 2", "u.i > 1.", "y", "1", "NULL",
        "CASE WHEN i = 1 AND y THEN y END", "i BETWEEN (SELECT 1) AND k", "n > 1.5::numeric(5, 1)",
        "1. BETWEEN (SELECT 1) AND k", "random() < 0.5", "RAND() < 0.5", "count(*) > 1", "offset",
        "i IS DISTINCT FROM 2", "t || 'a' = 'b'", "u.where = 1", "to_json(u) IS NULL", "",
    )  # fmt: skip
    patterns = (
        "{} AND {}", "{} AND {} AND {}", "{} OR {}", "{}OR {} AND {}", "({})", "NOT {}", "{} && {}",
        "{} XOR {}", "EXISTS (SELECT 1 FROM u v WHERE {})", "coalesce({}, {})", "({}) IS NULL",
    )  # fmt: skip
    queries = (
        "SELECT i FROM u WHERE {}",
        "SELECT k, count(*) FROM u WHERE {} GROUP BY k HAVING count(*) > 1 AND k < 5",
        "SELECT (SELECT 1 FROM u WHERE {}) AS `from` FROM u JOIN (SELECT 1 AS z) j ON i = z AND y",
        "SELECT * FROM (SELECT i FROM u WHERE {} LIMIT 3) a UNION SELECT k FROM u WHERE {}",
    )

    def filled(pattern: str, depth: int) -> str:
        choices = [rng.choice(atoms[:10] * 4 + atoms) for _ in "abc"]
        if depth:
            choices = [
                rng.choice([one, filled(rng.choice(patterns), depth - 1)]) for one in choices
            ]
        return pattern.format(*choices)

    for _ in range(250):
        sql = filled(rng.choice(queries), 2).strip()
        assert_same_in_postgres(postgres, sql.replace("`", '"'), postgres_context())
        assert_same_in_mysql(mysql, sql, mysql_context())


def _translated(dialect: str) -> Callable[[str], str]:
    postgres, mysql = PostgresTranslator(), MySqlTranslator()

    def translated(sql: str) -> str:
        if dialect == "mysql":
            return mysql.translate(*mysql.split(sql), mysql_context()).sql
        (query,) = postgres.split(sql)
        assert isinstance(query, QueryText)
        return postgres.translate(query.text, postgres_context()).sql

    return translated


@pytest.mark.parametrize("dialect", ["postgres", "mysql"])
def test_no_text_is_parsed_twice(dialect: str, parsed: list[str]) -> None:
    translated = _translated(dialect)
    tile = "SELECT k, {} FROM u WHERE {} GROUP BY k"
    translated(tile.format("sum(n)", "d >= '2025-01-01' AND t IN ('a')"))
    translated(tile.format("max(n)", "i = 5"))
    translated("SELECT min(n) FROM u")
    for word in "sum", "max", "min", "2025", "IN (", "= 5":
        assert " ".join(parsed).count(word) == 1
    parsed.clear()
    translated(tile.format("sum(n)", "i = 6 AND t IN ('b', 'c')"))
    translated(tile.format("max(n)", "t IN ('d') AND d >= '2026-02-03' AND i = 7"))
    assert not parsed


@pytest.mark.parametrize("dialect", ["postgres", "mysql"])
@pytest.mark.parametrize(
    "condition",
    [
        "tz >= '2025-01-{0} 10:00:{0}' AND d < DATE '2025-02-{0}'",
        "d >= DATE '2025-01-01' + INTERVAL '{0}' DAY",
        "ts > now() - INTERVAL '{0}' HOUR",
        "(id = {0} AND t IN ('a', 'b{0}')) OR n BETWEEN 1.{0} AND {0}",
        "(i IN (SELECT k FROM u WHERE t = 'a{0}') AND (id > {0}))",
    ],
)
def test_new_values_keep_the_fingerprint(dialect: str, condition: str, parsed: list[str]) -> None:
    translated = _translated(dialect)
    first = translated(f"SELECT i FROM u WHERE {condition.format(10)}")
    parsed.clear()
    second = translated(f"SELECT i FROM u WHERE {condition.format(28)}")
    assert not parsed
    assert first != second
    assert DUCKDB.fingerprint(first).key == DUCKDB.fingerprint(second).key


@pytest.mark.parametrize("sql", SHARED)
def test_joined_parts_equal_the_whole_query(sql: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def inseparable(*_: object) -> None:
        raise NotSeparable

    monkeypatch.setattr(CachingTranslator, "_by_rules", inseparable)
    test_other_literals_and_comments(sql)


def test_joined_parts_keep_the_order_of_mysql_parameters() -> None:
    sql = "SELECT ? AS a FROM u WHERE i > ? AND RAND() < ? AND k BETWEEN ? AND ? LIMIT ?"
    assert_same_in_mysql(MySqlTranslator(), sql, mysql_context(), (1, 2, 3, 4, 5, 6))


@pytest.mark.parametrize(
    "script",
    [
        "EXPLAIN {}",
        "COPY ({}) TO STDOUT",
        "BEGIN; DECLARE c CURSOR FOR {}; FETCH 10 FROM c",
        "SET timezone = 'UTC'; /* ; */ {} ; VALUES (1);",
        "{}; DROP TABLE u",
    ],
)
def test_commands_are_split_as_the_parser_splits_them(script: str) -> None:
    translator = PostgresTranslator()
    odd = (
        "SELECT ')', \";\"",
        "(TABLE u) LIMIT 1",
        "SELECT (1",
        "SELECT 1)",
        "SELECT 1 +",
        "SHOW x",
    )
    for sql in map(script.format, (*SHARED, *odd, "")):
        assert outcome(translator.split, sql) == outcome(lambda x: parse(x).statements, sql)


def test_similar_predicates_in_different_queries() -> None:
    rng, translator = random.Random(7), PostgresTranslator()
    tests = ("= {}", "< {}", "= -{}", "IN ({}, {})", "IN ({}, NULL)", "BETWEEN {} AND {}")
    for number in range(100):
        test, kind = rng.choice(tests), rng.choice([NUMBERS, ["'a'", "'2025-07-01 10:00:00Z'"]])
        sql = f"SELECT i AS a{number} FROM u WHERE {rng.choice(['i', 'id', 't', 'tz'])} {test}"
        columns = POSTGRES_COLUMNS | {"i": rng.choice(["INTEGER", "UTINYINT", "ENUM('a')"])}
        context = postgres_context(columns=columns, timezone=rng.choice(["UTC", "Asia/Kolkata"]))
        for _ in range(3):
            assert_same_in_postgres(translator, sql.format(*rng.choices(kind, k=2)), context)


def test_postgres_schema_name_follows_the_values_of_strings() -> None:
    translator = PostgresTranslator()
    for items, expected in {
        "'public'": "public",
        "'other'": "acme",
        "'acme', $$public$$": "acme",
        "$$public$$, 'acme'": "public",
        "'x' IN ('public', 'acme')": "public",
        "'x' IN ('acme', 'public')": "acme",
        r"E'\x70ublic'": "public",
        r"E'\tpublic'": "public",
        "$public$x$public$": "acme",
        "1 AS public /* 'public' */": "acme",
    }.items():
        sql = translator.translate(f"SELECT current_schema(), {items}", postgres_context()).sql
        assert sql.startswith(f"SELECT '{expected}' AS"), items


def test_postgres_parameters() -> None:
    rng, translator = random.Random(4), PostgresTranslator()
    statements = (
        "SELECT i FROM u WHERE id = $1 AND t = $2",
        "SELECT $1, i FROM u WHERE k IN ($1, 3) AND t LIKE $2 LIMIT $1",
    )
    for _ in range(200):
        kinds = [rng.choice([types.INT2, types.INT8, types.NUMERIC, types.UNKNOWN]), types.TEXT]
        strings = (rng.choice([*NUMBERS, None, "-1", "x"]), rng.choice([*STRINGS, None]))
        parameters = Parameters(kinds, strings if rng.random() < 0.9 else None)
        context = replace(postgres_context(), parameters=parameters)
        assert_same_in_postgres(translator, rng.choice(statements), context)


def test_mysql_parameters() -> None:
    rng, translator = random.Random(5), MySqlTranslator()
    numbers = [1, 1.0, Decimal("1.0"), Decimal("1.00"), -1, 2**63, None, "1", b"1"]
    for _ in range(200):
        values = rng.choice(numbers[:4]), rng.choice(numbers), rng.choice([*STRINGS, 1, None])
        sql = "SELECT ? FROM u WHERE id = ? AND s = ?"
        assert_same_in_mysql(translator, sql, mysql_context(), values)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT current_user, pg_backend_pid() FROM u WHERE id = 5",
        "SELECT tz::date, * FROM u WHERE id = 5",
        "SELECT i FROM u WHERE t = current_user AND tz > '2013-01-01' AND i <> pg_backend_pid()",
        "SELECT i FROM u WHERE t = current_setting('application_name')",
        "SELECT setting FROM pg_settings WHERE name = 'application_name'",
    ],
)
def test_postgres_session_and_schema_changes(sql: str) -> None:
    translator = PostgresTranslator()
    changed = (
        postgres_context("bob"),
        postgres_context(pid=2),
        postgres_context(timezone="Europe/Berlin"),
        postgres_context(application_name="x"),
        postgres_context(search_path="other"),
        postgres_context(columns=POSTGRES_COLUMNS | {"id": "VARCHAR", "t": "DATE"}),
        postgres_context(columns={}),
    )
    for context in changed:
        assert_same_in_postgres(translator, sql, postgres_context())
        assert_same_in_postgres(translator, sql, context)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT USER(), @@autocommit, t.* FROM t WHERE id = 5",
        "SELECT NOW() FROM t WHERE id = 5",
        "SELECT i FROM t WHERE s = USER() AND i = @@autocommit AND ts > NOW() AND id = 5",
    ],
)
def test_mysql_session_and_schema_changes(sql: str) -> None:
    translator = MySqlTranslator()
    changed = (
        mysql_context(facts={"USER": "bob"}),
        mysql_context(variable=lambda _: 1.0),
        mysql_context(now=lambda: dt.datetime.fromisoformat("2027-01-01")),
        mysql_context(MYSQL_COLUMNS | {"id": "DOUBLE"}),
    )
    for context in changed:
        assert_same_in_mysql(translator, sql, mysql_context())
        assert_same_in_mysql(translator, sql, context)
    assert translator.translate(sql, mysql_context(), row_limit=7).sql.endswith(" LIMIT 7")


def test_hits_do_not_take_the_compile_lock() -> None:
    postgres, mysql, locks = PostgresTranslator(), MySqlTranslator(), Locks()
    for n in range(1, 12):
        sql = (
            f"/* {n} */ SELECT i FROM u WHERE id = {10**n} AND t = '{'é' * n}' AND d > '2013-01-{n + 10}' "
            f"AND k IN ({', '.join('1' * n)}) AND ts > now() - INTERVAL '1' DAY AND t <> "
        )
        parameters = Parameters([types.TEXT], [str(n)])
        context = replace(postgres_context(f"user{n}", pid=n), parameters=parameters)
        assert_same_in_postgres(postgres, f"{sql} $1", context, locks)
        now = dt.datetime.fromisoformat(f"20{n + 10}-01-01")
        assert_same_in_mysql(
            mysql, f"{sql} ?", mysql_context(now=lambda now=now: now), (str(n),), locks
        )
        postgres.split("BEGIN", locks)
    assert locks.count == 4  # The first split of each text, and one translation per dialect.

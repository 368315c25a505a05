"""Cached translations equal uncached ones, for any literals, parameters and sessions."""

# ruff: noqa: E501 - a statement is easier to read in one line

from __future__ import annotations

import datetime as dt
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from decimal import Decimal
from typing import Any

import mysql_cases
import postgres_oracle
import pytest
from literal_mutations import NUMBERS, STRINGS, commented, mutated

from accel_dask.errors import AccelError, UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.sql.frontends.cache import conditions
from accel_dask.sql.frontends.mysql import queries as mysql_queries
from accel_dask.sql.frontends.mysql import scope
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.parse import marks
from accel_dask.sql.frontends.mysql.parse import parse as parse_mysql
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator
from accel_dask.sql.frontends.postgres import templates, types
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.syntax.statements import parse
from accel_dask.sql.frontends.postgres.syntax.tree import QueryText
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters
from accel_dask.sql.frontends.postgres.translate.queries import translate
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator
from accel_dask.sql.lexer.fingerprint import MYSQL, POSTGRES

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


@pytest.fixture(autouse=True)
def _fail_on_logged_errors(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail if the cache logged one of its own bugs, which it does not raise."""
    yield
    assert not [record for record in caplog.get_records("call") if record.exc_info]


class Turns:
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
        process_id=pid,
        columns_of=columns_of,
        parameters=Parameters([], ()),
    )


def assert_same_in_postgres(
    translator: PostgresTranslator, sql: str, context: Context, turn: Any = nullcontext
) -> None:
    def run(*, is_cached: bool) -> object:
        parameters = replace(context.parameters, kinds=list(context.parameters.kinds))
        own = replace(context, parameters=parameters, datasets={})
        if is_cached:
            (query,) = translator.split(sql, turn)
            assert query == QueryText(sql.strip())
            return translator.translate(query.text, own, turn), own.datasets, parameters.kinds
        (tree,) = parse(sql).trees.values()
        return translate(tree, own), own.datasets, parameters.kinds

    assert outcome(lambda: run(is_cached=True)) == outcome(lambda: run(is_cached=False)), sql


def mysql_context(columns: dict[str, str] = MYSQL_COLUMNS, **changes: Any) -> scope.Context:
    outputs = tuple(
        scope.Output(name, f'"{name}"', sql_type(kind)) for name, kind in columns.items()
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
    turn: Any = nullcontext,
) -> None:
    def uncached() -> object:
        tree = parse_mysql(text)
        parameters = dict(zip(marks(tree), values, strict=True))
        return mysql_queries.translate(tree, replace(context, parameters=parameters))

    (text,) = translator.split(sql)
    found = outcome(lambda: translator.translate(text, context, values, turn=turn))
    assert found == outcome(uncached), (sql, values)


@pytest.mark.parametrize("sql", SHARED)
def test_other_literals_and_comments(sql: str) -> None:
    rng, postgres, mysql = random.Random(1), PostgresTranslator(), MySqlTranslator()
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


def test_new_timestamps_are_not_translated(monkeypatch: pytest.MonkeyPatch) -> None:
    translator = PostgresTranslator()
    sql = "SELECT i FROM u WHERE tz >= '{0}T10:00:00Z' AND ts < '{0} 10:00:00'"
    translator.translate(sql.format("2025-01-01"), postgres_context())
    monkeypatch.delattr(templates, "Expressions")
    assert_same_in_postgres(translator, sql.format("2026-07-01"), postgres_context())


def test_new_words_are_not_translated_unless_they_have_quotation_marks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    translator, context = MySqlTranslator(), mysql_context(variable=lambda _: "utf8mb4_0900_ai_ci")
    sql = "SELECT id FROM u WHERE s = '{0}' OR s IN ('{0}', 'x')"
    for word in "Bonn", "Chef''s", '"Ulm"':
        assert_same_in_mysql(translator, sql.format(word), context)
    monkeypatch.delattr("accel_dask.sql.frontends.mysql.templates.QueryTranslator")
    assert_same_in_mysql(translator, sql.format("Lyon"), context)


def test_predicates_share_templates_across_forms(monkeypatch: pytest.MonkeyPatch) -> None:
    translator = PostgresTranslator()
    period = "tz BETWEEN '{0}T10:00:00Z' AND '{0}T11:00:00Z'"
    first = f"SELECT i FROM u WHERE {period} AND t IN ('a')"
    translator.translate(first.format("2025-01-01"), postgres_context())
    monkeypatch.delattr(conditions, "_verbatim_template")
    second = f"SELECT 1, 'x' FROM u WHERE t IN ('b', 'c') AND {period}"
    translator.translate(second.format("2025-02-02"), postgres_context())
    monkeypatch.delattr(templates, "Expressions")
    assert_same_in_postgres(translator, second.format("2026-07-01"), postgres_context())


def test_similar_predicates_in_different_forms() -> None:
    rng, translator = random.Random(7), PostgresTranslator()
    tests = ("= {}", "< {}", "= -{}", "IN ({}, {})", "IN ({}, NULL)", "BETWEEN {} AND {}")
    for number in range(100):
        test, kind = rng.choice(tests), rng.choice([NUMBERS, ["'a'", "'2025-07-01 10:00:00Z'"]])
        sql = f"SELECT i AS a{number} FROM u WHERE {rng.choice(['i', 'id', 't', 'tz'])} {test}"
        columns = POSTGRES_COLUMNS | {"i": rng.choice(["INTEGER", "UTINYINT", "ENUM('a')"])}
        context = postgres_context(columns=columns, timezone=rng.choice(["UTC", "Asia/Kolkata"]))
        for _ in range(3):
            assert_same_in_postgres(translator, sql.format(*rng.choices(kind, k=2)), context)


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


def test_hits_do_not_take_a_turn() -> None:
    postgres, mysql, turns = PostgresTranslator(), MySqlTranslator(), Turns()
    for n in range(1, 12):
        sql = (
            f"/* {n} */ SELECT i FROM u WHERE id = {10**n} AND t = '{'é' * n}' AND d > '2013-01-{n + 10}' "
            f"AND k IN ({', '.join('1' * n)}) AND ts > now() - INTERVAL '1' DAY AND t <> "
        )
        parameters = Parameters([types.TEXT], [str(n)])
        context = replace(postgres_context(f"user{n}", pid=n), parameters=parameters)
        assert_same_in_postgres(postgres, f"{sql} $1", context, turns)
        now = dt.datetime.fromisoformat(f"20{n + 10}-01-01")
        assert_same_in_mysql(
            mysql, f"{sql} ?", mysql_context(now=lambda now=now: now), (str(n),), turns
        )
        postgres.split("BEGIN", turns)
    assert turns.count == 4  # The first split of each text, and one translation per dialect.

"""Tests that the executor's statement check does not depend on the state of its caches."""

from __future__ import annotations

import random
import re

import duckdb
import pytest

from accel_dask.errors import AccelError, UnsupportedQuery
from accel_dask.executor.engine import statement
from accel_dask.executor.engine.statement import check_select

STATEMENTS = (
    'SELECT a1, "b2" FROM "s_c4cf6348"."main"."data" AS t3 WHERE d = DATE \'1994-07-04\' AND k = 6',
    "WITH c1 AS (SELECT 1 AS x), c2 AS (SELECT 2 AS x) SELECT * FROM c1, c2",
    "SELECT sum(x) OVER w1, sum(x) OVER w2 FROM t WINDOW w1 AS (ORDER BY x), w2 AS (ORDER BY y)",
    "SELECT #1 FROM t ORDER BY 1 LIMIT 10 OFFSET 2",
    "SELECT CAST(1e5 AS DECIMAL(15, 2)), x'AB12', 0x1F, 1_000, INT8 '7' FROM t1",
    "SELECT $1, $2 FROM t9",
    "SELECT $1, $1 FROM t9",
    "SELECT ?, 5 FROM t9",
    "SELECT 'é5' FROM t",
    "SELECT '1', '\\x41' FROM t",
    "SELECT 1; SELECT 2",
    "SELECT * FROM duckdb_tables1()",
    "SELECT * FROM read_csv2('x9')",
    "SELECT * FROM 's_12.duckdb'",
    "SELECT 'read_csv(1' FROM t",
    "SELECT 1 -- 2",
    "SELECT 1 /* 2 */",
    "INSERT INTO t1 VALUES (1)",
    "DROP TABLE t1",
    "SET threads = 9",
    "SELECT 1 FRO M 2 2",
    "SELECT '1",
    "SELECT 'it''s 1' AS \"a'1\", '--2' AS \"b'\"",
    "SELECT 1 --'\n, '2'",
    "SELECT * FROM 'S_12.DuckDB'",
    "SELECT ?1, ?2, '?'",
    "SELECT 'setseed(1)', setseed(0.1)",
    "",
)


def verdict(sql: str, check: object) -> object:
    try:
        return check(sql)  # type: ignore[operator]
    except (AccelError, duckdb.Error) as error:
        return type(error), str(error)


@pytest.mark.parametrize("sql", STATEMENTS)
def test_cached_check_matches_the_uncached_check(sql: str) -> None:
    chance = random.Random(sql)
    for _ in range(30):
        other = re.sub(r"\d", lambda _: chance.choice("0123456789"), sql)
        for each in (other, sql):
            assert verdict(each, check_select) == verdict(each, statement._check)


def test_statements_that_differ_in_digits_are_parsed_once() -> None:
    for text in (
        "SELECT 1 AS c1 FROM parsed_once_{n} WHERE x = {n}",
        "WITH c1 AS (SELECT 1), c2 AS (SELECT 2) SELECT * FROM parsed_once, c1, c2 WHERE x = {n}",
    ):
        check_select(text.format(n=10))
        before = statement._check_normalized.cache_info()
        for n in range(11, 31):
            check_select(text.format(n=n))
        after = statement._check_normalized.cache_info()
        assert after.misses == before.misses
        assert after.hits > before.hits


def test_statements_that_differ_in_strings_are_parsed_once() -> None:
    text = "SELECT 1 FROM strings_once WHERE name = '{}'"
    check_select(text.format("a"))
    before = (
        statement._check_normalized.cache_info().misses,
        statement._check_cached.cache_info().misses,
    )
    for value in ("", "Müller", "it''s", "what?", "a -- b", 'a"b', "query(1)"):
        check_select(text.format(value))
    assert (
        statement._check_normalized.cache_info().misses,
        statement._check_cached.cache_info().misses,
    ) == before


@pytest.mark.parametrize(
    "sql",
    [
        """SELECT 1 AS "'" FROM pragma_version() AS "'" """,
        "SELECT $a$'$a$ FROM pragma_version() WHERE $a$'$a$ <> $a$$a$",
    ],
)
def test_apostrophe_outside_a_string_does_not_hide_a_function(sql: str) -> None:
    with pytest.raises(UnsupportedQuery, match="pragma_version"):
        check_select(sql)


@pytest.mark.parametrize("first", ["C:\\", "$$", "$a$", "e", "e''", '"'])
@pytest.mark.parametrize("second", ["--", "/*", "read_csv(", "duckdb_tables", "setseed"])
def test_contents_of_strings_and_names_are_not_code(first: str, second: str) -> None:
    sql = f"""SELECT k AS "$b$ -- e'" FROM t WHERE k LIKE'{first}' AND k <> '{second}'"""
    assert check_select(sql) == statement.Select(0, changes_connection=False)


@pytest.mark.parametrize("string", ["e'\\''", "E'a\\''", "$$'$$", "$é$'$é$", "$€$'$€$"])
@pytest.mark.parametrize("rest", ["FROM pragma_version()", "/* a */"])
def test_special_string_hides_nothing(string: str, rest: str) -> None:
    with pytest.raises(UnsupportedQuery):
        check_select(f"SELECT {string} {rest} WHERE {string} <> ''")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 1 FROM t WHERE x IN ('a', 'b.duckdb')",
        "SELECT 1, 'b.duckdb', \"c.duckdb\" FROM t WHERE x IS DISTINCT FROM 'b.duckdb'",
        "SELECT 'FROM \"b.duckdb\"', 'a'::ENUM('a', 'b.duckdb') FROM t",
    ],
)
def test_value_can_look_like_a_shard_file(sql: str) -> None:
    assert check_select(sql) == statement.Select(0, changes_connection=False)


@pytest.mark.parametrize("file", ["'b.duckdb'", '"b.duckdb"', "'b.duckdb''s'"])
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT 1, 'a.duckdb' FROM {}",
        "FROM t, {} AS u",
        "FROM t JOIN{} ON x IN ('a', 'a.duckdb')",
        "FROM t WHERE x IN (FROM u, {})",
        "SELECT ', ', \", \" FROM t, {}",
        "SELECT $a$'$a$ FROM t, {}",
    ],
)
def test_shard_file_cannot_be_a_table(sql: str, file: str) -> None:
    with pytest.raises(UnsupportedQuery):
        check_select(sql.format(file))

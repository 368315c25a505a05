"""Fingerprints follow the lexical rules of each dialect."""

from __future__ import annotations

import random
import re

import pytest

from accel_dask.sql.lexer.conditions import ConditionScanner
from accel_dask.sql.lexer.fingerprint import DUCKDB, MAX_BYTES, MYSQL, POSTGRES, Lexicon
from accel_dask.sql.lexer.tokens import tokens
from accel_dask.sql.templates import SqlTemplate, marker


@pytest.mark.parametrize(
    ("lexicon", "sql", "values"),
    [
        (DUCKDB, "a1, \"b 2\", 1e5, t.c3, 'x4', 0.5, d=6, '7''8'", ["x4", "0.5", "6", "7'8"]),
        (DUCKDB, r"$1, ?, '\1', 'é1', '--', '/*' -- 2", ["\\1", "é1", "--", "/*"]),
        (DUCKDB, "a IN (1,2) AND b in( 'x', ',' ) AND min(3)", [("1", "2"), ("x", ","), "3"]),
        (POSTGRES, r"E'\'1', $a$ '2 $$ $a$, /* /* 3 */ '4 */ 5", ["5"]),
        (MYSQL, r"""`'1`, "\"2", 'a\n3', 'b\'\\''', ?""", ["b'\\'"]),
    ],
)
def test_literals_are_found(lexicon: Lexicon, sql: str, values: list[object]) -> None:
    assert lexicon.values(lexicon.fingerprint(sql)) == values


@pytest.mark.parametrize(
    ("lexicon", "sql"),
    [
        (DUCKDB, "1, 'a"),
        (DUCKDB, "1 /* /* */"),
        (DUCKDB, "1, $$'$$, '2'"),
        (DUCKDB, "1, e'a' -- b"),
        (DUCKDB, "1 /*+ hint */"),
        (DUCKDB, "1 //* a */ 2"),
        (DUCKDB, "1, '\0'"),
        (DUCKDB, "1" + " " * MAX_BYTES),
        (DUCKDB, "1" + "+1" * 5000),
        (POSTGRES, r"1, €e'\', '2'"),
        (MYSQL, "1 /*!50000 , 2 */"),
        (MYSQL, "1 # 2"),
    ],
    ids=lambda value: repr(value[:20]) if isinstance(value, str) else "",
)
def test_ambiguous_statement_is_its_own_fingerprint(lexicon: Lexicon, sql: str) -> None:
    assert lexicon.fingerprint(sql) == (sql, (sql,), (), ())


@pytest.mark.property
@pytest.mark.parametrize(
    ("lexicon", "dialect"), [(DUCKDB, "duckdb"), (POSTGRES, "postgres"), (MYSQL, "mysql")]
)
def test_literals_are_whole_tokens(lexicon: Lexicon, dialect: str) -> None:
    pieces = [*"''\"`\\ \n  ,()1ex$-é", "--", "/*", "*/", "$a$", "'a'", " in (", " 2.5 ", "e-"]
    rng, count = random.Random(1), 0
    for _ in range(5000):
        found = lexicon.fingerprint("".join(rng.choices(pieces, k=8)))
        if dialect == "postgres" and re.search(r"(?is)e'.*\n", found.text):
            continue  # The parser rejects a string that continues on the next line.
        kinds, end = {}, 0
        for kind, text in tokens(found.text, dialect):
            kinds[end, text] = kind
            end += len(text)
        for kind, offset, literal in zip(found.types, found.offsets, found.literals, strict=True):
            assert kind.endswith("list") or kinds.get((offset, literal)) == kind, found
            count += 1
    assert count > 300


def test_key_ignores_comments_and_values_but_not_types() -> None:
    key = DUCKDB.fingerprint("a = 1 AND b IN ('x')").key
    assert DUCKDB.fingerprint("/* c */ a = 22 -- d\n AND b IN ('y', '') --").key == key
    assert DUCKDB.fingerprint("a = '1' AND b IN ('x')").key != key


@pytest.mark.parametrize(
    "condition", ["(SELECT " * 500 + ")" * 500, "a AND " * 9000 + "a"], ids=len
)
def test_complex_statement_is_not_divided(condition: str) -> None:
    key = DUCKDB.fingerprint(f"SELECT 1 FROM t WHERE {condition}").key
    assert ConditionScanner(DUCKDB, ["or"]).scan(key) is None


def test_escaped_marker_is_not_a_slot() -> None:
    assert SqlTemplate.parse(f"a = {marker(0)}").fill(["5"]) == "a = 5"
    for quote in "'\"":
        assert not SqlTemplate.parse(quote + marker(0).replace(quote, quote * 2) + quote).slots

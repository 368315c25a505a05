"""Tests that the gate's faster tokenizer and parser produce the same output as sqlglot's."""

from __future__ import annotations

import os
import random
from typing import Final

import pytest
from sqlglot import exp
from sqlglot.dialects.duckdb import DuckDB
from sqlglot.errors import SqlglotError
from sqlglot.parsers.duckdb import DuckDBParser
from sqlglot.tokenizer_core import Token
from test_gate_against_engine import SEEDS, mangled

from accel_dask.errors import QueryError
from accel_dask.sql.frontends.duckdb.grammar import Parser
from accel_dask.sql.frontends.duckdb.lexemes import any_tokens, tokenize
from accel_dask.sql.frontends.duckdb.lookahead import LookaheadParser
from accel_dask.sql.frontends.duckdb.plain_tokens import plain_tokens

pytestmark = pytest.mark.property

ROUNDS: Final = int(os.environ.get("ACCEL_GATE_EXAMPLES", "300"))
DIALECT: Final = DuckDB()
PIECES: Final = [
    *"()[]{},.;:?$+-*/%=<>!|&@#^~\\`'\"_ \t\n\r\f\u00a0é",
    *["\r\n", "<=", ">=", "<>", "!=", "||", "//", "::", "--", "/*", "*/", "$1", "$$", "''", '""'],
    *["x", "e", "n", "U", "b", "0", "1", "25", "1.5", "1e6-1", "0x", "'a'", "'é''s'", '"a""b"'],
    *["E", "group", "BY", "Order by", "double", "precision", "user", "-defined", "fetch", "begin"],
]  # fmt: skip
OPERANDS: Final = ["x", 't."y"', "1", "'a'", "NULL", "?", "$1", "*", "DATE '2026-01-01'", "()"]
FORMS: Final = """
({0}) | ({0}, {1}) | ({0},) | ({0} AS a) | (a: {0}) | (SELECT {0}) | ((SELECT {0}) UNION SELECT 1)
f({0}) | f({0}, {1}) | f(a := {0}) | f(lambda a: {0}) | if({0}, 1, 2) | map({0}, {1}) | any({0})
sum({0}) | (sum({0})) OVER () | sum({0}) FILTER (WHERE {1}) | floor({0}) | sum({0} ORDER BY {1})
CAST({0} AS DECIMAL(9, 2)) | {0}::INT | {0}.f() | {0}.a | {0}[{1}] | [{0}, {1}] | {{'a': {0}}}
CASE WHEN {0} THEN {1} ELSE {0} END | CASE {0} WHEN 1 THEN {1} END | INTERVAL {0} DAY | NOT {0}
-{0} | +{0} | {0} + {1} | {0} * {1} | {0} ** {1} | {0}||{1} | {0} << {1} | {0} -> {1} | {0} < {1}
{0} >= {1} | {0} = {1} | {0} AND {1} | {0} OR {1} | {0} IS NULL | {0} IS DISTINCT FROM {1}
{0} IN ({1}) | {0} IN {1} | {0} NOT LIKE {1} | {0} BETWEEN {1} AND 2 | {0} AT TIME ZONE {1}
{0} COLLATE nocase | extract(day FROM {0}) | position({0} IN {1}) | {0} {1}
""".strip().replace("\n", " | ").split(" | ")  # fmt: skip


class _SqlglotsRules(LookaheadParser):
    _parse_select = DuckDBParser._parse_select
    _parse_window = DuckDBParser._parse_window
    _parse_alias = DuckDBParser._parse_alias

    def _parse_unary(self) -> exp.Expr | None:
        # The path of `->` reuses a saved operand even without shortcuts.
        return super()._parse_unary() if self._ahead else DuckDBParser._parse_unary(self)

    def _sole_operand(self) -> None:
        return None


class _WithoutShortcuts(Parser, _SqlglotsRules):
    pass


def _fields(tokens: list[Token]) -> list[list[object]]:
    return [[getattr(token, name) for name in Token.__slots__] for token in tokens]


def _is_plain(sql: str) -> bool:
    """Return whether `sql` is plain, and fail if its tokens differ from sqlglot's."""
    if (plain := plain_tokens(sql)) is not None:
        expected = any_tokens(sql)
        assert (_fields(plain[0]), *plain[1:]) == (_fields(expected[0]), *expected[1:]), sql
    return plain is not None


def test_keywords_have_sqlglots_tokens() -> None:
    for keyword in DuckDB.Tokenizer.KEYWORDS:
        for sql in ("{}", "a {} b", "({})", "{}x", "{}1", "a.{}'b'"):
            _is_plain(sql.format(keyword.lower()))
        _is_plain(keyword.replace(" ", "\n "))
    assert _is_plain("SELECT sum(\"a\" * 1.5)\n  FROM t WHERE b >= 'c' AND d = $1\nGROUP BY 1")


def test_random_text_has_sqlglots_tokens() -> None:
    rng, plain = random.Random(1), 0
    for _ in range(50 * ROUNDS):
        pieces = rng.choices(PIECES, k=rng.randint(1, 6))
        plain += _is_plain("".join(piece + rng.choice(["", " "]) for piece in pieces))
    assert plain > 5 * ROUNDS


def _expression(rng: random.Random, depth: int) -> str:
    if not depth or rng.random() < 0.2:
        return rng.choice(OPERANDS)
    return rng.choice(FORMS).format(_expression(rng, depth - 1), _expression(rng, depth - 1))


def _parsed(parser: type[LookaheadParser], sql: str) -> object:
    """Return all nodes of `sql` with their positions, or the error if it cannot be parsed."""
    try:
        trees = parser(dialect=DIALECT).parse(tokenize(sql)[0], sql)
    except (SqlglotError, QueryError, AttributeError, TypeError, ValueError, LookupError) as error:
        return type(error)
    return [
        (type(node), node.arg_key, node.depth, node.meta, _plain_arguments(node))
        for tree in filter(None, trees)
        for node in tree.dfs()
    ]


def _plain_arguments(node: exp.Expr) -> dict[str, object]:
    return {key: one for key, one in node.args.items() if not isinstance(one, exp.Expr | list)}


def test_shortcuts_do_not_change_the_tree() -> None:
    rng, valid = random.Random(1), 0
    statements = [*SEEDS, *(mangled(rng) for _ in range(ROUNDS))]
    for _ in range(2 * ROUNDS):
        a, b, c = (_expression(rng, depth) for depth in (3, 2, 1))
        statements.append(f"SELECT {a} FROM t WHERE {b} GROUP BY {c} ORDER BY {c}")
    for sql in statements:
        expected = _parsed(_WithoutShortcuts, sql)
        assert _parsed(Parser, sql) == expected, sql
        valid += isinstance(expected, list)
    assert valid > ROUNDS

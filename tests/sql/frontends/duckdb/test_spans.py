"""Tests that every expression knows its text, and that every call knows its written name."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from typing import Final

import duckdb
import pytest
from sqlglot import exp
from sqlglot.dialects.duckdb import DuckDB
from sqlglot.errors import SqlglotError

from accel_dask.sql.frontends.duckdb.grammar import Parser
from accel_dask.sql.frontends.duckdb.lexemes import tokenize
from accel_dask.sql.tree import WRITTEN, called, span_of

pytestmark = pytest.mark.property

OPERANDS: Final = [
    "x", 't."y"', "1", ".5", "'a'", "NULL", "TRUE", "$1", "DATE '2026-01-01'", "INTERVAL 3 DAY",
    "INTERVAL '2 hours'", "current_date", "now()", "count(*)", "TIMESTAMP WITH TIME ZONE '2026'",
]  # fmt: skip
EXPRESSIONS: Final = """
({0}) | ({0}, {1}) | (SELECT {0}) | f({0}, {1}) | if({0}, 1, 2) | mod({0}, {1}) | pow({0}, {1})
sum({0}) | sum({0}) FILTER (WHERE {1}) | sum({0}) OVER (ORDER BY {1}) | sum({0} ORDER BY {1})
CAST({0} AS DECIMAL(9, 2)) | {0}::INT | {0}::DATE::TEXT | {0}.f() | ({0}).a | {0}[{1}] | [{0}, {1}]
ARRAY[{0}] | {{'a': {0}}} | CASE WHEN {0} THEN {1} ELSE {0} END | CASE ({0}) WHEN 1 THEN {1} END
INTERVAL ({0}) DAY | NOT {0} | - {0} | + {0} | ~ {0} | {0} + {1} | {0} - {1} | {0} * {1}
{0} ** {1} | ({0} || {1}) | {0} << {1} | {0} & {1} | {0} < {1} | {0} >= {1} | {0} = {1}
{0} OR {1} | {0} IS NULL | {0} IS NOT NULL | {0} IS DISTINCT FROM {1} | {0} IN ({1}, 2)
{0} NOT IN ({1}, 2) | {0} NOT LIKE {1} | {0} LIKE {1} ESCAPE 'a' | {0} BETWEEN {1} AND 2
{0} NOT BETWEEN 1 AND {1} | {0} AT TIME ZONE {1} | extract(day FROM {0}) | coalesce({0}, {1})
{0} AND {1} | {0} // {1} | date_trunc('day', {0}) | EXISTS (SELECT {0}) | count(DISTINCT {0})
""".strip().replace("\n", " | ").split(" | ")  # fmt: skip
INFIX: Final = [
    "OR", "AND", "IS DISTINCT FROM", "=", "<", "LIKE", "~", "IN", "NOT IN", "BETWEEN 1 AND", "->",
    "->>", "||", "@>", "<@", "&&", "^@", "&", "|", "<<", ">>", "+", "*", "**", "AT TIME ZONE",
]  # fmt: skip
OPERATORS: Final = (exp.Binary, exp.Unary, exp.Cast, exp.Predicate, exp.AtTimeZone, exp.Bracket)
LOCATION: Final = re.compile(r'"query_location\w*":\d+,?')


def _expression(rng: random.Random, depth: int) -> str:
    if not depth or rng.random() < 0.15:
        return rng.choice(OPERANDS)
    return rng.choice(EXPRESSIONS).format(_expression(rng, depth - 1), _expression(rng, depth - 1))


def _parse(text: str) -> exp.Expr:
    sql = f"SELECT {text}"
    tree = Parser(dialect=DuckDB()).parse(tokenize(sql)[0], sql)[0]
    assert tree is not None
    node: exp.Expr = tree.expressions[0]
    return node


def _spans(text: str) -> Iterator[tuple[exp.Expr, int, int]]:
    """Yield each expression in `text` with its start and end."""
    shift = len("SELECT ")
    for node in _parse(text).walk(prune=lambda node: isinstance(node, exp.Dot)):
        is_part = isinstance(node.parent, exp.DataTypeParam | exp.Escape)
        if is_part or isinstance(node, exp.PropertyEQ | exp.Star):
            continue
        if node.arg_key == "unit":
            continue
        if not isinstance(node, exp.Condition | exp.Interval | exp.AtTimeZone | exp.Filter):
            continue
        if span := span_of(node):
            yield node, span[0] - shift, span[1] - shift
        else:  # `x IN (1)` in `x NOT IN (1)`, or a branch of CASE
            is_inner = isinstance(node.parent, exp.Not | exp.Case)
            assert is_inner, text


def _without_parentheses(node: exp.Expr) -> exp.Expr:
    root = exp.Tuple(expressions=[node.copy()])
    for parentheses in list(root.find_all(exp.Paren)):
        parentheses.replace(parentheses.this)
    return root


def _engines_tree(engine: duckdb.DuckDBPyConnection, text: str) -> str:
    row = engine.execute("SELECT json_serialize_sql(?)", [f"SELECT {text}"]).fetchone()
    assert row is not None
    return LOCATION.sub("", row[0])


@pytest.mark.parametrize("first", [*INFIX, "-> x ->", "-> x ->>", "= x ->"])
def test_operator_pairs_are_grouped_as_in_duckdb(first: str) -> None:
    with duckdb.connect() as engine:
        tests = ["IS UNKNOWN", "IS TRUE::INT", "IS TRUE || c", "IS NOT NULL::INT + c"]
        for rest in [*(f"{second} c" for second in INFIX), *tests]:
            text = f"a {first} b {rest}"
            if (expected := _engines_tree(engine, text)).startswith('{"error":true'):
                continue
            for node in _parse(text).find_all(*OPERATORS, exp.StartsWith):
                if span := span_of(node):
                    start, end = (at - len("SELECT ") for at in span)
                    wrapped = f"{text[:start]}({text[start:end]}){text[end:]}"
                    # A parenthesis after IN would start a list.
                    assert "IN (" in wrapped or _engines_tree(engine, wrapped) == expected, wrapped


def test_span_of_each_expression_parses_to_the_same_expression() -> None:
    rng, checked, engine = random.Random(1), 0, duckdb.connect()

    for _ in range(500):
        text = _expression(rng, 2)
        if (expected := _engines_tree(engine, text)).startswith('{"error":true'):
            continue
        try:
            spans = list(_spans(text))
        except SqlglotError:
            continue
        edits = []
        for node, start, end in spans:
            again = _parse(text[start:end])
            if WRITTEN in node.meta:  # sqlglot turns `INTERVAL '2 hours'` into `INTERVAL '2' HOURS`
                assert again.name == node.meta[WRITTEN], text
                continue
            assert _without_parentheses(again) == _without_parentheses(node), (text, start, end)
            checked += 1
            if isinstance(node, OPERATORS) and not isinstance(node, exp.Connector):
                edits += [(start, "("), (end, ")")]
        wrapped = text  # DuckDB must agree about the precedence of the operators
        for at, parenthesis in sorted(edits, reverse=True):
            wrapped = wrapped[:at] + parenthesis + wrapped[at:]
        assert _engines_tree(engine, wrapped) == expected, (text, wrapped)
    assert checked > 1500


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("EPOCH_MS(x) < to_timestamp(y)", ["epoch_ms", "to_timestamp"]),
        ("sum(v)::DOUBLE > 5 AND Count(*) > 1", ["sum", "count"]),
        ("list(x) FILTER (WHERE y) OVER ()", ["list"]),
        ('x.LOWER() || "Upper"(y)', ["lower", "upper"]),
        ("current_date - today() + localtimestamp", ["current_date", "today", "localtimestamp"]),
        ("CASE (x) WHEN 1 THEN pow(x, 2) ELSE x ** 2 END", ["pow"]),
        ("extract(day FROM TRY_CAST(x AS DATE))", ["extract", "try_cast"]),
    ],
)
def test_calls_have_their_written_names(text: str, names: list[str]) -> None:
    assert [name for node in _parse(text).dfs() if (name := called(node))] == names

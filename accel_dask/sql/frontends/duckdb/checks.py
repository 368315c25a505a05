"""Parses one statement and rejects it unless it is a read-only query in supported syntax."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any, Final, NoReturn

from sqlglot import exp
from sqlglot.dialects.duckdb import DuckDB
from sqlglot.errors import ParseError, TokenError
from sqlglot.tokenizer_core import Token

from accel_dask.errors import InvalidQuery, ReadOnly, TextLimit, UnsupportedQuery
from accel_dask.model.tenant import Quota
from accel_dask.sql.frontends.duckdb.clauses import (
    check_collation,
    check_joins,
    check_order,
    check_pivot,
    check_sample,
)
from accel_dask.sql.frontends.duckdb.grammar import Parser
from accel_dask.sql.frontends.duckdb.lexemes import position
from accel_dask.sql.frontends.duckdb.operators import check_arrow
from accel_dask.sql.frontends.duckdb.plain_tokens import Lexeme, LexemeKind
from accel_dask.sql.frontends.duckdb.sized_calls import check_lambda, check_sized_call, is_generated
from accel_dask.sql.lexer.keywords import KEYWORDS
from accel_dask.sql.tree import IS_PLUS, LEAVES

MAX_IN_LIST: Final = 10_000
MAX_TREE_DEPTH: Final = 600
"""The maximum depth of the syntax tree. It is lower than DuckDB's limit on expression depth."""


class _Dialect(DuckDB):
    def to_json_path(self, path: exp.Expr | None) -> exp.Expr | None:
        """Keep a JSON path as a literal. sqlglot's own nodes lose its spelling and position."""
        return path


_DIALECT = _Dialect()

_QUERY_WORDS: Final = frozenset(
    ["select", "with", "from", "(", "values", "pivot", "unpivot", "summarize"]
)
UNSUPPORTED_STATEMENTS: Final = {
    "table": "write SELECT * FROM ... instead",
    "explain": "use the action accel.explain or `accel-dask query --explain`",
}
"""Maps the first word of each unsupported statement to the advice in its error message."""
_CHANGE_WORDS: Final = """
    alter analyze attach begin call checkpoint comment commit connect copy create deallocate
    delete detach disconnect drop execute export force grant import insert install kill load
    merge pragma prepare refresh reindex release replace reset revoke rollback savepoint set
    start transaction truncate unset update upsert use vacuum
"""
_CHANGES: Final = frozenset(_CHANGE_WORDS.split())


def parse_statement(
    sql: str, tokens: list[Token], lexemes: list[Lexeme], spans: Sequence[tuple[int, int]]
) -> exp.Expr:
    """Parse the single query in `sql`. `spans` has the span to record for each token.

    Raises:
        InvalidQuery: If the text is empty or has a syntax error.
        ReadOnly: If the statement would modify data or settings.
        UnsupportedQuery: If there are several statements, or the statement is not a query.
        TextLimit: If the statement is nested too deeply to parse.
    """
    if not lexemes:
        raise InvalidQuery("The SQL text contains no statement.")
    _check_first_word(lexemes[0])
    if any(lexeme.text == ";" for lexeme in lexemes):
        raise UnsupportedQuery("The SQL text contains several statements. Send one at a time.")
    if any(
        lexeme.word == "table"
        and lexeme.kind is LexemeKind.WORD
        and before.text.lower() not in {".", "as"}
        for before, lexeme in pairwise(lexemes)
    ):
        raise UnsupportedQuery(f"TABLE is not supported; {UNSUPPORTED_STATEMENTS['table']}.")
    _check_nested_with(lexemes)
    _check_commas(sql, lexemes)
    parser = Parser(dialect=_DIALECT)
    parser.spans = spans
    try:
        parsed = parser.parse(tokens, sql)
    except ParseError as error:
        invalid = InvalidQuery(_syntax_error(error))
        invalid.span = _rejected_span(error, tokens)
        raise invalid from error
    except RecursionError as error:
        raise TextLimit(
            "The SQL text is nested too deeply. Use fewer levels of subqueries and expressions."
        ) from error
    except (AttributeError, TypeError, ValueError, KeyError, IndexError, TokenError) as error:
        # sqlglot raises these exceptions for some malformed input.
        raise InvalidQuery("The SQL text cannot be parsed. Check it for syntax errors.") from error
    trees = [tree for tree in parsed if tree is not None]
    if len(trees) != 1:
        raise UnsupportedQuery("The SQL text must contain exactly one statement.")
    tree = trees[0]
    if not isinstance(tree, exp.Select | exp.SetOperation | exp.Subquery):
        _refuse(tree)
    return tree


_LAST_WORD: Final = re.compile(r"(?<!\w)[^\W\d]\w*$")
_STRUCTURE: Final = frozenset([
    "all", "and", "as", "by", "distinct", "from", "group", "having", "in", "is", "join", "limit",
    "not", "null", "on", "or", "order", "select", "union", "using", "where", "with",
])  # fmt: skip
"""Common keywords, which a user is unlikely to have meant as names.

The message for a syntax error near a keyword advises quoting the keyword, unless it is listed here.
"""


def _check_nested_with(lexemes: list[Lexeme]) -> None:
    """Reject `WITH a AS (...) (WITH b AS (...) SELECT ...)`.

    DuckDB drops the inner WITH clause, whereas sqlglot merges the two.
    """
    follows_parenthesis, last = False, ""
    for lexeme, following in pairwise(lexemes):
        is_ordinality = last == ")" and following.word == "ordinality"
        if lexeme.word == "with" and follows_parenthesis and not is_ordinality:
            raise UnsupportedQuery(
                "A parenthesized WITH query cannot follow a WITH clause. Put all CTEs into one "
                "WITH clause."
            )
        last = lexeme.text
        follows_parenthesis = last == ")" or (follows_parenthesis and last == "(")


def _check_commas(sql: str, lexemes: list[Lexeme]) -> None:
    """Reject a list such as `a, , b`, which sqlglot accepts but DuckDB does not."""
    last = before = ""
    for lexeme in lexemes:
        text = lexeme.text
        if text == "," and (
            before in {",", "("} or (before.lower() == "select" and last.lower() not in {".", "as"})
        ):
            line, column = position(sql, lexeme.start)
            raise InvalidQuery(
                f"Syntax error at line {line}, column {column}, near ',': an item is missing "
                "before the comma."
            ).at(lexeme.start, lexeme.end)
        last, before = before, text


def _check_first_word(first: Lexeme) -> None:
    word = first.word or first.text
    if word in _QUERY_WORDS:
        return
    if word in {"describe", "show"}:
        raise UnsupportedQuery(
            f"{word.upper()} has no query plan, so it cannot be used where a query is expected. "
            "Send it as a separate statement."
        )
    if word in UNSUPPORTED_STATEMENTS:
        raise UnsupportedQuery(f"{word.upper()} is not supported; {UNSUPPORTED_STATEMENTS[word]}.")
    if word == "set":
        raise ReadOnly(
            "SET is not allowed, because all queries share the same DuckDB settings. To "
            "convert to a local time zone, use x AT TIME ZONE 'Europe/Berlin'."
        )
    if word in _CHANGES:
        raise ReadOnly(
            f"{word.upper()} is not allowed, because accel-dask is read-only. Send a SELECT "
            "statement."
        )
    raise InvalidQuery(
        f"Syntax error at {first.text[:40]!r}: a query must begin with SELECT or WITH."
    ).at(first.start, first.end)


_COMPREHENSION: Final = re.compile(r"\[.*\bfor\b.+\bin\b", re.IGNORECASE | re.DOTALL)


def _rejected_span(error: ParseError, tokens: list[Token]) -> tuple[int, int] | None:
    """Return the offsets of the token that the parser rejected."""
    places = [(found.get("line"), found.get("col")) for found in error.errors[:1]]
    spans = [(one.start, one.end + 1) for one in tokens if (one.line, one.col) in places]
    return spans[0] if len(spans) == 1 else None


def _syntax_error(error: ParseError) -> str:
    if not error.errors:
        return "The SQL text cannot be parsed. Check it for syntax errors."
    first = error.errors[0]
    words = _LAST_WORD.findall(str(first.get("start_context", "")).rstrip())
    words.append(str(first.get("highlight", "")))
    names = [word for word in words if word.lower() in KEYWORDS - _STRUCTURE]
    hint = f' If {names[-1]} is a name, write it as "{names[-1]}".' if names else ""
    description = str(first.get("description", "")).splitlines()[0].rstrip(".")
    if "<class" in description:
        description = "the expression or clause is incomplete"
    description = description.partition(" but got <Token")[0]
    near = str(first.get("highlight", ""))
    if near.lower() == "if" and _COMPREHENSION.search(str(first.get("start_context", ""))):
        return (
            f"The query uses {REFUSED[exp.Comprehension]}, which is not supported. "
            f"{_INSTEAD[exp.Comprehension]}"
        )
    column = int(first.get("col") or 0) - max(len(near) - 1, 0)  # sqlglot reports the token's end
    return (
        f"Syntax error at line {first.get('line')}, column {column}, near {near[:60]!r}: "
        f"{description}.{hint}"
    )


_CHANGING: Final = (exp.DML, exp.DDL, exp.Command, exp.Into, exp.Lock, exp.Merge, exp.Set)

# A tree can contain only functions, operators and the nodes below. Function names are checked
# separately, on the lexemes.
_ALLOWED_NODES: Final = """
    Alias All Any AtTimeZone Bracket CTE Case Column ColumnDef Cube DataType DataTypeParam
    Distinct Dot Except Filter From Group GroupingSets Having HavingMax Identifier IgnoreNulls
    Intersect Interval IntervalSpan JSONKeyValue Join Kwarg Lambda Lateral Limit LimitOptions
    Literal Null Boolean Pivot PivotAlias Summarize TableSample UnpivotColumns Values
    Offset Order Ordered Paren Placeholder PropertyEQ Qualify RespectNulls Rollup Select Slice
    Star Subquery Table TableAlias Tuple Union Var Where Window WindowSpec With WithinGroup
"""
_ALLOWED: Final = frozenset(getattr(exp, name) for name in _ALLOWED_NODES.split())
_ALLOWED_BASES: Final = (exp.Func, exp.Binary, exp.Unary, exp.Predicate)
_UNCONDITIONAL: Final = frozenset(
    [
        exp.Alias, exp.And, exp.Cast, exp.Column, exp.EQ, exp.GTE, exp.Identifier, exp.Literal,
        exp.LT, exp.Ordered, exp.Paren,
    ]
)  # fmt: skip
"""Common node types that are allowed without a check of their arguments."""
REFUSED: Final = {
    exp.Comprehension: "a list comprehension",
    exp.HistoricalData: "AT (time travel)",
    exp.Describe: "DESCRIBE",
    exp.PositionalColumn: "a positional column reference (#1)",
}
"""Unsupported constructs, with their names for error messages."""
_INSTEAD: Final[dict[type[exp.Expr], str]] = {
    exp.Comprehension: (
        "Use list_filter(items, lambda i: i > 3) and list_transform(items, lambda i: 2 * i)."
    ),
    exp.HistoricalData: "End the statement with AS OF dataset@epoch instead.",
    exp.PositionalColumn: "Use the column's name.",
}
"""Maps some unsupported constructs to the advice in their error messages."""
TYPE_NAMES: Final = """
    ARRAY BIGINT BIT BLOB BOOLEAN BPCHAR CHAR DATE DATETIME DECIMAL DOUBLE ENUM FLOAT INT INT128
    INTERVAL JSON LIST MAP NCHAR NULL NVARCHAR SMALLINT STRUCT TEXT TIME TIMESTAMP TIMESTAMPLTZ
    TIMESTAMPNTZ TIMESTAMPTZ TIMESTAMP_MS TIMESTAMP_NS TIMESTAMP_S TIMETZ TINYINT UBIGINT UINT
    UINT128 USMALLINT UTINYINT UUID VARBINARY VARCHAR
"""
"""The types that a query can use."""
_ALLOWED_TYPES: Final = frozenset(exp.DType[name] for name in TYPE_NAMES.split())
_CHECKS: Final[dict[type[exp.Expr], Callable[[Any], None]]] = {
    exp.Anonymous: check_sized_call,
    exp.Collate: check_collation,
    exp.Join: check_joins,
    exp.JSONExtract: check_arrow,
    exp.Lambda: check_lambda,
    exp.Order: check_order,
    exp.Pivot: check_pivot,
    exp.TableSample: check_sample,
}
_REFUSED_TABLE_ARGS: Final = (
    "laterals",
    "hints",
    "system_time",
    "version",
    "format",
    "pattern",
    "ordinality",
    "when",
    "only",
    "partition",
    "changes",
    "rows_from",
    "indexed",
)


def position_of(element: exp.Expr) -> int | None:
    """Return the column position in a GROUP BY or ORDER BY element, or None for an expression.

    DuckDB treats `-(-1)` as position 1, but `+1` as an expression.
    """
    sign = 1
    while isinstance(element, exp.Paren | exp.Neg) and IS_PLUS not in element.meta:
        sign = -sign if isinstance(element, exp.Neg) else sign
        element = element.this
    is_number = isinstance(element, exp.Literal) and not element.is_string
    return sign * int(element.name) if is_number and element.name.isdigit() else None


def check_tree(nodes: Sequence[exp.Expr], quota: Quota) -> tuple[int, int]:
    """Check all `nodes` of a syntax tree, and return (number of joins, number of set operations).

    Raises:
        ReadOnly: If a part of the statement, such as a CTE, would modify data.
        UnsupportedQuery: If the statement uses an unsupported construct.
        TextLimit: If it has too many joins, set operations or values.
    """
    joins = set_operations = 0
    for node in nodes:
        if type(node) in _UNCONDITIONAL:
            continue
        _check_node(node)
        joins += isinstance(node, exp.Join)
        set_operations += isinstance(node, exp.SetOperation)
        if isinstance(node, exp.In) and len(node.expressions) > MAX_IN_LIST:
            raise TextLimit(
                f"An IN list has {len(node.expressions):,} values, which exceeds the limit of "
                f"{MAX_IN_LIST:,}. Split the values across several queries."
            )
    check_complexity(joins, set_operations, quota)
    return joins, set_operations


def check_complexity(joins: int, set_operations: int, quota: Quota) -> None:
    """Check that a statement has no more joins or set operations than the tenant's quota allows.

    Raises:
        TextLimit: If either number exceeds its limit.
    """
    for count, noun, setting, limit in (
        (joins, "joins", "max_joins", quota.max_joins),
        (set_operations, "set operations", "max_set_operations", quota.max_set_operations),
    ):
        if count > limit:
            raise TextLimit(
                f"The query has {count:,} {noun}, which exceeds the tenant's limit of {limit:,}. "
                f"Simplify the query or raise {setting}."
            )


def nodes_of(tree: exp.Expr) -> tuple[exp.Expr, ...]:
    """Return all nodes of `tree` in breadth-first order.

    Raises:
        TextLimit: If the tree is too deep.
    """
    nodes, first = [tree], 0
    for _ in range(MAX_TREE_DEPTH + 1):
        level, first = nodes[first:], len(nodes)
        for node in level:
            if type(node) in LEAVES:
                continue
            for value in node.args.values():
                if isinstance(value, exp.Expr):
                    nodes.append(value)
                elif isinstance(value, list):
                    nodes += [item for item in value if isinstance(item, exp.Expr)]
        if first == len(nodes):
            return tuple(nodes)
    raise TextLimit(
        f"The query exceeds the expression depth limit of {MAX_TREE_DEPTH}. Shorten "
        "long chains of operators, for example by replacing OR with IN."
    )


def _check_node(node: exp.Expr) -> None:
    kind = type(node)
    if kind in REFUSED or isinstance(node, _CHANGING):
        _refuse(node)
    if kind not in _ALLOWED and not isinstance(node, _ALLOWED_BASES):
        _refuse(node)
    if isinstance(node, exp.Table):
        _check_table(node)
    elif kind in _CHECKS:
        _CHECKS[kind](node)
    elif isinstance(node, exp.Lateral):
        if not isinstance(node.this, exp.Subquery | exp.Unnest) and not is_generated(node):
            raise UnsupportedQuery("LATERAL is supported only with a subquery, a series or UNNEST.")
    elif isinstance(node, exp.DataType) and not isinstance(node, exp.IntervalSpan):
        if node.this not in _ALLOWED_TYPES or node.args.get("collate"):
            raise UnsupportedQuery(f"The type {str(node)[:40]} is not supported.")
        if node.this is exp.DType.ENUM and not all(label.is_string for label in node.expressions):
            raise UnsupportedQuery("The labels of an ENUM must be string literals.")
    elif isinstance(node, exp.CTE) and node.args.get("key_expressions"):
        raise UnsupportedQuery("USING KEY is not supported in a CTE.")
    elif isinstance(node, exp.Placeholder) and node.this and not str(node.this).isdigit():
        raise UnsupportedQuery("Named parameters are not supported. Use ? instead.")


def _check_table(node: exp.Table) -> None:
    if not isinstance(node.this, exp.Identifier) and not is_generated(node):
        raise UnsupportedQuery(
            "Table functions other than range, generate_series and unnest are not supported. "
            "To query files, declare a dataset for them."
        )
    for name in _REFUSED_TABLE_ARGS:
        argument = node.args.get(name)
        if argument and not (name == "ordinality" and is_generated(node)):
            part = argument[0] if isinstance(argument, list) else argument
            if type(part) in REFUSED:
                _refuse(part)
            raise UnsupportedQuery(f"{name.upper()} is not supported on a table.")
    alias = node.args.get("alias")
    if alias is not None and alias.this is None:
        raise UnsupportedQuery("A column list requires a table alias, as in FROM t AS a(x, y).")


def _refuse(node: exp.Expr) -> NoReturn:
    if isinstance(node, _CHANGING):
        raise ReadOnly(
            f"{type(node).__name__.upper()} is not allowed, because accel-dask is read-only. "
            "Send a SELECT statement."
        )
    what = next((name for kind, name in REFUSED.items() if type(node) is kind), None)
    what = what or type(node).__name__
    instead = f" {_INSTEAD[type(node)]}" if type(node) in _INSTEAD else ""
    raise UnsupportedQuery(f"The query uses {what}, which is not supported.{instead}")

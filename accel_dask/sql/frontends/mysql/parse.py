"""Splits SQL text into statements and parses them."""

from __future__ import annotations

import re
from typing import Any, ClassVar, Final

from sqlglot import exp
from sqlglot.dialects.mysql import MySQL
from sqlglot.errors import ParseError, TokenError
from sqlglot.parsers.mysql import MySQLParser
from sqlglot.tokenizer_core import TokenType

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.sql.lexer.rules import (
    MYSQL_BLOCK_COMMENT,
    MYSQL_LINE_COMMENT,
    MYSQL_QUOTED_NAME,
    MYSQL_STRING,
)

VERSION: Final = 80036
"""The emulated MySQL version, in the notation of `/*!80036 ... */` comments."""
WRITTEN: Final = "written"
"""The `meta` key that stores the original text of a select list expression.

MySQL uses that text as the column name.
"""
OFFSET: Final = "offset"
"""The `meta` key that stores the offset of a `?` parameter in the SQL text."""

_DIALECT: Final = MySQL()
_FOREIGN_KEYWORDS: Final = frozenset([
    "ARRAY", "ASOF", "GLOB", "ILIKE", "ISNULL", "LIST", "MAP", "NOTNULL", "NULLABLE", "OBJECT",
    "OVERLAPS", "PARTITIONED_BY", "RETURNING", "ROLLBACK", "STRUCT", "UNCACHE",
])  # fmt: skip
"""The keywords of sqlglot that are ordinary names in a MySQL query."""
_MAX_RETREAT: Final = 50_000
"""The maximum number of tokens that the parser can backtrack over. This bounds parsing time."""
_PIECES: Final = re.compile(
    rf"""(?:[^'"`/#;{{-]++|{MYSQL_STRING}|{MYSQL_QUOTED_NAME}|['"`].*)++"""
    r"|/\*!(?P<version>\d{5,6})?(?P<code>(?:(?!\*/|/\*).)*+)\*/"
    rf"|(?P<comment>(?!/\*!){MYSQL_BLOCK_COMMENT}|{MYSQL_LINE_COMMENT})|(?P<open>/\*|\{{\#)|.",
    re.DOTALL,
)
_OWN_SYNTAX: Final = (
    "CAST", "CONVERT", "EXTRACT", "GROUP_CONCAT", "POSITION", "SUBSTR", "SUBSTRING", "TRIM",
)  # fmt: skip


class _Tokenizer(MySQL.Tokenizer):
    KEYWORDS: ClassVar = {
        word: kind
        for word, kind in MySQL.Tokenizer.KEYWORDS.items()
        if word not in _FOREIGN_KEYWORDS
    }


class _Parser(MySQLParser):
    """A MySQL parser that leaves function calls as they were written.

    sqlglot normally converts each call to a specialized node, which can change the arguments.
    """

    FUNCTIONS: ClassVar[dict[str, Any]] = {}
    FUNCTION_PARSERS: ClassVar = {name: MySQLParser.FUNCTION_PARSERS[name] for name in _OWN_SYNTAX}
    PLACEHOLDER_PARSERS: ClassVar = {
        TokenType.PLACEHOLDER: lambda self: self._mark(),
        TokenType.PARAMETER: MySQLParser.PLACEHOLDER_PARSERS[TokenType.PARAMETER],
    }
    # These allow `charset` and `offset` as names.
    ID_VAR_TOKENS: ClassVar = {*MySQLParser.ID_VAR_TOKENS, TokenType.CHARACTER_SET}
    ALIAS_TOKENS: ClassVar = {*MySQLParser.ALIAS_TOKENS, TokenType.CHARACTER_SET}
    QUERY_MODIFIER_TOKENS: ClassVar = MySQLParser.QUERY_MODIFIER_TOKENS - {TokenType.OFFSET}
    ODBC_DATETIME_LITERALS: ClassVar = {"d": exp.Date, "t": exp.Time, "ts": exp.Timestamp}
    _retreated = 0

    def _mark(self) -> exp.Expr:
        mark = exp.Placeholder()
        mark.meta[OFFSET] = self._prev.start
        return mark

    def _parse_expression(self) -> exp.Expr | None:
        first = self._curr
        node = super()._parse_expression()
        if node is not None:
            node.meta[WRITTEN] = self.sql[first.start : self._prev.end + 1][:255]
        return node

    def _parse_interval_span(self, this: exp.Expr, *args: Any, **kwargs: Any) -> exp.Interval:
        check_interval_value(this)
        interval = super()._parse_interval_span(this, *args, **kwargs)
        if isinstance(this, exp.Literal):  # sqlglot replaces a number by a string without an offset
            interval.this.meta["start"] = this.meta.get("start", -1)
        return interval

    def _parse_group(self, *args: Any, **kwargs: Any) -> exp.Group | None:
        group = super()._parse_group(*args, **kwargs)
        match group.expressions if group and not group.args.get("rollup") else ():
            case [exp.Rollup() as rollup]:  # ROLLUP (a, b) means a, b WITH ROLLUP
                return exp.Group(expressions=rollup.expressions, rollup=[exp.Rollup()])
            case _:
                return group

    def _retreat(self, index: int) -> None:
        self._retreated += self._index - index
        if self._retreated > _MAX_RETREAT:
            raise TextLimit(
                "The SQL text is nested too deeply. Use fewer levels of parentheses and subqueries."
            )
        super()._retreat(index)

    def _warn_unsupported(self) -> None:
        raise UnsupportedQuery("This form of the statement is not supported.")


def statements(text: str) -> list[str]:
    """Split `text` into statements and remove the comments.

    The code inside MySQL's executable comments (`/*! ... */`) is kept.

    Raises:
        InvalidQuery: If a comment is not terminated.
    """
    found: list[list[str]] = [[]]
    for piece in _PIECES.finditer(text):
        if piece["open"]:
            raise InvalidQuery("Syntax error: unterminated comment.")
        if piece[0] == ";":
            found.append([])
        elif piece["code"] is not None:
            found[-1].append(f" {piece['code']} " if int(piece["version"] or 0) <= VERSION else " ")
        else:
            found[-1].append(" " if piece["comment"] else piece[0])
    return [statement for pieces in found if (statement := "".join(pieces).strip())]


def parse(statement: str, into: type[exp.Expr] | None = None) -> exp.Expr:
    """Return the syntax tree of one statement, or of a part of the type `into`.

    Raises:
        QueryError: If the statement cannot be parsed.
    """
    parser = _Parser(dialect=_DIALECT)
    try:
        tokens = _Tokenizer(_DIALECT).tokenize(statement)
        (tree,) = (
            parser.parse_into(into, tokens, statement) if into else parser.parse(tokens, statement)
        )
    except ParseError as error:
        near = str(error.errors[0]["highlight"]) if error.errors else statement
        raise InvalidQuery(f"Syntax error near {near[:60]!r}.") from error
    except RecursionError as error:
        raise TextLimit(
            "The SQL text is nested too deeply. Use fewer levels of parentheses and subqueries."
        ) from error
    except (TokenError, AttributeError, TypeError, ValueError, LookupError) as error:
        raise InvalidQuery("The SQL text cannot be parsed.") from error
    if tree is None:
        raise InvalidQuery("The SQL text contains no statement.")
    if isinstance(tree, exp.Select) and _has_dump_column(tree):
        tree.expressions[-1].replace(exp.alias_(exp.Null(), "EXTRA"))
    return tree


def _has_dump_column(select: exp.Select) -> bool:
    """Recognize two queries of mysqldump whose last column cannot be translated.

    One calls JSON_EXTRACT, and the other selects an ungrouped column. Their tables have no rows.
    """
    source, group = select.args.get("from_"), select.args.get("group")
    if not (source and isinstance(source.this, exp.Table)) or select.args.get("joins"):
        return False
    match [part.name.lower() for part in source.this.parts], select.expressions:
        case ["information_schema", "column_statistics"], [*_, exp.Anonymous() as call]:
            return call.name.upper() == "JSON_EXTRACT" and not call.find(exp.Placeholder)
        case ["information_schema", "files"], [*_, exp.Column() as column] if group:
            return column.name.upper() == "EXTRA" and column not in group.expressions
        case _:
            return False


def check_interval_value(value: exp.Expr) -> None:
    """Reject the operand of INTERVAL if it has a quoted unit, which MySQL ignores."""
    if value.is_string and any(map(str.isalpha, value.name)):
        raise refused("an interval unit inside quotes", "remove the quotes, as in INTERVAL 1 DAY")


def marks(tree: exp.Expr) -> list[int]:
    """Return the offsets of the `?` parameters, in ascending order."""
    return sorted(mark.meta[OFFSET] for mark in tree.find_all(exp.Placeholder))


def refused(what: str, instead: str) -> UnsupportedQuery:
    """Return the error for an unsupported MySQL feature.

    `what` names the feature, such as "FULL JOIN". `instead` tells the user what to do. It is a
    sentence without a final period.
    """
    return UnsupportedQuery(
        f"The MySQL dialect does not support {what}. {instead[0].upper()}{instead[1:]}."
    )


def only(node: exp.Expr, *known: str) -> None:
    """Reject `node` if it has a clause or option that is not listed in `known`.

    This ensures that the translation never silently ignores a part of the statement.
    """
    for name, part in node.args.items():
        if part and name not in known:
            what = f"{node.key.upper()} with {name.strip('_').upper()}"
            raise refused(what, "remove that clause or option")

"""A client's text as statements, and a statement as a tree."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, ClassVar, Final

from sqlglot import exp
from sqlglot.dialects.mysql import MySQL
from sqlglot.errors import ParseError, TokenError
from sqlglot.parsers.mysql import MySQLParser
from sqlglot.tokenizer_core import TokenType

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery

VERSION: Final = 80036
"""Of the MySQL whose SQL this is, as `/*!80036 ... */` writes it."""
WRITTEN: Final = "written"
"""Key in the `meta` of a selected expression: its text, by which MySQL names the column."""
OFFSET: Final = "offset"
"""Key in the `meta` of a `?`: where it stands in the text."""

_DIALECT: Final = MySQL()
_MAX_RETREAT: Final = 50_000
"""Tokens that the parser may read again, which bounds its time."""
_MAX_CACHED: Final = 2000
_PIECES: Final = re.compile(
    r"""'(?:[^'\\]|\\.)*+'?|"(?:[^"\\]|\\.)*+"?|`[^`]*`?"""
    r"|/\*!(?P<version>\d{5,6})?(?P<code>(?:(?!\*/|/\*).)*+)\*/"
    r"|(?P<comment>/\*(?!!).*?\*/|(?:\#|--(?=\s|$))[^\n]*)|(?P<open>/\*|\{\#)|.[^'\"`/#;{-]*",
    re.DOTALL,
)
_OWN_SYNTAX: Final = (
    "CAST", "CONVERT", "EXTRACT", "GROUP_CONCAT", "POSITION", "SUBSTR", "SUBSTRING", "TRIM",
)  # fmt: skip


class _Parser(MySQLParser):
    """Leaves calls as they are written: sqlglot's own nodes for them drop or reword arguments."""

    FUNCTIONS: ClassVar[dict[str, Any]] = {}
    FUNCTION_PARSERS: ClassVar = {name: MySQLParser.FUNCTION_PARSERS[name] for name in _OWN_SYNTAX}
    PLACEHOLDER_PARSERS: ClassVar = {
        TokenType.PLACEHOLDER: lambda self: self._mark(),
        TokenType.PARAMETER: MySQLParser.PLACEHOLDER_PARSERS[TokenType.PARAMETER],
    }
    ID_VAR_TOKENS: ClassVar = {*MySQLParser.ID_VAR_TOKENS, TokenType.CHARACTER_SET}  # `charset`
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
        if this.is_string and any(map(str.isalpha, this.name)):  # MySQL reads no unit in there
            raise refused("a unit inside of quotes", "write INTERVAL 1 DAY")
        return super()._parse_interval_span(this, *args, **kwargs)

    def _retreat(self, index: int) -> None:
        self._retreated += self._index - index
        if self._retreated > _MAX_RETREAT:
            raise TextLimit("the SQL text is nested too deep")
        super()._retreat(index)

    def _warn_unsupported(self) -> None:
        raise UnsupportedQuery("this form of the statement is not served here")


def statements(text: str) -> list[str]:
    """The statements of `text`, without comments but with the code in `/*! ... */`.

    Raises:
        InvalidQuery: a comment has no end.
    """
    found: list[list[str]] = [[]]
    for piece in _PIECES.finditer(text):
        if piece["open"]:
            raise InvalidQuery("syntax error: a comment has no end")
        if piece[0].startswith(";"):
            found.append([piece[0][1:]])
        elif piece["code"] is not None:
            found[-1].append(f" {piece['code']} " if int(piece["version"] or 0) <= VERSION else " ")
        else:
            found[-1].append(" " if piece["comment"] else piece[0])
    return [statement for pieces in found if (statement := "".join(pieces).strip())]


def parse(statement: str) -> exp.Expr:
    """The tree of one of `statements`. It is shared: nobody changes it.

    Raises:
        QueryError: it does not parse.
    """
    return _cached(statement) if len(statement) <= _MAX_CACHED else _parse(statement)


def _parse(statement: str) -> exp.Expr:
    try:
        (tree,) = _Parser(dialect=_DIALECT).parse(_DIALECT.tokenize(statement), statement)
    except ParseError as error:
        near = str(error.errors[0]["highlight"]) if error.errors else statement
        raise InvalidQuery(f"syntax error near {near[:60]!r}") from error
    except RecursionError as error:
        raise TextLimit("the SQL text is nested too deep") from error
    except (TokenError, AttributeError, TypeError, ValueError, LookupError) as error:
        raise InvalidQuery("the SQL text does not parse") from error
    if tree is None:
        raise InvalidQuery("the SQL text holds no statement")
    return tree


_cached: Final = lru_cache(maxsize=256)(_parse)


def marks(tree: exp.Expr) -> list[int]:
    """The offset of each `?`, in order."""
    return sorted(mark.meta[OFFSET] for mark in tree.find_all(exp.Placeholder))


def refused(what: str, instead: str = "") -> UnsupportedQuery:
    """The error for something that has no translation."""
    instead = instead or "Flight SQL and PostgreSQL's protocol serve more of the engine's SQL"
    return UnsupportedQuery(f"{what} is not served over MySQL's protocol; {instead}")


def only(node: exp.Expr, *known: str) -> None:
    """Refuse `node` if it has a part that is not `known`, so that none is dropped in silence."""
    for name, part in node.args.items():
        if part and name not in known:
            raise refused(f"{node.key.upper()} with {name.strip('_').upper()}")

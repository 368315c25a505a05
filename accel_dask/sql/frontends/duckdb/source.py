"""Reads SQL text into a syntax tree, and makes the checks that need its tokens.

This is the only module that runs the parser for DuckDB's SQL.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.sql.compose import Sql, string
from accel_dask.sql.frontends.duckdb.checks import nodes_of, parse_statement
from accel_dask.sql.frontends.duckdb.lexemes import check_calls, render, tokenize
from accel_dask.sql.frontends.duckdb.plain_tokens import LexemeKind
from accel_dask.sql.frontends.duckdb.reserved import NO_NAMES, check_names, may_be_reserved
from accel_dask.sql.functions.table import CLOCK_WORDS, IMPLIED_WORDS, SIZED
from accel_dask.sql.tree import (
    CATALOG,
    LEAVES,
    MAX_TEXT_BYTES,
    SPAN,
    Edit,
    Omitted,
    ParameterMark,
    called,
)

SESSION_CALLS: Final = frozenset(
    ["current_catalog", "current_database", "current_schema", "current_user", "session_user"]
)
_MAX_DIGITS: Final = 20
_NEVER_BEFORE_COLUMN: Final = frozenset([
    "::", "as", "at", "char", "character", "collate", "current", "double", "nulls", "time", "with",
    "without",
])  # fmt: skip
"""A word after one of these is a keyword, a type or an alias, as in `NULLS FIRST`."""
_NEVER_AFTER_COLUMN: Final = frozenset(["by", "with", "without"])
_BOUND: Final = r"(?:(?:[0-9]+|unbounded) (?:preceding|following)|current row)\b"
_PHRASE: Final = re.compile(
    rf"(?:range|rows) (?:{_BOUND}|between {_BOUND}(?: and {_BOUND})?)|grouping sets \("
)
"""Up to seven lexemes that can only be syntax, although some of them could be columns alone."""
_OPERAND_START: Final = re.compile(r"[(?$'0-9]")
"""A word before such a token is a keyword, a type or a function, as in `DATE '2026-01-01'`."""
_OPERAND_END: Final = re.compile(r"[)?'0-9]")
"""Matches the first character of a token that ends an operand.

A name after such a token is a keyword, such as `DAY` in `INTERVAL 3 DAY`.
"""


class Tokens:
    """The tokens of SQL text.

    Raises:
        QueryError: See `tokenize`.
    """

    def __init__(self, sql: str, max_bytes: int = MAX_TEXT_BYTES) -> None:
        self._tokens, self.lexemes, firsts = tokenize(sql, max_bytes)
        while self.lexemes and self.lexemes[-1].text == ";":
            del self._tokens[-1], self.lexemes[-1], firsts[-1]
        self.text, self.starts, self.ends = render(self.lexemes)
        """The normalized text, and the start and end of each lexeme in it."""
        self._spans = [
            (self.starts[first], self.ends[following - 1])
            for first, following in pairwise([*firsts, len(self.lexemes)])
        ]

    def marks(self) -> tuple[ParameterMark, ...]:
        """Return the parameter markers in order of appearance.

        Raises:
            UnsupportedQuery: If a parameter is named.
            InvalidQuery: If `?` and `$1` are mixed, or the numbering has a gap.
        """
        lexemes, found, kinds = self.lexemes, list[ParameterMark](), set[str]()
        for index, lexeme in enumerate(lexemes if "$" in self.text else ()):
            if lexeme.kind is not LexemeKind.SYMBOL or lexeme.text not in {"?", "$"}:
                continue
            kinds.add(lexeme.text)
            last, number = index, len(found) + 1
            if lexeme.text == "$":
                digits = lexemes[last := min(index + 1, len(lexemes) - 1)]
                if not digits.text.isdecimal() or digits.start != lexeme.end:
                    raise UnsupportedQuery("Named parameters are not supported. Use ? instead.")
                # `int` rejects thousands of digits. The number 0 is reported as a gap.
                number = int(digits.text) if len(digits.text) <= _MAX_DIGITS else 0
            start, end = self.starts[index], self.ends[last]
            found.append(ParameterMark(start=start, end=end, number=number - 1))
        if len(kinds) > 1:
            raise InvalidQuery("The query mixes ? and $1 parameters. Use only one style.")
        numbers = {mark.number for mark in found}
        if numbers != set(range(len(numbers))):
            raise InvalidQuery("Parameters must be numbered $1, $2, ... without gaps.")
        return tuple(found)

    def session_calls(self, tenant: TenantId) -> Iterator[Edit]:
        """Yield edits that replace calls such as `current_schema()` with the session's values."""
        for index, lexeme in enumerate(self.lexemes):
            if lexeme.word not in SESSION_CALLS:
                continue
            is_called = [found.text for found in self.lexemes[index + 1 : index + 3]] == ["(", ")"]
            before = self.lexemes[index - 1].text if index else ""
            if is_called and before != ".":
                value = session_value(lexeme.word, folded(tenant))
                yield Edit(start=self.starts[index], end=self.ends[index + 2], replacement=value)


def session_value(word: str, tenant: str) -> str:
    """Return SQL for the value of a session function, such as `current_user`, for `tenant`.

    The value is wrapped in a cast, because GROUP BY and ORDER BY reject a plain literal.
    """
    text = CATALOG if word in {"current_database", "current_catalog"} else tenant
    return Sql("CAST({} AS VARCHAR)", string(text))


class Source(Tokens):
    """SQL text with its syntax tree.

    Raises:
        QueryError: See `tokenize` and `parse_statement`.
    """

    def __init__(self, sql: str, max_bytes: int = MAX_TEXT_BYTES) -> None:
        super().__init__(sql, max_bytes)
        self.tree: Final = parse_statement(sql, self._tokens, self.lexemes, self._spans)
        self.nodes: Final = nodes_of(self.tree)
        for node in self.nodes:  # Most arguments are None, which slows every copy and traversal.
            if type(node) not in LEAVES:
                node.args = {key: value for key, value in node.args.items() if value is not None}
            if type(node) is exp.Placeholder and not node.this and SPAN in node.meta:
                node.set("this", self.text[slice(*node.meta[SPAN])].removeprefix("$"))
        self._at: Final = {lexeme.start: index for index, lexeme in enumerate(self.lexemes)}
        self._names: Final = [n for n in self.nodes if isinstance(n, exp.Identifier | exp.Star)]
        for name in self._names:
            if SPAN not in name.meta and (at := self._lexeme_of(name)):
                name.meta[SPAN] = self.starts[at], self.ends[at]

    def check(self) -> Omitted:
        """Check the spelling of names and calls, and return the words that the tree lacks.

        Raises:
            InvalidQuery: If a name is a keyword in DuckDB.
            UnsupportedQuery: If a function or a spelling is not supported.
        """
        declared, expansions = set[int](), 0
        for node in self.nodes:
            kind = type(node)
            expansions += kind is exp.Columns
            if kind is exp.TableAlias and node.this is not None:
                declared.add(self._name_at(node.this))
            elif isinstance(node, exp.Table) and isinstance(node.this, exp.Identifier):
                self._check_table_name(node)
            elif kind is exp.Anonymous and called(node) in SIZED and (at := self._lexeme_of(node)):
                # A call with dot syntax, as in `x.lpad(...)`, has other arguments.
                declared.update([at] * (self.lexemes[at - 1].text != "."))
        identifiers = (name for name in self._names if isinstance(name, exp.Identifier))
        if words := list(filter(may_be_reserved, identifiers)):
            check_names(words, self.lexemes)
        check_calls(self.lexemes, frozenset(declared))
        return self._omitted(expansions)

    def _omitted(self, expansions: int) -> Omitted:
        known = {name.meta.get("start") for name in self._names}
        calls = {
            node.meta_get(SPAN, (-1,))[0]: name for node in self.nodes if (name := called(node))
        }
        operands = {IMPLIED_WORDS[name] for name in calls.values() if name in IMPLIED_WORDS}
        words, padded = {*operands}, ["", "", *[one.text.lower() for one in self.lexemes], ""]
        has_distinct_on, phrase_end = ("distinct", "on") in pairwise(padded), 0
        for at, lexeme in enumerate(self.lexemes):
            if not (word := lexeme.word) or lexeme.start in known:
                continue
            if calls.get(self.starts[at]) != word or not self._is_call(word, self.ends[at]):
                words.add(word)
            _, _, spelling, following = context = padded[at : at + 4]
            expansions -= (word, following) == ("columns", "(")
            if phrase := _PHRASE.match(" ".join(padded[at + 2 : at + 9])):
                phrase_end = at + len(phrase[0].split())
            if at >= phrase_end and _may_be_column(context, has_distinct_on):
                operands.update([word, spelling])  # In quotes, a keyword is certainly a name.
        return Omitted(frozenset(words), frozenset(operands | ({"*"} if expansions < 0 else set())))

    def _is_call(self, word: str, end: int) -> bool:
        # sqlglot also takes words for calls that are columns in DuckDB, such as `current_datetime`.
        return word in CLOCK_WORDS or self.text.startswith(("(", " ("), end)

    def _check_table_name(self, table: exp.Table) -> None:
        parts = table.parts
        first, last = self._name_at(parts[0]), self._name_at(parts[-1])
        between = self.lexemes[first + 1 : last : 2]
        if last - first != 2 * (len(parts) - 1) or any(lexeme.text != "." for lexeme in between):
            raise UnsupportedQuery(
                "A qualified table name has an unsupported form. Write it as schema.table."
            )

    def _lexeme_of(self, node: exp.Expr) -> int | None:
        return self._at.get(node.meta_get("start", -1))

    def _name_at(self, identifier: exp.Expr) -> int:
        index = self._lexeme_of(identifier)
        if index is None or not self.lexemes[index].word:
            raise UnsupportedQuery(
                f"{identifier.name[:60]!r} is not a supported identifier. Write names without "
                "quotes or in double quotes."
            )
        return index


def _may_be_column(lexemes: Sequence[str], has_distinct_on: bool) -> bool:
    """Return whether DuckDB could read the third of four lowercase `lexemes` as a column."""
    first, before, word, after = lexemes
    if before == ")" and has_distinct_on:  # Nothing else lets an operand follow a parenthesis.
        before = ","
    return not (
        (word in NO_NAMES and before != ".")
        or before in _NEVER_BEFORE_COLUMN
        or after in _NEVER_AFTER_COLUMN
        or _OPERAND_END.match(before)
        or _OPERAND_START.match(after)
        or (first, before, after) == ("extract", "(", "from")
    )

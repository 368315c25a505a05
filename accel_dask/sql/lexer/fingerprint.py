"""Computes a statement's form by removing comments and replacing literals with placeholders.

For example, `SELECT x FROM t WHERE y = 1` and `SELECT x FROM t WHERE y = 2` have the same form.

A form is found with regular expressions, so that a cache can be searched without parsing. The
regular expressions can be wrong, so a cache must still confirm with its parser that each
placeholder stands for a literal. Any literal that the cache cannot substitute must be part of the
cache key.

Literals with an unusual spelling (`1e5`, `E'\\n'`, `$$a$$`) remain part of the form. A statement
that is too long, or that the dialect's tokenizer might read differently, has no placeholders.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from accel_dask.sql.lexer.tokens import comment_end

MAX_LENGTH: Final = 8 * 1024
"""The maximum statement length, in characters. Longer statements are not scanned for literals."""

_WHITESPACE: Final = " \t\r\n\f"
_WORD: Final = r"[\w$\x80-\U0010ffff]"
_NUMBER: Final = r"[0-9]++(?:\.[0-9]++)?+(?![\w$.])"
_STANDARD_STRING: Final = r"'(?:[^']++|'')*+'"
_STANDARD_NAME: Final = r'"[^"]*+"'
_PARAMETER: Final = rf"(?<!{_WORD})\$[0-9]++(?!{_WORD})"
_COMMENT: Final = r"--[^\r\n]*+|/\*"
_ESCAPE: Final = re.compile(r"\\(.)|'(')")


class LiteralType(StrEnum):
    """The type of a literal that a placeholder stands for."""

    NUMBER = "number"
    """An integer or a decimal without sign or exponent."""
    STRING = "string"
    NUMBER_LIST = "number_list"
    """A whole IN list of numbers, which is treated as a single literal."""
    STRING_LIST = "string_list"


_TYPES: Final = {kind.value: kind for kind in LiteralType}
_LISTS: Final = frozenset([LiteralType.NUMBER_LIST, LiteralType.STRING_LIST])

LiteralValue = str | tuple[str, ...]
"""The value of a literal: the digits of a number, or the contents of a string without quotes.

The value of an IN list is a tuple of such values.
"""


class Fingerprint(NamedTuple):
    """A statement, split into its literals and the SQL text around them."""

    text: str
    """The statement without comments."""
    key: tuple[str, ...]
    """The statement's text, with each literal replaced by its type.

    For example, `SELECT 1` has the key `("SELECT ", "number", "")`. Two statements have the same
    form if their keys are equal.
    """
    literals: Sequence[str]
    """The literals as they are written, including quotes."""
    offsets: Sequence[int]
    """The offset of each literal in `text`."""

    @property
    def types(self) -> Sequence[str]:
        """The `LiteralType` of each literal."""
        return self.key[1::2]


class Lexicon:
    """The lexical rules of one dialect."""

    def __init__(self, *, string: str, verbatim: str, comment: str, ambiguous: str) -> None:
        """Compile the rules, each of which is a regular expression.

        Args:
            string: Matches a string literal that is replaced with a placeholder.
            verbatim: Matches a token that is kept unchanged, such as a quoted name.
            comment: Matches a line comment, or the `/*` that starts a block comment.
            ambiguous: Matches any other text that could start a string or a comment.
        """
        gap = f"[{_WHITESPACE}]*+"
        self._has_backslash_escapes: Final = "\\\\" in string
        self._item: Final = re.compile(f"{string}|{_NUMBER}")
        # The first lookahead lets the search skip most characters without trying the alternatives.
        self._token: Final = re.compile(
            rf"""(?=[-0-9'"`$#/(])(?:
                (?P<number>(?<![\w$.]){_NUMBER})
              | (?P<string>(?<!{_WORD}){string})
              | \((?:(?<=\b[iI][nN]\()|(?<=\b[iI][nN]\ \()){gap}
                (?: (?P<number_list>{_NUMBER}(?:{gap},{gap}{_NUMBER})*+)
                  | (?P<string_list>{string}(?:{gap},{gap}{string})*+)) (?={gap}\))
              | (?P<verbatim>{verbatim}) | (?P<comment>{comment}) | (?P<ambiguous>{ambiguous}))""",
            re.VERBOSE | re.DOTALL,
        )

    def fingerprint(self, sql: str) -> Fingerprint:
        """Split `sql` into its literals and the SQL text around them, and remove its comments."""
        if len(sql) > MAX_LENGTH or "\0" in sql:
            return Fingerprint(sql, (sql,), (), ())
        text = self._without_comments(sql) if "--" in sql or "/*" in sql else sql
        key: list[str] = []
        literals, offsets, end = [], [], 0
        for token in self._token.finditer(text):
            group = token.lastgroup
            if group in _TYPES:
                start = token.start(group)
                key += text[end:start], group
                literals.append(token[group])
                offsets.append(start)
                end = token.end()
            elif group != "verbatim":
                return Fingerprint(sql, (sql,), (), ())
        return Fingerprint(text, (*key, text[end:]), literals, offsets)

    def values(self, form: Fingerprint) -> list[LiteralValue]:
        """Return the value of each literal of `form`."""
        return [
            self.items(literal) if kind in _LISTS else self.value(literal)
            for kind, literal in zip(form.key[1::2], form.literals, strict=True)
        ]

    def value(self, literal: str) -> str:
        """Return the digits of a number, or the contents of a string."""
        if literal[0] != "'":
            return literal
        if self._has_backslash_escapes and "\\" in literal:
            return _ESCAPE.sub(r"\1\2", literal[1:-1])
        return literal[1:-1].replace("''", "'")

    def items(self, literal: str) -> tuple[str, ...]:
        """Return the value of each item in the IN list `literal`, with strings unquoted."""
        return tuple(map(self.value, self._item.findall(literal)))

    def _without_comments(self, sql: str) -> str:
        """Replace each comment in `sql`, including the surrounding whitespace, with one space.

        No space is left at the start or end. `sql` is returned unchanged if a comment is not
        terminated or the text is ambiguous.
        """
        pieces, start, position = [], 0, 0
        while token := self._token.search(sql, position):
            position = token.end()
            if token.lastgroup == "ambiguous":
                return sql
            if token.lastgroup == "comment":
                end = comment_end(sql, token.start()) if token[0] == "/*" else position
                if end is None:
                    return sql
                pieces.append(sql[start : token.start()].strip(_WHITESPACE))
                start = position = end
        pieces.append(sql[start:].strip(_WHITESPACE))
        return " ".join(filter(None, pieces)) if start else sql


DUCKDB: Final = Lexicon(
    string=_STANDARD_STRING,
    verbatim=f"{_STANDARD_NAME}|{_PARAMETER}",
    comment=rf"(?!/\*\+|(?<=/)/)(?:{_COMMENT})",
    ambiguous=r"""['"`$\#]|/\*""",
)
"""The lexical rules for DuckDB's SQL.

They omit escape strings, dollar quotes and hints, which the planner does not accept.
"""

POSTGRES: Final = Lexicon(
    string=_STANDARD_STRING,
    verbatim=(
        rf"{_STANDARD_NAME}|{_PARAMETER}"
        rf"|(?<=[eE])(?<!{_WORD}.)'(?:[^'\\]++|\\.|'')*+'"
        rf"|(?<!{_WORD})(?P<tag>\$(?![0-9])[A-Za-z0-9_]*+\$).*?(?P=tag)"
    ),
    comment=_COMMENT,
    ambiguous=r"""['"$]""",
)

MYSQL: Final = Lexicon(
    string=r"'(?:[^'\\]++|''|\\['\\])*+'",
    verbatim=rf"""`[^`\\]*+`|"(?:[^"\\]++|\\.)*+"|(?<!{_WORD})'(?:[^'\\]++|''|\\.)*+'""",
    comment="(?!)",
    ambiguous=r"""['"`\#]|--|/\*""",
)
"""The lexical rules for MySQL statements. They assume that statement splitting has already removed
comments and expanded executable comments (`/*! ... */`).
"""

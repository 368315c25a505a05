"""Computes a statement's fingerprint: its text without comments and without literal values.

`SELECT x FROM t WHERE y = 1` and `SELECT x FROM t WHERE y = 2` have the same fingerprint.

A fingerprint is found without a parser, so that a cache can be searched quickly. A cache must still
confirm with its parser that each literal is a value. Any literal that the cache cannot substitute
must be part of the cache key.

Literals with an unusual spelling (`1e5`, `E'\\n'`, `$$a$$`) remain part of the fingerprint. So do
all literals of a statement that is too long, or that the dialect's parser might read differently.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from accel_dask.sql.lexer.rules import (
    BACKSLASH_STRING,
    DOLLAR_TAG,
    LINE_COMMENT,
    MYSQL_QUOTED_NAME,
    MYSQL_STRING,
    NAME_CHARACTER,
    QUOTED_NAME,
    STRING,
    WHITESPACE,
    comment_end,
)

MAX_BYTES: Final = 64 * 1024
_MAX_COMMAS: Final = 10_000
"""This limit and `MAX_BYTES` must not exceed the gate's, because a cache hit bypasses the gate."""
_MAX_LITERALS: Final = 4096
"""Each literal or comment takes time in every run, which does not count as compilation."""

_STARTS: Final = f"(?<!{NAME_CHARACTER})"
_ENDS: Final = f"(?!{NAME_CHARACTER})"
_NUMBER: Final = rf"[0-9]++(?:\.[0-9]++)?+(?!\.){_ENDS}"
_PARAMETER: Final = rf"{_STARTS}\$[0-9]++{_ENDS}"
_SORT_KEY: Final = "icu_sort_key"
_COLLATOR: Final = "und-u-ks-level1"
"""This name and `_SORT_KEY` are those of `model.sort_keys`, which the lexer cannot import."""
_GAP: Final = f"[{WHITESPACE}]*+"
_MAX_GAP: Final = 40
"""The most whitespace between IN and its list. A lookbehind must have a fixed length."""
_ESCAPE: Final = re.compile(r"\\(.)|'(')")
_FROM: Final = re.compile(f"from(?<!{NAME_CHARACTER}from){_ENDS}")


class LiteralType(StrEnum):
    """The type of a literal in a fingerprint."""

    NUMBER = "number"
    """An integer or a decimal without sign or exponent."""
    STRING = "string"
    NUMBER_LIST = "number_list"
    """A whole IN list of numbers, which is treated as a single literal."""
    STRING_LIST = "string_list"
    SIGNED_LIST = "signed_list"
    """A list of numbers of which at least one is negative."""
    SORT_KEY_LIST = "sort_key_list"
    """A list of the sort keys of strings; see `model.sort_keys`."""
    DATE_LIST = "date_list"
    TIMESTAMP_LIST = "timestamp_list"
    UUID_LIST = "uuid_list"
    VARCHAR_LIST = "varchar_list"


LISTS: Final = frozenset(LiteralType) - {LiteralType.NUMBER, LiteralType.STRING}
CAST_LISTS: Final[Mapping[str, str]] = {
    LiteralType.DATE_LIST: "DATE",
    LiteralType.TIMESTAMP_LIST: "TIMESTAMP",
    LiteralType.UUID_LIST: "UUID",
    LiteralType.VARCHAR_LIST: "VARCHAR",
}
"""The lists in which each item is a string with a cast, and the type of that cast.

TIMESTAMPTZ is missing, because the session's time zone can require a rewrite of each item.
"""

LiteralValue = str | tuple[str, ...]
"""The value of a literal: the digits of a number, or the contents of a string without quotes.

The value of an IN list is a tuple of such values, without the signs, casts or calls around them.
"""


class Fingerprint(NamedTuple):
    """A statement, split into its literals and the SQL text around them."""

    text: str
    """The statement without comments."""
    key: tuple[str, ...]
    """The statement's text, with each literal replaced by its type.

    For example, `SELECT 1` has the key `("SELECT ", "number", "")`. Two statements have the same
    fingerprint if their keys are equal.
    """
    literals: Sequence[str]
    """The literals as they are written, including quotes."""
    offsets: Sequence[int]
    """The offset of each literal in `text`."""

    @property
    def types(self) -> Sequence[str]:
        """The `LiteralType` of each literal."""
        return self.key[1::2]

    def mentions(self, words: Iterable[str]) -> bool:
        """Return False if none of the lowercase `words` occurs, not even within another word.

        A stage can use this to skip a statement without asking for its tree.
        """
        return any(map(" ".join(self.key[::2]).lower().__contains__, words))

    def has_from(self) -> bool:
        """Return whether the statement has the keyword FROM. Names and strings do not count."""
        code = " ".join(self.key[::2]).lower()
        start = code.find("from ")  # the common case, which is faster than a pattern
        if start > 0 and code[start - 1].isspace() and not code.count('"', 0, start) % 2:
            return True
        return any(not code.count('"', 0, one.start()) % 2 for one in _FROM.finditer(code))


def is_scannable(sql: str) -> bool:
    """Return whether `sql` is within the limits for a statement that is scanned for literals."""
    if len(sql) < _MAX_COMMAS:
        return True
    return len(sql.encode(errors="replace")) <= MAX_BYTES and sql.count(",") < _MAX_COMMAS


class Lexicon:
    """Finds the literals in the statements of one dialect."""

    def __init__(
        self,
        *,
        string: str,
        kept: str,
        comment: str,
        reserved: str,
        items: Mapping[str, str] | None = None,
    ) -> None:
        """Compile the rules.

        Args:
            string: Matches a string literal.
            kept: Matches a token that remains part of the fingerprint, such as a quoted name.
            comment: Matches a line comment, or the `/*` that starts a block comment.
            reserved: Lists the characters other than `'` and `"` that can start a quoted token or
                a comment. If no rule matches at such a character, the statement is ambiguous.
            items: Matches one item of each type of IN list, apart from plain numbers and strings.
        """
        plain = rf"""[^-0-9'"/({reserved}]*+"""
        items = {"number_list": _NUMBER, "string_list": string, **(items or {})}
        lists = {kind: f"(?:{one})(?:{_GAP},{_GAP}(?:{one}))*+" for kind, one in items.items()}
        any_list = rf"(?:{'|'.join(lists.values())})(?={_GAP}\))"
        after_in = "|".join(rf"(?<=\b[iI][nN]\s{{{n}}}\()" for n in range(_MAX_GAP + 1))
        # One match covers all the text before a literal, so that Python code runs only once for
        # each literal. The common cases come first, and each starts with a character that `re` can
        # test quickly.
        skipped = (
            r'"[^"\\]*+"(?!")',
            r"[0-9](?<=[A-Za-z_$.].)[0-9]*+",
            r"\((?<![nN\s].)",
            r"\((?<=[^nN\s] .)",
            rf"\((?!(?>{after_in}){_GAP}{any_list})",
            r"-(?!-)",
            r"/(?!\*)",
            rf"(?:(?<={NAME_CHARACTER})|(?!{_NUMBER}))[0-9]++(?:[eE][-+][0-9]++)?",
            f"(?:{kept})",
        )
        # The loop is atomic, because `re` can fail on a capturing group in a possessive loop.
        code = f"{plain}(?>(?:{'|'.join(one + plain for one in skipped)})*)"
        self.kept: Final = kept
        self._has_backslash_escapes: Final = "\\\\" in string
        self._item: Final = re.compile(f"{string}|{_NUMBER}")
        self._lists: Final = [(kind, re.compile(one)) for kind, one in lists.items()]
        self._comment: Final = re.compile(comment)
        self._piece: Final = re.compile(
            rf"(?P<code>{code}(?P<in>\({_GAP})?)(?:(?P<literal>(?(in){any_list}"
            rf"|(?:{_NUMBER}|{_STARTS}{string})))|.*)",
            re.DOTALL,
        )

    def fingerprint(self, sql: str) -> Fingerprint:
        """Split `sql` into its literals and the SQL text around them, and remove its comments."""
        if is_scannable(sql) and "\0" not in sql:
            found = self._split(sql)
            if found is None and (text := self._without_comments(sql)) is not None:
                found = self._split(text)
            if found is not None and len(found.literals) <= _MAX_LITERALS:
                return found
        return Fingerprint(sql, (sql,), (), ())

    def _split(self, sql: str) -> Fingerprint | None:
        """Return the fingerprint of `sql`, or None if it has a comment or is ambiguous."""
        key: list[str] = []
        literals, offsets, end = [], [], 0
        for piece in self._piece.findall(sql):
            code, is_list, literal = piece[0], piece[-2], piece[-1]
            end += len(code)
            if not literal:
                key.append(code)
                break
            if is_list:
                key += code, self.list_type(literal)
            else:
                key += code, "string" if literal[0] == "'" else "number"
            literals.append(literal)
            offsets.append(end)
            end += len(literal)
        return Fingerprint(sql, tuple(key), literals, offsets) if end == len(sql) else None

    def values(self, fingerprint: Fingerprint) -> list[LiteralValue]:
        """Return the value of each literal of `fingerprint`."""
        return [
            self.items(literal) if kind in LISTS else self.value(literal)
            for kind, literal in zip(fingerprint.key[1::2], fingerprint.literals, strict=True)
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
        found = self._item.findall(literal)
        # Each sort key has its collator as a second string.
        return tuple(map(self.value, found[::2] if literal.startswith(_SORT_KEY) else found))

    def list_type(self, literal: str) -> str:
        """Return the `LiteralType` of an IN list with the items `literal`, or else ''."""
        for kind, pattern in self._lists:
            if pattern.fullmatch(literal):
                return kind
        return ""

    def first_value(self, literal: str) -> int:
        """Return the offset in `literal` of its first string or number."""
        found = self._item.search(literal)
        return found.start() if found else 0

    def _without_comments(self, sql: str) -> str | None:
        """Replace each comment in `sql`, including the surrounding whitespace, with one space.

        No space is left at the start or end. Return None if a comment is not terminated, or if the
        text is ambiguous or has too many comments.
        """
        pieces, start, position = list[str](), 0, 0
        while position < len(sql) and (piece := self._piece.match(sql, position)):
            position = piece.end("literal" if piece["literal"] else "code")
            if piece["literal"] is None and position < len(sql):
                comment = self._comment.match(sql, position)
                if comment is None or len(pieces) > _MAX_LITERALS:
                    return None
                end = comment_end(sql, position) if comment[0] == "/*" else comment.end()
                if end is None:
                    return None
                pieces.append(sql[start:position].strip(WHITESPACE))
                start = position = end
        pieces.append(sql[start:].strip(WHITESPACE))
        return " ".join(filter(None, pieces))


def _cast_to(name: str) -> str:
    """Return a pattern for a string with a cast to `name`, in spellings that the gate accepts."""
    kind, space = f"(?ai:{name})", f"[{WHITESPACE}]++"
    casts = rf"(?ai:CAST)\({STRING}{space}(?ai:AS){space}{kind}\)|{STRING}::{kind}"
    return f"{casts}|{kind}{space}{STRING}" if name in {"DATE", "TIMESTAMP"} else casts


DUCKDB: Final = Lexicon(
    string=STRING,
    kept=f"{QUOTED_NAME}|{_PARAMETER}",
    comment=rf"{LINE_COMMENT}|(?<!/)/\*(?!\+)",
    reserved="`$#",
    items={
        LiteralType.SIGNED_LIST: rf"-?{_NUMBER}|\(-{_NUMBER}\)",
        LiteralType.SORT_KEY_LIST: rf"{_SORT_KEY}\({STRING},{_GAP}'{_COLLATOR}'\)",
        **{kind: _cast_to(name) for kind, name in CAST_LISTS.items()},
    },
)
"""The rules for DuckDB's SQL.

They omit escape strings, dollar quotes and hints, which the planner does not accept.
"""

POSTGRES: Final = Lexicon(
    string=STRING,
    kept=(
        rf"{QUOTED_NAME}|{_PARAMETER}|(?<=[eE])(?<!{NAME_CHARACTER}.){BACKSLASH_STRING}"
        rf"|{_STARTS}(?P<tag>{DOLLAR_TAG}).*?(?P=tag)"
    ),
    comment=rf"{LINE_COMMENT}|/\*",
    reserved="$",
)

_PLAIN_MYSQL_STRING: Final = r"(?:'(?:[^'\\]++|\\['\\])*+')++(?!')"
"""Matches a string in which only quotes and backslashes are escaped."""
MYSQL: Final = Lexicon(
    string=_PLAIN_MYSQL_STRING,
    kept=(
        rf"(?=`)(?!(?:`[^`\\]*+`)*+`){MYSQL_QUOTED_NAME}"
        rf"""|(?:(?=")|{_STARTS}(?!{_PLAIN_MYSQL_STRING}))(?:{MYSQL_STRING})"""
    ),
    comment="(?!)",
    reserved="`#",
)
"""The rules for MySQL statements.

They assume that statement splitting has already removed comments and expanded executable comments
(`/*! ... */`). A quoted name with a backslash is ambiguous.
"""

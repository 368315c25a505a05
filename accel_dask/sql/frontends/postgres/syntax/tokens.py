"""The tokenizer for PostgreSQL's SQL, and a cursor over the tokens."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cache
from typing import Final, NamedTuple

from accel_dask.errors import InvalidQuery
from accel_dask.model.names import folded
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.lexer.rules import (
    BACKSLASH_STRING,
    DOLLAR_TAG,
    LINE_COMMENT,
    NAME_CHARACTER,
    QUOTED_NAME,
    STRING,
    comment_end,
    unquoted,
)


class Kind(Enum):
    WORD = "word"
    QUOTED = "quoted"
    STRING = "string"
    NUMBER = "number"
    PARAMETER = "parameter"
    OPERATOR = "operator"
    MARK = "mark"
    END = "end"


class Token(NamedTuple):
    kind: Kind
    text: str
    """The text without quotes and escapes. Unquoted words are in lowercase."""


_RESERVED: Final = """
all and any array as asc between both case cast collate create cross desc distinct do else end
except false fetch for from full group having ilike in inner intersect into is isnull join lateral
leading left like limit natural not notnull null offset on only or order outer overlaps right select
similar some symmetric table tablesample then to trailing true union user using when where window
with
"""
RESERVED: Final = frozenset(_RESERVED.split())
"""The reserved words. They can be used as names only in quotes."""

_TOKEN: Final = re.compile(
    rf"""(?P<space>[ \t\r\n\f]+|{LINE_COMMENT}) | (?P<comment>/\*)
    | [eE](?P<escaped>{BACKSLASH_STRING}) | (?P<string>{STRING})
    | (?!""(?!"))(?P<quoted>{QUOTED_NAME})
    | (?P<number>(?>(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?))(?!\w)
    | (?![uU]&['"])(?P<word>[A-Za-z_\x80-\U0010ffff]{NAME_CHARACTER}*)
    | \$(?P<parameter>\d{{1,5}})(?!\w) | (?P<tag>{DOLLAR_TAG})
    | (?P<operator>(?:(?!--|/\*)[-+*/<>=~!@\#%^&|?]){{1,8}}) | (?P<mark>::|[()\[\],;:.])""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_ESCAPE: Final = re.compile(
    r"''|\\(?:([0-7]{1,3})|(x[\da-fA-F]{1,2}|u[\da-fA-F]{4}|U[\da-fA-F]{8})|(.))",
    re.DOTALL | re.ASCII,
)
_CONTROLS: Final = dict(zip("bfnrt", "\b\f\n\r\t", strict=True))
_REWRITES: Final = {
    "overlaps": " Use start1 < end2 AND start2 < end1.",
    "symmetric": " Use BETWEEN least(a, b) AND greatest(a, b).",
    "placing": " Use left(), substr() and ||.",
    **dict.fromkeys(("row with", "rows with"), " Filter by rank() OVER (ORDER BY ...) instead."),
}
"""Maps the first words of some unsupported syntax to the advice that its error message gives."""
_NO_KEYS: Final = (Kind.STRING, Kind.QUOTED)
_KINDS: Final = {kind.value: kind for kind in Kind}
_END: Final = Token(Kind.END, "")
_MAX_AHEAD: Final = 8


def _tokenize(sql: str) -> Iterator[tuple[int, Token]]:
    """Yield each token with its offset in `sql`."""
    at = 0
    while at < len(sql):
        found = _TOKEN.match(sql, at := at + (sql[at] == " " and at + 1 < len(sql)))
        if found is None or found.lastgroup is None:
            raise State.SYNTAX_ERROR.error(f'syntax error at or near "{sql[at : at + 20]}"')
        text, at = found[found.lastgroup], found.end()
        match found.lastgroup:
            case "word" | "mark" | "number" | "parameter" as group:
                yield found.start(), Token(_KINDS[group], folded(text))
            case "space":
                pass
            case "comment":
                if (end := comment_end(sql, found.start())) is None:
                    raise State.SYNTAX_ERROR.error("unterminated /* comment")
                at = end
            case "tag":
                end = sql.find(text, at)
                if end < 0:
                    raise State.SYNTAX_ERROR.error("unterminated dollar-quoted string")
                yield found.start(), Token(Kind.STRING, sql[at:end])
                at = end + len(text)
            case "operator":
                if set(text).isdisjoint("~!@#%^&|?"):  # `a<-1` contains two operators
                    text = text.rstrip("+-") or text[0]
                at = found.start() + len(text)
                yield found.start(), Token(Kind.OPERATOR, "<>" if text == "!=" else text)
            case group:
                yield found.start(), _token(group, text)


def _token(group: str, text: str) -> Token:
    if group == "escaped":
        return Token(Kind.STRING, _ESCAPE.sub(_unescaped, text[1:-1]))
    return Token(_KINDS[group], unquoted(text))


def _unescaped(found: re.Match[str]) -> str:
    octal, hexadecimal, other = found.groups()
    if not octal and not hexadecimal:
        return _CONTROLS.get(other, other) if other else "'"
    code = int(octal, 8) if octal else int(hexadecimal[1:], 16)
    max_code = 0x7F if octal or hexadecimal[0] == "x" else 0x10FFFF
    if not 0 < code <= max_code or 0xD800 <= code <= 0xDFFF:
        raise not_supported(f"the escape sequence {found[0]}", "write the character itself")
    return chr(code)


@cache
def _by_first_word(phrases: tuple[str, ...]) -> dict[str, list[tuple[str, list[str]]]]:
    """Return each phrase and its words, grouped by the first word. The phrases are constants."""
    found: dict[str, list[tuple[str, list[str]]]] = {}
    for phrase in phrases:
        found.setdefault(phrase.split()[0], []).append((phrase, phrase.split()))
    return found


class Tokens:
    """A cursor over the tokens of SQL text. An unexpected token raises InvalidQuery."""

    def __init__(self, sql: str) -> None:
        located = list(_tokenize(sql))
        # The padding lets the parser look beyond the end.
        self._tokens = [token for _, token in located] + [_END] * _MAX_AHEAD
        self._offsets = [*(offset for offset, _ in located), len(sql)]
        self._keys = ["" if kind in _NO_KEYS else text for kind, text in self._tokens]
        self.at = 0

    @property
    def offset(self) -> int:
        """The next token's offset in the SQL text, or the text's length if no tokens remain."""
        return self._offsets[self.at]

    def strings(self, kind: Kind) -> list[str]:
        """Return the text of all tokens of one kind."""
        return [token.text for token in self._tokens if token.kind is kind]

    def peek(self, ahead: int = 0) -> Token:
        return self._tokens[self.at + ahead]

    def key(self, ahead: int = 0) -> str:
        """Return the text of an upcoming token, without consuming the token.

        `ahead` is the number of tokens to skip. The result is "" for a string or a quoted name.
        """
        return self._keys[self.at + ahead]

    def next(self, *kinds: Kind) -> str:
        """Consume the next token and return its text.

        If `kinds` are given, a token of any other kind is a syntax error.
        """
        kind, text = self.peek()
        if kind is Kind.END or (kinds and kind not in kinds):
            raise self.unexpected()
        self.at += 1
        return text

    def take(self, *phrases: str) -> str:
        """Consume the next tokens if they match one of `phrases`, and return the matching phrase.

        The phrases are tried in order. A phrase can have several words, such as `group by`. Return
        "" if no phrase matches.
        """
        for phrase, words in _by_first_word(phrases).get(self._keys[self.at], ()):
            if self._keys[self.at : self.at + len(words)] == words:
                self.at += len(words)
                return phrase
        return ""

    def expect(self, *phrases: str) -> str:
        if phrase := self.take(*phrases):
            return phrase
        raise self.unexpected()

    @property
    def has_name(self) -> bool:
        """Whether the next token is a name. A reserved word does not count."""
        kind, text = self.peek()
        return kind is Kind.QUOTED or (kind is Kind.WORD and text not in RESERVED)

    def name(self) -> str:
        return self.next(Kind.WORD, Kind.QUOTED)

    def dotted(self) -> tuple[str, ...]:
        """Parse a qualified name such as `a.b.c`, stopping before `.*`."""
        parts = [self.name()]
        while self.key(1) != "*" and self.take("."):
            parts.append(self.name())
        return tuple(parts)

    def integer(self) -> int:
        if not self.key().isdecimal() or len(self.key()) > 18:
            raise self.unexpected()
        return int(self.next(Kind.NUMBER))

    def listed[T](self, item: Callable[[], T]) -> tuple[T, ...]:
        """Parse a non-empty, comma-separated list, calling `item` to parse each element."""
        items = [item()]
        while self.take(","):
            items.append(item())
        return tuple(items)

    def enclosed[T](self, item: Callable[[], T]) -> tuple[T, ...]:
        """Parse a comma-separated list in parentheses."""
        self.expect("(")
        return self.closed(self.listed(item))

    def closed[T](self, inside: T, by: str = ")") -> T:
        """Consume the closing token, which is `)` by default, and return `inside` unchanged.

        `inside` is the result of parsing the enclosed text.
        """
        self.expect(by)
        return inside

    def unexpected(self) -> InvalidQuery:
        kind, text = self.peek()
        where = "end of input" if kind is Kind.END else f'or near "{text[:40]}"'
        remedy = _REWRITES.get(f"{self.key()} {self.key(1)}") or _REWRITES.get(self.key(), "")
        return State.SYNTAX_ERROR.error(f"Syntax error or unsupported syntax at {where}.{remedy}")

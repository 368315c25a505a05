"""Tokenizes plain SQL with one regular expression, several times faster than sqlglot does.

Plain SQL consists of ASCII words, decimal numbers, common operators, strings and quoted names. The
strings and names must not contain backslashes or line breaks. This module produces the same tokens
as sqlglot. SQL with anything else, such as a comment, is left to sqlglot's tokenizer.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Final, NamedTuple

from sqlglot.dialects.duckdb import DuckDB
from sqlglot.tokenizer_core import Token, TokenType

from accel_dask.model.names import folded


class LexemeKind(Enum):
    WORD = "word"
    QUOTED = "quoted identifier"
    TEXT = "string"
    NUMBER = "number"
    SYMBOL = "symbol"


class Lexeme(NamedTuple):
    text: str
    start: int
    """The offset in the user's SQL text."""
    end: int
    kind: LexemeKind
    word: str = ""
    """The lowercase name of a word or quoted identifier, or '' for any other lexeme."""


_KEYWORDS: Final = DuckDB.Tokenizer.KEYWORDS
_PHRASES: Final = {key: kind for key, kind in _KEYWORDS.items() if re.match(r"\w+\W", key)}
"""The keywords that consist of several words, such as `GROUP BY`."""
_FIXED: Final = _PHRASES | {
    symbol: _KEYWORDS.get(symbol) or DuckDB.Tokenizer.SINGLE_TOKENS[symbol]
    for symbol in (*"()[],.;?$+-*/%=<>", "<=", ">=", "<>", "!=", "||", "//", "::")
}
_COMMANDS: Final = DuckDB.Tokenizer.COMMANDS
"""The keywords after which sqlglot may read the rest of a statement as one string."""

_ANY_PHRASE: Final = "|".join(phrase.replace(" ", r"\s+") for phrase in _PHRASES)
_END: Final = r"""(?![\w$'"])"""
_PIECE: Final = re.compile(
    rf"""((?:[ \t]|\r?\n)*+) (?:
        ((?!(?i:{_ANY_PHRASE}))[A-Za-z_]\w*+){_END}
      | ([(),.;\[\]] | [-+*/%=<>!|:?]++ | \$(?=\d++(?!\.){_END}) | (?i:{_ANY_PHRASE}){_END})
      | ("(?:[^"\\\r\n]++|"")++" | '(?:[^'\\\r\n]++|'')*+' | \d++(?:\.\d++)?+(?:e\d++(?![-+]))?+)
        (?!(?<=\d)\.){_END}
      | (.++|\Z))""",
    re.VERBOSE | re.ASCII | re.DOTALL,
)
"""Matches one token and the whitespace before it.

The token is in one of three groups: (1) a word, (2) a symbol or phrase, or (3) a literal or quoted
name. If the SQL is not plain, the last group matches all of the remaining text.
"""


def plain_tokens(sql: str) -> tuple[list[Token], list[Lexeme], list[int]] | None:
    """Return what `lexemes.tokenize` returns for `sql`, or None if `sql` is not plain."""
    tokens: list[Token] = []
    lexemes: list[Lexeme] = []
    first_lexemes: list[int] = []
    line, line_start, end = 1, 0, 0
    words, symbols = LexemeKind.WORD, LexemeKind.SYMBOL
    kind: TokenType | None
    for space, word, fixed, value, rest in _PIECE.findall(sql):
        if "\n" in space:
            line, line_start = line + space.count("\n"), end + space.rindex("\n") + 1
        start = end + len(space)
        end = start + len(word or fixed or value)
        first_lexemes.append(len(lexemes))
        if word:
            kind, text = _KEYWORDS.get(word.upper(), TokenType.VAR), word
            lexemes.append(Lexeme(word, start, end, words, word.lower()))
        elif fixed and not fixed[0].isalpha():
            kind, text = _FIXED.get(fixed), fixed
            lexemes.append(Lexeme(fixed, start, end, symbols))
        elif fixed:
            kind, text, at = _FIXED.get(fixed.upper()), fixed.upper(), start
            for one in fixed.split(" "):
                lexemes.append(Lexeme(one, at, at + len(one), words, one.lower()))
                at += len(one) + 1
            if "-" in fixed:
                return None
        elif not value:
            return None if rest else (tokens, lexemes, first_lexemes[:-1])
        elif value[0] == '"':
            kind, text = TokenType.IDENTIFIER, value[1:-1].replace('""', '"')
            lexemes.append(Lexeme(value, start, end, LexemeKind.QUOTED, folded(text)))
        elif value[0] == "'":
            kind, text = TokenType.STRING, value[1:-1].replace("''", "'")
            lexemes.append(Lexeme(value, start, end, LexemeKind.TEXT))
        else:
            kind, text = TokenType.NUMBER, value
            lexemes.append(Lexeme(value, start, end, LexemeKind.NUMBER))
        if kind is None or kind in _COMMANDS:
            return None
        tokens.append(Token(kind, text, line, end - line_start, start, end - 1, []))
    return None

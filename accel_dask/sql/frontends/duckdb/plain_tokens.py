"""Tokenizes plain SQL with one regular expression, several times faster than sqlglot does.

Plain SQL consists of ASCII words, decimal numbers, common operators, strings and quoted names. The
strings and names must not contain backslashes or line breaks. This module produces the same tokens
as sqlglot. SQL with anything else, such as a comment, is left to sqlglot's tokenizer.
"""

from __future__ import annotations

import re
from typing import Final

from sqlglot.dialects.duckdb import DuckDB
from sqlglot.tokenizer_core import Token, TokenType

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
_QUOTED: Final = {'"': TokenType.IDENTIFIER, "'": TokenType.STRING}


def plain_tokens(sql: str) -> list[Token] | None:
    """Return the tokens that sqlglot would return for `sql`, or None if `sql` is not plain."""
    tokens: list[Token] = []
    line, line_start, end = 1, 0, 0
    name, number = TokenType.VAR, TokenType.NUMBER
    kind: TokenType | None
    for space, word, fixed, value, rest in _PIECE.findall(sql):
        if word:
            kind, text = _KEYWORDS.get(word.upper(), name), word
        elif fixed:
            text = fixed.upper()
            kind = _FIXED.get(text)
        elif value:
            quote = value[0]
            kind = _QUOTED.get(quote, number)
            text = value if kind is number else value[1:-1].replace(quote * 2, quote)
        else:
            return None if rest else tokens
        if kind is None or kind in _COMMANDS:
            return None
        if "\n" in space:
            line, line_start = line + space.count("\n"), end + space.rindex("\n") + 1
        start = end + len(space)
        end = start + len(word or fixed or value)
        tokens.append(Token(kind, text, line, end - line_start, start, end - 1, []))
    return tokens

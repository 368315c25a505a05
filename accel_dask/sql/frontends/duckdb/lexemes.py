"""Splits a statement into lexemes: single words, quoted names, strings, numbers and symbols.

Each token must match a strict pattern, so that the gate and DuckDB interpret it identically.
Comments and anything else between tokens become spaces. The SQL that is sent to DuckDB is rebuilt
from these lexemes, so DuckDB receives nothing that the gate has not checked.
"""

from __future__ import annotations

import re
from itertools import count, pairwise
from typing import Final

from sqlglot.dialects.duckdb import DuckDB
from sqlglot.errors import TokenError
from sqlglot.tokenizer_core import Token, TokenType

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.model.names import folded
from accel_dask.sql.frontends.duckdb.plain_tokens import Lexeme, LexemeKind, plain_tokens
from accel_dask.sql.frontends.duckdb.words import mark_names
from accel_dask.sql.functions.table import FUNCTIONS, SIZED
from accel_dask.sql.lexer.keywords import (
    KEYWORDS_BEFORE_PARENTHESIS,
    KEYWORDS_BEFORE_TEXT,
    SYSTEM_NAMES,
    SYSTEM_PREFIXES,
    TYPES_WITH_ARGUMENTS,
)
from accel_dask.sql.lexer.rules import QUOTED_NAME, STRING, unquoted
from accel_dask.sql.lexer.tokens import unterminated_span
from accel_dask.sql.tree import MAX_TEXT_BYTES

MAX_NESTING: Final = 30
MAX_UNARY_RUN: Final = 20
MAX_SUBSCRIPT_RUN: Final = 20

_DIALECT = DuckDB()


_SPELLINGS: Final = (
    (LexemeKind.WORD, re.compile(r"[^\W\d][\w$]*")),
    # For DuckDB, the digits of other scripts are letters.
    (LexemeKind.NUMBER, re.compile(r"(?a:\d+(?:_\d+)*(?:\.(?:\d+(?:_\d+)*)?)?(?:[eE][+-]?\d+)?)")),
    (LexemeKind.QUOTED, re.compile(f'(?!""(?!")){QUOTED_NAME}')),
    (LexemeKind.TEXT, re.compile(STRING)),
    (
        LexemeKind.SYMBOL,
        re.compile(
            r"->>|~\*|~~\*|\^@|@>|<@|->|::|:=|=>|<>|!=|<=|>=|==|\|\||//|\*\*|<<|>>|~~|&&"
            r"|[-+*/%^=<>&|~:,.;()\[\]{}?$]"
        ),
    ),
)
_SPELLING: Final = re.compile("|".join(f"({spelling.pattern})" for _, spelling in _SPELLINGS))
"""Matches any of `_SPELLINGS`. The number of the group that matches identifies the spelling."""
_WORD, _NUMBER, _QUOTED, _TEXT, _SYMBOL = _KINDS = [kind for kind, _ in _SPELLINGS]
_PUNCTUATION: Final = frozenset("(),.")
_OPERATOR_CHARACTERS: Final = frozenset("+-*/<>=~@#%^&|?!")
_BESIDE_PARAMETER: Final = _OPERATOR_CHARACTERS | frozenset("()[]{},:")
"""The characters that cannot merge with `$1` into one token."""
_SHARD_DATABASE: Final = re.compile(r"s_[0-9a-f]{32}")
_JOINED: Final = frozenset(["<<", ">>", "!~", "!~*", "!~~", "!~~*"])
"""The operators that sqlglot's tokenizer splits into two tokens.

DuckDB reads each of them as a single token, so no space may be inserted in the middle.
"""
_ENDS: Final = frozenset(")]}?$")
"""The symbols that end an expression. A string literal must not directly follow them."""
_KEYWORDS_BEHIND: Final = {
    "next": ("fetch",),
    "nulls": ("include", "exclude"),
    "sample": ("using",),
    "zone": ("time",),
    **dict.fromkeys(["asymmetric", "symmetric"], ("between",)),
    **dict.fromkeys(["bernoulli", "reservoir", "system"], ("sample", "tablesample")),
}
"""Maps each context-dependent keyword to the words that must come before it.

For example, `sample` is a keyword in `USING SAMPLE (10)`. Elsewhere, `sample(10)` is a function
call.
"""
_OPENING: Final = {"(": ")", "[": "]", "{": "}"}
_UNARY: Final = frozenset(["not", "-", "+", "~"])
_NESTING: Final = frozenset([*"()[]{}", "case", "end", *_UNARY])
"""The lexemes that count toward the limits on nesting."""


def tokenize(
    sql: str, max_bytes: int = MAX_TEXT_BYTES
) -> tuple[list[Token], list[Lexeme], list[int]]:
    """Tokenize `sql`, and return (sqlglot's tokens, lexemes, index of each token's first lexeme).

    A token can consist of several lexemes. For example, `GROUP BY` is one token and two lexemes.

    Raises:
        TextLimit: If the text is too long, too deeply nested, or has too long a run of operators.
        InvalidQuery: If the text cannot be tokenized.
        UnsupportedQuery: If a token has an unsupported spelling.
    """
    size = len(sql.encode())
    if size > max_bytes:
        raise TextLimit(
            f"The SQL text has {size:,} bytes, which exceeds the limit of {max_bytes:,}. "
            "Shorten the statement, for example by passing long values as parameters."
        )
    tokens, lexemes, first_lexemes = plain_tokens(sql) or any_tokens(sql)
    _check_nesting(lexemes)
    mark_names(tokens)
    return tokens, lexemes, first_lexemes


def any_tokens(sql: str) -> tuple[list[Token], list[Lexeme], list[int]]:
    """Tokenize `sql` with sqlglot, and check the spelling of each token; see `tokenize`."""
    try:
        tokens = _DIALECT.tokenize(sql)
    except TokenError as error:
        invalid = InvalidQuery(f"The SQL text cannot be tokenized: {_first_line(error)}")
        invalid.span = unterminated_span(sql)
        raise invalid from error
    lexemes: list[Lexeme] = []
    first_lexemes: list[int] = []
    for token in tokens:
        first_lexemes.append(len(lexemes))
        pieces = _lexemes_of(sql, token)
        first = pieces[0]
        if lexemes and lexemes[-1].kind is _NUMBER and first.start == lexemes[-1].end:
            _check_after_number(sql, lexemes[-1], first)
        if first.kind is _WORD and not first.text.isascii():
            _check_is_name(token)
        lexemes.extend(pieces)
    return tokens, lexemes, first_lexemes


def _check_after_number(sql: str, number: Lexeme, following: Lexeme) -> None:
    """Reject a word that follows a number without a space.

    For example, `0x1F` would be read as the number 0 with the alias x1F.
    """
    if following.kind is not LexemeKind.SYMBOL:
        line, column = position(sql, number.start)
        raise UnsupportedQuery(
            f"{(number.text + following.text)[:40]!r} at line {line}, column {column} is not "
            "supported. Write numbers in decimal notation."
        ).at(number.start, following.end)


def _check_is_name(token: Token) -> None:
    """Reject a non-ASCII name that sqlglot mistakes for a keyword.

    For example, `aſc` becomes ASC when sqlglot converts it to uppercase. DuckDB treats `aſc` as an
    ordinary name.
    """
    if token.token_type is not TokenType.VAR:
        raise UnsupportedQuery(
            f"The name {token.text[:40]!r} has non-ASCII letters that make it look like a keyword "
            "to the parser. Put it in double quotes."
        )


def _first_line(error: Exception) -> str:
    return re.sub(r"\x1b\[\d+m", "", str(error)).splitlines()[0][:200]


def _lexemes_of(sql: str, token: Token) -> list[Lexeme]:
    start, end = token.start, token.end + 1
    text = sql[start:end]
    if text in _PUNCTUATION:
        return [Lexeme(text, start, end, _SYMBOL)]
    if spelled := _SPELLING.fullmatch(text):
        kind = _KINDS[(spelled.lastindex or 0) - 1]
        if kind is _WORD:
            return [Lexeme(text, start, end, kind, folded(text))]
        word = folded(unquoted(text)) if kind is _QUOTED else ""
        return [Lexeme(text, start, end, kind, word)]
    if text == "!" and sql.startswith("!~", start):
        return [Lexeme(text, start, end, _SYMBOL)]
    words = [
        Lexeme(match[0], start + match.start(), start + match.end(), _WORD, folded(match[0]))
        for match in re.finditer(r"\S+", text)
    ]
    word_spelling = _SPELLINGS[0][1]
    if len(words) > 1 and all(word_spelling.fullmatch(word.text) for word in words):
        return words
    line, column = position(sql, token.start)
    raise UnsupportedQuery(
        f"{text[:40]!r} at line {line}, column {column} is not supported. Write strings as "
        "'...', identifiers unquoted or as \"...\", and numbers in decimal notation."
    ).at(start, end)


def position(sql: str, offset: int) -> tuple[int, int]:
    """Return the 1-based line and column of `offset`."""
    before = sql[:offset]
    return before.count("\n") + 1, offset - (before.rfind("\n") + 1) + 1


def _check_nesting(lexemes: list[Lexeme]) -> None:
    depth = cases = unary = subscripts = 0
    previous = ""
    for written, _, _, kind, word in lexemes:
        text = word if kind is _WORD else written
        if text not in _NESTING:
            unary, previous = 0, text
            continue
        if text in _OPENING:
            depth += 1
        elif text in ")]}":
            depth -= 1
        else:
            cases += (text == "case") - (text == "end" and cases > 0)
        unary = unary + 1 if text in _UNARY else 0
        if text == "[":
            subscripts = subscripts + 1 if previous == "]" else 0
        if depth + cases > MAX_NESTING:
            raise TextLimit(
                f"The SQL text exceeds the nesting limit of {MAX_NESTING} levels. Use fewer "
                "nested parentheses and CASE expressions."
            )
        if unary > MAX_UNARY_RUN or subscripts > MAX_SUBSCRIPT_RUN:
            raise TextLimit(
                "The SQL text has too many consecutive unary operators or subscripts. The "
                f"limits are {MAX_UNARY_RUN} operators (NOT, -, +, ~) and {MAX_SUBSCRIPT_RUN} "
                "subscripts."
            )
        previous = text


def check_calls(lexemes: list[Lexeme], declared: frozenset[int]) -> None:
    """Check that the SQL text calls only allowed functions.

    A word before a parenthesis must be an allowed function, a type or a keyword. `declared` lists
    the indexes of the lexemes that are exempt from this rule. Examples are the table alias `a` in
    `AS a(x, y)`, and the function names of calls that were already checked.

    Raises:
        UnsupportedQuery: If a function is not allowed, or a name is reserved by DuckDB.
    """
    for name in dict.fromkeys([lexeme.word for lexeme in lexemes]):
        check_name(name)
    for index, (lexeme, following) in enumerate(pairwise(lexemes)):
        if following.kind is _TEXT:
            _check_before_text(lexeme, lexeme.word)
        elif following.text == "(" and lexeme.word and index not in declared:
            if lexeme.word == "name" and _follows_union_by(lexemes, index):
                continue
            _check_call(lexeme, lexeme.word, lexemes[index - 1].text if index else "")


def _follows_union_by(lexemes: list[Lexeme], index: int) -> bool:
    before = [one.word for one in lexemes[max(0, index - 2) : index]]
    return before in (["union", "by"], ["all", "by"], ["distinct", "by"])


def check_name(name: str) -> None:
    """Raise UnsupportedQuery if DuckDB reserves the lowercase `name` for a system object."""
    if name in SYSTEM_NAMES or name.startswith(SYSTEM_PREFIXES) or _SHARD_DATABASE.fullmatch(name):
        raise UnsupportedQuery(
            f"The name {name!r} is reserved for DuckDB's system objects and cannot be used. "
            "If it is an alias, choose another one."
        )


def _check_call(lexeme: Lexeme, name: str, before: str) -> None:
    if name in FUNCTIONS and name not in SIZED:
        return
    if lexeme.kind is LexemeKind.WORD and before != ".":
        if name in KEYWORDS_BEFORE_PARENTHESIS or name in TYPES_WITH_ARGUMENTS:
            return
        if name in {"filter", "group"} and before == ")":
            return
        if before.lower() in _KEYWORDS_BEHIND.get(name, ()):
            return
        if name in {"percent", "rows"} and before[:1].isdigit():  # SAMPLE 5 PERCENT (bernoulli)
            return
    if name in SIZED:
        raise UnsupportedQuery(
            f"{name}() is not supported in this form. Call it as a plain function, without a "
            f"dot before its name: {name}(x, ...)."
        )
    raise UnsupportedQuery(f"The function {name}() is not supported.").at(lexeme.start, lexeme.end)


def _check_before_text(lexeme: Lexeme, name: str) -> None:
    is_end = lexeme.kind not in {LexemeKind.WORD, LexemeKind.SYMBOL} or lexeme.text in _ENDS
    if is_end or (name and name not in KEYWORDS_BEFORE_TEXT):
        raise UnsupportedQuery(
            f"{lexeme.text[:40]} is not supported directly before a string literal. Check for a "
            "missing comma or operator. To give a string a type, use CAST('...' AS type)."
        )


def render(lexemes: list[Lexeme]) -> tuple[str, list[int], list[int]]:
    """Return the SQL text without comments, and the start and end of each lexeme in that text.

    Adjacent operators are separated by a space, so that no parser reads them as one. Each `?`
    becomes `$1`, `$2` and so on, which keeps its meaning if a rewrite drops or repeats some text.
    """
    pieces: list[str] = []
    starts, ends, numbers = list[int](), list[int](), count(1)
    length, previous, previous_end = 0, "", 0
    for text, start, end, _, _ in lexemes:
        if previous and (
            start > previous_end
            or (
                previous[-1] in _OPERATOR_CHARACTERS
                and text[0] in _OPERATOR_CHARACTERS
                and previous + text not in _JOINED
            )
            or (text == "?" and previous[-1] not in _BESIDE_PARAMETER)
            or (previous == "?" and text[0] not in _BESIDE_PARAMETER)
        ):
            pieces.append(" ")
            length += 1
        pieces.append(piece := f"${next(numbers)}" if text == "?" else text)
        starts.append(length)
        ends.append(length := length + len(piece))
        previous, previous_end = text, end
    return "".join(pieces), starts, ends

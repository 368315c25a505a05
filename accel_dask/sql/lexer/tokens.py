"""A tokenizer that accepts any text, and distinguishes literals, names and comments."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from accel_dask.sql.lexer.rules import (
    BACKSLASH_STRING,
    DOLLAR_TAG,
    LINE_COMMENT,
    MYSQL_BLOCK_COMMENT,
    MYSQL_LINE_COMMENT,
    MYSQL_QUOTED_NAME,
    MYSQL_STRING,
    QUOTED_NAME,
    STRING,
    comment_end,
    unquoted,
)

_NUMBER: Final = r"\.?\d(?:[eE][+-]\d|[\w.])*+"
_LETTER: Final = r"(?:\w|[^\0-\x7f\s])"
# A string on the next line continues an escape string, so its backslashes are escapes too.
_NEXT_LINE: Final = rf"(?:[ \t\f]|{LINE_COMMENT})*+[\n\r](?:\s|{LINE_COMMENT})*+"
_ESCAPED: Final = f"(?:{BACKSLASH_STRING}(?!')|'.*)"
_TOKEN: Final = re.compile(
    rf"""(?P<space>\s+|{LINE_COMMENT}|/\*)
    |(?P<string>[eE]{_ESCAPED}(?:{_NEXT_LINE}{_ESCAPED})*+|{STRING}(?!')|'.*
        |(?P<tag>{DOLLAR_TAG}).*?(?:(?P=tag)|\Z))
    |(?P<quoted>{QUOTED_NAME}(?!")|".*)
    |(?P<number>{_NUMBER})|(?P<word>{_LETTER}(?:{_LETTER}|\$)*+)|(?P<symbol>.)""",
    re.VERBOSE | re.DOTALL,
)
# An executable comment contains SQL or not, depending on a version. If it contains a quote, its end
# is therefore ambiguous, and it is taken to extend to the end of the statement.
_MYSQL_TOKEN: Final = re.compile(
    rf"""(?P<space>\s+|{MYSQL_LINE_COMMENT}
        |/\*M?!(?:(?!\*/)[^'"`])*+['"`].*|{MYSQL_BLOCK_COMMENT}|/\*.*)
    |(?P<string>{MYSQL_STRING}|['"].*)
    |(?P<quoted>{MYSQL_QUOTED_NAME}|`.*)
    |(?P<number>{_NUMBER})|(?P<word>\w[\w$]*+)|(?P<symbol>.)""",
    re.VERBOSE | re.DOTALL,
)
_SPACE: Final = re.compile(rf"(?:\s++|{LINE_COMMENT})*+")


class Token(NamedTuple):
    """A token other than whitespace or a comment."""

    kind: str
    """`string`, `number`, `word`, `quoted` (a quoted name) or `symbol` (a single character)."""
    text: str
    start: int

    @property
    def end(self) -> int:
        return self.start + len(self.text)

    @property
    def name(self) -> str:
        """The text of a word or the contents of a quoted name. It is empty for other tokens."""
        if self.kind == "quoted":
            return unquoted(self.text)
        return self.text if self.kind == "word" else ""


def tokens(sql: str, dialect: str = "duckdb") -> Iterator[tuple[str, str]]:
    """Yield the kind and text of each token. Concatenating the tokens reproduces `sql`.

    The kinds are those of `Token`, and `space` for whitespace or a comment. A token that is not
    terminated extends to the end of `sql`. The dialects `duckdb` and `postgres` have the same
    tokens, which differ from those of `mysql`.
    """
    position, pattern = 0, _MYSQL_TOKEN if dialect == "mysql" else _TOKEN
    while token := pattern.match(sql, position):
        end = (comment_end(sql, position) or len(sql)) if token[0] == "/*" else token.end()
        yield str(token.lastgroup), sql[position:end]
        position = end


def code_tokens(sql: str) -> Iterator[Token]:
    """Yield the tokens of DuckDB's or PostgreSQL's SQL, without whitespace and comments."""
    start = 0
    for kind, text in tokens(sql):
        if kind != "space":
            yield Token(kind, text, start)
        start += len(text)


def skip_comments(sql: str, start: int = 0) -> int:
    """Return the first offset from `start` on that is neither whitespace nor in a comment.

    A comment that is not terminated is not skipped.

    >>> skip_comments("/* a /* b */ c */ BEGIN")
    18
    """
    while True:
        start = space.end() if (space := _SPACE.match(sql, start)) else start
        if not sql.startswith("/*", start) or (end := comment_end(sql, start)) is None:
            return start
        start = end


def unterminated_span(sql: str) -> tuple[int, int] | None:
    """Return the offsets of a string, quoted name or comment that is still open at the end."""
    *_, (_, last) = tokens(f"{sql}\n;")
    return None if last == ";" else (len(sql) + 2 - len(last), len(sql))


def without_terminator(sql: str) -> str:
    """Remove the final semicolons and comments from `sql`, so that it can be used as a subquery."""
    pieces = list(tokens(sql.strip()))
    if unterminated_span(sql) is None:  # Otherwise, the parser must see the mistake.
        while pieces and (pieces[-1][0] == "space" or pieces[-1][1] == ";"):
            pieces.pop()
    return "".join(text for _, text in pieces)

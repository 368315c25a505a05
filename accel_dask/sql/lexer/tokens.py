"""A minimal tokenizer that distinguishes literals, quoted names and comments."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_NUMBER: Final = r"\.?\d(?:[eE][+-]\d|[\w.])*+"
_LETTER: Final = r"(?:\w|[^\0-\x7f\s])"
_ESCAPED: Final = r"'(?:[^'\\]|\\.|'')*+'?"
_LINE_COMMENT: Final = r"--[^\n\r]*+"
# A string on the next line continues an escape string, so its backslashes are escapes too.
_NEXT_LINE: Final = rf"(?:[ \t\f]|{_LINE_COMMENT})*+[\n\r](?:\s|{_LINE_COMMENT})*+"
_TOKEN: Final = re.compile(
    rf"""(?P<space>\s+|{_LINE_COMMENT}|/\*)
    |(?P<value>[eE]{_ESCAPED}(?:{_NEXT_LINE}{_ESCAPED})*+|'(?:[^']|'')*+'?|{_NUMBER}
        |(?P<tag>\$(?!\d){_LETTER}*+\$).*?(?:(?P=tag)|\Z))
    |(?P<quoted>"(?:[^"]|"")*+"?)
    |(?P<other>{_LETTER}(?:{_LETTER}|\$)*+|.)""",
    re.VERBOSE | re.DOTALL,
)
# An executable comment contains SQL or not, depending on a version. If it contains a quote, its end
# is therefore ambiguous, and it is taken to extend to the end of the statement.
_MYSQL_TOKEN: Final = re.compile(
    rf"""(?P<space>\s+|(?:\#|--(?![^\0-\ \x7f]))[^\n]*+
        |/\*M?!(?:(?!\*/)[^'"`])*+['"`].*|/\*.*?(?:\*/|\Z))
    |(?P<value>{_ESCAPED}|"(?:[^"\\]|\\.|"")*+"?|{_NUMBER})
    |(?P<quoted>`(?:[^`]|``)*+`?)
    |(?P<other>\w[\w$]*+|.)""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_DELIMITER: Final = re.compile(r"/\*|\*/")


def tokens(sql: str, dialect: str = "duckdb") -> Iterator[tuple[str, str]]:
    """Yield the kind and text of each token. Concatenating the tokens reproduces `sql`.

    The kinds are `space` (whitespace or a comment), `value` (a string or a number), `quoted` (a
    quoted name) and `other`. A token that is not terminated extends to the end of `sql`.
    The dialects `duckdb` and `postgres` have the same tokens, which differ from those of `mysql`.
    """
    position, pattern = 0, _MYSQL_TOKEN if dialect == "mysql" else _TOKEN
    while token := pattern.match(sql, position):
        end = (comment_end(sql, position) or len(sql)) if token[0] == "/*" else token.end()
        yield str(token.lastgroup), sql[position:end]
        position = end


def comment_end(sql: str, start: int) -> int | None:
    """Return the offset at which the comment at `start` ends, allowing for nested comments.

    Return None if the comment is not terminated.
    """
    depth = 0
    for delimiter in _COMMENT_DELIMITER.finditer(sql, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if not depth:
            return delimiter.end()
    return None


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

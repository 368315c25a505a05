"""A minimal tokenizer that distinguishes literals, quoted names and comments."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_TOKEN: Final = re.compile(
    r"""(?P<space>\s+|--[^\n\r]*|/\*)
    |(?P<value>[eE]'(?:[^'\\]|\\.|'')*+'?|'(?:[^']|'')*+'?|\.?\d(?:[eE][+-]\d|[\w.])*+
        |(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?:(?P=tag)|\Z))
    |(?P<quoted>"(?:[^"]|"")*+"?)
    |(?P<other>\w[\w$]*|.)""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_DELIMITER: Final = re.compile(r"/\*|\*/")


def tokens(sql: str) -> Iterator[tuple[str, str]]:
    """Yield the kind and text of each token. Concatenating the tokens reproduces `sql`.

    The kinds are `space` (whitespace or a comment), `value` (a string or a number), `quoted` (a
    quoted name) and `other`. A token that is not terminated extends to the end of `sql`.
    """
    position = 0
    while token := _TOKEN.match(sql, position):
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


def outline(sql: str, max_bytes: int) -> str:
    """Return the start of `sql` on one line, without comments.

    Literals and unprintable characters are replaced by `?`.
    """
    shown = ""
    for kind, text in tokens(sql):
        if kind == "space":
            shown += "" if shown[-1:] in {"", " "} else " "
        elif kind == "quoted":  # A name may be an expression's text, with its literals.
            name = text.replace('"', "")
            shown += f'"{outline(name, max_bytes)}"'
        else:
            shown += "?" if kind == "value" or not text.isprintable() else text
        if len(encoded := shown.encode()) > max_bytes:
            return encoded[: max_bytes - 3].decode(errors="ignore") + "..."
    return shown.rstrip()

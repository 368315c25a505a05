"""SQL text in tokens, without a parser: enough to tell values, names and comments apart."""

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
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")


def tokens(sql: str) -> Iterator[tuple[str, str]]:
    """All of `sql` as (kind, text). Kinds: `space` (comments too), `value` (a text or a number),
    `quoted` (a name), `other`. What is not closed reaches to the end."""
    at = 0
    while found := _TOKEN.match(sql, at):
        end = _comment_end(sql, at) if found[0] == "/*" else found.end()
        yield str(found.lastgroup), sql[at:end]
        at = end


def _comment_end(sql: str, start: int) -> int:
    """Comments nest."""
    depth = 0
    for mark in _COMMENT_MARK.finditer(sql, start):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return len(sql)


def outline(sql: str, max_bytes: int) -> str:
    """The beginning of `sql` on one line, without comments and with `?` for each value and for
    what a terminal would not print."""
    shown = ""
    for kind, text in tokens(sql):
        if kind == "space":
            shown += "" if shown[-1:] in {"", " "} else " "
        elif kind == "quoted":  # tools name a column by its expression, values included
            name = text.replace('"', "")
            shown += f'"{outline(name, max_bytes)}"'
        else:
            shown += "?" if kind == "value" or not text.isprintable() else text
        if len(encoded := shown.encode()) > max_bytes:
            return encoded[: max_bytes - 3].decode(errors="ignore") + "..."
    return shown.rstrip()

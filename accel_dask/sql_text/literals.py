"""Where the digits of literals are in a statement, and its form without them.

Two statements of one form differ in nothing but such digits, so every reader of SQL finds the same
tokens in both, at the same places.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_SCANNED: Final = re.compile(r"""'[^']*'|"[^"]*"|(?<![\w$.])\d+(?:\.\d+)?(?![\w$.])""")
_ZEROS: Final = str.maketrans("123456789", "000000000")
_TWISTED: Final = re.compile(r"--|/\*|[\\$?\0]")
"""Comments, other ways to quote, parameters: what is a literal is not plain to see."""


class Form(NamedTuple):
    """A statement without the digits of its literals."""

    text: str
    """The statement, as long as it was, with zeros for the digits."""
    literals: tuple[tuple[int, int], ...]
    """Start and end of each literal that has digits, with its quotes."""


def without_literals(sql: str) -> str:
    """`sql` for people who may not see the values in it."""
    if _TWISTED.search(sql):
        return f"a statement of {len(sql)} characters"
    return _SCANNED.sub(lambda found: found[0] if found[0][0] == '"' else "?", sql)


def form_of(sql: str) -> Form | None:
    """The form of `sql`; None: not plain to see."""
    if _TWISTED.search(sql) or not sql.isascii():
        return None
    pieces: list[str] = []
    literals: list[tuple[int, int]] = []
    at = 0
    for match in _SCANNED.finditer(sql):
        text = match[0].translate(_ZEROS)
        if text[0] == '"' or "0" not in text:
            continue
        start, end = match.span()
        literals.append((start, end))
        pieces += (sql[at:start], text)
        at = end
    pieces.append(sql[at:])
    return Form("".join(pieces), tuple(literals))

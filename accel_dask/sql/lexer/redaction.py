"""Removes the literals and comments from a statement, so that it can be logged or shown."""

from __future__ import annotations

import re
from typing import Final

from accel_dask.sql.lexer.tokens import tokens

_VALUE_IN_NAME: Final = re.compile(r"""(?:['"`$#]|--|/\*|(?<!\w)\.?\d|\.\d).*""", re.DOTALL)
"""Matches the rest of a quoted name from the first character that could start a value."""
_QUOTED: Final = ("string", "quoted")


def without_literals(sql: str, dialect: str = "duckdb") -> str:
    """Return `sql` with `?` for each string and number, and with a space for each comment.

    A generated column name can repeat an expression or a string, so values are also removed from
    quoted names. If a quote is not closed, everything from the first quote on is removed.

    Two misplaced quotes can turn the contents of a string into words, which are not removed. Do not
    pass a statement that has been rejected as invalid.

    Examples:
        >>> without_literals('SELECT x > 1e5 AS "(x > 1e5)" FROM t WHERE y = $$a$$')
        'SELECT x > ? AS "(x > ?)" FROM t WHERE y = ?'
    """
    found = list(tokens(f"{sql}\n;", dialect))
    if found[-1][1] == ";":
        found = list(tokens(sql, dialect))
    else:
        quotes = (at for at, (kind, _) in enumerate(found) if kind in _QUOTED)
        first = next(quotes, len(found) - 1)
        found[first:] = [("string", "") if found[first][0] in _QUOTED else ("space", "/*")]
    # MySQL names the column of a string after the string's contents.
    strings = {_letters(text) for kind, text in found if kind == "string" and text[:1] in "'\""}
    pieces = []
    for kind, text in found:
        if kind == "quoted":
            name = (
                "?" if _letters(text) in strings else _VALUE_IN_NAME.sub(_placeholder, text[1:-1])
            )
            pieces.append(f"{text[0]}{name}{text[0]}")
        elif kind == "space":
            pieces.append(text if text.isspace() else " ")
        else:
            pieces.append("?" if kind in ("string", "number") else text)
    return "".join(pieces)


def _letters(text: str) -> str:
    """Return the letters and digits of `text`, which do not depend on how it is quoted."""
    return re.sub(r"\W+", "", text)


def _placeholder(rest: re.Match[str]) -> str:
    return "?" + rest[0][len(rest[0].rstrip(")")) :]

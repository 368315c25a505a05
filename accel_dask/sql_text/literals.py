"""Removes the literals from a statement, so that it can be logged."""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(r"""'[^']*'|"[^"]*"|(?<![\w$.])\d+(?:\.\d+)?(?![\w$.])""")
_AMBIGUOUS: Final = re.compile(r"--|/\*|[\\$?\0]")
"""Comments, escapes, dollar quotes and parameters, which could hide a value from `_TOKEN`."""


def without_literals(sql: str) -> str:
    """Return `sql` with each literal replaced by `?`.

    If some literal might be missed, return only a phrase that states the length of `sql`.
    """
    if _AMBIGUOUS.search(sql):
        return f"a statement of {len(sql)} characters"
    return _TOKEN.sub(lambda token: token[0] if token[0][0] == '"' else "?", sql)

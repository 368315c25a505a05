"""Removes the literals from a statement, so that it can be logged."""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(r"""'[^']*'|"[^"]*"|(?<![\w$.])\d+(?:\.\d+)?(?![\w$.])""")
_AMBIGUOUS: Final = re.compile(r"--|/\*|[\\$?\0]")
"""Matches comments, escapes, dollar quotes and parameters.

If a statement contains any of these, `_TOKEN` might miss a literal.
"""


def without_literals(sql: str) -> str:
    """Return `sql` with each literal replaced by `?`.

    If the literals cannot be identified reliably, return "a statement of N characters" instead.
    """
    if _AMBIGUOUS.search(sql):
        return f"a statement of {len(sql)} characters"
    return _TOKEN.sub(lambda token: token[0] if token[0][0] == '"' else "?", sql)

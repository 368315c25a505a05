"""The lexical rules of the three SQL dialects, as regular expressions without capturing groups.

DuckDB and PostgreSQL share the rules that have no prefix. Build any pattern that must recognize a
string, a quoted name or a comment from these rules. They need no flags.
"""

from __future__ import annotations

import re
from typing import Final

WHITESPACE: Final = " \t\r\n\f"
NAME_CHARACTER: Final = r"[0-9A-Za-z_$\x80-\U0010ffff]"
"""A character that continues an unquoted name."""
_ANY: Final = r"[\s\S]"

STRING: Final = r"(?:'[^']*+')++"
"""A standard string. A doubled quote reads as the end of one part and the start of the next."""
QUOTED_NAME: Final = r'(?:"[^"]*+")++'
LINE_COMMENT: Final = r"--[^\r\n]*+"
BACKSLASH_STRING: Final = rf"(?:'(?:[^'\\]++|\\{_ANY})*+')++"
"""A string with backslash escapes. It follows an `E`, except in MySQL."""
DOLLAR_TAG: Final = r"\$(?![0-9])[0-9A-Za-z_\x80-\U0010ffff]*+\$"
"""The delimiter of a dollar-quoted string, which ends at the next occurrence of the delimiter."""

MYSQL_STRING: Final = rf'{BACKSLASH_STRING}|(?:"(?:[^"\\]++|\\{_ANY})*+")++'
MYSQL_QUOTED_NAME: Final = r"(?:`[^`]*+`)++"
MYSQL_LINE_COMMENT: Final = r"(?:\#|--(?![^\0-\x20\x7f]))[^\n]*+"
MYSQL_BLOCK_COMMENT: Final = rf"/\*{_ANY}*?\*/"
"""A block comment in MySQL, where comments do not nest."""

_COMMENT_DELIMITER: Final = re.compile(r"/\*|\*/")


def comment_end(sql: str, start: int) -> int | None:
    """Return the offset at which the block comment at `start` ends, allowing for nested comments.

    Return None if the comment is not terminated.
    """
    depth = 0
    for delimiter in _COMMENT_DELIMITER.finditer(sql, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if not depth:
            return delimiter.end()
    return None


def unquoted(text: str) -> str:
    """Return the contents of a standard string or a quoted name."""
    return text[1:-1].replace(text[0] * 2, text[0])

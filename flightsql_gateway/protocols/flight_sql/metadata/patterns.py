"""Name filters of metadata commands, in which `%` and `_` are wildcards as in LIKE."""

from __future__ import annotations

import re
from functools import lru_cache


def matches(pattern: str | None, name: str) -> bool:
    """Return whether `name` matches `pattern`. A pattern of None matches every name.

    A pattern that is too long matches nothing. It is not an error, because some clients send a
    whole SQL statement as the pattern to check whether it is a table name.
    """
    if pattern is None:
        return True
    return len(pattern) <= 256 and _compiled(pattern).fullmatch(name) is not None


@lru_cache
def _compiled(pattern: str) -> re.Pattern[str]:
    """Compile `pattern`. The result is cached, because a command can match hundreds of names."""
    pieces = (
        {"%": ".*", "_": "."}.get(piece) or re.escape(piece.removeprefix("\\"))
        for piece in re.findall(r"\\.|.", pattern, re.DOTALL)
    )
    return re.compile("".join(pieces), re.IGNORECASE | re.DOTALL)


def optional(message: object, field: str) -> str | None:
    """Return the filter in `field`, or None if the client did not set it.

    An empty string is still a filter. For example, an empty catalog name selects only objects that
    have no catalog.
    """
    return getattr(message, field) if message.HasField(field) else None  # type: ignore[attr-defined]

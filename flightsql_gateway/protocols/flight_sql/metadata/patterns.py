"""The name filters of metadata commands: `%` and `_` as in LIKE, any text otherwise."""

from __future__ import annotations

import re
from functools import lru_cache


def matches(pattern: str | None, name: str) -> bool:
    """Whether `name` fits; None fits everything. Some clients send a whole SQL text here to see
    whether it is a table's name, so a long pattern is just one that fits nothing."""
    if pattern is None:
        return True
    return len(pattern) <= 256 and _compiled(pattern).fullmatch(name) is not None


@lru_cache
def _compiled(pattern: str) -> re.Pattern[str]:
    """Kept, as one command asks about hundreds of names."""
    pieces = (
        {"%": ".*", "_": "."}.get(piece) or re.escape(piece.removeprefix("\\"))
        for piece in re.findall(r"\\.|.", pattern, re.DOTALL)
    )
    return re.compile("".join(pieces), re.IGNORECASE | re.DOTALL)


def optional(message: object, field: str) -> str | None:
    """An optional field: absent means no filter, empty means that there must be no name."""
    return getattr(message, field) if message.HasField(field) else None  # type: ignore[attr-defined]

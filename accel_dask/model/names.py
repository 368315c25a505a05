"""Compares and quotes table and column names in the same way as DuckDB."""

from __future__ import annotations

import difflib
import string
from collections.abc import Iterable
from typing import Final

_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


def folded(name: str) -> str:
    """Convert the ASCII letters in `name` to lower case, as DuckDB does to compare names.

    Other letters are unchanged, so `É` and `é` remain distinct.
    """
    return name.lower() if name.isascii() else name.translate(_LOWER)


def quoted(name: str) -> str:
    """Return `name` as a quoted SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def quoted_text(text: str) -> str:
    """Return `text` as a SQL string literal."""
    return "'" + text.replace("'", "''") + "'"


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return `; did you mean 'x'?` with the closest known name, or "" if none is close."""
    matches = difflib.get_close_matches(name[:64], list(known), n=1)
    return f"; did you mean {matches[0]!r}?" if matches else ""

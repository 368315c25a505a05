"""Helpers that format Markdown."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable
from typing import Final

Entry = tuple[str, str]
"""A term and its description, both in Markdown."""

_MIB: Final = 1024 * 1024


def entries(found: Iterable[Entry]) -> str:
    """Return a bulleted list of terms with their descriptions."""
    return "\n".join(f"- {name}: {text}" for name, text in found)


def named(name: str, detail: str = "") -> str:
    """Return `name` as bold code, followed by `detail` in parentheses."""
    return f"**`{name}`**" + (f" ({detail})" if detail else "")


def first_line(documented: object) -> str:
    """Return the first paragraph of an object's docstring."""
    return paragraph((inspect.getdoc(documented) or "").partition("\n\n")[0])


def paragraph(text: str) -> str:
    """Return `text` on a single line."""
    return re.sub(r"\s+", " ", text).strip()


def sentence(text: str) -> str:
    """Return `text` with an initial capital and a final period."""
    return f"{text[:1].upper()}{text[1:].rstrip('.')}."


def value(given: object) -> str:
    """Format a default value as it is written in a settings file."""
    if isinstance(given, bool):
        return f"`{str(given).lower()}`"
    if isinstance(given, int) and given >= _MIB and given % _MIB == 0:
        return f"`{given}` ({given // _MIB:,} MiB)"
    if isinstance(given, tuple):
        return f"`{','.join(map(str, given))}`"
    return f"`{given}`"

"""Placeholders in generated SQL, which are filled in when their values are known.

A hole is a kind and a name between two NUL characters. Statements, names and claims cannot contain
that character, so text from a user is never mistaken for a hole.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

ALIAS: Final = "a"
"""The kind of hole for the alias under which a SELECT reads a dataset."""
COLUMN: Final = "v"
"""The kind of hole for the value of a column. Its name is the column's name in lowercase."""
CLAIM: Final = "c"
LITERAL: Final = "l"
"""The kind of hole for one of the statement's literals. Its name is the literal's position."""


def hole(kind: str, name: object = "") -> str:
    """Return a hole of the given kind."""
    return f"\0{kind}{name}\0"


def filled(sql: str, kind: str, value_of: Callable[[str], str]) -> str:
    """Return `sql` with each hole of one kind replaced by the value for the hole's name."""
    pieces = sql.split("\0")
    pieces[1::2] = [value_of(p[1:]) if p[0] == kind else f"\0{p}\0" for p in pieces[1::2]]
    return "".join(pieces)


def names_of(sql: str, kind: str) -> frozenset[str]:
    """Return the names of the holes of one kind in `sql`."""
    return frozenset(piece[1:] for piece in sql.split("\0")[1::2] if piece[0] == kind)

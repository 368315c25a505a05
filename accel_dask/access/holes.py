"""Placeholders ("holes") in generated SQL. Each hole is filled in once its value is known.

A hole consists of a NUL character, a kind, a name and another NUL. Statements, names and claims
cannot contain NUL, so text from a user is never mistaken for a hole.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from accel_dask.sql.compose import excerpt

ALIAS: Final = "a"
"""Marks a hole that stands for a dataset's alias in a SELECT."""
COLUMN: Final = "v"
"""Marks a hole that stands for a column's value. The hole has the column's lowercase name."""
CLAIM: Final = "c"
LITERAL: Final = "l"
"""Marks a hole that stands for a literal. The hole's name is the position of the literal."""
FILTERS: Final = "f"
"""Marks a hole that stands for adjacent filters of a WHERE clause."""
_HOLE: Final = re.compile("\0(.)([^\0]*)\0")


def hole(kind: str, name: object = "") -> str:
    """Return a hole of the given kind."""
    return f"\0{kind}{name}\0"


def filled(sql: str, kind: str, value_of: Callable[[str], str]) -> str:
    """Return `sql` with each hole of the given kind replaced by `value_of(name of the hole)`."""
    pieces = sql.split("\0")
    pieces[1::2] = [value_of(p[1:]) if p[0] == kind else f"\0{p}\0" for p in pieces[1::2]]
    return "".join(pieces)


def composed(sql: str, kind: str, value_of: Callable[[str], str]) -> str:
    """Return the result of `filled` as composed SQL, which keeps the parts of `sql`."""
    found = [(*one.span(), value_of(one[2])) for one in _HOLE.finditer(sql) if one[1] == kind]
    return excerpt(sql, 0, len(sql), found) if found or type(sql) is str else sql


def names_of(sql: str, kind: str) -> frozenset[str]:
    """Return the names of the holes of one kind in `sql`."""
    return frozenset(piece[1:] for piece in sql.split("\0")[1::2] if piece[0] == kind)

"""Generated SQL with slots, which caches fill with the values of each statement."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

_MARKER: Final = re.compile("'\0#([0-9]{1,9})\"''\0'")


def marker(slot: int) -> str:
    """Return a placeholder for slot number `slot`, to be used in the SQL of a template.

    The placeholder is a string literal with NUL characters, so it cannot occur in a valid
    statement. It also contains both kinds of quotes. Inside another string or a quoted name, those
    quotes are escaped, so `SqlTemplate.parse` does not find a slot there. As a result, an unescaped
    value is never inserted into a string or a name.
    """
    return f"'\0#{slot}\"''\0'"


class SqlTemplate(NamedTuple):
    """SQL text with numbered slots."""

    pieces: tuple[str, ...]
    """The SQL split at its slots. Even indexes hold the fixed text, and `fill` puts the values at
    the odd indexes.
    """
    slots: tuple[int, ...]

    @classmethod
    def parse(cls, sql: str) -> SqlTemplate:
        """Return the template that has a slot for each `marker` in `sql`."""
        pieces = _MARKER.split(sql)
        return cls(tuple(pieces), tuple(map(int, pieces[1::2])))

    def fill(self, values: Sequence[str] | Mapping[int, str]) -> str:
        """Return the SQL with `values[slot]` in each slot."""
        pieces = list(self.pieces)
        pieces[1::2] = [values[slot] for slot in self.slots]
        return "".join(pieces)

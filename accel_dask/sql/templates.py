"""SQL templates. A cache fills a template's slots with the values of each statement."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

_MARKER: Final = re.compile("'\0#([0-9]{1,9})\"''\0'")


def marker(slot: int) -> str:
    """Return a placeholder for slot number `slot`, to be used in the SQL of a template.

    The placeholder is a string literal that contains NUL characters, so no valid statement can
    contain it. It also contains a single and a double quote. If the placeholder ends up inside
    another string or a quoted name, one of those quotes gets escaped. `SqlTemplate.parse` then no
    longer recognizes the placeholder, so no value is ever inserted there.
    """
    return f"'\0#{slot}\"''\0'"


def marker_index(value: str) -> int | None:
    """Return the number of the marker whose string value is `value`, or None for another value."""
    return int(value[2:-3]) if value[:1] == "\0" else None


class SqlTemplate(NamedTuple):
    """SQL text with numbered slots."""

    pieces: tuple[str, ...]
    """The SQL text, split at its slots.

    The even indexes hold the fixed text. `fill` puts the values at the odd indexes.
    """
    slots: tuple[int, ...]

    @classmethod
    def parse(cls, sql: str) -> SqlTemplate:
        """Create a template from `sql`, turning each `marker` into a slot."""
        pieces = _MARKER.split(sql)
        return cls(tuple(pieces), tuple(map(int, pieces[1::2])))

    def fill(self, values: Sequence[str] | Mapping[int, str]) -> str:
        """Return the SQL with `values[slot]` in each slot."""
        pieces = list(self.pieces)
        pieces[1::2] = map(values.__getitem__, self.slots)
        return "".join(pieces)

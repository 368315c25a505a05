"""The descriptions of a table and its columns, which catalogs show as comments.

A description is not a field of `Column`, because a shard's ID is a hash of its columns.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from accel_dask.model.codec import encode
from accel_dask.model.names import folded

MAX_DESCRIPTION_CHARACTERS: Final = 2_000
MAX_DESCRIPTIONS_BYTES: Final = 64_000
"""The maximum encoded size of all descriptions in one record."""
DESCRIPTION_KEYS: Final = ("description", "comment", "doc", "arrow:flight:sql:remarks")
"""The lowercase metadata keys under which writers and drivers store a description."""
UNPRINTABLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
"""Matches control characters other than tab and newline, and code points that UTF-8 lacks."""
_SHORTER: Final = (MAX_DESCRIPTION_CHARACTERS, 1_000, 500, 250, 120, 60, 30)


@dataclass(frozen=True, slots=True)
class Descriptions:
    """The descriptions of a table and of those columns that have one."""

    table: str = ""
    columns: tuple[tuple[str, str], ...] = ()
    """Sorted pairs of a column's name and its description."""

    @classmethod
    def of(
        cls,
        table: object,
        columns: Iterable[tuple[str, object]] = (),
        characters: int = MAX_DESCRIPTION_CHARACTERS,
    ) -> Descriptions:
        """Return the descriptions that a source provides, each shortened to `characters`.

        Values that are not strings are ignored, and control characters are removed. If a column is
        listed several times, its last description counts.
        """
        by_column = {name: text for name, raw in columns if (text := shortened(raw, characters))}
        return cls(shortened(table, characters), tuple(sorted(by_column.items())))

    def only(self, names: Iterable[str]) -> Descriptions:
        """Return the descriptions of the table and of the columns in `names`.

        Case is ignored, and the result spells each column as `names` does. If a column is listed
        several times, its last description counts.
        """
        if not self.columns:
            return self
        spellings = {folded(name): name for name in names}
        by_column = {spellings.get(folded(name)): text for name, text in self.columns}
        return Descriptions(self.table, tuple(sorted((n, t) for n, t in by_column.items() if n)))

    def within(self, size_bytes: int) -> Descriptions:
        """Shorten the longest descriptions until the encoded record fits in `size_bytes`.

        If that is not enough, omit the columns' descriptions, and then also the table's.
        """
        for columns in (self.columns, ()):
            for characters in _SHORTER:
                shorter = Descriptions.of(self.table, columns, characters)
                if len(encode(shorter)) <= size_bytes:
                    return shorter
        return NO_DESCRIPTIONS


NO_DESCRIPTIONS: Final = Descriptions()


def shortened(text: object, characters: int) -> str:
    """Return the printable part of `text`, cut to `characters` with an ellipsis if it is longer."""
    text = UNPRINTABLE.sub("", text).strip() if isinstance(text, str) else ""
    return text if len(text) <= characters else text[: characters - 1] + "…"


def description_in(metadata: Mapping[bytes, bytes] | None) -> str:
    """Return the description in the metadata of an Arrow field or schema, or an empty string."""
    values = {key.lower(): value for key, value in (metadata or {}).items()}
    found = (values.get(key.encode()) for key in DESCRIPTION_KEYS)
    return next(filter(None, found), b"").decode(errors="replace")

"""Values of partitions: as texts that sort, and out of directory names such as `month=7`. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from types import MappingProxyType
from typing import Any, Final
from urllib.parse import unquote

from accel_dask.errors import SchemaUnsupported
from accel_dask.model.datasets.text_values import value_text
from accel_dask.model.names import folded

HIVE_NULL: Final = "__HIVE_DEFAULT_PARTITION__"
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]*")

KeyValues = tuple[tuple[str, str | None], ...]
"""Keys of directories, outermost first, each with its text; None: NULL."""


def ordered_text(value: Any) -> str:
    """A partition value as text whose order is the values' order; NULL comes first."""
    if value is None:
        return ""
    if isinstance(value, bool) or not isinstance(value, int):
        return f"={value}"
    if value < 0:
        return f"=-{10**19 + value:019d}"  # '-' sorts before digits
    return f"={value:019d}"


def key_values(path: str, root: PurePath) -> KeyValues:
    """The `key=value` directories between `root` and the file at `path`."""
    pairs = (part.partition("=") for part in PurePath(path).parent.relative_to(root).parts)
    return tuple(
        (unquote(key), None if value == HIVE_NULL else unquote(value))
        for key, equals, value in pairs
        if equals and key
    )


@dataclass(frozen=True, slots=True)
class PartitionKeys:
    """Directory names as columns."""

    types: Mapping[str, str]
    """By key, outermost first: the column's type."""

    def constants(self, values: KeyValues) -> tuple[tuple[str, str | None], ...]:
        """Each value as text that the engine casts to its column's type."""
        return tuple(
            (key, None if text is None else value_text(self.types[key], text))
            for key, text in values
            if key in self.types
        )

    def split(
        self, stored: Mapping[str, str], refused: Iterable[str]
    ) -> tuple[PartitionKeys, PartitionKeys]:
        """Return the keys that no file has as a column, and the others as the files have them.

        Args:
            stored: the types of the files' columns.
            refused: the files' columns of unsupported types.
        """
        columns, keys = set(map(folded, (*stored, *refused))), set(map(folded, self.types))
        return (
            PartitionKeys({k: kind for k, kind in self.types.items() if folded(k) not in columns}),
            PartitionKeys({name: kind for name, kind in stored.items() if folded(name) in keys}),
        )


def partition_text(values: KeyValues) -> str:
    """The partition of a file, in a text whose order is the partitions' order."""
    return "/".join(
        f"{key}{ordered_text(int(text) if text and _INTEGER.fullmatch(text) else text)}"
        for key, text in values
    )


def partition_keys(
    where: str,
    found: Iterable[KeyValues],
    declared: Mapping[str, str],
    stored: Mapping[str, str],
) -> PartitionKeys:
    """The columns that directory names give.

    Args:
        where: for messages.
        found: of each file.
        declared: types that the dataset's owner wants, by folded name.
        stored: types of columns that are in the files too.

    Raises:
        SchemaUnsupported: files have other keys than others, or a value that is not of its
            declared type.
    """
    every = tuple(dict.fromkeys(found))
    keys = tuple(key for key, _ in every[0]) if every else ()
    for values in every:
        others = tuple(key for key, _ in values)
        if others != keys:
            raise SchemaUnsupported(
                f"{where}: some files lie under {'/'.join(keys) or 'no key'}, others "
                f"under {'/'.join(others) or 'no key'}; give all the same, or declare hive=false"
            )
    if len({folded(key) for key in keys}) < len(keys):
        raise SchemaUnsupported(
            f"{where}: the directories {'/'.join(keys)} have one key twice; declare hive=false"
        )
    types = {}
    for index, key in enumerate(keys):
        texts = {values[index][1] for values in every} - {None}
        types[key] = _type_of(where, key, {t for t in texts if t is not None}, declared, stored)
    return PartitionKeys(MappingProxyType(types))


def _type_of(
    where: str,
    key: str,
    texts: set[str],
    declared: Mapping[str, str],
    stored: Mapping[str, str],
) -> str:
    wanted = declared.get(folded(key))
    if wanted:
        wrong = sorted(text for text in texts if value_text(wanted, text) is None)
        if wrong:
            raise SchemaUnsupported(
                f"{where}: {key}={wrong[0]} is not a {wanted}, which the schema declares; "
                "declare VARCHAR"
            )
        return wanted
    in_files = next((kind for name, kind in stored.items() if folded(name) == folded(key)), "")
    if in_files and all(value_text(in_files, text) is not None for text in texts):
        return in_files
    if texts and all(_INTEGER.fullmatch(text) and value_text("BIGINT", text) for text in texts):
        return "BIGINT"
    if texts and all(value_text("DATE", text) for text in texts):
        return "DATE"
    return "VARCHAR"


def has_common_keys(found: Sequence[KeyValues]) -> bool:
    """Whether all files lie under the same keys, and there are any."""
    keys = {tuple(key for key, _ in values) for values in found}
    return len(keys) == 1 and keys != {()}

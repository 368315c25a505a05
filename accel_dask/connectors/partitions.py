"""Parses and formats the partition values in directory names such as `month=7`."""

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
"""A file's partition keys with their string values, outermost first. None represents NULL."""


def ordered_text(value: Any) -> str:
    """Convert a partition value to a string that serves as its sort key.

    The strings sort in the same order as the values. NULL sorts first.
    """
    if value is None:
        return ""
    if isinstance(value, bool) or not isinstance(value, int):
        return f"={value}"
    if value < 0:
        return f"=-{10**19 + value:019d}"  # '-' sorts before digits
    return f"={value:019d}"


def key_values(path: str, root: PurePath) -> KeyValues:
    """Parse the `key=value` directory names between `root` and the file at `path`."""
    pairs = (part.partition("=") for part in PurePath(path).parent.relative_to(root).parts)
    return tuple(
        (unquote(key), None if value == HIVE_NULL else unquote(value))
        for key, equals, value in pairs
        if equals and key
    )


@dataclass(frozen=True, slots=True)
class PartitionKeys:
    """The columns that come from directory names."""

    types: Mapping[str, str]
    """The type of each partition key, outermost first."""

    def constants(self, values: KeyValues) -> tuple[tuple[str, str | None], ...]:
        """Return each value as a string that DuckDB can cast to its column's type."""
        return tuple(
            (key, None if text is None else value_text(self.types[key], text))
            for key, text in values
            if key in self.types
        )

    def split(
        self, stored: Mapping[str, str], refused: Iterable[str]
    ) -> tuple[PartitionKeys, PartitionKeys]:
        """Split the partition keys into two groups.

        The first group has the keys that appear only in directory names. The second group has the
        keys that the files also store as columns of a supported type. Each key in the second group
        takes the type of its stored column.

        Args:
            stored: The types of the files' columns.
            refused: The files' columns that have unsupported types.
        """
        columns, keys = set(map(folded, (*stored, *refused))), set(map(folded, self.types))
        return (
            PartitionKeys({k: kind for k, kind in self.types.items() if folded(k) not in columns}),
            PartitionKeys({name: kind for name, kind in stored.items() if folded(name) in keys}),
        )


def partition_text(values: KeyValues) -> str:
    """Combine a file's partition values into one string, for sorting files by partition."""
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
    """Infer the partition columns and their types from directory names.

    Args:
        where: The prefix for error messages.
        found: The keys and values of each file.
        declared: The types from the `schema` option, by case-folded name.
        stored: The types of the columns in the files.

    Raises:
        SchemaUnsupported: If files have different keys, or a value does not match its declared
            type.
    """
    distinct = tuple(dict.fromkeys(found))
    keys = tuple(key for key, _ in distinct[0]) if distinct else ()
    for values in distinct:
        others = tuple(key for key, _ in values)
        if others != keys:
            raise SchemaUnsupported(
                f"{where}: Some files are partitioned by {'/'.join(keys) or 'no key'} and "
                f"others by {'/'.join(others) or 'no key'}. Use the same keys for all files, or "
                "set hive=false to ignore directory names."
            )
    if len({folded(key) for key in keys}) < len(keys):
        raise SchemaUnsupported(
            f"{where}: The partition keys {'/'.join(keys)} contain a duplicate. Rename the "
            "directories so that each key occurs only once in a path, or set hive=false to ignore "
            "directory names."
        )
    types = {}
    for index, key in enumerate(keys):
        strings = {values[index][1] for values in distinct} - {None}
        types[key] = _type_of(where, key, {t for t in strings if t is not None}, declared, stored)
    return PartitionKeys(MappingProxyType(types))


def _type_of(
    where: str,
    key: str,
    strings: set[str],
    declared: Mapping[str, str],
    stored: Mapping[str, str],
) -> str:
    wanted = declared.get(folded(key))
    if wanted:
        invalid = sorted(text for text in strings if value_text(wanted, text) is None)
        if invalid:
            raise SchemaUnsupported(
                f"{where}: The partition value {key}={invalid[0]} is not a {wanted}, which is the "
                "type that the 'schema' option declares for the column. Declare the column as "
                "VARCHAR instead."
            )
        return wanted
    in_files = next((kind for name, kind in stored.items() if folded(name) == folded(key)), "")
    if in_files and all(value_text(in_files, text) is not None for text in strings):
        return in_files
    if strings and all(_INTEGER.fullmatch(text) and value_text("BIGINT", text) for text in strings):
        return "BIGINT"
    if strings and all(value_text("DATE", text) for text in strings):
        return "DATE"
    return "VARCHAR"


def has_common_keys(found: Sequence[KeyValues]) -> bool:
    """Return whether all files are partitioned, and by the same keys."""
    keys = {tuple(key for key, _ in values) for values in found}
    return len(keys) == 1 and keys != {()}

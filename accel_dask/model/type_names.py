"""Parses and builds DuckDB type names."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Final

from accel_dask.model.names import folded, quoted, quoted_text

FLOATS: Final = frozenset(["FLOAT", "DOUBLE"])
INTEGERS: Final = frozenset(
    ["TINYINT", "SMALLINT", "INTEGER", "BIGINT", "UTINYINT", "USMALLINT", "UINTEGER", "UBIGINT"]
)
"""The integer types of up to 64 bits."""
VALUE_BYTES: Final = {
    **dict.fromkeys(["BOOLEAN", "TINYINT", "UTINYINT"], 1),
    **dict.fromkeys(["SMALLINT", "USMALLINT"], 2),
    **dict.fromkeys(["INTEGER", "UINTEGER", "DATE", "FLOAT"], 4),
    **dict.fromkeys(["HUGEINT", "UHUGEINT", "INTERVAL", "UUID"], 16),
}
"""The in-memory size of one value of each fixed-width type. Types not listed count as 8 bytes."""
_LABEL: Final = re.compile(r"'((?:[^']|'')*)'")
_ENUM: Final = re.compile(
    rf"ENUM ?\(\s*{_LABEL.pattern}(\s*,\s*{_LABEL.pattern})*\s*\)", re.IGNORECASE
)
_MAX_ENUM_CHARACTERS: Final = 32_000
"""The maximum length of an ENUM type's definition. There is a limit because the definition is
stored in etcd and embedded in SQL statements.
"""
_MAX_SHOWN_CHARACTERS: Final = 200


def enum_type(labels: Iterable[str]) -> str:
    """Return the ENUM type with the given `labels`, which must be in ascending order."""
    return f"ENUM({', '.join(map(quoted_text, labels))})"


@lru_cache(maxsize=1024)
def enum_labels(kind: str) -> tuple[str, ...]:
    """Return an ENUM type's labels in ascending order, or an empty tuple for other types."""
    if not _ENUM.fullmatch(kind):
        return ()
    return tuple(label.replace("''", "'") for label in _LABEL.findall(kind))


def without_enums(kind: str) -> str:
    """Return the type `kind` with every ENUM replaced by VARCHAR, even in nested types."""
    return _ENUM.sub("VARCHAR", kind)


def abbreviated(kind: str) -> str:
    """Shorten a long ENUM type name for display. Other type names are returned unchanged."""
    is_long = "ENUM(" in kind and len(kind) > _MAX_SHOWN_CHARACTERS
    return f"{kind[:_MAX_SHOWN_CHARACTERS]}...)" if is_long else kind


def enum_refusal(labels: Sequence[str]) -> str:
    """Return the problem with the ENUM `labels`, or an empty string if they are valid."""
    if len(enum_type(labels)) > _MAX_ENUM_CHARACTERS:
        return (
            f"has {len(labels):,} ordered labels, which together exceed the limit of "
            f"{_MAX_ENUM_CHARACTERS:,} characters"
        )
    if not labels:
        return "is an enum without labels"
    if len(set(labels)) < len(labels):
        return "has a duplicate label"
    for label in labels:
        # Braces would be mistaken for the placeholders in the SQL of a `Conversion`.
        if any(part in label for part in ("\0", "{0}", "{loss}")):
            return f"has the label {label!r}, which is not supported"
    return ""


def fields_of(kind: str) -> list[tuple[str, str]]:
    """Return the name and type of each field of a STRUCT, or an empty list for any other type."""
    kind = kind.strip()
    if not kind.upper().startswith("STRUCT(") or not kind.endswith(")"):
        return []
    return [_named(part) for part in split_arguments(kind[len("STRUCT(") : -1])]


def field_type(kind: str, way: Iterable[str]) -> str:
    """Return the type of a field inside the struct type `kind`, or "" if there is no such field.

    `way` is the sequence of lower-case field names that leads to the field.
    """
    for name in way:
        kind = next((found for field, found in fields_of(kind) if folded(field) == name), "")
    return kind


@lru_cache(maxsize=4096)
def parts_of(kind: str) -> tuple[tuple[str, str], ...]:
    """Return the name and type of each child of a nested type. A scalar type has no children.

    The children are a struct's fields, a list's `element`, or a map's `key` and `value`.
    """
    if kind.endswith("[]"):
        return (("element", kind.removesuffix("[]")),)
    if kind.startswith("MAP("):
        key, value = split_arguments(kind[4:-1])
        return ("key", key.strip()), ("value", value.strip())
    return tuple(fields_of(kind))


def nested_type(like: str, parts: Sequence[tuple[str, str]]) -> str:
    """Build a nested type from `parts`, which lists each child's name and type.

    The type `like` determines whether the result is a list, a map or a struct.
    """
    if like.endswith("[]"):
        return f"{parts[0][1]}[]"
    if like.startswith("MAP("):
        return f"MAP({parts[0][1]}, {parts[1][1]})"
    return f"STRUCT({', '.join(f'{quoted(name)} {kind}' for name, kind in parts)})"


def part_names_refusal(parts: Iterable[str]) -> str:
    """Return the problem with a nested column's field names, or "" if they are valid."""
    names = [folded(part) for part in parts]
    if "" in names:
        return "has a field without a name, which SQL cannot refer to; give it a name"
    if len(set(names)) < len(names):
        return (
            "has fields whose names differ only in case, which SQL cannot distinguish; rename one"
        )
    return ""


def split_arguments(text: str) -> list[str]:
    """Split `text` at the commas that are outside brackets and quotes."""
    parts, depth, quote, start = [], 0, "", 0
    for index, character in enumerate(text):
        if quote:
            quote = "" if character == quote else quote
        elif character in "\"'":
            quote = character
        else:
            depth += (character in "([") - (character in ")]")
            if character == "," and depth == 0:
                parts.append(text[start:index])
                start = index + 1
    return [*parts, text[start:]]


def _named(text: str) -> tuple[str, str]:
    text = text.strip()
    if text.startswith('"'):
        match = re.match(r'"((?:[^"]|"")*)"\s+(.*)', text, re.DOTALL)
        if match:
            return match[1].replace('""', '"'), match[2]
    name, _, kind = text.partition(" ")
    return name, kind

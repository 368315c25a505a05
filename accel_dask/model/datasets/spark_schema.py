"""Reads column annotations, such as collations, from Spark's JSON schema.

Annotations affect the meaning of stored values. Delta Lake keeps such a schema in its log, and
Spark writes one into each Parquet footer.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from types import MappingProxyType
from typing import Any, Final

SPARK_SCHEMA: Final = b"org.apache.spark.sql.parquet.row.metadata"
"""The key under which Spark stores its schema in a Parquet footer."""
COLLATIONS: Final = "__COLLATIONS"
"""The key of a field's metadata that maps the paths of its strings to their collations."""
RENAMED_COLLATIONS: Final = "accel.collations"
"""The same key in the corrected copy of a Delta Lake log, where `deltalake` ignores it."""
_CHAR: Final = re.compile(r"\bchar\(\d+\)", re.IGNORECASE)
_BINARY: Final = re.compile(r"(spark\.)?UTF8_BINARY(\.[\d.]+)?", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Annotation:
    """Information from the writer's metadata about the meaning of a column's values."""

    caveat: str = ""
    """A warning that part of the column's meaning, such as its collation, is lost on loading.

    The text continues a sentence that begins with "The column". It is empty if there is no warning.
    """
    is_padded: bool = False
    """Whether the column has the type `char(n)`, in which trailing spaces are not significant."""
    description: str = ""


@lru_cache(maxsize=256)  # files in one directory usually share a schema
def spark_annotations(schema: bytes) -> Mapping[str, Annotation]:
    """Return the annotation of each column, or an empty mapping if `schema` is invalid."""
    try:
        found = {field["name"]: _annotation(field) for field in json.loads(schema)["fields"]}
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        found = {}
    return MappingProxyType(found)


def _annotation(field: Mapping[str, Any]) -> Annotation:
    is_padded = _CHAR.fullmatch(_declared_type(field)) is not None
    caveats = _collations(field) if is_padded else _field_caveats(field)
    comment = (field.get("metadata") or {}).get("comment")
    return Annotation(next(caveats, ""), is_padded, comment if isinstance(comment, str) else "")


def _declared_type(field: Mapping[str, Any]) -> str:
    plain = field["type"] if isinstance(field["type"], str) else ""
    return str((field.get("metadata") or {}).get("__CHAR_VARCHAR_TYPE_STRING", plain))


def _collations(field: Mapping[str, Any]) -> Iterator[str]:
    metadata = field.get("metadata") or {}
    for name in (metadata.get(COLLATIONS) or metadata.get(RENAMED_COLLATIONS, {})).values():
        if not _BINARY.fullmatch(name):
            yield f"has the collation {name}, but strings are compared byte by byte here"


def _field_caveats(field: Mapping[str, Any]) -> Iterator[str]:
    yield from _collations(field)
    if char := _CHAR.search(_declared_type(field)):
        yield f"contains {char[0]} values, whose padding is significant in comparisons here"
    yield from _type_caveats(field["type"])


def _type_caveats(kind: Any) -> Iterator[str]:
    if isinstance(kind, str):
        if kind.startswith("interval"):
            unit = "months" if re.search("year|month", kind) else "microseconds"
            yield f"has the Spark type {kind}, which is stored as a number of {unit}"
        elif kind.startswith(("variant", "geometry", "geography", "string collate")):
            yield f"has the Spark type {kind}, of which only the stored encoding can be read"
    elif kind["type"] == "udt":
        name = kind.get("class") or kind.get("pyClass")
        yield f"has the user-defined type {name}, of which only the stored encoding can be read"
    else:
        for field in kind.get("fields", ()):
            yield from _field_caveats(field)
        for key in ("elementType", "keyType", "valueType"):
            if key in kind:
                yield from _type_caveats(kind[key])

"""The columns of a Parquet file, out of its footer. Pure.

The engine's own types do not tell what they really hold: it reads decimals of more than 38 digits
as DOUBLE, and takes durations for integers. So types are named here after the footer.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from accel_dask.model.datasets.arrow_schema import (
    Kinds,
    arrow_extensions,
    arrow_kinds,
    arrow_ordered,
    arrow_parts,
    arrow_zones,
)
from accel_dask.model.datasets.calendars import CALENDAR_KEYS, Calendar, calendar_of
from accel_dask.model.datasets.pandas_index import StoredIndex, stored_index
from accel_dask.model.datasets.pandas_metadata import nullable_columns, ordered_categories
from accel_dask.model.datasets.spark_schema import SPARK_SCHEMA, Annotation, spark_annotations

SCHEMA_SQL: Final = (
    "SELECT file_name, name, field_id, duckdb_type, type, type_length, precision, scale, "
    "repetition_type = 'REPEATED', num_children FROM parquet_schema($1) "
    "ORDER BY file_name, column_id"
)
"""Given a list of patterns: the rows that `top_level_columns` takes."""
_ANNOTATION_KEYS: Final = (b"ARROW:schema", SPARK_SCHEMA, *CALENDAR_KEYS)
_KEYS: Final = (b"pandas", b"iceberg.schema", *_ANNOTATION_KEYS)
WRITERS_SQL: Final = (
    "SELECT file_name, key, coalesce(value, '') FROM parquet_kv_metadata($1) "  # noqa: S608
    f"WHERE key IN {tuple(key.decode() for key in _KEYS)}"
)
"""The same: what writers say of their columns beside the schema."""
NULL_TYPE: Final = '"NULL"'
"""The type of a column without a single value."""
MAX_DECIMAL_DIGITS: Final = 38
"""Of a decimal that is held."""
_PLAIN: Final = Annotation()
_TIMES: Final = frozenset({"US", "NS", "TZ"})


@dataclass(frozen=True, slots=True)
class FileColumn:
    """A column, or a part of one, as a Parquet file's footer has it."""

    name: str
    field_id: int | None
    type: str
    """The engine's name, or one that `parquet_types` knows more of."""
    bytes16: bool = False
    """Whether values have 16 bytes each, as UUIDs without their mark do."""
    zone: str = ""
    """The time zone of times: see `arrow_zones`."""
    has_na: bool | None = None
    """Whether it is one of `nullable_columns`; None: pandas did not write the file."""
    is_ordered: bool = False
    """Whether it was written as an ordered category."""
    parts: tuple[FileColumn, ...] = ()
    """Of a struct its fields, of a list its element, of a map key and value."""
    calendar: Calendar | None = None
    """How its dates or timestamps are corrected; None: they need no correction."""
    annotation: Annotation = _PLAIN
    """What the writer's metadata says about a top-level column."""


@dataclass(frozen=True, slots=True)
class _Node:
    """A row of `SCHEMA_SQL`, with those below it."""

    name: str
    field_id: int | None
    kind: str
    physical: str | None
    length: str | None
    precision: int | None
    scale: int | None
    is_repeated: bool
    below: tuple[_Node, ...]


def top_level_columns(
    nodes: Iterable[tuple[Any, ...]], writers: Iterable[tuple[str, bytes, bytes]]
) -> Mapping[str, tuple[FileColumn, ...]]:
    """By file, the root's children out of its schema tree, which comes depth first.

    Args:
        nodes: rows of `SCHEMA_SQL`.
        writers: rows of `WRITERS_SQL`.
    """
    schemas: dict[str, bytes] = {}
    nullable, ordered = {}, {}
    indexes: dict[str, StoredIndex] = {}
    footers: dict[str, dict[bytes, bytes]] = {}
    for file, key, value in writers:
        if key in _ANNOTATION_KEYS:
            footers.setdefault(file, {})[key] = value
        if key == b"pandas":
            nullable[file], ordered[file] = nullable_columns(value), ordered_categories(value)
            indexes[file] = stored_index(value)
        elif key == b"ARROW:schema":
            schemas[file] = value
    known: dict[Any, tuple[FileColumn, ...]] = {}  # files of a directory have few different ones
    columns = {}
    for file, rows in groupby(nodes, itemgetter(0)):
        told = schemas.get(file, b""), nullable.get(file), ordered.get(file, frozenset())
        tree = tuple(row[1:] for row in rows)
        footer, index = footers.get(file, {}), indexes.get(file, StoredIndex())
        identity = tree, told, tuple(footer.items()), index
        if identity not in known:
            plain = _columns(_tree(iter(tree)), *told)
            known[identity] = tuple(_annotated(column, footer, index) for column in plain)
        columns[file] = known[identity]
    return columns


def _annotated(column: FileColumn, footer: Mapping[bytes, bytes], index: StoredIndex) -> FileColumn:
    annotation = spark_annotations(footer.get(SPARK_SCHEMA, b"")).get(column.name, _PLAIN)
    if column.name in index.unnamed:
        annotation = Annotation("is the stored index of a pandas DataFrame, not one of its columns")
    elif extension := arrow_extensions(footer.get(b"ARROW:schema", b"")).get(column.name):
        annotation = Annotation(
            f"has the Arrow extension type {extension}, of which only the storage type can be read"
        )
    return replace(_with_calendar(column, footer), annotation=annotation)


def _with_calendar(column: FileColumn, footer: Mapping[bytes, bytes]) -> FileColumn:
    parts = tuple(_with_calendar(part, footer) for part in column.parts)
    return replace(column, parts=parts, calendar=calendar_of(column.type, footer))


def _columns(
    root: _Node, schema: bytes, nullable: frozenset[str] | None, ordered: frozenset[str]
) -> tuple[FileColumn, ...]:
    kinds, parts, zones = arrow_kinds(schema), arrow_parts(schema), arrow_zones(schema)
    if schema:  # pandas' metadata outlives a cast to plain strings
        ordered = arrow_ordered(schema) | {
            node.name for node in root.below if node.name in ordered and node.kind != "VARCHAR"
        }
    return tuple(
        _file_column(
            node,
            node.kind,
            (kinds.get(node.name, ""), parts.get(node.name, ())),
            zone=zones.get(node.name, ""),
            has_na=None if nullable is None else node.name in nullable,
            is_ordered=node.name in ordered,
        )
        for node in root.below
    )


def _tree(rows: Iterator[tuple[Any, ...]]) -> _Node:
    name, field_id, kind, physical, length, precision, scale, is_repeated, children = next(rows)
    below = tuple(_tree(rows) for _ in range(children or 0))
    return _Node(name, field_id, kind or "", physical, length, precision, scale, is_repeated, below)


def _file_column(
    node: _Node, kind: str, arrow: tuple[str, Kinds], name: str = "", **more: Any
) -> FileColumn:
    """
    Args:
        kind: the engine's type of it: of a repeated node also that of one element.
        arrow: what the Arrow schema says of it and of its parts.
    """
    below = _parts(node, kind)
    if below:
        known = arrow[1] if len(arrow[1]) == len(below) else (("", ()),) * len(below)
        parts = tuple(
            _file_column(part, part_kind, told, part_name)
            for (part_name, part, part_kind), told in zip(below, known, strict=True)
        )
        return FileColumn(name or node.name, node.field_id, kind, parts=parts, **more)
    stored = _stored_type(kind, node.physical, node.precision, node.scale, arrow[0])
    is_16 = node.length == "16" and stored == "BLOB"
    return FileColumn(name or node.name, node.field_id, stored, is_16, **more)


def _parts(node: _Node, kind: str) -> list[tuple[str, _Node, str]]:
    """Name, node and type of each part; none of what has none, or has them otherwise than any
    writer that is known. Older ones leave out levels of the tree."""
    if kind.endswith("[]"):
        element = kind.removesuffix("[]")
        if node.is_repeated and node.kind == kind:
            return [("element", node, element)]
        if len(node.below) != 1:
            return []
        inner = node.below[0]
        if len(inner.below) == 1 and inner.below[0].kind == element:
            inner = inner.below[0]
        return [("element", inner, element)]
    if kind.startswith("MAP("):
        entries = node.below[0].below if len(node.below) == 1 else ()
        names = ("key", "value")
        return [(n, part, part.kind) for n, part in zip(names, entries, strict=False)]
    if kind.startswith("STRUCT("):
        return [(part.name, part, part.kind) for part in node.below]
    return []


def _stored_type(
    kind: str, physical: str | None, precision: int | None, scale: int | None, arrow: str
) -> str:
    if physical == "INT96":
        return f"INT96_{arrow}" if arrow in _TIMES else "INT96"
    if arrow and arrow not in _TIMES:
        return arrow
    if precision is not None and precision > MAX_DECIMAL_DIGITS:
        return f"DECIMAL({precision},{scale or 0})"
    return kind

"""Derives the columns of a Parquet file from its footer.

DuckDB's types do not always reflect the stored values: it reads decimals of more than 38 digits as
DOUBLE, and durations as integers. This module therefore takes each column's type from the footer.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from accel_dask.model.datasets.arrow_schema import (
    Kinds,
    arrow_descriptions,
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
"""SQL that reads the schemas of Parquet files, for `top_level_columns`. Its parameter is a list of
glob patterns.
"""
_ANNOTATION_KEYS: Final = (b"ARROW:schema", SPARK_SCHEMA, *CALENDAR_KEYS)
_KEYS: Final = (b"pandas", b"iceberg.schema", b"description", b"comment", *_ANNOTATION_KEYS)
WRITERS_SQL: Final = (
    "SELECT file_name, key, coalesce(value, '') FROM parquet_kv_metadata($1) "  # noqa: S608
    # DuckDB runs `IN` and `list_contains` with this many keys as a hash join. Each such join leaves
    # 3 KiB in the eviction queues of the master's long-lived DuckDB instance.
    f"WHERE list_position({[key.decode() for key in _KEYS]}::BLOB[], key) IS NOT NULL"
)
"""SQL that reads the key-value metadata of Parquet files. Its parameter is a list of glob patterns.
"""
NULL_TYPE: Final = '"NULL"'
"""The type of a column that contains only NULLs."""
MAX_DECIMAL_DIGITS: Final = 38
"""The maximum supported precision of a decimal."""
_PLAIN: Final = Annotation()
_TIMES: Final = frozenset({"US", "NS", "TZ"})


@dataclass(frozen=True, slots=True)
class FileColumn:
    """A column, or a child of a nested column, as described by a Parquet footer."""

    name: str
    field_id: int | None
    type: str
    """The type's name in DuckDB, or a more specific name from the module `parquet_types`."""
    bytes16: bool = False
    """Whether every value is exactly 16 bytes long. Such a column may contain UUIDs."""
    zone: str = ""
    """The time zone of a timestamp column. See `arrow_zones`."""
    has_na: bool | None = None
    """Whether the column had a pandas nullable type, or None if pandas did not write the file."""
    is_ordered: bool = False
    """Whether the column was written as an ordered categorical."""
    parts: tuple[FileColumn, ...] = ()
    """The fields of a struct, the element of a list, or the key and value of a map."""
    calendar: Calendar | None = None
    """The calendar correction for the column's dates or timestamps. None if none is needed."""
    annotation: Annotation = _PLAIN
    """Extra information about the column from the writer's metadata. Set only for top-level
    columns.
    """


@dataclass(frozen=True, slots=True)
class _Node:
    """A node of a Parquet schema tree, built from one row of the `SCHEMA_SQL` result."""

    name: str
    field_id: int | None
    kind: str
    physical: str | None
    length: str | None
    precision: int | None
    scale: int | None
    is_repeated: bool
    children: tuple[_Node, ...]


def top_level_columns(
    nodes: Iterable[tuple[Any, ...]], writers: Iterable[tuple[str, bytes, bytes]]
) -> Mapping[str, tuple[FileColumn, ...]]:
    """Return the top-level columns of each file.

    Args:
        nodes: The rows of `SCHEMA_SQL`, which list each schema tree in depth-first order.
        writers: The rows of `WRITERS_SQL`.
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
    known: dict[Any, tuple[FileColumn, ...]] = {}  # most files share a schema
    columns = {}
    for file, rows in groupby(nodes, itemgetter(0)):
        hints = schemas.get(file, b""), nullable.get(file), ordered.get(file, frozenset())
        tree = tuple(row[1:] for row in rows)
        footer, index = footers.get(file, {}), indexes.get(file, StoredIndex())
        identity = tree, hints, tuple(footer.items()), index
        if identity not in known:
            plain = _columns(_tree(iter(tree)), *hints)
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
    if description := arrow_descriptions(footer.get(b"ARROW:schema", b"")).get(column.name):
        annotation = replace(annotation, description=description)
    return replace(_with_calendar(column, footer), annotation=annotation)


def _with_calendar(column: FileColumn, footer: Mapping[bytes, bytes]) -> FileColumn:
    parts = tuple(_with_calendar(part, footer) for part in column.parts)
    return replace(column, parts=parts, calendar=calendar_of(column.type, footer))


def _columns(
    root: _Node, schema: bytes, nullable: frozenset[str] | None, ordered: frozenset[str]
) -> tuple[FileColumn, ...]:
    kinds, parts, zones = arrow_kinds(schema), arrow_parts(schema), arrow_zones(schema)
    # Prefer the Arrow schema, because the pandas metadata still calls a column an ordered
    # categorical after it has been cast to plain strings.
    if schema:
        ordered = arrow_ordered(schema) | {
            node.name for node in root.children if node.name in ordered and node.kind != "VARCHAR"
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
        for node in root.children
    )


def _tree(rows: Iterator[tuple[Any, ...]]) -> _Node:
    name, field_id, kind, physical, length, precision, scale, is_repeated, count = next(rows)
    children = tuple(_tree(rows) for _ in range(count or 0))
    return _Node(
        name, field_id, kind or "", physical, length, precision, scale, is_repeated, children
    )


def _file_column(
    node: _Node, kind: str, arrow: tuple[str, Kinds], name: str = "", **more: Any
) -> FileColumn:
    """Convert a schema node to a column.

    Args:
        kind: The node's DuckDB type. If Parquet marks the node as repeated, the node stands for
            both a list and its elements, so this can be the type of the elements.
        arrow: The node's Arrow type name (see `arrow_kinds`), and the type names of its children.
    """
    children = _parts(node, kind)
    if children:
        known = arrow[1] if len(arrow[1]) == len(children) else (("", ()),) * len(children)
        parts = tuple(
            _file_column(part, part_kind, hints, part_name)
            for (part_name, part, part_kind), hints in zip(children, known, strict=True)
        )
        return FileColumn(name or node.name, node.field_id, kind, parts=parts, **more)
    stored = _stored_type(kind, node.physical, node.precision, node.scale, arrow[0])
    is_16 = node.length == "16" and stored == "BLOB"
    return FileColumn(name or node.name, node.field_id, stored, is_16, **more)


def _parts(node: _Node, kind: str) -> list[tuple[str, _Node, str]]:
    """Return the name, node and type of each child of a nested column.

    The result is empty for a scalar column or an unrecognized layout. Several layouts are accepted,
    because older writers omit some levels of the schema tree.
    """
    if kind.endswith("[]"):
        element = kind.removesuffix("[]")
        if node.is_repeated and node.kind == kind:
            return [("element", node, element)]
        if len(node.children) != 1:
            return []
        inner = node.children[0]
        if len(inner.children) == 1 and inner.children[0].kind == element:
            inner = inner.children[0]
        return [("element", inner, element)]
    if kind.startswith("MAP("):
        entries = node.children[0].children if len(node.children) == 1 else ()
        names = ("key", "value")
        return [(n, part, part.kind) for n, part in zip(names, entries, strict=False)]
    if kind.startswith("STRUCT("):
        return [(part.name, part, part.kind) for part in node.children]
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

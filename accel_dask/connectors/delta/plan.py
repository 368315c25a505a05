"""Converts a version of a Delta Lake table to a `SourceSnapshot`."""

from __future__ import annotations

import base64
import json
import re
import string
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Any, Final
from urllib.parse import unquote
from uuid import UUID

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from deltalake import DeltaTable
from deltalake.schema import ArrayType, Field, MapType, PrimitiveType, StructType
from pyarrow.fs import FileSystem

from accel_dask.connectors.delta.log import ORIGINAL_TYPE, DeltaLog
from accel_dask.connectors.delta.statistics import guaranteed_stats
from accel_dask.connectors.partitions import ordered_text
from accel_dask.connectors.projection import (
    NAMELESS,
    left_out_by_default,
    left_out_notices,
    select_columns,
    stored_value_notices,
)
from accel_dask.connectors.type_text import printed_type
from accel_dask.errors import NotAcceleratable
from accel_dask.model.codec import digest
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.descriptions import Descriptions
from accel_dask.model.datasets.snapshot import (
    Column,
    ColumnStats,
    DataFile,
    DeletionVector,
    Matching,
    SnapshotId,
    SourceSnapshot,
)
from accel_dask.model.datasets.spark_schema import spark_annotations
from accel_dask.sql.types import Kind, Type, nested_name

_TYPES: Final = MappingProxyType(
    {
        "boolean": "BOOLEAN",
        "byte": "TINYINT",
        "short": "SMALLINT",
        "integer": "INTEGER",
        "long": "BIGINT",
        "float": "FLOAT",
        "double": "DOUBLE",
        "date": "DATE",
        "timestamp": "TIMESTAMP WITH TIME ZONE",
        "timestamp_ntz": "TIMESTAMP",
        "string": "VARCHAR",
        "binary": "BLOB",
    }
)
_PHYSICAL_NAME, _FIELD_ID = "delta.columnMapping.physicalName", "delta.columnMapping.id"
_MAPPING_VERSION: Final = 2
"""The version of Delta Lake's reader protocol that always includes column mapping.

A table with a later version supports column mapping only if it lists that feature.
"""
_Z85: Final = string.digits + string.ascii_letters + ".-:+=^!/*?&<>()[]{}@%$#"
_B85: Final = (
    string.digits + string.ascii_uppercase + string.ascii_lowercase + "!#$%&()*+-;<=>?@^_`{|}~"
)
_FROM_Z85: Final = str.maketrans(_Z85, _B85)
_UUID_CHARACTERS: Final = 20
_ABSOLUTE: Final = re.compile(r"/|[A-Za-z][A-Za-z0-9+.-]*:/")
"""Matches an absolute file path. Such a path refers to a file outside the table's directory, for
example in a shallow clone.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanInputs:
    """The inputs for planning one version of a table."""

    dataset: Dataset
    table: DeltaTable
    root: str
    """The table's directory."""
    files: FileSystem
    """A file system in which paths are relative to `root`."""
    where: str
    """The dataset and its table, for error messages."""


@dataclass(frozen=True, slots=True)
class _SelectedColumn:
    """A column that the dataset loads."""

    column: Column
    in_files: str
    """The column's name in data files and statistics."""
    is_partition: bool


def plan_version(planned: PlanInputs) -> SourceSnapshot:
    """Return the files, columns and statistics of a table version.

    Raises:
        SchemaUnsupported, NotAcceleratable: See `SnapshotSource.plan`.
    """
    table, metadata = planned.table, planned.table.metadata()
    fields = table.schema().fields
    annotations = spark_annotations(table.schema().to_json().encode())
    caveats = {name: found.caveat for name, found in annotations.items() if found.caveat}
    refused = {
        **left_out_by_default(planned.dataset, caveats),
        **_refused_columns(fields, metadata.partition_columns),
    }
    by_name = {field.name: field for field in fields if field.name not in refused}
    names = select_columns(planned.dataset, tuple(by_name), refused, planned.root)
    mode = _mapping_mode(planned)
    selected = tuple(
        _SelectedColumn(
            column=replace(
                _printed(_column(by_name[name], mode)), is_padded=annotations[name].is_padded
            ),
            in_files=_physical_name(by_name[name], mode) or name,
            is_partition=name in metadata.partition_columns,
        )
        for name in names
    )
    columns = tuple(one.column for one in selected)
    files = _data_files(planned, selected, metadata.partition_columns)
    return SourceSnapshot(
        snapshot_id=SnapshotId(
            table_uuid=str(metadata.id),
            snapshot=str(table.version()),
            schema_id=_schema_id(table),
        ),
        sequence=table.version(),
        committed_ns=DeltaLog(planned.files).commit_times([table.version()])[0] * 10**6,
        columns=columns,
        files=tuple(sorted(files, key=lambda file: file.path)),
        sort_by=tuple(name for name in metadata.partition_columns if name in names),
        notices=(
            *left_out_notices(planned.dataset, refused),
            *stored_value_notices(columns, caveats),
        ),
        descriptions=Descriptions.of(
            metadata.description, ((name, annotations[name].description) for name in names)
        ),
    )


def _schema_id(table: DeltaTable) -> str:
    """Return a hash of the table's schema.

    Keys are sorted first, because `deltalake` returns field metadata in no fixed order.
    """
    return digest(json.dumps(json.loads(table.schema().to_json()), sort_keys=True))[:8]


def _mapping_mode(planned: PlanInputs) -> str:
    """Return the table's column mapping mode: `none`, `name` or `id`.

    Raises:
        NotAcceleratable: If the table sets a mode but its protocol does not enable column mapping.
            Trino 434 writes such tables, and their files mix physical and logical column names.
    """
    protocol, properties = planned.table.protocol(), planned.table.metadata().configuration
    mode: str = properties.get("delta.columnMapping.mode", "none").lower()
    is_listed = "columnMapping" in (protocol.reader_features or ())
    if mode != "none" and not is_listed and protocol.min_reader_version != _MAPPING_VERSION:
        raise NotAcceleratable(
            f"{planned.where} sets delta.columnMapping.mode={mode}, but the table's protocol "
            "does not list the columnMapping feature. The column names in the data files "
            "therefore cannot be determined. Rewrite the table without column mapping."
        )
    return mode


def _physical_name(field: Field, mode: str) -> str:
    """Return the field's name in data files, or an empty string if column mapping is off."""
    return "" if mode == "none" else str(field.metadata.get(_PHYSICAL_NAME, ""))


def _printed(column: Column) -> Column:
    return replace(column, type=printed_type(column.type))


def file_paths(table: DeltaTable) -> frozenset[str]:
    """Return the relative paths of the data files inside the table's directory."""
    stored = pa.table(table.get_add_actions())["path"].to_pylist()
    return frozenset(unquote(path) for path in stored if not _ABSOLUTE.match(path))


def _refused_columns(
    fields: Sequence[Field], partition_columns: Sequence[str]
) -> Mapping[str, str]:
    """Return the unsupported columns, each with the reason."""
    refused = {}
    for field in fields:
        if why := _refusal(field):
            refused[field.name] = why
        elif _engine_type(field) == "BLOB" and field.name in partition_columns:
            # deltalake 1.7 and Sail 0.7 do not round-trip these: b"a" is read as b"\\u0061".
            refused[field.name] = "has binary partition values, which writers encode inconsistently"
    return refused


def _refusal(field: Field) -> str:
    """Explain why the field is unsupported. Return an empty string if it is supported."""
    if original := field.metadata.get(ORIGINAL_TYPE):
        return f"contains values of the type {original}, which is not supported"
    parts = _parts(field.type)
    if not parts and _engine_type(field) is None:
        return f"has the unsupported type {getattr(field.type, 'type', 'variant')}"
    for part in parts:
        if why := _refusal(part):
            return f"has a field {part.name!r}, which {why}"
    return "" if field.name else NAMELESS


def _parts(kind: object) -> Sequence[Field]:
    """Return the child fields of a struct, list or map type.

    The child of a list is its element. The children of a map are its key and value. Other types
    have no children.
    """
    match kind:
        case StructType():
            return tuple(kind.fields)
        case ArrayType():
            return (Field("element", kind.element_type),)
        case MapType():
            return (Field("key", kind.key_type), Field("value", kind.value_type))
        case _:
            return ()


def _engine_type(field: Field) -> str | None:
    """Return the DuckDB type of a primitive field.

    Return None if the field is nested, or if no DuckDB type can store its values without loss.
    """
    if not isinstance(field.type, PrimitiveType):
        return None
    kind: str = field.type.type
    return Type.of(kind).name if Type.of(kind).kind is Kind.DECIMAL else _TYPES.get(kind)


def _column(field: Field, mode: str) -> Column:
    """Convert a supported field to a column."""
    parts = tuple(_column(part, mode) for part in _parts(field.type))
    kind, by_id = _engine_type(field), mode == "id"
    if kind is None:
        like = {"array": Kind.LIST, "map": Kind.MAP}.get(field.type.type, Kind.STRUCT)
        kind = nested_name(like, [(part.name, part.type) for part in parts])
    return Column(
        name=field.name,
        type=kind,
        nullable=field.nullable,
        field_id=int(field.metadata[_FIELD_ID]) if by_id and _FIELD_ID in field.metadata else None,
        parts=tuple(
            replace(part, source_name=_physical_name(of, mode))
            for part, of in zip(parts, _parts(field.type), strict=True)
        ),
    )


def _data_files(
    planned: PlanInputs, selected: Sequence[_SelectedColumn], partition_columns: Sequence[str]
) -> Iterator[DataFile]:
    actions = pa.table(planned.table.get_add_actions())
    parts = ((name, _part(actions, "partition", name)) for name in partition_columns)
    partitions = {name: column for name, column in parts if column is not None}
    values = {name: _partition_values(column) for name, column in partitions.items()}
    strings = {name: _strings(column) for name, column in partitions.items()}
    stats = [(one.column, _stats(actions, one)) for one in selected if not one.is_partition]
    names = tuple((one.column.name, one.in_files) for one in selected if not one.is_partition)
    keys = tuple(one.column.name for one in selected if one.is_partition)
    is_by_id = any(one.column.field_id is not None for one in selected)
    known = ("path", "size_bytes", "modification_time", "num_records", "deletion_vector")
    files = actions.select([name for name in known if name in actions.schema.names]).to_pylist()
    for index, file in enumerate(files):
        path, rows, vector = unquote(file["path"]), file["num_records"], file.get(known[-1])
        if rows is None or rows <= 0:  # a wrong count of zero would hide the file from queries
            rows = _count_rows(planned.files, file["path"])
        yield DataFile(
            path=path if _ABSOLUTE.match(path) else f"{planned.root}/{path}",
            size_bytes=file["size_bytes"],
            record_count=rows,
            origin=str(file["modification_time"]),
            partition="/".join(
                f"{name}{ordered_text(column[index])}" for name, column in values.items()
            ),
            matching=Matching.FIELD_ID if is_by_id else Matching.NAME,
            names=None if is_by_id else names,
            constants=tuple((name, strings[name][index]) for name in keys),
            stats=tuple(
                guaranteed_stats(column, logged[index], rows, bool(vector))
                for column, logged in stats
            ),
            deletion_vector=_deletion_vector(planned.root, vector) if vector else None,
        )


def _partition_values(column: pa.ChunkedArray) -> list[Any]:
    """Return the partition values as Python values that can be sorted.

    If any date or timestamp is outside Python's range, all the values are returned as strings.
    """
    try:
        return list(column.to_pylist())
    except OverflowError:
        return list(_strings(column))


def _part(actions: pa.Table, of: str, name: str) -> pa.ChunkedArray | None:
    """Return the field `name` of the struct column `of` in `actions`.

    Return None if there is no such field.
    """
    index = actions[of].type.get_field_index(name) if of in actions.schema.names else -1
    return None if index < 0 else pc.struct_field(actions[of], [index])


def _count_rows(files: FileSystem, stored: str) -> int:
    """Read a data file's row count from its Parquet footer.

    This is needed when the log has no usable row count for the file.
    """
    path = unquote(stored)
    if _ABSOLUTE.match(stored):
        files, path = FileSystem.from_uri(stored)
    with files.open_input_file(path) as file:
        return int(pq.read_metadata(file).num_rows)


def _strings(values: pa.ChunkedArray) -> list[str | None]:
    """Format values as strings that DuckDB can cast to the column's type."""
    strings: list[str | None] = pc.cast(values, pa.string()).to_pylist()
    if pa.types.is_timestamp(values.type) and values.type.tz:
        return [text and text.removesuffix("Z") + "+00" for text in strings]
    return strings


def _stats(actions: pa.Table, selected: _SelectedColumn) -> Sequence[ColumnStats]:
    """Return one column's statistics for each data file, exactly as the log records them."""
    name, kind, nothing = selected.column.name, selected.column.type, [None] * actions.num_rows
    if Type.of(kind).parts:  # statistics exist only for its children
        return [ColumnStats(name=name)] * actions.num_rows
    nulls = _part(actions, "null_count", selected.in_files)
    lower, upper = (_part(actions, bound, selected.in_files) for bound in ("min", "max"))
    if kind == "BLOB":  # not convertible to strings
        lower = upper = None
    return [
        ColumnStats(name=name, null_count=null, lower=low, upper=high)
        for null, low, high in zip(
            nothing if nulls is None else nulls.to_pylist(),
            nothing if lower is None else _strings(lower),
            nothing if upper is None else _strings(upper),
            strict=True,
        )
    ]


def _deletion_vector(root: str, descriptor: Mapping[str, Any]) -> DeletionVector:
    """Decode a deletion vector descriptor from the log.

    The format is specified in https://github.com/delta-io/delta/blob/master/PROTOCOL.md.
    """
    where, size, rows = (
        descriptor["pathOrInlineDv"],
        descriptor["sizeInBytes"],
        descriptor["cardinality"],
    )
    if descriptor["storageType"] == "i":
        return DeletionVector(record_count=rows, inline=_from_z85(where)[:size])
    path = unquote(where)
    if descriptor["storageType"] == "u":
        prefix, uuid = where[:-_UUID_CHARACTERS], UUID(bytes=_from_z85(where[-_UUID_CHARACTERS:]))
        path = f"{root}/{prefix}{'/' if prefix else ''}deletion_vector_{uuid}.bin"
    return DeletionVector(
        record_count=rows, path=path, offset=descriptor["offset"] or 0, size_bytes=size
    )


def _from_z85(text: str) -> bytes:
    return base64.b85decode(text.translate(_FROM_Z85))

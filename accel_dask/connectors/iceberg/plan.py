"""Converts an Iceberg table's metadata to a `SourceSnapshot`.

Columns are always identified by field ID, because a name can refer to different columns over the
table's history.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.manifest import DataFile as ManifestFile
from pyiceberg.manifest import FileFormat
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table.name_mapping import MappedField, NameMapping
from pyiceberg.transforms import (
    BucketTransform,
    DayTransform,
    IdentityTransform,
    VoidTransform,
)
from pyiceberg.types import (
    DateType,
    DoubleType,
    FloatType,
    NestedField,
    StringType,
    TimestampNanoType,
    TimestamptzNanoType,
)

from accel_dask.connectors.iceberg.equality import (
    delete_keys,
    equality_delete,
    unselected_keys,
    without_idle_deletes,
)
from accel_dask.connectors.iceberg.files import LiveFile, live_files
from accel_dask.connectors.iceberg.snapshots import PlanInputs, history_order
from accel_dask.connectors.iceberg.values import (
    bound_text,
    engine_column,
    nested_parts,
    refusal,
    value_text,
)
from accel_dask.connectors.partitions import ordered_text
from accel_dask.connectors.projection import left_out_notices, select_columns
from accel_dask.connectors.type_text import printed_type
from accel_dask.errors import NotAcceleratable
from accel_dask.model.datasets.bounds import above_prefix
from accel_dask.model.datasets.descriptions import Descriptions
from accel_dask.model.datasets.snapshot import (
    Column,
    ColumnStats,
    DataFile,
    DeleteFile,
    EqualityScope,
    IdleDeletes,
    Matching,
    SnapshotId,
    SourceBucket,
    SourceSnapshot,
)

_TRUNCATED: Final = 16
"""By default, Iceberg writers truncate string bounds to this length.

If a file's statistics give a maximum of this length, it may be only the beginning of the true
maximum.
"""


def plan_snapshot(planned: PlanInputs, *, trusts_statistics: bool = True) -> SourceSnapshot:
    """Return the files, columns and statistics of a snapshot.

    Raises:
        NotAcceleratable, SchemaUnsupported: See `SnapshotSource.plan`.
    """
    refused = _refused_columns(planned.schema)
    fields = _selected_fields(planned, refused)
    live = _live_files(planned)
    keys = delete_keys(planned, live)
    mapping = planned.table.name_mapping()
    paths = (one.data.file.file_path for one in live)
    imported = {path: _names_in_file(planned, mapping, path) for path in paths} if mapping else {}
    needed = tuple(
        one if imported.get(one.data.file.file_path) else without_idle_deletes(one, keys)
        for one in live
    )
    extra_keys = unselected_keys(keys.values(), fields)
    files = (
        _data_file(planned, fields, extra_keys, imported.get(one.data.file.file_path), one)
        for one in (needed if trusts_statistics else live)
    )
    idle_deletes = IdleDeletes.SKIPPED if trusts_statistics else IdleDeletes.APPLIED
    return SourceSnapshot(
        snapshot_id=SnapshotId(
            table_uuid=str(planned.table.metadata.table_uuid),
            snapshot=planned.snapshot_name,
            schema_id=str(planned.schema.schema_id),
        ),
        sequence=history_order(planned),
        committed_ns=planned.snapshot.timestamp_ms * 10**6 if planned.snapshot else 0,
        columns=tuple(map(_column, fields)),
        files=tuple(sorted(files, key=lambda file: file.path)),
        idle_deletes=IdleDeletes.NONE if needed == live else idle_deletes,
        sort_by=_sort_columns(planned, {field.field_id: field.name for field in fields}),
        bucketed_by=tuple(
            (name, count) for _, name, count in _bucket_fields(planned.table.spec(), fields)
        ),
        names_in_snapshot=_names_in_snapshot(planned, fields),
        notices=left_out_notices(planned.dataset, refused),
        descriptions=Descriptions.of(
            planned.table.properties.get("comment"), ((field.name, field.doc) for field in fields)
        ),
    )


def _names_in_snapshot(
    planned: PlanInputs, fields: Sequence[NestedField]
) -> tuple[tuple[str, str | None], ...]:
    """Return the columns that were renamed or added after the snapshot was written.

    Each pair is (current name, name in the snapshot). For an added column, the second name is None.
    """
    snapshot = planned.snapshot
    own_id = snapshot.schema_id if snapshot else None
    own = planned.table.schemas().get(own_id) if own_id is not None else None
    if own is None:  # time travel then uses the table's current schema
        return ()
    names = {field.field_id: field.name for field in own.fields}
    stored = ((field.name, names.get(field.field_id)) for field in fields)
    return tuple((name, stored) for name, stored in stored if name != stored)


def _selected_fields(planned: PlanInputs, refused: Mapping[str, str]) -> tuple[NestedField, ...]:
    by_name = {field.name: field for field in planned.schema.fields if field.name not in refused}
    names = select_columns(planned.dataset, tuple(by_name), refused, planned.table_name)
    return tuple(by_name[name] for name in names)


def _refused_columns(schema: Schema) -> Mapping[str, str]:
    """Return the unsupported columns, each with the reason."""
    return {field.name: why for field in schema.fields if (why := refusal(field))}


def _column(field: NestedField) -> Column:
    column = engine_column(field)
    return replace(column, type=printed_type(column.type))


def _sort_columns(planned: PlanInputs, selected: dict[int, str]) -> tuple[str, ...]:
    """Return the table's sort columns. If none is usable, return its partition columns.

    A sort column is usable if it is in `selected` and has no transform. Only the leading usable
    columns are returned: if the table is sorted by `a, b, c` and `b` is unusable, the result is
    `("a",)`.
    """
    names: list[str] = []
    for ordered in planned.table.sort_order().fields:
        if (
            not isinstance(ordered.transform, IdentityTransform)
            or ordered.source_id not in selected
        ):
            break
        names.append(selected[ordered.source_id])
    if not names:
        names = [
            selected[part.source_id]
            for part in planned.table.spec().fields
            if part.source_id in selected
            and not isinstance(part.transform, BucketTransform | VoidTransform)
        ]
    return tuple(dict.fromkeys(names))


def _live_files(planned: PlanInputs) -> tuple[LiveFile, ...]:
    if planned.snapshot is None:
        return ()
    listed = live_files(planned.table, planned.snapshot)
    live = tuple(one for one in listed if _row_count(planned, one.data.file))
    for file in (one.data.file for one in live):
        if file.file_format != FileFormat.PARQUET:
            raise NotAcceleratable(
                f"{planned.where}: {file.file_path} is in {file.file_format.name} format. Only "
                "Parquet is supported. Rewrite the table's data files as Parquet."
            )
        if file.key_metadata:
            raise NotAcceleratable(
                f"{planned.where}: {file.file_path} is encrypted, which is not supported."
            )
    return live


def _data_file(
    planned: PlanInputs,
    fields: Sequence[NestedField],
    keys: Sequence[NestedField],
    names: Mapping[int, str] | None,
    live: LiveFile,
) -> DataFile:
    file = live.data.file
    read = (*fields, *keys) if live.equality_deletes else fields
    spec = planned.table.specs()[file.spec_id]
    return DataFile(
        path=file.file_path,
        size_bytes=file.file_size_in_bytes,
        record_count=_row_count(planned, file),
        origin=str(live.data.added_in),
        partition=_partition_text(spec, file),
        matching=Matching.FIELD_ID if names is None else Matching.NAME,
        names=None if names is None else _named(read, names),
        part_names=None if names is None else _part_names(read, names),
        constants=_constants(spec, read, file),
        source_buckets=tuple(
            SourceBucket(name, count, file.partition[index])
            for index, name, count in _bucket_fields(spec, fields)
        ),
        # Ignore the statistics of an imported file. They were recorded with the name mapping at the
        # time of the import, and that mapping may have changed.
        stats=() if names is not None else tuple(_column_stats(field, file) for field in fields),
        deletes=_delete_files(planned, live),
        deletion_vector=live.vector,
        equality=EqualityScope(
            sequence=live.data.sequence,
            partition=live.data.partition,
            columns=tuple(map(_column, keys)),
        )
        if live.equality_deletes
        else None,
    )


def _row_count(planned: PlanInputs, file: ManifestFile) -> int:
    """Return the number of rows in a data file.

    If the manifest reports zero rows, the count is read from the file's footer instead. Trusting an
    incorrect zero would hide the file from queries.
    """
    if file.record_count > 0 or file.file_format != FileFormat.PARQUET:
        return file.record_count
    try:
        with planned.table.io.new_input(file.file_path).open() as opened:
            return int(pq.read_metadata(opened).num_rows)
    # The footer cannot be read, so accept the manifest's count.
    except FileNotFoundError, pa.ArrowInvalid:
        return file.record_count


def _delete_files(planned: PlanInputs, live: LiveFile) -> tuple[DeleteFile, ...]:
    equality = {one.file.file_path: one for one in live.equality_deletes}
    files = (*live.position_deletes, *(one.file for one in live.equality_deletes))
    for file in files:
        if file.file_format != FileFormat.PARQUET:
            raise NotAcceleratable(
                f"{planned.where}: Delete file {file.file_path} is in {file.file_format.name} "
                "format. Only Parquet is supported. Compact the table and publish again."
            )
        if file.key_metadata:
            raise NotAcceleratable(
                f"{planned.where}: {file.file_path} is encrypted, which is not supported."
            )
    return tuple(
        DeleteFile(
            path=file.file_path,
            size_bytes=file.file_size_in_bytes,
            record_count=file.record_count,
            equality=equality_delete(equality.get(file.file_path)),
        )
        for file in sorted(files, key=lambda file: file.file_path)
    )


def _partition_text(spec: PartitionSpec, file: ManifestFile) -> str:
    parts = []
    for index, field in enumerate(spec.fields):
        if isinstance(field.transform, VoidTransform):
            continue
        value = file.partition[index]
        if isinstance(field.transform, DayTransform) and isinstance(value, int):
            value = value_text(DateType(), value)
        parts.append(f"{field.name}{ordered_text(value)}")
    return "/".join(parts)


def _bucket_fields(
    spec: PartitionSpec, fields: Sequence[NestedField]
) -> list[tuple[int, str, int]]:
    """Return the position, the column and the number of buckets of each bucket transform."""
    # Implementations round nanoseconds differently before they hash them.
    nanoseconds = TimestampNanoType | TimestamptzNanoType
    names = {
        one.field_id: one.name for one in fields if not isinstance(one.field_type, nanoseconds)
    }
    return [
        (index, names[part.source_id], part.transform.num_buckets)
        for index, part in enumerate(spec.fields)
        if isinstance(part.transform, BucketTransform) and part.source_id in names
    ]


def _constants(
    spec: PartitionSpec, fields: Sequence[NestedField], file: ManifestFile
) -> tuple[tuple[str, str | None], ...]:
    """Return the name and value of each column that partitions the table without a transform.

    Such a column has one value for the whole file. The value is taken from the manifest, because
    tables that were migrated from Hive do not store these columns in their data files.
    """
    by_id = {field.field_id: field for field in fields}
    found = []
    for index, part in enumerate(spec.fields):
        field = by_id.get(part.source_id)
        if field is None or not isinstance(part.transform, IdentityTransform):
            continue
        value = file.partition[index]
        # If the column has a default, list even a NULL partition value. An unlisted column would be
        # read as its default.
        if value is not None or field.initial_default is not None:
            found.append((field.name, value_text(field.field_type, value)))
    return tuple(found)


def _column_stats(field: NestedField, file: ManifestFile) -> ColumnStats:
    if nested_parts(field.field_type):  # statistics exist only for its children
        return ColumnStats(name=field.name)
    key = field.field_id
    nulls = (file.null_value_counts or {}).get(key)
    if isinstance(field.field_type, FloatType | DoubleType):
        nans = (file.nan_value_counts or {}).get(key)
        if nans is None:
            # Without a NaN count, the bounds come from Parquet footers. Such bounds may ignore
            # every row group that contains a NaN.
            return ColumnStats(name=field.name)
        nulls = None if nulls is None else nulls + nans  # NaN is served as NULL
    upper = bound_text(field.field_type, (file.upper_bounds or {}).get(key))
    if isinstance(field.field_type, StringType) and upper and len(upper.encode()) >= _TRUNCATED:
        upper = above_prefix(upper)
    return ColumnStats(
        name=field.name,
        null_count=nulls,
        lower=bound_text(field.field_type, (file.lower_bounds or {}).get(key)),
        upper=upper,
    )


def _names_in_file(
    planned: PlanInputs, mapping: NameMapping, location: str
) -> Mapping[int, str] | None:
    """Map field IDs to the column names in a data file, using the table's name mapping.

    Nested fields are included. Return None if the file has its own field IDs.
    """
    with planned.table.io.new_input(location).open() as opened:
        schema = pq.read_schema(opened)
    if any(_has_field_id(column) for column in schema):
        return None
    names: dict[int, str] = {}
    duplicates = _find_names(tuple(mapping), pa.struct(schema), names)
    if duplicates:
        raise NotAcceleratable(
            f"{planned.where}: {location} has the columns {duplicates[0]!r} and "
            f"{duplicates[1]!r}, but the table's name mapping assigns both names to the same "
            "column. Rewrite the file."
        )
    if not names:
        raise NotAcceleratable(
            f"{planned.where}: Cannot match the columns of {location} to the table. The file has "
            f"no field IDs, and none of its columns ({', '.join(schema.names)}) is in the table's "
            "name mapping. Rewrite the file with field IDs, or add its column names to the table "
            "property schema.name-mapping.default."
        )
    return names


def _find_names(
    mapped: Sequence[MappedField], kind: pa.DataType, names: dict[int, str]
) -> tuple[str, str] | None:
    """Add the fields of the Arrow type `kind` to `names`, which maps field IDs to names.

    Return None on success. If two names map to one field ID, stop and return those two names.
    """
    by_name = {name: field for field in mapped for name in field.names}
    if pa.types.is_struct(kind):
        stored = [(field.name, field) for field in kind]
    elif pa.types.is_map(kind):
        stored = [("key", kind.key_field), ("value", kind.item_field)]
    else:
        stored = [("element", kind.field(0))] if kind.num_fields else []
    for name, field in stored:
        known = by_name.get(name)
        if known is None or known.field_id is None:
            continue
        if known.field_id in names:
            return names[known.field_id], name
        names[known.field_id] = name
        if duplicates := _find_names(known.fields, field.type, names):
            return duplicates
    return None


def _named(fields: Sequence[NestedField], names: Mapping[int, str]) -> tuple[tuple[str, str], ...]:
    return tuple((field.name, names[field.field_id]) for field in fields if field.field_id in names)


def _part_names(
    fields: Sequence[NestedField], names: Mapping[int, str]
) -> tuple[tuple[int, str], ...]:
    """Return the field ID and stored name of every field nested within `fields`."""
    found: list[tuple[int, str]] = []
    for field in fields:
        parts = nested_parts(field.field_type)
        found += [(part.field_id, names[part.field_id]) for part in parts if part.field_id in names]
        found += _part_names(parts, names)
    return tuple(found)


def _has_field_id(column: pa.Field) -> bool:
    if b"PARQUET:field_id" in (column.metadata or {}):
        return True
    return any(_has_field_id(column.type.field(i)) for i in range(column.type.num_fields))

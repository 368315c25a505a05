"""Resolves the key columns of Iceberg equality deletes, and prunes deletes that cannot match."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from pyiceberg.manifest import DataFile as ManifestFile
from pyiceberg.schema import Schema
from pyiceberg.types import NestedField

from accel_dask.connectors.iceberg.files import LiveFile, SequencedFile
from accel_dask.connectors.iceberg.snapshots import PlanInputs
from accel_dask.connectors.iceberg.values import bound_text, engine_type
from accel_dask.errors import NotAcceleratable
from accel_dask.model.datasets.bounds import bound_key
from accel_dask.model.datasets.parquet_types import common_type
from accel_dask.model.datasets.snapshot import EqualityDelete
from accel_dask.sql.types import FLOATS

_LAST = "\U0010ffff"


def delete_keys(planned: PlanInputs, live: Iterable[LiveFile]) -> Mapping[int, NestedField]:
    """Return the key columns of all equality deletes, by field ID.

    Raises:
        NotAcceleratable: If a key column is unknown or its values cannot be compared.
    """
    wanted = set()
    for delete in {delete for one in live for delete in one.equality_deletes}:
        if not delete.file.equality_ids:
            raise NotAcceleratable(
                f"{planned.where}: Equality delete file {delete.file.file_path} does not "
                "specify its key columns. Compact the table (rewrite its data files) and "
                "publish again."
            )
        wanted.update(delete.file.equality_ids)
    return {field_id: _key(planned, field_id) for field_id in sorted(wanted)}


def unselected_keys(
    keys: Iterable[NestedField], fields: Sequence[NestedField]
) -> tuple[NestedField, ...]:
    """Return the key columns that the dataset does not load.

    `keys` are the key columns of equality deletes, and `fields` are the loaded columns. If a key
    column has the same name as a loaded column, the key column is renamed in the result.
    """
    selected = {field.field_id for field in fields}
    taken = {field.name for field in fields}
    renamed = []
    for key in keys:
        if key.field_id in selected:
            continue
        name = key.name
        while name in taken:
            name += "'"
        taken.add(name)
        renamed.append(key.model_copy(update={"name": name}))
    return tuple(renamed)


def without_idle_deletes(live: LiveFile, keys: Mapping[int, NestedField]) -> LiveFile:
    """Return a copy of `live` without the equality deletes that cannot match any of its rows.

    Column statistics show which deletes can match. As a result, a new delete file causes only the
    affected shards to be reloaded.
    """
    return replace(
        live,
        equality_deletes=tuple(
            delete
            for delete in live.equality_deletes
            if all(
                _may_overlap(delete.file, live.data.file, keys[field_id])
                for field_id in delete.file.equality_ids or ()
            )
        ),
    )


def _may_overlap(one: ManifestFile, other: ManifestFile, key: NestedField) -> bool:
    """Return whether the two files might share a value in the column `key`."""
    if _may_have_nulls(one, key) and _may_have_nulls(other, key):
        return True
    return _may_reach(one, other, key) and _may_reach(other, one, key)


def _may_have_nulls(file: ManifestFile, key: NestedField) -> bool:
    return (file.null_value_counts or {}).get(key.field_id) != 0


def _may_reach(one: ManifestFile, other: ManifestFile, key: NestedField) -> bool:
    """Return whether `max(key)` in file `one` might be at least `min(key)` in file `other`."""
    greatest, least = _bound(key, one.upper_bounds), _bound(key, other.lower_bounds)
    if greatest is None or least is None:
        return True
    if isinstance(greatest, str) and isinstance(least, str):
        return greatest + _LAST >= least  # a writer may truncate without rounding up
    return bool(greatest >= least)


def _bound(key: NestedField, bounds: Mapping[int, bytes] | None) -> Any:
    """Return the bound of column `key` as a comparable value, or None if it is unknown."""
    text = bound_text(key.field_type, (bounds or {}).get(key.field_id))
    return None if text is None else bound_key(str(engine_type(key.field_type)), text)


def _key(planned: PlanInputs, field_id: int) -> NestedField:
    """Return the key column of an equality delete, given the column's field ID.

    If the column has been dropped, it is looked up in the table's earlier schemas. If the column's
    type differs between schemas, the widest type is used.

    Raises:
        NotAcceleratable: If the column is nested or its values cannot be compared.
    """
    found = _field(planned.schema, field_id)
    if found is None:
        for schema in planned.table.schemas().values():
            candidate = _field(schema, field_id)
            if candidate is not None and (found is None or _is_wider(candidate, found)):
                found = candidate
    if found is None or engine_type(found.field_type) in {None, *FLOATS}:
        name = repr(found.name) if found else f"with the nested field ID {field_id}"
        raise NotAcceleratable(
            f"{planned.where}: An equality delete file identifies the deleted rows by the column "
            f"{name}, whose values cannot be compared reliably. Compact the table (rewrite its "
            "data files) and publish again."
        )
    return found


def _field(schema: Schema, field_id: int) -> NestedField | None:
    return next((field for field in schema.fields if field.field_id == field_id), None)


def _is_wider(one: NestedField, other: NestedField) -> bool:
    kind, than = engine_type(one.field_type), engine_type(other.field_type)
    return kind != than and bool(kind and than) and common_type(str(kind), str(than)) == kind


def equality_delete(delete: SequencedFile | None) -> EqualityDelete | None:
    if delete is None:
        return None
    return EqualityDelete(
        field_ids=tuple(sorted(delete.file.equality_ids or ())),
        sequence=delete.sequence,
        partition=delete.partition,
    )

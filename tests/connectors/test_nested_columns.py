"""Schema evolution of nested columns in Iceberg and Delta Lake, compared with their libraries.

Nested columns in Parquet directories are covered by test_parquet_random_files.py.
"""

from __future__ import annotations

import json
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake
from iceberg_deletes import add_file, add_position_deletes
from iceberg_lake import Lake, load_snapshot, rows_of
from pyiceberg.manifest import DataFileContent
from pyiceberg.schema import Schema
from pyiceberg.table.update.schema import UpdateSchema
from pyiceberg.typedef import Record
from pyiceberg.types import (
    DecimalType,
    DoubleType,
    FloatType,
    IntegerType,
    ListType,
    LongType,
    MapType,
    NestedField,
    StringType,
    StructType,
)

from accel_dask.connectors.registry import open_source
from accel_dask.errors import NotAcceleratable
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId

pytestmark = pytest.mark.contract

INNER = StructType(NestedField(13, "x", IntegerType()), NestedField(14, "y", StringType()))
PLACE = StructType(
    NestedField(10, "a", IntegerType()),
    NestedField(11, "b", StringType()),
    NestedField(12, "inner", INNER),
    NestedField(15, "f", FloatType()),
)
STOP = StructType(NestedField(21, "k", IntegerType()), NestedField(22, "v", DecimalType(9, 2)))
TAG = StructType(NestedField(32, "k", IntegerType()))
SCHEMA = Schema(
    NestedField(1, "id", LongType()),
    NestedField(2, "place", PLACE),
    NestedField(3, "stops", ListType(20, STOP, element_required=False)),
    NestedField(4, "tags", MapType(30, StringType(), 31, TAG, value_required=False)),
)


@pytest.fixture
def lake(tmp_path: Path) -> Lake:
    return Lake(tmp_path)


def value(kind: pa.DataType, number: int) -> Any:
    """Return a value of any type. Every seventh value is NULL, except for lists and maps.

    PyIceberg 0.12 reads and writes NULL lists and maps of structs as empty ones.
    """
    if pa.types.is_map(kind):
        return [(key, value(kind.item_type, number + at)) for at, key in enumerate("ab")]
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        return [value(kind.value_type, number + at) for at in range(number % 3)]
    if number % 7 == 6:
        return None
    if pa.types.is_struct(kind):
        return {f.name: value(f.type, number + at) for at, f in enumerate(kind)}
    if pa.types.is_decimal(kind):
        return Decimal(number)
    return number if pa.types.is_primitive(kind) else str(number)


def rows(schema: pa.Schema, first: int) -> pa.Table:
    columns = [[value(field.type, n) for n in range(first, first + 6)] for field in schema]
    return pa.table([pa.array(c, f.type) for c, f in zip(columns, schema, strict=True)], schema)


def rename(update: UpdateSchema) -> None:
    update.rename_column("place.a", "was_a")
    update.rename_column("stops.element.k", "key")
    update.rename_column("tags.value.k", "K k")


def take_over_a_name(update: UpdateSchema) -> None:
    update.rename_column("place.b", "a")


def widen(update: UpdateSchema) -> None:
    update.update_column("place.was_a", LongType())
    update.update_column("place.f", DoubleType())
    update.update_column("stops.element.v", DecimalType(12, 2))
    update.update_column("tags.value.K k", LongType())


def drop(update: UpdateSchema) -> None:
    update.delete_column("place.inner.x")
    update.delete_column("place.inner.y")
    update.add_column(("place", "inner", "z"), IntegerType())
    update.delete_column("stops.element.key")


def add_again(update: UpdateSchema) -> None:
    update.add_column(("stops", "key"), IntegerType())
    update.add_column(("place", "inner", "y"), StringType())
    update.add_column(("tags", "more"), ListType(99, LongType(), element_required=False))


def reorder(update: UpdateSchema) -> None:
    update.move_first("place.f")
    update.move_first("stops.element.key")
    update.rename_column("place", "stops.of")


def test_renamed_fields_are_matched_by_id(lake: Lake) -> None:
    table = lake.catalog.create_table("ns.t", schema=SCHEMA)
    table.append(rows(table.schema().as_arrow(), 0))
    changes = (rename, take_over_a_name, widen, drop, add_again, reorder)
    for number, change in enumerate(changes, start=1):
        with table.update_schema() as update:
            change(update)
        table.append(rows(table.schema().as_arrow(), 10 * number))
    add_position_deletes(table, lambda number: number == 2)
    planned = lake.plan()
    assert not planned.notices
    loaded = rows_of(lake.load(planned))
    assert loaded == rows_of(table.scan().to_arrow())
    old = {"f": 4.0, "was_a": 1, "a": "2", "inner": {"z": None, "y": None}}
    assert next(row for row in loaded if row[0] == 1)[1] == old


def test_parts_of_files_without_field_ids_are_found_by_the_name_mapping(lake: Lake) -> None:
    table = lake.catalog.create_table("ns.t", schema=SCHEMA)
    for number, change in enumerate((rename, reorder)):
        written = rows(table.schema().as_arrow(), 10 * number)
        with duckdb.connect() as engine:  # writes no field IDs
            engine.register("written", written)
            engine.execute(f"COPY written TO '{lake.path}/{number}.parquet'")
        table.add_files([f"file://{lake.path}/{number}.parquet"])
        with table.update_schema() as update:
            change(update)
    planned = lake.plan()
    assert not planned.notices
    assert rows_of(lake.load(planned)) == rows_of(table.scan().to_arrow())


def test_file_without_nested_field_ids_is_refused(lake: Lake) -> None:
    table = lake.catalog.create_table("ns.t", schema=SCHEMA)
    table.append(rows(table.schema().as_arrow(), 0))
    place = pa.StructArray.from_arrays([pa.array([1])], ["a"])
    field = pa.field("place", place.type, metadata={"PARQUET:field_id": "2"})
    path = lake.path / "1.parquet"
    pq.write_table(pa.table([place], pa.schema([field])), path)
    add_file(table, DataFileContent.DATA, path, rows=1, partition=Record())
    with pytest.raises(NotAcceleratable, match=r"field 'a'"):
        lake.load(lake.plan())


# --- Delta Lake ------------------------------------------------------------------------------


@pytest.mark.parametrize("mapping", ["name", "id"])
def test_delta_fields_are_matched_by_physical_name(tmp_path: Path, mapping: str) -> None:
    """Two struct fields swap names, and another is dropped and added again, as Spark does it."""
    path = tmp_path / "t"
    source = SourceSpec(connector="delta", options=(("path", str(path)),))
    dataset = Dataset(tenant=TenantId("acme"), name="t", source=source)
    written = duckdb.from_arrow(rows(SCHEMA.as_arrow(), 0)).to_arrow_table()  # without ids
    write_deltalake(path, written, configuration={"delta.columnMapping.mode": mapping})
    (log,) = (path / "_delta_log").glob("*.json")
    metadata = next(json.loads(line) for line in log.open() if "metaData" in line)
    schema = json.loads(metadata["metaData"]["schemaString"])
    a, b, inner, _ = schema["fields"][1]["type"]["fields"]
    a["name"], b["name"] = "b", "a"
    told = {"delta.columnMapping.id": 99, "delta.columnMapping.physicalName": "col-new"}
    inner["type"]["fields"][0]["metadata"] = told
    metadata["metaData"]["schemaString"] = json.dumps(schema)
    metadata["metaData"]["configuration"]["delta.columnMapping.maxColumnId"] = "99"
    (path / "_delta_log" / f"{1:020}.json").write_text(json.dumps(metadata))
    with closing(open_source(dataset)) as opened:
        planned = opened.plan(None)
    loaded = rows_of(load_snapshot(dataset, planned, tmp_path))
    assert loaded == rows_of(DeltaTable(path).to_pyarrow_table(engine="datafusion"))
    assert loaded[1][1] == {"b": 1, "a": "2", "inner": {"x": None, "y": "4"}, "f": 4.0}

"""Features of Iceberg format v3 other than deletes.

No available writer produces these tables, so their metadata is edited by hand. PyIceberg is the
oracle.
"""

from __future__ import annotations

import datetime as dt
import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from iceberg_deletes import add_equality_deletes, add_file
from iceberg_lake import Lake, rows_of
from pyiceberg.manifest import DataFileContent
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.transforms import IdentityTransform
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, NestedField, StringType

from accel_dask.errors import SchemaUnsupported

pytestmark = pytest.mark.contract


@pytest.fixture
def lake(tmp_path: Path) -> Lake:
    return Lake(tmp_path)


def make_v3(table: Table, *fields: dict[str, Any]) -> None:
    """Upgrade the table to v3, and replace the fields with the same IDs in its latest schema."""
    path = Path(table.refresh().metadata_location.removeprefix("file://"))
    metadata = json.loads(path.read_text())
    metadata |= {"format-version": 3, "next-row-id": 0, "last-column-id": 99}
    schema = next(s for s in metadata["schemas"] if s["schema-id"] == metadata["current-schema-id"])
    changed = {field["id"]: {"required": False} | field for field in fields}
    schema["fields"] = [changed.pop(field["id"], field) for field in schema["fields"]]
    schema["fields"] += changed.values()
    path.write_text(json.dumps(metadata))


DEFAULTS: tuple[tuple[Any, Any, Any], ...] = (
    ("int", 7, 7),
    ("long", -(2**62), -(2**62)),
    ("boolean", False, False),
    ("float", 0.1, 0.10000000149011612),
    ("double", -0.1, -0.1),
    ("decimal(38, 2)", "123456789012345678901234567890123456.78",
     Decimal("123456789012345678901234567890123456.78")),
    ("date", "1969-12-31", dt.date(1969, 12, 31)),
    ("time", "01:02:03.000004", dt.time(1, 2, 3, 4)),
    ("timestamp", "2024-01-02T03:04:05.000006", dt.datetime(2024, 1, 2, 3, 4, 5, 6)),  # noqa: DTZ001
    ("timestamptz", "2024-01-02T03:04:05.000006+00:00",
     dt.datetime(2024, 1, 2, 3, 4, 5, 6, tzinfo=dt.UTC)),
    ("string", "it's é\\n", "it's é\\n"),
    ("string", "", ""),
    ("uuid", "f79c3e09-677c-4bbd-a479-3f349cb785e7", "f79c3e09-677c-4bbd-a479-3f349cb785e7"),
    ("binary", "00ff27", b"\x00\xff'"),
)  # fmt: skip


def test_older_files_get_column_default(lake: Lake) -> None:
    rows = pa.table({"x": [1, 2]})
    table = lake.catalog.create_table("ns.t", schema=rows.schema)
    table.append(rows)
    fields = [
        {"id": number, "name": f"c{number}", "type": kind, "initial-default": value}
        for number, (kind, value, _) in enumerate(DEFAULTS, start=50)
    ]
    make_v3(table, *fields)
    expected = tuple(value for _, _, value in DEFAULTS)
    assert rows_of(lake.load(lake.plan())) == [(1, *expected), (2, *expected)]
    assert rows_of(table.refresh().scan().to_arrow()) == [(1, *expected), (2, *expected)]


def test_default_is_not_used_for_stored_column(lake: Lake) -> None:
    rows = pa.table({"x": [1, 2], "word": ["a", None]})
    table = lake.catalog.create_table("ns.t", schema=rows.schema)
    table.append(rows)
    make_v3(table, {"id": 2, "name": "word", "type": "string", "initial-default": "none"})
    assert rows_of(lake.load(lake.plan())) == [(1, "a"), (2, None)]


def test_null_partition_value_overrides_default(lake: Lake) -> None:
    schema = Schema(NestedField(1, "x", LongType()), NestedField(2, "region", StringType()))
    spec = PartitionSpec(PartitionField(2, 1000, IdentityTransform(), "region"))
    table = lake.catalog.create_table("ns.t", schema=schema, partition_spec=spec)
    table.append(pa.table({"x": [0], "region": ["eu"]}))
    for number, region in enumerate(("us", None), start=1):
        path = lake.path / f"{number}.parquet"
        pq.write_table(pa.table({"x": [number]}, schema=schema.select("x").as_arrow()), path)
        add_file(table, DataFileContent.DATA, path, rows=1, partition=Record(region))
    make_v3(table, {"id": 2, "name": "region", "type": "string", "initial-default": "none"})
    assert rows_of(lake.load(lake.plan())) == [(0, "eu"), (1, "us"), (2, None)]


def test_rows_are_deleted_by_a_default(lake: Lake) -> None:
    rows = pa.table({"x": [1, 2]})
    table = lake.catalog.create_table("ns.t", schema=rows.schema)
    table.append(rows)
    with table.update_schema() as update:
        update.add_column("word", StringType())
    table.append(pa.table({"x": [3, 4], "word": ["none", "b"]}))
    add_equality_deletes(table, pa.table({"word": ["none"]}))
    make_v3(table, {"id": 2, "name": "word", "type": "string", "initial-default": "none"})
    assert rows_of(lake.load(lake.plan(columns=("x",)))) == [(4,)]


def with_times(lake: Lake, nanoseconds: list[int], zone: str | None = None) -> Table:
    """Return a table with a 64-bit column `at`, for which one file contains timestamps."""
    table = lake.catalog.create_table("ns.t", schema=Schema(NestedField(1, "x", LongType())))
    table.append(pa.table({"x": [0]}))
    with table.update_schema() as update:
        update.add_column("at", LongType())
    path = lake.path / "times.parquet"
    fields = [
        pa.field("x", pa.int64(), metadata={"PARQUET:field_id": "1"}),
        pa.field("at", pa.timestamp("ns", zone), metadata={"PARQUET:field_id": "2"}),
        pa.field("_row_id", pa.int64(), metadata={"PARQUET:field_id": "2147483540"}),
    ]
    numbers = list(range(1, len(nanoseconds) + 1))
    times = pa.array(nanoseconds, pa.timestamp("ns", zone))
    pq.write_table(pa.table([numbers, times, numbers], schema=pa.schema(fields)), path)
    add_file(table, DataFileContent.DATA, path, rows=len(numbers), partition=Record())
    return table


def test_nanoseconds_are_kept_and_row_ids_hidden(lake: Lake) -> None:
    times = [1_700_000_000_123_456_789, -1, 0]
    table = with_times(lake, times)
    default = "2024-01-01T00:00:00.000000007"
    make_v3(
        table,
        {"id": 2, "name": "at", "type": "timestamp_ns"},
        {"id": 3, "name": "new", "type": "timestamp_ns", "initial-default": default},
    )
    loaded = lake.load(lake.plan()).sort_by("x")
    assert loaded.column_names == ["x", "at", "new"]
    assert loaded.column("at").cast(pa.int64()).to_pylist() == [None, *times]
    assert set(loaded.column("new").cast(pa.int64()).to_pylist()) == {1_704_067_200_000_000_007}


@pytest.mark.parametrize(("nanoseconds", "is_held"), [(5_000, True), (5_001, False)])
def test_timestamptz_ns_loads_only_without_loss(
    lake: Lake, nanoseconds: int, is_held: bool
) -> None:
    make_v3(
        with_times(lake, [nanoseconds], "UTC"), {"id": 2, "name": "at", "type": "timestamptz_ns"}
    )
    if is_held:
        at = dt.datetime(1970, 1, 1, 0, 0, 0, 5, tzinfo=dt.UTC)
        assert rows_of(lake.load(lake.plan())) == [(0, None), (1, at)]
        return
    with pytest.raises(SchemaUnsupported, match=r"'at'.*precision"):
        lake.load(lake.plan())


def test_older_files_get_nested_field_default(lake: Lake) -> None:
    rows = pa.table({"deep": [[{"x": 1}, None], []]})
    table = lake.catalog.create_table("ns.t", schema=rows.schema)
    table.append(rows)
    fields = [
        {"id": 3, "name": "x", "type": "long", "required": False},
        {"id": 9, "name": "y", "type": "string", "required": False, "initial-default": "it's"},
    ]
    element = {"type": "struct", "fields": fields}
    deep = {"type": "list", "element-id": 2, "element": element, "element-required": False}
    make_v3(table, {"id": 1, "name": "deep", "type": deep})
    expected = [([],), ([{"x": 1, "y": "it's"}, None],)]
    assert rows_of(lake.load(lake.plan())) == expected


def test_a_nested_column_with_a_default_leaves_the_others_readable(lake: Lake) -> None:
    rows = pa.table({"x": [1, 2]})
    table = lake.catalog.create_table("ns.t", schema=rows.schema)
    table.append(rows)
    empty = {"type": "struct", "fields": []}
    make_v3(table, {"id": 2, "name": "parts", "type": empty, "initial-default": {}})
    planned = lake.plan()
    assert [column.name for column in planned.columns] == ["x"]
    assert "'parts'" in planned.notices[0]

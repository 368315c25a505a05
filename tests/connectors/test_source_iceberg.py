"""The Iceberg connector and the loader, compared with PyIceberg's own reads."""

from __future__ import annotations

import datetime as dt
import json
import math
import socket
import subprocess
import sys
import threading
import uuid
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlparse

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from batches import divided
from iceberg_deletes import add_file, add_position_deletes
from iceberg_lake import Lake, rows_of
from pyiceberg.expressions import EqualTo, GreaterThanOrEqual
from pyiceberg.manifest import (
    DataFileContent,
    FileFormat,
    clear_manifest_cache,
)
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.transforms import DayTransform, IdentityTransform
from pyiceberg.typedef import Record
from pyiceberg.types import (
    BinaryType,
    BooleanType,
    DateType,
    DecimalType,
    DoubleType,
    FixedType,
    FloatType,
    IntegerType,
    LongType,
    NestedField,
    StringType,
    TimestampType,
    TimestamptzType,
    TimeType,
    UUIDType,
)

from accel_dask.connectors.describe import snapshots_of
from accel_dask.connectors.iceberg import catalog as iceberg_catalog
from accel_dask.connectors.iceberg import source as iceberg_source
from accel_dask.connectors.iceberg import workarounds as iceberg_faults
from accel_dask.connectors.registry import open_source
from accel_dask.errors import (
    ConfigError,
    LoadError,
    NotAcceleratable,
    SchemaUnsupported,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards

pytestmark = pytest.mark.contract

DAY = dt.date(2024, 3, 1)


@pytest.fixture
def lake(tmp_path: Path) -> Lake:
    return Lake(tmp_path)


def assert_reads_like_the_oracle(lake: Lake, table: Table) -> None:
    """Assert that every snapshot and the current table have the rows that PyIceberg reads."""
    table = lake.catalog.load_table(table.name())
    newest = lake.plan()
    assert rows_of(lake.load(newest)) == rows_of(table.scan().to_arrow())
    assert [c.name for c in newest.columns] == [f.name for f in table.schema().fields]
    for snapshot in table.snapshots():
        planned = lake.plan(str(snapshot.snapshot_id))
        expected = table.scan(snapshot_id=snapshot.snapshot_id).to_arrow()
        if snapshot.snapshot_id == table.current_snapshot().snapshot_id:
            expected = table.scan().to_arrow()
        loaded = lake.load(planned)
        assert loaded.column_names == expected.column_names
        assert rows_of(loaded) == rows_of(expected)


def simple_rows(first: int, count: int, **types: pa.DataType) -> pa.Table:
    numbers = list(range(first, first + count))
    return pa.table(
        {
            "x": pa.array(numbers, types.get("x", pa.int32())),
            "y": pa.array([n * 10 for n in numbers], types.get("y", pa.int32())),
            "f": pa.array([n / 4 for n in numbers], types.get("f", pa.float32())),
            "m": pa.array([Decimal(n).scaleb(-2) for n in numbers], pa.decimal128(9, 2)),
            "day": pa.array([DAY + dt.timedelta(days=n % 3) for n in numbers]),
        }
    )


def simple_table(lake: Lake, *, is_partitioned: bool = True) -> Table:
    table = lake.catalog.create_table("ns.t", schema=simple_rows(0, 1).schema)
    if is_partitioned:
        with table.update_spec() as update:
            update.add_field("day", DayTransform(), "day_day")
    table.append(simple_rows(0, 10))
    return table


def rename(table: Table) -> None:
    with table.update_schema() as update:
        update.rename_column("x", "renamed")
    table.append(simple_rows(100, 5).rename_columns(["renamed", "y", "f", "m", "day"]))


def swap_names(table: Table) -> None:
    for old, new in (("x", "tmp"), ("y", "x"), ("tmp", "y")):
        with table.update_schema() as update:
            update.rename_column(old, new)
    table.append(simple_rows(100, 5).rename_columns(["y", "x", "f", "m", "day"]))


def drop_and_add_again(table: Table) -> None:
    with table.update_schema() as update:
        update.delete_column("y")
    with table.update_schema() as update:
        update.add_column("y", IntegerType())
    table.append(simple_rows(100, 5).select(["x", "f", "m", "day", "y"]))


def add_column(table: Table) -> None:
    with table.update_schema() as update:
        update.add_column("note", StringType())
    extra = pa.array(["a", None, "c", "", "e"])
    table.append(simple_rows(100, 5).append_column("note", extra))


def promote(table: Table) -> None:
    with table.update_schema() as update:
        update.update_column("x", LongType())
        update.update_column("f", DoubleType())
        update.update_column("m", DecimalType(18, 2))
    wide = simple_rows(100, 4, x=pa.int64(), f=pa.float64())
    amounts = pa.array([Decimal("1234567890123456.78")] * 4, pa.decimal128(18, 2))
    wide = wide.set_column(3, "m", amounts).set_column(
        0, "x", pa.array([2**40 + n for n in range(4)], pa.int64())
    )
    table.append(wide)


def change_spec(table: Table) -> None:
    with table.update_spec() as update:
        update.remove_field("day_day")
        update.add_identity("x")
    table.append(simple_rows(100, 5))


def drop_partition_column(table: Table) -> None:
    with table.update_spec() as update:
        update.remove_field("day_day")
    with table.update_schema() as update:
        update.delete_column("day")
    table.append(simple_rows(100, 5).drop(["day"]))


def delete_some(table: Table) -> None:
    table.delete(GreaterThanOrEqual("x", 7))


def delete_all(table: Table) -> None:
    table.delete(GreaterThanOrEqual("x", 0))


def overwrite_some(table: Table) -> None:
    table.overwrite(simple_rows(3, 1), overwrite_filter=EqualTo("x", 3))


def schema_only(table: Table) -> None:
    with table.update_schema() as update:
        update.add_column("later", StringType())
        update.rename_column("x", "z")


def position_deletes(table: Table) -> None:
    add_position_deletes(table, lambda n: n % 3 == 0)
    table.append(simple_rows(200, 3))  # newer than the deletes
    add_position_deletes(table, lambda n: n == 1)


def position_deletes_then_rename(table: Table) -> None:
    add_position_deletes(table, lambda n: n == 0)
    rename(table)
    add_position_deletes(table, lambda n: n == 1)


CHANGES: tuple[Callable[[Table], None], ...] = (
    rename,
    swap_names,
    drop_and_add_again,
    add_column,
    promote,
    change_spec,
    drop_partition_column,
    delete_some,
    delete_all,
    overwrite_some,
    schema_only,
    position_deletes,
    position_deletes_then_rename,
)


@pytest.mark.parametrize("change", divided(CHANGES, quick=4), ids=lambda change: change.__name__)
def test_every_snapshot_of_an_evolving_table_reads_as_pyiceberg_reads_it(
    lake: Lake, change: Callable[[Table], None]
) -> None:
    table = simple_table(lake)
    change(table)
    assert_reads_like_the_oracle(lake, table)


def test_consecutive_changes_match_pyiceberg(lake: Lake) -> None:
    table = simple_table(lake)
    for change in (promote, swap_names, delete_some):
        change(table)
    with table.update_schema() as update:
        update.add_column("note", StringType())
    add_position_deletes(table, lambda n: n == 0)
    assert_reads_like_the_oracle(lake, table)


# --- files without field ids -----------------------------------------------------------------


def plain_file(lake: Lake, name: str, columns: dict[str, Any]) -> str:
    path = lake.path / f"{name}.parquet"
    pq.write_table(pa.table(columns), path)
    return f"file://{path}"


def test_a_file_without_field_ids_is_read_through_the_name_mapping(lake: Lake) -> None:
    schema = Schema(NestedField(1, "a", LongType()), NestedField(2, "b", StringType()))
    table = lake.catalog.create_table("ns.t", schema=schema)
    table.append(pa.table({"a": [1, 2], "b": ["x", "y"]}))
    table.add_files([plain_file(lake, "one", {"b": ["p", "q"], "a": [3, 4]})])
    assert_reads_like_the_oracle(lake, table)
    with table.update_schema() as update:
        update.rename_column("a", "renamed")
    table.add_files([plain_file(lake, "two", {"renamed": [5], "b": ["r"]})])
    assert_reads_like_the_oracle(lake, table)


def test_a_new_column_takes_the_values_of_files_that_have_its_name_and_no_ids(lake: Lake) -> None:
    """See findings/iceberg-new-columns-take-old-values.sh."""
    schema = Schema(NestedField(1, "a", LongType()), NestedField(2, "b", StringType()))
    table = lake.catalog.create_table("ns.t", schema=schema)
    table.add_files([plain_file(lake, "one", {"b": ["p", "q"], "a": [3, 4]})])
    before = table.current_snapshot()
    assert before is not None
    with table.update_schema() as update:
        update.delete_column("b")
    with table.update_schema() as update:
        update.add_column("b", StringType())  # the mapping's "b" now means this column
    newest = table.scan().to_arrow()
    assert rows_of(lake.load(lake.plan())) == rows_of(newest)
    table.append(pa.table({"a": [7], "b": ["new"]}))
    kept = table.scan(snapshot_id=before.snapshot_id).to_arrow()
    assert rows_of(kept) == [(3, None), (4, None)]
    assert rows_of(lake.load(lake.plan(str(before.snapshot_id)))) == rows_of(kept)


def test_a_file_without_field_ids_and_without_mapping_is_refused(lake: Lake) -> None:
    schema = Schema(NestedField(1, "a", LongType()), NestedField(2, "b", StringType()))
    table = lake.catalog.create_table("ns.t", schema=schema)
    table.add_files([plain_file(lake, "one", {"a": [3, 4], "b": ["p", "q"]})])
    with table.transaction() as transaction:
        transaction.remove_properties("schema.name-mapping.default")
    with pytest.raises(NotAcceleratable, match=r"one\.parquet.*name-mapping"):
        lake.load(lake.plan())


def test_a_partition_value_that_its_file_lacks_comes_from_the_partition(lake: Lake) -> None:
    schema = Schema(NestedField(1, "a", LongType()), NestedField(2, "region", StringType()))
    spec = PartitionSpec(PartitionField(2, 1000, IdentityTransform(), "region"))
    table = lake.catalog.create_table("ns.t", schema=schema, partition_spec=spec)
    table.append(pa.table({"a": [1, 2], "region": ["eu", "us"]}))
    path = lake.path / "hive.parquet"
    with_ids = pa.schema([pa.field("a", pa.int64(), metadata={"PARQUET:field_id": "1"})])
    pq.write_table(pa.table({"a": [3, 4]}, schema=with_ids), path)
    add_file(table, DataFileContent.DATA, path, rows=2, partition=Record("asia"))
    assert_reads_like_the_oracle(lake, table)
    loaded = lake.load(lake.plan())
    assert sorted(loaded.column("region").to_pylist()) == ["asia", "asia", "eu", "us"]


def test_nan_as_a_partition_value_is_missing_as_it_is_in_files(lake: Lake) -> None:
    schema = Schema(NestedField(1, "a", LongType()), NestedField(2, "x", DoubleType()))
    spec = PartitionSpec(PartitionField(2, 1000, IdentityTransform(), "x"))
    table = lake.catalog.create_table("ns.t", schema=schema, partition_spec=spec)
    with_ids = pa.schema([pa.field("a", pa.int64(), metadata={"PARQUET:field_id": "1"})])
    table.append(pa.table({"a": [1], "x": [2.0]}))
    for name, value in (("nan", math.nan), ("one", 1.0), ("inf", math.inf)):
        path = lake.path / f"{name}.parquet"
        pq.write_table(pa.table({"a": [3, 4]}, schema=with_ids), path)
        add_file(table, DataFileContent.DATA, path, rows=2, partition=Record(value))
    loaded = lake.load(lake.plan())
    found = sorted(map(repr, loaded.column("x").to_pylist()))
    assert found == ["1.0", "1.0", "2.0", "None", "None", "inf", "inf"]


# --- types and values ------------------------------------------------------------------------

ALL_TYPES = Schema(
    NestedField(1, "flag", BooleanType()),
    NestedField(2, "small", IntegerType(), required=True),
    NestedField(3, "large", LongType()),
    NestedField(4, "single", FloatType()),
    NestedField(5, "twice", DoubleType()),
    NestedField(6, "money", DecimalType(38, 9)),
    NestedField(7, "day", DateType()),
    NestedField(8, "at", TimeType()),
    NestedField(9, "local", TimestampType()),
    NestedField(10, "instant", TimestamptzType()),
    NestedField(11, "text", StringType()),
    NestedField(12, "id", UUIDType()),
    NestedField(13, "raw", BinaryType()),
    NestedField(14, "fixed", FixedType(4)),
    NestedField(15, 'odd "name" \' filename', StringType()),
    NestedField(16, "file_row_number", LongType()),
    NestedField(17, "filename", StringType()),
)


def all_types_rows() -> pa.Table:
    utc = dt.UTC
    values: list[dict[str, Any]] = [
        {
            "flag": True,
            "small": -(2**31),
            "large": 2**63 - 1,
            "single": 1.1,
            "twice": float("nan"),
            "money": Decimal("12345678901234567890123456789.123456789"),
            "day": dt.date(1, 1, 1),
            "at": dt.time(23, 59, 59, 999999),
            "local": dt.datetime.fromisoformat("1969-12-31 23:59:59.999999"),
            "instant": dt.datetime(2024, 3, 31, 1, 30, tzinfo=utc),
            "text": "é\U0001f600 'quoted' \\x41",
            "id": uuid.UUID("ffffffff-0000-4000-8000-000000000001").bytes,
            "raw": b"\x00\xff'\\",
            "fixed": b"\x00\x01\x02\x03",
            'odd "name" \' filename': "odd",
            "file_row_number": 77,
            "filename": "not a file",
        },
        {"small": 0, "single": float("nan"), "twice": float("-inf")},
        {"small": 7, "single": -0.0, "twice": 5e-324, "text": "", "raw": b"", "large": -(2**63)},
        {"small": 8, "money": Decimal("-0.000000001"), "day": dt.date(9999, 12, 31)},
    ]
    return pa.Table.from_pylist(values, schema=ALL_TYPES.as_arrow())


def test_all_types_load_exactly(lake: Lake) -> None:
    table = lake.catalog.create_table("ns.t", schema=ALL_TYPES)
    table.append(all_types_rows())
    assert_reads_like_the_oracle(lake, table)
    loaded = lake.load(lake.plan())
    assert loaded.schema.field("money").type == pa.decimal128(38, 9)
    assert loaded.schema.field("instant").type == pa.timestamp("us", tz="UTC")


def test_position_deletes_with_reserved_column_names(lake: Lake) -> None:
    table = lake.catalog.create_table("ns.t", schema=ALL_TYPES)
    table.append(all_types_rows())
    add_position_deletes(table, lambda n: n in {1, 2})
    assert_reads_like_the_oracle(lake, table)
    assert lake.load(lake.plan()).num_rows == 2


def test_an_empty_table_and_an_emptied_one_load_as_one_empty_shard(lake: Lake) -> None:
    table = lake.catalog.create_table("ns.t", schema=simple_rows(0, 1).schema)
    planned = lake.plan()
    assert planned.files == ()
    assert planned.snapshot_id.snapshot == "none"
    assert lake.load(planned).num_rows == 0
    table.append(simple_rows(0, 3))
    delete_all(table)
    emptied = lake.plan()
    assert len(cut_shards(lake.dataset(), emptied)) == 1
    assert lake.load(emptied).num_rows == 0
    assert emptied.sequence > planned.sequence


def test_columns_filter_and_sort_are_applied(lake: Lake) -> None:
    simple_table(lake)
    changes: dict[str, Any] = {"columns": ("m", "x"), "row_filter": "x % 2 = 0", "sort_by": ("x",)}
    loaded = lake.load(lake.plan(**changes), **changes)
    assert loaded.column_names == ["m", "x"]
    assert loaded.column("x").to_pylist() == [0, 2, 4, 6, 8]


# --- identity and order ----------------------------------------------------------------------


def test_schema_change_counts_as_newer_snapshot(lake: Lake) -> None:
    table = simple_table(lake)
    source = open_source(lake.dataset())
    before, version = source.plan(None), source.current_version()
    schema_only(table)
    after = source.plan(None)
    assert after.snapshot_id.snapshot == before.snapshot_id.snapshot
    assert after.snapshot_id != before.snapshot_id
    assert after.sequence > before.sequence
    assert source.current_version() != version
    source.close()


def test_sequence_grows_with_every_commit(lake: Lake) -> None:
    table = simple_table(lake)
    found = [lake.plan().sequence]
    for change in (add_column, delete_some, schema_only):
        change(table)
        found.append(lake.plan().sequence)
    assert found == sorted(set(found))


def test_pin_survives_expiry_until_unpinned(lake: Lake) -> None:
    table = simple_table(lake)
    source = open_source(lake.dataset())
    planned = source.plan(None)
    source.pin(planned, "trips-1")
    source.pin(planned, "trips-1")  # a retry after a lost response
    assert source.pinned_labels("accel-trips-") == ("accel-trips-1",)
    assert source.pinned_labels("accel-tri-") == ()
    delete_some(table)
    table.refresh()
    version = source.current_version()
    far = dt.datetime.now(dt.UTC).replace(tzinfo=None) + dt.timedelta(days=1)
    table.maintenance.expire_snapshots().older_than(far).commit()
    again = source.plan(planned.snapshot_id.snapshot)
    assert lake.load(again).num_rows == 10
    assert again.files == planned.files
    source.unpin("trips-1")
    assert "accel-trips-1" not in lake.catalog.load_table("ns.t").metadata.refs
    assert source.current_version() == version  # our tags do not change the version
    source.close()


def test_pin_expires_unless_renewed(lake: Lake, monkeypatch: pytest.MonkeyPatch) -> None:
    simple_table(lake)
    source = open_source(lake.dataset())
    planned = source.plan(None)
    for label in ("ours", "theirs"):
        source.pin(planned, f"accel-{label}-1")
    lake.catalog.load_table("ns.t").manage_snapshots().create_tag(
        int(planned.snapshot_id.snapshot), "release"
    ).commit()
    now_ms = iceberg_source._now_ms()

    def tags_after(days: float, *held: str) -> set[str]:
        monkeypatch.setattr(
            iceberg_source, "_now_ms", lambda: now_ms + int(days * 24 * 3600 * 1000)
        )
        source.renew_pins(held)
        return set(lake.catalog.load_table("ns.t").metadata.refs) - {"main"}

    assert tags_after(6.9, "accel-ours-1") == {"accel-ours-1", "accel-theirs-1", "release"}
    assert tags_after(7.1, "accel-ours-1") == {"accel-ours-1", "release"}
    assert tags_after(13.8) == {"accel-ours-1", "release"}, "it was prolonged"
    assert tags_after(14.2) == {"release"}
    source.close()


def test_a_metadata_file_alone_is_a_source(lake: Lake) -> None:
    table = simple_table(lake)
    spec = SourceSpec(
        connector="iceberg", options=(("metadata_location", table.metadata_location),)
    )
    source = open_source(Dataset(tenant=TenantId("acme"), name="trips", source=spec))
    planned = source.plan(None)
    source.pin(planned, "ignored")
    source.unpin("ignored")
    assert planned.files == lake.plan().files
    source.close()


class RestStub:
    """A read-only Iceberg REST catalog that delegates to another catalog."""

    def __init__(self, lake: Lake, *, status: int = 200) -> None:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                path = urlparse(self.path).path
                answer: dict[str, Any] = {"defaults": {}, "overrides": {}}
                if path.endswith("/namespaces/ns/tables/t"):
                    with lake.catalog.engine.connect() as connection:
                        found = connection.exec_driver_sql(
                            "SELECT metadata_location FROM iceberg_tables"
                        ).scalar_one()
                    file = Path(found.removeprefix("file://"))
                    metadata = json.loads(file.read_text())
                    answer = {"metadata-location": found, "metadata": metadata}
                code = 404 if "/tables/" in path and "metadata" not in answer else status
                self.send_response(code)
                self.send_header("Content-Type", "application/json")
                self.end_headers()
                self.wfile.write(json.dumps(answer).encode())

            def log_message(self, *args: Any) -> None:
                """Suppress request logs."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,))

    def __enter__(self) -> Dataset:
        self.thread.start()
        return rest_dataset(self.server.server_port)

    def __exit__(self, *_: object) -> None:
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


def rest_dataset(port: int, table: str = "ns.t") -> Dataset:
    options = (("catalog_uri", f"http://127.0.0.1:{port}"), ("table", table))
    spec = SourceSpec(connector="iceberg", options=options)
    return Dataset(tenant=TenantId("acme"), name="trips", source=spec)


def test_history_lists_ancestors(lake: Lake) -> None:
    """Rolled-back snapshots are excluded, because their rows were withdrawn deliberately."""
    table = simple_table(lake)
    first = table.current_snapshot()
    table.append(simple_rows(10, 5))
    withdrawn = table.current_snapshot()
    table.manage_snapshots().rollback_to_snapshot(first.snapshot_id).commit()
    table.append(simple_rows(20, 5))
    kept = [one.snapshot for one in snapshots_of(lake.dataset())]
    assert kept == [str(table.current_snapshot().snapshot_id), str(first.snapshot_id)]
    assert str(withdrawn.snapshot_id) not in kept
    assert snapshots_of(lake.dataset())[0].rows == len(table.scan().to_arrow())


def test_a_rest_catalog_is_a_source(lake: Lake) -> None:
    simple_table(lake)
    with RestStub(lake) as dataset:
        source = open_source(dataset)
        planned = source.plan(None)
        source.pin(planned, "refused")  # the stub is read-only, so this is a no-op
        source.close()
        assert planned == lake.plan()
        with pytest.raises(ConfigError, match=r"no table 'ns\.none'"):
            open_source(
                rest_dataset(int(dataset.source.options[0][1].rpartition(":")[2]), "ns.none")
            )
    with RestStub(lake, status=401) as dataset, pytest.raises(ConfigError, match="credentials"):
        open_source(dataset)


def test_hung_rest_catalog_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(iceberg_catalog, "_CALL_SECONDS", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        port = listening.getsockname()[1]
        with pytest.raises(SourceUnavailable, match=rf"acme\.trips.*127\.0\.0\.1:{port}"):
            open_source(rest_dataset(port))


def test_a_tag_is_set_although_others_write_to_the_table(
    lake: Lake, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = simple_table(lake)
    source = open_source(lake.dataset())
    planned = source.plan(None)
    load_table, interruptions = source._load_table, iter([True, True])  # type: ignore[attr-defined]

    def load_then_lose() -> Table:
        found: Table = load_table()
        if next(interruptions, False):
            table.append(simple_rows(50, 1))
        return found

    monkeypatch.setattr(source, "_load_table", load_then_lose)
    source.pin(planned, "trips-1")
    found = lake.catalog.load_table("ns.t").metadata.refs["accel-trips-1"].snapshot_id
    assert str(found) == planned.snapshot_id.snapshot
    source.close()


# --- refusals --------------------------------------------------------------------------------


def test_deletion_vector_without_data_file_is_refused(lake: Lake) -> None:
    table = simple_table(lake)
    path = lake.path / "dv.puffin"
    path.write_bytes(b"PFA1")
    file = next(iter(table.scan().plan_files())).file
    add_file(
        table,
        DataFileContent.POSITION_DELETES,
        path,
        rows=1,
        partition=file.partition,
        file_format=FileFormat.PUFFIN,
    )
    with pytest.raises(NotAcceleratable, match="deletion vector"):
        lake.plan()


def test_files_that_are_not_parquet_are_refused(lake: Lake) -> None:
    table = simple_table(lake, is_partitioned=False)
    path = lake.path / "data.orc"
    path.write_bytes(b"ORC")
    add_file(
        table, DataFileContent.DATA, path, rows=1, partition=Record(), file_format=FileFormat.ORC
    )
    with pytest.raises(NotAcceleratable, match=r"ORC.*Parquet"):
        lake.plan()


def test_missing_column_error_suggests_name(lake: Lake) -> None:
    simple_table(lake)
    with pytest.raises(SchemaUnsupported, match=r"'dayy'.*'day'"):
        lake.plan(columns=("x", "dayy"))


def test_columns_that_differ_only_in_case_are_refused(lake: Lake) -> None:
    schema = Schema(NestedField(1, "a", LongType()), NestedField(2, "A", LongType()))
    lake.catalog.create_table("ns.t", schema=schema)
    with pytest.raises(SchemaUnsupported, match="only in case"):
        lake.plan()
    assert [c.field_id for c in lake.plan(columns=("A",)).columns] == [2]


def test_missing_snapshot_is_reported(lake: Lake) -> None:
    simple_table(lake)
    for wanted in ("123456789", "main", ""):
        with pytest.raises(SnapshotGone, match=r"acme\.trips.*Snapshot .* expired"):
            lake.plan(wanted)


def test_a_vanished_data_file_and_a_vanished_manifest_are_snapshot_gone(lake: Lake) -> None:
    simple_table(lake)
    planned = lake.plan()
    Path(planned.files[0].path.removeprefix("file://")).unlink()
    with pytest.raises(SnapshotGone, match="newest snapshot"):
        lake.load(planned)
    for manifest in (lake.path / "ns" / "t" / "metadata").glob("*-m0.avro"):
        manifest.unlink()
    clear_manifest_cache()
    with pytest.raises(SnapshotGone):
        lake.plan()


@pytest.fixture
def wrong_sources(tmp_path: Path) -> dict[str, tuple[tuple[str, str], ...]]:
    (tmp_path / "not_sqlite.db").write_text("this is not a database")
    return {
        "no such file": (("catalog_uri", f"sqlite:///{tmp_path}/none.db"), ("table", "ns.t")),
        "not a database": (
            ("catalog_uri", f"sqlite:///{tmp_path}/not_sqlite.db"),
            ("table", "ns.t"),
        ),
        "no such driver": (("catalog_uri", "nosuch://user:secret@h/db"), ("table", "ns.t")),
        "nobody listens": (
            ("catalog_type", "rest"),
            ("catalog_uri", "http://127.0.0.1:1/"),
            ("table", "ns.t"),
        ),
        "no metadata": (("metadata_location", f"file://{tmp_path}/v1.metadata.json"),),
        "no table": (("metadata_location", str(tmp_path)),),
    }


@pytest.mark.parametrize(
    "case",
    [
        "no such file",
        "not a database",
        "no such driver",
        "nobody listens",
        "no metadata",
        "no table",
    ],
)
def test_a_wrong_catalog_is_named_and_nothing_is_created(
    case: str, wrong_sources: dict[str, tuple[tuple[str, str], ...]], tmp_path: Path
) -> None:
    options = wrong_sources[case]
    before = sorted(tmp_path.iterdir())
    spec = SourceSpec(connector="iceberg", options=options)
    with pytest.raises((ConfigError, SourceUnavailable)) as caught:
        open_source(Dataset(tenant=TenantId("acme"), name="trips", source=spec))
    message = str(caught.value)
    assert "acme.trips" in message
    assert "secret" not in message
    location = dict(options).get("metadata_location") or dict(options)["catalog_uri"]
    assert location.rpartition("/")[2] in message
    assert sorted(tmp_path.iterdir()) == before


def test_wrong_options_and_tables_are_config_errors(lake: Lake) -> None:
    def source(**options: str) -> None:
        spec = SourceSpec(connector="iceberg", options=tuple(sorted(options.items())))
        open_source(Dataset(tenant=TenantId("acme"), name="trips", source=spec)).close()

    with pytest.raises(ConfigError, match=r"no table 'ns.none'"):
        source(catalog_uri=lake.uri, table="ns.none")
    with pytest.raises(ConfigError, match=r"'namespace\.name'"):
        source(catalog_uri=lake.uri, table="t")
    with pytest.raises(ConfigError, match=r"'tabel'.*'table'"):
        source(catalog_uri=lake.uri, tabel="ns.t")
    with pytest.raises(ConfigError, match=r"http://.*thrift://"):
        source(catalog_uri="catalog:8181", table="ns.t")
    with pytest.raises(ConfigError, match="'catalog_uri'"):
        source(table="ns.t")
    spec = SourceSpec(connector="icebrg")
    with pytest.raises(ConfigError, match=r"'icebrg'.*delta, .*engine"):
        open_source(Dataset(tenant=TenantId("acme"), name="trips", source=spec))


def test_a_corrupt_data_file_is_refused(lake: Lake) -> None:
    simple_table(lake)
    planned = lake.plan()
    path = Path(planned.files[0].path.removeprefix("file://"))
    content = bytearray(path.read_bytes())
    path.write_bytes(bytes(len(content)))  # the same size, all zeros
    with pytest.raises(LoadError, match="Parquet"):
        lake.load(planned)
    content[4:200] = bytes(196)  # valid footer, corrupt pages
    path.write_bytes(bytes(content))
    with pytest.raises(LoadError):
        lake.load(planned)
    assert not list((lake.path / "shards").iterdir())


@pytest.mark.parametrize(
    "kind",
    ["variant", "geometry", "geometry(srid:4326)", {"type": "list", "element-id": 9,
     "element": "variant", "element-required": False}],
)  # fmt: skip
def test_a_column_of_a_new_type_leaves_the_others_readable(lake: Lake, kind: Any) -> None:
    """This covers types that PyIceberg parses, and types for which it rejects the whole table."""
    table = simple_table(lake)
    path = Path(table.metadata_location.removeprefix("file://"))
    metadata = json.loads(path.read_text())
    metadata |= {"format-version": 3, "next-row-id": 0, "last-column-id": 99}
    for schema in metadata["schemas"]:
        schema["fields"].append({"id": 98, "name": "v", "required": False, "type": kind})
    path.write_text(json.dumps(metadata))
    expected = [column.name for column in table.schema().fields]
    static = SourceSpec(connector="iceberg", options=(("metadata_location", str(path)),))
    with RestStub(lake) as rest:
        for declared in (rest, replace(lake.dataset(), source=static), lake.dataset()):
            source = open_source(declared)
            planned = source.plan(None)
            assert [column.name for column in planned.columns] == expected
            assert "'v'" in planned.notices[0]
            source.pin(planned, "x")
            source.close()
    assert rows_of(lake.load(planned))
    assert json.loads(path.read_text()) == metadata


@pytest.mark.parametrize("hint", ["1", "2", "3\n", "v3", "v3.metadata.json"])
def test_a_table_without_a_catalog_is_followed_by_its_directory(lake: Lake, hint: str) -> None:
    """The hint is written after the metadata, so it can be out of date."""
    table = simple_table(lake, is_partitioned=False)
    directory = lake.path / "alone" / "metadata"
    directory.mkdir(parents=True)
    for version in (1, 2, 3):
        table.append(simple_rows(10 * version, 1))
        metadata = Path(table.metadata_location.removeprefix("file://")).read_bytes()
        (directory / f"v{version}.metadata.json").write_bytes(metadata)
    (directory / "version-hint.text").write_text(hint)
    options = (("metadata_location", str(directory.parent)),)
    spec = SourceSpec(connector="iceberg", options=options)
    source = open_source(replace(lake.dataset(), source=spec))
    assert source.plan(None) == lake.plan()
    source.close()


def test_directory_of_catalog_table_suggests_catalog(lake: Lake) -> None:
    options = (("metadata_location", simple_table(lake).location()),)
    spec = SourceSpec(connector="iceberg", options=options)
    with pytest.raises(ConfigError, match="--catalog-uri"):
        open_source(replace(lake.dataset(), source=spec))


def test_wrong_file_size_error_has_remedy(lake: Lake) -> None:
    simple_table(lake)
    planned = lake.plan()
    file = replace(planned.files[0], size_bytes=planned.files[0].size_bytes + 1)
    with pytest.raises(SnapshotGone, match=r"\d+ bytes.*records \d+.*Compact"):
        lake.load(replace(planned, files=(file, *planned.files[1:])))


def test_a_rolled_back_table_gives_its_older_snapshot(lake: Lake) -> None:
    table = simple_table(lake)
    first = table.current_snapshot()
    assert first is not None
    source = open_source(lake.dataset())
    before = source.current_version()
    table.append(table.scan().to_arrow())
    newest, version = source.plan(None), source.current_version()
    table.manage_snapshots().rollback_to_snapshot(first.snapshot_id).commit()
    planned = source.plan(None)
    assert planned.snapshot_id.snapshot == str(first.snapshot_id)
    assert planned.sequence < newest.sequence
    assert (source.current_version() == before, version == before) == (True, False)


@pytest.mark.parametrize(
    ("kind", "value", "other"),
    [
        *((DoubleType(), value, 7.5) for value in (0.1, -0.0, 1e300, math.inf, math.nan)),
        (FloatType(), 0.10000000149011612, 7.5),
        (DecimalType(38, 18), Decimal("123456789012.000000000000000004"), Decimal(1)),
        (BooleanType(), True, False),
        (DateType(), dt.date(1969, 12, 31), DAY),
        (TimestampType(), dt.datetime(2024, 1, 1, 0, 0, 0, 7), dt.datetime(1969, 1, 1)),  # noqa: DTZ001
        (TimestamptzType(), dt.datetime(2024, 1, 1, tzinfo=dt.UTC),
         dt.datetime(1969, 1, 1, tzinfo=dt.UTC)),
        (TimeType(), dt.time(1, 2, 3, 4), dt.time(0)),
        (StringType(), "it's é\\n", ""),
        (BinaryType(), b"\x00'\xff", b""),
        (LongType(), -(2**63), 0),
    ],
)  # fmt: skip
def test_partition_only_value_keeps_precision(
    lake: Lake, kind: Any, value: Any, other: Any
) -> None:
    """Tables migrated from Hive have such values."""
    schema = Schema(NestedField(1, "x", LongType()), NestedField(2, "c", kind))
    spec = PartitionSpec(PartitionField(2, 1000, IdentityTransform(), "c"))
    table = lake.catalog.create_table("ns.t", schema=schema, partition_spec=spec)
    table.append(pa.Table.from_pylist([{"x": 0, "c": other}], schema=schema.as_arrow()))
    path = lake.path / "migrated.parquet"
    pq.write_table(pa.table({"x": [1]}, schema=schema.select("x").as_arrow()), path)
    add_file(table, DataFileContent.DATA, path, rows=1, partition=Record(_as_stored(value)))
    is_nan = isinstance(value, float) and math.isnan(value)
    found = dict(rows_of(lake.load(lake.plan())))
    assert found == {0: other, 1: None if is_nan else value}


def _as_stored(value: Any) -> Any:
    """Return a partition value in the form that manifests store."""
    match value:
        case dt.datetime():
            since = value.replace(tzinfo=dt.UTC) - dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
            return since // dt.timedelta(microseconds=1)
        case dt.date():
            return (value - dt.date(1970, 1, 1)).days
        case dt.time():
            return (
                (value.hour * 60 + value.minute) * 60 + value.second
            ) * 10**6 + value.microsecond
        case _:
            return value


def test_pyiceberg_still_needs_our_decoder() -> None:
    """When this fails, remove the decoder from `connectors.iceberg.workarounds`."""
    assert not iceberg_faults.decodes_doubles_exactly()


def test_pyiceberg_still_needs_our_defaults() -> None:
    """When this fails, remove the defaults from `connectors.iceberg.workarounds`."""
    code = (
        "from pyiceberg.types import NestedField, TimestampNanoType as T; "
        "NestedField(1, 'c', T(), initial_default='2024-01-01T00:00:00.000000001')"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert "TypeError" in ran.stderr


def test_decimals_with_all_their_digits_are_loaded(lake: Lake) -> None:
    values = [Decimal("123456789012.000000000000000004"), Decimal("-99999999999999999999.9")]
    rows = pa.table({"m": pa.array(values, pa.decimal128(38, 18))})
    lake.catalog.create_table("ns.t", schema=rows.schema).append(rows)
    assert sorted(rows_of(lake.load(lake.plan()))) == sorted((value,) for value in values)


# --- helpers that write what PyIceberg cannot ---


def test_a_new_file_with_the_path_and_size_of_a_removed_one_is_loaded(lake: Lake) -> None:
    table = lake.catalog.create_table("ns.t", schema=pa.schema({"a": pa.int64()}))
    path = lake.path / "nightly.parquet"
    for value in (1, 2):
        pq.write_table(pa.table({"a": [value]}), path, compression="none")
        table.add_files([f"file://{path}"])
        assert rows_of(lake.load(lake.plan())) == [(value,)]
        table.delete()

"""The DuckLake connector, compared with the reads of DuckDB's `ducklake` extension.

tables/write_ducklake.py wrote the catalogs and recorded what the extension reads from them.
"""

from __future__ import annotations

import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from archived_tables import ExpectedResult, expected_result, read_archive
from iceberg_lake import load_snapshot
from object_store import ObjectStore
from postgres_server import PostgresServer

from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.declaration import check_source, detect_connector, source_spec
from accel_dask.connectors.describe import describe_source, snapshots_of
from accel_dask.connectors.ducklake.deletes import bitmap_of
from accel_dask.connectors.registry import connector_of, open_source
from accel_dask.errors import (
    AccelError,
    ConfigError,
    NotAcceleratable,
    SchemaUnsupported,
    SnapshotGone,
    SourceUnavailable,
    ValidationFailed,
)
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.descriptions import Descriptions
from accel_dask.model.datasets.snapshot import DataFile, DeletionVector, SourceSnapshot
from accel_dask.model.ids import TenantId
from accel_dask.readers.deletion_vectors import deleted_bits
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards

pytestmark = pytest.mark.contract

FILES, RESULTS = read_archive("ducklake")


class Lake:
    """A copy of one archived DuckLake."""

    def __init__(self, directory: Path, kind: str) -> None:
        self.kind, self.root = kind, directory / kind
        self.catalog = self.root / "lake.ducklake"
        self.options = {"catalog": str(self.catalog), "extract_dir": str(directory / "extracts")}
        for name, content in FILES.items():
            if name.startswith(f"{kind}/"):
                (directory / name).parent.mkdir(parents=True, exist_ok=True)
                (directory / name).write_bytes(content)

    def dataset(self, table: str = "orders", **changes: Any) -> Dataset:
        source = source_spec("ducklake", {**self.options, "table": table})
        return Dataset(tenant=TenantId("acme"), name="orders", source=source, **changes)

    def plan(self, table: str = "orders", at: str | None = None, **changes: Any) -> SourceSnapshot:
        with closing(open_source(self.dataset(table, **changes))) as source:
            return source.plan(at)

    def results(self, table: str = "") -> Sequence[ExpectedResult]:
        found = [one for one in RESULTS if one.table.startswith(f"{self.kind}/{table}")]
        assert found
        return found

    def assert_reads(self, expected: ExpectedResult, at: str | None) -> None:
        table = expected.table.partition("/")[2]
        loaded = load_snapshot(self.dataset(table), self.plan(table, at), self.root / "loaded")
        rows = [row.values() for row in loaded.to_pylist()]
        read = expected_result(expected.table, expected.snapshot, loaded.column_names, rows)
        assert read == expected

    def execute(self, script: str) -> None:
        with closing(sqlite3.connect(self.catalog)) as connection:
            connection.executescript(script)


@pytest.fixture
def lake(tmp_path: Path) -> Lake:
    return Lake(tmp_path, "sqlite")


@pytest.mark.parametrize("table", ["orders", "kinds", "evolved", "sales.days", "imported"])
def test_latest_snapshot_reads_as_the_extension_reads_it(lake: Lake, table: str) -> None:
    lake.assert_reads(lake.results(table)[-1], None)


def test_comments_are_those_of_the_snapshot(lake: Lake) -> None:
    latest = lake.plan()
    at, column = latest.snapshot_id.snapshot, latest.columns[0]
    table = "(SELECT table_id FROM ducklake_table WHERE table_name = 'orders')"
    lake.execute(f"""
        INSERT INTO ducklake_tag VALUES ({table}, {at}, NULL, 'comment', 'New'),
            ({table}, 0, {at}, 'comment', 'Old'), ({table}, 0, NULL, 'owner', 'ann');
        INSERT INTO ducklake_column_tag
            VALUES ({table}, {column.field_id}, {at}, NULL, 'comment', 'Key')
    """)
    assert lake.plan().descriptions == Descriptions("New", ((column.name, "Key"),))
    assert lake.plan(at=str(int(at) - 1)).descriptions == Descriptions("Old")


def test_compacted_file_omits_the_rows_of_later_snapshots(lake: Lake) -> None:
    first_insert = lake.results("compacted")[1]
    (file,) = lake.plan("compacted", first_insert.snapshot).files
    assert (file.record_count, len(first_insert.rows)) == (60, 20)
    lake.assert_reads(first_insert, first_insert.snapshot)


@pytest.mark.slow
def test_every_snapshot_in_duckdb_reads_as_the_extension_reads_it(tmp_path: Path) -> None:
    lake = Lake(tmp_path, "duckdb")
    for expected in lake.results():
        lake.assert_reads(expected, expected.snapshot)


@pytest.mark.slow
def test_catalog_in_postgresql_with_files_in_an_object_store(
    tmp_path: Path, object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    lake = Lake(tmp_path, "postgresql")
    with closing(PostgresServer()) as server:
        restore = ["psql", "-qU", "accel", "-v", "ON_ERROR_STOP=1", "-f", f"{lake.root}/lake.sql"]
        subprocess.run([*restore, server.uri], check=True, capture_output=True)
        server.execute("ALTER SCHEMA public RENAME TO lake")
        lake.options |= {"catalog": server.uri, "user": "accel", "metadata_schema": "lake"}
        with pytest.raises(ConfigError, match="data_path"):
            lake.plan()
        lake.options["data_path"] = str(lake.root / "data")
        for table in ("orders", "kinds", "evolved", "compacted", "sales.days"):
            lake.assert_reads(lake.results(table)[-1], None)

        snapshots = [one.snapshot for one in lake.results("compacted")]
        local = [lake.plan("compacted", snapshot) for snapshot in snapshots]
        for name, value in object_store.environment.items():
            monkeypatch.setenv(name, value)
        for file in (lake.root / "data").glob("main/compacted/*"):
            object_store.put_bytes(f"ducklake/main/compacted/{file.name}", file.read_bytes())
        lake.options["data_path"] = "s3://lake/ducklake"
        for snapshot, expected in zip(snapshots, local, strict=True):
            files = lake.plan("compacted", snapshot).files
            assert all(file.path.startswith("s3://lake/ducklake/main/") for file in files)
            assert [f.deletion_vector for f in files] == [f.deletion_vector for f in expected.files]


def test_changes_to_other_tables_are_not_new_snapshots(lake: Lake) -> None:
    expected = [one.snapshot for one in reversed(lake.results("orders"))]
    assert [one.snapshot for one in snapshots_of(lake.dataset())] == expected
    with closing(open_source(lake.dataset())) as source:
        assert source.current_version().endswith(f"/{expected[0]}")
        # The last change is still found after its snapshot has expired.
        for table in ("ducklake_snapshot", "ducklake_snapshot_changes"):
            lake.execute(f"DELETE FROM {table} WHERE snapshot_id = {expected[0]}")
        assert source.current_version().endswith(f"/{int(expected[0]) + 1}")
        for gone in (expected[0], "0", "999", "main"):
            with pytest.raises(SnapshotGone):
                source.plan(gone)


def test_inlined_insert_reloads_no_data_file(lake: Lake) -> None:
    dataset = lake.dataset(shard_target_bytes=1)
    before, after, again = (
        {task.shard_id for task in cut_shards(dataset, lake.plan(at=lake.results()[n].snapshot))}
        for n in (1, 2, 2)
    )
    assert (len(before), len(after - before)) == (2, 1)
    assert before < after == again


def test_statistics_and_partitions_are_planned(lake: Lake) -> None:
    planned = lake.plan("SALES.Days")
    days = {(f.stats[0].lower, f.stats[0].upper, f.stats[0].null_count) for f in planned.files}
    assert days == {("2024-01-01",) * 2 + (0,), ("2024-01-02",) * 2 + (0,), (None, None, 11)}
    assert planned.sort_by == ("day",)
    assert len({file.partition for file in planned.files}) == 3


def test_copies_of_inlined_rows_last_as_long_as_their_pin(lake: Lake) -> None:
    with closing(open_source(lake.dataset())) as source:
        planned = source.plan(None)
        (copy,) = Path(lake.options["extract_dir"]).rglob("*.parquet")
        labels = [f"{name}-{planned.snapshot_id.snapshot}" for name in "ab"]
        for label in labels:
            source.pin(planned, label)
        source.pin(replace(planned, files=()), labels[1])  # as after a flush
        source.unpin(labels[0])
        assert source.pinned_labels("") == (labels[1],)
        assert copy.exists()
        source.unpin(labels[1])
        assert not copy.exists()


def test_only_loading_inlined_rows_needs_an_extract_directory(lake: Lake) -> None:
    del lake.options["extract_dir"]
    described = describe_source(lake.dataset())
    assert described.rows - (described.deleted_rows or 0) == len(lake.results("orders")[-1].rows)
    assert all(step.is_ok for step in check_connectivity(lake.dataset()).steps)
    assert lake.plan("sales.days").files
    with pytest.raises(ConfigError, match="extract_dir"):
        lake.plan()


def test_unsupported_columns_are_omitted(lake: Lake) -> None:
    planned = lake.plan("odd")
    assert ([column.name for column in planned.columns], len(planned.notices)) == (["id"], 2)
    with pytest.raises(SchemaUnsupported, match="int128"):
        lake.plan("odd", columns=("huge",))


@pytest.mark.parametrize(
    ("change", "table", "error"),
    [
        ("metadata SET value = '1.1' WHERE key = 'version'", "orders", NotAcceleratable),
        ("metadata SET value = 'true' WHERE key = 'encrypted'", "orders", NotAcceleratable),
        ("data_file SET encryption_key = 'a2V5'", "orders", NotAcceleratable),
        ("delete_file SET format = 'puffin'", "orders", NotAcceleratable),
        ("delete_file SET path = 'missing.parquet'", "orders", SnapshotGone),
        ("data_file SET record_count = 2", "orders", ValidationFailed),
        ("data_file SET partial_max = 999", "orders", ValidationFailed),
        ("column_mapping SET type = 'map_by_position'", "imported", NotAcceleratable),
        ("data_file SET path = 'year=NULL/a.parquet'", "imported", NotAcceleratable),
        ("inlined_data_tables SET schema_version = 999", "evolved", NotAcceleratable),
        ("table SET end_snapshot = 999", "orders", ConfigError),
    ],
)
def test_what_cannot_be_read_exactly_is_refused(
    lake: Lake, change: str, table: str, error: type[AccelError]
) -> None:
    lake.execute(f"UPDATE ducklake_{change}")
    with pytest.raises(error, match=r"acme\.orders"):
        lake.plan(table)


def test_duckdb_catalog_is_polled_while_a_writer_locks_it(tmp_path: Path) -> None:
    lake = Lake(tmp_path, "duckdb")
    code = (
        "import duckdb, sys; c = duckdb.connect(sys.argv[1]); c.execute('CREATE TABLE t (a INT)'); "
        "print(flush=True); sys.stdin.read()"
    )
    command = [sys.executable, "-c", code, str(lake.catalog)]
    with closing(open_source(lake.dataset())) as source:
        before = source.current_version()
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
            assert writer.stdout is not None
            assert writer.stdout.readline()
            assert source.current_version() != before
            with pytest.raises(SourceUnavailable, match="locked"):
                source.plan(None)
        assert source.plan(None).files


def test_tables_are_discovered(lake: Lake) -> None:
    assert detect_connector(str(lake.catalog), {}).name == "ducklake"
    dataset = lake.dataset("")
    labels = [table.label for table in connector_of(dataset).discover(dataset, print)]
    assert (labels[0], labels[-1], len(labels)) == ("main.compacted", "sales.days", 7)


def test_other_files_are_not_catalogs(lake: Lake) -> None:
    lake.execute("DROP TABLE ducklake_metadata")
    with pytest.raises(ConfigError, match="not a DuckLake catalog"):
        lake.plan()
    shutil.copy(__file__, lake.catalog)
    with pytest.raises(ConfigError, match="neither"):
        lake.plan()


@pytest.mark.parametrize(
    "catalog",
    [
        "postgresql://me:hunter2@host/lake",
        "postgresql://host/lake?password=hunter2",
        "ducklake:postgres:dbname=lake password=hunter2",
        "mysql://me:hunter2@host/lake",
    ],
)
def test_password_in_the_location_is_neither_stored_nor_shown(lake: Lake, catalog: str) -> None:
    lake.options["catalog"] = catalog
    with pytest.raises(ConfigError) as raised:
        check_source(lake.dataset())
    assert "hunter2" not in str(raised.value)


def test_bitmap_has_sparse_dense_and_empty_containers() -> None:
    mask = np.zeros(4 * 65536 + 5001, np.bool_)
    mask[:4096] = mask[65536 : 65536 + 4097] = mask[3 * 65536 :] = True
    vector = DeletionVector(record_count=int(mask.sum()))
    file = DataFile(path="a", size_bytes=0, record_count=len(mask), deletion_vector=vector)
    assert deleted_bits(bitmap_of(mask), file) == np.packbits(mask).tobytes()


def test_a_file_that_is_added_again_gets_a_new_shard(lake: Lake) -> None:
    (before,) = cut_shards(lake.dataset("imported"), lake.plan("imported"))
    lake.execute("UPDATE ducklake_data_file SET data_file_id = data_file_id + 1000")
    (after,) = cut_shards(lake.dataset("imported"), lake.plan("imported"))
    assert after.shard_id != before.shard_id

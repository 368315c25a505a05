"""Files of table formats and uncommitted files are never served as plain Parquet."""

from __future__ import annotations

import json
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from object_store import ObjectStore
from test_source_parquet import dataset, plan
from whole_cluster import Lakehouse

from accel_dask.connectors.discover import discover
from accel_dask.errors import NotAcceleratable, SchemaUnsupported

pytestmark = pytest.mark.contract

ROWS = pa.table({"n": [1]})
UUID = "019b59f1-6a0c-7c3e-9d55-0a1b2c3d4e5f"
LAYOUTS = [
    ("Delta Lake", "k=1/Xy/part-0.parquet", "_delta_log/00000000000000000000.json"),
    ("Iceberg", "data/0110/1011/k=1/a.parquet", "metadata/00000-a.metadata.json"),
    ("Iceberg", "data/a.parquet", "metadata/v2.gz.metadata.json"),
    ("Iceberg", "data/a.parquet", f"metadata/{UUID}.metadata.json"),
    ("Iceberg", "data/a.parquet", f"metadata/snap-1-0-{UUID}.avro"),
    ("Hudi", "2026/12/26/a.parquet", ".hoodie/hoodie.properties"),
    ("Hudi", f"eu/{UUID}-0_0-21-22_20261226101500123.parquet", ""),
    ("Paimon", "k=1/bucket-0/a.parquet", "snapshot/snapshot-1"),
    ("Paimon", "bucket-0/a.parquet", "schema/schema-0"),
    ("Paimon", f"k=1/bucket-0/data-{UUID}-0.parquet", ""),
    ("DuckLake", f"k=1/ducklake-{UUID}.parquet", ""),
    ("DuckLake", f"k=1/ducklake-{UUID}-delete.parquet", ""),
    ("Hive ACID", "k=1/base_0000005_v0000009/a.parquet", ""),
    ("Hive ACID", "k=1/delta_0000001_0000001_0000/a.parquet", ""),
    ("Hive ACID", "k=1/a.parquet", "k=1/delete_delta_0000002_0000002_0000/bucket_00000"),
    ("Lance", "data/a.parquet", "_versions/1.manifest"),
]


def put(path: Path, content: pa.Table | str = ROWS) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    if isinstance(content, str):
        path.write_text(content)
    else:
        pq.write_table(content, path)


def assert_refused(name: str, lake: str, file: str) -> None:
    """Check the table, its parent, a subdirectory and patterns, and that a sibling is served."""
    inner = f"{lake}/t/{file}".rpartition("/")[0]
    for path in (lake, f"{lake}/t", inner, f"{inner}/*.parquet", f"{lake}/**/*.parquet"):
        with pytest.raises(NotAcceleratable, match=name):
            plan(dataset(path))
    assert len(plan(dataset(f"{lake}/t", ignore_table_format="true")).files) == 1
    assert len(plan(dataset(f"{lake}/t2")).files) == 1
    skipped: list[str] = []
    found = {one.label: one.source.connector for one in discover(dataset(lake), skipped.append)}
    supported = {"Delta Lake": {"t": "delta"}, "Iceberg": {"t": "iceberg"}}.get(name, {})
    assert found == {"t2": "parquet"} | supported
    assert [name in reason for reason in skipped] == ([] if supported else [True])


@pytest.mark.parametrize(("name", "file", "metadata"), LAYOUTS)
def test_table_files_are_refused(tmp_path: Path, name: str, file: str, metadata: str) -> None:
    put(tmp_path / "t" / file)
    put(tmp_path / "t2" / "a.parquet")
    if metadata:
        put(tmp_path / "t" / metadata, "{}")
    assert_refused(name, str(tmp_path), file)


def test_table_files_in_an_object_store_are_refused(
    object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable, value in object_store.environment.items():
        monkeypatch.setenv(variable, value)
    for number in (0, 7, 10):
        name, file, metadata = LAYOUTS[number]
        object_store.put(f"formats{number}/t/{file}", ROWS)
        object_store.put(f"formats{number}/t2/a.parquet", ROWS)
        if metadata:
            object_store.put_bytes(f"formats{number}/t/{metadata}", b"{}")
        assert_refused(name, f"s3://lake/formats{number}", file)
    object_store.put("markers/part-0-tid-7-a.parquet", ROWS)
    object_store.put_bytes("markers/_started_7", b"")
    with pytest.raises(NotAcceleratable, match="_started_7"):
        plan(dataset("s3://lake/markers"))
    object_store.put_bytes("markers/_committed_7", b'{"added": ["part-0-tid-7-a.parquet"]}')
    assert len(plan(dataset("s3://lake/markers")).files) == 1
    object_store.put("keys/n=2/a.parquet", ROWS, write_statistics=False)
    with pytest.raises(SchemaUnsupported, match="hive_conflict"):
        plan(dataset("s3://lake/keys"))


def test_a_link_into_a_table_is_refused(tmp_path: Path) -> None:
    put(tmp_path / "t/k=1/a.parquet")
    put(tmp_path / "t/_delta_log/0.json", "{}")
    (tmp_path / "link").symlink_to(tmp_path / "t/k=1")
    with pytest.raises(NotAcceleratable, match=f"--delta {tmp_path}/t"):
        plan(dataset(tmp_path / "link"))


def test_similar_names_are_plain_files(tmp_path: Path) -> None:
    for name in ("base_20261226", "delta_1_2", "bucket-0", "snapshot", "metadata", "data"):
        put(tmp_path / name / f"{UUID}.parquet")
    put(tmp_path / "schema/schema.json", "{}")
    put(tmp_path / "_temporary/0/a.parquet")
    assert len(plan(dataset(tmp_path)).files) == 6
    with pytest.raises(NotAcceleratable, match="_temporary"):
        plan(dataset(tmp_path / "_temporary/0"))


def test_directories_that_are_named_like_metadata_files_are_plain(
    tmp_path: Path, object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable, value in object_store.environment.items():
        monkeypatch.setenv(variable, value)
    put(tmp_path / "snapshot/snapshot-20261226/a.parquet")
    put(tmp_path / "metadata/orders.metadata.json", "{}")
    object_store.put("named-like-metadata/snapshot/snapshot-20261226/a.parquet", ROWS)
    object_store.put_bytes("named-like-metadata/snapshot/snapshot-20261225/", b"")
    for lake in (tmp_path, "s3://lake/named-like-metadata"):
        for path in ("", "/snapshot/snapshot-20261226", "/snapshot/*/*.parquet", "/**/*.parquet"):
            assert len(plan(dataset(f"{lake}{path}")).files) == 1


def test_delta_files_with_deletion_vectors_but_no_log_are_refused(tmp_path: Path) -> None:
    put(tmp_path / "k=1/a.parquet")
    put(tmp_path / f"deletion_vector_{UUID}.bin", "1")
    with pytest.raises(NotAcceleratable, match="Delta Lake"):
        plan(dataset(tmp_path))
    assert discover(dataset(tmp_path)) == ()


def test_iceberg_files_without_their_metadata_are_refused(
    tmp_path: Path, lakehouse: Lakehouse
) -> None:
    lakehouse.write("trips", 1, rows=3)
    written = next(tmp_path.rglob("*.parquet"))
    put(tmp_path / "python" / written.name, pq.read_table(written))
    renamed = pq.read_table(written).replace_schema_metadata({"iceberg.schema": "{}"})
    put(tmp_path / "java/a.parquet", renamed)
    for name in ("python", "java"):
        with pytest.raises(NotAcceleratable, match="Iceberg"):
            plan(dataset(tmp_path / name))
        assert discover(dataset(tmp_path / name)) == ()


def test_a_streaming_sink_is_served_only_if_all_files_are_committed(tmp_path: Path) -> None:
    def commit(batch: str, *names: str) -> None:
        entries = (json.dumps({"path": f"file:///old/k=1/{n}", "action": "add"}) for n in names)
        put(tmp_path / "_spark_metadata" / batch, "\n".join(("v1", *entries)))

    for name in "abc":
        put(tmp_path / f"k=1/{name}.parquet")
    commit("9.compact", "a.parquet", "b.parquet")
    for path in (tmp_path, tmp_path / "k=1", tmp_path / "*/*.parquet"):
        with pytest.raises(NotAcceleratable, match=r"c\.parquet .*_spark_metadata"):
            plan(dataset(path))
    commit("10", "c.parquet")
    assert len(plan(dataset(tmp_path)).files) == 3


@pytest.mark.parametrize(
    "markers",
    [
        {"_started_2": None},
        {"_committed_2": {"added": ["part-0-tid-2-retry.parquet"], "removed": []}},
        {"_committed_3": {"added": [], "removed": ["part-0-tid-2-b.parquet"]}},
    ],
)
def test_files_that_databricks_would_not_read_are_refused(
    tmp_path: Path, markers: dict[str, object]
) -> None:
    put(tmp_path / "k=1/part-0-tid-1-a.parquet")
    put(tmp_path / "k=1/_started_1", "")
    put(tmp_path / "k=1/_committed_1", '{"added": ["part-0-tid-1-a.parquet"], "removed": []}')
    assert len(plan(dataset(tmp_path)).files) == 1
    put(tmp_path / "k=1/part-0-tid-2-b.parquet")
    for name, content in markers.items():
        put(tmp_path / "k=1" / name, json.dumps(content) if content else "")
    for path in (tmp_path, tmp_path / "*/*.parquet"):
        with pytest.raises(NotAcceleratable, match="tid-2-b"):
            plan(dataset(path))

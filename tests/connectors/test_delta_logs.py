"""Valid Delta Lake logs that the `deltalake` library rejects or cannot represent."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from cold_reading import cold_engine, query_engine, table_of
from deltalake import DeltaTable, write_deltalake
from iceberg_lake import load_snapshot
from load_orders import load_order
from pyiceberg.types import DateType, TimestamptzType
from test_source_delta import dataset_of, plan, write_log

from accel_dask.connectors.describe import snapshots_of
from accel_dask.connectors.iceberg.values import value_text
from accel_dask.errors import ConfigError, NotAcceleratable, SchemaUnsupported, SourceUnavailable
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.main import load_shard

pytestmark = pytest.mark.contract

VECTOR = {"type": "udt", "class": "org.apache.spark.ml.linalg.VectorUDT", "sqlType": "binary"}


def commit(path: Path, version: int) -> Path:
    return path / "_delta_log" / f"{version:020}.json"


def features(*names: str) -> dict[str, Any]:
    versions = {"minReaderVersion": 3, "minWriterVersion": 7}
    return versions | {"readerFeatures": names, "writerFeatures": names}


def one_file(path: Path) -> dict[str, Any]:
    pq.write_table(pa.table({"id": [7], "c": [b"x"]}), path / "a.parquet")
    return {"path": "a.parquet", "size": (path / "a.parquet").stat().st_size}


def test_commit_info_is_free_form_and_optional(tmp_path: Path) -> None:
    write_log(tmp_path, {}, ("id", "long"), file=one_file(tmp_path))
    commit(tmp_path, 1).write_text('{"commitInfo": {"timestamp": 5, "readVersion": -1}}')
    assert plan(tmp_path).committed_ns == 5_000_000
    newest, first = snapshots_of(dataset_of(tmp_path))
    assert (newest.snapshot, newest.committed_at_ms, first.snapshot) == ("1", 5, "0")
    assert first.committed_at_ms == pytest.approx(
        commit(tmp_path, 0).stat().st_mtime * 1000, abs=1e3
    )
    in_nanoseconds = commit(tmp_path, 2)
    in_nanoseconds.write_text('{"commitInfo": {"timestamp": 1766700000000000000}}')
    assert plan(tmp_path).committed_ns == pytest.approx(in_nanoseconds.stat().st_mtime_ns, abs=1e9)


@pytest.mark.parametrize(
    ("kind", "protocol", "named"),
    [
        (VECTOR, {}, "VectorUDT"),
        ({"type": "array", "elementType": VECTOR, "containsNull": False}, {}, "VectorUDT"),
        ("geometry(OGC:CRS84)", features("geospatial"), "geometry"),
    ],
)
def test_a_column_of_an_unknown_type_is_left_out(
    tmp_path: Path, kind: Any, protocol: dict[str, Any], named: str
) -> None:
    write_log(tmp_path, protocol, ("id", "long"), ("c", kind), file=one_file(tmp_path))
    planned = plan(tmp_path)
    assert named in planned.notices[0]
    assert load_snapshot(dataset_of(tmp_path), planned, tmp_path).to_pylist() == [{"id": 7}]
    with pytest.raises(SchemaUnsupported, match=named):
        plan(tmp_path, columns=("c",))


def test_an_unknown_type_in_a_checkpoint_is_left_out(tmp_path: Path) -> None:
    write_log(tmp_path, {}, ("id", "long"), ("c", "binary"), file=one_file(tmp_path))
    DeltaTable(tmp_path).create_checkpoint()
    (checkpoint,) = tmp_path.glob("_delta_log/*.checkpoint.parquet")
    table = pq.read_table(checkpoint)
    actions = table.to_pylist()
    for metadata in filter(None, (action["metaData"] for action in actions)):
        metadata["schemaString"] = metadata["schemaString"].replace('"binary"', json.dumps(VECTOR))
    pq.write_table(pa.Table.from_pylist(actions, table.schema), checkpoint)
    commit(tmp_path, 0).unlink()
    planned = plan(tmp_path)
    assert ([column.name for column in planned.columns], len(planned.files)) == (["id"], 1)


def test_a_missing_checkpoint_is_replaced_by_the_commits_if_they_are_complete(
    tmp_path: Path,
) -> None:
    for number in range(3):
        write_deltalake(tmp_path, pa.table({"id": [number]}), mode="append")
    (tmp_path / "_delta_log/_last_checkpoint").write_text('{"version": 1, "size": 4}')
    assert [len(plan(tmp_path, version).files) for version in (None, 1, 0)] == [3, 2, 1]
    commit(tmp_path, 0).replace(commit(tmp_path, 1))
    with pytest.raises(SourceUnavailable, match="checkpoint"):
        plan(tmp_path)


@pytest.mark.parametrize(
    ("text", "day"), [("0000-01-01", -719528), ("-0001-12-31", -719529), ("10000-01-01", 2932897)]
)
def test_partition_values_outside_of_pythons_years(tmp_path: Path, text: str, day: int) -> None:
    values = {"partitionValues": {"p": text.replace("10000", "+10000")}}
    write_log(tmp_path, {}, ("id", "long"), ("p", "date"), file=one_file(tmp_path) | values)
    planned = plan(tmp_path)
    assert planned.files[0].constants == (("p", text),)
    (task,) = cut_shards(dataset_of(tmp_path), planned)
    load_shard(load_order(dataset_of(tmp_path), task, tmp_path))
    with cold_engine([task]) as engine:
        found = query_engine(engine, f"SELECT p - DATE '1970-01-01' FROM {table_of(task)}", task)
    assert found.column(0).to_pylist() == [day]
    assert value_text(DateType(), day) == text
    assert value_text(TimestamptzType(), day * 86_400_000_000 + 1) == f"{text} 00:00:00.000001+00"


@pytest.mark.parametrize("text", ["\U00020000", "a\U0002a6d6\U0001f600"])
def test_escaped_characters_in_partition_values_and_names(tmp_path: Path, text: str) -> None:
    write_deltalake(tmp_path, pa.table({"key": [text], text: [1]}), partition_by="key")
    actions = map(json.loads, commit(tmp_path, 0).read_text().splitlines())
    commit(tmp_path, 0).write_text("\n".join(map(json.dumps, actions)))
    snapshot = plan(tmp_path)
    assert [column.name for column in snapshot.columns] == ["key", text]
    assert [file.constants for file in snapshot.files] == [(("key", text),)]


def test_a_catalog_managed_table_is_refused_with_an_alternative(tmp_path: Path) -> None:
    write_log(tmp_path, features("catalogManaged"), ("id", "long"))
    with pytest.raises(NotAcceleratable, match="--catalog-uri"):
        plan(tmp_path)
    with pytest.raises(ConfigError, match="--catalog-uri"):
        snapshots_of(dataset_of("uc://main.shop.orders"))

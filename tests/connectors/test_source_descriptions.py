"""Sources provide their comments, which never change a shard or exceed a record's limit."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake
from iceberg_lake import Lake
from serving_world import ServingWorld
from source_loads import dataset, plan

from accel_dask.connectors.registry import open_source
from accel_dask.model.codec import encode
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.descriptions import MAX_DESCRIPTIONS_BYTES, Descriptions
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.spark_schema import SPARK_SCHEMA
from accel_dask.model.routing import build_routing
from accel_dask.scheduler_plugin.epochs import opening
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards

ROWS = pa.table({"id": [1, 2], "fee": [3, 4]})
EXPECTED = Descriptions("Fees", (("fee", "In €"),))


def described(key: str, text: str | bytes) -> pa.Table:
    return ROWS.cast(ROWS.schema.set(1, ROWS.field("fee").with_metadata({key: text})))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ServingWorld]:
    with ExitStack() as stack:
        yield ServingWorld(tmp_path, stack, samples=False)


def published(cluster: ServingWorld, declared: Dataset) -> Epoch:
    cluster.publish_from_source(declared)
    return cluster.served(declared)


def test_iceberg_comments_are_polled_and_reload_nothing(
    cluster: ServingWorld, tmp_path: Path
) -> None:
    lake = Lake(tmp_path)
    table = lake.catalog.create_table("ns.t", ROWS.schema)
    table.append(ROWS)
    declared, source = lake.dataset(), open_source(lake.dataset())
    first, version = published(cluster, declared), source.current_version()
    table.transaction().set_properties(comment="Fees").commit_transaction()
    assert source.current_version() != version
    source.close()
    second = published(cluster, declared)
    assert (second.number, second.descriptions) == (first.number, Descriptions("Fees"))
    table.update_schema().update_column("fee", doc="In €").commit()
    third = published(cluster, declared)
    assert (third.descriptions, third.shards[0].shard_id) == (EXPECTED, first.shards[0].shard_id)

    own = replace(declared, column_descriptions=(("FEE", "Net"), ("gone", "?"), ("id", "Key")))
    assert published(cluster, own) == third
    route = build_routing(cluster.view).datasets[own.dataset_id]
    assert route.descriptions == Descriptions("Fees", (("fee", "Net"), ("id", "Key")))


def test_delta_comments_change_no_shard(tmp_path: Path) -> None:
    write_deltalake(tmp_path, ROWS)
    declared = dataset(str(tmp_path), "delta")
    before = plan(declared)
    DeltaTable(tmp_path).alter.set_table_description("Fees")
    DeltaTable(tmp_path).alter.set_column_metadata("fee", {"comment": "In €"})
    assert plan(declared).descriptions == EXPECTED
    assert cut_shards(declared, plan(declared)) == cut_shards(declared, before)


@pytest.mark.parametrize("kind", ["TABLE", "VIEW"])
def test_duckdb_comments(tmp_path: Path, kind: str) -> None:
    with duckdb.connect(tmp_path / "shop.duckdb") as database:
        database.execute(f"""
            CREATE SCHEMA s; CREATE {kind} s.t AS SELECT 1 AS id, 2 AS fee;
            COMMENT ON {kind} s.t IS 'Fees'; COMMENT ON COLUMN s.t.fee IS 'In €';
            CREATE TABLE t (id INT); COMMENT ON COLUMN t.id IS 'Another table'
        """)
    source = open_source(dataset(str(tmp_path / "shop.duckdb"), "duckdb", table="s.t"))
    assert source.preview(None).descriptions == EXPECTED


def test_newest_parquet_file_with_a_description_counts(tmp_path: Path) -> None:
    spark = {"fields": [{"name": "id", "type": "long", "metadata": {"comment": "Key"}}]}
    files = [
        described("comment", "Old").replace_schema_metadata({"comment": "Old"}),
        described("Description", b"In \xe2\x82\xac\0\xff").replace_schema_metadata(
            {"description": "Fees"}
        ),
        ROWS.replace_schema_metadata({SPARK_SCHEMA: json.dumps(spark)}),
    ]
    for age, rows in enumerate(files):
        pq.write_table(rows, tmp_path / f"{9 - age}.parquet")
        os.utime(tmp_path / f"{9 - age}.parquet", (age, age))
    found = plan(dataset(str(tmp_path))).descriptions
    assert found == Descriptions("Fees", (("fee", "In €\ufffd"), ("id", "Key")))


@pytest.mark.parametrize("limit", [opening.MAX_EPOCH_BYTES, 25_000])
def test_large_descriptions_are_shortened_to_fit(
    cluster: ServingWorld, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    monkeypatch.setattr(opening, "MAX_EPOCH_BYTES", limit)
    fields = [pa.field(f"c{n}", pa.int8(), metadata={"doc": "é" * 3000}) for n in range(40)]
    pq.write_table(pa.table([[1]] * 40, pa.schema(fields)), tmp_path / "wide.parquet")
    declared = replace(dataset(str(tmp_path / "wide.parquet")), tenant="acme")
    epoch = published(cluster, declared)
    assert [text[-2:] for _, text in epoch.descriptions.columns] == ["é…"] * 40
    assert len(encode(epoch.descriptions)) <= MAX_DESCRIPTIONS_BYTES
    assert len(encode(epoch)) <= limit


def test_columns_are_omitted_before_the_table() -> None:
    many = Descriptions.of("Fees", ((f"c{n}", "Text") for n in range(100)))
    assert (many.within(100), many.within(0)) == (Descriptions("Fees"), Descriptions())

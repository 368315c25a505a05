"""Iceberg tables from other programs, compared snapshot by snapshot with the writer's own reads.

The tables were written by `tables/write_*.py`, and are uploaded to a real object store at the
addresses in their metadata. Polars writes its table during the test.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import groupby
from pathlib import Path

import polars as pl
import pytest
from archived_tables import ExpectedResult, expected_result, read_archive
from cold_reading import COLD_QUOTA, cold_engine, links_of, query_engine, table_of
from executor_builders import make_spec
from load_orders import load_order
from object_store import ObjectStore
from pyiceberg.catalog.sql import SqlCatalog

from accel_dask.connectors.registry import open_source
from accel_dask.executor.engine.engine import Engine
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.ids import TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.main import load_shard

pytestmark = pytest.mark.contract

EACH = 3
"""Only every nth snapshot is read. Set this to 1 to read all of them after writing new tables."""


@pytest.mark.parametrize("writer", ["clickhouse", "duckdb", "spark", "trino"])
@pytest.mark.slow
def test_snapshots_read_as_their_writer_reads_them(
    writer: str, object_store: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in object_store.environment.items():
        monkeypatch.setenv(name, value)
    objects, answers = read_archive(writer)
    with ThreadPoolExecutor(8) as writers:
        for key, content in objects.items():
            writers.submit(object_store.put_bytes, key.removeprefix("lake/"), content)
    for _, of_table in groupby(answers, key=lambda one: one.table):
        newest_first = reversed(tuple(of_table))
        # An error in one step is still visible after the following steps.
        some = [one for n, one in enumerate(newest_first) if one.ref or n % EACH == 0]
        assert_reads_alike(some, tmp_path)


@pytest.mark.filterwarnings("ignore:Iceberg scan planning")
def test_each_snapshot_that_polars_writes_reads_as_polars_reads_it(tmp_path: Path) -> None:
    def trips(first: int, end: int) -> pl.LazyFrame:
        number = pl.col("id")
        return pl.LazyFrame({"id": range(first, end)}).with_columns(
            city=pl.when(number % 4 > 0).then(pl.format("city {}", number % 4)),
            km=pl.when(number % 5 > 0).then(number / 8),
            fare=(number / 4).cast(pl.Decimal(9, 2)),
            seen=pl.from_epoch(number * 9999).dt.replace_time_zone("UTC"),
            stops=pl.int_ranges(number % 3),
            rider=pl.struct(age=number % 70, name=pl.format("rider {}", number)),
        )

    uri = f"sqlite:///{tmp_path}/catalog.db"
    with SqlCatalog("lake", uri=uri, warehouse=f"file://{tmp_path}") as catalog:
        catalog.create_namespace("shop")
        table = catalog.create_table("shop.trips", trips(0, 1).collect().to_arrow().schema)
        with table.update_spec() as spec:
            spec.add_identity("city")

        def read() -> ExpectedResult:
            rows = pl.scan_iceberg(table.refresh()).collect()
            return expected_result(table.metadata_location, "", rows.columns, rows.rows())

        trips(0, 60).sink_iceberg(table, mode="append")
        answers = [read()]
        pl.delete_iceberg(table, pl.col("id").is_between(10, 19))
        answers.append(read())
        updated = trips(50, 70).with_columns(km=-1.0)
        updated.sink_iceberg(table, mode="overwrite", overwrite_filter=pl.col("id") >= 50)
        answers.append(read())
        wider = trips(70, 80).with_columns(note=pl.lit("new"))
        wider.sink_iceberg(table, mode="append", schema_mode="merge")
        answers.append(read())
        pl.scan_iceberg(table).sink_iceberg(table, mode="overwrite")  # compacts it
        answers.append(read())
    assert [len(one.rows) for one in answers] == [60, 50, 60, 70, 70]
    assert_reads_alike(answers, tmp_path)


def assert_reads_alike(answers: Sequence[ExpectedResult], directory: Path) -> None:
    """Assert that both memory and cold reads return all `answers`, which are for one table."""
    planned = [shards_of(expected, directory) for expected in answers]
    tasks = tuple({task.shard_id: task for shards in planned for task in shards}.values())
    spec = make_spec(directory / "shards", *(task.shard_id for task in tasks), quota=COLD_QUOTA)
    with (
        closing(Engine(spec, lambda _: None)) as hot,
        cold_engine(tasks, links=links_of(tasks)) as cold,
    ):
        for engine in (hot, cold):
            for expected, shards in zip(answers, planned, strict=True):
                sql = " UNION ALL ".join(f"SELECT * FROM {table_of(task)}" for task in shards)
                found = query_engine(engine, sql, *shards)
                rows = zip(*(column.to_pylist() for column in found.columns), strict=True)
                read = expected_result(
                    expected.table, expected.snapshot, found.column_names, rows, expected.ref
                )
                assert read == expected


def shards_of(wanted: ExpectedResult, directory: Path) -> tuple[LoadTask, ...]:
    """Load the shards of a snapshot, and return their load tasks."""
    options = {"metadata_location": wanted.table} | ({"ref": wanted.ref} if wanted.ref else {})
    source = SourceSpec(connector="iceberg", options=tuple(sorted(options.items())))
    declared = Dataset(tenant=TenantId("shop"), name="kept", source=source)
    with closing(open_source(declared)) as opened:
        tasks = cut_shards(declared, opened.plan(wanted.snapshot or None))
    for task in tasks:
        if not (directory / "shards" / f"{task.shard_id}.duckdb").exists():
            load_shard(load_order(declared, task, directory))
    return tasks

"""Helpers that plan a dataset's source as the master does and load it as hosts do."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
from cold_reading import links_of
from load_orders import load_order

from accel_dask.connectors.registry import open_source
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.main import load_shard


def dataset(path: str, connector: str = "parquet", **options: str) -> Dataset:
    named = {"path": path} | options if path else options
    return Dataset(
        tenant=TenantId("shop"),
        name="visits",
        source=SourceSpec(connector=connector, options=tuple(sorted(named.items()))),
    )


def plan(declared: Dataset, snapshot: str | None = None) -> SourceSnapshot:
    source = open_source(declared)
    try:
        return source.plan(snapshot)
    finally:
        source.close()


def load(declared: Dataset, planned: SourceSnapshot, path: Path) -> pa.Table:
    """Load `planned` into real shard files, check for leftover spill files and return all rows."""
    path.mkdir(mode=0o700, exist_ok=True)
    tables = []
    for task in cut_shards(declared, planned):
        order = load_order(declared, task, path)
        try:
            assert not load_shard(order).contradictions
        finally:
            assert list((path / "spill").iterdir()) == []
        with duckdb.connect(path / "shards" / f"{task.shard_id}.duckdb", read_only=True) as shard:
            tables.append(shard.sql("SELECT * FROM data").to_arrow_table())
    return pa.concat_tables(tables)


def rows_of(table: pa.Table) -> Any:
    return table.sort_by("id").to_pylist()


def linked_tasks(
    declared: Dataset, planned: SourceSnapshot
) -> tuple[tuple[LoadTask, ...], tuple[tuple[str, str], ...]]:
    """Return the load tasks and the object links that a host would supply with them."""
    tasks = cut_shards(declared, planned)
    return tasks, links_of(tasks)

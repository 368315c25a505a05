"""Iceberg tables in a local directory, and helpers that load them into shard files."""

from __future__ import annotations

import math
import uuid
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
from cold_reading import assert_cold_reads_like_hot, links_of
from load_orders import load_order
from pyiceberg.catalog.sql import SqlCatalog

from accel_dask.connectors.registry import open_source
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.loader.main import load_shard


class Lake:
    """An Iceberg catalog in a local directory."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.uri = f"sqlite:///{path}/catalog.db"
        self.catalog = SqlCatalog("lake", uri=self.uri, warehouse=f"file://{path}")
        self.catalog.create_namespace("ns")

    def dataset(self, name: str = "ns.t", **changes: Any) -> Dataset:
        options = (("catalog_uri", self.uri), ("table", name))
        return Dataset(
            tenant=TenantId("acme"),
            name="trips",
            source=SourceSpec(connector="iceberg", options=options),
            **changes,
        )

    def plan(self, snapshot: str | None = None, **changes: Any) -> SourceSnapshot:
        source = open_source(self.dataset(**changes))
        try:
            return source.plan(snapshot)
        finally:
            source.close()

    def load(self, planned: SourceSnapshot, **changes: Any) -> pa.Table:
        """Load `planned` into real shard files and return all rows."""
        return load_snapshot(self.dataset(**changes), planned, self.path)


def load_snapshot(dataset: Dataset, planned: SourceSnapshot, directory: Path) -> pa.Table:
    """Load `planned` into shard files, check that cold reads agree, and return all rows."""
    tasks = cut_shards(dataset, planned)
    for task in tasks:
        order = load_order(dataset, task, directory)
        manifest = load_shard(order)
        assert task.rows in {None, manifest.rows}
        assert not manifest.contradictions
    assert_cold_reads_like_hot(tasks, directory / "shards", links_of(tasks))
    with duckdb.connect() as engine:
        engine.execute("SET TimeZone = 'UTC'")
        for number, task in enumerate(tasks):
            file = directory / "shards" / f"{task.shard_id}.duckdb"
            engine.execute(f"ATTACH '{file}' AS s{number} (READ_ONLY)")
        union = " UNION ALL ".join(f"FROM s{n}.main.data" for n in range(len(tasks)))
        return engine.sql(union).to_arrow_table()


def rows_of(table: pa.Table) -> list[tuple[Any, ...]]:
    """Return the rows as sorted Python values, with NaN as None because the loader stores NULL."""

    def plain(value: Any) -> Any:
        if isinstance(value, float) and math.isnan(value):
            return None
        if isinstance(value, bytes) and len(value) == 16:
            return str(uuid.UUID(bytes=value))
        if isinstance(value, uuid.UUID):
            return str(value)
        return value

    columns = [table.column(name).to_pylist() for name in table.column_names]
    return sorted((tuple(map(plain, row)) for row in zip(*columns, strict=True)), key=repr)

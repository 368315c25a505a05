"""Delta Lake, Iceberg and Parquet tables whose statistics are chosen by a test."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from iceberg_lake import Lake
from pyiceberg.io.pyarrow import _dataframe_to_data_files
from pyiceberg.manifest import DataFile
from pyiceberg.table import Table
from simulated_world import make_dataset

from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, SourceSpec


def table_dataset(connector: str, path: Path, hot_shards: int | None, **fields: Any) -> Dataset:
    """Return a dataset with one shard per file and `hot_shards` in memory, or all if None."""
    options: tuple[tuple[str, str], ...] = (("path", str(path)),)
    if connector == "iceberg":
        options = (("catalog_uri", f"sqlite:///{path}/catalog.db"), ("table", "ns.t"))
    cold = ColdPolicy.REFUSE if hot_shards is None else ColdPolicy.ALLOW
    usual = {"shard_target_bytes": 1, "cold": cold, "hot_shards": hot_shards}
    source = SourceSpec(connector=connector, options=options)
    return Dataset(tenant=make_dataset().tenant, name=path.name, source=source, **usual | fields)


def write_delta(
    path: Path, types: dict[str, Any], files: Sequence[tuple[pa.Table, dict[str, Any] | None]]
) -> None:
    """Write version 0 of a table of `types`, from files that are given with their `stats`."""
    (path / "_delta_log").mkdir(parents=True)
    features = {"readerFeatures": ["timestampNtz"], "writerFeatures": ["timestampNtz"]}
    fields = [{"name": n, "type": t, "nullable": True, "metadata": {}} for n, t in types.items()]
    metadata = {
        "id": path.name,
        "format": {"provider": "parquet", "options": {}},
        "schemaString": json.dumps({"type": "struct", "fields": fields}),
        "partitionColumns": [],
        "configuration": {},
    }
    actions: list[dict[str, Any]] = [
        {"protocol": {"minReaderVersion": 3, "minWriterVersion": 7} | features},
        {"metaData": metadata},
    ]
    for number, (rows, stats) in enumerate(files):
        file = path / f"{number}.parquet"
        pq.write_table(rows, file)
        add = {"path": file.name, "size": file.stat().st_size, "partitionValues": {}}
        logged = {"stats": json.dumps(stats)} if stats else {}
        actions.append({"add": add | {"modificationTime": 1, "dataChange": True} | logged})
    commit_delta(path, 0, *actions)


def commit_delta(path: Path, version: int, *actions: dict[str, Any]) -> None:
    (path / "_delta_log" / f"{version:020}.json").write_text("\n".join(map(json.dumps, actions)))


def write_iceberg(
    path: Path, files: Sequence[pa.Table], change: Callable[[DataFile], None] = lambda _: None
) -> Table:
    """Write a table with pyiceberg, and let `change` alter the manifest entry of each file."""
    path.mkdir()
    table = Lake(path).catalog.create_table("ns.t", files[0].schema)
    with table.transaction() as transaction, transaction.update_snapshot().fast_append() as append:
        for rows in files:
            for file in _dataframe_to_data_files(table.metadata, rows, table.io):
                change(file)
                append.append_data_file(file)
    return table

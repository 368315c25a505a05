"""Writes and publishes the files of CSV, JSON lines, SQLite and DuckDB sources."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from source_loads import dataset

from accel_dask.connectors.database.extract import extract
from accel_dask.connectors.registry import open_source
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import SourceSnapshot

FILES = "accel_dask.connectors.files"


@dataclass
class Site:
    """A directory for source files, and one for their extracts."""

    data: Path
    extracts: Path

    def write(self, name: str, content: str | bytes) -> None:
        (self.data / name).parent.mkdir(exist_ok=True)
        (self.data / name).write_bytes(content.encode() if isinstance(content, str) else content)

    def dataset(self, connector: str, name: str = "", **options: str) -> Dataset:
        return dataset(str(self.data / name), connector, extract_dir=str(self.extracts), **options)

    def publish(self, connector: str, name: str = "", **options: str) -> SourceSnapshot:
        """Plan and pin a snapshot, as the master does."""
        with closing(open_source(self.dataset(connector, name, **options))) as source:
            planned = source.plan(None)
            source.pin(planned, f"pin-{planned.snapshot_id.snapshot}")
        return planned


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    monkeypatch.setattr("accel_dask.connectors.database.source.run_extract", extract)
    monkeypatch.setattr(f"{FILES}.source._QUIET_SECONDS", 0)
    (tmp_path / "data").mkdir()
    return Site(tmp_path / "data", tmp_path / "extracts")


def types(planned: SourceSnapshot) -> dict[str, str]:
    return {column.name: column.type for column in planned.columns}


def rows(planned: SourceSnapshot) -> list[tuple[Any, ...]]:
    table = pa.concat_tables(pq.ParquetFile(file.path).read() for file in planned.files)
    return [tuple(row.values()) for row in table.to_pylist()]

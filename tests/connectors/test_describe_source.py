"""Describing a source before anything is loaded."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from accel_dask.connectors.describe import describe_source
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId


def dataset(path: Path) -> Dataset:
    spec = SourceSpec(connector="parquet", options=(("path", str(path)),))
    return Dataset(tenant=TenantId("acme"), name="trips", source=spec)


def test_a_source_is_described_without_loading_it(tmp_path: Path) -> None:
    for number in range(2):
        pq.write_table(pa.table({"n": [1, 2], "s": ["a", None]}), tmp_path / f"{number}.parquet")
    found = describe_source(dataset(tmp_path))
    assert [(column.name, column.type) for column in found.columns] == [
        ("n", "BIGINT"),
        ("s", "VARCHAR"),
    ]
    assert (found.rows, found.files, found.deleted_rows) == (4, 2, 0)
    assert found.size_bytes == sum(file.stat().st_size for file in tmp_path.iterdir())


def test_missing_source_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"acme\.trips: .*nowhere"):
        describe_source(dataset(tmp_path / "nowhere"))

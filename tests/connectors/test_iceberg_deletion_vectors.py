"""Iceberg v3 tables with deletion vectors, written by Sail and compared with its own reads."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest
from iceberg_lake import load_snapshot, rows_of

from accel_dask.connectors.registry import open_source
from accel_dask.demo.servers.sail import SailServer
from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId

pytestmark = pytest.mark.contract

MERGE_ON_READ = ", ".join(
    f"'write.{way}.mode'='merge-on-read'" for way in ("delete", "update", "merge")
)
ROWS = """
    SELECT id, date_add(DATE'2024-03-01', CAST(id % 3 AS INT)) AS day, concat('p', id % 7) AS page
    FROM range({}, {})
"""
HISTORY = (
    "INSERT INTO {0}" + ROWS.format(0, 100),
    "INSERT INTO {0}" + ROWS.format(100, 70_000),
    "DELETE FROM {0} WHERE id % 10 = 4",
    "DELETE FROM {0} WHERE id BETWEEN 200 AND 30000",
    "UPDATE {0} SET page = 'u' WHERE id % 100 = 6",
    (
        "MERGE INTO {0} AS t USING (SELECT id FROM range(69990, 70010)) AS s ON t.id = s.id "
        "WHEN MATCHED THEN DELETE "
        "WHEN NOT MATCHED THEN INSERT (id, day, page) VALUES (id, NULL, 'n')"
    ),
    "DELETE FROM {0} WHERE day = DATE'2024-03-02'",
)


@pytest.fixture(scope="module")
def sail() -> Iterator[SailServer]:
    server = SailServer()
    yield server
    server.close()


def query_sail(sail: SailServer, sql: str) -> pa.Table:
    with sail._engine.cursor(60.0) as cursor:
        cursor.execute(sql)
        return cursor.fetch_arrow_table()


def dataset_of(table: Path) -> Dataset:
    spec = SourceSpec(connector="iceberg", options=(("metadata_location", str(table)),))
    return Dataset(tenant=TenantId("acme"), name="trips", source=spec)


@pytest.mark.parametrize("keys", ["", "PARTITIONED BY (day)"])
@pytest.mark.slow
def test_every_snapshot_reads_as_sail_reads_it(sail: SailServer, tmp_path: Path, keys: str) -> None:
    """With partitions, one Puffin file contains the vectors of several data files."""
    name, path = f"trips{len(keys)}", tmp_path / "t"
    query_sail(
        sail,
        f"CREATE TABLE {name} (id BIGINT, day DATE, page STRING) USING iceberg {keys} "
        f"LOCATION 'file://{path}' TBLPROPERTIES ('format-version'='3', {MERGE_ON_READ})",
    )
    read: dict[str, pa.Table] = {}
    for change in HISTORY:
        query_sail(sail, change.format(name))
        source = open_source(dataset_of(path))
        read[source.plan(None).snapshot_id.snapshot] = query_sail(
            sail, f"SELECT id, day, page FROM {name}"
        )
    assert len(read) == len(HISTORY)
    for snapshot, expected in read.items():
        planned = source.plan(snapshot)
        assert rows_of(load_snapshot(dataset_of(path), planned, tmp_path)) == rows_of(expected)
    vectors = [file.deletion_vector for file in planned.files if file.deletion_vector]
    assert vectors
    assert len({vector.path for vector in vectors}) < len(vectors) or not keys
    Path(vectors[0].path.removeprefix("file://")).write_bytes(b"PFA1" + bytes(9000))
    with pytest.raises(ValidationFailed, match="damaged"):
        load_snapshot(dataset_of(path), planned, tmp_path / "again")

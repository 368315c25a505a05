"""The how-to guide for the query log, on a local cluster that is restarted."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from documented import Reader

from accel_dask.client import connect
from accel_dask.local import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId

PAGE = Path(__file__).parents[2] / "docs" / "how-to" / "see-who-read-what.md"
pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


def test_log_survives_a_restart_of_the_cluster(tmp_path: Path) -> None:
    pq.write_table(pa.table({"id": [1, 2]}), tmp_path / "orders.parquet")
    source = SourceSpec(connector="parquet").with_options(path=str(tmp_path / "orders.parquet"))
    options = LocalOptions(directory=tmp_path / "cluster")
    with LocalAccelCluster(options) as cluster:
        token = cluster.create_tenant("acme")
        cluster.create_dataset(Dataset(tenant=TenantId("acme"), name="orders", source=source))
        cluster.publish("acme", "orders")
        with connect(cluster.gateway_urls[0], user="acme", token=token) as session:
            session.sql("SELECT sum(id) FROM orders").compute()
    with LocalAccelCluster(options) as cluster:
        environ = os.environ | {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "COLUMNS": "200",
            "ACCEL_CONFIG": str(cluster.directory / "accel.toml"),
            "ACCEL_URL": cluster.gateway_urls[0],
            "ACCEL_USER": "acme",
            "ACCEL_TOKEN": token,
        }
        reader = Reader(tmp_path, environ, {})
        sql = "SELECT query_text FROM system.queries WHERE cpu_ms > 0 AND route = 'hot'"
        assert "sum(id)" in reader.type(f'accel-dask query "{sql}"')
        sql = "SELECT certificate, description FROM system.audit"
        assert re.search(r"CN=.*publish acme\.orders", reader.type(f'accel-dask query "{sql}"'))
        printed = "".join(output for _, output in reader.work_through(PAGE))
        listed = reader.type(
            "accel-dask audit list --since 2020-01-01"
        )  # The day may have changed.
    assert "create user acme of tenant acme" in listed
    assert "Verified" in printed

"""A real cluster reads a bucket, hot and cold, using only the standard environment variables."""

from __future__ import annotations

import json
from collections.abc import Iterator

import duckdb
import numpy as np
import pyarrow as pa
import pytest
from object_store import ObjectStore
from typer.testing import CliRunner
from whole_cluster import run_query

from accel_dask.cli.main import app
from accel_dask.errors import LoadError
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SQL = "SELECT year, count(*), sum(id), max(page) FROM visits GROUP BY year ORDER BY year"


@pytest.fixture(scope="module")
def cluster(object_store: ObjectStore) -> Iterator[LocalAccelCluster]:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in object_store.environment.items():
            patch.setenv(name, value)
        with LocalAccelCluster(LocalOptions(workers=1)) as running:
            yield running


def month(year: int, seed: int) -> pa.Table:
    random = np.random.default_rng(seed)
    return pa.table({"id": np.arange(20_000) * year, "page": random.integers(0, 99, 20_000)})


@pytest.mark.parametrize("hot_shards", [None, 1])
def test_bucket_is_served_and_failed_load_keeps_old_epoch(
    cluster: LocalAccelCluster, object_store: ObjectStore, hot_shards: int | None
) -> None:
    name = "hot" if hot_shards is None else "mixed"
    tables = {year: month(year, year) for year in (2023, 2024, 2025)}
    for year, table in tables.items():
        object_store.put(f"{name}/year={year}/it's [1] 100%.parquet", table)
    token = cluster.create_tenant(name, Quota(executor_memory_bytes=128 * MIB))
    cluster.create_dataset(
        Dataset(
            tenant=TenantId(name),
            name="visits",
            source=SourceSpec(connector="parquet", options=(("path", f"s3://lake/{name}"),)),
            shard_target_bytes=1,
            cold=ColdPolicy.REFUSE if hot_shards is None else ColdPolicy.ALLOW,
            hot_shards=hot_shards,
        )
    )
    cluster.publish(name, "visits")
    with duckdb.connect() as plain:
        for year, table in tables.items():
            plain.register(f"y{year}", table)
        rows = " UNION ALL ".join(f"SELECT *, {year} AS year FROM y{year}" for year in tables)
        expected = plain.execute(SQL.replace("visits", f"({rows})")).fetchall()
    assert run_query(cluster.gateway_urls[0], name, token, SQL, use_cache=False) == expected

    object_store.put_bytes(f"{name}/year=2026/broken.parquet", b"PAR1 and no footer")
    with pytest.raises(LoadError, match=r"year=2026/broken\.parquet"):
        cluster.publish(name, "visits")
    assert run_query(cluster.gateway_urls[0], name, token, SQL, use_cache=False) == expected


def test_source_test_also_runs_on_master_and_hosts(
    cluster: LocalAccelCluster, object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    object_store.put("tested/a.parquet", month(2023, 1))
    monkeypatch.setenv("ACCEL_CONFIG", str(cluster.directory / "accel.toml"))
    monkeypatch.setenv("AWS_ENDPOINT_URL", object_store.endpoint)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "another")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "another")
    command = ["source", "test", "--parquet", "s3://lake/tested"]
    result = CliRunner().invoke(app, [*command, "--json"])
    assert result.exit_code == 1, result.output
    outcomes = {
        place["place"]: [(step["what"], step["is_ok"]) for step in place["steps"]]
        for place in json.loads(result.output)["places"]
    }
    reached = [("store's server", True), ("credentials", True), ("files", True), ("footer", True)]
    assert outcomes == {
        "this machine": [("store's server", True), ("credentials", False)],
        "the cluster's master": reached,
        "host worker-0": [step for step in reached if step[0] != "files"],
    }
    assert "--no-check" in CliRunner().invoke(app, command).output

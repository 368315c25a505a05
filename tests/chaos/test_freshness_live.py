"""Data freshness on a real cluster, under a flood of notifications and when a load is late."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from freezing import frozen
from typer.testing import CliRunner
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, querying

from accel_dask.cli.main import app
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.notices import notify

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with LocalAccelCluster() as running:
        yield running


def test_snapshots_are_served_under_constant_notifications(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    written = [lakehouse.write("facts", 0)]
    token, dataset = cluster.create_tenant("storm"), lakehouse.dataset("storm", "facts")
    cluster.create_dataset(dataset)
    cluster.publish("storm", "facts")
    cluster.wait_routed()
    nonces: list[str] = []
    sql = CHECK.format(table="facts")
    with ThreadPoolExecutor() as pool, querying(cluster, "storm", token, sql, 1) as load:

        def storm() -> None:
            while not load.stop.is_set():
                nonces.append(notify(cluster.store, dataset.dataset_id, "storm").nonce)

        storms = [pool.submit(storm) for _ in range(2)]
        for version in (1, 2, 3):
            written.append(lakehouse.write("facts", version))
            wait_until(lambda: written[-1] in load.results or load.errors, 90)
        assert cluster.publish("storm", "facts").epoch.number == 4
    assert [one.exception() for one in storms] == [None, None]
    assert load.errors == []
    assert set(load.results) <= set(written)
    assert len(set(nonces)) < len(nonces) / 10, "most notifications must cause no write"


def test_status_reports_stale_data_and_its_cause(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    def run(command: str) -> str:
        config = {"ACCEL_CONFIG": str(cluster.directory / "accel.toml")}
        return " ".join(CliRunner().invoke(app, command, env=config).output.split())

    lakehouse.write("facts", 1)
    cluster.create_tenant("acme")
    cluster.create_dataset(lakehouse.dataset("acme", "facts"))
    epoch = cluster.publish("acme", "facts").epoch
    snapshot = lakehouse.catalog.load_table("ns.facts").snapshots()[-1]
    assert epoch.committed_ns == snapshot.timestamp_ms * 10**6
    assert "300 -> 1" in run("dataset set acme.facts max_staleness=1s")
    lakehouse.write("facts", 2)
    with frozen(cluster.pids()["worker-0"]):
        run("publish acme.facts --no-wait")
        wait_until(lambda: "with a max_staleness of 1 s: epoch 2 LOADING" in run("status"))
    wait_until(lambda: "all is well" in run("status"), 90)

"""Simulate a reboot: all processes restart on the previous state."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

import pytest
from adbc_driver_flightsql import dbapi
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, run_query

from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.member import Worker
from accel_dask.scheduler_plugin.status.summary import summarize

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

TABLES = ("one", "two", "lost")


@pytest.mark.timeout(400)
def test_after_reboot_datasets_are_served_or_report_why_not(
    tmp_path: Path, lakehouse: Lakehouse
) -> None:
    options = LocalOptions(directory=tmp_path / "cluster")
    expected = {table: lakehouse.write(table, 1) for table in TABLES}
    with LocalAccelCluster(options) as cluster:
        token = cluster.create_tenant("acme")
        for table in TABLES:
            cluster.create_dataset(lakehouse.dataset("acme", table))
            cluster.publish("acme", table)
        shards = _kill_all(cluster)
    for file in lakehouse.data_files("lost"):
        file.unlink()
    with LocalAccelCluster(options) as cluster:  # The shard files survived.
        assert cluster.wait_served(90)
        results = {table: _query(cluster, token, table) for table in TABLES}
        assert results == {table: [rows] for table, rows in expected.items()}, "no reload is needed"
        _kill_all(cluster)
    shutil.rmtree(shards)
    shutil.rmtree(tmp_path / "cluster" / "shard-store" / "acme" / "lost")
    with LocalAccelCluster(options) as cluster:
        for table in ("one", "two"):
            wait_until(lambda of=table: _query(cluster, token, of) == [expected[of]], 90)
        why = "loading them on worker-0 failed"
        wait_until(lambda: why in str(_query(cluster, token, "lost")))
        datasets = summarize(cluster.view, time.time_ns()).datasets
        states = {row.dataset: row.state for row in datasets}
        assert states == {"one": "served", "two": "served", "lost": "lost"}


def _kill_all(cluster: LocalAccelCluster) -> Path:
    """Kill every process and return the directory of the shard files."""
    (worker,) = cluster.view.records(Worker)
    for name in cluster.pids():
        cluster.stop_process(name, kill=True)
    return Path(worker.shard_dir)


def _query(cluster: LocalAccelCluster, token: str, table: str) -> object:
    """Return the query's rows or its error."""
    try:
        return run_query(cluster.gateway_urls[0], "acme", token, CHECK.format(table=table))
    except dbapi.Error as error:
        return error

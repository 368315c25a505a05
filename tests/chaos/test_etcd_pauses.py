"""A cluster whose etcd compacts every second is paused ten times while datasets are published."""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from store_support import wait_compacted
from whole_cluster import CHECK, Lakehouse, querying, run_query

from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.records import read_view
from accel_dask.model.commit import fencing_token
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.member import FencingToken

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(900)]

PAUSE_SECONDS = (1, 6, 2, 6, 3, 8, 6, 12, 2, 20)
"""The master's lease lasts 5 s, those of hosts and gateways 10 s."""
SURVIVED_SECONDS = 2
"""A lease that is renewed every third of its 5 s outlasts a pause of this length."""
TABLES = ("orders", "lines", "cold")


class Publisher:
    """Writes and publishes new versions of one table, and records the result of CHECK for each."""

    def __init__(self, cluster: LocalAccelCluster, directory: Path, table: str) -> None:
        self.table = table
        self.published = 0
        self.slowest_seconds = 0.0
        self.results: list[tuple[int, int, int, int]] = []
        self._cluster = cluster
        self._lakehouse = Lakehouse(directory / table)
        self._write()
        fields = {"cold": ColdPolicy.ALLOW, "hot_shards": 0} if table == "cold" else {}
        cluster.create_dataset(self._lakehouse.dataset("acme", table, **fields))
        cluster.publish("acme", table)

    def run(self, stop: threading.Event) -> None:
        while not stop.is_set():
            self._write()
            started = time.monotonic()
            self._cluster.publish("acme", self.table)
            self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - started)
            self.published += 1

    def _write(self) -> None:
        self.results.append(self._lakehouse.write(self.table, len(self.results) + 1))


def leader_of(cluster: LocalAccelCluster) -> FencingToken | None:
    return fencing_token(read_view(cluster.store))


def test_etcd_pauses_fail_no_publish_or_query(tmp_path: Path) -> None:
    with LocalAccelCluster() as cluster, ThreadPoolExecutor(len(TABLES)) as threads:
        token = cluster.create_tenant("acme")
        publishers = [Publisher(cluster, tmp_path, table) for table in TABLES]
        stop, terms = threading.Event(), []
        running = [threads.submit(publisher.run, stop) for publisher in publishers]

        def wait_for_publishes() -> None:
            before = [publisher.published for publisher in publishers]
            while any(p.published <= count for p, count in zip(publishers, before, strict=True)):
                for future in running:
                    if future.done():
                        future.result()
                time.sleep(0.1)

        with querying(cluster, "acme", token, CHECK.format(table=TABLES[0]), clients=1) as load:
            try:
                for seconds in PAUSE_SECONDS:
                    wait_compacted(cluster.store)
                    before = leader_of(cluster)
                    cluster.etcd.pause(0)
                    time.sleep(seconds)  # the fault itself
                    cluster.etcd.resume(0)
                    wait_for_publishes()
                    terms.append((seconds, leader_of(cluster) == before))
            finally:
                stop.set()
            for future in running:
                future.result()
        print(f"(pause in seconds, leader kept): {terms}")
        print(f"{sum(publisher.published for publisher in publishers)} publishes", end=", ")
        print(f"the slowest {max(publisher.slowest_seconds for publisher in publishers):.1f} s")
        print(f"{load.total} queries, errors: {load.errors}")
        assert all(is_kept for seconds, is_kept in terms if seconds <= SURVIVED_SECONDS)
        assert [e.reason for e in cluster.view.records(Epoch) if e.state is EpochState.FAILED] == []
        assert "Traceback" not in (cluster.directory / "logs" / "scheduler.log").read_text()
        assert load.errors == []
        assert set(load.results) <= set(publishers[0].results)
        cluster.wait_routed()
        for publisher in publishers:
            sql = CHECK.format(table=publisher.table)
            assert (
                run_query(cluster.gateway_urls[0], "acme", token, sql, use_cache=False)
                == publisher.results[-1:]
            )

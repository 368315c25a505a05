"""Refresh one dataset a thousand times under queries, while processes are killed and frozen.

The table is a sliding window of days. Each refresh adds a day, and occasionally old days are
dropped or one is rewritten. Shards are therefore constantly reused, trimmed and merged, and
resource use should stay flat. `ACCEL_CHAOS_REFRESHES` sets the number of refreshes.

Killing a process would hide its leaks, so the scheduler and the host agent are killed only before
the first measurement and after the last. In between, they are frozen instead.
"""

from __future__ import annotations

import os
import random
import statistics
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import pyarrow as pa
import pytest
from footprint import Footprint, footprint_of, shard_files
from freezing import freeze, thaw
from query_results import flight_runner
from rolling_table import RollingTable
from shipped_defaults import executes_repeats
from waiting import wait_until

from accel_dask.errors import AccelError
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.blobs import list_blobs
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor
from accel_dask.model.serving.merge import Merge
from accel_dask.scheduler_plugin.epochs.refresh import MAX_SMALL_SHARDS

REFRESHES = int(os.environ.get("ACCEL_CHAOS_REFRESHES", "1000"))
SEED = int(os.environ.get("ACCEL_CHAOS_SEED", "0")) or random.SystemRandom().randrange(10**6)
FIRST_MEASUREMENT = min(50, REFRESHES // 2)
DAYS = 40
TENANT = "soak"
SECOND_MEASUREMENT = max(FIRST_MEASUREMENT, min(600, REFRESHES))
"""By this point, the dashboard's histories are full."""
SPARE_MIB = 8.0
"""Allowed growth of each process after the first measurement: 5% of the master's size."""
SETTLED_SPARE_MIB = 2.5
"""Allowed growth after the second measurement."""

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(600 + 5 * REFRESHES)]


class Soak:
    def __init__(self, cluster: LocalAccelCluster, directory: Path) -> None:
        self.cluster = cluster
        self.rng = random.Random(SEED)
        self.token = cluster.create_tenant(TENANT)
        self.table = RollingTable(directory, DAYS)
        self.versions = {self.table.expected(): 0}
        """The refresh that produced each valid result."""
        self.refreshes = self.results = self.errors = self.faults = self.max_shards = 0
        cluster.create_dataset(self.table.dataset(TENANT))
        cluster.publish(TENANT, "facts")

    def refresh(self) -> None:
        self.refreshes += 1
        self.table.write(DAYS + self.refreshes)
        if self.refreshes % 7 == 0:
            self.table.write(self.rng.choice(self.table.days))
        if self.refreshes % 5 == 0:
            self.table.keep_last(DAYS)
        self.versions[self.table.expected()] = self.refreshes
        for _ in range(5):
            try:
                epoch = self.cluster.publish(TENANT, "facts", timeout_seconds=60).epoch
            except AccelError as error:
                print(f"refresh {self.refreshes}: {error}")
            else:
                self.max_shards = max(self.max_shards, len(epoch.shards))
                return
        raise AssertionError(f"refresh {self.refreshes} does not succeed")

    def refresh_until(self, count: int) -> None:
        with self.running(self.query, self.disturb):
            while self.refreshes < count:
                self.refresh()

    def kill_long_lived_processes(self) -> None:
        with self.running(self.query):
            for name in ("scheduler", "worker-0"):
                victim = psutil.Process(self.cluster.pids()[name])
                killer = threading.Timer(self.rng.uniform(0, 0.6), victim.kill)
                killer.start()
                self.refresh()
                killer.join()
                self.refresh()

    @contextmanager
    def running(self, *loops: Any) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            futures = [pool.submit(loop, stop) for loop in loops]
            try:
                yield
            finally:
                stop.set()
        for future in futures:
            future.result()

    def query(self, stop: threading.Event) -> None:
        newest = 0
        with flight_runner(self.cluster, TENANT, self.token) as run_query:
            while not stop.wait(0.03):
                try:
                    found = self.table.query(run_query)
                except pa.ArrowException as error:
                    if "[" not in str(error) or "INTERNAL" in str(error):
                        raise
                    self.errors += 1
                    continue
                assert found in self.versions, "a result matches no snapshot"
                assert self.versions[found] >= newest, "a result is older than the previous result"
                newest = self.versions[found]
                self.results += 1

    def disturb(self, stop: threading.Event) -> None:
        rng = random.Random(SEED + self.refreshes)
        while not stop.wait(rng.uniform(2, 8)):
            with suppress(psutil.Error, ProcessLookupError):
                pids = self.cluster.pids()
                below = psutil.Process(pids["worker-0"]).children(recursive=True)
                short_lived = [p for p in below if "accel_dask." in " ".join(p.cmdline())]
                if short_lived and rng.random() < 0.6:
                    rng.choice(short_lived).kill()
                else:
                    pid = rng.choice([*pids.values(), *(p.pid for p in below)])
                    freeze(pid)
                    stop.wait(rng.uniform(0.2, 3))
                    thaw(pid)
                self.faults += 1

    def measure(self) -> tuple[Footprint, float]:
        """Return the resource use after all merges, and a query's time relative to plain DuckDB.

        The ratio is independent of the machine's load, which slows both equally.
        """
        self.cluster.mirror.wait_for(_is_merged, 120, "one epoch of one shard")
        try:
            wait_until(lambda: shard_files(self.cluster) == 1)
        finally:
            for host in self.cluster.view.records(Worker):
                print(*(file.name for file in Path(host.shard_dir).iterdir()))
        epochs = 1 + self.cluster.settings.shard_store.keep_epochs
        wait_until(lambda: len(list_blobs(self.cluster.store)) == epochs)
        ratios = []
        with (
            flight_runner(self.cluster, TENANT, self.token) as run_query,
            self.table.in_duckdb() as plain,
        ):
            for _ in range(200):
                started = time.perf_counter()
                found = self.table.query(run_query)
                between = time.perf_counter()
                assert found == self.table.query(plain)
                ratios.append((between - started) / (time.perf_counter() - between))
        measured = footprint_of(self.cluster, self.refreshes), statistics.median(ratios)
        print(time.strftime("%X"), *measured)
        return measured


def _is_merged(view: ClusterView) -> bool:
    shards = [len(e.shards) for e in view.records(Epoch) if e.state is not EpochState.FAILED]
    return shards == [1] and not view.of(Merge) and len(view.of(Executor)) == 1


@executes_repeats
def test_thousand_refreshes_stay_correct_without_leaks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    print(f"ACCEL_CHAOS_SEED={SEED}")
    monkeypatch.setenv("ACCEL_MASTER_MERGE_AFTER_SECONDS", "1")
    monkeypatch.setenv("ACCEL_MASTER_KEEP_FAILED", "0")
    with LocalAccelCluster() as cluster:
        soak = Soak(cluster, tmp_path / "facts")
        soak.kill_long_lived_processes()
        with cluster.dask_client(set_as_default=False) as client:
            client.get_task_stream()  # Dask records tasks once its dashboard has been opened.
        soak.refresh_until(FIRST_MEASUREMENT)
        (early, early_latency), pids = soak.measure(), cluster.pids()
        soak.refresh_until(SECOND_MEASUREMENT)
        settled, _ = soak.measure()
        soak.refresh_until(REFRESHES)
        late, late_latency = soak.measure()
        assert cluster.pids() == pids
        soak.kill_long_lived_processes()
    print(
        f"{soak.refreshes} refreshes, {soak.faults} faults, {soak.results} results, "
        f"{soak.errors} typed errors, at most {soak.max_shards} shards"
    )
    assert late.more_than(early, SPARE_MIB) == {}
    assert late.more_than(settled, SETTLED_SPARE_MIB) == {}
    assert late_latency <= 1.3 * early_latency
    assert soak.max_shards < MAX_SMALL_SHARDS, "merges must have kept up"
    assert soak.results > REFRESHES

"""Measure recovery from the shard store, and what the store adds to a publish.

    python benchmarks/recovery.py [--rows 60000000] [--rounds 3] [--cache DIRECTORY]

Each round runs two new clusters in alternating order, one with a directory as its shard store and
one without a store. Both publish the `sales` table of the dashboard benchmarks. The first cluster
then loses its host and the host's memory while the source is unreadable. Its recovery lasts from
the start of the worker until a query returns the right result. The store's files are first evicted
from the page cache. The exit status is 1 if the median of a ratio misses its target.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

import duckdb
from adbc_driver_flightsql import dbapi
from dashboard_load.data import generate
from waiting import wait_until
from whole_cluster import run_query

from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor
from accel_dask.model.serving.replica import Replica
from accel_dask.model.tenant import MIB, Quota

MAX_RECOVERY_RATIO: Final = 0.15
MAX_PUBLISH_RATIO: Final = 1.1
TENANT: Final = TenantId("acme")
QUERY: Final = "SELECT count(*), sum(quantity)::BIGINT FROM {}"
TIMEOUT_SECONDS: Final = 1800


class Run:
    """A cluster that serves the table in `source`, which is a symbolic link."""

    def __init__(self, cluster: LocalAccelCluster, source: Path) -> None:
        self._cluster, self._source = cluster, source
        self._expected = duckdb.sql(QUERY.format(f"'{source}/*.parquet'")).fetchall()
        size = sum(file.stat().st_size for file in source.iterdir())
        quota = Quota(memory_bytes_per_host=1024 * MIB + 3 * size, deadline_ms=60_000)
        self._token = cluster.create_tenant(TENANT, quota)
        spec = SourceSpec(connector="parquet", options=(("path", str(source)),))
        cluster.create_dataset(Dataset(tenant=TENANT, name="sales", source=spec, sort_by=("ts",)))

    def publish(self) -> float:
        """Return the seconds from the publish request to the first result."""
        started = time.monotonic()
        self._cluster.publish(TENANT, "sales", timeout_seconds=TIMEOUT_SECONDS)
        self._wait_for_result()
        return time.monotonic() - started

    def recover(self) -> float:
        """Lose the host, and return the seconds from its restart to the first result."""
        cluster, store = self._cluster, Path(self._cluster.settings.shard_store.store_dir)
        replicas, (host,) = list(cluster.view.records(Replica)), cluster.view.records(Worker)
        wait_until(lambda: len(list(store.rglob("*.shard"))) == len(replicas), TIMEOUT_SECONDS)
        cluster.stop_process(host.worker)
        cluster.mirror.wait_for(lambda view: not view.workers, 60)
        shutil.rmtree(host.shard_dir)
        self._source.unlink()
        for copy in store.rglob("*.shard"):
            with copy.open("rb") as opened:
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        started, steps = time.monotonic(), []
        cluster.start_worker(0)
        for name, is_done in {
            "registered": lambda view: bool(view.workers),
            "first file": lambda view: bool(view.ready_shards(host.worker)),
            "all files": lambda view: len(view.ready_shards(host.worker)) == len(replicas),
            "executor": lambda view: any(one.pid for one in view.records(Executor)),
        }.items():
            cluster.mirror.wait_for(is_done, TIMEOUT_SECONDS)
            steps.append(f"{name} {time.monotonic() - started:.1f} s")
        self._wait_for_result()
        size = sum(replica.file_bytes for replica in replicas) / MIB
        print(f"  {len(replicas)} files, {size:.0f} MiB: {', '.join(steps)}")
        return time.monotonic() - started

    def _wait_for_result(self) -> None:
        def has_result() -> bool:
            url, sql = self._cluster.gateway_urls[0], QUERY.format("sales")
            with suppress(dbapi.Error):
                rows = run_query(url, TENANT, self._token, sql, use_cache=False)
                assert rows == self._expected, f"Expected {self._expected}, but got {rows}."
                return True
            return False

        wait_until(has_result, 120)


@contextmanager
def running(table: Path, *, has_store: bool) -> Iterator[Run]:
    with (
        tempfile.TemporaryDirectory() as directory,
        mock.patch.dict(os.environ, {} if has_store else {"ACCEL_SHARD_STORE_STORE_DIR": ""}),
        LocalAccelCluster() as cluster,
    ):
        (source := Path(directory, "sales")).symlink_to(table.absolute())
        yield Run(cluster, source)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rows", type=int, default=60_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cache", type=Path, help="directory that keeps the generated data")
    options = parser.parse_args()
    recoveries, publishes = [], []
    with tempfile.TemporaryDirectory() as scratch:
        table = generate(options.cache or Path(scratch), options.rows).directory / "sales"
        for number in range(options.rounds):
            seconds = {}
            for has_store in (True, False) if number % 2 else (False, True):
                with running(table, has_store=has_store) as run:
                    seconds[has_store] = run.publish()
                    if has_store:
                        recovery = run.recover()
            print(
                f"Round {number + 1}: publish {seconds[True]:.1f} s with a store and "
                f"{seconds[False]:.1f} s without, recovery {recovery:.1f} s"
            )
            recoveries.append(recovery / min(seconds.values()))
            publishes.append(seconds[True] / seconds[False])
    results = (
        ("recovery / first load", statistics.median(recoveries), MAX_RECOVERY_RATIO),
        ("publish / without a store", statistics.median(publishes), MAX_PUBLISH_RATIO),
    )
    for name, ratio, target in results:
        print(f"{name}: {ratio:.2f} (target: at most {target})")
    return int(any(ratio > target for _, ratio, target in results))


if __name__ == "__main__":
    sys.exit(main())

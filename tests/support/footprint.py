"""The resource usage of a cluster's processes, metastore and lakehouse, for leak tests."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psutil
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, adbc

from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.keys import AUDIT_EVENTS, BLOBS, blob_of, path_of
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor, ExecutorPlan

_TOLERANCE: Final = 4
"""The tolerance for file descriptors and threads, which vary with calls in progress."""
_SPARE_KEYS: Final = 1
"""The tolerance for each kind of metastore key.

Some keys, such as `polls` and a gateway's statistics, are first written by a timer, so they can
appear between two measurements. A leak adds keys with every publish.
"""
_MIB_PER_PUBLISH: Final = 0.2
_SPARE_MIB: Final = 20.0


@dataclass(frozen=True)
class Footprint:
    """The resource usage at a moment when the cluster is idle."""

    publishes: int
    files: dict[str, int]
    threads: dict[str, int]
    resident_mib: dict[str, float]
    processes: int
    shard_files: int
    keys: Counter[str]
    """The number of metastore keys of each kind."""
    tags: int

    def more_than(self, before: Footprint, spare_mib: float | None = None) -> dict[str, Any]:
        """Return the old and new value of each resource that has grown since `before`.

        A process may grow by `spare_mib`, which defaults to an allowance for warm-up.
        """
        if spare_mib is None:
            spare_mib = _SPARE_MIB + (self.publishes - before.publishes) * _MIB_PER_PUBLISH
        tolerances = {"files": _TOLERANCE, "threads": _TOLERANCE, "resident_mib": spare_mib}
        grown: dict[str, Any] = {}
        for resource, allowed in tolerances.items():
            then, now = getattr(before, resource), getattr(self, resource)
            for name in then.keys() & now.keys():
                if now[name] > then[name] + allowed:
                    grown[f"{resource} of {name}"] = (then[name], now[name])
        for kind, count in self.keys.items():
            if count > before.keys[kind] + _SPARE_KEYS:
                grown[f"keys of kind {kind}"] = (before.keys[kind], count)
        for resource in ("processes", "shard_files", "tags"):
            then, now = getattr(before, resource), getattr(self, resource)
            if now > then:
                grown[resource] = (then, now)
        return grown


def publish_many(
    cluster: LocalAccelCluster, lakehouse: Lakehouse, table: str, count: int
) -> tuple[Footprint, Footprint]:
    """Publish and query `count` snapshots, and return the footprints after ten and after all."""
    lakehouse.write(table, 0)
    token = cluster.create_tenant(table)
    cluster.create_dataset(lakehouse.dataset(table, table))
    dataset = DatasetId(TenantId(table), table)
    found = []
    with adbc(cluster.gateway_urls[0], table, token) as connection:
        for version in range(1, count + 1):
            expected = lakehouse.write(table, version)
            cluster.publish(table, table)
            cluster.wait_routed()
            with connection.cursor() as cursor:
                cursor.execute(CHECK.format(table=table))
                assert cursor.fetchall() == [expected]
            if version in (10, count):
                _settle(cluster, lakehouse, dataset)
                found.append(footprint_of(cluster, version, len(_tags(lakehouse, table))))
                print(found[-1])
    return found[0], found[1]


def footprint_of(cluster: LocalAccelCluster, publishes: int, tags: int = 0) -> Footprint:
    # Audit events stay in the metastore until a gateway's next periodic flush.
    wait_until(lambda: not cluster.store.read(AUDIT_EVENTS, keys_only=True).items)
    files, threads, resident = {}, {}, {}
    processes = 0
    for name, pid in cluster.pids().items():
        for process in _process_tree(psutil.Process(pid)):
            with suppress(psutil.NoSuchProcess, FileNotFoundError):
                processes += 1
                is_dask_worker = "--multiprocessing-fork" in process.cmdline()
                if process.pid == pid or is_dask_worker:
                    label = f"Dask's {name}" if is_dask_worker else name
                    files[label] = process.num_fds()
                    threads[label] = process.num_threads()
                    resident[label] = process.memory_info().rss / 2**20
    return Footprint(
        publishes=publishes,
        files=files,
        threads=threads,
        resident_mib=resident,
        processes=processes,
        shard_files=shard_files(cluster),
        keys=_keys_by_kind(cluster),
        tags=tags,
    )


def _keys_by_kind(cluster: LocalAccelCluster) -> Counter[str]:
    """Count the keys of each kind. All chunks of a blob count as one key."""
    stored = (item.key for item in cluster.store.read(keys_only=True).items)
    keys = {BLOBS + blob_of(key) if key.startswith(BLOBS) else key for key in stored}
    return Counter((path_of(key) or key.split("/"))[0] for key in keys)


def _process_tree(process: psutil.Process) -> list[psutil.Process]:
    return [process, *process.children(recursive=True)]


def _settle(cluster: LocalAccelCluster, lakehouse: Lakehouse, dataset: DatasetId) -> None:
    """Wait until one epoch, one executor generation and one tag are left."""

    def is_settled(view: Any) -> bool:
        epochs = [e for e in view.records(Epoch) if e.dataset_id == dataset]
        plans = [p for p in view.records(ExecutorPlan) if p.tenant == dataset.tenant]
        running = [e for e in view.records(Executor) if e.tenant == dataset.tenant]
        return len(epochs) == 1 and len(plans) == 1 and len(running) == 1

    cluster.mirror.wait_for(is_settled, 60, "one epoch and one generation")
    wanted = {s for shards in cluster.view.wanted_shards.values() for s in shards}
    wait_until(lambda: shard_files(cluster) == len(wanted))
    wait_until(lambda: len(_tags(lakehouse, dataset.name)) == 1)


def _tags(lakehouse: Lakehouse, table: str) -> set[str]:
    refs = lakehouse.catalog.load_table(f"ns.{table}").metadata.refs
    return set(refs) - {"main"}


def shard_files(cluster: LocalAccelCluster) -> int:
    workers = list(cluster.view.records(Worker))
    return sum(len(list(Path(w.shard_dir).glob("*.duckdb"))) for w in workers)

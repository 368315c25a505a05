"""Refresh one dataset many times, and check that the master's memory stays flat.

The master, its Dask scheduler and etcd are real. The host only writes the records of its replicas
and executors, which makes a refresh cheap. `chaos/test_many_refreshes.py` has real hosts.

`ACCEL_CHAOS_REFRESHES` sets the number of refreshes that are measured.
"""

from __future__ import annotations

import asyncio
import os
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from distributed import Client, Security, Worker
from test_controller import FakeHost

from accel_dask import admin
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.metastore.records import delete_record, put_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.load_plan import LoadOrder
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.executor import Executor, ExecutorPlan
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.worker_plugin import preload_worker

REFRESHES = int(os.environ.get("ACCEL_CHAOS_REFRESHES", "1000"))
WARM_UP = 120
"""The number of refreshes that fill the histories, after which the heap has its full size."""
SPARE_BLOCKS = 1000
"""The allowed growth in Python's allocated blocks. Canceled timers vary by a few hundred."""
SPARE_RESIDENT_BYTES = 3 * 1024 * 1024
"""Resident memory varies by about 2 MiB, regardless of the number of refreshes."""

pytestmark = [pytest.mark.chaos, pytest.mark.cluster, pytest.mark.timeout(600 + 2 * REFRESHES)]


class RecordingHost(FakeHost):
    def act(self, view: ClusterView) -> None:
        super().act(view)
        planned = {plan.path[1:] for plan in view.records(ExecutorPlan)}
        for executor in view.records(Executor):
            if executor.path[1:] not in planned:
                delete_record(self.store, executor.path)

    async def load(self, _worker: Worker, _handler: str, order: bytes) -> bytes:
        replica = Replica(
            worker=self.name,
            shard_id=decode(zlib.decompress(order), LoadOrder).task.shard_id,
            worker_incarnation=self.incarnation,
            state=ReplicaState.READY,
            rows=1,
            file_bytes=1,
        )
        await asyncio.to_thread(put_record, self.store, replica)
        return b""


class MasterOnly(LocalAccelCluster):
    def start_worker(self, index: int) -> None:
        pass

    def _start_gateways(self) -> None:
        pass

    def _wait(self, component: str, ready: Callable[[ClusterView], bool], log: str) -> None:
        if log == "scheduler":
            super()._wait(component, ready, log)


def measure(client: Client) -> dict[str, int]:
    """Return the master's memory, after emptying the histories that have a size or age limit."""

    def run(dask_scheduler: Any) -> dict[str, int]:
        import gc
        import sys
        from collections import deque

        import psutil

        from accel_dask.system.dask_defaults import forget_task_keys
        from accel_dask.system.heap import trim_heap

        plugin = dask_scheduler.plugins["accel-dask"]
        histories = (
            *(one for one in gc.get_objects() if type(one) is deque and one.maxlen),
            plugin._scaling.demand._loads,
            plugin._scaling.demand._targets,
            *(worker._memory_unmanaged_history for worker in dask_scheduler.workers.values()),
        )
        for history in histories:
            while len(history) > 1:
                history.popleft()
        del histories
        for span in dask_scheduler.extensions["spans"].spans.values():
            if span.metadata:  # The dispatcher limits this list to 100 entries.
                assert len(span.metadata["collections"]) <= 110
                span.metadata["collections"].clear()
        forget_task_keys()
        sys._clear_type_cache()
        gc.collect()
        trim_heap()
        return {"blocks": sys.getallocatedblocks(), "resident": psutil.Process().memory_info().rss}

    return client.run_on_scheduler(run)


def test_refreshes_leave_the_masters_memory_flat(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_MASTER_TICK_SECONDS", "0.2")
    source = SourceSpec(connector="parquet", options=(("path", str(tmp_path)),))
    dataset = Dataset(tenant=TenantId("acme"), name="facts", source=source)
    with MasterOnly() as cluster, cluster.dask_client(set_as_default=False) as client:
        host = RecordingHost(cluster.store, "worker-0")
        host.removes_files = True
        monkeypatch.setattr(preload_worker, "_call_host", host.load)

        async def start_worker() -> Worker:
            tls = cluster.settings.dask
            security = Security(
                require_encryption=True,
                tls_ca_file=tls.ca_file,
                tls_worker_cert=tls.cert_file,
                tls_worker_key=tls.key_file,
            )
            options = {"security": security, "dashboard_address": None, "nthreads": 1}
            return await Worker(cluster.scheduler_address, name=host.name, **options)

        def refresh(numbers: range) -> dict[str, int]:
            for number in numbers:
                pq.write_table(pa.table({"value": [number]}), tmp_path / "rows.parquet")
                requested = admin.publish(cluster.store, dataset.dataset_id)
                assert admin.wait_published(cluster.mirror, requested).is_new
            cluster.mirror.wait_for(lambda v: len(v.of(Epoch)) == len(v.of(Replica)) == 1, 60)
            return measure(client)

        worker = client.sync(start_worker)
        try:
            cluster.create_tenant(dataset.tenant)
            cluster.create_dataset(dataset)
            before = refresh(range(WARM_UP))
            after = refresh(range(WARM_UP, WARM_UP + REFRESHES))
            assert worker.state.executed_count >= WARM_UP + REFRESHES, "Dask delivered the loads"
        finally:
            client.sync(worker.close)
            host.close()
    print(f"before {REFRESHES} refreshes: {before}; after: {after}")
    assert after["blocks"] - before["blocks"] < SPARE_BLOCKS
    assert after["resident"] - before["resident"] < SPARE_RESIDENT_BYTES

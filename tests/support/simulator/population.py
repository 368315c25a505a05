"""Generates the records of an idle cluster directly, since a million loads would take an hour."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, replace

from accel_dask.model.cluster import ClusterView, Record, Versioned
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, SourceSpec, Spread
from accel_dask.model.datasets.epoch import Epoch, EpochState, ShardSummary
from accel_dask.model.datasets.snapshot import Column, ColumnStats, SnapshotId
from accel_dask.model.member import ClusterMeta, Worker
from accel_dask.model.serving.executor import (
    Attachment,
    Executor,
    ExecutorKind,
    ExecutorPlan,
    ExecutorState,
)
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.tenant import MIB, Quota, Tenant

SHARD_BYTES = MIB
SOURCE_VERSION = "0"


@dataclass(frozen=True)
class Shape:
    """The size of a cluster.

    Of every ten tenants, one has an epoch set, one has two replicas and retains epochs, and one has
    memory for only half of its shards. Of every hundred, one has a spread dataset. Every second
    tenant is pinned.
    """

    hosts: int = 1000
    tenants: int = 1000
    datasets: int = 10
    """The number of datasets per tenant."""
    shards: int = 100
    """The number of shards per dataset."""
    columns: int = 0
    """The number of columns with statistics in each shard."""
    poll_seconds: float = 0.0
    rack_hosts: int = 20
    host_mib: int = 16 * 1024

    def host(self, number: int) -> str:
        return f"host-{number % self.hosts:04d}"

    def quota(self, *, is_short: bool) -> Quota:
        room = self.datasets * (self.shards // 2 if is_short else 4 * self.shards) * SHARD_BYTES
        return Quota(
            memory_bytes_per_host=100 * MIB + room,
            executor_memory_bytes=100 * MIB,
            cold_memory_bytes=100 * MIB,
        )


def shard_id(dataset: Dataset, number: int) -> str:
    return hashlib.md5(f"{dataset.tenant}/{dataset.name}/{number}".encode()).hexdigest()


def worker_of(shape: Shape, name: str) -> Worker:
    return Worker(
        worker=name,
        host=name,
        memory_bytes=shape.host_mib * MIB,
        cores=64,
        shard_dir="/dev/shm/accel",
        in_memory=True,
        enforcement="",
        version="1",
    )


def replica_of(worker: str, shard: str, incarnation: int = 1) -> Replica:
    return Replica(
        worker=worker,
        shard_id=shard,
        worker_incarnation=incarnation,
        state=ReplicaState.READY,
        file_bytes=SHARD_BYTES,
    )


def executor_for(plan: ExecutorPlan, incarnation: int = 1) -> Executor:
    return Executor(
        worker=plan.worker,
        tenant=plan.tenant,
        generation=plan.generation,
        incarnation=f"{incarnation}-{plan.generation}",
        state=ExecutorState.READY,
        address=f"{plan.worker}:1",
        worker_incarnation=incarnation,
    )


def view_at_rest(shape: Shape) -> ClusterView:
    return ClusterView(2, {r.path: Versioned(r, 1, 1) for r in records_at_rest(shape)})


def records_at_rest(shape: Shape, incarnation: int = 1) -> Iterator[Record]:
    """Yield the records of an idle cluster whose hosts were created at revision `incarnation`."""
    yield ClusterMeta(cluster_id="c", format_version=1, incarnation=1, ticket_key="00" * 32)
    yield from (worker_of(shape, shape.host(number)) for number in range(shape.hosts))
    for number in range(shape.tenants):
        yield from _tenant(shape, number, incarnation)


def _tenant(shape: Shape, number: int, incarnation: int) -> Iterator[Record]:
    tenant = f"tenant_{number:04d}"
    is_short = number % 10 == 2
    quota = shape.quota(is_short=is_short)
    quota = quota if number % 2 else replace(quota, suspend_after_ms=0)
    yield Tenant(tenant=tenant, quota=quota)
    attached: dict[tuple[str, ExecutorKind], list[Attachment]] = {}
    pair = (shape.host(number), shape.host(number + shape.hosts // 2))
    for index in range(shape.datasets):
        dataset = _dataset(shape, tenant, number, index)
        epoch, hosts = _epoch(shape, dataset), []
        for at, shard in enumerate(epoch.shards):
            is_spread = dataset.spread is Spread.SPREAD
            workers = (shape.host(number + at),) if is_spread else pair[: dataset.replicas]
            attachment = Attachment(dataset.name, 1, shard.shard_id)
            if is_short:
                workers = workers if at >= shape.shards - shape.shards // 2 else ()
                for worker in pair:
                    attached.setdefault((worker, ExecutorKind.COLD), []).append(attachment)
            hosts.append((shard.shard_id, workers))
            for worker in workers:
                attached.setdefault((worker, ExecutorKind.HOT), []).append(attachment)
                yield replica_of(worker, shard.shard_id, incarnation)
        yield from (dataset, epoch)
        yield Placement(tenant=tenant, dataset=dataset.name, epoch=1, hosts=tuple(hosts))
        yield Serving(tenant=tenant, dataset=dataset.name, epoch=1, since_ns=0)
    for (worker, kind), attachments in attached.items():
        plan = ExecutorPlan(
            worker=worker,
            tenant=tenant,
            generation=1 if kind is ExecutorKind.HOT else 2,
            attachments=tuple(sorted(attachments)),
            quota=quota,
            kind=kind,
        )
        yield from (plan, executor_for(plan, incarnation))


def _dataset(shape: Shape, tenant: str, number: int, index: int) -> Dataset:
    dataset = Dataset(
        tenant=tenant,
        name=f"table_{index:04d}",
        source=SourceSpec(connector="parquet"),
        poll_seconds=shape.poll_seconds,
        replicas=2 if number % 10 == 1 else 1,
    )
    if index < 2 and number % 10 == 0:
        dataset = replace(dataset, epoch_set="daily")
    if index == 0 and number % 10 == 1:
        dataset = replace(dataset, retain_epochs=1, retain_seconds=20)
    if number % 10 == 2:
        dataset = replace(dataset, cold=ColdPolicy.ALLOW)
    if index == 0 and number % 100 == 3:
        dataset = replace(dataset, spread=Spread.SPREAD)
    return dataset


def _epoch(shape: Shape, dataset: Dataset) -> Epoch:
    columns = tuple(Column(name=f"column_{n}", type="BIGINT") for n in range(shape.columns))
    stats = tuple(
        ColumnStats(name=column.name, null_count=0, lower="1000", upper="9999")
        for column in columns
    )
    return Epoch(
        tenant=dataset.tenant,
        dataset=dataset.name,
        number=1,
        snapshot_id=SnapshotId(table_uuid="t", snapshot="0", schema_id="0"),
        sequence=0,
        source_version=SOURCE_VERSION,
        state=EpochState.READY,
        replicas=dataset.replicas,
        cold=dataset.cold,
        columns=columns,
        plan_digest=shard_id(dataset, -1),
        shards=tuple(
            ShardSummary(
                shard_id=shard_id(dataset, n), rows=10, source_bytes=SHARD_BYTES, stats=stats
            )
            for n in range(shape.shards)
        ),
    )

"""What the hosts have promised to tenants, and the transaction that keeps promises within hosts.

A host promises each tenant that it holds data of the executors' memory, the bytes of the shard
files placed there, and a share of its CPU. Whoever adds a promise (the master that places, the
operator who raises a quota) commits only if no other promise was added since its view, so two that
fit one by one but not together cannot both pass. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import Final

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Put, Requirement, UnchangedUnder, apply_commit
from accel_dask.model.counted import counted
from accel_dask.model.datasets.epoch import Epoch, ShardSummary
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import ExecutorKind, ExecutorPlan
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.model.views.indexes import MERGES_BY_HOST, PLACEMENTS_BY_HOST
from accel_dask.model.views.view import derived

_AWAY: Final = (
    "is away, so nobody knows what it offers; change it when the host is back, or when what it "
    "held is placed elsewhere"
)
_MEMORY: Final = ("memory_bytes_per_host", "executor_memory_bytes", "cold_memory_bytes")
_THREADS: Final = ("threads", "cold_threads", "load_threads")
_CPU: Final = ("cpu_guarantee_percent", "cpu_limit_percent")
_PROMISES: Final = (
    Tenant.KIND, Placement.KIND, ExecutorPlan.KIND, Replica.KIND, Worker.KIND,
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class HostPromises:
    """What one host has promised."""

    files: Mapping[ShardId, int]
    """Bytes of the shard files that are placed there, or still there because an executor drains."""
    executors: Mapping[tuple[TenantId, ExecutorKind], int]
    """Bytes of each tenant with a plan or a placement there: by its quota as it is now, or as it
    was when a generation that still runs was planned."""
    cpu: Mapping[TenantId, int]
    """Percent of one core."""
    memory_bytes: int
    """Files and executors together."""

    @property
    def cpu_percent(self) -> int:
        return sum(self.cpu.values())


def quotas_unchanged(view: ClusterView) -> Requirement:
    """The requirement that no quota was changed since `view`; of every commit that places."""
    return UnchangedUnder((Tenant.KIND,), view.revision)


def quota_commit(view: ClusterView, tenant: Tenant) -> Commit:
    """The commit that writes `tenant`, new or with another quota.

    Raises:
        QuotaExceeded: a host that the tenant is on cannot promise as much.
    """
    commit = Commit(
        requirements=tuple(UnchangedUnder((kind,), view.revision) for kind in _PROMISES),
        changes=(Put(tenant),),
        because=f"the quota of tenant {tenant.tenant} is changed",
    )
    before = promises(view, of_absent=True)
    after = promises(apply_commit(view, commit), of_absent=True)
    for worker, now in sorted(after.items()):
        host = view.workers.get(worker)
        _check(tenant.tenant, worker, before[worker], now, host.record if host else None)
    return commit


def check_possible(view: ClusterView, tenant: Tenant) -> None:
    """What is raised must be possible on some host, wherever the tenant's data will be. A default
    is always taken: small hosts give what they have.

    Raises:
        QuotaExceeded: no host has as much.
    """
    hosts = [worker.record for worker in view.workers.values()]
    if not hosts:
        return
    known = view.tenant(tenant.tenant)
    usual, was, now = (
        asdict(quota) for quota in (Quota(), known.quota if known else Quota(), tenant.quota)
    )
    memory, cores = max(h.memory_bytes for h in hosts), max(h.cores for h in hosts)
    for fields, most, told in (
        (_MEMORY, memory, f"offers {memory:,} bytes ({memory / MIB:,.1f} MiB)"),
        (_THREADS, cores, f"has {counted(cores, 'core')}"),
        (_CPU, 100 * cores, f"has {counted(cores, 'core')}, which are {100 * cores}"),
    ):
        for field in fields:
            if now[field] > max(most, was[field], usual[field]):
                raise QuotaExceeded(
                    f"tenant {tenant.tenant}: {field} cannot be {now[field]:,}: the largest host "
                    f"{told}; choose less, or add a host"
                )


def _check(
    tenant: TenantId, worker: WorkerId, was: HostPromises, now: HostPromises, host: Worker | None
) -> None:
    """
    Raises:
        QuotaExceeded: the host, which is away if it is None, cannot promise as much.
    """
    if now.memory_bytes > max(host.memory_bytes if host else 0, was.memory_bytes):
        way_out = _AWAY
        if host:
            way_out = (
                f"offers {host.memory_bytes / MIB:.1f} MiB; lower executor_memory_bytes or "
                "cold_memory_bytes, or add a host"
            )
        raise QuotaExceeded(
            f"tenant {tenant}: host {worker} would have promised {now.memory_bytes / MIB:.1f} MiB "
            f"to its tenants, {was.memory_bytes / MIB:.1f} MiB now, and {way_out}"
        )
    if now.cpu_percent > max(host.cores * 100 if host else 0, was.cpu_percent):
        way_out = f"the host {_AWAY}"
        if host:
            way_out = (
                f"its {counted(host.cores, 'core')} are {host.cores * 100}; lower it, or add a host"
            )
        raise QuotaExceeded(
            f"tenant {tenant}: the cpu_guarantee_percent of the tenants on host {worker} would "
            f"add up to {now.cpu_percent}, {was.cpu_percent} now, and {way_out}"
        )


def promises(view: ClusterView, *, of_absent: bool = False) -> dict[WorkerId, HostPromises]:
    """What every live host has promised; `of_absent`: also those that are away, but whose return
    something is kept for."""
    named = (*view.names(ExecutorPlan), *view.names(PLACEMENTS_BY_HOST)) if of_absent else ()
    return {worker: promises_of(view, worker) for worker in (*view.workers, *map(WorkerId, named))}


@derived(Worker)
def promises_of(view: ClusterView, worker: WorkerId, /) -> HostPromises:
    """What one host has promised, alive or not."""
    files = _files_on(view, worker)
    executors: dict[tuple[TenantId, ExecutorKind], int] = {}
    for plan in view.records(ExecutorPlan, worker):
        key = (plan.tenant, plan.kind)
        executors[key] = max(_size(plan.quota, plan.kind), executors.get(key, 0))
    for tenant in map(TenantId, view.names(PLACEMENTS_BY_HOST, worker)):
        if view.tenant(tenant) is not None:
            executors.setdefault((tenant, ExecutorKind.HOT), 0)
    cpu = {}
    for (tenant, kind), size in executors.items():
        declared = view.tenant(tenant)
        cpu[tenant] = (declared.quota if declared else Quota()).cpu_guarantee_percent
        if declared is not None:
            executors[tenant, kind] = max(size, _size(declared.quota, kind))
    return HostPromises(files, executors, cpu, sum(files.values()) + sum(executors.values()))


def _files_on(view: ClusterView, worker: WorkerId) -> dict[ShardId, int]:
    files = {r.shard_id: r.file_bytes for r in view.records(Replica, worker) if r.file_bytes > 0}
    for merge in view.indexed(MERGES_BY_HOST, worker):
        files.pop(merge.shard_id, None)  # it gives way
    for placement in view.indexed(PLACEMENTS_BY_HOST, worker):
        coming = set(placement.by_host[worker]).difference(files)
        epoch = view.epoch(placement.dataset_id, placement.epoch) if coming else None
        files.update(dict.fromkeys(coming, 0))
        for shard in epoch.shards if epoch else ():
            if shard.shard_id in coming:
                files[shard.shard_id] = expected_bytes(view, shard)
    return files


def expected_bytes(view: ClusterView, shard: ShardSummary) -> int:
    """Bytes of the shard's file where some host has built it, else of its source files."""
    measured = max((r.file_bytes for r in view.replicas_of(shard.shard_id)), default=0)
    return measured or shard.source_bytes


def shard_sizes(view: ClusterView, shards: Iterable[ShardSummary] = ()) -> dict[ShardId, int]:
    """Bytes of every shard that an epoch names, and of `shards`: measured where some host has
    built the shard file, else the size of its source files."""
    sizes: dict[ShardId, int] = {}
    for epoch in view.records(Epoch):
        sizes.update((shard.shard_id, shard.source_bytes) for shard in epoch.shards)
    sizes.update((shard.shard_id, shard.source_bytes) for shard in shards)
    measured: dict[ShardId, int] = {}
    for replica in view.records(Replica):
        if replica.file_bytes > 0:
            known = measured.get(replica.shard_id, 0)
            measured[replica.shard_id] = max(known, replica.file_bytes)
    return sizes | measured


def add_placement(held: dict[WorkerId, set[ShardId]], placement: Placement) -> None:
    """Add what each host holds of `placement`."""
    for worker, shards in placement.by_host.items():
        held.setdefault(worker, set()).update(shards)


def _size(quota: Quota, kind: ExecutorKind) -> int:
    return quota.cold_memory_bytes if kind is ExecutorKind.COLD else quota.executor_memory_bytes

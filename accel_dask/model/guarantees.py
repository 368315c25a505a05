"""Computes what each host has reserved for tenants, and prevents reservations beyond capacity.

If a tenant has data on a host, the host reserves executor memory, space for shard files and a share
of its CPU for that tenant. Reservations grow when the master places shards or an operator raises a
quota.

Two reservations may each fit on a host but exceed its capacity together. A commit that adds a
reservation therefore fails if another reservation was added concurrently.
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
from accel_dask.model.views.indexes import MERGES_BY_HOST, PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST
from accel_dask.model.views.view import derived

_OFFLINE: Final = (
    "is offline, so its capacity is unknown. Retry when the host is back or its shards have "
    "been moved."
)
_MEMORY: Final = ("memory_bytes_per_host", "executor_memory_bytes", "cold_memory_bytes")
_THREADS: Final = ("threads", "cold_threads", "load_threads")
_CPU: Final = ("cpu_guarantee_percent", "cpu_limit_percent")
_PROMISES: Final = (
    Tenant.KIND, Placement.KIND, ExecutorPlan.KIND, Replica.KIND, Worker.KIND,
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class HostPromises:
    """The resources that one host has reserved."""

    files: Mapping[ShardId, int]
    """The size of each shard file on the host.

    A file that is no longer placed on the host still counts until the last executor stops using it.
    """
    executors: Mapping[tuple[TenantId, ExecutorKind], int]
    """The memory reserved on the host for each tenant's executors.

    The amount normally comes from the tenant's current quota. If a running executor was started
    with a larger quota, the larger amount is reserved instead.
    """
    cpu: Mapping[TenantId, int]
    """Each tenant's CPU guarantee, in percent of one core."""
    memory_bytes: int
    """The total memory of files and executors."""

    @property
    def cpu_percent(self) -> int:
        return sum(self.cpu.values())


def quotas_unchanged(view: ClusterView) -> Requirement:
    """Return a precondition that no tenant's quota has changed since `view` was read.

    Commits that place shards on hosts use this precondition.
    """
    return UnchangedUnder((Tenant.KIND,), view.revision)


def promises_unchanged(view: ClusterView) -> tuple[Requirement, ...]:
    """Return preconditions that no host's reservations have grown since `view` was read."""
    return tuple(UnchangedUnder((kind,), view.revision) for kind in _PROMISES)


def quota_commit(view: ClusterView, tenant: Tenant) -> Commit:
    """Return the commit that creates `tenant` or changes its quota.

    Raises:
        QuotaExceeded: If one of the tenant's hosts has no room for the new quota.
    """
    commit = Commit(
        requirements=promises_unchanged(view),
        changes=(Put(tenant),),
        because=f"the quota of tenant {tenant.tenant} was changed",
    )
    before = promises(view, of_absent=True)
    after = promises(apply_commit(view, commit), of_absent=True)
    for worker, now in sorted(after.items()):
        host = view.workers.get(worker)
        _check(tenant.tenant, worker, before[worker], now, host.record if host else None)
    return commit


def check_possible(view: ClusterView, tenant: Tenant) -> None:
    """Check that each increased limit in the tenant's new quota fits on at least one host.

    Default values are always accepted, even if no host is large enough.

    Raises:
        QuotaExceeded: If an increased limit exceeds the capacity of every host.
    """
    hosts = [worker.record for worker in view.workers.values()]
    if not hosts:
        return
    known = view.tenant(tenant.tenant)
    default, was, now = (
        asdict(quota) for quota in (Quota(), known.quota if known else Quota(), tenant.quota)
    )
    memory, cores = max(h.memory_bytes for h in hosts), max(h.cores for h in hosts)
    for fields, limit, capacity in (
        (_MEMORY, memory, f"has {memory:,} bytes ({memory / MIB:,.1f} MiB)"),
        (_THREADS, cores, f"has {counted(cores, 'core')}"),
        (_CPU, 100 * cores, f"has {counted(cores, 'core')} ({100 * cores} percent)"),
    ):
        for field in fields:
            if now[field] > max(limit, was[field], default[field]):
                raise QuotaExceeded(
                    f"Tenant {tenant.tenant}: {field} cannot be {now[field]:,} because the "
                    f"largest host {capacity}. Choose a lower value or add a larger host."
                )


def _check(
    tenant: TenantId, worker: WorkerId, was: HostPromises, now: HostPromises, host: Worker | None
) -> None:
    """Raise `QuotaExceeded` if a host's reservations would grow to more than its capacity.

    Args:
        was: The host's reservations before the change.
        now: The host's reservations after the change.
        host: The host's record, or None if the host is offline.
    """
    if now.memory_bytes > max(host.memory_bytes if host else 0, was.memory_bytes):
        detail = _OFFLINE
        if host:
            detail = (
                f"has only {host.memory_bytes / MIB:.1f} MiB. Lower executor_memory_bytes or "
                "cold_memory_bytes, or add a host."
            )
        raise QuotaExceeded(
            f"Tenant {tenant}: The memory reserved on host {worker} would rise from "
            f"{was.memory_bytes / MIB:.1f} MiB to {now.memory_bytes / MIB:.1f} MiB, but the "
            f"host {detail}"
        )
    if now.cpu_percent > max(host.cores * 100 if host else 0, was.cpu_percent):
        detail = f"the host {_OFFLINE}"
        if host:
            detail = (
                f"the limit for {counted(host.cores, 'core')} is {host.cores * 100}. Lower "
                "cpu_guarantee_percent or add a host."
            )
        raise QuotaExceeded(
            f"Tenant {tenant}: The total cpu_guarantee_percent on host {worker} would rise from "
            f"{was.cpu_percent} to {now.cpu_percent}, but {detail}"
        )


def promises(view: ClusterView, *, of_absent: bool = False) -> dict[WorkerId, HostPromises]:
    """Return the memory and CPU that each live host has reserved for tenants.

    Args:
        of_absent: Also include offline hosts that still have placements or executor plans.
    """
    named = (*view.names(ExecutorPlan), *view.names(PLACEMENTS_BY_HOST)) if of_absent else ()
    return {worker: promises_of(view, worker) for worker in (*view.workers, *map(WorkerId, named))}


@derived(Worker)
def promises_of(view: ClusterView, worker: WorkerId, /) -> HostPromises:
    """Return the memory and CPU that one host has reserved, even if the host is offline."""
    files = _files_on(view, worker)
    executors: dict[tuple[TenantId, ExecutorKind], int] = {}
    for plan in view.records(ExecutorPlan, worker):
        key = (plan.tenant, plan.kind)
        executors[key] = max(_size(plan.quota, plan.kind), executors.get(key, 0))
    placed = (*view.names(PLACEMENTS_BY_HOST, worker), *view.names(ROLLUPS_BY_HOST, worker))
    for tenant in map(TenantId, placed):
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
        for shard_id in merge.shards_on(worker):
            files.pop(shard_id, None)  # a merge reserves no memory
    for shard_id in set[ShardId]().union(*view.indexed(ROLLUPS_BY_HOST, worker)):
        files.pop(shard_id, None)  # see `model.rollup_files`
    for placement in view.indexed(PLACEMENTS_BY_HOST, worker):
        pending = set(placement.by_host[worker]).difference(files)
        epoch = view.epoch(placement.dataset_id, placement.epoch) if pending else None
        files.update(dict.fromkeys(pending, 0))
        for shard in epoch.shards if epoch else ():
            if shard.shard_id in pending:
                files[shard.shard_id] = expected_bytes(view, shard)
    return files


def expected_bytes(view: ClusterView, shard: ShardSummary) -> int:
    """Return the size of the shard's file.

    If no replica has been built yet, the size of the shard's source files is used as an estimate.
    """
    measured = max((r.file_bytes for r in view.replicas_of(shard.shard_id)), default=0)
    return measured or shard.source_bytes


def shard_sizes(view: ClusterView, shards: Iterable[ShardSummary] = ()) -> dict[ShardId, int]:
    """Return the expected size of each shard in the cluster, and of each shard in `shards`.

    Sizes are determined in the same way as in `expected_bytes`.
    """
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


def add_placement(shards_by_host: dict[WorkerId, set[ShardId]], placement: Placement) -> None:
    """Add the shards of `placement` to each host's set in `shards_by_host`."""
    for worker, shards in placement.by_host.items():
        shards_by_host.setdefault(worker, set()).update(shards)


def _size(quota: Quota, kind: ExecutorKind) -> int:
    return quota.cold_memory_bytes if kind is ExecutorKind.COLD else quota.executor_memory_bytes

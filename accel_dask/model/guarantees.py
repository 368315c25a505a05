"""Computes what each host has reserved for tenants, and prevents reservations beyond capacity.

A host reserves executor memory, space for shard files and a share of its CPU for each pinned tenant
that has data on it. All other tenants share a pool, which is as large
as the needs of the largest of them. The host can therefore resume any tenant by suspending others.
If the host has a shard store, it can also release the shard files of suspended tenants, so these
files belong to the pool too. Reservations grow when the master places shards or an operator raises
a quota.

Two reservations may each fit on a host but exceed its capacity together. A commit that adds a
reservation therefore fails if another reservation was added concurrently.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Final, NamedTuple

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.commit import Commit, Put, Requirement, UnchangedUnder, unchanged
from accel_dask.model.counted import counted
from accel_dask.model.datasets.epoch import Epoch, ShardSummary
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import ExecutorKind, ExecutorPlan
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica
from accel_dask.model.serving.rollups import EpochRollups
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.model.views.indexes import (
    MERGES_BY_HOST,
    PLACEMENTS_BY_HOST,
    PLANS_BY_TENANT,
    ROLLUPS_BY_HOST,
)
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


class Needs(NamedTuple):
    """The resources that one tenant needs on one host while it runs."""

    is_pinned: bool
    cpu_percent: int
    """The tenant's CPU guarantee, in percent of one core."""
    executor_bytes: int = 0
    cold_bytes: int = 0
    """The memory of the tenant's cold executor, or 0 if the host runs none."""
    releasable_bytes: int = 0
    """The size of the tenant's files that the host can release while the tenant is suspended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostPromises:
    """The resources that one host has reserved."""

    files: Mapping[ShardId, int]
    """See `files_on`."""
    releasable: frozenset[ShardId]
    """The files that have been built, and that only unpinned tenants use.

    The set is empty if the host has no working shard store.
    """
    tenants: Mapping[TenantId, Needs]
    """The needs of each tenant on the host.

    They normally come from the tenant's current quota. If a planned executor has a larger quota,
    the larger amount counts instead.
    """
    file_bytes: int
    releasable_bytes: int
    executor_bytes: int = 0
    """The memory that the executors would need if all of them ran at once."""
    reserved_bytes: int = 0
    """The memory of the pinned tenants' executors."""
    reserved_cpu_percent: int = 0
    pool_bytes: int = 0
    """The largest memory of any unpinned tenant, including its releasable files."""
    pool_executor_bytes: int = 0
    """The same as `pool_bytes`, but without files."""
    pool_cpu_percent: int = 0

    @property
    def memory_bytes(self) -> int:
        """The memory that the host needs in order to be able to run any of its tenants."""
        return self.file_bytes - self.releasable_bytes + self.reserved_bytes + self.pool_bytes

    @property
    def resident_bytes(self) -> int:
        """The same as `memory_bytes`, but without releasing any file."""
        return self.file_bytes + self.reserved_bytes + self.pool_executor_bytes

    @property
    def cpu_percent(self) -> int:
        return self.reserved_cpu_percent + self.pool_cpu_percent

    def with_executor(self, tenant: TenantId, quota: Quota, kind: ExecutorKind) -> HostPromises:
        """Return the reservations after adding an executor, unless the host already has it."""
        was = self.tenants.get(tenant)
        if was and (was.cold_bytes if kind is ExecutorKind.COLD else was.executor_bytes):
            return self
        now = _with_executor(
            was or Needs(quota.is_pinned, quota.cpu_guarantee_percent), quota, kind
        )
        tenants = {**self.tenants, tenant: now}
        if was is None:
            return replace(self, tenants=tenants).including([now])
        return HostPromises(
            files=self.files,
            releasable=self.releasable,
            tenants=tenants,
            file_bytes=self.file_bytes,
            releasable_bytes=self.releasable_bytes,
        ).including(tenants.values())

    def including(self, tenants: Iterable[Needs]) -> HostPromises:
        """Return the reservations with the needs of `tenants` added to the totals."""
        total, reserved, cpu = self.executor_bytes, self.reserved_bytes, self.reserved_cpu_percent
        pool, executor, pool_cpu = self.pool_bytes, self.pool_executor_bytes, self.pool_cpu_percent
        for is_pinned, percent, hot, cold, releasable in tenants:
            total += hot + cold
            if is_pinned:
                reserved, cpu = reserved + hot + cold, cpu + percent
            else:
                pool, executor = max(pool, hot + cold + releasable), max(executor, hot + cold)
                pool_cpu = max(pool_cpu, percent)
        return replace(
            self,
            executor_bytes=total,
            reserved_bytes=reserved,
            reserved_cpu_percent=cpu,
            pool_bytes=pool,
            pool_executor_bytes=executor,
            pool_cpu_percent=pool_cpu,
        )


def _with_executor(needs: Needs, quota: Quota, kind: ExecutorKind) -> Needs:
    is_pinned, percent, hot, cold, releasable = needs
    if kind is ExecutorKind.COLD:
        return Needs(is_pinned, percent, hot, max(cold, quota.cold_memory_bytes), releasable)
    return Needs(is_pinned, percent, max(hot, quota.executor_memory_bytes), cold, releasable)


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
    hosts = set(_hosts_of(view, tenant.tenant))
    # The master reserves nothing for a tenant that does not exist, so creating one never conflicts
    # with the publishes of other tenants.
    is_new = not hosts and view.tenant(tenant.tenant) is None
    commit = Commit(
        requirements=(unchanged(view, tenant.path),) if is_new else promises_unchanged(view),
        changes=(Put(tenant),),
        because=f"the quota of tenant {tenant.tenant} was changed",
    )
    after = view.changed(
        view.revision, {tenant.path: Versioned(tenant, view.revision, view.revision)}
    )
    for worker in sorted(hosts):
        host = view.workers.get(worker)
        was, now = promises_of(view, worker), promises_of(after, worker)
        _check(tenant, worker, was, now, host.record if host else None)
    return commit


def _hosts_of(view: ClusterView, tenant: TenantId) -> Iterator[WorkerId]:
    yield from map(WorkerId, view.names(PLANS_BY_TENANT, tenant))
    for placement in view.records(Placement, tenant):
        yield from placement.by_host
    for rollups in view.records(EpochRollups, tenant):
        yield from rollups.by_host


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
    tenant: Tenant, worker: WorkerId, was: HostPromises, now: HostPromises, host: Worker | None
) -> None:
    """Raise `QuotaExceeded` if a host's reservations would grow to more than its capacity.

    Args:
        was: The host's reservations before the change.
        now: The host's reservations after the change.
        host: The host's record, or None if the host is offline.
    """
    unpin = ""
    if any(needs.is_pinned for needs in now.tenants.values()):
        unpin = "pin fewer tenants (suspend_after_ms=0 pins a tenant), "
    if now.memory_bytes > max(host.memory_bytes if host else 0, was.memory_bytes):
        detail = _OFFLINE
        if host:
            detail = (
                f"has only {host.memory_bytes / MIB:.1f} MiB. Lower executor_memory_bytes or "
                f"cold_memory_bytes, {unpin}or add a host."
            )
        raise QuotaExceeded(
            f"Tenant {tenant.tenant}: The memory reserved on host {worker} would rise from "
            f"{was.memory_bytes / MIB:.1f} MiB to {now.memory_bytes / MIB:.1f} MiB, but the "
            f"host {detail}"
        )
    if now.cpu_percent > max(host.cores * 100 if host else 0, was.cpu_percent):
        detail = f"the host {_OFFLINE}"
        if host:
            detail = (
                f"the limit for {counted(host.cores, 'core')} is {host.cores * 100}. Lower "
                f"cpu_guarantee_percent, {unpin}or add a host."
            )
        raise QuotaExceeded(
            f"Tenant {tenant.tenant}: The total cpu_guarantee_percent on host {worker} would "
            f"rise from {was.cpu_percent} to {now.cpu_percent}, but {detail}"
        )


def promises(view: ClusterView) -> dict[WorkerId, HostPromises]:
    """Return the memory and CPU that each live host has reserved for tenants."""
    return {worker: promises_of(view, worker) for worker in view.workers}


@derived(Worker)
def promises_of(view: ClusterView, worker: WorkerId, /) -> HostPromises:
    """Return the memory and CPU that one host has reserved, even if the host is offline."""
    files, tenants = files_on(view, worker), dict(_executor_needs(view, worker))
    host = view.workers.get(worker)
    releasable: frozenset[ShardId] = frozenset()
    if host is not None and host.record.has_shard_store and not host.record.shard_store_problem:
        used: dict[TenantId, set[ShardId]] = {}
        for placement in view.indexed(PLACEMENTS_BY_HOST, worker):
            used.setdefault(placement.tenant, set()).update(placement.by_host[worker])
        pooled, pinned = set[ShardId](), set[ShardId]()
        for tenant, shards in used.items():
            needs = tenants.get(tenant)
            (pinned if needs is None or needs.is_pinned else pooled).update(shards)
        built = (r.shard_id for r in view.records(Replica, worker) if r.file_bytes > 0)
        releasable = frozenset(pooled.intersection(built) - pinned)
        for tenant, shards in used.items():
            if size := sum(map(files.__getitem__, shards & releasable)):
                tenants[tenant] = Needs(*tenants[tenant][:-1], size)
    return HostPromises(
        files=files,
        releasable=releasable,
        tenants=tenants,
        file_bytes=sum(files.values()),
        releasable_bytes=sum(map(files.__getitem__, releasable)),
    ).including(tenants.values())


@derived(Worker)
def _executor_needs(view: ClusterView, worker: WorkerId, /) -> Mapping[TenantId, Needs]:
    """Return the needs of each tenant on a host, without its files."""
    quotas, tenants = _quotas(view), dict[TenantId, Needs]()
    placed = (*view.names(PLACEMENTS_BY_HOST, worker), *view.names(ROLLUPS_BY_HOST, worker))
    for tenant in quotas.keys() & placed:
        quota = quotas[tenant]
        tenants[tenant] = Needs(
            quota.is_pinned, quota.cpu_guarantee_percent, quota.executor_memory_bytes
        )
    for plan in view.records(ExecutorPlan, worker):
        quota = quotas.get(plan.tenant, plan.quota)
        needs = tenants.get(plan.tenant) or Needs(quota.is_pinned, quota.cpu_guarantee_percent)
        needs = _with_executor(needs, quota, plan.kind)
        tenants[plan.tenant] = _with_executor(needs, plan.quota, plan.kind)
    return tenants


@derived()
def _quotas(view: ClusterView) -> Mapping[TenantId, Quota]:
    """Return all quotas. A result that uses them has one dependency, and not one per tenant."""
    return {tenant.tenant: tenant.quota for tenant in view.records(Tenant)}


@derived(Worker)
def files_on(view: ClusterView, worker: WorkerId, /) -> Mapping[ShardId, int]:
    """Return the size of each shard file that is assigned to a host, including released files.

    A file that is no longer placed on the host still counts until the last executor stops using it.
    """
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

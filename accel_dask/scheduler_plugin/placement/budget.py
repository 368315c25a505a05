"""The master's accounting of each host's used and free memory.

The master uses these numbers to assign shards to hosts, to decide whether more shards fit in
memory, and to limit the size of each shard load.

The functions in this module have no side effects.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import HOLDING_STATES, Epoch, ShardSummary
from accel_dask.model.guarantees import (
    HostPromises,
    add_placement,
    expected_bytes,
    files_on,
    promises_of,
)
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.moves import draining_hosts, open_hosts
from accel_dask.model.rollup_files import free_disk_bytes, rollup_bytes_on
from accel_dask.model.serving.executor import Executor, ExecutorKind
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.rollups import EpochRollups
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.model.views.indexes import COLD_PLANS_BY_TENANT, RUNNING_EXECUTORS
from accel_dask.model.views.view import Index, derived

COLD_HOSTS: Final = 2
"""The number of hosts that run a cold executor for each tenant. Small clusters use fewer."""
COLD_EPOCHS: Final = Index(
    Epoch,
    lambda e: (
        {e.path[1:]: True} if e.cold is ColdPolicy.ALLOW and e.state in HOLDING_STATES else {}
    ),
)
"""Each tenant's epochs that allow cold reads, which are reads directly from the source."""


def mib(size_bytes: int) -> str:
    """Format a size in MiB."""
    return f"{size_bytes / MIB:.1f} MiB"


def memory_remedies(dataset: Dataset) -> str:
    """Return the advice that is appended to an error about insufficient memory for `dataset`."""
    less = "load fewer columns or rows"
    if dataset.cold is ColdPolicy.ALLOW or dataset.distribute_by:
        return f"or {less}."
    return (
        f"{less}, or allow the rest to be read from the source's files: accel-dask dataset set "
        f"{dataset.dataset_id} cold=allow"
    )


@dataclass(frozen=True, slots=True)
class _TenantUsage:
    """One tenant's memory use: the shards that are assigned to each host, and their sizes."""

    shards: Mapping[WorkerId, frozenset[ShardId]]
    bytes_on: Mapping[WorkerId, int]
    sizes: dict[ShardId, int]
    """The size of every shard, including cold shards."""


@derived(Tenant)
def _tenant_usage(view: ClusterView, tenant: TenantId, /) -> _TenantUsage:
    used: dict[WorkerId, set[ShardId]] = {}
    for placement in view.records(Placement, tenant):
        add_placement(used, placement)
    sizes = {s.shard_id: s.source_bytes for e in view.records(Epoch, tenant) for s in e.shards}
    bytes_on = {}
    for worker, shards in used.items():
        files = files_on(view, worker)
        here = {shard: files[shard] for shard in shards}
        sizes |= here
        bytes_on[worker] = sum(here.values())
    return _TenantUsage({w: frozenset(shards) for w, shards in used.items()}, bytes_on, sizes)


class Ledger:
    """Tracks how much memory is still available to one tenant on each live host.

    Both the hosts' capacity and the tenant's quota are taken into account. `add` records a
    tentative assignment of shards to a host.
    """

    def __init__(
        self,
        view: ClusterView,
        tenant: TenantId,
        shards: Iterable[ShardSummary] = (),
        *,
        wants_cold: bool = False,
        keeps_rollups: bool = False,
    ) -> None:
        """Start from the memory use in `view`.

        Args:
            shards: The shards that are about to be placed for a new epoch.
            wants_cold: Whether to reserve memory for the new epoch's cold executors.
            keeps_rollups: Whether rollup files count as used memory. If False, shards can displace
                rollups and the files of suspended tenants.
        """
        found = view.tenant(tenant)
        self.tenant = tenant
        self.quota = found.quota if found else Quota()
        self._view = view
        self.hosts: tuple[WorkerId, ...] = tuple(view.workers)
        self.open_hosts = open_hosts(view, tenant)
        """The hosts that can receive new replicas. See `model.moves.open_hosts`."""
        used = _tenant_usage(view, tenant)
        self.sizes: Mapping[ShardId, int] = used.sizes | {
            shard.shard_id: expected_bytes(view, shard) for shard in shards
        }
        """The size in bytes of each of the tenant's shards, both existing and new."""
        self.of_tenant = {worker: set(shards) for worker, shards in used.shards.items()}
        self._tenant_bytes = Counter(used.bytes_on)
        if keeps_rollups:
            for worker in {w for r in view.records(EpochRollups, tenant) for w in r.by_host}:
                self._tenant_bytes[worker] += rollup_bytes_on(view, worker)[tenant]
        self._total_bytes = self._tenant_bytes.total()
        self._keeps_rollups = False  # Cold executors take precedence over rollups.
        self._promises: dict[WorkerId, HostPromises] = {}
        self.cold_hosts: tuple[WorkerId, ...] = ()
        """The hosts that run, or will run, the tenant's cold executors."""
        is_cold = wants_cold or (found is not None and view.indexed(COLD_EPOCHS, tenant))
        for one in sorted(_short_of_cold_hosts(view) | ({tenant} if is_cold else set())):
            self._reserve_cold(view, one)
        self._keeps_rollups = keeps_rollups

    def _host(self, host: WorkerId) -> Worker:
        return self._view.workers[host].record

    def _promised(self, host: WorkerId) -> HostPromises:
        if host not in self._promises:
            self._promises[host] = promises_of(self._view, host)
        return self._promises[host]

    def _reserve_cold(self, view: ClusterView, tenant: TenantId) -> None:
        """Choose the hosts for a tenant's cold executors, and reserve memory on them.

        The first choice is a host where a cold executor is already planned. Next come hosts with
        enough free memory, in the order given by `ranked`. A draining host keeps its cold executor
        only if no other host can run one.
        """
        declared = view.tenant(tenant)
        quota = declared.quota if declared else Quota()
        plans, cold = view.indexed(COLD_PLANS_BY_TENANT, tenant), ExecutorKind.COLD
        planned = ranked(tenant, {plan.worker for plan in plans if plan.worker in view.workers})
        draining = draining_hosts(view)
        staying = [worker for worker in planned if worker not in draining]
        others = (
            worker
            for worker in ranked(tenant, self.hosts if len(staying) < COLD_HOSTS else ())
            if worker not in planned
            and worker not in draining
            and self._fits(worker, self._promised(worker).with_executor(tenant, quota, cold))
        )
        chosen = tuple(islice(chain(staying, others), COLD_HOSTS)) or tuple(planned[:COLD_HOSTS])
        for worker in chosen:
            self._promises[worker] = self._promised(worker).with_executor(tenant, quota, cold)
        if tenant == self.tenant:
            self.cold_hosts = chosen

    def _with_executor(self, host: WorkerId) -> HostPromises:
        return self._promised(host).with_executor(self.tenant, self.quota, ExecutorKind.HOT)

    def _fits(self, host: WorkerId, promised: HostPromises) -> bool:
        return self._available(host, promised) >= 0 and self._has_cpu(host, promised)

    def _has_cpu(self, host: WorkerId, promised: HostPromises) -> bool:
        return promised.cpu_percent <= self._host(host).cores * 100

    def _capacity(self, host: WorkerId) -> int:
        rollups = sum(rollup_bytes_on(self._view, host).values()) if self._keeps_rollups else 0
        return self._host(host).memory_bytes - rollups

    def _available(self, host: WorkerId, promised: HostPromises) -> int:
        used = promised.resident_bytes if self._keeps_rollups else promised.memory_bytes
        return self._capacity(host) - used

    def bytes_of(self, shards: Iterable[ShardId]) -> int:
        return sum(self.sizes.get(shard, 0) for shard in shards)

    def tenant_bytes(self, host: WorkerId) -> int:
        """Return the size of the tenant's shards on `host`."""
        return self._tenant_bytes[host]

    def host_free_bytes(self, host: WorkerId) -> int:
        """Return the memory on `host` that is not reserved for any tenant."""
        return self._available(host, self._promised(host))

    def spare_bytes(self, host: WorkerId) -> int:
        """Return the memory on `host` that neither files nor running executors need.

        The result can be negative. Use it only to compare hosts.
        """
        promised = self._promised(host)
        running = promised.executor_bytes - _suspended_bytes(self._view, host)
        return self._capacity(host) - promised.file_bytes - running

    def room(self, host: WorkerId) -> int:
        """Return how many more bytes of shards the tenant can place on `host`.

        The result is negative if the tenant already exceeds its quota there.
        """
        promised = self._with_executor(host)
        offered = self._available(host, promised) if self._has_cpu(host, promised) else 0
        offered = min(offered, self._disk_room(host))
        return min(self.quota.shard_bytes_per_host - self.tenant_bytes(host), max(0, offered))

    @property
    def room_in_all(self) -> int:
        """How many more bytes of shards the tenant can place on all hosts together.

        The value is negative if the tenant already exceeds its quota.
        """
        return self.quota.memory_bytes_on_all_hosts - self._total_bytes

    def shortage(self, host: WorkerId, shards: Iterable[ShardId]) -> str:
        """Return the reason that `shards` do not fit on `host`, or an empty string if they fit.

        Shards that are already on the host always count as fitting, even if they exceed the quota.
        Lowering a quota therefore never causes shards to move to another host.
        """
        return self.shortage_and_remedies(host, shards)[0]

    def shortage_and_remedies(
        self, host: WorkerId, shards: Iterable[ShardId]
    ) -> tuple[str, tuple[str, ...]]:
        """Return the result of `shortage`, and the changes that would make room."""
        added = set(shards) - self.of_tenant.get(host, set())
        if not added:
            return "", ()
        used, more = self.tenant_bytes(host), self.bytes_of(added)
        if used + more > self.quota.shard_bytes_per_host:
            return (
                f"on host {host}, tenant {self.tenant} would have {mib(used + more)} of shards "
                f"({mib(used)} now), above its limit of {mib(self.quota.shard_bytes_per_host)} "
                "(memory_bytes_per_host minus executor_memory_bytes)"
            ), ("raise the tenant's memory_bytes_per_host", "add a host")
        limit, used = self.quota.memory_bytes_on_all_hosts, self._total_bytes
        if used + more > limit:
            return (
                f"tenant {self.tenant} would have {mib(used + more)} of shards across all hosts "
                f"({mib(used)} now), above its limit of {mib(limit)} (memory_bytes_on_all_hosts)"
            ), ("raise the tenant's memory_bytes_on_all_hosts",)
        was, now, record = self._promised(host), self._with_shards(host, added), self._host(host)
        if on_disk := self._disk_shortage(record, added):
            return on_disk, ("free space in that directory", "add or drain a host")
        if self._fits(host, now):
            return "", ()
        remedies = ["add a host"]
        if any(needs.is_pinned for needs in now.tenants.values()):
            remedies.append("pin fewer tenants (suspend_after_ms=0 pins a tenant)")
        if (left := self._available(host, now)) >= 0:
            return (
                f"host {host} has guaranteed {was.cpu_percent} % of its "
                f"{counted(record.cores, 'core')}, and tenant {self.tenant} needs "
                f"{self.quota.cpu_guarantee_percent} % (cpu_guarantee_percent)"
            ), ("lower cpu_guarantee_percent", *remedies)
        remedies += ["raise [host] memory_bytes", "lower executor_memory_bytes"]
        others = (needs for tenant, needs in now.tenants.items() if tenant != self.tenant)
        can_release = not all(needs.is_pinned for needs in others)
        if can_release and record.shard_store_problem:
            remedies.append("repair the shard store, so that idle tenants can release their shards")
        elif can_release and not record.has_shard_store:
            remedies.append(
                "set [shard_store] store_dir (without a shard store, idle tenants keep their "
                "shards in memory)"
            )
        free = self.host_free_bytes(host)
        return (
            f"host {host} has {mib(max(0, free))} of its {mib(record.memory_bytes)} left, but "
            f"{mib(free - left)} are needed"
        ), tuple(remedies)

    def _disk_shortage(self, host: Worker, added: set[ShardId]) -> str:
        if host.shard_dir_bytes is None:
            return ""
        needed = self.bytes_of(added - self._view.ready_shards(host.worker))
        if needed <= (room := self._disk_room(host.worker)):
            return ""
        if host.is_full:
            return f"host {host.worker} is full, because {host.storage_problem}"
        return (
            f"host {host.worker} has {mib(room)} left in its shard directory {host.shard_dir}, "
            f"but {mib(needed)} are needed"
        )

    def _disk_room(self, host: WorkerId) -> int:
        """Return how many more bytes fit in the host's shard directory."""
        if (free := free_disk_bytes(self._view, host)) is None:
            return self._host(host).memory_bytes
        added = self._promised(host).file_bytes - promises_of(self._view, host).file_bytes
        return max(0, free - added)

    def _with_shards(self, host: WorkerId, added: set[ShardId]) -> HostPromises:
        """Return the reservations of `host` after it has received shards of the tenant."""
        promised = self._with_executor(host)
        # A releasable file of another tenant must stay in memory whenever this tenant runs.
        shared = self.bytes_of(added & promised.releasable)
        return replace(
            promised,
            file_bytes=promised.file_bytes
            + self.bytes_of(s for s in added if s not in promised.files),
            releasable_bytes=promised.releasable_bytes - shared,
        )

    def add(self, host: WorkerId, shards: Iterable[ShardId]) -> None:
        """Record that the tenant's `shards` are placed on `host`."""
        added = set(shards) - self.of_tenant.get(host, set())
        if not added:
            return
        self.of_tenant.setdefault(host, set()).update(added)
        self._tenant_bytes[host] += self.bytes_of(added)
        self._total_bytes += self.bytes_of(added)
        self._promises[host] = self._with_shards(host, added)


@derived(Worker)
def _suspended_bytes(view: ClusterView, worker: WorkerId, /) -> int:
    """Return the memory that a host's suspended tenants would need for their executors."""
    tenants = promises_of(view, worker).tenants
    running = set(view.names(RUNNING_EXECUTORS, worker))
    suspended = set(view.names(Executor, worker)).intersection(tenants) - running
    return sum(n.executor_bytes + n.cold_bytes for t, n in tenants.items() if t in suspended)


@derived()
def _short_of_cold_hosts(view: ClusterView) -> frozenset[TenantId]:
    """Return the tenants that allow cold reads but have too few cold executors planned."""
    live = set(view.workers) - draining_hosts(view)
    planned = {(p.tenant, p.worker) for p in view.indexed(COLD_PLANS_BY_TENANT) if p.worker in live}
    counts = Counter(tenant for tenant, _ in planned)
    tenants = map(TenantId, set(view.names(COLD_EPOCHS)).intersection(view.names(Tenant)))
    return frozenset(tenant for tenant in tenants if counts[tenant] < min(COLD_HOSTS, len(live)))


def ranked(tenant: TenantId, workers: Iterable[WorkerId]) -> list[WorkerId]:
    """Return `workers` in a stable pseudo-random order that is specific to the tenant."""
    return sorted(workers, key=lambda w: hashlib.sha256(f"{tenant}|{w}".encode()).digest())

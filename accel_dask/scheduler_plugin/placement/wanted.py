"""Determines which shards must be loaded.

A live host must load a shard if the shard is assigned to the host and has no READY replica there.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import chain

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.moves import active_move
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.views.incremental import Incremental
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.round import is_declared, missing_pairs

_LOADED_STATES = frozenset({EpochState.LOADING, EpochState.VALIDATING, EpochState.READY})


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedLoad:
    """One shard to build on one host."""

    worker: WorkerId
    shard_id: ShardId
    dataset_id: DatasetId
    epoch: EpochNumber
    index: int
    """The shard's zero-based position in the epoch."""
    plan_digest: str
    max_file_bytes: int
    """The maximum size of the shard file, given the tenant's remaining memory budget."""
    is_loading: bool = False
    """Whether the host reports that it is loading the shard."""

    @property
    def name(self) -> str:
        """The load's display name, which is also part of its Dask task key."""
        return f"{self.dataset_id}@{self.epoch}#{self.index}/{self.worker}"


def wanted_loads(view: ClusterView) -> tuple[WantedLoad, ...]:
    """Return all shard loads that should be running, one per host and shard.

    The list alternates between tenants, so that a tenant with many loads does not delay the others.

    If several tenants need the same shard, they share one load. That load gets the largest of their
    size limits, so that one small budget cannot make it fail for everyone.
    """
    return WantedLoads().of(view)


class WantedLoads:
    """Computes the same result as `wanted_loads`, but reevaluates only changed datasets."""

    def __init__(self) -> None:
        self._datasets = Incremental[list[WantedLoad]]((Epoch,), depth=2)
        self._loads: tuple[WantedLoad, ...] = ()

    def of(self, view: ClusterView) -> tuple[WantedLoad, ...]:
        if self._datasets.update(view, _dataset_loads):
            self._loads = _deduplicate(chain.from_iterable(self._datasets.in_order()))
        return self._loads


def _dataset_loads(view: ClusterView, tenant: TenantId, name: str) -> list[WantedLoad] | None:
    dataset = DatasetId(tenant, name)
    loads: list[WantedLoad] = []
    for epoch in view.epochs_of(dataset) if is_declared(view, dataset) else ():
        placement = view.placement(dataset, epoch.number)
        is_moving = epoch.state is EpochState.RETAINED and active_move(view, tenant) is not None
        if (epoch.state in _LOADED_STATES or is_moving) and placement is not None:
            loads += _loads_of(view, epoch, placement)
    return loads or None


def _deduplicate(loads: Iterable[WantedLoad]) -> tuple[WantedLoad, ...]:
    by_tenant: dict[TenantId, list[WantedLoad]] = {}
    wanted: dict[tuple[WorkerId, ShardId], tuple[TenantId, int]] = {}
    for load in loads:
        slot, tenant = (load.worker, load.shard_id), load.dataset_id.tenant
        first = wanted.get(slot)
        if first is None:
            queue = by_tenant.setdefault(tenant, [])
            wanted[slot] = (tenant, len(queue))
            queue.append(load)
            continue
        owner, index = first
        known = by_tenant[owner][index]
        if owner != tenant and load.max_file_bytes > known.max_file_bytes:
            by_tenant[owner][index] = replace(known, max_file_bytes=load.max_file_bytes)
    return tuple(_interleave(list(by_tenant.values())))


def _loads_of(view: ClusterView, epoch: Epoch, placement: Placement) -> Iterator[WantedLoad]:
    missing = missing_pairs(view, placement)
    if not missing:
        return
    ledger = Ledger(view, epoch.tenant, keeps_rollups=epoch.cold is ColdPolicy.ALLOW)
    index = {shard.shard_id: number for number, shard in enumerate(epoch.shards)}
    loading: dict[WorkerId, int] = {}
    for worker, _ in missing:
        loading[worker] = loading.get(worker, 0) + 1
    # One loader builds a host's buckets of a group of files, so start with different groups.
    for worker, shard_id in sorted(missing, key=lambda p: epoch.shards[index[p[1]]].bucket or 0):
        replica = view.find(Replica, replica_path(worker, shard_id))
        # Loads run concurrently. Each can grow by its share of the remaining memory, so that
        # together they stay within the budget.
        left = ledger.quota.shard_bytes_per_host - ledger.tenant_bytes(worker)
        left = min(left, ledger.host_free_bytes(worker))
        yield WantedLoad(
            worker=worker,
            shard_id=shard_id,
            dataset_id=epoch.dataset_id,
            epoch=epoch.number,
            index=index[shard_id],
            plan_digest=epoch.plan_digest,
            max_file_bytes=ledger.sizes[shard_id] + max(0, left) // loading[worker],
            is_loading=replica is not None and replica.state is ReplicaState.LOADING,
        )


def _interleave(queues: list[list[WantedLoad]]) -> Iterator[WantedLoad]:
    longest = max((len(queue) for queue in queues), default=0)
    for position in range(longest):
        for queue in queues:
            if position < len(queue):
                yield queue[position]

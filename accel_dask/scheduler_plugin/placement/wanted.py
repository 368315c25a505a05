"""Determines which shards must be loaded.

A live host must load a shard if the shard is assigned to the host and has no READY replica there.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.distribution import bucket_shard_id
from accel_dask.model.datasets.epoch import Epoch, EpochState, ShardSummary
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.moves import active_move
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.views.incremental import Incremental
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.round import is_declared, missing_pairs

_LOADED_STATES = frozenset({EpochState.LOADING, EpochState.VALIDATING, EpochState.READY})
_BYTES_PER_PASS = 256 * 1024 * 1024
_MIN_BUCKETS_PER_PASS = 4
"""One loader builds as many buckets as fit in `_BYTES_PER_PASS` of source files, but at least this
many. There is a limit because the loader stores their uncompressed rows in the spill directory.
A host that has enough free space also stores its share of all buckets; see `copies.exchange`.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedLoad:
    """One shard, or several buckets of the same source files, to build on one host."""

    worker: WorkerId
    shard_id: ShardId
    dataset_id: DatasetId
    epoch: EpochNumber
    index: int
    """The shard's zero-based position in the epoch."""
    plan_digest: str
    max_file_bytes: int
    """The maximum size of the shard file, given the tenant's remaining memory budget."""
    buckets: tuple[int, ...] = ()
    """See `LoadOrder.buckets`. The first bucket is that of `shard_id`."""
    is_loading: bool = False
    """Whether the host reports that it is loading the shard."""

    @property
    def name(self) -> str:
        """The load's display name, which is also part of its Dask task key."""
        return f"{self.dataset_id}@{self.epoch}#{self.index}/{self.worker}"


def wanted_loads(view: ClusterView) -> tuple[WantedLoad, ...]:
    """Return all shard loads that should be running.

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
    for worker, shards in _passes(epoch, placement, missing):
        shard_id = shards[0].shard_id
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
            max_file_bytes=ledger.bytes_of(shard.shard_id for shard in shards)
            + len(shards) * max(0, left) // loading[worker],
            buckets=tuple(shard.bucket for shard in shards if shard.bucket is not None),
            is_loading=replica is not None and replica.state is ReplicaState.LOADING,
        )


def _passes(
    epoch: Epoch, placement: Placement, missing: Sequence[tuple[WorkerId, ShardId]]
) -> Iterator[tuple[WorkerId, list[ShardSummary]]]:
    """Divide the `missing` replicas into sets that one loader builds from one pass over files."""
    if epoch.distribution is None:
        by_id = {shard.shard_id: shard for shard in epoch.shards}
        yield from ((worker, [by_id[shard_id]]) for worker, shard_id in missing)
        return
    # Loaded shards take part in the division, so that the sets do not change as loads finish.
    groups: dict[tuple[WorkerId, ShardId], list[ShardSummary]] = {}
    for shard in epoch.shards:
        for worker in placement.workers_of(shard.shard_id):
            groups.setdefault((worker, bucket_shard_id(shard.shard_id, 0)), []).append(shard)
    pending = set(missing)
    for (worker, _), own in groups.items():
        size = max(_MIN_BUCKETS_PER_PASS, _BYTES_PER_PASS // max(1, own[0].source_bytes))
        for at in range(0, len(own), size):
            if shards := [one for one in own[at : at + size] if (worker, one.shard_id) in pending]:
                yield worker, shards


def _interleave(queues: list[list[WantedLoad]]) -> Iterator[WantedLoad]:
    longest = max((len(queue) for queue in queues), default=0)
    for position in range(longest):
        for queue in queues:
            if position < len(queue):
                yield queue[position]

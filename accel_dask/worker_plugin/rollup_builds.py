"""Decide which rollup files a host builds next. The decision is a pure function."""

from __future__ import annotations

from collections.abc import Iterator, Set
from dataclasses import dataclass

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.load_plan import RollupOrder
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.rollup_files import awaited_shards
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.serving.rollups import EpochRollups, is_given_up
from accel_dask.model.views.indexes import ROLLUPS_BY_HOST


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildRollups:
    """An instruction to build one shard's missing rollup files. A single loader builds them all."""

    epoch: Epoch
    base: ShardId
    rollups: tuple[RollupOrder, ...]
    is_cold: bool
    """Whether the shard's rows must be read from the source."""
    is_awaited: bool
    """Whether a new epoch is waiting for the files."""


def next_builds(
    view: ClusterView, worker: WorkerId, verified: Set[ShardId], known: Set[ShardId]
) -> Iterator[BuildRollups]:
    """Yield at most two builds: one that a new epoch is waiting for, and one background build.

    Hot shards come before cold ones. The epoch with the fewest remaining builds comes first, so
    that a dataset with many shards does not delay other datasets. Within an epoch, the last shard
    comes first.

    Args:
        verified: The host's verified files.
        known: All files that the host has or is building.
    """
    ranked: list[tuple[bool, int, BuildRollups]] = []
    for tenant in map(TenantId, view.names(ROLLUPS_BY_HOST, worker)):
        for record in view.records(EpochRollups, tenant):
            if not record.by_host.get(worker, frozenset()) <= known:
                builds = list(_builds(view, worker, record, verified, known))
                ranked += [(build.is_cold, len(builds), build) for build in builds]
    for is_awaited in (True, False):
        lane = [one for one in reversed(ranked) if one[2].is_awaited is is_awaited]
        if lane:
            yield min(lane, key=lambda one: one[:2])[2]


def _builds(
    view: ClusterView,
    worker: WorkerId,
    record: EpochRollups,
    verified: Set[ShardId],
    known: Set[ShardId],
) -> Iterator[BuildRollups]:
    epoch = view.epoch(record.dataset_id, record.epoch)
    placement = view.placement(record.dataset_id, record.epoch)
    if epoch is None or placement is None:
        return
    missing: dict[ShardId, list[RollupOrder]] = {}
    for stored in record.rollups:
        if not all(shard in verified for table in stored.rollup.tables for shard in table.shards):
            continue
        for shard_id, file in stored.by_id.items():
            if worker in file.hosts and shard_id not in known and _may_try(view, worker, shard_id):
                order = RollupOrder(
                    shard_id=shard_id, rollup=stored.rollup, is_automatic=stored.is_automatic
                )
                missing.setdefault(file.base, []).append(order)
    awaited = awaited_shards(view, epoch, placement)
    for base, orders in missing.items():
        if base in verified or base in placement.cold_shards:
            yield BuildRollups(
                epoch=epoch,
                base=base,
                rollups=tuple(orders),
                is_cold=base not in verified,
                is_awaited=base in awaited,
            )


def _may_try(view: ClusterView, worker: WorkerId, shard_id: ShardId) -> bool:
    replica = view.find(Replica, replica_path(worker, shard_id))
    return replica is None or (replica.state is ReplicaState.FAILED and not is_given_up(replica))

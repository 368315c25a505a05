"""Converts a cluster view into the input of the `policy` module.

That module decides which shards stay in memory. The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset, Spread
from accel_dask.model.datasets.epoch import Epoch, EpochState, ShardSummary
from accel_dask.model.heat import DatasetLedger
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.moves import active_move, open_hosts
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.rollups import EpochRollups, MissingCause, RollupState
from accel_dask.scheduler_plugin.benefit.ledgers import Served, served
from accel_dask.scheduler_plugin.benefit.policy import Room, Shard
from accel_dask.scheduler_plugin.benefit.worth import Worth, worths
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.placement.hosts import place
from accel_dask.scheduler_plugin.round import cold_plans_of, is_up

PAUSE_SECONDS: Final = 600.0
"""How long to pause a dataset's shard loads and evictions after a failure to read its source."""
_PROBE: Final = ShardSummary(shard_id=ShardId("probe"), rows=0, source_bytes=0)
_FILE_OVERHEAD_BYTES: Final = 512 * 1024
_SAFETY: Final = 1.25
_ROLLUP_SHARE: Final = 0.05
_MAX_ROLLUP_SHARE: Final = 0.25


def pause_reason(view: ClusterView, current: Served, now_ns: int) -> str:
    """Return the reason why the dataset's shards are not being loaded or evicted.

    Return an empty string if loads and evictions are not paused.
    """
    dataset, epoch, placement = current
    if view.open_epoch(dataset.dataset_id) is not None:
        return "a new epoch is being published"
    if active_move(view, dataset.tenant) is not None:
        return "the tenant's replicas are moving to another host"
    failed = placement.failed_admission
    if failed and not failed.is_too_large and abs(now_ns - failed.at_ns) < PAUSE_SECONDS * 1e9:
        return f"shard {failed.shard_id} could not be loaded: {failed.reason}"
    if not any(
        is_up(view, plan)
        and any((a.dataset, a.epoch) == (epoch.dataset, epoch.number) for a in plan.attachments)
        for plan in cold_plans_of(view, dataset.tenant)
    ):
        return "no cold executor can read it (cold_memory_bytes)"
    return ""


def is_changing(view: ClusterView, tenant: TenantId) -> bool:
    """Return whether running loads or epoch changes will soon change the tenant's free memory."""
    transient = {EpochState.LOADING, EpochState.VALIDATING, EpochState.RETIRING}
    return any(epoch.state in transient for epoch in view.records(Epoch, tenant)) or any(
        placement.warming for placement in view.records(Placement, tenant)
    )


def room_of(view: ClusterView, tenant: TenantId, *, keeps_rollups: bool = True) -> Room:
    """Return the memory that the tenant has left for shards.

    If `keeps_rollups` is False, the memory that rollup files occupy counts as free.
    """
    budget = Ledger(view, tenant, keeps_rollups=keeps_rollups)
    share = _rollup_share(view, tenant) if keeps_rollups else 0.0
    on_host = round(share * budget.quota.shard_bytes_per_host)
    in_all = min(round(share * budget.quota.memory_bytes_on_all_hosts), on_host * len(budget.hosts))
    return Room(
        {host: budget.room(host) - on_host for host in budget.hosts}, budget.room_in_all - in_all
    )


def _rollup_share(view: ClusterView, tenant: TenantId) -> float:
    """Return the fraction of the tenant's quota to reserve for rollups that have not fit so far.

    Without a reserve, evictable shards would fill the whole quota. Rollups save far more time per
    byte, so they should have priority. The fraction grows with each failed attempt to build a
    rollup.
    """
    failures = (
        stored.failure.count
        for record in view.records(EpochRollups, tenant)
        for stored in record.rollups
        if stored.failure is not None
        and stored.failure.cause is MissingCause.MEMORY
        and stored.state is not RollupState.READY
    )
    return min(_MAX_ROLLUP_SHARE, _ROLLUP_SHARE * max(failures, default=0))


def shards_of(view: ClusterView, tenant: TenantId, ledgers: Iterable[DatasetLedger]) -> list[Shard]:
    """Return all shards in `ledgers`, converted to the input format of the eviction policy.

    The ledgers must already have been updated to match `view`.
    """
    # Evicting a shard that another epoch also uses would free no memory.
    holders = Counter(
        shard_id
        for placement in view.records(Placement, tenant)
        for shard_id, workers in placement.hosts
        if workers
    )
    shards = []
    for ledger in ledgers:
        current = served(view, ledger.dataset_id)
        assert current is not None
        placed, warming = dict(current.placement.hosts), frozenset(current.placement.warming)
        eligible = eligible_hosts(view, current) if current.placement.cold_shards else ()
        for entry, worth in zip(ledger.entries, worths(ledger), strict=True):
            name = entry.shard_id
            live = tuple(host for host in placed[name] if host in view.workers)
            stays = ledger.held_up or holders[name] > 1 or name in warming
            shards.append(
                Shard(
                    dataset=current.dataset.name,
                    shard_id=name,
                    worth=worth,
                    is_hot=entry.is_hot,
                    hosts=() if stays else live if entry.is_hot else eligible,
                    replicas=ledger.replicas,
                    reserved_bytes=entry.source_bytes,
                    is_pinned=entry.is_pinned,
                )
            )
    return shards


def eligible_hosts(view: ClusterView, current: Served) -> tuple[WorkerId, ...]:
    """Return the hosts that are eligible to load the dataset's cold shards."""
    if current.dataset.spread is Spread.TOGETHER:
        named = {host for _, hosts in current.placement.hosts for host in hosts}
        if named:
            return tuple(sorted(named & view.workers.keys()))
    return _new_hosts(view, replace(current.dataset, replicas=current.epoch.replicas))


def _new_hosts(view: ClusterView, dataset: Dataset) -> tuple[WorkerId, ...]:
    if dataset.spread is not Spread.TOGETHER:
        return tuple(sorted(open_hosts(view, dataset.tenant)))
    try:
        return place(view, dataset, [_PROBE])[0][1]
    except QuotaExceeded:
        return ()


def incoming_shards(
    view: ClusterView, dataset: Dataset, shards: Sequence[ShardSummary]
) -> Iterator[list[Shard]]:
    """Yield the list of shards that a publish must load, with successively smaller size estimates.

    The size of a shard file is unknown until the file is built. The sizes in the first list include
    a safety margin. The last list has the smallest sizes with which the publish can start.
    """
    loaded = {
        shard_id
        for placement in view.records(Placement, dataset.tenant)
        for shard_id, workers in placement.hosts
        if workers
    }
    new = sorted((s for s in shards if s.shard_id not in loaded), key=lambda s: -s.source_bytes)
    if not new:
        return
    hosts = _new_hosts(view, dataset)
    replicas = min(dataset.wanted_replicas, len(open_hosts(view, dataset.tenant)))
    growth = max(1.0, _growth(view, view.serving_epoch(dataset.dataset_id)))
    for factor, overhead in ((growth * _SAFETY, _FILE_OVERHEAD_BYTES), (growth, 0), (1.0, 0)):
        sizes = (round(shard.source_bytes * factor) + overhead for shard in new)
        yield [
            Shard(dataset.name, shard.shard_id, Worth(0, 0, size, 0, 0), False, hosts, replicas)
            for shard, size in zip(new, sizes, strict=True)
        ]


def _growth(view: ClusterView, epoch: Epoch | None) -> float:
    built = [
        (replica.file_bytes, shard.source_bytes)
        for shard in (epoch.shards if epoch else ())
        for replica in view.ready_replicas(shard.shard_id)
    ]
    return sum(size for size, _ in built) / max(1, sum(source for _, source in built))

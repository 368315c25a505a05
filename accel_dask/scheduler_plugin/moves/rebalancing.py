"""Chooses a move that spreads replicas across zones or balances the load between hosts.

There are three goals, in order of priority:

1. Fewer replicas of the same shard share a zone.
2. Each dataset with `spread=spread` is distributed more evenly.
3. The fullest hosts use less memory.

Each move makes progress on one goal without harming a goal of higher priority. Replicas therefore
cannot move back and forth.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.guarantees import promises_of
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker, worker_path
from accel_dask.model.moves import spread_of, zone_sharers, zones
from accel_dask.model.serving.move import Move, MoveCause, ShardMove
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.tenant import MIB
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST
from accel_dask.model.views.view import derived
from accel_dask.scheduler_plugin.moves.drains import MAX_SHARDS
from accel_dask.scheduler_plugin.moves.holdings import Unit, holdings, receiving_hosts
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.round import Round, lost_hosts, missing_pairs

_GAIN: Final = 0.8
"""A move is worthwhile only if the target host ends up clearly less full than the source was.

The target's fraction of used memory after the move must not exceed this factor times the source's
fraction before the move.
"""
_UNEVEN: Final = 0.75
"""A host gets more of a dataset's shards if it holds less than this fraction of the average.

The average is the dataset's size in bytes per host.
"""
_MAX_BYTES: Final = 1024 * MIB
"""No more shards are added to a move once it has reached this size."""
_TARGETS: Final = 8
"""The number of candidate target hosts for a move that balances the load."""


@dataclass(frozen=True, slots=True)
class _Usage:
    """The memory that one tenant's serving epochs and executor use on one host."""

    total_bytes: int
    group_bytes: int
    """The size of the tenant's `spread=together` datasets plus its executor.

    It is 0 if the host has no such datasets.
    """


def next_move(round_: Round) -> Move | None:
    """Return the most useful move, or None if the cluster is balanced."""
    view = round_.view
    # A host that has just started may be about to restart, or to be followed by more hosts.
    targets = [
        worker
        for worker in receiving_hosts(view)
        if round_.ages.exceeds(worker_path(worker), round_.settings.rebalance_seconds)
    ]
    targets.sort(key=lambda worker: _fullness(view, worker))
    served = [p for s in view.records(Serving) if (p := view.placement(s.dataset_id, s.epoch))]
    moves = chain(
        _zone_moves(view, served, targets),
        _shard_moves(view, served, targets),
        _group_moves(view, targets),
    )
    return next(moves, None) if targets else None


def _may_move(view: ClusterView, tenant: TenantId) -> bool:
    """Return whether the tenant's replicas can be rebalanced now.

    They cannot if a replica is missing, or if a move is active or has recently failed.
    """
    return not view.names(Move, tenant) and not any(
        lost_hosts(view, placement) or missing_pairs(view, placement)
        for placement in view.records(Placement, tenant)
    )


def _fits(ledger: Ledger, unit: Unit, target: WorkerId) -> bool:
    return not unit.is_on(target) and not ledger.shortage(target, unit.shards)


def _zone_moves(
    view: ClusterView, served: Sequence[Placement], targets: Sequence[WorkerId]
) -> Iterator[Move]:
    """Yield moves that put a shard's replicas in different zones if they now share a zone."""
    count = len(set(zones(view).values()))
    crowded = {
        (placement.tenant, worker)
        for placement in (served if count > 1 else ())
        if spread_of(view, placement) is not Spread.EVERYWHERE
        for hosts in placement.groups
        if len({zones(view).get(worker) for worker in hosts}) < count
        for worker in hosts
        if zone_sharers(view, worker, hosts)
    }
    for tenant, source in sorted(crowded):
        if _may_move(view, tenant) and (move := _zone_move(view, tenant, source, targets)):
            yield move


def _zone_move(
    view: ClusterView, tenant: TenantId, source: WorkerId, targets: Sequence[WorkerId]
) -> Move | None:
    held, ledger = holdings(view, source, tenant), Ledger(view, tenant, keeps_rollups=True)

    def choose(unit: Unit) -> WorkerId | None:
        now = unit.zone_conflicts(view, source)
        better = (w for w in targets if now and w in zones(view))
        better = (w for w in better if unit.zone_conflicts(view, w) < now)
        return next((w for w in better if _fits(ledger, unit, w)), None)

    if target := choose(held.group):
        return Move(tenant=tenant, source=source, cause=MoveCause.ZONE, group_target=target)
    shards, size = list[ShardMove](), 0
    for (name, shard_id), unit in held.spread.items():
        if size < _MAX_BYTES and len(shards) < MAX_SHARDS and (target := choose(unit)):
            ledger.add(target, unit.shards)
            size += ledger.sizes[shard_id]
            shards.append(ShardMove(name, shard_id, target))
    move = Move(tenant=tenant, source=source, cause=MoveCause.ZONE, shards=tuple(shards))
    return move if shards else None


def _keeps_zones(view: ClusterView, unit: Unit, source: WorkerId, target: WorkerId) -> bool:
    if source in zones(view) and target not in zones(view) and any(unit.peers):
        return False  # The target's zone is unknown, so it might be any zone.
    return unit.zone_conflicts(view, target) <= unit.zone_conflicts(view, source)


def _shard_moves(
    view: ClusterView, served: Sequence[Placement], targets: Sequence[WorkerId]
) -> Iterator[Move]:
    """Yield moves that distribute a `spread=spread` dataset evenly, so that all hosts scan it."""
    hosts = len(receiving_hosts(view))
    for placement in served:
        if spread_of(view, placement) is not Spread.SPREAD:
            continue
        used = {w: _bytes_on(view, w, shards) for w, shards in placement.by_host.items()}
        mean = sum(used.values()) / hosts
        emptiest = sorted(targets, key=lambda worker: used.get(worker, 0))[:_TARGETS]
        short = [worker for worker in emptiest if used.get(worker, 0) < _UNEVEN * mean]
        sources = [w for w in used if used[w] > mean and len(placement.shards_on(w)) > 1]
        if not short or not sources or not _may_move(view, placement.tenant):
            continue
        for source in sorted(sources, key=lambda worker: -used[worker]):
            for target in short:
                limit = min(_MAX_BYTES, used[source] - mean, mean - used.get(target, 0))
                gap = used[source] - used.get(target, 0)
                if move := _shard_move(view, placement, source, target, gap, limit):
                    yield move


def _shard_move(
    view: ClusterView,
    placement: Placement,
    source: WorkerId,
    target: WorkerId,
    gap_bytes: int,
    limit_bytes: float,
) -> Move | None:
    """Return a move of about `limit_bytes` from `source` to `target`, or None if none helps."""
    tenant, name = placement.tenant, placement.dataset
    held, ledger = holdings(view, source, tenant), Ledger(view, tenant, keeps_rollups=True)
    shards, moved = list[ShardMove](), 0
    for shard_id in sorted(placement.shards_on(source), key=lambda s: (-ledger.sizes[s], s)):
        size, unit = ledger.sizes[shard_id], held.spread[name, shard_id]
        # Do not move a shard if the target would then be nearly as overloaded as the source is now.
        is_useful = 0 < 3 * size <= 2 * (gap_bytes - 2 * moved)
        is_allowed = not shards or (moved + size <= limit_bytes and len(shards) < MAX_SHARDS)
        is_wanted = is_useful and is_allowed and _keeps_zones(view, unit, source, target)
        if is_wanted and _fits(ledger, unit, target):
            ledger.add(target, unit.shards)
            moved += size
            shards.append(ShardMove(name, shard_id, target))
    move = Move(tenant=tenant, source=source, cause=MoveCause.BALANCE, shards=tuple(shards))
    return move if shards else None


def _group_moves(view: ClusterView, targets: Sequence[WorkerId]) -> Iterator[Move]:
    """Yield moves that take a tenant's `spread=together` datasets to a much emptier host."""
    for source in sorted(view.workers, key=lambda worker: -_fullness(view, worker)):
        limit, usage = _GAIN * _fullness(view, source), _usage_on(view, source)
        for tenant in sorted(usage, key=lambda tenant: -usage[tenant].group_bytes):
            size = usage[tenant].group_bytes
            better = [w for w in targets[:_TARGETS] if _fullness(view, w, size) <= limit]
            if not size or not better or not _may_move(view, tenant):
                continue
            unit = holdings(view, source, tenant).group
            ledger = Ledger(view, tenant, keeps_rollups=True)
            for target in better:
                if _keeps_zones(view, unit, source, target) and _fits(ledger, unit, target):
                    yield Move(
                        tenant=tenant, source=source, cause=MoveCause.BALANCE, group_target=target
                    )


def _bytes_on(view: ClusterView, worker: WorkerId, shards: Sequence[ShardId]) -> int:
    files = promises_of(view, worker).files
    return sum(files[shard_id] for shard_id in shards)


@derived(Worker)
def _usage_on(view: ClusterView, worker: WorkerId, /) -> Mapping[TenantId, _Usage]:
    """Return each tenant's memory on a host.

    Only serving epochs count. The temporary memory use of a refresh therefore causes no move.
    """
    usage = {}
    for tenant in map(TenantId, view.names(PLACEMENTS_BY_HOST, worker)):
        declared, total, group = view.tenant(tenant), 0, 0
        for placement in view.indexed(PLACEMENTS_BY_HOST, worker, tenant):
            serving = view.serving(placement.dataset_id)
            if serving is not None and serving.epoch == placement.epoch:
                size = _bytes_on(view, worker, placement.shards_on(worker))
                total += size
                group += size if spread_of(view, placement) is Spread.TOGETHER else 0
        executor = declared.quota.executor_memory_bytes if declared else 0
        usage[tenant] = _Usage(total + executor, group and group + executor)
    return usage


def _fullness(view: ClusterView, worker: WorkerId, more_bytes: int = 0) -> float:
    """Return the fraction of a host's memory that is used by serving epochs and their executors."""
    used = sum(usage.total_bytes for usage in _usage_on(view, worker).values())
    return (used + more_bytes) / max(1, view.workers[worker].record.memory_bytes)

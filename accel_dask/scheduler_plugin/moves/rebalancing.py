"""Chooses a move that separates replicas by zone or evens out the hosts.

Replicas cannot move back and forth, because each kind of move strictly improves one measure and
leaves the earlier measures at least as good. In order, the measures are the number of replicas that
share a zone, the evenness of each `spread=spread` dataset, and the memory use of the fullest hosts.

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
"""A move must leave the target with at most this fraction of the source's present memory use."""
_UNEVEN: Final = 0.75
"""A host receives shards of a dataset if it has less than this fraction of the hosts' average."""
_MAX_BYTES: Final = 1024 * MIB
"""A move of individual shards takes no further shards once it has reached this size."""
_TARGETS: Final = 8
"""The number of hosts that are considered as the target of a move that evens out the hosts."""


@dataclass(frozen=True, slots=True)
class _Usage:
    """The memory of one tenant's serving epochs and executor on one host."""

    total_bytes: int
    group_bytes: int
    """The part that would move with the datasets with `spread=together`, or 0 if there are none."""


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
    """Return whether the tenant has all its replicas, and no recent move of it has failed."""
    return not view.names(Move, tenant) and not any(
        lost_hosts(view, placement) or missing_pairs(view, placement)
        for placement in view.records(Placement, tenant)
    )


def _fits(ledger: Ledger, unit: Unit, target: WorkerId) -> bool:
    return not unit.is_on(target) and not ledger.shortage(target, unit.shards)


def _zone_moves(
    view: ClusterView, served: Sequence[Placement], targets: Sequence[WorkerId]
) -> Iterator[Move]:
    """Yield moves of replicas that share a zone with another replica to a zone with fewer."""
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
        return False  # The target might be in any zone.
    return unit.zone_conflicts(view, target) <= unit.zone_conflicts(view, source)


def _shard_moves(
    view: ClusterView, served: Sequence[Placement], targets: Sequence[WorkerId]
) -> Iterator[Move]:
    """Yield moves that even out a dataset with `spread=spread`, so that all hosts scan it."""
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
    """Return a move of about `limit_bytes` that narrows the gap between two hosts, or None."""
    tenant, name = placement.tenant, placement.dataset
    held, ledger = holdings(view, source, tenant), Ledger(view, tenant, keeps_rollups=True)
    shards, moved = list[ShardMove](), 0
    for shard_id in sorted(placement.shards_on(source), key=lambda s: (-ledger.sizes[s], s)):
        size, unit = ledger.sizes[shard_id], held.spread[name, shard_id]
        # The margin keeps a shard from moving if that would mostly swap the hosts' roles.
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
    """Yield moves of a tenant's datasets with `spread=together` to a much emptier host."""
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

    Only serving epochs count, so that the second epoch of a refresh does not cause a move.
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
    """Return the fraction of a host's memory that serving epochs and their executors take."""
    used = sum(usage.total_bytes for usage in _usage_on(view, worker).values())
    return (used + more_bytes) / max(1, view.workers[worker].record.memory_bytes)

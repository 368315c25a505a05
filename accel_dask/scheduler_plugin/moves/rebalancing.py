"""Chooses a move that colocates buckets, spreads replicas across zones or balances the hosts.

There are four goals, in order of priority:

1. Datasets of one colocation group have each bucket on the same hosts.
2. Fewer replicas of the same shard share a zone.
3. Each dataset with `spread=spread`, or each colocation group, is distributed more evenly.
4. The fullest hosts use less memory.

Each move makes progress on one goal without harming a goal of higher priority. Replicas therefore
cannot move back and forth.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.guarantees import files_on
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker, worker_path
from accel_dask.model.moves import (
    Members,
    shared_group_of,
    spread_of,
    strays,
    unit_members,
    zone_sharers,
    zones,
)
from accel_dask.model.serving.move import Move, MoveCause, UnitMove
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.serving.units import TOGETHER, UnitId
from accel_dask.model.tenant import MIB
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST
from accel_dask.model.views.view import derived
from accel_dask.scheduler_plugin.moves.drains import MAX_UNITS
from accel_dask.scheduler_plugin.moves.holdings import Unit, holdings, receiving_hosts
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.round import Round, lost_hosts, missing_pairs

_GAIN: Final = 0.8
"""A move is worthwhile only if the target host ends up clearly less full than the source was.

The target's fraction of used memory after the move must not exceed this factor times the source's
fraction before the move.
"""
_UNEVEN: Final = 0.75
"""A host gets more of a group's units if it holds less than this fraction of the average.

The average is the group's size in bytes per host.
"""
_MAX_BYTES: Final = 1024 * MIB
"""No more units are added to a move once it has reached this size."""
_TARGETS: Final = 8
"""The number of candidate target hosts for a move that balances the load."""

_Groups = dict[tuple[TenantId, str], list[Placement]]
"""The serving placements of spread datasets, by tenant and `UnitId.group`."""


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
    groups: _Groups = {}
    for placement in served:
        if spread_of(view, placement) is Spread.SPREAD:
            group = shared_group_of(view, placement) or placement.dataset
            groups.setdefault((placement.tenant, group), []).append(placement)
    moves = chain(
        _colocation_moves(view, groups, targets),
        _zone_moves(view, served, targets),
        _spread_moves(view, groups, targets),
        _together_moves(view, targets),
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


def _colocation_moves(
    view: ClusterView, groups: _Groups, targets: Sequence[WorkerId]
) -> Iterator[Move]:
    """Yield moves that bring one dataset's buckets to the hosts that have them of other datasets.

    Buckets diverge if a repair finds no room on the bucket's host. The smallest part moves first.
    """
    for (tenant, _), placements in groups.items():
        members = unit_members(view, placements) if len(placements) > 1 else {}
        options: dict[tuple[str, WorkerId], dict[UnitId, list[WorkerId]]] = {}
        sizes = Counter[tuple[str, WorkerId]]()
        for key, hosts in members.items():
            for name, source, target in strays(hosts):
                if target in targets and source in view.workers:
                    options.setdefault((name, source), {}).setdefault(key, []).append(target)
                    sizes[name, source] += _bytes_on(view, source, hosts[source][name])
        for name, source in sorted(options, key=sizes.__getitem__):
            if not _may_move(view, tenant):
                break
            held, moving = holdings(view, source, tenant, name), list[UnitMove]()
            ledger = Ledger(view, tenant, keeps_rollups=True)
            for key, workers in options[name, source].items():
                unit = held.units[key]
                if found := next((w for w in workers if _fits(ledger, unit, w)), None):
                    ledger.add(found, unit.shards)
                    moving.append(UnitMove(key, found, name))
            if units := tuple(moving[:MAX_UNITS]):
                yield Move(tenant=tenant, source=source, cause=MoveCause.COLOCATION, units=units)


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

    moving, size = list[UnitMove](), 0
    for key, unit in held.units.items():
        if size < _MAX_BYTES and len(moving) < MAX_UNITS and (target := choose(unit)):
            ledger.add(target, unit.shards)
            size += ledger.bytes_of(unit.shards)
            moving.append(UnitMove(key, target))
    move = Move(tenant=tenant, source=source, cause=MoveCause.ZONE, units=tuple(moving))
    return move if moving else None


def _keeps_zones(view: ClusterView, unit: Unit, source: WorkerId, target: WorkerId) -> bool:
    if source in zones(view) and target not in zones(view) and any(unit.peers):
        return False  # The target's zone is unknown, so it might be any zone.
    return unit.zone_conflicts(view, target) <= unit.zone_conflicts(view, source)


def _spread_moves(
    view: ClusterView, groups: _Groups, targets: Sequence[WorkerId]
) -> Iterator[Move]:
    """Yield moves that distribute a group's units evenly, so that all hosts scan its datasets."""
    hosts = len(receiving_hosts(view))
    for (tenant, _), placements in groups.items():
        used = Counter[WorkerId]()
        for placement in placements:
            used.update({w: _bytes_on(view, w, shards) for w, shards in placement.by_host.items()})
        mean = used.total() / hosts
        emptiest = sorted(targets, key=used.__getitem__)[:_TARGETS]
        short = [worker for worker in emptiest if used[worker] < _UNEVEN * mean]
        if not short or not _may_move(view, tenant):
            continue
        members = unit_members(view, placements)
        for source, source_bytes in used.most_common():
            sizes = _unit_bytes(view, members, source) if source_bytes > mean else {}
            for target in short if len(sizes) > 1 else ():
                limit = min(_MAX_BYTES, source_bytes - mean, mean - used[target])
                gap = source_bytes - used[target]
                if move := _spread_move(view, tenant, sizes, (source, target), gap, limit):
                    yield move


def _unit_bytes(
    view: ClusterView, members: Mapping[UnitId, Members], worker: WorkerId
) -> dict[UnitId, int]:
    return {
        key: _bytes_on(view, worker, chain(*hosts[worker].values()))
        for key, hosts in members.items()
        if worker in hosts
    }


def _spread_move(
    view: ClusterView,
    tenant: TenantId,
    sizes: Mapping[UnitId, int],
    hosts: tuple[WorkerId, WorkerId],
    gap_bytes: int,
    limit_bytes: float,
) -> Move | None:
    """Return a move of about `limit_bytes` between `hosts`, or None if none helps.

    `hosts` has the source and the target, and `sizes` has the units that may move.
    """
    source, target = hosts
    held, ledger = holdings(view, source, tenant), Ledger(view, tenant, keeps_rollups=True)
    moving, moved = list[UnitMove](), 0
    for key in sorted(sizes, key=lambda key: (-sizes[key], key)):
        size, unit = sizes[key], held.units[key]
        # Do not move a unit if the target would then be nearly as overloaded as the source is now.
        is_useful = 0 < 3 * size <= 2 * (gap_bytes - 2 * moved)
        is_allowed = not moving or (moved + size <= limit_bytes and len(moving) < MAX_UNITS)
        is_wanted = is_useful and is_allowed and _keeps_zones(view, unit, source, target)
        if is_wanted and _fits(ledger, unit, target):
            ledger.add(target, unit.shards)
            moved += size
            moving.append(UnitMove(key, target))
    move = Move(tenant=tenant, source=source, cause=MoveCause.BALANCE, units=tuple(moving))
    return move if moving else None


def _together_moves(view: ClusterView, targets: Sequence[WorkerId]) -> Iterator[Move]:
    """Yield moves that take a tenant's `spread=together` datasets to a much emptier host."""
    for source in sorted(view.workers, key=lambda worker: -_fullness(view, worker)):
        limit, usage = _GAIN * _fullness(view, source), _usage_on(view, source)
        emptier = [w for w in targets[:_TARGETS] if _fullness(view, w) <= limit]
        for tenant in sorted(usage, key=lambda t: -usage[t].group_bytes) if emptier else ():
            size = usage[tenant].group_bytes
            better = [w for w in emptier if _fullness(view, w, size) <= limit]
            if not size or not better or not _may_move(view, tenant):
                continue
            unit = holdings(view, source, tenant).units[TOGETHER]
            ledger = Ledger(view, tenant, keeps_rollups=True)
            for target in better:
                if _keeps_zones(view, unit, source, target) and _fits(ledger, unit, target):
                    units = (UnitMove(TOGETHER, target),)
                    yield Move(tenant=tenant, source=source, cause=MoveCause.BALANCE, units=units)


def _bytes_on(view: ClusterView, worker: WorkerId, shards: Iterable[ShardId]) -> int:
    files = files_on(view, worker)
    return sum(files[shard_id] for shard_id in shards)


@derived(Worker)
def _usage_on(view: ClusterView, worker: WorkerId, /) -> Mapping[TenantId, _Usage]:
    """Return each tenant's memory on a host.

    Only serving epochs count. The temporary memory use of a refresh therefore causes no move.
    Suspended executors count too, so that replicas do not move whenever a tenant becomes idle.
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
    return (_used_bytes(view, worker) + more_bytes) / max(
        1, view.workers[worker].record.memory_bytes
    )


@derived(Worker)
def _used_bytes(view: ClusterView, worker: WorkerId, /) -> int:
    return sum(usage.total_bytes for usage in _usage_on(view, worker).values())

"""Rules for draining hosts and moving replicas. The master, hosts and commands share them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import EVERY_HOST, Spread
from accel_dask.model.datasets.epoch import EpochState
from accel_dask.model.ids import ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.serving.move import ACTIVE_STATES, Drain, Move, MoveState, move_path
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, replica_path
from accel_dask.model.serving.units import UnitId, shared_group, units_of
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST
from accel_dask.model.views.view import derived

Members = dict[WorkerId, dict[str, set[ShardId]]]
"""The shards of one placement unit, by host and then by dataset name."""


@derived()
def draining_hosts(view: ClusterView) -> frozenset[WorkerId]:
    """Return the hosts that are full or marked as draining, even if they are empty or offline."""
    return full_hosts(view).union(drain.worker for drain in view.records(Drain))


@derived()
def full_hosts(view: ClusterView) -> frozenset[WorkerId]:
    """Return the hosts that can store no more files.

    They are drained, because a tenant's colocated datasets could not be refreshed there.
    """
    return frozenset(host.worker for host in view.records(Worker) if host.is_full)


@derived()
def zones(view: ClusterView) -> Mapping[WorkerId, str]:
    """Return the zone of each live host. Hosts without a zone are omitted."""
    return {host.worker: host.zone for host in view.records(Worker) if host.zone}


def zone_sharers(view: ClusterView, worker: WorkerId, others: Iterable[WorkerId]) -> int:
    """Count the hosts in `others` that are in the same zone as `worker`.

    Return 0 if `worker` has no zone.
    """
    known = zones(view)
    zone = known.get(worker)
    return sum(other != worker and known.get(other) == zone for other in others) if zone else 0


def active_move(view: ClusterView, tenant: TenantId) -> Move | None:
    """Return the tenant's move that is in progress, or None."""
    return next((move for move in view.records(Move, tenant) if move.state in ACTIVE_STATES), None)


def spread_of(view: ClusterView, placement: Placement) -> Spread | None:
    """Return the placement's `Spread` mode, or None if its epoch is being deleted."""
    dataset = view.dataset(placement.dataset_id)
    epoch = view.epoch(placement.dataset_id, placement.epoch)
    if dataset is None or epoch is None or epoch.state is EpochState.RETIRING:
        return None
    # The dataset's setting may have changed since the epoch was placed.
    if epoch.replicas == EVERY_HOST:
        return Spread.EVERYWHERE
    return Spread.TOGETHER if dataset.spread is Spread.TOGETHER else Spread.SPREAD


def units_in(view: ClusterView, placement: Placement) -> dict[ShardId, UnitId]:
    """Return the placement unit of each shard.

    The result is empty if the epoch is on every host or is being deleted, as it then cannot move.
    """
    spread, epoch = spread_of(view, placement), view.epoch(placement.dataset_id, placement.epoch)
    if epoch is None or spread is None or spread is Spread.EVERYWHERE:
        return {}
    return units_of(epoch.dataset, spread, epoch.distribution, epoch.shards)


def shared_group_of(view: ClusterView, placement: Placement) -> str | None:
    """Return the group of the placement's units if other datasets can share them, or else None."""
    epoch = view.epoch(placement.dataset_id, placement.epoch)
    return shared_group(spread_of(view, placement), epoch.distribution if epoch else None)


def unit_members(view: ClusterView, placements: Iterable[Placement]) -> dict[UnitId, Members]:
    """Return the members of each unit in some of one tenant's placements, also on lost hosts."""
    members: dict[UnitId, Members] = {}
    for placement in placements:
        units = units_in(view, placement)
        for worker, shards in placement.by_host.items() if units else ():
            for shard_id in shards:
                on_host = members.setdefault(units[shard_id], {}).setdefault(worker, {})
                on_host.setdefault(placement.dataset, set()).add(shard_id)
    return members


def strays(members: Members) -> Iterator[tuple[str, WorkerId, WorkerId]]:
    """Yield a dataset, a source and a target for each move that would make a unit more colocated.

    The target has at least as many of the unit's datasets as the source, so such moves cannot form
    a cycle. Nothing is yielded if and only if the datasets' sets of hosts are nested.
    """
    for source, here in members.items():
        for target, there in members.items():
            if len(there) >= len(here):
                yield from ((name, source, target) for name in here if name not in there)


def open_hosts(view: ClusterView, tenant: TenantId) -> tuple[WorkerId, ...]:
    """Return the live hosts on which the tenant's new replicas can be placed.

    A draining host is included until the tenant's last replica has left it. Otherwise, the tenant's
    publishes could fail while no other host has room for its replicas.
    """
    draining = draining_hosts(view)
    if not draining:
        return tuple(view.workers)
    return tuple(w for w in view.workers if w not in draining or _still_stores(view, w, tenant))


def _still_stores(view: ClusterView, worker: WorkerId, tenant: TenantId) -> bool:
    move = view.find(Move, move_path(tenant, worker))
    if move is not None and move.state is MoveState.DROPPING and move.empties_source:
        return False
    return any(spread_of(view, p) for p in view.indexed(PLACEMENTS_BY_HOST, worker, tenant))


def targets_in(view: ClusterView, move: Move, placement: Placement) -> dict[ShardId, WorkerId]:
    """Map each shard in `placement` to its new host. Shards that do not move are omitted."""
    shards = placement.shards_on(move.source)
    units = units_in(view, placement) if shards else {}
    found = ((s, move.target_of(units[s], placement.dataset)) for s in shards if s in units)
    return {shard_id: target for shard_id, target in found if target is not None}


def without_replicas(placement: Placement, gone: Mapping[ShardId, WorkerId]) -> Placement:
    """Return a copy of `placement` without the replicas in `gone`.

    `gone` maps each shard to the host that loses its replica.
    """
    hosts = tuple((s, tuple(w for w in named if w != gone.get(s))) for s, named in placement.hosts)
    return placement if hosts == placement.hosts else replace(placement, hosts=hosts)


def without_incoming(view: ClusterView, placement: Placement) -> Placement:
    """Return `placement` without the additional replicas that a move is still creating."""
    move = active_move(view, placement.tenant)
    if move is None or move.state is MoveState.DROPPING:
        return placement
    return without_replicas(placement, targets_in(view, move, placement))


def tenants_on(view: ClusterView, worker: WorkerId) -> tuple[TenantId, ...]:
    """Return the tenants that have shards, rollup files or executors assigned to a host."""
    sources = (PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST, ExecutorPlan)
    return tuple(sorted({TenantId(name) for one in sources for name in view.names(one, worker)}))


def drain_revision(view: ClusterView, worker: WorkerId) -> int:
    """Return the revision of the latest request to drain the host, or 0 if there is none."""
    full_since = view.workers[worker].mod_revision if worker in full_hosts(view) else 0
    return max((full_since, *(entry.mod_revision for entry in view.of(Drain, worker))))


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainProgress:
    """What remains on a draining host."""

    tenants: tuple[TenantId, ...]
    """The tenants that still have shards, rollup files or executors assigned to the host."""
    files: int
    """The number of shard and rollup files on the host. Files in use by a query still count."""
    moves: tuple[Move, ...]
    """The active moves that take replicas off the host."""
    obstacles: tuple[Move, ...]
    """The moves that are blocked or have failed since the drain was last requested."""
    delay: str = ""
    """Why a load on a target host is waiting or has failed, if one is."""

    @property
    def is_done(self) -> bool:
        return not self.tenants and not self.files

    @property
    def is_stuck(self) -> bool:
        """Whether the host still has tenants, and none of them can be moved."""
        return bool(self.tenants) and {move.tenant for move in self.obstacles} >= set(self.tenants)

    @property
    def why_stuck(self) -> str:
        return "; ".join(f"tenant {move.tenant}: {move.reason}" for move in self.obstacles)

    def __str__(self) -> str:
        if not self.tenants:
            return "no replicas are left" if self.is_done else "the last queries are finishing"
        left = f"{counted(self.files, 'file')} of {counted(len(self.tenants), 'tenant')} left"
        targets = sorted({target for move in self.moves for target in move.targets})
        moving = f"{left}, moving to {', '.join(targets)}" if targets else left
        return f"{moving}; {self.delay}" if self.delay else moving


def drain_progress(view: ClusterView, worker: WorkerId) -> DrainProgress:
    """Return what remains on a draining host, and which moves are blocked or have failed."""
    tenants, since = tenants_on(view, worker), drain_revision(view, worker)
    found = (view.get(move_path(tenant, worker)) for tenant in tenants)
    moves = [(e.record, e.mod_revision) for e in found if e and isinstance(e.record, Move)]
    active = tuple(move for move, _ in moves if move.state in ACTIVE_STATES)
    delays = (
        f"{target} cannot load shard {replica.shard_id} yet: {replica.waits_for or replica.failure}"
        for move in active
        for placement in view.indexed(PLACEMENTS_BY_HOST, worker, move.tenant)
        for shard_id, target in targets_in(view, move, placement).items()
        if (replica := view.find(Replica, replica_path(target, shard_id)))
        and (replica.waits_for or replica.failure)
    )
    return DrainProgress(
        tenants=tenants,
        files=len(view.names(Replica, worker)) if worker in view.workers else 0,
        moves=active,
        delay=next(delays, ""),
        obstacles=tuple(m for m, at in moves if m.state not in ACTIVE_STATES and at > since),
    )

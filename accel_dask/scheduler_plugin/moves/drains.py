"""Chooses new hosts for the replicas of a draining host, or explains why there are none.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from typing import Final

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put, apply_commit
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch, EpochState
from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.moves import (
    active_move,
    drain_revision,
    draining_hosts,
    full_hosts,
    shared_group_of,
    tenants_on,
)
from accel_dask.model.serving.executor import ExecutorKind
from accel_dask.model.serving.move import (
    ACTIVE_STATES,
    Drain,
    DrainCause,
    Move,
    MoveCause,
    MoveState,
    UnitMove,
    move_path,
)
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.rollups import EpochRollups
from accel_dask.model.serving.units import TOGETHER, UnitId
from accel_dask.scheduler_plugin.moves.holdings import Unit, holdings, receiving_hosts
from accel_dask.scheduler_plugin.moves.steps import begin, extended_placements, staying_hosts
from accel_dask.scheduler_plugin.placement.budget import Ledger, mib
from accel_dask.scheduler_plugin.placement.cold_plans import cold_hosts
from accel_dask.scheduler_plugin.reach import is_settled, why_irreplaceable
from accel_dask.scheduler_plugin.round import Round, cold_plans_of, is_up

RETRY_SECONDS: Final = 30.0
"""The delay before retrying a failed move from a draining host."""
MAX_UNITS: Final = 2000
"""The maximum number of placement units in one move.

The move lists each unit with its target host, and must fit in one metastore record.
"""
_MAX_LISTED_HOSTS: Final = 3
_TRANSIENT: Final = OPEN_STATES | {EpochState.RETIRING}


def drain_commit(round_: Round, source: WorkerId, tenant: TenantId) -> Commit | None:
    """Return a commit that starts moving a tenant off the draining host `source`.

    If the tenant cannot move, the commit records the reason instead.
    """
    view = round_.view
    if (
        source not in draining_hosts(view)
        or source not in view.workers
        or active_move(view, tenant)
    ):
        return None
    entry = view.get(move_path(tenant, source))
    known = view.find(Move, move_path(tenant, source))
    is_current = entry is not None and entry.mod_revision > drain_revision(view, source)
    failed = known if known is not None and known.state is MoveState.FAILED else None
    if failed and is_current and not round_.ages.exceeds(failed.path, RETRY_SECONDS):
        return None
    try:
        move = plan_drain(view, source, tenant, avoid=failed.targets if failed else ())
        obstacle = "" if move else _why_cold_executor_stays(round_, source, tenant)
    except QuotaExceeded as error:
        # During a publish, two epochs are in memory, so the shortage may be about to end.
        is_temporary = any(epoch.state in _TRANSIENT for epoch in view.records(Epoch, tenant))
        if is_temporary and receiving_hosts(view, source):
            return None
        move, obstacle = None, str(error)
    if obstacle:
        blocked = Move(tenant=tenant, source=source, cause=MoveCause.DRAIN, state=MoveState.BLOCKED)
        blocked = replace(blocked, reason=obstacle)
        if is_current and known == blocked:
            return None
        because = f"tenant {tenant} cannot leave {source}: {obstacle}"
        return round_.commit(because, (blocked.path,), Put(blocked))
    if move is not None:
        return begin(round_, move)
    if known is not None:
        because = f"nothing keeps tenant {tenant} on {source} any longer"
        return round_.commit(because, (known.path,), Delete(known.path))
    return None


def _why_cold_executor_stays(round_: Round, source: WorkerId, tenant: TenantId) -> str:
    """Return why the tenant's cold executor must stay on `source`, or "" if there is no reason.

    The executor must stay until gateways can reach the cold executors that replace it.
    """
    view = round_.view
    old = view.plans_on(source, tenant, ExecutorKind.COLD)
    new = [p for p in cold_plans_of(view, tenant) if p.worker != source and is_up(view, p)]
    if old and new and is_settled(round_, new):
        return why_irreplaceable(round_, old, new)
    return ""


def plan_drain(
    view: ClusterView, source: WorkerId, tenant: TenantId, avoid: Collection[WorkerId] = ()
) -> Move | None:
    """Return a move that takes the tenant's replicas off `source`, or None if none are left.

    The move includes as many replicas as fit on other hosts. The hosts in `avoid` are the last
    choice.

    Raises:
        QuotaExceeded: If the host still has replicas and none of them can move.
    """
    held, ledger = holdings(view, source, tenant), Ledger(view, tenant)
    receiving, obstacles = receiving_hosts(view, source), list[str]()
    used, moving = _bytes_by_group(view, ledger), list[UnitMove]()

    def choose(key: UnitId, unit: Unit) -> WorkerId | None:
        def rank(w: WorkerId) -> tuple[bool, int, int, int]:
            in_group = 0 if key == TOGETHER else used[key.group][w]
            return w in avoid, unit.zone_conflicts(view, w), in_group, -ledger.spare_bytes(w)

        candidates = sorted((w for w in receiving if not unit.is_on(w)), key=rank)
        target = next((w for w in candidates if not ledger.shortage(w, unit.shards)), None)
        if target is None and not obstacles:
            subject = _describe_unit(tenant, key, unit)
            obstacles.append(_describe_obstacle(receiving, ledger, unit, subject, candidates))
        return target

    sizes = {key: ledger.bytes_of(unit.shards) for key, unit in held.units.items()}
    for key in sorted(sizes, key=lambda key: (key != TOGETHER, -sizes[key], key))[:MAX_UNITS]:
        if target := choose(key, held.units[key]):
            ledger.add(target, held.units[key].shards)
            used[key.group][target] += sizes[key]
            moving.append(UnitMove(key, target))
    obstacles += [
        f"no other host has {placement.dataset_id}"
        for placement in held.everywhere
        if not staying_hosts(view, placement)
    ]
    is_complete = not obstacles and len(moving) == len(held.units)
    if moving or (is_complete and held.everywhere):
        return Move(
            tenant=tenant,
            source=source,
            cause=MoveCause.DRAIN,
            units=tuple(moving),
            empties_source=is_complete,
        )
    if obstacle := next(iter(obstacles), "") or _cold_obstacle(view, ledger, source):
        raise QuotaExceeded(obstacle)
    return None


def _bytes_by_group(view: ClusterView, ledger: Ledger) -> dict[str, Counter[WorkerId]]:
    """Map each group of units to the bytes that its datasets' newest epochs use on each host."""
    used = defaultdict[str, Counter[WorkerId]](Counter)
    for placement in {p.dataset: p for p in view.records(Placement, ledger.tenant)}.values():
        sizes = {w: ledger.bytes_of(shards) for w, shards in placement.by_host.items()}
        used[shared_group_of(view, placement) or placement.dataset].update(sizes)
    return used


def _describe_unit(tenant: TenantId, key: UnitId, unit: Unit) -> str:
    if key == TOGETHER:
        return "its datasets with spread=together"
    part = "a shard" if key.group in unit.datasets else f"bucket {key.part}"
    return f"{part} of {', '.join(f'{tenant}.{name}' for name in sorted(unit.datasets))}"


def _describe_obstacle(
    receiving: list[WorkerId], ledger: Ledger, unit: Unit, subject: str, candidates: list[WorkerId]
) -> str:
    if not receiving:
        return "every other host is draining, offline or unreachable"
    if not candidates:
        return f"every other host already has a replica of {subject}"
    shortages = dict.fromkeys(ledger.shortage(w, unit.shards) for w in candidates)
    listed = "; ".join(list(shortages)[:_MAX_LISTED_HOSTS])
    return f"no other host has room for {subject} ({mib(ledger.bytes_of(unit.shards))}): {listed}"


def _cold_obstacle(view: ClusterView, ledger: Ledger, source: WorkerId) -> str:
    """Return why the tenant's cold executor or rollup files cannot leave the host `source`.

    Return '' if nothing prevents them from leaving. The rollup files in question are those of cold
    shards. These files and the cold executor need no `Move` record, because the master places them
    on other hosts anyway when their host is draining.
    """
    if source in cold_hosts(view, ledger.tenant):
        size = mib(ledger.quota.cold_memory_bytes)
        return f"no other host has {size} free for its cold executor (cold_memory_bytes)"
    draining = draining_hosts(view)
    for record in view.records(EpochRollups, ledger.tenant):
        serving = view.serving(record.dataset_id)
        for stored in record.rollups if serving and serving.epoch == record.epoch else ():
            if any(source in file.hosts and draining >= set(file.hosts) for file in stored.files):
                return f"no other host has room for rollup {stored.rollup.name} of {record.dataset}"
    return ""


def is_leaving_full_host(view: ClusterView, tenant: TenantId) -> bool:
    """Return whether the tenant's replicas are moving off a full host, or are about to.

    An epoch whose load has failed there then waits for the move instead of failing.
    """
    for source in full_hosts(view):
        if (move := view.find(Move, move_path(tenant, source))) is not None:
            if move.state in ACTIVE_STATES:
                return True
            continue
        with suppress(QuotaExceeded):
            if plan_drain(view, source, tenant) is not None:
                return True
    return False


def can_drain(view: ClusterView, source: WorkerId) -> bool:
    """Return whether all replicas on `source` would fit on the other hosts."""

    def written(view: ClusterView, *records: Drain | Placement) -> ClusterView:
        return apply_commit(
            view, Commit(requirements=(), changes=tuple(map(Put, records)), because="")
        )

    view = written(view, Drain(worker=source, cause=DrainCause.RETIREMENT))
    for tenant in tenants_on(view, source):
        try:
            move = plan_drain(view, source, tenant)
        except QuotaExceeded:
            return False
        if move is not None:
            if not move.empties_source and len(move.units) < MAX_UNITS:
                return False
            view = written(view, *extended_placements(view, move))
        if source in cold_hosts(view, tenant):
            return False
    return True

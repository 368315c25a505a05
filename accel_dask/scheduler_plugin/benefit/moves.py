"""Builds the commits that load (admit) and evict shards of a serving epoch.

Only the epoch's placement changes. Cold executors can read every shard of the epoch, so all shards
stay queryable throughout. To stay within the memory budget, new shards are loaded only after the
files of evicted shards have been deleted.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.commit import Commit, Put, Requirement
from accel_dask.model.counted import counted
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.guarantees import quotas_unchanged
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.serving.placement import FailedAdmission, Placement
from accel_dask.scheduler_plugin.benefit.ledgers import Served
from accel_dask.scheduler_plugin.benefit.policy import Shard
from accel_dask.scheduler_plugin.benefit.survey import eligible_hosts
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.round import Round, host_is_same, replica_failure, serving_plans
from accel_dask.scheduler_plugin.shard_stats import with_measurements

_COLD_BECAUSE: Final = "memory goes to the shards that save the most time (accel-dask residency)"
_REASON_CHARACTERS: Final = 300


def evict(round_: Round, current: Served, shards: Iterable[Shard]) -> Commit | None:
    """Return the commit that evicts `shards`, or None if they are all cold already."""
    placed = dict(current.placement.hosts)
    leaving = [shard.shard_id for shard in shards if placed.get(shard.shard_id)]
    if not leaving:
        return None
    action = f"evicts {counted(len(leaving), 'shard')}"
    return _commit(
        round_, current, _with_hosts(current.placement, dict.fromkeys(leaving, ())), action
    )


def are_released(view: ClusterView, evicted: Iterable[Shard]) -> bool:
    """Return whether the hosts have deleted the files of the `evicted` shards.

    Files that a host still needs are ignored. For example, another epoch may use them.
    """
    return not any(
        replica.worker in shard.hosts
        and shard.shard_id not in view.wanted_shards.get(replica.worker, ())
        for shard in evicted
        for replica in view.ready_replicas(shard.shard_id)
    )


def admit(round_: Round, current: Served, shards: Sequence[Shard]) -> Commit | None:
    """Return a commit that starts loading `shards`, or as many of them as fit in memory.

    Return None if none of them can be loaded now.
    """
    view, cold = round_.view, current.placement.cold_shards
    budget = Ledger(view, current.epoch.tenant, keeps_rollups=True)
    eligible = frozenset(eligible_hosts(view, current))
    incoming: dict[ShardId, tuple[WorkerId, ...]] = {}
    excess: dict[WorkerId, list[int]] = {}
    for shard in shards:
        if shard.shard_id not in cold or not eligible.issuperset(shard.hosts):
            continue
        # Each load may exceed its estimated size by an equal share of the remaining memory.
        counted_bytes = budget.sizes[shard.shard_id]
        more = max(0, shard.worth.size_bytes - counted_bytes)
        growing = {host: [*excess.get(host, ()), more] for host in shard.hosts}
        if counted_bytes * len(shard.hosts) <= budget.room_in_all and all(
            counted_bytes + max(loads) * len(loads) <= budget.room(host)
            for host, loads in growing.items()
        ):
            incoming[shard.shard_id] = shard.hosts
            excess |= growing
            for host in shard.hosts:
                budget.add(host, (shard.shard_id,))
    if not incoming:
        return None
    action = f"admits {counted(len(incoming), 'shard')} to memory"
    hosts = (host_is_same(view, host) for host in sorted(excess))
    moved = _with_hosts(current.placement, incoming)
    return _commit(round_, current, moved, action, quotas_unchanged(view), *hosts)


def end_warming(round_: Round, epoch: Epoch, placement: Versioned[Placement]) -> Iterator[Commit]:
    """Yield a commit that records whether cold shards were successfully loaded into memory.

    Yield nothing while the shards are still loading. Loading has succeeded when executors have
    opened the shards for queries. A shard that cannot be loaded becomes cold again.
    """
    view, record = round_.view, placement.record
    warming = frozenset(record.warming)
    incoming = replace(record, hosts=tuple(pair for pair in record.hosts if pair[0] in warming))
    failed = replica_failure(
        view, replace(placement, record=incoming), round_.settings.load_attempts
    )
    requirements = (epoch.path, record.path)
    if failed is not None:
        failure = FailedAdmission(
            shard_id=failed.shard_id,
            at_ns=round_.now_ns,
            reason=f"{failed.error_code}: {failed.reason}"[:_REASON_CHARACTERS],
            is_too_large=failed.error_code == QuotaExceeded.code,
        )
        moved = replace(_with_hosts(record, {failed.shard_id: ()}), failed_admission=failure)
        because = f"{epoch} leaves shard {failed.shard_id} cold: {failure.reason}"
        yield round_.commit(because, (*requirements, failed.path), Put(moved))
    elif orphaned := [
        s for s, hosts in incoming.hosts if not any(h in view.workers for h in hosts)
    ]:
        because = f"{epoch} leaves {counted(len(orphaned), 'shard')} cold: their host was lost"
        yield round_.commit(
            because, requirements, Put(_with_hosts(record, dict.fromkeys(orphaned, ())))
        )
    elif serving_plans(view, epoch, incoming) is not None:
        measured = with_measurements(view, epoch, record)
        yield round_.commit(
            f"{epoch} serves {counted(len(warming), 'more shard')} from memory",
            requirements,
            Put(replace(record, warming=())),
            *([Put(measured)] if measured != epoch else []),
        )


def _with_hosts(placement: Placement, changed: dict[ShardId, tuple[WorkerId, ...]]) -> Placement:
    hosts = tuple((shard, changed.get(shard, workers)) for shard, workers in placement.hosts)
    warming = {*placement.warming, *changed}
    return replace(
        placement,
        hosts=hosts,
        warming=tuple(shard for shard, workers in hosts if workers and shard in warming),
        cold_because="" if all(workers for _, workers in hosts) else _COLD_BECAUSE,
    )


def _commit(
    round_: Round, current: Served, moved: Placement, action: str, *requires: Requirement
) -> Commit:
    return round_.commit(
        f"{current.epoch} {action}; see `accel-dask residency {current.dataset.dataset_id}`",
        (current.dataset.path, current.epoch.path, moved.path, *requires),
        Put(moved),
    )

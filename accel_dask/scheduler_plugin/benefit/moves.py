"""The commits that move shards of a served epoch, whose placement alone changes. Pure.

Cold executors read all shards of the epoch, so each has somebody to answer for it throughout.
Victims leave first, and others come when their files are gone: no budget is exceeded on the way.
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

_COLD_BECAUSE: Final = "memory goes to the shards that save most (accel-dask residency)"
_REASON_CHARACTERS: Final = 300


def evict(round_: Round, now: Served, shards: Iterable[Shard]) -> Commit | None:
    """None: all of `shards` are cold already."""
    placed = dict(now.placement.hosts)
    leaving = [shard.shard_id for shard in shards if placed.get(shard.shard_id)]
    if not leaving:
        return None
    what = f"evicts {counted(len(leaving), 'shard')}"
    return _commit(round_, now, _with_hosts(now.placement, dict.fromkeys(leaving, ())), what)


def are_released(view: ClusterView, evicted: Iterable[Shard]) -> bool:
    """Whether hosts have removed the files of `evicted`, unless others want them."""
    return not any(
        replica.worker in shard.hosts
        and shard.shard_id not in view.wanted_shards.get(replica.worker, ())
        for shard in evicted
        for replica in view.ready_replicas(shard.shard_id)
    )


def admit(round_: Round, now: Served, shards: Sequence[Shard]) -> Commit | None:
    """Hosts for as many of `shards` as can be loaded side by side; None: for none."""
    view, cold = round_.view, now.placement.cold_shards
    budget, eligible = Ledger(view, now.epoch.tenant), frozenset(eligible_hosts(view, now))
    coming: dict[ShardId, tuple[WorkerId, ...]] = {}
    excess: dict[WorkerId, list[int]] = {}
    for shard in shards:
        if shard.shard_id not in cold or not eligible.issuperset(shard.hosts):
            continue
        # A load may grow beyond what is counted for it by an equal share of what is left.
        counted_bytes = budget.sizes[shard.shard_id]
        more = max(0, shard.worth.size_bytes - counted_bytes)
        growing = {host: [*excess.get(host, ()), more] for host in shard.hosts}
        if counted_bytes * len(shard.hosts) <= budget.room_in_all and all(
            counted_bytes + max(loads) * len(loads) <= budget.room(host)
            for host, loads in growing.items()
        ):
            coming[shard.shard_id] = shard.hosts
            excess |= growing
            for host in shard.hosts:
                budget.add(host, (shard.shard_id,))
    if not coming:
        return None
    what = f"admits {counted(len(coming), 'shard')} to memory"
    hosts = (host_is_same(view, host) for host in sorted(excess))
    moved = _with_hosts(now.placement, coming)
    return _commit(round_, now, moved, what, quotas_unchanged(view), *hosts)


def end_warming(
    round_: Round, complete: Epoch, placement: Versioned[Placement]
) -> Iterator[Commit]:
    """Ends admissions: executors have the shards, or one cannot be loaded and is cold again.
    `complete`: the served epoch with what its replicas know."""
    view, record = round_.view, placement.record
    warming = frozenset(record.warming)
    coming = replace(record, hosts=tuple(pair for pair in record.hosts if pair[0] in warming))
    failed = replica_failure(view, replace(placement, record=coming), round_.settings.load_attempts)
    rests_on = (complete.path, record.path)
    if failed is not None:
        failure = FailedAdmission(
            shard_id=failed.shard_id,
            at_ns=round_.now_ns,
            reason=f"{failed.error_code}: {failed.reason}"[:_REASON_CHARACTERS],
            is_too_large=failed.error_code == QuotaExceeded.code,
        )
        moved = replace(_with_hosts(record, {failed.shard_id: ()}), failed_admission=failure)
        because = f"{complete} leaves shard {failed.shard_id} cold: {failure.reason}"
        yield round_.commit(because, (*rests_on, failed.path), Put(moved))
    elif homeless := [s for s, hosts in coming.hosts if not any(h in view.workers for h in hosts)]:
        because = f"{complete} leaves {counted(len(homeless), 'shard')} cold: their host is gone"
        yield round_.commit(
            because, rests_on, Put(_with_hosts(record, dict.fromkeys(homeless, ())))
        )
    elif serving_plans(view, complete, coming) is not None:
        measured = with_measurements(view, complete, record)
        yield round_.commit(
            f"{complete} serves {counted(len(warming), 'more shard')} from memory",
            rests_on,
            Put(replace(record, warming=())),
            *([Put(measured)] if complete.rollups or measured != complete else []),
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
    round_: Round, now: Served, moved: Placement, what: str, *requires: Requirement
) -> Commit:
    return round_.commit(
        f"{now.epoch} {what}; `accel-dask residency {now.dataset.dataset_id}` says why",
        (now.dataset.path, now.epoch.path, moved.path, *requires),
        Put(moved),
    )

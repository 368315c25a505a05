"""Which hosts hold each shard of an epoch: for a new one, and when hosts come and go. Pure.

Nothing moves that need not: what a live host holds stays there. A slot of a host that is gone
is given to another one, or, where no host has room, kept for its return.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Spread
from accel_dask.model.datasets.epoch import EpochState, ShardSummary
from accel_dask.model.ids import DatasetId, ShardId, TenantId, WorkerId
from accel_dask.model.serving.placement import Placement
from accel_dask.scheduler_plugin.placement.budget import Ledger, ranked, ways_to_hold_less

Hosts = tuple[tuple[ShardId, tuple[WorkerId, ...]], ...]
"""The hosts of each shard, as in `Placement.hosts`."""

SAMPLE_HOSTS: Final = 64
"""Hosts whose free memory is compared at once."""
_MAX_TOLD: Final = 8
"""Hosts whose shortage an error tells."""


def place(
    view: ClusterView,
    dataset: Dataset,
    shards: Sequence[ShardSummary],
    current: Placement | None = None,
) -> Hosts:
    """Hosts for `shards`: `dataset.replicas` of each, fewer where fewer hosts live.

    With `current`, the epoch's placement so far, its live hosts stay.

    Raises:
        QuotaExceeded: no host is alive, or the tenant's or the hosts' memory does not hold it.
    """
    ledger = Ledger(view, dataset.tenant, shards, wants_cold=dataset.cold is ColdPolicy.ALLOW)
    if not ledger.hosts:
        raise QuotaExceeded(
            f"{dataset.dataset_id}: no host is alive, so there is no memory to load it into; "
            "start a worker host"
        )
    before = dict(current.hosts) if current else {}
    if dataset.spread is Spread.TOGETHER:
        hosts = _together(view, ledger, dataset, shards, before)
    else:
        hosts = _spread(view, ledger, dataset, shards, before)
    return tuple((shard.shard_id, hosts[shard.shard_id]) for shard in shards)


def _together(
    view: ClusterView,
    ledger: Ledger,
    dataset: Dataset,
    shards: Sequence[ShardSummary],
    before: dict[ShardId, tuple[WorkerId, ...]],
) -> dict[ShardId, tuple[WorkerId, ...]]:
    """All shards on the same hosts: those that hold the tenant's other such datasets."""
    shard_ids = [shard.shard_id for shard in shards]
    named = tuple(
        worker
        for worker in _in_order(w for shard_id in shard_ids for w in before.get(shard_id, ()))
        if all(worker in before.get(shard_id, ()) for shard_id in shard_ids)
    )
    chosen = [worker for worker in named if worker in view.workers]
    wanted = min(dataset.replicas, len(ledger.hosts))
    candidates = _together_candidates(view, ledger, dataset)
    while len(chosen) < wanted and (candidate := next(candidates, None)):
        worker, is_fixed = candidate
        if worker in chosen:
            continue
        shortage = ledger.shortage(worker, shard_ids)
        if not shortage:
            chosen.append(worker)
        elif is_fixed:
            raise _no_room(dataset, f"{shortage}; the tenant's other datasets are there")
    if len(chosen) < wanted:
        raise _no_room(dataset, _shortages(ledger, shard_ids, chosen))
    hosts = _with_absent(chosen, named, dataset.replicas)
    return dict.fromkeys(shard_ids, hosts)


def _together_candidates(
    view: ClusterView, ledger: Ledger, dataset: Dataset
) -> Iterator[tuple[WorkerId, bool]]:
    """Live hosts, best first, and whether the choice is forced by another dataset.

    The order is the same for every dataset of the group, so that they meet: most datasets of
    the group first, then most of its bytes, then the emptiest host of a sample.
    """
    datasets: dict[WorkerId, set[DatasetId]] = {}
    members: dict[WorkerId, set[ShardId]] = {}
    group: set[ShardId] = set()
    for placement in _group(view, dataset.tenant):
        for worker, shard_ids in placement.by_host.items():
            group.update(shard_ids)
            datasets.setdefault(worker, set()).add(placement.dataset_id)
            members.setdefault(worker, set()).update(shard_ids)

    def rank(worker: WorkerId) -> tuple[int, int, bool, int, WorkerId]:
        return (
            -len(datasets.get(worker, ())),
            -ledger.bytes_of(members.get(worker, ())),
            bool(ledger.shortage(worker, group)),
            -ledger.host_free_bytes(worker),
            worker,
        )

    for worker in sorted((worker for worker in datasets if worker in view.workers), key=rank):
        yield worker, bool(datasets[worker] - {dataset.dataset_id})
    short = []
    for sample in _samples(ledger):
        for _, worker in sorted(
            (-ledger.host_free_bytes(w), w) for w in sample if w not in datasets
        ):
            if ledger.shortage(worker, group):
                short.append(worker)
            else:
                yield worker, False
    yield from ((worker, False) for worker in short)


def _samples(ledger: Ledger) -> list[list[WorkerId]]:
    """All live hosts, in groups of the tenant's own. The emptiest of a few dozen hosts is nearly
    as empty as the emptiest of a thousand, and a placement that reads few hosts is made again
    less often. Later groups are for when the first has no room."""
    hosts = ranked(ledger.tenant, ledger.hosts)
    return [hosts[first : first + SAMPLE_HOSTS] for first in range(0, len(hosts), SAMPLE_HOSTS)]


def _group(view: ClusterView, tenant: TenantId) -> Iterable[Placement]:
    """Placements of the tenant's TOGETHER datasets that stay: not those of retiring epochs."""
    for placement in view.records(Placement, tenant):
        dataset = view.dataset(placement.dataset_id)
        epoch = view.epoch(placement.dataset_id, placement.epoch)
        if (
            dataset is not None
            and dataset.spread is Spread.TOGETHER
            and epoch is not None
            and epoch.state not in {EpochState.RETAINED, EpochState.RETIRING}
        ):
            yield placement


def _spread(
    view: ClusterView,
    ledger: Ledger,
    dataset: Dataset,
    shards: Sequence[ShardSummary],
    before: dict[ShardId, tuple[WorkerId, ...]],
) -> dict[ShardId, tuple[WorkerId, ...]]:
    """Each shard on its own hosts, largest first, each to the host with the fewest bytes of
    this epoch."""
    wanted = min(dataset.wanted_replicas, len(ledger.hosts))
    laid = dict.fromkeys(ledger.hosts, 0)
    order = sorted(shards, key=lambda s: (-ledger.sizes[s.shard_id], s.shard_id))
    chosen: dict[ShardId, list[WorkerId]] = {}
    for shard in order:
        chosen[shard.shard_id] = _kept(view, ledger, shard.shard_id, before, wanted, laid)
        for worker in chosen[shard.shard_id]:
            laid[worker] += ledger.sizes[shard.shard_id]
    _add_replicas(ledger, dataset, chosen, wanted, laid)
    # A host that is gone keeps its name in the placement, except where every host counts: then
    # it is placed on again when it is back.
    at_most = 0 if dataset.spread is Spread.EVERYWHERE else dataset.replicas
    return {
        shard_id: _with_absent(kept, before.get(shard_id, ()), at_most)
        for shard_id, kept in chosen.items()
    }


def _add_replicas(
    ledger: Ledger,
    dataset: Dataset,
    chosen: dict[ShardId, list[WorkerId]],
    wanted: int,
    laid: dict[WorkerId, int],
) -> None:
    """Add hosts to `chosen` until each shard has `wanted`."""
    sample_of = {w: number for number, sample in enumerate(_samples(ledger)) for w in sample}

    def rank(worker: WorkerId) -> tuple[int, int, float, WorkerId]:
        return laid[worker], sample_of[worker], -ledger.host_free_bytes(worker), worker

    # A host's free memory is read when its sample's turn has come.
    heap = sorted((laid[w], number, -math.inf, w) for w, number in sample_of.items())
    for shard_id, kept in chosen.items():
        asked = []
        while len(kept) < wanted:
            if not heap:
                raise _no_room(dataset, _shortages(ledger, (shard_id,), kept))
            while heap[0][2] == -math.inf:
                heapq.heapreplace(heap, rank(heap[0][-1]))
            worker = heapq.heappop(heap)[-1]
            asked.append(worker)
            if worker not in kept and not ledger.shortage(worker, (shard_id,)):
                ledger.add(worker, (shard_id,))
                laid[worker] += ledger.sizes[shard_id]
                kept.append(worker)
        for worker in asked:
            heapq.heappush(heap, rank(worker))


def _kept(
    view: ClusterView,
    ledger: Ledger,
    shard_id: ShardId,
    before: dict[ShardId, tuple[WorkerId, ...]],
    wanted: int,
    laid: dict[WorkerId, int],
) -> list[WorkerId]:
    """Live hosts that keep the shard: all of its placement so far, else up to `wanted` that
    hold it for the tenant already."""
    stay = [worker for worker in before.get(shard_id, ()) if worker in view.workers]
    if stay:
        return stay
    ready = {replica.worker for replica in view.ready_replicas(shard_id)}
    holding = [w for w, held in ledger.of_tenant.items() if shard_id in held and w in laid]
    holding.sort(key=lambda w: (w not in ready, laid[w], w))
    return holding[:wanted]


def _with_absent(
    chosen: Sequence[WorkerId], named: Sequence[WorkerId], replicas: int
) -> tuple[WorkerId, ...]:
    """`chosen`, and while there are fewer than `replicas`, hosts named before that are gone."""
    absent = [worker for worker in named if worker not in chosen]
    return (*chosen, *absent[: max(0, replicas - len(chosen))])


def _in_order(workers: Iterable[WorkerId]) -> tuple[WorkerId, ...]:
    return tuple(dict.fromkeys(workers))


def _shortages(ledger: Ledger, shards: Iterable[ShardId], taken: Sequence[WorkerId]) -> str:
    shard_ids = tuple(shards)
    told = (ledger.shortage(w, shard_ids) for w in ledger.hosts if w not in taken)
    first = list(islice(filter(None, told), _MAX_TOLD + 1))
    if len(first) > _MAX_TOLD:
        first[-1] = "other hosts have no room either"
    return "; ".join(first)


def _no_room(dataset: Dataset, shortages: str) -> QuotaExceeded:
    return QuotaExceeded(
        f"no room for {_count(dataset)} of every shard of {dataset.dataset_id}: "
        f"{shortages}. Raise the tenant's memory_bytes_per_host, add a host, "
        f"{ways_to_hold_less(dataset)}"
    )


def _count(dataset: Dataset) -> str:
    if dataset.spread is Spread.EVERYWHERE:
        return "a replica on every host"
    return counted(dataset.replicas, "replica")

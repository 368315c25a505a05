"""Chooses the hosts of each shard, for a new epoch or when hosts join or leave.

This module never removes a shard from a live host; the `moves` package does that. A lost host's
replicas are assigned to other hosts. If no other host has room, the replicas stay assigned to the
lost host until it returns. New replicas avoid draining hosts, and zones that already have a
replica, unless no other host has room.

The functions in this module have no side effects.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from operator import itemgetter
from typing import Final

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Spread
from accel_dask.model.datasets.epoch import EpochState, ShardSummary
from accel_dask.model.ids import DatasetId, ShardId, TenantId, WorkerId
from accel_dask.model.moves import active_move, draining_hosts, zone_sharers, zones
from accel_dask.model.serving.placement import Placement
from accel_dask.model.views.view import derived
from accel_dask.scheduler_plugin.placement.budget import Ledger, memory_remedies, ranked

Hosts = tuple[tuple[ShardId, tuple[WorkerId, ...]], ...]
"""The hosts of each shard, as in `Placement.hosts`."""
_Drawbacks = tuple[bool, int]

SAMPLE_HOSTS: Final = 64
"""The number of hosts to compare at a time when searching for free memory."""
_MAX_LISTED_HOSTS: Final = 8
"""The maximum number of hosts that are listed in an error about insufficient memory."""


def place(
    view: ClusterView,
    dataset: Dataset,
    shards: Sequence[ShardSummary],
    current: Placement | None = None,
) -> Hosts:
    """Choose `dataset.replicas` hosts for each of `shards`, or fewer if fewer hosts are alive.

    Pass the epoch's existing placement, if any, as `current`. Shards then stay on their live hosts.

    Raises:
        QuotaExceeded: If no host is alive, or the shards do not fit in the tenant's or the hosts'
            memory.
    """
    may_be_cold = dataset.cold is ColdPolicy.ALLOW
    ledger = Ledger(
        view,
        dataset.tenant,
        shards,
        wants_cold=may_be_cold,
        keeps_rollups=may_be_cold and current is None,
    )
    if not ledger.hosts:
        raise QuotaExceeded(
            f"Cannot load {dataset.dataset_id} because no host is alive. Start a worker host."
        )
    if not ledger.open_hosts:
        raise QuotaExceeded(
            f"Cannot load {dataset.dataset_id} because every host is draining. Start a worker "
            "host, or run `accel-dask worker resume`."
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
    """Choose hosts for a dataset with `spread=together`.

    Each chosen host gets all shards. All of a tenant's `spread=together` datasets share one set of
    hosts.
    """
    shard_ids = [shard.shard_id for shard in shards]
    named = tuple(
        worker
        for worker in _in_order(w for shard_id in shard_ids for w in before.get(shard_id, ()))
        if all(worker in before.get(shard_id, ()) for shard_id in shard_ids)
    )
    chosen = [worker for worker in named if worker in view.workers]
    wanted = min(dataset.replicas, len(ledger.open_hosts))
    candidates = _together_candidates(view, ledger, dataset, chosen)
    while len(chosen) < wanted and (candidate := next(candidates, None)):
        worker, is_fixed = candidate
        if worker in chosen:
            continue
        shortage = ledger.shortage(worker, shard_ids)
        if not shortage:
            chosen.append(worker)
        elif is_fixed:
            raise _no_room(
                dataset,
                f"{shortage}; this dataset must share that host with the tenant's other datasets",
            )
    if len(chosen) < wanted:
        raise _no_room(dataset, _shortages(ledger, shard_ids, chosen))
    hosts = _with_absent(chosen, named, dataset.replicas)
    return dict.fromkeys(shard_ids, hosts)


def _together_candidates(
    view: ClusterView, ledger: Ledger, dataset: Dataset, chosen: Collection[WorkerId]
) -> Iterator[tuple[WorkerId, bool]]:
    """Yield the live hosts in order of preference for a dataset with `spread=together`.

    Each host comes with a flag. The flag is True if the host already stores one of the tenant's
    `spread=together` datasets.

    All of a tenant's `spread=together` datasets use this order, so they end up on one set of hosts.
    The hosts that already store such datasets come first, ordered by the number of datasets and
    then by their size. The other hosts follow in groups (see `_samples`), and each group is ordered
    by free memory. `chosen` contains the hosts that the caller has accepted so far.

    While shards are being moved to another host, this order still prefers the old host, until the
    move removes the shards from it. The code that runs the move adds the new host to each new
    epoch.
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

    move = active_move(view, dataset.tenant)
    surplus = move.surplus(move.group_target) if move else None
    current = [worker for worker in ledger.open_hosts if worker in datasets]
    for worker in sorted((worker for worker in current if worker != surplus), key=rank):
        yield worker, bool(datasets[worker] - {dataset.dataset_id})
    later: list[tuple[tuple[bool, bool, int], WorkerId]] = []
    for sample in _samples(ledger):
        for _, worker in sorted(
            (-ledger.host_free_bytes(w), w) for w in sample if w not in datasets
        ):
            is_draining, sharers = _drawbacks(view, worker, chosen)
            drawbacks = (is_draining, bool(ledger.shortage(worker, group)), sharers)
            if any(drawbacks):
                later.append((drawbacks, worker))
            else:
                yield worker, False
    yield from ((worker, False) for _, worker in sorted(later, key=itemgetter(0)))
    yield from ((worker, False) for worker in current if worker == surplus)


def _drawbacks(view: ClusterView, worker: WorkerId, others: Collection[WorkerId]) -> _Drawbacks:
    """Return a pair: whether `worker` is draining, and how many of `others` are in its zone.

    `others` lists the hosts that store the shard's other replicas. If every zone already has a
    replica, sharing a zone is unavoidable, so the count is reported as 0.
    """
    sharers = zone_sharers(view, worker, others)
    if sharers and len(set(map(zones(view).get, others)) - {None}) == _zone_count(view):
        sharers = 0
    return worker in draining_hosts(view), sharers


@derived()
def _zone_count(view: ClusterView) -> int:
    return len(set(zones(view).values()))


def _samples(ledger: Ledger) -> list[list[WorkerId]]:
    """Divide the live hosts into groups, in a pseudo-random order that is specific to the tenant.

    Placement looks for the emptiest host in the first group, and uses later groups only if the
    first has no room. The result is nearly as good as comparing all hosts.
    """
    hosts = ranked(ledger.tenant, ledger.open_hosts)
    return [hosts[first : first + SAMPLE_HOSTS] for first in range(0, len(hosts), SAMPLE_HOSTS)]


def _group(view: ClusterView, tenant: TenantId) -> Iterable[Placement]:
    """Yield the placements of the tenant's datasets that have `spread=together`.

    Epochs that have been replaced by a newer epoch are skipped.
    """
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
    """Choose hosts for each shard separately, so that the epoch is balanced across hosts.

    The largest shards are placed first. Each shard goes to the hosts that store the least of this
    epoch so far.
    """
    wanted = min(dataset.wanted_replicas, len(ledger.open_hosts))
    placed_bytes = Counter(dict.fromkeys(ledger.open_hosts, 0))
    move = active_move(view, dataset.tenant)
    order = sorted(shards, key=lambda s: (-ledger.sizes[s.shard_id], s.shard_id))
    chosen: dict[ShardId, list[WorkerId]] = {}
    for shard in order:
        key = (dataset.name, shard.shard_id)
        surplus = move.surplus(move.shard_targets.get(key)) if move else None
        stay = [worker for worker in before.get(shard.shard_id, ()) if worker in view.workers]
        chosen[shard.shard_id] = (
            stay or _existing_hosts(view, ledger, shard.shard_id, placed_bytes, surplus)[:wanted]
        )
        for worker in chosen[shard.shard_id]:
            placed_bytes[worker] += ledger.sizes[shard.shard_id]
    _add_replicas(ledger, dataset, chosen, wanted, placed_bytes, partial(_drawbacks, view))
    # Keep lost hosts in the placement, except for an EVERYWHERE dataset. The shards of an
    # EVERYWHERE dataset are placed on a returning host anyway.
    at_most = 0 if dataset.spread is Spread.EVERYWHERE else dataset.replicas
    return {
        shard_id: _with_absent(assigned, before.get(shard_id, ()), at_most)
        for shard_id, assigned in chosen.items()
    }


def _add_replicas(
    ledger: Ledger,
    dataset: Dataset,
    chosen: dict[ShardId, list[WorkerId]],
    wanted: int,
    placed_bytes: dict[WorkerId, int],
    drawbacks: Callable[[WorkerId, Collection[WorkerId]], _Drawbacks],
) -> None:
    """Assign hosts to each shard until the shard has `wanted` replicas.

    `chosen` maps each shard to its hosts, and is updated in place.
    """
    sample_of = {w: number for number, sample in enumerate(_samples(ledger)) for w in sample}

    def rank(worker: WorkerId) -> tuple[int, int, float, WorkerId]:
        return placed_bytes[worker], sample_of[worker], -ledger.host_free_bytes(worker), worker

    # Delay reading a host's free memory until the search reaches the host's group.
    heap = sorted((placed_bytes[w], number, -math.inf, w) for w, number in sample_of.items())
    for shard_id, assigned in chosen.items():
        popped, later = [], list[WorkerId]()
        while len(assigned) < wanted:
            if heap:
                while heap[0][2] == -math.inf:
                    heapq.heapreplace(heap, rank(heap[0][-1]))
                worker = heapq.heappop(heap)[-1]
                popped.append(worker)
                if any(drawbacks(worker, assigned)):
                    later.append(worker)
                    continue
            elif later:
                worker = min(later, key=lambda w: drawbacks(w, assigned))
                later.remove(worker)
            else:
                raise _no_room(dataset, _shortages(ledger, (shard_id,), assigned))
            if worker not in assigned and not ledger.shortage(worker, (shard_id,)):
                ledger.add(worker, (shard_id,))
                placed_bytes[worker] += ledger.sizes[shard_id]
                assigned.append(worker)
        for worker in popped:
            heapq.heappush(heap, rank(worker))


def _existing_hosts(
    view: ClusterView,
    ledger: Ledger,
    shard_id: ShardId,
    placed_bytes: dict[WorkerId, int],
    surplus: WorkerId | None,
) -> list[WorkerId]:
    """Return the hosts that already store the shard for this tenant, best first.

    While a shard is being moved between hosts, it temporarily has one replica too many. `surplus`
    is the host of that extra replica, and comes last.
    """
    ready = {replica.worker for replica in view.ready_replicas(shard_id)}
    holding = [
        w for w, on_host in ledger.of_tenant.items() if shard_id in on_host and w in placed_bytes
    ]
    holding.sort(key=lambda w: (w == surplus, w not in ready, placed_bytes[w], w))
    return holding


def _with_absent(
    chosen: Sequence[WorkerId], named: Sequence[WorkerId], replicas: int
) -> tuple[WorkerId, ...]:
    """Return a shard's hosts: the `chosen` hosts first, and then hosts that have been lost.

    The `named` argument lists the shard's previous hosts. A previous host counts as lost if it is
    not in `chosen`. Lost hosts are kept in case they return, but they never extend the result
    beyond `replicas` hosts.
    """
    absent = [worker for worker in named if worker not in chosen]
    return (*chosen, *absent[: max(0, replicas - len(chosen))])


def _in_order(workers: Iterable[WorkerId]) -> tuple[WorkerId, ...]:
    return tuple(dict.fromkeys(workers))


def _shortages(ledger: Ledger, shards: Iterable[ShardId], taken: Sequence[WorkerId]) -> str:
    shard_ids = tuple(shards)
    shortages = (ledger.shortage(w, shard_ids) for w in ledger.open_hosts if w not in taken)
    first = list(islice(filter(None, shortages), _MAX_LISTED_HOSTS + 1))
    if len(first) > _MAX_LISTED_HOSTS:
        first[-1] = "the other hosts have no room either"
    return "; ".join(first)


def _no_room(dataset: Dataset, shortages: str) -> QuotaExceeded:
    return QuotaExceeded(
        f"There is no room for {_count(dataset)} of every shard of {dataset.dataset_id}: "
        f"{shortages}. Raise the tenant's memory_bytes_per_host, add a host, "
        f"{memory_remedies(dataset)}"
    )


def _count(dataset: Dataset) -> str:
    if dataset.spread is Spread.EVERYWHERE:
        return "a replica on every host"
    return counted(dataset.replicas, "replica")

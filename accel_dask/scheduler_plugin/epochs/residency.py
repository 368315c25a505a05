"""Chooses the shards to load into memory when a new epoch is created.

The `benefit` package later loads and evicts shards according to how they are used.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.distribution import Distribution
from accel_dask.model.datasets.epoch import Epoch, ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.serving.placement import Placement
from accel_dask.scheduler_plugin.benefit.ledgers import pins_of
from accel_dask.scheduler_plugin.benefit.lineage import bounds_of, key_column, predecessors
from accel_dask.scheduler_plugin.placement.budget import Ledger, mib
from accel_dask.scheduler_plugin.placement.hosts import Hosts, place
from accel_dask.scheduler_plugin.placement.tenant_budget import admit


@dataclass(frozen=True, slots=True)
class Residency:
    """The hosts of each shard of an epoch. A shard without hosts is cold."""

    hosts: Hosts
    cold_because: str = ""
    is_short: bool = False
    """Whether a lack of memory forced some shards to stay cold. Shards that are cold because of the
    dataset's settings do not count.
    """

    @property
    def hot_count(self) -> int:
        return sum(1 for _, workers in self.hosts if workers)


def residency(
    view: ClusterView,
    dataset: Dataset,
    shards: Sequence[ShardSummary],
    columns: tuple[Column, ...] = (),
    distribution: Distribution | None = None,
) -> Residency:
    """Choose hosts for the shards of a new epoch.

    If the dataset allows cold reads, only as many shards are placed as `hot_shards` and the
    available memory permit. A dataset with a `distribution` never allows them.

    Raises:
        QuotaExceeded: If the shards do not fit and cold reads are not allowed, or if no host has
            enough memory for a cold executor.
    """
    if dataset.cold is ColdPolicy.REFUSE:
        return Residency(_place_all(view, dataset, shards, distribution))
    wanted = len(shards)
    because = ""
    is_short = False
    if dataset.hot_shards is not None and dataset.hot_shards < wanted:
        wanted = dataset.hot_shards
        because = f"hot_shards is {wanted}"
    try:
        hosts = _place_last(view, dataset, shards, wanted)
    except QuotaExceeded as error:
        is_short = True
        because = f"no more fit in memory: {error}"
        placed = dict(
            _place_most_that_fit(view, dataset, _best_last(view, dataset, shards, columns), wanted)
        )
        hosts = tuple((shard.shard_id, placed[shard.shard_id]) for shard in shards)
    if not because:
        return Residency(hosts)
    _check_cold_host(view, dataset, because)
    return Residency(hosts, because, is_short)


def _best_last(
    view: ClusterView, dataset: Dataset, shards: Sequence[ShardSummary], columns: tuple[Column, ...]
) -> Sequence[ShardSummary]:
    """Sort the shards by their priority for being in memory, with the highest priority last.

    Shards that are already in memory have the highest priority. They are followed by pinned shards,
    and then by shards that replace a shard in memory. Ties keep their original order. As a result,
    frequently read data stays in memory across a refresh.
    """
    if dataset.hot_shards is not None:
        return shards
    pinned, _ = pins_of(dataset, columns, tuple(shards))
    serving = view.serving_epoch(dataset.dataset_id)
    placement = view.placement(dataset.dataset_id, serving.number) if serving else None
    hot = {shard_id for shard_id, workers in placement.hosts if workers} if placement else set()
    old = serving.shards if serving else ()
    key = key_column(columns, old)
    before = predecessors(key, *([bounds_of(s, key) for s in some] for some in (old, shards)))
    successors = {
        shard.shard_id
        for shard, indexes in zip(shards, before, strict=True)
        if any(old[index].shard_id in hot for index in indexes)
    }
    return sorted(
        shards, key=lambda s: [s.shard_id in group for group in (hot, pinned, successors)]
    )


def _place_most_that_fit(
    view: ClusterView, dataset: Dataset, shards: Sequence[ShardSummary], too_many: int
) -> Hosts:
    """Assign hosts to as many of `shards` as fit in memory. The last shards have priority.

    The number is found by binary search. `too_many` is a number of shards that is known not to fit.
    """
    best = _place_last(view, dataset, shards, 0)
    fits = 0
    while too_many - fits > 1:
        count = (fits + too_many) // 2
        try:
            best = _place_last(view, dataset, shards, count)
        except QuotaExceeded:
            too_many = count
        else:
            fits = count
    return best


def _place_last(
    view: ClusterView, dataset: Dataset, shards: Sequence[ShardSummary], count: int
) -> Hosts:
    """Assign hosts to the last `count` shards, and leave the other shards cold."""
    hot = _place_all(view, dataset, shards[len(shards) - count :]) if count else ()
    return (*((shard.shard_id, ()) for shard in shards[: len(shards) - count]), *hot)


def _place_all(
    view: ClusterView,
    dataset: Dataset,
    shards: Sequence[ShardSummary],
    distribution: Distribution | None = None,
) -> Hosts:
    admit(view, dataset, shards)
    return place(view, dataset, shards, distribution=distribution)


def _check_cold_host(view: ClusterView, dataset: Dataset, because: str) -> None:
    ledger = Ledger(view, dataset.tenant, wants_cold=True)
    if ledger.cold_hosts:
        return
    raise QuotaExceeded(
        f"Cannot serve {dataset.dataset_id}. Some of its shards must be read from the source, "
        f"because {because.rstrip('.')}. To read them, tenant {dataset.tenant} needs a separate "
        "process (a cold executor), but no host has "
        f"{mib(ledger.quota.cold_memory_bytes)} free for it. Add a host or memory, or lower "
        "cold_memory_bytes."
    )


def place_again(
    view: ClusterView,
    dataset: Dataset,
    epoch: Epoch,
    placement: Placement,
    cold: frozenset[ShardId] | None = None,
) -> Hosts:
    """Reassign an existing epoch's shards to the current hosts.

    The shards in `cold` stay cold. By default, these are the shards that have no host.

    Raises:
        QuotaExceeded: If the shards of lost hosts do not fit on the remaining hosts.
    """
    cold = placement.cold_shards if cold is None else cold
    hot = [shard for shard in epoch.shards if shard.shard_id not in cold]
    declared = replace(dataset, replicas=epoch.replicas, cold=epoch.cold)
    hosts = dict(place(view, declared, hot, placement, epoch.distribution)) if hot else {}
    return tuple((shard.shard_id, hosts.get(shard.shard_id, ())) for shard in epoch.shards)


def left_cold(placement: Placement, shards: Iterable[ShardId], because: str) -> Placement:
    """Return a copy of `placement` in which `shards` have no hosts and are therefore cold."""
    gone = set(shards)
    hosts = tuple((shard, () if shard in gone else workers) for shard, workers in placement.hosts)
    return replace(placement, hosts=hosts, cold_because=placement.cold_because or because)


def describe_placement(placement: Placement) -> str:
    """Describe how many shards are cold and why, or return an empty string if none are."""
    cold = len(placement.cold_shards)
    if not cold:
        return ""
    return f"{cold} of {len(placement.hosts)} shards stay cold: {placement.cold_because}"

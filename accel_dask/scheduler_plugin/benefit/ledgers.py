"""Updates a dataset's shard statistics (its ledger) to match its serving epoch.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from accel_dask.errors import ConfigError
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import Epoch, ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.heat import DatasetLedger, LedgerEntry, Scanned
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.serving.placement import Placement
from accel_dask.scheduler_plugin.benefit.heat import NO_HEAT
from accel_dask.scheduler_plugin.benefit.lineage import bounds_of, key_column, predecessors
from accel_dask.scheduler_plugin.benefit.worth import growth_of, worths
from accel_dask.scheduler_plugin.round import is_declared

_FORMER_NAMES: Final = 16
_UNDERESTIMATED: Final = 1.5
"""If a shard turns out not to fit in memory, its estimated size is multiplied by this factor."""


class Served(NamedTuple):
    """A dataset with its serving epoch and that epoch's placement.

    The placement lists the hosts of each shard. This class is used only if the master loads and
    evicts the dataset's shards automatically.
    """

    dataset: Dataset
    epoch: Epoch
    placement: Placement


def served(view: ClusterView, name: DatasetId) -> Served | None:
    """Return a dataset with its serving epoch and that epoch's placement.

    Return None unless the master loads and evicts the dataset's shards automatically. Three
    conditions must hold: the dataset is being served, it allows cold reads, and its `hot_shards`
    option is not set.
    """
    dataset, epoch = view.dataset(name), view.serving_epoch(name)
    if dataset is None or epoch is None or not is_declared(view, name):
        return None
    placement = view.placement(name, epoch.number)
    if placement is None or any(
        one.cold is ColdPolicy.REFUSE or one.hot_shards is not None for one in (dataset, epoch)
    ):
        return None
    return Served(dataset, epoch, placement)


def pins_of(
    dataset: Dataset, columns: tuple[Column, ...], shards: tuple[ShardSummary, ...]
) -> tuple[frozenset[ShardId], str]:
    """Return (the IDs of the shards that `pin_where` keeps in memory, an error message).

    The message is empty unless `pin_where` is invalid.
    """
    if not dataset.pin_where:
        return frozenset(), ""
    # Imported late because it loads the SQL parser, which few masters need.
    from accel_dask.query_planner.prune.pins import pinned_shards

    try:
        return pinned_shards(dataset, columns, shards), ""
    except ConfigError as error:
        return frozenset(), str(error)


def followed(
    view: ClusterView,
    ledger: DatasetLedger | None,
    current: Served,
    reasons: Mapping[ShardId, str],
    now_ns: int,
) -> DatasetLedger:
    """Return `ledger` updated to match the dataset's current shards and their placement.

    Args:
        reasons: For each shard that was just loaded or evicted, the reason to record.
    """
    dataset, epoch, placement = current
    created = view.entries[dataset.path].create_revision
    if ledger is None or ledger.created != created:
        ledger = DatasetLedger(dataset_id=dataset.dataset_id, created=created, at_ns=now_ns)
    if [entry.shard_id for entry in ledger.entries] != [shard.shard_id for shard in epoch.shards]:
        ledger = inherited(ledger, epoch, now_ns)
    pinned, pin_error = pins_of(dataset, epoch.columns, epoch.shards)
    cold, entries, loaded = placement.cold_shards, [], Scanned()
    for previous in ledger.entries:
        entry, name = previous, previous.shard_id
        if entry.is_hot == (name in cold):
            because = reasons.get(name, "")
            entry = replace(entry, is_hot=name not in cold, since_ns=now_ns, because=because)
        file_bytes = entry.file_bytes
        for replica in view.ready_replicas(name):
            file_bytes = replica.file_bytes
            loaded += Scanned(replica.load_ms, entry.source_bytes)
        if (entry.file_bytes, entry.is_pinned) != (file_bytes, name in pinned):
            entry = replace(entry, file_bytes=file_bytes, is_pinned=name in pinned)
        entries.append(entry)
    ledger = replace(
        ledger,
        entries=tuple(entries),
        loaded=loaded if loaded.ms else ledger.loaded,
        replicas=max(1, min(epoch.replicas, len(view.workers))),
        guaranteed_bytes=dataset.guaranteed_bytes,
        held_up=pin_error,
    )
    return _with_failure(ledger, placement)


def inherited(ledger: DatasetLedger, epoch: Epoch, now_ns: int) -> DatasetLedger:
    """Return a copy of the shard statistics in `ledger` with one entry per shard of `epoch`.

    A new shard inherits the read counts of the shard that it replaces. If it replaces several
    shards, the counts come from the one with the most reads.
    """
    positions = {entry.shard_id: index for index, entry in enumerate(ledger.entries)}
    staying = {shard.shard_id for shard in epoch.shards}
    old_key = next((column for column in epoch.columns if column.name == ledger.key_column), None)
    key = key_column(epoch.columns, epoch.shards)
    before = predecessors(
        old_key,
        [(entry.lower, entry.upper) for entry in ledger.entries],
        [bounds_of(shard, old_key) for shard in epoch.shards],
    )
    rates = [worth.reads_per_hour for worth in worths(ledger)]
    entries, heat = [], []
    for shard, indexes in zip(epoch.shards, before, strict=True):
        index = positions.get(shard.shard_id, max(indexes, key=rates.__getitem__, default=None))
        entry = LedgerEntry(
            shard_id=shard.shard_id, source_bytes=shard.source_bytes, since_ns=now_ns
        )
        old = None if index is None else ledger.entries[index]
        if old is not None and old.shard_id == shard.shard_id:
            entry = old
        elif old is not None and old.shard_id not in staying:
            entry = replace(entry, formerly=(old.shard_id, *old.formerly)[:_FORMER_NAMES])
        lower, upper = bounds_of(shard, key)
        entries.append(replace(entry, lower=lower, upper=upper))
        heat.append(NO_HEAT if index is None else ledger.heat[index])
    return replace(
        ledger,
        key_column=key.name if key else "",
        entries=tuple(entries),
        heat=tuple(heat),
        growth=growth_of(ledger),
    )


def _with_failure(ledger: DatasetLedger, placement: Placement) -> DatasetLedger:
    failed = placement.failed_admission
    if failed is None or failed.at_ns == ledger.failed_at_ns:
        return ledger
    entries = list(ledger.entries)
    for index, (entry, worth) in enumerate(zip(entries, worths(ledger), strict=True)):
        if entry.shard_id == failed.shard_id and not entry.is_hot:
            larger = round(max(worth.size_bytes, entry.source_bytes) * _UNDERESTIMATED)
            entries[index] = replace(
                entry,
                since_ns=failed.at_ns,
                because=f"its load failed: {failed.reason}",
                file_bytes=larger if failed.is_too_large else entry.file_bytes,
            )
    return replace(ledger, entries=tuple(entries), failed_at_ns=failed.at_ns)

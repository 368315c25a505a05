"""Converts a cluster view into the input of the `policy` module.

The functions in this module have no side effects.
"""

from __future__ import annotations

from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.rollup import duplicate_keys, is_expression
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.rollups import MissingCause, StoredRollup
from accel_dask.scheduler_plugin.advisor.policy import Facts
from accel_dask.scheduler_plugin.advisor.sizes import sizes_of
from accel_dask.scheduler_plugin.benefit.survey import is_changing
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.round import Round

_MEMORY_SHARE: Final = 0.25
"""The fraction of a tenant's free memory that automatic rollups are allowed to use.

Free memory is the memory that the tenant's shards do not occupy.
"""
_EVICTABLE_SHARE: Final = 0.05
"""The minimum memory budget for automatic rollups, as a fraction of the tenant's quota.

It applies only if shards can be evicted. The master then fills all free memory with shards, so a
budget based on free memory alone would leave nothing for rollups.
"""
_MEMORY_ATTEMPTS: Final = 4
"""A rollup is considered too large for memory after this many attempts to build it.

Shards can be evicted between the attempts.
"""


def facts_of(round_: Round, dataset: Dataset, other_bytes: int) -> Facts | None:
    """Return the state of `dataset`, or None if it is not being served.

    `other_bytes` is the size of the automatic rollups of the tenant's other datasets.
    """
    view, name = round_.view, dataset.dataset_id
    epoch = view.serving_epoch(name)
    placement = view.placement(name, epoch.number) if epoch else None
    if epoch is None or placement is None:
        return None
    record = view.rollups(name, epoch.number)
    built, missing, distinct = {}, {}, dict[str, int]()
    duplicates = frozenset[str]()
    for stored in record.rollups if record else ():
        counts = zip(stored.rollup.dimensions, stored.distinct_values, strict=False)
        distinct |= {text: count for text, count in counts if is_expression(text)}
        duplicates |= duplicate_keys(stored.rollup, stored.missing_because)
        if size := _measured(stored, epoch, placement):
            built[stored.rollup.name] = size
        elif stored.cause is not None and stored.failure is not None:
            is_final = stored.failure.count >= _MEMORY_ATTEMPTS
            if stored.cause is not MissingCause.MEMORY or is_final:
                missing[stored.rollup.name] = stored.cause
    return Facts(
        dataset=dataset,
        is_enabled=round_.settings.automatic_rollups and dataset.allows_automatic_rollups,
        sizes=sizes_of(view, epoch),
        budget_bytes=max(0, _budget_bytes(view, epoch, placement) - other_bytes),
        built=built,
        missing=missing,
        duplicates=duplicates,
        distinct=distinct,
        is_changing=is_changing(view, dataset.tenant),
    )


def _measured(stored: StoredRollup, epoch: Epoch, placement: Placement) -> tuple[float, int] | None:
    """Return the size of a built rollup as (fraction of the dataset's rows, bytes).

    Return None if the rollup is not built yet. The rollup files for cold shards can take much
    longer to build. Their size is extrapolated from the finished files.
    """
    ready = {file.base for file in stored.files if file.ready}
    rows = {shard.shard_id: shard.rows or 0 for shard in epoch.shards}
    base_rows = sum(rows.get(shard_id, 0) for shard_id in ready)
    if not base_rows or not rows.keys() - ready <= placement.cold_shards:
        return None
    return stored.rows / base_rows, stored.file_bytes * sum(rows.values()) // base_rows


def _budget_bytes(view: ClusterView, epoch: Epoch, placement: Placement) -> int:
    """Return the memory budget for one copy of all automatic rollups on the epoch's hosts."""
    ledger = Ledger(view, epoch.tenant)
    hosts = [host for host in placement.by_host if host in view.workers]
    free = min(min(map(ledger.room, hosts), default=0) * len(hosts), ledger.room_in_all)
    budget = free * _MEMORY_SHARE
    if epoch.cold is ColdPolicy.ALLOW and epoch.hot_shards is None:
        budget = max(budget, ledger.quota.shard_bytes_per_host * len(hosts) * _EVICTABLE_SHARE)
    return int(budget / max(1, min(epoch.replicas, len(hosts))))

"""Selects the shard statistics that an epoch's record stores for pruning.

A new epoch starts with the source's statistics. Measured statistics replace them when the epoch
begins serving, and whenever a shard is loaded later.

The whole record must fit in one transaction, which limits the total size of the statistics. Sort
columns have priority, followed by the columns whose bounds vary most between shards.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import encode
from accel_dask.model.contradictions import loaded_contradictions
from accel_dask.model.datasets.bounds import bound_key, shortened
from accel_dask.model.datasets.epoch import Epoch, ShardSummary
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.measurements import (
    Contradiction,
    contradiction_notices,
    distrusted_columns,
    one_per_column,
)
from accel_dask.model.datasets.snapshot import ColumnStats, IdleDeletes
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica
from accel_dask.scheduler_plugin.round import inspection_results

MAX_EPOCH_BYTES: Final = 660_000
"""The maximum encoded size of an epoch's record and its placement record together.

A transaction is limited to 1,500,000 bytes, and a switch between epochs writes the records of both
epochs in one transaction.
"""
MAX_STATS_BYTES: Final = 300_000
"""The maximum size of the column statistics of all shards of an epoch."""
MAX_FIELDS_BYTES: Final = 100_000
"""The maximum total size of an epoch's statistics for STRUCT fields."""
_SHARD_BYTES: Final = 220
"""The bytes that one shard adds to the epoch and placement records, excluding its statistics."""
MAX_BOUND_CHARACTERS: Final = 48
_FIXED_BYTES: Final = 75
"""The size of one column's statistics for one shard, excluding its name and bounds."""


def summary_stats(tasks: Sequence[LoadTask]) -> tuple[tuple[ColumnStats, ...], ...]:
    """Return the column statistics to store in the epoch's record for each of `tasks`.

    If they do not all fit, the same columns are omitted for every task.
    """
    left = min(MAX_STATS_BYTES, MAX_EPOCH_BYTES - fixed_bytes(tasks))
    # A partition's value need not occur in the shard, because all its rows can have been deleted.
    bounds = [[replace(s, exact=False) if s.exact else s for s in task.stats] for task in tasks]
    return _fitting(bounds, left, tasks[0].sort_by if tasks else ())


def with_measurements(view: ClusterView, epoch: Epoch, placement: Placement) -> Epoch:
    """Return `epoch` with the column statistics that were measured while its shards were loaded.

    Statistics that do not fit in the epoch's record are omitted. Cold shards keep the source's
    statistics, except for any that have proved wrong.
    """
    measured = [_measured(shard, view.ready_replicas(shard.shard_id)) for shard in epoch.shards]
    # Earlier epochs may have found errors (contradictions) in the source's statistics. Keep these
    # errors unless every row has now been measured, because the contradicting rows may be cold or
    # deleted.
    has_seen_all = all(measured) and epoch.idle_deletes is not IdleDeletes.APPLIED
    inherited = () if has_seen_all else epoch.contradictions
    contradictions = one_per_column((*found_contradictions(view, epoch), *inherited))
    distrusted = distrusted_columns(epoch.columns, contradictions)
    shards = [
        found or replace(shard, stats=tuple(s for s in shard.stats if s.name not in distrusted))
        for shard, found in zip(epoch.shards, measured, strict=True)
    ]
    trusted = [shard.stats for shard in shards]
    outdated = contradiction_notices(epoch.contradictions)
    notices = (notice for notice in epoch.notices if notice not in outdated)
    only = view.ready_replicas(shards[0].shard_id) if len(shards) == 1 else ()
    bare = replace(
        epoch,
        shards=tuple(replace(shard, stats=()) for shard in shards),
        periods=next((replica.periods for replica in only if replica.stats), ()),
        contradictions=contradictions,
        notices=(*notices, *contradiction_notices(contradictions)),
    )
    left = MAX_EPOCH_BYTES - len(encode(bare)) - len(encode(placement))
    dataset, types = view.dataset(epoch.dataset_id), {c.name: c.type for c in epoch.columns}
    columns = _fitting(
        [[_comparable(s, types[s.name]) for s in stats if s.name in types] for stats in trusted],
        min(MAX_STATS_BYTES, left),
        dataset.sort_by if dataset else (),
        {stats.name for shard in epoch.shards for stats in shard.stats},
    )
    fields = _fitting(
        [[s for s in stats if s.name not in types] for stats in trusted],
        min(MAX_FIELDS_BYTES, left - len(encode(columns))),
    )
    parts = zip(bare.shards, columns, fields, strict=True)
    return replace(bare, shards=tuple(replace(one, stats=(*c, *f)) for one, c, f in parts))


def found_contradictions(view: ClusterView, epoch: Epoch) -> tuple[Contradiction, ...]:
    """Return the source statistics that the epoch's rows have proved wrong."""
    inspected = (one for result in inspection_results(view, epoch) for one in result.contradictions)
    return one_per_column((*loaded_contradictions(view, epoch), *inspected))


def _measured(shard: ShardSummary, replicas: Sequence[Replica]) -> ShardSummary | None:
    """Return `shard` with the row count and the statistics that one of its replicas measured.

    Return None if no replica has reported statistics.
    """
    replica = next((one for one in replicas if one.stats), None)
    if replica is None:
        return None
    return replace(shard, rows=replica.rows, stats=(*replica.stats, *replica.fields))


def _comparable(stats: ColumnStats, column_type: str) -> ColumnStats:
    """Return `stats` without unusable bounds, such as an infinite date."""
    lower, upper = (
        None if bound is None or bound_key(column_type, bound) is None else bound
        for bound in (stats.lower, stats.upper)
    )
    if (lower, upper) == (stats.lower, stats.upper):
        return stats
    return replace(stats, lower=lower, upper=upper, exact=False)


def _fitting(
    by_shard: Sequence[Sequence[ColumnStats]],
    left: int,
    sort_by: Sequence[str] = (),
    preferred: Container[str] = (),
) -> tuple[tuple[ColumnStats, ...], ...]:
    """Return each shard's column statistics, omitting columns until the total size fits.

    `left` is the number of bytes available. The same columns are kept for every shard.
    """
    by_task = [
        {one.name: shortened(one, MAX_BOUND_CHARACTERS) for one in stats if _is_informative(one)}
        for stats in by_shard
    ]
    names = dict.fromkeys(name for stats in by_task for name in stats)
    chosen: set[str] = set()
    for name in sorted(names, key=lambda name: _rank(name, sort_by, preferred, by_task)):
        size = sum(_size(stats[name]) for stats in by_task if name in stats)
        if size <= left:
            chosen.add(name)
            left -= size
    return tuple(
        tuple(column for name, column in stats.items() if name in chosen) for stats in by_task
    )


def fixed_bytes(tasks: Sequence[LoadTask]) -> int:
    """Return the bytes that these shards add to the epoch's records, excluding statistics."""
    return _SHARD_BYTES * len(tasks)


def _is_informative(stats: ColumnStats) -> bool:
    return (stats.lower, stats.upper, stats.null_count) != (None, None, None)


def _rank(
    name: str,
    sort_by: Sequence[str],
    preferred: Container[str],
    by_task: Sequence[dict[str, ColumnStats]],
) -> tuple[int, bool, int]:
    """Return a sort key that puts the columns whose statistics are most useful first.

    Sort columns come first, then `preferred` columns, then the columns with the most distinct lower
    bounds.
    """
    place = sort_by.index(name) if name in sort_by else len(sort_by)
    lowers = {stats[name].lower for stats in by_task if name in stats}
    return place, name not in preferred, -len(lowers)


def _size(stats: ColumnStats) -> int:
    strings = (stats.name, stats.lower or "", stats.upper or "")
    if stats.outliers or stats.is_unique:
        return len(encode(stats)) + 1
    return _FIXED_BYTES + sum(len(text.encode()) for text in strings)

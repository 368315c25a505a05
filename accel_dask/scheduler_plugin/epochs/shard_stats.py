"""Which statistics of its shards an epoch's record carries for pruning. Pure.

The record is written whole at each of its steps, so all shards together have a fixed share of
what one transaction may hold. Columns that the shards are sorted by come first, then those whose
bounds differ most from shard to shard.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.codec import encode
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.ids import ShardId
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica

MAX_EPOCH_BYTES: Final = 600_000
"""The most bytes of an epoch with its placement. The switch writes two epochs in one transaction,
which holds 1,500,000 bytes."""
MAX_STATS_BYTES: Final = 300_000
"""The most bytes of statistics of all shards of an epoch."""
MAX_FIELDS_BYTES: Final = 100_000
"""As `MAX_STATS_BYTES`, of fields of structs, which are known once the shards are loaded."""
_SHARD_BYTES: Final = 200
"""Bytes of a shard in the epoch and in its placement, without statistics."""
ROLLUP_BYTES: Final = 12
"""Bytes of one rollup's rows in one shard."""
MAX_BOUND_CHARACTERS: Final = 48
_FIXED_BYTES: Final = 75
"""Bytes of one column of one shard, apart from its name and bounds."""


def summary_stats(
    tasks: Sequence[LoadTask], watermark: str = ""
) -> tuple[tuple[ColumnStats, ...], ...]:
    """For each of `tasks` the statistics to keep, the same columns for all. Without those of its
    `watermark` the dataset's set could never switch."""
    left = min(MAX_STATS_BYTES, MAX_EPOCH_BYTES - fixed_bytes(tasks))
    first = (watermark, *tasks[0].sort_by) if tasks else ()
    return _fitting([task.stats for task in tasks], left, first)


def with_fields(
    epoch: Epoch, placement: Placement, replicas: Callable[[ShardId], Sequence[Replica]]
) -> Epoch:
    """`epoch` with what its `replicas` know of structs' fields, as far as there is room."""
    known = [
        next((replica.fields for replica in replicas(shard.shard_id) if replica.fields), ())
        for shard in epoch.shards
    ]
    if not any(known):
        return epoch
    left = MAX_EPOCH_BYTES - len(encode(epoch)) - len(encode(placement))
    fields = _fitting(known, min(MAX_FIELDS_BYTES, left))
    shards = zip(epoch.shards, fields, strict=True)
    return replace(
        epoch, shards=tuple(replace(one, stats=(*one.stats, *more)) for one, more in shards)
    )


def _fitting(
    by_shard: Sequence[Sequence[ColumnStats]], left: int, sort_by: Sequence[str] = ()
) -> tuple[tuple[ColumnStats, ...], ...]:
    """What of each shard's statistics goes into `left` bytes, the same columns for all."""
    by_task = [
        {one.name: _shortened(one) for one in stats if _says_anything(one)} for stats in by_shard
    ]
    names = dict.fromkeys(name for stats in by_task for name in stats)
    chosen: set[str] = set()
    for name in sorted(names, key=lambda name: _rank(name, sort_by, by_task)):
        size = sum(_size(stats[name]) for stats in by_task if name in stats)
        if size <= left:
            chosen.add(name)
            left -= size
    return tuple(
        tuple(column for name, column in stats.items() if name in chosen) for stats in by_task
    )


def fixed_bytes(tasks: Sequence[LoadTask]) -> int:
    """Bytes of the shards in the records once their rollups are counted, without statistics."""
    rollups = len(tasks[0].rollups) if tasks else 0
    return (_SHARD_BYTES + ROLLUP_BYTES * rollups) * len(tasks)


def _says_anything(stats: ColumnStats) -> bool:
    return (stats.lower, stats.upper, stats.null_count) != (None, None, None)


def _rank(
    name: str, sort_by: Sequence[str], by_task: Sequence[dict[str, ColumnStats]]
) -> tuple[int, int]:
    """Sort columns in their order, then by how many different lower bounds there are."""
    place = sort_by.index(name) if name in sort_by else len(sort_by)
    lowers = {stats[name].lower for stats in by_task if name in stats}
    return place, -len(lowers)


def _size(stats: ColumnStats) -> int:
    texts = (stats.name, stats.lower or "", stats.upper or "")
    return _FIXED_BYTES + sum(len(text.encode()) for text in texts)


def _shortened(stats: ColumnStats) -> ColumnStats:
    """Long bounds, which only texts have: a beginning is below its text, but not above it."""
    lower, upper = stats.lower, stats.upper
    if max(len(lower or ""), len(upper or "")) <= MAX_BOUND_CHARACTERS:
        return stats
    return replace(
        stats,
        lower=lower[:MAX_BOUND_CHARACTERS] if lower is not None else None,
        upper=_above(upper) if upper is not None else None,
        exact=False,
    )


def _above(text: str) -> str | None:
    """A short text that is above `text` and all that begin like it; None: there is none."""
    if len(text) <= MAX_BOUND_CHARACTERS:
        return text
    beginning = text[:MAX_BOUND_CHARACTERS]
    while beginning and ord(beginning[-1]) >= 0xD7FF:  # next are no characters, or the end
        beginning = beginning[:-1]
    return beginning[:-1] + chr(ord(beginning[-1]) + 1) if beginning else None

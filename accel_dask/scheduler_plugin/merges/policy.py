"""Which shards of a dataset are worth merging next. Pure.

Only neighbours in the sort order are merged, so that shards go on pruning. A large shard is
rewritten only when it grows by a quarter: each row is merged a logarithmic number of times, and
shards get smaller towards the end where data arrives.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from accel_dask.model.datasets.dataset import Dataset, Spread
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.tenant import MIB, Quota

_MOST_PARTS: Final = 128
"""A loader has all of them open."""
_LARGEST_SHARE: Final = 0.8
_CHEAP_BYTES: Final = 8 * MIB
"""A merge of less is done whatever the sizes of its parts."""
_SHARDS_PER_LIMIT: Final = 8
"""A refresh needs memory for a second copy of each shard that it changes, and scan limits count
whole shards, so no merged shard takes more than this part of a tenant's limits."""
_SHARDS_PER_HOST: Final = 4
"""So many keep the hosts of a spread dataset balanced."""
_RELOADED_BYTES: Final = 32 * MIB
"""For shards that cannot be trimmed: any change loads all of such a shard again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MergeLimits:
    """The largest merged shard."""

    source_bytes: int
    rows: int


def merge_limits(
    dataset: Dataset, quota: Quota, shards: Sequence[ShardSummary], hosts: int
) -> MergeLimits:
    """For a dataset with `shards`, in a cluster of `hosts`."""
    budget = min(quota.shard_bytes_per_host, quota.max_scan_bytes)
    most = min(dataset.merged_shard_bytes, budget // _SHARDS_PER_LIMIT)
    target = dataset.shard_target_bytes
    if dataset.spread is Spread.SPREAD:
        total = sum(shard.source_bytes for shard in shards)
        most = min(most, max(target, total // (_SHARDS_PER_HOST * max(1, hosts))))
    if dataset.spread is Spread.SPREAD or any(shard.rows is None for shard in shards):
        most = min(most, max(target, _RELOADED_BYTES))
    return MergeLimits(source_bytes=most, rows=quota.max_scan_rows // _SHARDS_PER_LIMIT)


def choose_parts(
    shards: Sequence[ShardSummary], limits: MergeLimits, *, is_at_rest: bool
) -> Sequence[ShardSummary]:
    """The longest run of `shards` that is worth merging; empty: there is none.

    While refreshes come, the shards of the last one are left out: the next may replace them.
    """
    best: Sequence[ShardSummary] = ()
    for first in range(len(shards)):
        size = rows = largest = 0
        for count, shard in enumerate(shards[first : first + _MOST_PARTS], start=1):
            size, rows = size + shard.source_bytes, rows + (shard.rows or 0)
            largest = max(largest, shard.source_bytes)
            if size > limits.source_bytes or rows > limits.rows or not (is_at_rest or shard.age):
                break
            if count > len(best) and (size <= _CHEAP_BYTES or largest <= _LARGEST_SHARE * size):
                best = shards[first : first + count]
        if len(best) >= min(_MOST_PARTS, len(shards) - first):
            break
    return best if len(best) >= (2 if is_at_rest else 3) else ()

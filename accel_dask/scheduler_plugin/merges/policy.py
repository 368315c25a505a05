"""Chooses which shards of a dataset to merge next.

Only shards that are adjacent in sort order are merged, so that pruning stays effective. A large
shard is rewritten only if the merge makes it at least a quarter larger. The number of times that a
row is rewritten therefore grows only logarithmically with the size of the data. The shards with the
newest data are the smallest.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.model.datasets.dataset import Dataset, Spread
from accel_dask.model.datasets.distribution import bucket_shard_id
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.ids import ShardId
from accel_dask.model.tenant import MIB, Quota

_MAX_PARTS: Final = 128
"""The maximum number of shards in one merge. It is limited because the loader opens all of them at
once.
"""
_LARGEST_SHARE: Final = 0.8
_CHEAP_BYTES: Final = 8 * MIB
"""The size limit for unbalanced merges. Normally, a large shard is not merged with much smaller
shards. Such a merge is allowed if the combined size of the shards is within this limit.
"""
_SHARDS_PER_LIMIT: Final = 8
"""The tenant's memory and scan limits must each allow for this many merged shards.

A shard must be much smaller than the memory limit, because a refresh needs a second copy of each
changed shard. A shard must also be much smaller than the scan limits, because every shard that a
query reads counts toward them in full.
"""
_SHARDS_PER_HOST: Final = 4
"""If a dataset is spread over several hosts, merging stops at about this many shards per host. With
fewer shards, the data could not be distributed evenly.
"""
_RELOADED_BYTES: Final = 32 * MIB
"""The maximum size of a merged shard if a refresh would have to reload it in full.

When a source file changes, a refresh can often just delete that file's rows from the shard, which
is called trimming. A shard that cannot be trimmed must be reloaded, so it has this lower size
limit.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class MergeLimits:
    """The maximum size of a merged shard."""

    source_bytes: int
    rows: int


def merge_limits(
    dataset: Dataset,
    quota: Quota,
    shards: Sequence[ShardSummary],
    hosts: int,
    *,
    has_uncounted_shards: bool,
) -> MergeLimits:
    """Return the maximum size and row count of a merged shard of `dataset`.

    `shards` are the dataset's current shards, and `hosts` is the number of hosts that share them.
    """
    budget = min(quota.shard_bytes_per_host, quota.max_scan_bytes)
    max_bytes = min(dataset.merged_shard_bytes, budget // _SHARDS_PER_LIMIT)
    target = dataset.shard_target_bytes
    if dataset.spread is Spread.SPREAD and not dataset.distribute_by:  # Buckets stay separate.
        total = sum(shard.source_bytes for shard in shards)
        max_bytes = min(max_bytes, max(target, total // (_SHARDS_PER_HOST * max(1, hosts))))
    # These shards cannot be trimmed, so a change to one file reloads the whole merged shard.
    if dataset.spread is Spread.SPREAD or has_uncounted_shards:
        max_bytes = min(max_bytes, max(target, _RELOADED_BYTES))
    return MergeLimits(source_bytes=max_bytes, rows=quota.max_scan_rows // _SHARDS_PER_LIMIT)


def choose_parts(
    shards: Sequence[ShardSummary], limits: MergeLimits, *, is_at_rest: bool
) -> Sequence[ShardSummary]:
    """Return the longest run of adjacent shards that is worth merging, or an empty result.

    Shards from the latest refresh are normally excluded, because the next refresh may replace them.
    If the dataset is idle (`is_at_rest` is True), all shards are considered.

    If the shards have buckets, the result has all shards of a run of groups of files with the same
    buckets. `limits` applies to each bucket.
    """
    if not shards or shards[0].bucket is None:
        return _longest_run(shards, limits, is_at_rest=is_at_rest)
    groups: dict[ShardId, list[ShardSummary]] = {}
    for shard in shards:
        groups.setdefault(bucket_shard_id(shard.shard_id, 0), []).append(shard)
    by_buckets: dict[tuple[int | None, ...], list[ShardSummary]] = {}
    for group_id, own in groups.items():
        size, rows = sum(one.source_bytes for one in own), max(one.rows or 0 for one in own)
        whole = ShardSummary(shard_id=group_id, rows=rows, source_bytes=size, age=own[0].age)
        by_buckets.setdefault(tuple(one.bucket for one in own), []).append(whole)
    runs = (
        _longest_run(
            alike,
            replace(limits, source_bytes=limits.source_bytes * len(buckets)),
            is_at_rest=is_at_rest,
        )
        for buckets, alike in by_buckets.items()
    )
    return [shard for whole in max(runs, key=len) for shard in groups[whole.shard_id]]


def _longest_run(
    shards: Sequence[ShardSummary], limits: MergeLimits, *, is_at_rest: bool
) -> Sequence[ShardSummary]:
    best: Sequence[ShardSummary] = ()
    for first in range(len(shards)):
        size = rows = largest = 0
        for count, shard in enumerate(shards[first : first + _MAX_PARTS], start=1):
            size, rows = size + shard.source_bytes, rows + (shard.rows or 0)
            largest = max(largest, shard.source_bytes)
            if size > limits.source_bytes or rows > limits.rows or not (is_at_rest or shard.age):
                break
            if count > len(best) and (size <= _CHEAP_BYTES or largest <= _LARGEST_SHARE * size):
                best = shards[first : first + count]
        if len(best) >= min(_MAX_PARTS, len(shards) - first):
            break
    return best if len(best) >= (2 if is_at_rest else 3) else ()

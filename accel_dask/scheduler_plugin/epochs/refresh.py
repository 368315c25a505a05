"""Divides a snapshot into shards, reusing existing shards to keep a refresh cheap.

An existing shard is reused if all of its files still exist, and trimmed if a few files were
removed. Trimming deletes the rows of those files. The remaining files become new shards. The
`merges` package later combines small shards. With a distribution key, the same rules apply to
groups of files, each of which has one shard per bucket.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.model.datasets.dataset import Dataset, Spread
from accel_dask.model.datasets.load_plan import LoadPlan, LoadTask
from accel_dask.model.datasets.snapshot import DataFile, SourceSnapshot
from accel_dask.model.ids import ShardId
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.epochs.sharding import (
    buckets_of,
    cut_digest,
    cut_shards,
    in_order,
    with_files,
)
from accel_dask.scheduler_plugin.epochs.trim import trim

_TINY_BYTES: Final = MIB // 2
_TINY_FILES: Final = 16
"""A shard is tiny if it has fewer files than this and is smaller than `_TINY_BYTES`.

Reloading a tiny shard takes less time than starting a loader process.
"""
MAX_SMALL_SHARDS: Final = 32
"""If a dataset has more small shards than this, background merges are not keeping up. A refresh
then reloads the small shards together with the new files.
"""
_MAX_SMALL_PER_BUCKET: Final = 8
"""The same limit for each bucket of a dataset with a distribution key."""


def cut_refresh(
    dataset: Dataset, snapshot: SourceSnapshot, served: LoadPlan, merged: LoadTask | None = None
) -> tuple[LoadTask, ...]:
    """Divide `snapshot` into load tasks, and reuse as many existing shards as possible.

    `served` is the load plan of the serving epoch. Every file belongs to exactly one task.

    `merged` is the shard that a finished merge has produced, if any. It replaces the shards from
    which it was merged, provided that none of them has changed. If the snapshot has the same files
    as `served`, the existing tasks are returned and `merged` is ignored.

    Raises:
        SchemaUnsupported, NotAcceleratable: In the same cases as `cut_shards`.
    """
    (empty,) = cut_shards(dataset, replace(snapshot, files=()))
    files = {file.path: file for file in snapshot.files}
    before = [file for shard in served.tasks for file in shard.files]
    has_duplicates = len(files) < len(snapshot.files)
    if not dataset.merges_shards or served.cut != cut_digest(dataset, empty) or has_duplicates:
        return cut_shards(dataset, snapshot)
    unchanged = {file.path for file in before if files.get(file.path) == file}
    if len(unchanged) == len(files) == len(before):
        return served.tasks
    reused, trimmed = [], []
    for shard in served.tasks:
        if shard.files and all(file.path in unchanged for file in shard.files):
            reused.append(replace(shard, age=shard.age + 1, made_of=(), without=()))
        elif dataset.spread is not Spread.SPREAD and (rest := trim(shard, unchanged)):
            trimmed.append(rest)
    if dataset.spread is Spread.SPREAD and empty.distribution is None:
        reused = _apart_from_new_files(reused, snapshot, dataset.shard_target_bytes)
    reused = [*(with_merged(reused, merged) if merged else reused), *trimmed]
    for buckets in {buckets_of(empty.distribution, file) for file in _remaining(snapshot, reused)}:
        alike = [shard for shard in reused if shard.buckets == buckets]
        reloaded = {shard.shard_id for shard in _shards_to_reload(alike, dataset)}
        reused = [shard for shard in reused if shard.shard_id not in reloaded]
    remaining = _remaining(snapshot, reused)
    new = cut_shards(dataset, replace(snapshot, files=remaining)) if remaining else ()
    return in_order([*reused, *new]) or (empty,)


def merged_task(served: LoadPlan, parts: Sequence[ShardId]) -> LoadTask:
    """Return a load task that merges several shards into one.

    `parts` contains the IDs of the shards to merge, which must be in the load plan `served`. The
    new shard has the same ID as if it had been loaded directly from its source files. With a
    distribution key, `parts` has all shards of some groups of files, and the result is one group.
    """
    tasks = [task for task in served.tasks if task.shards[0].shard_id in parts]
    merged = with_files(served.tasks[0], (file for task in tasks for file in task.files))
    return replace(merged, made_of=tuple(task.shard_id for task in tasks), age=1)


def with_merged(shards: Sequence[LoadTask], merged: LoadTask) -> tuple[LoadTask, ...]:
    """Return `shards` with the inputs of a merge replaced by the merged shard.

    Return `shards` unchanged if an input shard is missing or has changed.
    """
    others = [shard for shard in shards if shard.shard_id not in merged.made_of]
    parts = [shard for shard in shards if shard.shard_id in merged.made_of]
    # Matching shard IDs are not enough: they do not cover metadata about files and columns, which
    # may have changed since the merge began.
    is_same = {file for part in parts for file in part.files} == set(merged.files) and all(
        part.columns == merged.columns for part in parts
    )
    return in_order([*others, merged]) if is_same else tuple(shards)


def _remaining(snapshot: SourceSnapshot, shards: Iterable[LoadTask]) -> tuple[DataFile, ...]:
    covered = {file.path for shard in shards for file in shard.files}
    return tuple(file for file in snapshot.files if file.path not in covered)


def _apart_from_new_files(
    shards: Sequence[LoadTask], snapshot: SourceSnapshot, target_bytes: int
) -> list[LoadTask]:
    """Return the shards whose partitions have no new files. These shards can be reused.

    The other shards are rebuilt, so that they include the new files of their partitions. Each
    partition then stays in one shard on one host, which makes distributed queries cheaper. New
    files in a large partition do not cause a rebuild, because a large partition spans several
    shards anyway.
    """
    sizes: Counter[str] = Counter()
    for file in snapshot.files:
        sizes[file.partition] += file.size_bytes
    changed = {file.partition for file in _remaining(snapshot, shards)} - {""}
    whole = [partition for partition in changed if sizes[partition] <= 2 * target_bytes]
    return [
        shard
        for shard in shards
        if not any(shard.files[0].partition <= one <= shard.files[-1].partition for one in whole)
    ]


def _shards_to_reload(shards: Sequence[LoadTask], dataset: Dataset) -> list[LoadTask]:
    """Return the small shards to reload together with the new files.

    Reloading these shards instead of reusing them keeps small shards from accumulating. Together,
    the returned shards do not exceed the dataset's target shard size. All `shards` must have the
    same `buckets`, and the sizes apply to each bucket.
    """
    if not shards:
        return []
    count, distribution = max(1, len(shards[0].buckets)), shards[0].distribution
    limit = _MAX_SMALL_PER_BUCKET if distribution else MAX_SMALL_SHARDS
    left, tiny = count * dataset.shard_target_bytes, count * _TINY_BYTES
    small = sorted((s for s in shards if s.source_bytes < left // 4), key=lambda s: s.source_bytes)
    if len(small) <= limit:
        return [s for s in small if s.source_bytes < tiny and len(s.files) < _TINY_FILES][:1]
    reloaded = []
    for shard in small:
        left -= shard.source_bytes
        if left >= 0:
            reloaded.append(shard)
    return reloaded

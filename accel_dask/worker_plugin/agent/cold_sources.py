"""Find the source files for a cold executor. The files are listed in each epoch's load plan."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final

from accel_dask.connectors.source_stores import objects_of
from accel_dask.errors import ExecutorUnavailable
from accel_dask.executor.spec import ColdShard, Inspection
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.contradictions import loaded_contradictions
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.file_stats import file_stats
from accel_dask.model.datasets.load_plan import LoadPlan, LoadTask
from accel_dask.model.datasets.measurements import distrusted_columns
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.tenant import MIB
from accel_dask.object_stores.objects import Objects
from accel_dask.object_stores.options import is_remote

_Tasks = Mapping[ShardId, LoadTask]

_SAMPLE_FILES: Final = 16
_SAMPLE_BYTES: Final = 32 * MIB
"""Limits on the number and total size of the source files in a sample.

The sample is used to verify an epoch's statistics.
"""


class ColdSources:
    """Provides the list of source files for each cold shard. Thread-safe.

    The files are listed in each epoch's load plan. The plans are cached, so that a cold executor
    can restart while the metastore is unreachable.
    """

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._cache: dict[tuple[DatasetId, EpochNumber], tuple[str, _Tasks]] = {}
        """The digest and the tasks of each epoch's load plan."""

    def shards(self, view: ClusterView, plan: ExecutorPlan) -> tuple[ColdShard, ...]:
        """Return the source files and signed URLs for every shard that an executor will read.

        Raises:
            ExecutorUnavailable: If an epoch in `plan` no longer exists.
            StoreError: If a load plan cannot be read.
            ConfigError: If the object store's settings do not allow URLs to be signed.
            SourceUnavailable: If the object store is unavailable.
        """
        self._forget_unused(view)
        shards = []
        for name, number in sorted({(a.dataset, a.epoch) for a in plan.attachments}):
            dataset = DatasetId(plan.tenant, name)
            epoch = view.epoch(dataset, number)
            tasks = self._tasks(dataset, number, epoch)
            needed = _needed(view, epoch)
            distrusted = _distrusted(view, epoch)
            attached = [
                a.shard_id for a in plan.attachments if (a.dataset, a.epoch) == (name, number)
            ]
            remote = {shard_id: _remote_paths(tasks[shard_id]) for shard_id in attached}
            links = _links(view, dataset, frozenset().union(*remote.values()))
            shards += [
                ColdShard(
                    task=tasks[shard_id],
                    is_needed=shard_id in needed,
                    links=tuple((path, links[path]) for path in sorted(remote[shard_id])),
                    distrusted=distrusted,
                )
                for shard_id in attached
            ]
        return tuple(shards)

    def inspections(self, view: ClusterView, plan: ExecutorPlan) -> tuple[Inspection, ...]:
        """Return the checks that an executor must run on source files at startup.

        An epoch in `plan` gets an `Inspection` if the epoch is VALIDATING and has cold shards.

        Raises:
            StoreError: If a load plan cannot be read.
        """
        found = []
        for name, number in sorted(plan.by_epoch):
            key = DatasetId(plan.tenant, name)
            dataset, epoch = view.dataset(key), view.epoch(key, number)
            needed = _needed(view, epoch)
            if dataset is None or epoch is None or not needed:
                continue
            load_plan = decode(get_blob(self._store, epoch.plan_digest), LoadPlan)
            tasks = [task for task in load_plan.tasks if task.shard_id in needed]
            found.append(plan_inspection(epoch, tasks, dataset.watermark))
        return tuple(found)

    def link(self, view: ClusterView, plan: ExecutorPlan, location: str) -> str | None:
        """Return a new signed URL for `location`, or None if the executor does not read that file.

        Signing can raise the same errors as `shards`.
        """
        for name, number in sorted({(a.dataset, a.epoch) for a in plan.attachments}):
            dataset = DatasetId(plan.tenant, name)
            _, tasks = self._cache.get((dataset, number), ("", {}))
            if any(location in _remote_paths(task) for task in tasks.values()):
                return _links(view, dataset, {location})[location]
        return None

    def _tasks(self, dataset: DatasetId, number: EpochNumber, epoch: Epoch | None) -> _Tasks:
        cached = self._cache.get((dataset, number))
        if cached is not None and (epoch is None or epoch.plan_digest == cached[0]):
            return cached[1]
        if epoch is None:
            raise ExecutorUnavailable(f"Epoch {number} of {dataset} no longer exists.")
        load_plan = decode(get_blob(self._store, epoch.plan_digest), LoadPlan)
        tasks = {task.shard_id: _without_statistics(task) for task in load_plan.tasks}
        with self._lock:
            self._cache[dataset, number] = (epoch.plan_digest, tasks)
        return tasks

    def _forget_unused(self, view: ClusterView) -> None:
        used = {
            (DatasetId(plan.tenant, a.dataset), a.epoch)
            for plan in view.records(ExecutorPlan)
            for a in plan.attachments
        }
        with self._lock:
            self._cache = {key: cached for key, cached in self._cache.items() if key in used}


def plan_inspection(epoch: Epoch, cold: Sequence[LoadTask], watermark: str) -> Inspection:
    """Plan the checks of the epoch's source files that a cold executor runs at startup.

    `cold` lists the epoch's shards that are not in memory.
    """
    return Inspection(
        dataset=epoch.dataset,
        epoch=epoch.number,
        shards=tuple(
            (task.shard_id, next((s.upper for s in task.stats if s.name == watermark), None))
            for task in cold
        ),
        watermark=watermark,
        samples=tuple(_samples(cold)),
    )


def _samples(tasks: Sequence[LoadTask]) -> Iterator[LoadTask]:
    """Yield an evenly spaced sample of the files in `tasks`, as one task per file.

    The sample starts with the last file.
    """
    files = [(task, f) for task in tasks for f in task.files if f.size_bytes <= _SAMPLE_BYTES]
    count, left = min(len(files), _SAMPLE_FILES), _SAMPLE_BYTES
    for number in range(count):
        task, file = files[-1 - number * len(files) // count]
        if file.size_bytes <= left:
            left -= file.size_bytes
            stats = tuple(file_stats(task.columns, file).values())
            yield replace(task, files=(replace(file, stats=()),), stats=stats)


def _distrusted(view: ClusterView, epoch: Epoch | None) -> tuple[str, ...]:
    if epoch is None:
        return ()
    contradictions = (*epoch.contradictions, *loaded_contradictions(view, epoch))
    return tuple(sorted(distrusted_columns(epoch.columns, contradictions)))


def _links(view: ClusterView, dataset: DatasetId, paths: Set[str]) -> Mapping[str, str]:
    """Return signed URLs for the dataset's files at `paths` in the object store."""
    if not paths:  # Avoid fetching credentials unnecessarily.
        return {}
    declared = view.dataset(dataset)
    objects = objects_of(declared) if declared is not None else Objects({})
    return objects.links(paths)


def _remote_paths(task: LoadTask) -> frozenset[str]:
    """Return the paths of the shard's files that are in an object store."""
    return frozenset(path for file in task.files for path in file.paths if is_remote(path))


def _needed(view: ClusterView, epoch: Epoch | None) -> frozenset[ShardId]:
    """Return the cold shards that must be readable for the epoch to become READY.

    The result is empty once the epoch is READY. From then on, a missing file should affect only its
    own shard, and the executor must keep serving the other shards.
    """
    if epoch is None or epoch.state is not EpochState.VALIDATING:
        return frozenset()
    placement = view.placement(epoch.dataset_id, epoch.number)
    return placement.cold_shards if placement else frozenset()


def _without_statistics(task: LoadTask) -> LoadTask:
    files = tuple(replace(file, stats=()) for file in task.files)
    return replace(task, files=files, stats=())

"""What a host tells its cold executors of their shards: the load tasks, out of the load plans."""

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
"""The most files, and bytes, of an epoch's cold shards whose statistics are checked."""


class ColdSources:
    """Keeps the load plans in use, so that executors start again while the store is away. Safe
    to use from several threads."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._known: dict[tuple[DatasetId, EpochNumber], tuple[str, _Tasks]] = {}
        """By epoch: the load plan's digest, and its tasks."""

    def shards(self, view: ClusterView, plan: ExecutorPlan) -> tuple[ColdShard, ...]:
        """All shards of `plan`.

        Raises:
            ExecutorUnavailable: an epoch of it has gone.
            StoreError: its load plan cannot be read.
            ConfigError, SourceUnavailable: the files of its object store cannot be linked.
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
        """Return an inspection for each epoch of `plan` that is validated and has cold shards.

        Raises:
            StoreError: a load plan cannot be read.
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
        """Another URL for a file of `plan` whose last one is over; None: it has no such file.

        Raises:
            ConfigError, SourceUnavailable: as `shards`.
        """
        for name, number in sorted({(a.dataset, a.epoch) for a in plan.attachments}):
            dataset = DatasetId(plan.tenant, name)
            _, tasks = self._known.get((dataset, number), ("", {}))
            if any(location in _remote_paths(task) for task in tasks.values()):
                return _links(view, dataset, {location})[location]
        return None

    def _tasks(self, dataset: DatasetId, number: EpochNumber, epoch: Epoch | None) -> _Tasks:
        known = self._known.get((dataset, number))
        if known is not None and (epoch is None or epoch.plan_digest == known[0]):
            return known[1]
        if epoch is None:
            raise ExecutorUnavailable(f"epoch {number} of {dataset} has gone")
        load_plan = decode(get_blob(self._store, epoch.plan_digest), LoadPlan)
        tasks = {task.shard_id: _without_statistics(task) for task in load_plan.tasks}
        with self._lock:
            self._known[dataset, number] = (epoch.plan_digest, tasks)
        return tasks

    def _forget_unused(self, view: ClusterView) -> None:
        used = {
            (DatasetId(plan.tenant, a.dataset), a.epoch)
            for plan in view.records(ExecutorPlan)
            for a in plan.attachments
        }
        with self._lock:
            self._known = {key: known for key, known in self._known.items() if key in used}


def plan_inspection(epoch: Epoch, cold: Sequence[LoadTask], watermark: str) -> Inspection:
    """Return the inspection of the `cold` shards of `epoch`."""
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
    """Yield files that are spread evenly over `tasks`, beginning with the last one."""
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
    """URLs of files in the object store of the dataset's source."""
    if not paths:  # then no credentials are asked for
        return {}
    declared = view.dataset(dataset)
    objects = objects_of(declared) if declared is not None else Objects({})
    return objects.links(paths)


def _remote_paths(task: LoadTask) -> frozenset[str]:
    """The shard's files that are in an object store."""
    return frozenset(path for file in task.files for path in file.paths if is_remote(path))


def _needed(view: ClusterView, epoch: Epoch | None) -> frozenset[ShardId]:
    """Shards without which the epoch cannot become READY. Afterwards a file that is gone must
    not keep the executor from answering for the others."""
    if epoch is None or epoch.state is not EpochState.VALIDATING:
        return frozenset()
    placement = view.placement(epoch.dataset_id, epoch.number)
    return placement.cold_shards if placement else frozenset()


def _without_statistics(task: LoadTask) -> LoadTask:
    files = tuple(replace(file, stats=()) for file in task.files)
    return replace(task, files=files, stats=())

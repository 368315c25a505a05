"""The loads of a host; part of the host agent.

A load is one call, made for the master's Dask task: it runs the loader and ends with it. How it
went is then among what the agent knows of its files, and the agent records that as all else.
"""

from __future__ import annotations

import itertools
import logging
import os
import re
import tempfile
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from accel_dask.config import HostSettings
from accel_dask.errors import AccelError, ConfigError, LoaderCrashed, LoadError, StoreError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import get_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Unchanged
from accel_dask.model.datasets.load_plan import LoadOrder, ShardManifest
from accel_dask.model.freshness import urgency
from accel_dask.model.ids import DatasetId, ShardId, WorkerId
from accel_dask.model.memory_limits import loader_limit_bytes
from accel_dask.model.serving.merge import Merge, merge_path
from accel_dask.model.serving.placement import Placement, placement_path
from accel_dask.system.ownership import make_own_directory
from accel_dask.worker_plugin.agent.replicas import ReplicaRecords
from accel_dask.worker_plugin.enforcement.confinement import Role
from accel_dask.worker_plugin.enforcement.enforcer import Enforcer
from accel_dask.worker_plugin.enforcement.kernel_files import cpu_seconds, is_runnable
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.result import LoaderProgress
from accel_dask.worker_plugin.loader.run import clean_spill, run_loader

logger = logging.getLogger(__name__)

_IDLE_CORES: Final = 0.0005
"""A loader that waits uses less: its threads look around now and then."""
_END_SECONDS: Final = 10.0
_NEWS_SECONDS: Final = 5.0
"""At most so often the store is told how a load gets on."""


class HostLoads:
    """Runs loaders, and refuses loads that nothing wants. Each call of `load` has its thread."""

    def __init__(
        self,
        store: StateStore,
        settings: HostSettings,
        worker: WorkerId,
        files: ShardFiles,
        replicas: ReplicaRecords,
        view: Callable[[], ClusterView],
        on_change: Callable[[], None],
        enforcer: Enforcer,
    ) -> None:
        self._store = store
        self._settings = settings
        self._worker = worker
        self._files = files
        self._replicas = replicas
        self._view = view
        self._on_change = on_change
        self._enforcer = enforcer
        self._spill_dir = _spill_dir(settings, worker)
        self._numbers = itertools.count(1)
        self._is_closing = False

    def clean_spill(self) -> None:
        """Make the directory that loaders spill to; remove what crashed ones left in it.

        Raises:
            ConfigError: it cannot be made, or others could read and change what is in it.
        """
        try:
            make_own_directory(self._spill_dir)
        except (OSError, ConfigError) as error:
            raise ConfigError(
                f"loaders cannot spill to {self._spill_dir}: {error}; set [host] spill_dir"
            ) from error
        clean_spill(self._spill_dir)

    def close(self) -> None:
        """End all loads."""
        self._is_closing = True
        if not self._files.wait_for_loads(_END_SECONDS):
            logger.error("worker %s: some loads do not end", self._worker)

    def load(self, order: LoadOrder) -> ShardManifest:
        """Have a loader build the ordered shard file; its manifest, once that is over.

        Raises:
            LoadError: nothing wants the load (any more), or it failed.
            StoreError: the store could not record that it begins, and it did not.
        """
        shard_id = order.task.shard_id
        self._files.begin_load(shard_id)
        try:
            if there := self._files.manifest(shard_id):  # another load has just written it
                return there
            placement = self._merge_of(order) if order.is_merge else self._placement_of(order)
            self._replicas.load_started(shard_id, placement, f"loading {order} on {self._worker}")
            try:
                manifest = self._run(order, placement)
            except AccelError as error:
                logger.warning("worker %s: loading %s failed: %s", self._worker, order, error)
                self._files.load_failed(shard_id, error)
                raise
            self._files.loaded(manifest)
            return manifest
        finally:
            self._files.end_load(shard_id)
            self._on_change()

    def _run(self, order: LoadOrder, placement: Unchanged) -> ShardManifest:
        shard_id = order.task.shard_id
        order = replace(
            order,
            shard_dir=str(self._files.shard_dir.path),
            spill_dir=str(self._spill_dir),
            memory_bytes=self._settings.loader_memory_bytes,
        )
        name = f"{shard_id}-{next(self._numbers)}"
        limit = loader_limit_bytes(order)
        try:
            confinement = self._enforcer.confine(order.tenant, Role.LOAD, name, limit)
        except OSError as error:
            raise LoaderCrashed(
                f"{order}: the kernel refuses the loader's bounds ({error})"
            ) from error
        progress = Progress(self._settings.load_stall_seconds)
        news, started = LoadNews(self._replicas, shard_id), time.monotonic()

        def why_end(pid: int) -> str:
            if self._is_closing:
                return "its host ends"
            if not self._is_wanted(order, placement):
                return "nothing wants it any more"
            urgent = urgency(self._view(), order, time.time_ns(), time.monotonic() - started)
            self._enforcer.pace_load(confinement, pid, None if order.is_merge else urgent)
            news.note_cpu(is_short=confinement.pace.is_far_behind and is_runnable(pid))
            return progress.why_end(pid, self._files.shard_dir.temporary_file(shard_id, pid))

        try:
            return run_loader(order, confinement.join_files, why_end, news)
        finally:
            self._enforcer.release(confinement)

    def _is_wanted(self, order: LoadOrder, placement: Unchanged) -> bool:
        """Whether any placement wants the shard here, as far as the view goes: it may not show
        the one that ordered the load yet. While the store is away nothing changes."""
        view = self._view()
        return (
            view.revision < placement.mod_revision
            or order.task.shard_id in view.wanted_shards.get(self._worker, frozenset())
        )

    def _merge_of(self, order: LoadOrder) -> Unchanged:
        """As `_placement_of`, for the merge that wants the load."""
        path = merge_path(DatasetId(order.tenant, order.dataset))
        found = get_record(self._store, path)
        merge = found.record if found else None
        if found is None or not isinstance(merge, Merge) or merge.shard_id != order.task.shard_id:
            raise LoadError(f"no merge wants {order} any more")
        return Unchanged(path, found.mod_revision)

    def _placement_of(self, order: LoadOrder) -> Unchanged:
        """The requirement that the placement which wants the load stays as it is.

        Raises:
            LoadError: there is none.
        """
        path = placement_path(DatasetId(order.tenant, order.dataset), order.epoch)
        found = get_record(self._store, path)
        placement = found.record if found else None
        if (
            found is None
            or not isinstance(placement, Placement)
            or self._worker not in placement.workers_of(order.task.shard_id)
        ):
            raise LoadError(f"no placement wants {order} on worker {self._worker} (any more)")
        return Unchanged(path, found.mod_revision)


class LoadNews:
    """Records how a load gets on that takes long: of short ones nobody needs to hear."""

    def __init__(
        self,
        replicas: ReplicaRecords,
        shard_id: ShardId,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._replicas = replicas
        self._shard_id = shard_id
        self._clock = clock
        self._heard = self._told = LoaderProgress()
        self._lacks_cpu = False
        self._told_at = clock()

    def note_cpu(self, *, is_short: bool) -> None:
        """Whether the loader wants more CPU than it gets."""
        self._lacks_cpu = is_short
        self(self._heard)

    def __call__(self, progress: LoaderProgress) -> None:
        self._heard = progress
        if self._lacks_cpu and not progress.waits_for:
            progress = replace(progress, waits_for="other work keeps its cores busy")
        if progress == self._told or self._clock() - self._told_at < _NEWS_SECONDS:
            return
        self._told, self._told_at = progress, self._clock()
        try:
            self._replicas.load_gets_on(self._shard_id, progress.fetched_bytes, progress.waits_for)
        except StoreError as error:  # the load goes on all the same
            logger.debug("the store does not hear of shard %s: %s", self._shard_id, error)


class Progress:
    """Of one loader: it computes or writes as long as it gets on."""

    def __init__(
        self, patience_seconds: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._patience = patience_seconds
        self._clock = clock
        self._since = clock()
        self._cpu_seconds = 0.0
        self._written_bytes = 0

    def why_end(self, pid: int, file: Path) -> str:
        """The reason if the loader, which writes `file`, has long done neither; else empty."""
        used = cpu_seconds(pid) or 0.0
        written = file.stat().st_size if file.exists() else 0
        has_computed = used - self._cpu_seconds > self._patience * _IDLE_CORES
        if has_computed or written != self._written_bytes:
            self._since, self._cpu_seconds, self._written_bytes = self._clock(), used, written
        if self._clock() - self._since <= self._patience:
            return ""
        return f"it made no progress for {self._patience:g} s and was ended; its source may hang"


def _spill_dir(settings: HostSettings, worker: WorkerId) -> Path:
    if settings.spill_dir:
        return Path(settings.spill_dir)
    name = re.sub(r"[^A-Za-z0-9_.-]", "_", worker)
    return Path(tempfile.gettempdir()) / f"accel-dask-spill-{os.getuid()}" / name

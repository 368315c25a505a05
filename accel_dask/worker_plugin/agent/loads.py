"""The part of the host agent that loads shards.

The master requests a load with a Dask task. The task makes one blocking call to the agent, which
copies the file from the shard store or another host, or else runs a loader process. The agent
records the outcome in memory, and writes it to the metastore in the next iteration of its loop.
"""

from __future__ import annotations

import itertools
import logging
import os
import re
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from accel_dask.config import HostSettings
from accel_dask.errors import (
    AccelError,
    ConfigError,
    LoaderCrashed,
    LoadError,
    NoUsableCopy,
    QuotaExceeded,
    ResourceExhausted,
    ShardDamaged,
    StoreError,
    error_class,
)
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import get_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Unchanged
from accel_dask.model.datasets.epoch import OPEN_STATES
from accel_dask.model.datasets.load_plan import (
    LoadOrder,
    ShardManifest,
    Split,
    no_room_for_rollup,
)
from accel_dask.model.freshness import urgency
from accel_dask.model.ids import DatasetId, ShardId, WorkerId
from accel_dask.model.memory_limits import loader_limit_bytes
from accel_dask.model.serving.merge import Merge, merge_path
from accel_dask.model.serving.placement import Placement, placement_path
from accel_dask.system.fork_server import ForkServer
from accel_dask.system.ownership import make_own_directory
from accel_dask.worker_plugin.agent.releases import Releases
from accel_dask.worker_plugin.agent.replicas import ReplicaRecords
from accel_dask.worker_plugin.agent.storage import as_disk_full
from accel_dask.worker_plugin.copies.choices import DatasetFile
from accel_dask.worker_plugin.copies.downloads import Downloads
from accel_dask.worker_plugin.copies.exchange import Exchange
from accel_dask.worker_plugin.copies.peers import ReadPeer
from accel_dask.worker_plugin.enforcement.confinement import Role
from accel_dask.worker_plugin.enforcement.enforcer import Enforcer
from accel_dask.worker_plugin.enforcement.kernel_files import cpu_seconds, is_runnable
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.result import LoaderProgress
from accel_dask.worker_plugin.loader.run import clean_spill, loader_result, run_loader
from accel_dask.worker_plugin.loader.shard_dir import LOADER_MODULE

logger = logging.getLogger(__name__)

_IDLE_CORES: Final = 0.0005
"""A loader that uses fewer cores than this is considered idle. The threshold is above zero, because
the threads of an idle loader still wake occasionally.
"""
_END_SECONDS: Final = 10.0
_REPORT_SECONDS: Final = 5.0
"""The minimum interval between progress reports to the metastore."""
_URGENT_SECONDS: Final = 2.0
"""The time after which a rollup build reaches the highest urgency.

This applies only to builds that an epoch is waiting for. The epoch waits only briefly for its
rollups, so such a build must gain CPU priority quickly.
"""

type _Runner[T] = Callable[
    [LoadOrder, Sequence[str], Callable[[int], str], Callable[[LoaderProgress], None], ForkServer],
    T,
]


class HostLoads:
    """Runs the shard loads of one host. Each call of `load` runs on its own thread."""

    def __init__(  # noqa: PLR0913 - the agent's parts
        self,
        store: StateStore,
        settings: HostSettings,
        worker: WorkerId,
        files: ShardFiles,
        replicas: ReplicaRecords,
        view: Callable[[], ClusterView],
        on_change: Callable[[], None],
        enforcer: Enforcer,
        *,
        downloads: Downloads,
        releases: Releases,
        read_peer: ReadPeer | None,
    ) -> None:
        self._store = store
        self._settings = settings
        self._worker = worker
        self._files = files
        self._replicas = replicas
        self._view = view
        self._on_change = on_change
        self._enforcer = enforcer
        self.spill_dir = _spill_dir(settings, worker)
        self.exchange = Exchange(worker, self.spill_dir, view, read_peer)
        self.fork_server = ForkServer(LOADER_MODULE)
        self._downloads = downloads
        self._releases = releases
        self._numbers = itertools.count(1)
        self._is_closing = False

    def clean_spill(self) -> None:
        """Create the loaders' spill directory, and delete any files left by crashed loaders.

        Raises:
            ConfigError: If the directory cannot be created, or other users have access to it.
        """
        try:
            make_own_directory(self.spill_dir)
        except (OSError, ConfigError) as error:
            raise ConfigError(
                f"Cannot use {self.spill_dir} for the temporary files of loaders: "
                f"{str(error).rstrip('.')}. Set [host] spill_dir to another directory."
            ) from error
        clean_spill(self.spill_dir)

    def close(self) -> None:
        """Abort all loads and wait for them to end."""
        self._is_closing = True
        if not self._files.wait_for_loads(_END_SECONDS):
            logger.error("Some loads on worker %s did not stop in time", self._worker)
        self.fork_server.close()

    def load(self, order: LoadOrder) -> ShardManifest:
        """Copy or build the shard file for `order`. Return the file's manifest.

        One loader builds the files of all `order.buckets` that cannot be copied.

        Raises:
            LoadError: If the shard is no longer needed on this host, or the load failed.
            StoreError: If the start of the load could not be recorded. The load is then not
                started.
        """
        shard_id = order.task.shard_id
        with ExitStack() as loading:
            loading.callback(self._on_change)
            for task in order.tasks:  # Every load locks the buckets in ascending order.
                self._files.begin_load(task.shard_id)
                loading.callback(self._files.end_load, task.shard_id)
            if existing := self._files.manifest(shard_id):  # A concurrent load has just written it.
                return existing
            return self._load(order)

    def _load(self, order: LoadOrder) -> ShardManifest:
        ids = [task.shard_id for task in order.tasks]
        placement = self._merge_of(order) if order.is_merge else self._placement_of(order)
        for shard_id in ids:
            self._replicas.load_started(shard_id, placement, f"loading {order} on {self._worker}")
        try:
            parts = {part for task in order.tasks for part in task.made_of}.difference(ids)
            expected = sum(task.source_bytes for task in order.tasks)
            with self._releases.using(order.tenant, parts, min(expected, order.max_file_bytes)):
                self._copy_or_build(order, partial(self._is_wanted, order, placement))
            # The files can be larger than their source files.
            with suppress(ResourceExhausted), self._releases.using(order.tenant, ()):
                pass
            return self._files.shard_dir.manifest(order.task.shard_id)
        except AccelError as error:
            logger.warning("Worker %s failed to load %s: %s", self._worker, order, error)
            for shard_id in ids:
                if not self._files.manifest(shard_id):
                    self._files.load_failed(shard_id, error)
            raise

    def _copy_or_build(self, order: LoadOrder, is_wanted: Callable[[], bool]) -> None:
        ids = [task.shard_id for task in order.tasks]
        file = DatasetFile(DatasetId(order.tenant, order.dataset), order.task.shard_id)
        is_reload, tried = _is_reload(self._view(), order), set[str]()

        def has_new_origin() -> bool:
            # A loader can wait for its source for minutes, during which a peer can return.
            return is_reload and not self._downloads.origins(file) <= tried

        while True:
            tried |= self._downloads.origins(file)
            room, why_uncopied = self._copy(order, ids, is_wanted)
            order = replace(order, max_file_bytes=room)
            try:
                if why_uncopied:
                    self._build(order, lambda: is_wanted() and not has_new_origin())
            except LoadError as error:
                if not is_reload:
                    raise
                if not has_new_origin():
                    raise error_class(error.code)(f"{error} {why_uncopied}") from error
            else:
                return

    def _build(self, order: LoadOrder, is_wanted: Callable[[], bool]) -> None:
        shard_id, started = order.task.shard_id, time.monotonic()

        def urgency_now(_: float) -> float | None:
            seconds = time.monotonic() - started
            return None if order.is_merge else urgency(self._view(), order, time.time_ns(), seconds)

        def divide(split: Split) -> Split:
            own = replace(order, split=split)
            divided = self._run(loader_result, own, shard_id, is_wanted, urgency_now).split
            assert divided is not None
            return divided

        built = self.exchange.build(
            order,
            divide,
            lambda own: self._run(run_loader, own, shard_id, is_wanted, urgency_now),
            lambda: not self._is_closing and is_wanted(),
        )
        self._files.loaded(built)
        for task in order.tasks:
            if task.shard_id != built.shard_id:
                self._files.loaded(self._files.shard_dir.manifest(task.shard_id))

    def _copy(
        self, order: LoadOrder, ids: Sequence[ShardId], is_wanted: Callable[[], bool]
    ) -> tuple[int, str]:
        """Obtain those of the files `ids` that already exist on this host or elsewhere.

        Return what remains of `order.max_file_bytes`, and why a file is missing ("" if none is).
        """
        room, why_uncopied = order.max_file_bytes, ""
        for shard_id in ids:
            if self._is_present(shard_id):
                continue
            file = DatasetFile(DatasetId(order.tenant, order.dataset), shard_id)
            try:
                copied = self._downloads.fetch(
                    file, room, lambda: not self._is_closing and is_wanted()
                )
            except NoUsableCopy as error:
                why_uncopied = why_uncopied or str(error)
            else:
                self._files.loaded(copied)
                room -= copied.file_bytes
        return room, why_uncopied

    def _is_present(self, shard_id: ShardId) -> bool:
        """Return whether the host has an intact file. A damaged file is removed."""
        shard_dir = self._files.shard_dir
        if not self._files.manifest(shard_id) and shard_dir.manifest_file(shard_id).exists():
            try:
                self._files.loaded(shard_dir.verify(shard_id))
            except ShardDamaged:
                shard_dir.remove(shard_id)
        return self._files.manifest(shard_id) is not None

    def load_rollups(self, order: LoadOrder, *, is_awaited: bool) -> None:
        """Copy or build the files in `order.rollups`, and record the outcome of each.

        Args:
            is_awaited: Whether an epoch is waiting for the files. If False, the loader's urgency
                does not grow over time.

        Raises:
            AccelError: If the loader as a whole failed.
        """
        # Sorted to lock in a fixed order.
        ids = sorted(wanted.shard_id for wanted in order.rollups)
        with ExitStack() as loading:
            for shard_id in ids:
                self._files.begin_load(shard_id)
                loading.callback(self._files.end_load, shard_id)
            missing = tuple(one for one in order.rollups if not self._files.manifest(one.shard_id))
            for wanted in missing:
                because = f"building rollup {wanted.rollup.name} of {order} on {self._worker}"
                self._replicas.load_started(wanted.shard_id, None, because)
            room, _ = self._copy(order, ids, partial(self._wants_any, ids))
            missing = tuple(one for one in missing if not self._files.manifest(one.shard_id))
            try:
                if missing:
                    left = replace(order, rollups=missing, max_file_bytes=room)
                    with self._releases.using(order.tenant, _inputs_of_rollups(left)):
                        self._run_rollups(left, is_awaited=is_awaited)
            except AccelError as error:
                for wanted in missing:
                    self._files.load_failed(wanted.shard_id, error)
                raise

    def _run_rollups(self, order: LoadOrder, *, is_awaited: bool) -> None:
        if order.max_file_bytes <= 0:
            raise QuotaExceeded(no_room_for_rollup(order))
        ids = [wanted.shard_id for wanted in order.rollups]
        # A rollup saves more CPU time than its build takes, so a busy host must not postpone it for
        # long. Rollups of cold shards can wait, because they require reading the source.
        unawaited = 0.0 if order.is_resident else None
        result = self._run(
            loader_result,
            order,
            ids[0],
            partial(self._wants_any, ids),
            lambda seconds: min(1.0, seconds / _URGENT_SECONDS) if is_awaited else unawaited,
        )
        for shard_id, outcome in zip(ids, result.rollups, strict=True):
            if outcome.ok is not None:
                self._files.loaded(outcome.ok)
            elif outcome.error is not None:
                error = error_class(outcome.error.code)(outcome.error.message)
                self._files.load_failed(shard_id, error)

    def _run[T](
        self,
        run: _Runner[T],
        order: LoadOrder,
        reported: ShardId,
        is_wanted: Callable[[], bool],
        urgency_after: Callable[[float], float | None],
    ) -> T:
        """Run a loader process within its resource limits, and return the result of `run`.

        Args:
            reported: The replica whose record shows the progress.
            is_wanted: Polled to find out whether the load should continue.
            urgency_after: A function that maps the elapsed seconds to the load's urgency.
        """
        shard_id = order.task.shard_id
        order = replace(
            order,
            shard_dir=str(self._files.shard_dir.path),
            spill_dir=str(self.spill_dir),
            memory_bytes=self._settings.loader_memory_bytes,
        )
        name = f"{shard_id}-{next(self._numbers)}"
        limit = loader_limit_bytes(order)
        try:
            confinement = self._enforcer.confine(order.tenant, Role.LOAD, name, limit)
        except OSError as error:
            raise LoaderCrashed(
                f"{order}: could not apply the loader's resource limits ({error})."
            ) from error
        progress = StallDetector(self._settings.load_stall_seconds)
        reporter, started = ProgressReporter(self._replicas, reported), time.monotonic()

        def abort_reason(pid: int) -> str:
            if self._is_closing:
                return "the load was aborted because its host is shutting down."
            if not is_wanted():
                return "the load was aborted because the shard is no longer needed."
            self._enforcer.pace_load(confinement, pid, urgency_after(time.monotonic() - started))
            reporter.note_cpu(is_short=confinement.pace.is_far_behind and is_runnable(pid))
            return progress.abort_reason(pid, self._files.shard_dir.temporary_file(shard_id, pid))

        try:
            return run(order, confinement.join_files, abort_reason, reporter, self.fork_server)
        except AccelError as error:
            raise as_disk_full(error, self._files.shard_dir.path, self.spill_dir) from None
        finally:
            self._enforcer.release(confinement)

    def _wants_any(self, ids: Sequence[ShardId]) -> bool:
        return not self._view().wanted_shards.get(self._worker, frozenset()).isdisjoint(ids)

    def _is_wanted(self, order: LoadOrder, placement: Unchanged) -> bool:
        """Return whether this host still needs the shard that it is loading.

        `placement` identifies the metastore record that requested the load. If the host's copy of
        the cluster state is older than that record, assume that the shard is needed. While the
        metastore is unreachable, the result does not change.
        """
        view = self._view()
        return (
            view.revision < placement.mod_revision
            or order.task.shard_id in view.wanted_shards.get(self._worker, frozenset())
        )

    def _merge_of(self, order: LoadOrder) -> Unchanged:
        """Check that a merge still needs this load.

        Return a transaction precondition that fails if the merge's record changes.

        Raises:
            LoadError: If the shard is no longer needed for a merge.
        """
        path = merge_path(DatasetId(order.tenant, order.dataset))
        found = get_record(self._store, path)
        merge = found.record if found else None
        if found is None or not isinstance(merge, Merge) or order.task.shard_id not in merge.hosts:
            raise LoadError(
                f"The load of {order} was skipped, because the shard was requested for a merge "
                "and is no longer needed."
            )
        return Unchanged(path, found.mod_revision)

    def _placement_of(self, order: LoadOrder) -> Unchanged:
        """Check that the epoch's placement assigns the shard to this host.

        Return a transaction precondition that fails if the placement changes.

        Raises:
            LoadError: If no placement assigns the shard to this host.
        """
        path = placement_path(DatasetId(order.tenant, order.dataset), order.epoch)
        found = get_record(self._store, path)
        placement = found.record if found else None
        if (
            found is None
            or not isinstance(placement, Placement)
            or self._worker not in placement.workers_of(order.task.shard_id)
        ):
            raise LoadError(
                f"The load of {order} was skipped, because the epoch's placement does not assign "
                f"the shard to worker {self._worker}."
            )
        return Unchanged(path, found.mod_revision)


class ProgressReporter:
    """A callback that reports the progress of a long-running load to the metastore."""

    def __init__(
        self,
        replicas: ReplicaRecords,
        shard_id: ShardId,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._replicas = replicas
        self._shard_id = shard_id
        self._clock = clock
        self._latest = self._reported = LoaderProgress()
        self._lacks_cpu = False
        self._reported_at = clock()

    def note_cpu(self, *, is_short: bool) -> None:
        """Record whether the loader is getting less CPU time than it needs."""
        self._lacks_cpu = is_short
        self(self._latest)

    def __call__(self, progress: LoaderProgress) -> None:
        self._latest = progress
        if self._lacks_cpu and not progress.waits_for:
            progress = replace(progress, waits_for="its cores are busy with other work")
        if progress == self._reported or self._clock() - self._reported_at < _REPORT_SECONDS:
            return
        self._reported, self._reported_at = progress, self._clock()
        try:
            self._replicas.record_progress(
                self._shard_id, progress.fetched_bytes, progress.waits_for
            )
        except StoreError as error:  # The load continues regardless.
            logger.debug(
                "Could not report the load progress of shard %s: %s", self._shard_id, error
            )


class StallDetector:
    """Detects a stalled loader: a process that neither uses CPU time nor writes to its file."""

    def __init__(self, stall_seconds: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._stall_seconds = stall_seconds
        self._clock = clock
        self._since = clock()
        self._cpu_seconds = 0.0
        self._written_bytes = 0

    def abort_reason(self, pid: int, file: Path) -> str:
        """Return an error message if the loader has stalled, and otherwise an empty string."""
        used = cpu_seconds(pid) or 0.0
        written = file.stat().st_size if file.exists() else 0
        has_computed = used - self._cpu_seconds > self._stall_seconds * _IDLE_CORES
        if has_computed or written != self._written_bytes:
            self._since, self._cpu_seconds, self._written_bytes = self._clock(), used, written
        if self._clock() - self._since <= self._stall_seconds:
            return ""
        return (
            f"the loader was aborted after making no progress for {self._stall_seconds:g} s. Its "
            "source might be unresponsive."
        )


def _is_reload(view: ClusterView, order: LoadOrder) -> bool:
    """Return whether the load is a repair, a move or a rollback, for which copies exist."""
    key = DatasetId(order.tenant, order.dataset)
    epoch, dataset = view.epoch(key, order.epoch), view.dataset(key)
    is_old = epoch is not None and epoch.state not in OPEN_STATES
    return not order.is_merge and (is_old or (dataset is not None and dataset.hold is not None))


def _inputs_of_rollups(order: LoadOrder) -> set[ShardId]:
    tables = (table for wanted in order.rollups for table in wanted.rollup.tables)
    return {order.task.shard_id, *(shard_id for table in tables for shard_id in table.shards)}


def _spill_dir(settings: HostSettings, worker: WorkerId) -> Path:
    if settings.spill_dir:
        return Path(settings.spill_dir)
    name = re.sub(r"[^A-Za-z0-9_.-]", "_", worker)
    return Path(tempfile.gettempdir()) / f"accel-dask-spill-{os.getuid()}" / name

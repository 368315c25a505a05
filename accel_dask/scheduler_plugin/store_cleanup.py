"""Deletes the copies in the shard store that no epoch needs, and enforces the store's size limit.

The metastore can be empty or outdated, for example before or after a backup is restored, so the
absence of a record is no reason to delete a copy. A copy is deleted only if the metastore also
records a later event that made it obsolete; see `obsolete_before_ns`.

A dataset's copies are listed when its epochs change, and the whole store after an election. An idle
cluster does not access the store.
"""

from __future__ import annotations

import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from accel_dask.config import ShardStoreSettings
from accel_dask.errors import ShardDamaged, StoreError, StoreUnavailable
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob
from accel_dask.metastore.kept_copies import kept_copies
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.commit import Commit
from accel_dask.model.datasets.dataset import dataset_path
from accel_dask.model.datasets.epoch import (
    Epoch,
    EpochState,
    LastEpoch,
    StoredEpoch,
    last_epoch_path,
)
from accel_dask.model.datasets.load_plan import LoadPlan
from accel_dask.model.ids import DatasetId, ShardId, TenantId
from accel_dask.model.serving.merge import Merge
from accel_dask.model.serving.placement import Serving
from accel_dask.model.serving.rollups import EpochRollups, rollup_shard_id
from accel_dask.scheduler_plugin.epochs.stored import discard, is_held
from accel_dask.scheduler_plugin.jobs import Jobs
from accel_dask.scheduler_plugin.round import Round, is_declared
from accel_dask.shard_store.store import ShardStore, StoredCopy

logger = logging.getLogger(__name__)

_JOB: Final = "store-cleanup"
_RETRY_SECONDS: Final = 30.0
_LATE_NS: Final = 3600 * 10**9
"""A margin for uploads that end after their dataset was deleted, and for the store's clock skew."""


@dataclass(frozen=True, slots=True)
class Usage:
    """The size of the copies that one dataset needs."""

    loaded_bytes: int = 0
    """The copies of the files that are in memory, or that the latest backup needs. They are kept
    regardless of the size limit.
    """
    stored_bytes: int = 0
    """The copies that only stored epochs need."""


def obsolete_before_ns(view: ClusterView, dataset: DatasetId) -> int:
    """Return the Unix time before which a copy must have been written to be deleted, or 0.

    That time is the dataset's deletion, its last switch, or its last failure to load a snapshot
    that the source supplied. A later copy might belong to an epoch that this metastore lacks.
    """
    last = view.find(LastEpoch, last_epoch_path(dataset))
    deleted_ns = last.deleted_ns if last else 0
    if not is_declared(view, dataset):
        return deleted_ns and deleted_ns + _LATE_NS
    if (serving := view.serving(dataset)) is None:
        return deleted_ns
    failed = (e for e in view.epochs_of(dataset) if e.state is EpochState.FAILED and e.noticed_ns)
    planned = (e.since_ns for e in failed if e.snapshot_id and e.restored_from is None)
    return max((serving.since_ns, *planned))


def loaded_files(view: ClusterView, dataset: DatasetId) -> set[ShardId]:
    """Return the dataset's shard and rollup files that hosts have in memory or may load."""
    epochs = (e for e in view.epochs_of(dataset) if e.state is not EpochState.FAILED)
    rollups = (one for record in view.records(EpochRollups, *dataset) for one in record.rollups)
    return {
        *(shard.shard_id for epoch in epochs for shard in epoch.shards),
        *(file for rollup in rollups for file in rollup.by_id),
        *(shard for merge in view.records(Merge, *dataset) for shard in merge.hosts),
    }


def over_limit(
    view: ClusterView, usage: Mapping[DatasetId, Usage], max_bytes: int
) -> StoredEpoch | None:
    """Return the next stored epoch to discard, or None if that is unnecessary or frees nothing.

    The result is the oldest stored epoch of the tenant whose stored epochs take the most space.
    """
    if sum(one.loaded_bytes + one.stored_bytes for one in usage.values()) <= max_bytes:
        return None
    by_tenant = Counter[TenantId]()
    candidates = []
    for dataset, one in usage.items():
        by_tenant[dataset.tenant] += one.stored_bytes
        oldest = view.stored_epochs(dataset)[:1] if one.stored_bytes else ()
        candidates += [stored for stored in oldest if not is_held(view, stored)]
    return min(candidates, key=lambda s: (-by_tenant[s.tenant], s.replaced_ns), default=None)


class StoreCleanup:
    """Cleans up the shard store on a background thread."""

    def __init__(
        self,
        store: StateStore,
        settings: ShardStoreSettings,
        jobs: Jobs,
        latest_view: Callable[[], ClusterView],
    ) -> None:
        self._store = store
        self._settings = settings
        self._jobs = jobs
        self._latest_view = latest_view
        self._view: ClusterView | None = None
        self._due: set[DatasetId] | None = None
        """The datasets to clean up, or None for the whole store."""
        self._not_before = -math.inf
        self._usage: dict[DatasetId, Usage] = {}

    def begin_term(self) -> None:
        """Schedule a full cleanup, because another leader might have left a cleanup unfinished."""
        self._view = self._due = None

    def commit(self, round_: Round) -> Commit | None:
        """Start a cleanup if one is due, and return a commit if the store exceeds its limit."""
        if not self._settings.store_dir:
            return None
        self._follow(round_.view)
        job, now = self._jobs.get(_JOB), round_.ages.now
        if job is not None:
            if not job.is_done:
                return None
            self._jobs.forget(_JOB)
            if job.is_wanted and isinstance(job.outcome, dict):
                usage = self._usage | job.outcome
                self._usage = {key: one for key, one in usage.items() if one != Usage()}
                limit = self._settings.max_bytes
                if stored := over_limit(round_.view, self._usage, limit):
                    self._add_due([stored.dataset_id])
                    return discard(round_, stored, f"shard_store.max_bytes is {limit:,}")
            else:
                self._due = None
                if job.is_wanted:
                    logger.warning("Could not clean up the shard store: %s", job.outcome)
                    self._not_before = now + _RETRY_SECONDS
        if self._due != set() and now >= self._not_before:
            self._jobs.start(_JOB, _JOB, None, now, partial(self._clean, self._due), is_extra=True)
            self._due = set()
        return None

    def _follow(self, view: ClusterView) -> None:
        if (before := self._view) is not None:
            changes = (c for kind in (Epoch, StoredEpoch) for c in view.changes_since(before, kind))
            paths = [path for path, _, entry in changes if entry is None]
            paths += [path for path, _, _ in view.changes_since(before, Serving)]
            self._add_due([DatasetId._make(path[1:3]) for path in paths])
        self._view = view

    def _add_due(self, datasets: Collection[DatasetId]) -> None:
        if self._due is not None:
            self._due.update(datasets)

    def _clean(self, datasets: Collection[DatasetId] | None) -> dict[DatasetId, Usage]:
        """Clean up `datasets`, or the whole store, and return what each dataset still uses."""
        shards = ShardStore(self._settings.store_dir)
        if datasets is not None:
            return {key: self._clean_dataset(shards, key, shards.list(key)) for key in datasets}
        copies: dict[DatasetId, list[StoredCopy]] = {key: [] for key in tuple(self._usage)}
        for copy in shards.list():
            copies.setdefault(copy.dataset, []).append(copy)
        view = self._latest_view()
        unknown = [k for k in copies if not view.dataset(k) and not obsolete_before_ns(view, k)]
        if unknown:
            logger.warning(
                "The shard store has copies of datasets that the metastore does not know, such as "
                "%s. Restore a backup to use them, or delete them from %s.",
                min(unknown),
                shards.location,
            )
        return {key: self._clean_dataset(shards, key, found) for key, found in copies.items()}

    def _clean_dataset(
        self, shards: ShardStore, dataset: DatasetId, copies: list[StoredCopy]
    ) -> Usage:
        # The view is newer than the listing, so it shows the epoch of every listed copy.
        view = self._latest_view()
        if view.is_restoring:  # The records are incomplete. The next term cleans up everything.
            return Usage()
        loaded, before_ns = loaded_files(view, dataset), obsolete_before_ns(view, dataset)
        if is_declared(view, dataset) and any(c.shard_id not in loaded for c in copies):
            created = view.entries[dataset_path(dataset)].create_revision
            loaded |= kept_copies(self._store, dataset, created, time.time_ns() // 1_000_000)
        others = [c for c in copies if c.shard_id not in loaded]
        stored = self._stored_files(view, dataset) if others else set()
        # A writer keeps modifying its temporary file, so only an abandoned one can be old.
        obsolete = [
            copy
            for copy in copies
            if (
                copy.modified_ns < before_ns
                if copy.shard_id not in loaded and copy.shard_id not in stored
                else not copy.is_complete and copy.modified_ns < before_ns - _LATE_NS
            )
            and _is_own(view, shards, copy)
        ]
        if obsolete:
            shards.delete(obsolete)
        # For a copy that is still being written, use the size of the replica's file.
        sizes = {r.shard_id: r.file_bytes for file in loaded for r in view.replicas_of(file)}
        sizes |= {copy.shard_id: copy.size_bytes for copy in copies if copy.is_complete}
        return Usage(
            *(sum(sizes.get(file, 0) for file in ids) for ids in (loaded, stored - loaded))
        )

    def _stored_files(self, view: ClusterView, dataset: DatasetId) -> set[ShardId]:
        """Return the shard and rollup files of the dataset's stored epochs."""
        files: set[ShardId] = set()
        for stored in view.records(StoredEpoch, *dataset):
            try:
                plan = decode(get_blob(self._store, stored.plan_digest), LoadPlan)
            except StoreUnavailable:
                raise
            except StoreError:  # The epoch has just been discarded, so it needs no files.
                continue
            bases = [task.shard_id for task in plan.shards]
            files.update(bases, (rollup_shard_id(b, k) for b in bases for k in stored.rollup_keys))
        return files


def _is_own(view: ClusterView, shards: ShardStore, copy: StoredCopy) -> bool:
    """Return whether this cluster wrote `copy`, rather than one whose backup awaits a restore."""
    assert view.meta is not None
    if copy.modified_ns >= view.meta.created_ns:
        return True
    try:  # The store's clock might be behind.
        key = bytes.fromhex(view.meta.shard_key)
        return shards.get(copy.dataset, copy.shard_id, key) is not None
    except ShardDamaged:
        return False

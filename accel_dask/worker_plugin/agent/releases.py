"""Release the shard files of suspended tenants under memory pressure, and restore them on demand.

A released file stays assigned to the host, and its replica stays READY. Queries therefore need
neither the master nor the metastore to get it back. If the file cannot be restored, the host
reports it as missing, and the master has it loaded again like any other lost replica.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NamedTuple, Protocol

from accel_dask.errors import NoUsableCopy, ResourceExhausted
from accel_dask.model.cluster import ClusterView
from accel_dask.model.guarantees import promises_of
from accel_dask.model.ids import ShardId, TenantId
from accel_dask.model.member import Worker
from accel_dask.model.tenant import MIB, Quota
from accel_dask.worker_plugin.copies.choices import DatasetFile, placed_files
from accel_dask.worker_plugin.copies.downloads import Downloads
from accel_dask.worker_plugin.copies.uploads import Uploads
from accel_dask.worker_plugin.known_files import ShardFiles

logger = logging.getLogger(__name__)

_WAIT_SECONDS: Final = 30.0
_RETRY_SECONDS: Final = 0.05


class Tenants(Protocol):
    """What `Releases` needs to know about the host's executors."""

    @property
    def view(self) -> ClusterView: ...

    def running_bytes(self) -> Mapping[TenantId, int]:
        """Return the executor memory of each tenant that has a process."""

    def last_uses(self) -> Mapping[TenantId, float]:
        """Return the monotonic time of each tenant's last query."""

    def suspend(self, tenant: TenantId) -> None:
        """Suspend the tenant's executors when their running queries have finished."""


class Candidate(NamedTuple):
    """A file that only unpinned tenants use."""

    used_at: float
    shard_id: ShardId
    copies: tuple[DatasetFile, ...]
    idle_at: float
    """The time from which all of the file's tenants have been idle for their `suspend_after_ms`."""

    @property
    def tenants(self) -> set[TenantId]:
        return {copy.dataset.tenant for copy in self.copies}


def candidates(
    view: ClusterView,
    placed: Iterable[DatasetFile],
    last_uses: Mapping[TenantId, float],
    now: float,
) -> list[Candidate]:
    """Return the files in `placed` that can be released, least recently used first.

    A tenant that is not in `last_uses` is still loading, and counts as used `now`.
    """
    by_shard: dict[ShardId, list[DatasetFile]] = {}
    for file in placed:
        by_shard.setdefault(file.shard_id, []).append(file)
    found = []
    for shard_id, copies in by_shard.items():
        names = {copy.dataset.tenant for copy in copies}
        users = [(last_uses.get(name, now), _quota(view, name)) for name in names]
        if not any(quota.is_pinned for _, quota in users):
            idle_at = max(at + quota.suspend_after_ms / 1000 for at, quota in users)
            found.append(Candidate(max(at for at, _ in users), shard_id, tuple(copies), idle_at))
    return sorted(found)


def _quota(view: ClusterView, tenant: TenantId) -> Quota:
    declared = view.tenant(tenant)
    return declared.quota if declared else Quota()


class Releases:
    """Keeps a host's shard files within its memory. Thread-safe."""

    def __init__(
        self,
        host: Worker,
        tenants: Tenants,
        files: ShardFiles,
        uploads: Uploads,
        downloads: Downloads,
    ) -> None:
        self._host = host
        self._tenants = tenants
        self._files = files
        self._uploads = uploads
        self._downloads = downloads
        self._turn = threading.Lock()
        """Held while making room, so that two tenants never wait for each other's files."""
        self._lock = threading.Lock()
        self._held = Counter[ShardId]()
        self._incoming_bytes = 0
        self._evicted: set[TenantId] = set()
        """The tenants that are being suspended for their files. They must not resume at once."""

    @contextmanager
    def using(
        self, tenant: TenantId, shards: Collection[ShardId], new_bytes: int = 0
    ) -> Iterator[NoUsableCopy | None]:
        """Restore those of `shards` that were released, and keep all of them during the block.

        Room is also made for `new_bytes` of files that the block writes. If a file cannot be
        restored, it counts as missing from now on, and the error is yielded.

        Raises:
            ResourceExhausted: If busy tenants did not give up their files in time.
        """
        if not self._host.has_shard_store:
            yield None
            return
        if tenant in self._evicted or not self._hold(shards, new_bytes, is_forced=False):
            with self._turn:
                try:
                    self._make_room(tenant, shards, new_bytes)
                finally:
                    self._evicted.clear()
        try:
            failure = self._restore(shards)
            self._release_idle()
            yield failure
        finally:
            with self._lock:
                self._held -= Counter(shards)
                self._incoming_bytes -= new_bytes

    def _hold(self, shards: Collection[ShardId], new_bytes: int, *, is_forced: bool) -> bool:
        """Protect `shards` from release if there is room for them, and return whether there is."""
        with self._lock:
            if not is_forced and self._missing_bytes(shards, new_bytes) > 0:
                return False
            self._held.update(shards)
            self._incoming_bytes += new_bytes
            return True

    def _missing_bytes(self, shards: Collection[ShardId], new_bytes: int) -> int:
        """Return how much must be released for the pinned tenants and any other one to run."""
        restored = self._files.released_bytes({*shards, *self._held.copy()})
        files = self._files.total_bytes() + restored + self._incoming_bytes + new_bytes
        promised = promises_of(self._tenants.view, self._host.worker)
        executors = promised.reserved_bytes + promised.pool_executor_bytes
        return files + executors - self._host.memory_bytes

    def _make_room(self, tenant: TenantId, shards: Collection[ShardId], new_bytes: int) -> None:
        """Release other tenants' files until `shards` fit, and then hold `shards`."""
        deadline = time.monotonic() + _WAIT_SECONDS
        while not self._hold(shards, new_bytes, is_forced=False):
            missing = self._missing_bytes(shards, new_bytes)
            others = [one for one in self._candidates(shards) if tenant not in one.tenants]
            if (missing := self._release(others, missing)) <= 0:
                continue
            # The remaining files are in use, or are still being copied to the store.
            awaited = [
                one
                for one in others
                if self._files.manifest(one.shard_id)
                and (not self._uploads.problem or all(map(self._uploads.is_stored, one.copies)))
            ]
            if not awaited:  # An estimate was too low, or the store has failed since the admission.
                self._hold(shards, new_bytes, is_forced=True)
                return
            if time.monotonic() > deadline:
                raise ResourceExhausted(
                    f"Host {self._host.worker} needs another {missing / MIB:.1f} MiB for shards "
                    f"of tenant {tenant}, but could not release those of other tenants within "
                    f"{_WAIT_SECONDS:g} s. Retry, raise [host] memory_bytes, or add a host."
                )
            self._evicted |= awaited[0].tenants
            for name in self._evicted:
                self._tenants.suspend(name)
            time.sleep(_RETRY_SECONDS)

    def _release_idle(self) -> None:
        """Make room for one more executor, at the expense of tenants that have long been idle.

        Otherwise the files would leave room for only one executor, and active tenants would keep
        suspending each other. This is not worthwhile unless files take most of the memory.
        """
        files, capacity = self._files.total_bytes() + self._incoming_bytes, self._host.memory_bytes
        if 2 * files > capacity and self._turn.acquire(blocking=False):
            try:
                pool = promises_of(self._tenants.view, self._host.worker).pool_executor_bytes
                missing = files + sum(self._tenants.running_bytes().values()) + 2 * pool - capacity
                if missing > 0:
                    now = time.monotonic()
                    self._release([one for one in self._candidates() if one.idle_at < now], missing)
            finally:
                self._turn.release()

    def _candidates(self, kept: Collection[ShardId] = ()) -> list[Candidate]:
        view = self._tenants.view
        files = () if view.is_restoring else placed_files(view, self._host.worker)
        placed = (file for file in files if file.shard_id not in kept)
        return candidates(view, placed, self._tenants.last_uses(), time.monotonic())

    def _release(self, ordered: Iterable[Candidate], missing_bytes: int) -> int:
        """Release unused files until `missing_bytes` are free. Return what is still missing."""
        for one in ordered:
            if missing_bytes <= 0:
                break
            manifest = self._files.manifest(one.shard_id)
            # Check the store again, because the host must not delete the only good copy.
            if (
                manifest
                and self._is_unused(one)
                and all(map(self._downloads.is_in_store, one.copies))
            ):
                with self._lock:
                    datasets = tuple(copy.dataset for copy in one.copies)
                    if not self._is_unused(one) or not self._files.give_up(one.shard_id, datasets):
                        continue
                missing_bytes -= manifest.file_bytes
                logger.info(
                    "Worker %s released shard %s of %s to free memory",
                    self._host.worker, one.shard_id, one.copies[0].dataset,
                )  # fmt: skip
        return missing_bytes

    def _is_unused(self, one: Candidate) -> bool:
        return one.shard_id not in self._held and one.tenants.isdisjoint(
            self._tenants.running_bytes()
        )

    def _restore(self, shards: Iterable[ShardId]) -> NoUsableCopy | None:
        failure = None
        for shard_id in filter(self._files.stored_for, shards):
            self._files.begin_load(shard_id)
            try:
                self._fetch(shard_id)
            except NoUsableCopy as error:
                logger.warning("Worker %s lost shard %s: %s", self._host.worker, shard_id, error)
                self._files.restore_failed(shard_id, failure := error)
            finally:
                self._files.end_load(shard_id)
        return failure

    def _fetch(self, shard_id: ShardId) -> None:
        datasets = self._files.stored_for(shard_id)  # Empty if another thread has restored it.
        for dataset in datasets:
            try:
                file = DatasetFile(dataset, shard_id)
                self._files.loaded(self._downloads.fetch(file, self._host.memory_bytes))
            except NoUsableCopy:
                if dataset == datasets[-1]:
                    raise
            else:
                return

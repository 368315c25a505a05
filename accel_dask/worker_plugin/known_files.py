"""Tracks a host's shard files and running loads in the memory of the host agent."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from accel_dask.errors import AccelError, ShardDamaged
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.worker_plugin.desired import ShardFileState
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

_KEEP_STATE: Final = frozenset({ShardFileState.CHECKING, ShardFileState.RELEASED})


@dataclass(slots=True)
class _File:
    state: ShardFileState
    manifest: ShardManifest | None = None
    stored_for: tuple[DatasetId, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFiles:
    """A consistent snapshot of a host's shard files and running loads."""

    files: tuple[tuple[ShardId, ShardFileState], ...]
    loads: frozenset[ShardId]


@dataclass(slots=True)
class ShardFiles:
    """Tracks the state of a host's shard files in memory. Thread-safe.

    This class never accesses the metastore.
    """

    shard_dir: ShardDir
    _lock: threading.Condition = field(default_factory=threading.Condition)
    _files: dict[ShardId, _File] = field(default_factory=dict)
    _loads: set[ShardId] = field(default_factory=set)
    _failures: dict[ShardId, AccelError] = field(default_factory=dict)

    def scan(self) -> HostFiles:
        """Scan the shard directory for new and deleted files, and return the state of all files."""
        with self._lock:
            on_disk = set(self.shard_dir.list_ids())
            for shard_id in on_disk - self._files.keys():
                self._files[shard_id] = _File(ShardFileState.UNCHECKED)
            for shard_id in self._files.keys() - on_disk:
                if self._files[shard_id].state not in _KEEP_STATE:
                    del self._files[shard_id]
            return HostFiles(
                files=tuple(sorted((s, f.state) for s, f in self._files.items())),
                loads=frozenset(self._loads),
            )

    def manifest(self, shard_id: ShardId) -> ShardManifest | None:
        """Return the manifest of a verified file, or None if the file is not currently verified."""
        with self._lock:
            known = self._files.get(shard_id)
            return known.manifest if known and known.state is ShardFileState.VERIFIED else None

    def total_bytes(self) -> int:
        """Return the total size of the verified files."""
        with self._lock:
            files = self._files.values()
            return sum(f.manifest.file_bytes for f in files if f.manifest and not f.stored_for)

    def failure(self, shard_id: ShardId) -> AccelError | None:
        """Return the error that caused a shard's file to be missing, or None if none is recorded.

        The cause is either a damaged file or a failed load.
        """
        with self._lock:
            return self._failures.get(shard_id)

    def forget(self, shard_id: ShardId) -> None:
        """Discard the recorded failure of a shard that is no longer needed."""
        with self._lock:
            self._failures.pop(shard_id, None)

    # Verification and removal

    def begin_check(self, shard_id: ShardId) -> bool:
        """Claim a shard's file for verification or removal, and return whether that succeeded.

        The claim fails if the file is unknown, already claimed or being loaded.
        """
        with self._lock:
            known = self._files.get(shard_id)
            if known is None or known.state is ShardFileState.CHECKING or shard_id in self._loads:
                return False
            self._files[shard_id] = _File(ShardFileState.CHECKING)
            return True

    def check(self, shard_id: ShardId) -> ShardManifest:
        """Verify a claimed file against its manifest, and remove it if it is damaged.

        Raises:
            ShardDamaged: If the file was damaged.
        """
        try:
            manifest = self.shard_dir.verify(shard_id)
        except ShardDamaged as error:
            with self._lock:
                self._failures[shard_id] = error
                self.remove_claimed(shard_id)
            raise
        with self._lock:
            self._files[shard_id] = _File(ShardFileState.VERIFIED, manifest)
            self._failures.pop(shard_id, None)
        return manifest

    def remove_claimed(self, shard_id: ShardId) -> bool:
        """Delete a file that `begin_check` has claimed, and return whether it was deleted.

        The file is kept if the shard began to load after the claim.
        """
        with self._lock:
            if shard_id in self._loads:
                self._files[shard_id] = _File(ShardFileState.UNCHECKED)
                return False
            self.shard_dir.remove(shard_id)
            self._files.pop(shard_id, None)
            return True

    def recheck(self, shard_id: ShardId) -> None:
        """Mark a file as unverified, so that it is checked again before its next use."""
        with self._lock:
            known = self._files.get(shard_id)
            if known is not None and known.state not in _KEEP_STATE:
                self._files[shard_id] = _File(ShardFileState.UNCHECKED)

    def release(self, shard_id: ShardId) -> None:
        """Release the claim on a file. The file remains unverified."""
        with self._lock:
            if shard_id in self._files:
                self._files[shard_id] = _File(ShardFileState.UNCHECKED)

    # Files that are only in the shard store

    def give_up(self, shard_id: ShardId, stored_for: tuple[DatasetId, ...]) -> bool:
        """Delete a verified file that the store has for these datasets. Return True if deleted."""
        with self._lock:
            if (manifest := self.manifest(shard_id)) is None or shard_id in self._loads:
                return False
            self.shard_dir.remove(shard_id)
            self._files[shard_id] = _File(ShardFileState.RELEASED, manifest, stored_for)
            return True

    def stored_for(self, shard_id: ShardId) -> tuple[DatasetId, ...]:
        """Return the datasets that were passed to `give_up`, or () if the file is not released."""
        with self._lock:
            return known.stored_for if (known := self._files.get(shard_id)) else ()

    def last_manifest(self, shard_id: ShardId) -> ShardManifest | None:
        """Return the manifest of a verified or released file, or else None."""
        with self._lock:
            return known.manifest if (known := self._files.get(shard_id)) else None

    def released_bytes(self, shards: Iterable[ShardId]) -> int:
        """Return the total size of those of `shards` that are released."""
        with self._lock:
            files = filter(None, map(self._files.get, shards))
            return sum(f.manifest.file_bytes for f in files if f.manifest and f.stored_for)

    def restore_failed(self, shard_id: ShardId, failure: AccelError) -> None:
        """Record that a released file is lost."""
        with self._lock:
            self._files.pop(shard_id, None)
            self._failures[shard_id] = failure

    # Loads

    def begin_load(self, shard_id: ShardId) -> None:
        """Mark a shard as loading. Its file is then not verified or removed until the load ends.

        Two epochs can share a shard, so another load of the same shard may be running. In that
        case, wait for it to end.
        """
        with self._lock:
            self._lock.wait_for(lambda: shard_id not in self._loads)
            self._loads.add(shard_id)

    def loaded(self, manifest: ShardManifest) -> None:
        """Record that a load has written and verified a file."""
        with self._lock:
            self._files[manifest.shard_id] = _File(ShardFileState.VERIFIED, manifest)
            self._failures.pop(manifest.shard_id, None)

    def load_failed(self, shard_id: ShardId, failure: AccelError) -> None:
        """Record that a load failed. If the shard still has a file, that file is verified again."""
        with self._lock:
            self._failures[shard_id] = failure
            self.recheck(shard_id)

    def end_load(self, shard_id: ShardId) -> None:
        with self._lock:
            self._loads.remove(shard_id)
            self._lock.notify_all()

    def wait_for_loads(self, seconds: float) -> bool:
        """Wait up to `seconds` for all loads to end, and return whether they have."""
        with self._lock:
            return self._lock.wait_for(lambda: not self._loads, seconds)

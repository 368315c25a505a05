"""A host's registration in the metastore: a `Worker` record attached to a lease."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from accel_dask.errors import CommitConflict, ConfigError
from accel_dask.metastore.base import KeyValue, Lease, StateStore
from accel_dask.metastore.keys import key_of
from accel_dask.metastore.records import commit_records
from accel_dask.model.codec import decode
from accel_dask.model.commit import Change, Commit, Delete, Incarnation, Put, Unchanged
from accel_dask.model.ids import Path, Revision
from accel_dask.model.member import Worker

logger = logging.getLogger(__name__)


class HostRegistration:
    """A host's `Worker` record in the metastore. If the record is lost, it is created again.

    The caller must hold the lock on the host's shard directory. The lock proves that no other agent
    is using the directory. If a record with this host's address and directory already exists, it
    was therefore left by a process that has exited, and it is replaced immediately.
    """

    def __init__(
        self,
        store: StateStore,
        record: Worker,
        ttl_seconds: float,
        may_renew: Callable[[], bool],
        on_lost: Callable[[], None],
    ) -> None:
        self._store = store
        self.record = record
        self._ttl_seconds = ttl_seconds
        self._may_renew = may_renew
        self._on_lost = on_lost
        self._lease: Lease | None = None
        self._incarnation = Revision(0)

    @property
    def incarnation(self) -> Revision:
        """The creation revision of the host's record, or 0 if the host is not registered."""
        lease = self._lease
        return Revision(0) if lease is None or lease.is_lost() else self._incarnation

    @property
    def lease_id(self) -> int:
        """The ID of the host's lease, or 0 if it has none."""
        lease = self._lease
        return 0 if lease is None else lease.lease_id

    def ensure(self, stale: Iterable[Path] = ()) -> bool:
        """Register the host unless it is already registered. Return True for a new registration.

        The records at the `stale` paths are deleted in the same transaction.

        Raises:
            ConfigError: If another host is registered under the same name.
            StoreError: If the metastore request failed.
        """
        if self.incarnation:
            return False
        if self._lease is None or self._lease.is_lost():
            self._incarnation = Revision(0)
            self._lease = self._store.lease(self._ttl_seconds, self._may_renew, self._on_lost)
        existing = self._store.get(key_of(self.record.path))
        if existing is not None and existing.lease_id != self._lease.lease_id:
            self._delete_previous(existing, tuple(stale))
            existing = None
        # A record on our own lease means that an earlier write succeeded but its response was lost.
        self._incarnation = (
            Revision(existing.create_revision) if existing is not None else self._create(stale)
        )
        logger.info("Worker %s registered as incarnation %d", self.record.worker, self._incarnation)
        return True

    def report(self, **fields: Any) -> None:
        """Update fields of the host's record. Do nothing if the host is not registered.

        Raises:
            StoreError: If the metastore request failed.
        """
        record, lease, incarnation = replace(self.record, **fields), self._lease, self.incarnation
        if record != self.record and lease is not None and incarnation:
            commit = Commit(
                requirements=(Incarnation(record.path, incarnation),),
                changes=(Put(record, lease.lease_id),),
                because=f"worker {record.worker} has updated its state",
            )
            commit_records(self._store, commit, idempotent=True)
            self.record = record

    def forget(self) -> None:
        """Mark the host as unregistered, so that `ensure` registers it again.

        Call this method if the host's record was deleted while its lease was still valid.
        """
        self._incarnation = Revision(0)

    def close(self) -> None:
        """Deregister the host immediately."""
        lease, self._lease = self._lease, None
        if lease is not None:
            lease.close()

    def _create(self, stale: Iterable[Path]) -> Revision:
        assert self._lease is not None
        changes: list[Change] = [Put(self.record, self._lease.lease_id)]
        changes += [Delete(path) for path in stale]
        commit = Commit(
            requirements=(Unchanged(self.record.path, Revision(0)),),
            changes=tuple(changes),
            because=f"worker {self.record.worker} has started",
        )
        return commit_records(self._store, commit)

    def _delete_previous(self, existing: KeyValue, stale: tuple[Path, ...]) -> None:
        """Delete the record left by this host's previous process."""
        registered = decode(existing.value, Worker)
        if (registered.host, registered.shard_dir) != (self.record.host, self.record.shard_dir):
            raise ConfigError(
                f"Another host is registered as worker {registered.worker} (address "
                f"{registered.host}, shard directory {registered.shard_dir}). Give each worker "
                f"a unique name, or wait {self._ttl_seconds:g} s if that host has just stopped."
            )
        commit = Commit(
            requirements=(Unchanged(registered.path, Revision(existing.mod_revision)),),
            changes=(Delete(registered.path), *(Delete(path) for path in stale)),
            because=f"the previous process of worker {registered.worker} has exited",
        )
        try:
            commit_records(self._store, commit, idempotent=True)
        except CommitConflict as error:
            logger.info("worker %s: %s", registered.worker, error)

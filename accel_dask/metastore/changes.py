"""Optimistic read-modify-write updates of metastore records.

Administrative operations write through this module, which adds each change to the audit log.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import CommitConflict
from accel_dask.metastore import records
from accel_dask.metastore.audit import audited
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import read_view
from accel_dask.model.audit import Actor
from accel_dask.model.cluster import ClusterView, Record
from accel_dask.model.commit import Commit, Put, Requirement
from accel_dask.model.compatibility import check_compatible, check_restored
from accel_dask.model.ids import Path, Revision

COMMIT_SECONDS: Final = 30.0
Decided = tuple[Record, tuple[Requirement, ...]]
"""A record to write, and the preconditions of the write."""


def commit_records(
    store: StateStore, commit: Commit, *, idempotent: bool = False, actor: Actor | None = None
) -> Revision:
    """Apply `commit` together with its audit event. See `records.commit_records`."""
    store = audited(store, commit.because, actor)
    return records.commit_records(store, commit, idempotent=idempotent)


def delete_record(store: StateStore, path: Path) -> Revision:
    """Delete the record at `path` if there is one, and add an audit event."""
    return records.delete_record(audited(store, f"delete {path[0]} {'.'.join(path[1:])}"), path)


def change(
    store: StateStore,
    because: str,
    decide: Callable[[ClusterView], Decided],
    actor: Actor | None = None,
) -> Revision:
    """Write the record that the `decide` callback computes from the current cluster state.

    Return the revision of the write. If another process changed the state in the meantime, `decide`
    is called again with the new state, so concurrent changes are never overwritten.
    """

    def attempt(view: ClusterView) -> Revision:
        record, requirements = decide(view)
        commit = Commit(requirements=requirements, changes=(Put(record),), because=because)
        return records.commit_records(audited(store, because, actor), commit, idempotent=True)

    return retry_on_conflict(store, attempt)


def change_several(
    store: StateStore, decide: Callable[[ClusterView], Commit], actor: Actor | None = None
) -> Revision:
    """Apply the commit that `decide` computes. Conflicts are handled as in `change`."""
    return retry_on_conflict(
        store, lambda view: commit_records(store, decide(view), idempotent=True, actor=actor)
    )


def retry_on_conflict[T](store: StateStore, attempt: Callable[[ClusterView], T]) -> T:
    """Call `attempt` with the latest cluster view, and retry if it raises `CommitConflict`.

    Retries stop after `COMMIT_SECONDS`, and the last conflict is raised.

    Raises:
        VersionMismatch: If this version of accel-dask is not allowed to modify the cluster.
        RestoreUnfinished: If a backup is being restored.
    """
    deadline = time.monotonic() + COMMIT_SECONDS
    while True:
        view = read_view(store)
        check_compatible(view)
        check_restored(view)
        try:
            return attempt(view)
        except CommitConflict:
            if time.monotonic() > deadline:
                raise

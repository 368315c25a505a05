"""Writes and deletes the records that mark a host as draining."""

from __future__ import annotations

from accel_dask.metastore.base import DeleteOp, StateStore, Transaction
from accel_dask.metastore.keys import key_of
from accel_dask.metastore.records import put_record
from accel_dask.model.ids import Path, Revision, WorkerId
from accel_dask.model.member import worker_path
from accel_dask.model.serving.move import Drain, DrainCause, drain_path


def mark_draining(store: StateStore, worker: WorkerId, cause: DrainCause) -> Revision:
    """Mark a host as draining, and return the revision of the write.

    If `cause` is `OPERATOR`, the mark stays until it is deleted. For any other cause, the mark is
    attached to the host's lease, and disappears when the host's process exits. An offline host has
    no lease, so in that case nothing is written and the function returns 0.
    """
    record = Drain(worker=worker, cause=cause)
    if cause is DrainCause.OPERATOR:
        return put_record(store, record)
    host = store.get(key_of(worker_path(worker)))
    return Revision(0) if host is None else put_record(store, record, host.lease_id)


def lease_of(store: StateStore, path: Path) -> int:
    """Return the ID of the lease that a record is attached to, or 0 if there is none."""
    found = store.get(key_of(path))
    return found.lease_id if found else 0


def unmark_draining(store: StateStore, worker: WorkerId, *causes: DrainCause) -> None:
    """Delete the host's marks with the given causes, if they exist."""
    deletions = tuple(DeleteOp(key_of(drain_path(worker, cause))) for cause in causes)
    store.commit(Transaction(ops=deletions, idempotent=True))

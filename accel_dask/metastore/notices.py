"""Notices that a source has something new, written as publish requests.

A notice carries no data: the master asks the source. However many come, a dataset has one request
that is being answered and one that waits, so a storm costs the store reads and hardly a write.
"""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.errors import CommitConflict
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.keys import key_of
from accel_dask.metastore.records import commit_records, new_publish_request, versioned_of
from accel_dask.model.commit import Commit, Put, Unchanged
from accel_dask.model.datasets.dataset import PublishRequest
from accel_dask.model.ids import DatasetId, Revision


@dataclass(frozen=True, slots=True)
class Requested:
    """A publish request as it was written; what to wait for its end with."""

    dataset: DatasetId
    nonce: str
    revision: Revision
    turn: int = 0
    """As in `PublishRequest`."""


def notify(
    store: StateStore, dataset: DatasetId, by: str, snapshot: str | None = None
) -> Requested:
    """Have the source asked for `snapshot`, or its newest one, at some time after this call began.

    Raises:
        StoreError: the request could not be written.
    """
    notice = new_publish_request(dataset, by, snapshot)
    while True:  # a conflict means that another notice or the master got on
        item = store.get(key_of(notice.path))
        stored = versioned_of(item) if item else None
        was = stored.record if stored else None
        request = was.joined_by(notice) if isinstance(was, PublishRequest) else notice
        revision = Revision(item.mod_revision if item else 0)
        if request != was:
            commit = Commit(
                requirements=(Unchanged(notice.path, revision),),
                changes=(Put(request),),
                because=f"{by} asks for a publish of {dataset}",
            )
            try:
                revision = commit_records(store, commit, idempotent=True)
            except CommitConflict:
                continue
        ours = request.next or request
        return Requested(dataset, ours.nonce, revision, ours.turn)

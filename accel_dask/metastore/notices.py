"""Creates a publish request when a source announces new data.

Such a notification does not contain the new rows; the master reads them from the source. A dataset
has at most one active request and one queued request, apart from a forced one. Further
notifications are merged into those requests, so a burst of notifications causes almost no writes.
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
    """Identifies a stored publish request, so that the caller can wait for its outcome."""

    dataset: DatasetId
    nonce: str
    revision: Revision
    turn: int = 0
    """The request's position in the dataset's sequence of requests. See `PublishRequest.turn`."""


def notify(
    store: StateStore,
    dataset: DatasetId,
    by: str,
    snapshot: str | None = None,
    *,
    force: bool = False,
) -> Requested:
    """Request a publish of `snapshot`, or of the newest snapshot if `snapshot` is None.

    The master reads the source after this call, even if the new request is merged with a queued
    one. It therefore finds all data that was written before the call.

    Raises:
        StoreError: If the request could not be written.
    """
    notice = new_publish_request(dataset, by, snapshot, force=force)
    while True:  # A conflict means that another notification or the master made progress.
        item = store.get(key_of(notice.path))
        stored = versioned_of(item) if item else None
        existing = stored.record if stored else None
        request = existing.joined_by(notice) if isinstance(existing, PublishRequest) else notice
        revision = Revision(item.mod_revision if item else 0)
        if request != existing:
            commit = Commit(
                requirements=(Unchanged(notice.path, revision),),
                changes=(Put(request),),
                because=f"{by} requests a publish of {dataset}",
            )
            try:
                revision = commit_records(store, commit, idempotent=True)
            except CommitConflict:
                continue
        effective = request.queued_like(notice) or request
        return Requested(dataset, effective.nonce, revision, effective.turn)

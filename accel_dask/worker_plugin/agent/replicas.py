"""The state transitions of this host's replica records, and the commits that apply them.

Only the host agent calls this module. A host never writes another host's replica records.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from itertools import accumulate
from typing import Any, Final

from accel_dask.errors import AccelError, CommitConflict, OutcomeUnknown, StoreUnavailable
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import commit_records, get_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import encode
from accel_dask.model.commit import (
    Commit,
    Delete,
    Incarnation,
    Put,
    Requirement,
    Unchanged,
    UnchangedUnder,
)
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.ids import Revision, ShardId, WorkerId
from accel_dask.model.member import worker_path
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, move, replica_path
from accel_dask.model.serving.rollups import EpochRollups

logger = logging.getLogger(__name__)

_TRIES: Final = 5
_MAX_STATS_BYTES: Final = 500_000
"""The maximum size of the column statistics in a replica record. The value is one third of the
largest transaction that etcd accepts.
"""

Change = Callable[[Replica | None], Replica | None]
"""A function that updates a replica record.

It takes the current record, and returns the new record or None for no change.
"""


def loading(new: Replica) -> Change:
    """Return an update function that marks a replica as LOADING and counts the attempt.

    A replica that is already READY is left as it is.
    """

    def change(current: Replica | None) -> Replica | None:
        if current is None:
            return replace(new, state=ReplicaState.LOADING, attempt=1)
        if current.state is ReplicaState.READY:
            return None
        return move(
            current,
            ReplicaState.LOADING,
            worker_incarnation=new.worker_incarnation,
            attempt=current.attempt + 1,
            # Keep the previous attempt's error, which explains the missing file until this load
            # ends.
            error_code=current.error_code if current.attempt else "",
            retryable=False,
            reason=current.reason if current.attempt else "",
        )

    return change


def ready(new: Replica) -> Change:
    """Return an update function that marks a verified replica as READY."""

    def change(current: Replica | None) -> Replica | None:
        if current is None:
            return replace(new, state=ReplicaState.READY)
        facts: dict[str, Any] = {
            "worker_incarnation": new.worker_incarnation,
            "rows": new.rows,
            "file_bytes": new.file_bytes,
            "row_checksum": new.row_checksum,
            "stats": new.stats,
            "contradictions": new.contradictions,
            "fields": new.fields,
            "periods": new.periods,
            "distinct_values": new.distinct_values,
            "dependencies": new.dependencies,
            "skews": new.skews,
            "load_ms": new.load_ms,
            "error_code": "",
            "retryable": False,
            "reason": new.reason,
        }
        # The state stays READY, but the record gets the host's current incarnation.
        if current.state is ReplicaState.READY:
            return replace(current, **facts)
        if current.state is ReplicaState.FAILED:  # The file arrived despite the failure.
            current = move(current, ReplicaState.LOADING)
        return move(current, ReplicaState.READY, **facts)

    return change


def failed(new: Replica) -> Change:
    """Return an update function that marks a replica as FAILED.

    A replica fails if its load fails, or if its file is damaged or missing.
    """

    def change(current: Replica | None) -> Replica | None:
        if current is None:
            return replace(new, state=ReplicaState.FAILED)
        error_fields: dict[str, Any] = {
            "worker_incarnation": new.worker_incarnation,
            "error_code": new.error_code,
            "retryable": new.retryable,
            "reason": new.reason,
        }
        match current.state:
            case ReplicaState.FAILED:
                return replace(current, **error_fields)
            # An earlier load succeeded, so start counting attempts from zero again.
            case ReplicaState.READY:
                return move(current, ReplicaState.FAILED, attempt=0, **error_fields)
            case ReplicaState.LOADING | ReplicaState.VALIDATING:
                return move(current, ReplicaState.FAILED, **error_fields)

    return change


def with_manifest(replica: Replica, manifest: ShardManifest) -> Replica:
    """Return `replica` updated with the measurements from the loader's manifest."""
    return replace(
        replica,
        rows=manifest.rows,
        file_bytes=manifest.file_bytes,
        row_checksum=manifest.row_checksum,
        stats=_fitting(manifest.stats),
        contradictions=manifest.contradictions,
        fields=manifest.fields,
        periods=manifest.periods,
        distinct_values=manifest.distinct_values,
        dependencies=manifest.dependencies,
        skews=manifest.skews,
        load_ms=manifest.load_ms,
        reason=f"copied from {manifest.origin}" if manifest.origin else "",
    )


def _fitting(stats: tuple[ColumnStats, ...]) -> tuple[ColumnStats, ...]:
    """Truncate the list of column statistics so that it fits into a metastore record."""
    sizes = accumulate(len(encode(column)) for column in stats)
    return stats[: sum(size <= _MAX_STATS_BYTES for size in sizes)]


class ReplicaRecords:
    """Writes this host's `Replica` records.

    A write succeeds only if the host's registration is unchanged.
    """

    def __init__(
        self, store: StateStore, worker: WorkerId, incarnation: Callable[[], Revision]
    ) -> None:
        self._store = store
        self._worker = worker
        self._incarnation = incarnation

    def load_started(self, shard_id: ShardId, placement: Unchanged | None, because: str) -> None:
        """Record the start of a load attempt.

        Raises:
            CommitConflict: If the placement that requested the load has changed.
        """
        requirements = (placement,) if placement else ()
        self._change(shard_id, loading(self._blank(shard_id)), because, requirements)

    def register(self, manifest: ShardManifest, because: str) -> None:
        new = with_manifest(self._blank(manifest.shard_id), manifest)
        self._change(manifest.shard_id, ready(new), because)

    def record_progress(self, shard_id: ShardId, fetched_bytes: int, waits_for: str) -> None:
        def change(current: Replica | None) -> Replica | None:
            if current is None or current.state is not ReplicaState.LOADING:
                return None
            return replace(current, fetched_bytes=fetched_bytes, waits_for=waits_for)

        self._change(shard_id, change, waits_for or f"{fetched_bytes:,} bytes fetched")

    def fail(self, shard_id: ShardId, error: AccelError) -> None:
        reason = str(error)
        new = replace(
            self._blank(shard_id), error_code=error.code, reason=reason, retryable=error.retryable
        )
        self._change(shard_id, failed(new), reason)

    def remove(self, shard_id: ShardId, view: ClusterView) -> None:
        """Delete a shard's replica record, because this host no longer needs the shard.

        Raises:
            CommitConflict: If a placement or executor plan has changed since `view` was read. The
                host might then need the shard again.
        """
        commit = Commit(
            requirements=(
                self._registered(),
                UnchangedUnder((Placement.KIND,), view.revision),
                UnchangedUnder((EpochRollups.KIND,), view.revision),
                UnchangedUnder((ExecutorPlan.KIND, self._worker), view.revision),
            ),
            changes=(Delete(replica_path(self._worker, shard_id)),),
            because=f"worker {self._worker} no longer needs shard {shard_id}",
        )
        commit_records(self._store, commit, idempotent=True)

    def _blank(self, shard_id: ShardId) -> Replica:
        return Replica(
            worker=self._worker,
            shard_id=shard_id,
            worker_incarnation=self._incarnation(),
            state=ReplicaState.LOADING,
        )

    def _change(
        self,
        shard_id: ShardId,
        change: Change,
        because: str,
        requirements: tuple[Requirement, ...] = (),
    ) -> None:
        """Apply `change` with a compare-and-swap, retrying after a conflict."""
        path = replica_path(self._worker, shard_id)
        written: Replica | None = None
        failure: CommitConflict | OutcomeUnknown | None = None
        for _ in range(_TRIES):
            stored = get_record(self._store, path)
            current = stored.record if stored and isinstance(stored.record, Replica) else None
            if written is not None and current == written:
                return  # The previous write succeeded, but its response was lost.
            written = change(current)
            if written is None or written == current:
                return
            commit = Commit(
                requirements=(
                    self._registered(),
                    Unchanged(path, stored.mod_revision if stored else Revision(0)),
                    *requirements,
                ),
                changes=(Put(written),),
                because=because,
            )
            try:
                commit_records(self._store, commit)
            except (CommitConflict, OutcomeUnknown) as error:
                failure = error
            else:
                logger.info(
                    "Worker %s: the replica of shard %s is %s (%s)",
                    self._worker,
                    shard_id,
                    written.state,
                    because,
                )
                return
        assert failure is not None
        raise failure

    def _registered(self) -> Requirement:
        incarnation = self._incarnation()
        if incarnation == 0:
            raise StoreUnavailable(
                f"Worker {self._worker} is not currently registered in the metastore."
            )
        return Incarnation(worker_path(self._worker), incarnation)

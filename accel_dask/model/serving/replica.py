"""Replicas and their state machine. Only the replica's host writes its record."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, ClassVar, Final

from accel_dask.errors import IllegalTransition
from accel_dask.model.datasets.measurements import Contradiction
from accel_dask.model.datasets.snapshot import ColumnStats, PeriodBounds, Skew
from accel_dask.model.ids import Path, Revision, ShardId, WorkerId


class ReplicaState(StrEnum):
    LOADING = "LOADING"
    VALIDATING = "VALIDATING"
    READY = "READY"
    FAILED = "FAILED"


REPLICA_EDGES: Final[dict[ReplicaState, frozenset[ReplicaState]]] = {
    ReplicaState.LOADING: frozenset(
        {
            ReplicaState.VALIDATING,
            ReplicaState.READY,
            ReplicaState.FAILED,
            ReplicaState.LOADING,
        }
    ),
    ReplicaState.VALIDATING: frozenset(
        {ReplicaState.READY, ReplicaState.FAILED, ReplicaState.LOADING}
    ),
    ReplicaState.READY: frozenset({ReplicaState.FAILED}),
    ReplicaState.FAILED: frozenset({ReplicaState.LOADING}),
}
"""The allowed state transitions.

A replica can return to LOADING if its host failed during the load, so that the load starts again.
It goes from READY to FAILED if its file is found to be corrupt. A replica that is no longer needed
can be deleted in any state.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Replica:
    """One shard file on one host."""

    KIND: ClassVar[str] = "replica"

    worker: WorkerId
    shard_id: ShardId
    worker_incarnation: Revision
    """The host's incarnation (its registration revision) at the time of this report.

    If the host has registered again since then, the replica does not count as ready.
    """
    state: ReplicaState
    attempt: int = 1
    rows: int = 0
    file_bytes: int = 0
    row_checksum: str = ""
    stats: tuple[ColumnStats, ...] = ()
    """The exact statistics of the shard's columns, copied from the `ShardManifest`."""
    contradictions: tuple[Contradiction, ...] = ()
    fields: tuple[ColumnStats, ...] = ()
    """The exact statistics of the first few struct fields, copied from the `ShardManifest`."""
    periods: tuple[PeriodBounds, ...] = ()
    """See `Epoch.periods`."""
    distinct_values: tuple[int, ...] = ()
    """The estimated number of distinct values in each column, or 0 if the number is unknown.

    The numbers are in the same order as the epoch's columns. The master uses them to predict the
    size of a rollup. For a rollup file, see `StoredRollup.distinct_values`.
    """
    dependencies: tuple[tuple[int, int], ...] = ()
    """The pairs of column indexes in which the first column seems to determine the second.

    A timestamp stands for its day. The pairs come from a sample, and only predict the size of a
    rollup.
    """
    skews: tuple[Skew, ...] = ()
    """The columns in which a few values are much more frequent than the others."""
    error_code: str = ""
    retryable: bool = False
    reason: str = ""
    """Why the last load failed. For a READY replica whose file was copied, the origin."""
    load_ms: int = 0
    fetched_bytes: int = 0
    """The number of bytes that the load has fetched so far. It is updated periodically."""
    waits_for: str = ""
    """What the load is waiting for, such as a throttled object store. Set only while LOADING."""

    @property
    def failure(self) -> str:
        """Why the last attempt to load the file failed, or "" if none has failed."""
        return self.reason if self.attempt and self.state is not ReplicaState.READY else ""

    @property
    def path(self) -> Path:
        return replica_path(self.worker, self.shard_id)


def replica_path(worker: WorkerId, shard_id: ShardId) -> Path:
    return (Replica.KIND, worker, shard_id)


def move(replica: Replica, to: ReplicaState, **changes: Any) -> Replica:
    """Return `replica` in the state `to`, with `changes` applied to its other fields.

    Raises:
        IllegalTransition: If the transition is not allowed.
    """
    if to not in REPLICA_EDGES[replica.state]:
        raise IllegalTransition(
            f"The replica of shard {replica.shard_id} on {replica.worker} cannot change from "
            f"{replica.state} to {to} (attempt {replica.attempt}: {replica.reason})."
        )
    return replace(replica, state=to, **{"fetched_bytes": 0, "waits_for": "", **changes})

"""Epochs and their state machine; the master moves them, everyone else only reads."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import ClassVar, Final

from accel_dask.errors import IllegalTransition
from accel_dask.model.datasets.dataset import ColdPolicy, Rollup
from accel_dask.model.datasets.measurements import Contradiction, Watermark
from accel_dask.model.datasets.snapshot import Column, ColumnStats, IdleDeletes, SnapshotId
from accel_dask.model.ids import (
    DatasetId,
    EpochNumber,
    Path,
    ShardId,
    TenantId,
    WorkerId,
    epoch_segment,
)


class EpochState(StrEnum):
    LOADING = "LOADING"
    """Shards are being built; nothing of it is visible."""
    VALIDATING = "VALIDATING"
    """All shards are on their hosts; executors that hold them are being rehearsed."""
    READY = "READY"
    """The dataset's serving pointer names it."""
    RETAINED = "RETAINED"
    """Replaced, and still in memory for `AS OF` and rollbacks."""
    RETIRING = "RETIRING"
    """Replaced; kept until every gateway has moved on. Then the record is deleted."""
    FAILED = "FAILED"
    """Never served. Kept for its reason; holds no memory."""


EPOCH_EDGES: Final[dict[EpochState, frozenset[EpochState]]] = {
    EpochState.LOADING: frozenset({EpochState.VALIDATING, EpochState.FAILED}),
    EpochState.VALIDATING: frozenset({EpochState.READY, EpochState.FAILED, EpochState.LOADING}),
    EpochState.READY: frozenset({EpochState.RETAINED, EpochState.RETIRING}),
    EpochState.RETAINED: frozenset({EpochState.READY, EpochState.RETIRING}),
    EpochState.RETIRING: frozenset(),
    EpochState.FAILED: frozenset(),
}
"""VALIDATING may go back to LOADING: a host that held a shard was lost meanwhile."""

OPEN_STATES: Final = frozenset({EpochState.LOADING, EpochState.VALIDATING})
"""An epoch on its way; a dataset has at most one."""
HOLDING_STATES: Final = frozenset(EpochState) - {EpochState.FAILED}
"""An epoch whose shards hosts must hold."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochEvent:
    """One step of an epoch's life and why it was taken."""

    at_ns: int
    state: EpochState
    because: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardSummary:
    """What planning and routing need to know of one shard of an epoch."""

    shard_id: ShardId
    rows: int | None
    source_bytes: int
    stats: tuple[ColumnStats, ...] = ()
    """For pruning: of all columns or, where that is too much, of those that prune most."""
    age: int = 0
    """As in `LoadTask`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedSnapshot:
    """A snapshot that a dataset has served, for who wants to go back to it."""

    snapshot_id: SnapshotId
    sequence: int
    """As of an epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Epoch:
    """Our activation of one snapshot of one dataset."""

    KIND: ClassVar[str] = "epoch"

    tenant: TenantId
    dataset: str
    number: EpochNumber
    snapshot_id: SnapshotId | None
    """None only where planning failed before the snapshot was known."""
    sequence: int
    """The source's history order; see `SourceSnapshot.sequence`."""
    state: EpochState
    replicas: int
    columns: tuple[Column, ...] = ()
    shards: tuple[ShardSummary, ...] = ()
    rollups: tuple[Rollup, ...] = ()
    """Rollups that every shard has."""
    rollup_rows: tuple[tuple[int, ...], ...] = ()
    """Rows of the rollups of each of `shards`; empty before the epoch is READY."""
    names_in_snapshot: tuple[tuple[str, str | None], ...] = ()
    """As in `SourceSnapshot`."""
    declaration: str = ""
    """Digest of all that the dataset's declaration said of what to load, and how, when it was
    opened."""
    row_filter: str | None = None
    """The dataset's row filter when the epoch was opened."""
    source_query: str = ""
    """Digest of the table or query that was asked of a database; empty: the source is none."""
    plan_digest: str = ""
    """SHA-256 of the load plan's blob."""
    cold: ColdPolicy = ColdPolicy.REFUSE
    """The dataset's `cold` when the epoch was opened, as `hot_shards`."""
    hot_shards: int | None = None
    notices: tuple[str, ...] = ()
    """The first of those of `SourceSnapshot`, when the source was last looked at."""
    contradictions: tuple[Contradiction, ...] = ()
    """Columns whose source statistics are known to be wrong, and are not used."""
    idle_deletes: IdleDeletes = IdleDeletes.NONE
    """As in `SourceSnapshot`."""
    watermark: Watermark | None = None
    """The dataset's watermark as measured before the switch; None if it had none."""
    incomplete: str = ""
    """Why the snapshot's files are incomplete, as in `SourceSnapshot`, when the source was last
    looked at."""
    source_version: str = ""
    """What the last poll of the source before it gave; empty: it was not polled."""
    committed_ns: int = 0
    """As in `SourceSnapshot`."""
    noticed_ns: int = 0
    """When its news was first asked for, be it of epochs that FAILED; 0: it brings none."""
    served_before: tuple[ServedSnapshot, ...] = ()
    """Other snapshots of its table that were served before it was opened, the last one first."""
    publish_nonce: str = ""
    """The publish request that it answers."""
    same_rows_as: EpochNumber | None = None
    """The published epoch whose rows it has, in other shards; None: it was published itself."""
    merges_between: tuple[EpochNumber, ...] = ()
    """The epochs of earlier merges that served those rows, too."""
    busy_hosts: tuple[WorkerId, ...] = ()
    """While LOADING: hosts where other tasks keep the Dask worker from its loads."""
    is_made_good: bool = False
    """Whether a later publish found that the snapshot served is the one that is wanted; for a
    FAILED epoch."""
    served_from: int = 0
    """The revision that its switch was decided on: the same for all epochs of one switch."""
    served_until: int = 0
    """While RETAINED: the `served_from` of the epoch that replaced it."""
    story: tuple[EpochEvent, ...] = ()

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)

    @property
    def path(self) -> Path:
        return epoch_path(self.dataset_id, self.number)

    @property
    def earlier(self) -> tuple[ServedSnapshot, ...]:
        """What there is to go back to: who goes back twice goes two steps, and not forward."""
        return tuple(one for one in self.served_before if one.sequence < self.sequence)

    def is_older_than(self, other: Epoch) -> bool:
        """Whether its snapshot is. Only one table's history has an order: a dataset that was
        declared anew over another source goes forward."""
        own, others = self.snapshot_id, other.snapshot_id
        is_same_table = own is None or others is None or own.table_uuid == others.table_uuid
        return is_same_table and self.sequence < other.sequence

    @property
    def reason(self) -> str:
        """Why it is in the state it is in."""
        return self.story[-1].because if self.story else ""

    @property
    def since_ns(self) -> int:
        """When it entered its state."""
        return self.story[-1].at_ns if self.story else 0

    def __str__(self) -> str:
        return f"{self.tenant}.{self.dataset}@{self.number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class LastEpoch:
    """The highest epoch number of a dataset that was deleted: if it is declared again, its
    numbers go on from there. Tickets and people know an epoch by its number."""

    KIND: ClassVar[str] = "last_epoch"

    tenant: TenantId
    dataset: str
    number: EpochNumber

    @property
    def path(self) -> Path:
        return last_epoch_path(DatasetId(self.tenant, self.dataset))


def last_epoch_path(dataset: DatasetId) -> Path:
    return (LastEpoch.KIND, dataset.tenant, dataset.name)


def epoch_path(dataset: DatasetId, number: EpochNumber) -> Path:
    return (Epoch.KIND, dataset.tenant, dataset.name, epoch_segment(number))


def advance(epoch: Epoch, to: EpochState, *, because: str, at_ns: int) -> Epoch:
    """`epoch` in state `to`.

    Raises:
        IllegalTransition: its state does not lead there; the message tells its story.
    """
    if to not in EPOCH_EDGES[epoch.state]:
        message = "; ".join(f"{line.state}: {line.because}" for line in epoch.story)
        raise IllegalTransition(
            f"epoch {epoch} cannot go from {epoch.state} to {to} ({because}). "
            f"History: {message or 'none'}"
        )
    line = EpochEvent(at_ns=at_ns, state=to, because=because)
    return replace(epoch, state=to, story=(*epoch.story[-15:], line), busy_hosts=())

"""Epochs and their state machine. Only the master changes an epoch."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import ClassVar, Final

from accel_dask.errors import IllegalTransition
from accel_dask.model.codec import digest
from accel_dask.model.datasets.checks import CheckValue, EpochChecks
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions
from accel_dask.model.datasets.distribution import Distribution
from accel_dask.model.datasets.measurements import Contradiction, Watermark
from accel_dask.model.datasets.snapshot import (
    Column,
    ColumnStats,
    IdleDeletes,
    PeriodBounds,
    SnapshotId,
)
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
    """Shards are being built. The epoch is not visible to queries."""
    VALIDATING = "VALIDATING"
    """All shards are on their hosts. New executors are running a test query on the shards, and a
    gateway evaluates the dataset's declared checks.
    """
    READY = "READY"
    """The epoch is being served: new queries on the dataset read it."""
    RETAINED = "RETAINED"
    """The epoch was replaced, but stays in memory for `AS OF` queries and rollbacks."""
    RETIRING = "RETIRING"
    """The epoch was replaced. It is deleted when gateways have stopped sending queries to it."""
    FAILED = "FAILED"
    """The epoch was never served. It uses no memory, and its record only preserves the error."""


EPOCH_EDGES: Final[dict[EpochState, frozenset[EpochState]]] = {
    EpochState.LOADING: frozenset({EpochState.VALIDATING, EpochState.FAILED}),
    EpochState.VALIDATING: frozenset({EpochState.READY, EpochState.FAILED, EpochState.LOADING}),
    EpochState.READY: frozenset({EpochState.RETAINED, EpochState.RETIRING}),
    EpochState.RETAINED: frozenset({EpochState.READY, EpochState.RETIRING}),
    EpochState.RETIRING: frozenset(),
    EpochState.FAILED: frozenset(),
}
"""The allowed state transitions.

A VALIDATING epoch returns to LOADING if one of its hosts is lost.
"""

OPEN_STATES: Final = frozenset({EpochState.LOADING, EpochState.VALIDATING})
"""The states of an epoch that is being published. A dataset has at most one such epoch."""
HOLDING_STATES: Final = frozenset(EpochState) - {EpochState.FAILED}
"""The states in which hosts must store the epoch's shards."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochEvent:
    """One state transition of an epoch, with its reason."""

    at_ns: int
    state: EpochState
    because: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardSummary:
    """The information about one shard that planning and routing need."""

    shard_id: ShardId
    rows: int | None
    """The row count, or None if the source provides none and the shard has not been loaded yet."""
    source_bytes: int
    stats: tuple[ColumnStats, ...] = ()
    """The column statistics that let queries skip this shard.

    To save space, statistics may be stored only for the most selective columns.
    """
    age: int = 0
    """The number of refreshes that have left the shard's rows unchanged."""
    bucket: int | None = None
    """The bucket of all of the shard's rows, if its epoch has a `Distribution`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedSnapshot:
    """A snapshot that the dataset served earlier. A rollback can return to it."""

    snapshot_id: SnapshotId
    sequence: int
    """The snapshot's position in the source's history. See `SourceSnapshot.sequence`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Epoch:
    """One snapshot of one dataset, as the cluster loads and serves it."""

    KIND: ClassVar[str] = "epoch"

    tenant: TenantId
    dataset: str
    number: EpochNumber
    snapshot_id: SnapshotId | None
    """The snapshot's ID. None if planning failed before the snapshot was identified."""
    sequence: int
    """The snapshot's position in the source's history. See `SourceSnapshot.sequence`."""
    state: EpochState
    replicas: int
    columns: tuple[Column, ...] = ()
    shards: tuple[ShardSummary, ...] = ()
    distribution: Distribution | None = None
    """How the rows are divided into buckets, or None if the dataset has no distribution key."""
    periods: tuple[PeriodBounds, ...] = ()
    """Finer bounds of some columns, if the epoch is a calendar table with a single shard."""
    has_uncounted_shards: bool = False
    """Whether the source gave no row count for some shard, for example because of a row filter."""
    names_in_snapshot: tuple[tuple[str, str | None], ...] = ()
    """The columns that were renamed or added after the snapshot. See `SourceSnapshot`."""
    declaration: str = ""
    """A hash of the dataset settings that determined this epoch's contents and placement."""
    row_filter: str | None = None
    """The dataset's row filter at the time when the epoch was created."""
    selection: str = ""
    """A hash of the dataset's source and row filter. Only epochs with equal hashes are compared by
    the default checks.
    """
    checks: EpochChecks | None = None
    """The checks that the epoch must pass. None if it needs none, or has been served."""
    check_values: tuple[CheckValue, ...] = ()
    """The values with which checks compare the next epoch. They are stored because this epoch's
    cold shards may be unreadable once the source has changed.
    """
    is_rejected: bool = False
    """Whether the epoch is FAILED because its snapshot failed a check."""
    source_query: str = ""
    """For a database source, a digest of the table name or query. Otherwise empty."""
    plan_digest: str = ""
    """The SHA-256 hash of the stored load plan."""
    cold: ColdPolicy = ColdPolicy.REFUSE
    """The dataset's `cold` setting at the time when the epoch was created.

    The next field, `hot_shards`, is likewise a copy of the dataset's setting.
    """
    hot_shards: int | None = None
    notices: tuple[str, ...] = ()
    """Messages for the dataset's owner from the latest check of the source.

    Only the first few messages are stored. See `SourceSnapshot.notices`.
    """
    descriptions: Descriptions = NO_DESCRIPTIONS
    """The source's descriptions, as of the latest check of the source."""
    contradictions: tuple[Contradiction, ...] = ()
    """The columns whose source statistics are known to be wrong. Those statistics are ignored."""
    idle_deletes: IdleDeletes = IdleDeletes.NONE
    """How this epoch treats "idle" Iceberg delete files: it either skips them or applies them.

    A delete file lists rows to delete. It is idle if the statistics show that it matches no rows.
    """
    watermark: Watermark | None = None
    """The maximum value of the dataset's watermark column, measured before this epoch began
    serving. None if the dataset had no watermark column.
    """
    incomplete: str = ""
    """A warning that some source files are unexpectedly empty, or an empty string if no file is.

    The warning is updated whenever the source is checked.
    """
    source_version: str = ""
    """The source's version, according to the last poll before this epoch was created.

    Empty if the source was not polled.
    """
    committed_ns: int = 0
    """The Unix time at which the source committed the snapshot, or 0 if unknown."""
    noticed_ns: int = 0
    """When this epoch's new data was first noticed, or 0 if the epoch has no new data.

    Retrying a failed publish does not reset this time.
    """
    served_before: tuple[ServedSnapshot, ...] = ()
    """The snapshots that were served before this epoch's snapshot, most recent first. All of them
    come from this epoch's source table.
    """
    publish_nonce: str = ""
    """The unique ID (`nonce`) of the publish request that created this epoch."""
    same_rows_as: EpochNumber | None = None
    """The number of the published epoch from which this epoch was derived by merging shards.

    Both epochs have exactly the same rows. The value is None if this epoch was not created by a
    merge.
    """
    merges_between: tuple[EpochNumber, ...] = ()
    """The numbers of the epochs between `same_rows_as` and this epoch.

    Earlier shard merges created those epochs, so each of them has exactly this epoch's rows.
    """
    merged_rows: str = ""
    """The `rows_digest` of the published epoch, if a merge has created this epoch's shards."""
    restored_from: EpochNumber | None = None
    """The number of the `StoredEpoch` from which a rollback created this epoch, or None."""
    busy_hosts: tuple[WorkerId, ...] = ()
    """The hosts that are too busy with other Dask tasks to start loading this epoch's shards.

    This is set only while the epoch is LOADING.
    """
    is_made_good: bool = False
    """Whether this epoch's failure no longer matters.

    This becomes true when a later publish has nothing to load, because the snapshot that it
    requests is already being served.
    """
    served_from: int = 0
    """The metastore revision at which the master decided to start serving this epoch.

    When the datasets of an epoch set switch together, all of their new epochs get the same
    revision. An epoch that a merge or a rollback created has the revision of its original.
    """
    served_until: int = 0
    """For a RETAINED epoch, the revision at which it stopped serving. This equals `served_from` of
    the epoch that replaced it.
    """
    story: tuple[EpochEvent, ...] = ()

    @property
    def rows_digest(self) -> str:
        """A hash that identifies the epoch's rows. Merging shards does not change it."""
        return self.merged_rows or digest([shard.shard_id for shard in self.shards])[:32]

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)

    @property
    def path(self) -> Path:
        return epoch_path(self.dataset_id, self.number)

    @property
    def earlier(self) -> tuple[ServedSnapshot, ...]:
        """The previously served snapshots to which the dataset can be rolled back.

        Only snapshots older than this epoch's snapshot are included. Repeated rollbacks therefore
        move further into the past.
        """
        return tuple(one for one in self.served_before if one.sequence < self.sequence)

    def is_older_than(self, other: Epoch) -> bool:
        """Return whether this epoch's snapshot is older than the snapshot of `other`.

        Snapshots of different tables cannot be ordered, so the result for them is False.
        """
        own, others = self.snapshot_id, other.snapshot_id
        is_same_table = own is None or others is None or own.table_uuid == others.table_uuid
        return is_same_table and self.sequence < other.sequence

    @property
    def reason(self) -> str:
        """The reason for the current state."""
        return self.story[-1].because if self.story else ""

    @property
    def since_ns(self) -> int:
        """The time at which the epoch entered its current state."""
        return self.story[-1].at_ns if self.story else 0

    @property
    def data_as_of_ns(self) -> int:
        """The Unix time at which the source committed the epoch's data.

        If the source does not report commit times, this is the time at which the publish began. If
        neither time is known, it is 0.
        """
        return self.committed_ns or (self.story[0].at_ns if self.story else 0)

    def __str__(self) -> str:
        return f"{self.tenant}.{self.dataset}@{self.number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredEpoch:
    """A replaced epoch whose files the shard store keeps, so that a rollback can load them.

    It has no placement and uses no memory. Fields without a description are those of `Epoch`.
    """

    KIND: ClassVar[str] = "stored_epoch"

    tenant: TenantId
    dataset: str
    number: EpochNumber
    snapshot_id: SnapshotId
    sequence: int
    rows: int | None
    """The row count, or None if it is unknown because of cold shards."""
    plan_digest: str
    merged_rows: str = ""
    rollup_keys: tuple[str, ...] = ()
    """The `rollup_key` of each rollup that had files."""
    restriction: str
    """The `restriction_digest` of dataset settings that permit all of the epoch's data."""
    declaration: str
    source_query: str = ""
    contradictions: tuple[Contradiction, ...] = ()
    served_from: int
    served_until: int
    replaced_ns: int
    """The Unix time at which the epoch stopped serving."""

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)

    @property
    def path(self) -> Path:
        return (self.KIND, self.tenant, self.dataset, epoch_segment(self.number))

    def __str__(self) -> str:
        return f"{self.tenant}.{self.dataset}@{self.number}"


@dataclass(frozen=True, slots=True, kw_only=True)
class LastEpoch:
    """The highest epoch number of a deleted dataset.

    If the dataset is created again, its epoch numbers continue after this number. Tickets and users
    identify an epoch by its number, so numbers must not be reused.
    """

    KIND: ClassVar[str] = "last_epoch"

    tenant: TenantId
    dataset: str
    number: EpochNumber
    deleted_ns: int = 0
    """The Unix time at which the dataset was deleted, or 0 if only its newest epoch was."""

    @property
    def path(self) -> Path:
        return last_epoch_path(DatasetId(self.tenant, self.dataset))


def last_epoch_path(dataset: DatasetId) -> Path:
    return (LastEpoch.KIND, dataset.tenant, dataset.name)


def epoch_path(dataset: DatasetId, number: EpochNumber) -> Path:
    return (Epoch.KIND, dataset.tenant, dataset.name, epoch_segment(number))


def advance(epoch: Epoch, to: EpochState, *, because: str, at_ns: int) -> Epoch:
    """Return `epoch` after a transition to the state `to`.

    Raises:
        IllegalTransition: If the transition is not allowed. The message includes the history.
    """
    if to not in EPOCH_EDGES[epoch.state]:
        message = "; ".join(f"{line.state}: {line.because}" for line in epoch.story)
        raise IllegalTransition(
            f"Epoch {epoch} cannot change from {epoch.state} to {to} ({because}). History: "
            f"{message or 'none'}"
        )
    line = EpochEvent(at_ns=at_ns, state=to, because=because)
    return replace(epoch, state=to, story=(*epoch.story[-15:], line), busy_hosts=())

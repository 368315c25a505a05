"""Load plans, and the input (`LoadOrder`) and output (`ShardManifest`) of a loader."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from accel_dask.model.datasets.dataset import Rollup, SourceSpec
from accel_dask.model.datasets.distribution import Distribution, bucket_shard_id
from accel_dask.model.datasets.measurements import Contradiction
from accel_dask.model.datasets.snapshot import (
    Column,
    ColumnStats,
    DataFile,
    PeriodBounds,
    Skew,
    SnapshotId,
    SourceSnapshot,
)
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId

SHARD_FORMAT: Final = 4
"""The version of the shard file format.

The version is part of every shard ID. Changing the version therefore reloads all shards.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueRange:
    """An inclusive range of a column's values. The bounds are formatted as in `ColumnStats`."""

    column: str
    lower: str
    upper: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadTask:
    """Everything that a loader needs to build one shard. The task is the same on every host.

    With a `distribution`, a load plan has one task for each group of files. Such a task stands for
    one shard per bucket; see `shards`.
    """

    shard_id: ShardId
    columns: tuple[Column, ...]
    files: tuple[DataFile, ...]
    row_filter: str | None = None
    sort_by: tuple[str, ...] = ()
    rows: int | None = None
    """The expected row count. None if a row filter or deleted rows make the count unknown."""
    source_bytes: int = 0
    """The total size of the data files."""
    stats: tuple[ColumnStats, ...] = ()
    """The merged statistics of the source files. The loader checks them against the rows."""
    made_of: tuple[ShardId, ...] = ()
    """The existing shards that already contain the rows of `files`.

    If a host has those shards, it copies their rows and does not read the source.
    """
    without: tuple[ValueRange, ...] = ()
    """The value ranges to delete after copying the shard in `made_of`.

    The rows in these ranges came from source files that the new shard no longer includes.
    """
    trimmed_bytes: int = 0
    """The total size of the source files whose rows earlier refreshes deleted from this shard.

    The deleted rows may still occupy space in the shard file. See `without`.
    """
    age: int = 0
    """The number of refreshes that have left the shard's rows unchanged."""
    distribution: Distribution | None = None
    buckets: tuple[int, ...] = ()
    """The buckets in which the files can have rows, in ascending order."""
    bucket: int | None = None
    """The only bucket to load, if the task is one of a group's `shards`."""

    @property
    def shards(self) -> tuple[LoadTask, ...]:
        """The task of each shard that this task of a load plan stands for."""
        return tuple(map(self.of_bucket, self.buckets)) or (self,)

    def of_bucket(self, bucket: int) -> LoadTask:
        """Return the task for one bucket of the same files. Its `source_bytes` is an estimate."""
        shares = len(self.buckets) if self.bucket is None else 1
        return replace(
            self,
            shard_id=bucket_shard_id(self.shard_id, bucket),
            rows=self.rows if len(self.buckets) == 1 else None,
            source_bytes=-(-self.source_bytes // shares),
            made_of=tuple(bucket_shard_id(part, bucket) for part in self.made_of),
            bucket=bucket,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadPlan:
    """The load tasks of one epoch. The plan is stored as a content-addressed blob."""

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    snapshot_id: SnapshotId
    columns: tuple[Column, ...]
    tasks: tuple[LoadTask, ...]
    cut: str = ""
    """A digest of the sharding settings. A refresh reuses shards only if the digest is unchanged.
    """
    snapshot: SourceSnapshot | None = None
    """The snapshot without its files and columns. A rollback uses it in place of the source."""

    @property
    def shards(self) -> tuple[LoadTask, ...]:
        """The task of each shard, in the order of `Epoch.shards`."""
        return tuple(shard for task in self.tasks for shard in task.shards)

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupOrder:
    """One rollup file that a loader must build."""

    shard_id: ShardId
    """The ID of the rollup file itself. The base shard has a different ID."""
    rollup: Rollup
    is_automatic: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketRows:
    """The rows of one bucket in a `Split`. Only `count` is known if they were not stored."""

    count: int
    file_bytes: int = 0
    hash_xor: int = 0
    """Together with `hash_sum`, the parts of the rows' checksum."""
    hash_sum: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Split:
    """The files `start` to `stop` (exclusive) of a task, whose rows are divided into buckets."""

    start: int
    stop: int
    directory: str = ""
    buckets: tuple[BucketRows, ...] = ()
    """The rows of every bucket, once they have been divided."""
    contradictions: tuple[Contradiction, ...] = ()

    def file(self, bucket: int) -> Path:
        """Return the Arrow stream file with the rows of `bucket`."""
        return Path(self.directory, f"{bucket}.arrow")


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadOrder:
    """A loader's complete input: the shard to build and its resource limits."""

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    task: LoadTask
    threads: int
    max_file_bytes: int
    """The maximum size of the shard file under the tenant's quota. A larger file is discarded."""
    source: SourceSpec | None = None
    """The dataset's source. The loader uses it to access the object store.

    It refers to secrets by name and never contains their values.
    """
    is_merge: bool = False
    """Whether the shard is being built for a background merge. If so, no epoch is waiting for it.
    """
    rollups: tuple[RollupOrder, ...] = ()
    """The rollups to build for the shard.

    If any are listed, the loader builds only the rollups and not the shard. `max_file_bytes` then
    limits the total size of the rollup files.
    """
    is_resident: bool = False
    """Whether to build `rollups` from the host's shard file, rather than from the source files."""
    buckets: tuple[int, ...] = ()
    """The buckets to build from one pass over the task's files. The default is the task's bucket.

    `max_file_bytes` limits the total size of their shard files.
    """

    # The host fills in the remaining fields.
    shard_dir: str = ""
    """The directory for the shard file, usually on an in-memory file system."""
    spill_dir: str = ""
    """The directory for the temporary files of a sort that does not fit in memory.

    This is never the shard directory.
    """
    memory_bytes: int = 0
    split: Split | None = None
    """If set, the loader only divides these files into all buckets, and builds no shard."""
    splits: tuple[Split, ...] = ()
    """The files that are already divided. The loader reads only the other files."""

    @property
    def tasks(self) -> tuple[LoadTask, ...]:
        """The task of each shard to build."""
        return tuple(map(self.task.of_bucket, self.buckets)) or (self.task,)

    def spill_of(self, pid: int) -> Path:
        """Return the directory for the temporary files of the loader process `pid`."""
        return Path(self.spill_dir, f"{self.task.shard_id}.{pid}.spill")

    def __str__(self) -> str:
        return f"shard {self.task.shard_id} of {self.tenant}.{self.dataset}@{self.epoch}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardManifest:
    """The metadata of a shard file. It is stored in the same directory as `<shard id>.json`."""

    format_version: int
    shard_id: ShardId
    rows: int
    file_bytes: int
    file_digest: str
    """The BLAKE3 hash of the file, in hexadecimal."""
    row_checksum: str
    """An order-independent checksum of all rows, used to compare replicas."""
    columns: tuple[Column, ...]
    stats: tuple[ColumnStats, ...]
    """Exact statistics of every column, measured from the loaded rows."""
    fields: tuple[ColumnStats, ...] = ()
    """Exact statistics of the first few struct fields."""
    periods: tuple[PeriodBounds, ...] = ()
    """See `Epoch.periods`."""
    distinct_values: tuple[int, ...] = ()
    """See `Replica.distinct_values`."""
    dependencies: tuple[tuple[int, int], ...] = ()
    """See `Replica.dependencies`."""
    skews: tuple[Skew, ...] = ()
    contradictions: tuple[Contradiction, ...] = ()
    """The columns in which the rows contradict the source's statistics."""
    load_ms: int
    peak_memory_bytes: int
    origin: str = ""
    """Where the host copied the file from, such as `host h1`. Empty if the host built the file."""


def no_room_for_rollup(order: LoadOrder) -> str:
    """Return the error message for a rollup file that is larger than `order` allows."""
    return (
        f"The rollup of {order} needs more than the {max(0, order.max_file_bytes):,} bytes that "
        "are free. Raise memory_bytes_per_host, or use fewer or coarser dimensions."
    )

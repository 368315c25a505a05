"""Load plans: what the master orders, and what one loader builds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from accel_dask.model.datasets.dataset import Rollup, SourceSpec
from accel_dask.model.datasets.measurements import Contradiction
from accel_dask.model.datasets.snapshot import Column, ColumnStats, DataFile, SnapshotId
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId

SHARD_FORMAT: Final = 3
"""Version of the shard file's layout. Part of every shard id: a new one reloads everything."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueRange:
    """Values of a column from `lower` to `upper`, both included, written as in `ColumnStats`."""

    column: str
    lower: str
    upper: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadTask:
    """One shard: everything that a loader needs, and nothing about where it runs."""

    shard_id: ShardId
    columns: tuple[Column, ...]
    files: tuple[DataFile, ...]
    row_filter: str | None = None
    sort_by: tuple[str, ...] = ()
    rollups: tuple[Rollup, ...] = ()
    rows: int | None = None
    """Rows that the source promises; None where a filter or deletes leave it open."""
    source_bytes: int = 0
    """Sum of the data files' sizes."""
    stats: tuple[ColumnStats, ...] = ()
    """The files' statistics merged. The loader reports rows that contradict them."""
    made_of: tuple[ShardId, ...] = ()
    """Shards that have the rows of `files`. A host that holds them need not read the source."""
    without: tuple[ValueRange, ...] = ()
    """With one shard in `made_of`: its rows that are of other files."""
    trimmed_bytes: int = 0
    """Source bytes of all rows that were deleted so, whose room the shard file may still take."""
    age: int = 0
    """Refreshes that have left its rows as they are."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadPlan:
    """The master's order for one epoch; kept as a content-addressed blob."""

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    snapshot_id: SnapshotId
    columns: tuple[Column, ...]
    tasks: tuple[LoadTask, ...]
    cut: str = ""
    """Digest of how files were made into shards. A refresh keeps shards only if it cuts alike."""

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadOrder:
    """One loader's whole input: the shard, and the budget to build it on."""

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    task: LoadTask
    threads: int
    max_file_bytes: int
    """A shard file larger than this breaks the tenant's budget and is not kept."""
    source: SourceSpec | None = None
    """Says how an object store with the files is reached; secrets are named."""
    is_merge: bool = False
    """Whether a `Merge` wants the shard, and no epoch waits for it."""

    # The host's to say
    shard_dir: str = ""
    """Where the shard file goes; usually on a memory file system."""
    spill_dir: str = ""
    """Where a sort may spill: a plain directory, never the shard directory."""
    memory_bytes: int = 0

    def __str__(self) -> str:
        return f"shard {self.task.shard_id} of {self.tenant}.{self.dataset}@{self.epoch}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardManifest:
    """What a shard file is; written beside it as `<shard id>.json`."""

    format_version: int
    shard_id: ShardId
    rows: int
    file_bytes: int
    file_sha256: str
    row_checksum: str
    """Order-independent over all rows, so that replicas can be compared."""
    columns: tuple[Column, ...]
    stats: tuple[ColumnStats, ...]
    """Exact, of every column, as loaded."""
    fields: tuple[ColumnStats, ...] = ()
    """As `stats`, of the first fields of structs."""
    contradictions: tuple[Contradiction, ...] = ()
    """Where the rows contradict the source's statistics."""
    load_ms: int
    peak_memory_bytes: int
    rollup_rows: tuple[int, ...] = ()
    """Rows of each of the task's rollups, in their order."""

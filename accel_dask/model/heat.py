"""Statistics on how often shards are read.

Gateways report the reads, and the master accumulates them in a ledger for each dataset. These
records are not part of `ClusterView`, because they change with every query and only the master and
operators read them.
"""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.ids import DatasetId, ShardId

Heat = tuple[float, ...]
"""How often a shard has been read recently.

The tuple has several exponentially decaying read counts, each with a different decay rate. The last
element measures how bursty the reads are. It is the sum of the squared counts from the gateways'
reports.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardReads:
    """The shards that one query reads from one dataset.

    This is recorded only for datasets that allow cold reads.
    """

    dataset_id: DatasetId
    shards: tuple[ShardId, ...]
    source_bytes: int = 0
    cold_bytes: int = 0
    """The part of `source_bytes` that is not in memory."""


@dataclass(frozen=True, slots=True)
class Scanned:
    """A timing sample for reading or loading shards.

    It has the elapsed time and the total size of the shards' source files.
    """

    ms: float = 0.0
    source_bytes: float = 0.0

    def __add__(self, other: Scanned) -> Scanned:
        return Scanned(self.ms + other.ms, self.source_bytes + other.source_bytes)

    @property
    def ms_per_byte(self) -> float:
        return self.ms / self.source_bytes if self.source_bytes else 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class HeatReport:
    """One gateway's report of how a dataset was read since the previous report."""

    dataset_id: DatasetId
    reads: dict[ShardId, int]
    hot: Scanned = Scanned()
    cold: Scanned = Scanned()


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerEntry:
    """The size and memory status of one shard, as recorded in a `DatasetLedger`."""

    shard_id: ShardId
    source_bytes: int
    file_bytes: int = 0
    """The most recent size of the shard file, or 0 if it was never built."""
    lower: str | None = None
    """The lower bound of the shard's values in the column `DatasetLedger.key_column`."""
    upper: str | None = None
    formerly: tuple[ShardId, ...] = ()
    """The shards that this shard replaced. Gateways may still report reads of the replaced shards.
    """
    is_hot: bool = False
    is_pinned: bool = False
    since_ns: int = 0
    because: str = ""
    """Why the shard was last loaded into memory or evicted.

    The time of that change is in `since_ns`. The string is empty if there has been no such change
    since the shard was published.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetLedger:
    """The statistics that the master uses to choose which shards of a dataset stay in memory.

    For each shard, the ledger records how often the shard is read and why it was last loaded or
    evicted. It also records how much query time is saved by having the shard in memory.
    """

    dataset_id: DatasetId
    created: int = 0
    """The metastore revision at which the dataset was created. If the dataset is dropped and
    created again, this number differs, so the old read counts are not reused.
    """
    at_ns: int = 0
    """The time at which the decaying read counts in `heat` were last updated."""
    observed_seconds: float = 0.0
    """The length of the period over which reads have been counted."""
    key_column: str = ""
    """The column that best distinguishes the shards, judging by each shard's minimum and maximum.

    Empty if no column has such statistics.
    """
    entries: tuple[LedgerEntry, ...] = ()
    heat: tuple[Heat, ...] = ()
    """The recent read counts of each shard, in the same order as `entries`."""
    hot: Scanned = Scanned()
    """The timings of recent reads from memory. `cold` has the timings of recent cold reads."""
    cold: Scanned = Scanned()
    loaded: Scanned = Scanned()
    """The timings of recent loads of the dataset's shard files."""
    growth: float = 1.0
    """The ratio of shard file size to source size in the previous epoch."""
    failed_at_ns: int = 0
    """The time of the most recent failure to load a cold shard into memory (`FailedAdmission`).
    Failures up to this time are already reflected in `entries`.
    """
    replicas: int = 1
    guaranteed_bytes: int = 0
    held_up: str = ""
    """Why shards currently cannot be loaded into memory or evicted. Empty if they can."""

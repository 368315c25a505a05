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

Each element except the last is a count of reads in which older reads count less. These counts decay
exponentially, each at a different rate. The last element is the sum of the squares of the reported
counts. It is large if the reads come in bursts.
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
    """The total time spent reading or loading shards, and the total size of their source files."""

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
    """The reason why the shard was last loaded into memory or evicted. `since_ns` says when.

    Empty if neither has happened since the shard was published.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetLedger:
    """Statistics on a dataset's shards. The master uses them to choose which ones stay in memory.

    For each shard, the ledger records how often the shard is read and why it was last loaded or
    evicted. It also records how much query time is saved by having the shard in memory.
    """

    dataset_id: DatasetId
    created: int = 0
    """The metastore revision at which the dataset was created.

    A dataset that is dropped and created again has a new revision. The master then ignores the old
    read counts.
    """
    at_ns: int = 0
    """The time at which the decaying read counts in `heat` were last updated."""
    observed_seconds: float = 0.0
    """The length of the period over which reads have been counted."""
    key_column: str = ""
    """The column whose value ranges differ most clearly between shards.

    Empty if no column has a minimum and a maximum in its statistics.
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
    """The size of the previous epoch's shard files, divided by the size of their source files."""
    failed_at_ns: int = 0
    """The time of the most recent failure to load a cold shard into memory (`FailedAdmission`).
    Failures up to this time are already reflected in `entries`.
    """
    replicas: int = 1
    guaranteed_bytes: int = 0
    held_up: str = ""
    """The reason why the master cannot load or evict shards now. Empty if nothing prevents it."""

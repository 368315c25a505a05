"""The shard reads that gateways report, and the ledger in which the master accumulates them.

These are not part of `ClusterView`, because they change with every query and only the master and
operators read them.
"""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.ids import DatasetId, ShardId

Heat = tuple[float, ...]
"""How often a shard has been read recently.

The tuple has one read count for each of several decay rates. Its last element is the sum of the
squared read counts of the individual reports, which shows how bursty the reads are.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardReads:
    """The shards that one query reads from a dataset that allows cold reads."""

    dataset_id: DatasetId
    shards: tuple[ShardId, ...]
    source_bytes: int = 0
    cold_bytes: int = 0
    """The part of `source_bytes` that is not in memory."""


@dataclass(frozen=True, slots=True)
class Scanned:
    """A timing sample: the time spent on some shards, and the size of their source files."""

    ms: float = 0.0
    source_bytes: float = 0.0

    def __add__(self, other: Scanned) -> Scanned:
        return Scanned(self.ms + other.ms, self.source_bytes + other.source_bytes)

    @property
    def ms_per_byte(self) -> float:
        return self.ms / self.source_bytes if self.source_bytes else 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class HeatReport:
    """The reads of one dataset by one gateway since the gateway's previous report."""

    dataset_id: DatasetId
    reads: dict[ShardId, int]
    hot: Scanned = Scanned()
    cold: Scanned = Scanned()


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerEntry:
    """The ledger's entry for one shard."""

    shard_id: ShardId
    source_bytes: int
    file_bytes: int = 0
    """The most recent size of the shard file, or 0 if it was never built."""
    lower: str | None = None
    """The shard's lower bound in the ledger's `key_column`."""
    upper: str | None = None
    formerly: tuple[ShardId, ...] = ()
    """The shards that this one replaced. Gateways may still report reads of them."""
    is_hot: bool = False
    is_pinned: bool = False
    since_ns: int = 0
    because: str = ""
    """Why the shard was loaded into memory or evicted at `since_ns`. Empty if the shard has not
    moved since it was published.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetLedger:
    """The master's statistics of one dataset's shards, from which it decides which stay in memory.

    They include how often each shard is read, how much time memory saves, and why each shard was
    last loaded or evicted.
    """

    dataset_id: DatasetId
    created: int = 0
    """The dataset's create revision. A new dataset with the same name starts without heat."""
    at_ns: int = 0
    """The time up to which `heat` has been decayed."""
    observed_seconds: float = 0.0
    """The length of the period over which reads have been counted."""
    key_column: str = ""
    """The column whose bounds best distinguish the shards. Empty if no column has bounds."""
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
    """The time of the latest failed attempt to load a cold shard into memory (`FailedAdmission`)
    that `entries` already takes into account.
    """
    replicas: int = 1
    guaranteed_bytes: int = 0
    held_up: str = ""
    """Why shards cannot be admitted or evicted at the moment. Empty if they can."""

"""What gateways report of reads, and the ledger in which the master accounts for them.

Neither is a record of the cluster's view: they change with every query, and only the master and
operators read them.
"""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.ids import DatasetId, ShardId

Heat = tuple[float, ...]
"""Reads of one shard, counted once for each of several rates of decay; last, the sum of the
squares of the reads that were reported together."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardReads:
    """What one query reads of a dataset that may be read cold."""

    dataset_id: DatasetId
    shards: tuple[ShardId, ...]
    source_bytes: int = 0
    cold_bytes: int = 0
    """The part of `source_bytes` that is not in memory."""


@dataclass(frozen=True, slots=True)
class Scanned:
    """The time that executors took for shards, and the bytes of these shards' source files."""

    ms: float = 0.0
    source_bytes: float = 0.0

    def __add__(self, other: Scanned) -> Scanned:
        return Scanned(self.ms + other.ms, self.source_bytes + other.source_bytes)

    @property
    def ms_per_byte(self) -> float:
        return self.ms / self.source_bytes if self.source_bytes else 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class HeatReport:
    """What one gateway's queries have read of one dataset since its last report."""

    dataset_id: DatasetId
    reads: dict[ShardId, int]
    hot: Scanned = Scanned()
    cold: Scanned = Scanned()


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerEntry:
    """One shard in a ledger."""

    shard_id: ShardId
    source_bytes: int
    file_bytes: int = 0
    """Bytes of its shard file when it last had one; 0: it never had."""
    lower: str | None = None
    """Its bound in the ledger's `key_column`, as `upper`."""
    upper: str | None = None
    formerly: tuple[ShardId, ...] = ()
    """Shards that it has replaced: gateways may still report reads of them."""
    is_hot: bool = False
    is_pinned: bool = False
    since_ns: int = 0
    because: str = ""
    """Why it came into memory, or left it, at `since_ns`; empty: a publish put it where it is."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetLedger:
    """How hot the shards of one dataset are, what memory saves on them, and why they moved."""

    dataset_id: DatasetId
    created: int = 0
    """The create revision of the dataset: a new one of the same name begins without heat."""
    at_ns: int = 0
    """The time that `heat` has decayed to."""
    observed_seconds: float = 0.0
    """For how long reads have been counted."""
    key_column: str = ""
    """The column whose bounds tell the shards apart best; empty: none has bounds."""
    entries: tuple[LedgerEntry, ...] = ()
    heat: tuple[Heat, ...] = ()
    """For each of `entries`."""
    hot: Scanned = Scanned()
    """Recent reads from memory, as `cold` from the source's files."""
    cold: Scanned = Scanned()
    loaded: Scanned = Scanned()
    """The loads of its shard files."""
    growth: float = 1.0
    """Bytes of shard files for a byte of the source, in the epoch before."""
    failed_at_ns: int = 0
    """The time of the last `FailedAdmission` that `entries` account for."""
    replicas: int = 1
    guaranteed_bytes: int = 0
    held_up: str = ""
    """Why shards do not move at the moment; empty: they may."""

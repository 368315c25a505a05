"""The rollup files of each epoch: their hosts, their sizes, and why any of them is missing.

A rollup has one file for each shard. That shard is the file's base shard. Hosts and executors treat
a rollup file like a shard file, so it has its own shard ID, replicas and attachments.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from typing import ClassVar, Final, NamedTuple

from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.ids import (
    DatasetId,
    EpochNumber,
    Path,
    ShardId,
    TenantId,
    WorkerId,
    epoch_segment,
)
from accel_dask.model.serving.replica import Replica, ReplicaState

_ATTEMPTS: Final = 3
"""The maximum number of attempts to build a rollup file. Only transient errors are retried."""


class RollupState(StrEnum):
    BUILDING = "BUILDING"
    READY = "READY"
    """Every shard has its rollup file."""
    MISSING = "MISSING"
    """Some or all files were not built. Queries can still use the files that exist."""


class MissingCause(StrEnum):
    INVALID = "INVALID"
    """The definition does not fit the epoch's columns."""
    FAILED = "FAILED"
    MEMORY = "MEMORY"
    """The files do not fit in the memory that shards leave free."""
    NOT_SMALLER = "NOT_SMALLER"
    """An automatic rollup has more than half as many rows as its shards."""
    TOO_MANY_FILES = "TOO_MANY_FILES"
    """This rollup's files would exceed the limit on rollup files per executor or per epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupFailure:
    """The most recent reason why some or all files of a rollup are missing."""

    cause: MissingCause
    reason: str
    at_ns: int = 0
    count: int = 1
    """The number of recent failures. Each one doubles the delay before the next attempt."""
    is_retried: bool = False
    """Whether another attempt has begun since this failure."""


class RollupFile(NamedTuple):
    """The file that stores one rollup for one shard.

    This class is a tuple because an `EpochRollups` record can contain thousands of files.
    """

    base: ShardId
    hosts: tuple[WorkerId, ...] = ()
    """The hosts that must store the file."""
    ready: tuple[WorkerId, ...] = ()
    """The hosts on which the file is ready. Their executors must attach it."""
    rows: int = 0
    file_bytes: int = 0
    is_failed: bool = False


@dataclass(frozen=True, kw_only=True)
class StoredRollup:
    """One rollup of one epoch."""

    rollup: Rollup
    """The rollup's definition. It has the canonical spelling if `key` is set."""
    declared: str = ""
    """A hash of the rollup's definition, exactly as it is written in the dataset's record."""
    key: str = ""
    """The result of `rollup_key`. Empty if the rollup's files will not be built."""
    is_automatic: bool = False
    files: tuple[RollupFile, ...] = ()
    """One file for each of the epoch's shards. Empty if the epoch omits this rollup."""
    failure: RollupFailure | None = None
    distinct_values: tuple[int, ...] = ()
    """The most distinct values that each dimension has in one file.

    The numbers are measured only if a dimension is an expression, which has no statistics. They
    remain if the files are removed.
    """

    @cached_property
    def by_id(self) -> Mapping[ShardId, RollupFile]:
        """The rollup's files. The key is each file's own ID, not the ID of its base shard."""
        return {rollup_shard_id(file.base, self.key): file for file in self.files}

    @property
    def cause(self) -> MissingCause | None:
        """The reason that files are missing, or None if all are ready or being built."""
        return self.failure.cause if self.failure and not self.failure.is_retried else None

    @property
    def missing_because(self) -> str:
        return self.failure.reason if self.failure and self.cause else ""

    @property
    def state(self) -> RollupState:
        if self.cause is not None:
            return RollupState.MISSING
        is_ready = self.files and all(file.ready for file in self.files)
        return RollupState.READY if is_ready else RollupState.BUILDING

    @property
    def rows(self) -> int:
        """The total row count of the files that are ready."""
        return sum(file.rows for file in self.files if file.ready)

    @property
    def file_bytes(self) -> int:
        """The total size of the files that are ready, not counting additional replicas."""
        return sum(file.file_bytes for file in self.files if file.ready)


@dataclass(frozen=True, kw_only=True)
class EpochRollups:
    """The rollups of one epoch. Only the master writes this record.

    The record changes while the epoch is served. Rollups never change a query's result, so adding
    or dropping one needs no new epoch. An epoch without rollups has no such record.
    """

    KIND: ClassVar[str] = "rollups"

    tenant: TenantId
    dataset: str
    epoch: EpochNumber
    rollups: tuple[StoredRollup, ...]
    is_loaded: bool = False
    """Whether the epoch's shards are loaded. The rollups' build timeout starts after loading."""

    @cached_property
    def by_host(self) -> Mapping[WorkerId, frozenset[ShardId]]:
        """The files that each host must store."""
        by_host: dict[WorkerId, set[ShardId]] = {}
        for stored in self.rollups:
            for shard_id, file in stored.by_id.items():
                for worker in file.hosts:
                    by_host.setdefault(worker, set()).add(shard_id)
        return {worker: frozenset(files) for worker, files in by_host.items()}

    @cached_property
    def ready_by_host(self) -> Mapping[WorkerId, frozenset[ShardId]]:
        """The files that the executor on each host must attach."""
        files = [pair for stored in self.rollups for pair in stored.by_id.items()]
        return {
            worker: frozenset(shard_id for shard_id, file in files if worker in file.ready)
            for worker in self.by_host
        }

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.dataset)

    @property
    def path(self) -> Path:
        return rollups_path(self.dataset_id, self.epoch)


def rollups_path(dataset: DatasetId, epoch: EpochNumber) -> Path:
    return (EpochRollups.KIND, dataset.tenant, dataset.name, epoch_segment(epoch))


def rollup_shard_id(base: ShardId, key: str) -> ShardId:
    """Return the shard ID of a rollup file, given its base shard and its `rollup_key`."""
    return ShardId(hashlib.sha256(f"{base}/{key}".encode()).hexdigest()[:32])


def is_given_up(replica: Replica) -> bool:
    """Return whether a host has stopped trying to build its replica of a rollup file."""
    is_last = not replica.retryable or replica.attempt >= _ATTEMPTS
    return replica.state is ReplicaState.FAILED and is_last

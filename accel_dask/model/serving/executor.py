"""Records of planned executors (`ExecutorPlan`) and running executors (`Executor`)."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from itertools import groupby
from operator import itemgetter
from typing import ClassVar, Final, NamedTuple

from accel_dask.model.datasets.measurements import InspectionResult
from accel_dask.model.ids import (
    EpochNumber,
    ExecutorId,
    Path,
    Revision,
    ShardId,
    TenantId,
    WorkerId,
    epoch_segment,
)
from accel_dask.model.tenant import Quota

MAX_PLAN_BYTES: Final = 1_000_000
"""The maximum encoded size of the shard list in one executor plan. The plan is a single record,
which must fit in a transaction of 1,500,000 bytes.
"""
_ATTACHMENT_BYTES: Final = 16
"""The encoded size of one shard's entry in an executor plan, excluding the dataset name and the
shard ID.
"""


class Attachment(NamedTuple):
    """A shard that an executor has attached, identified by dataset, epoch and shard ID."""

    dataset: str
    epoch: EpochNumber
    shard_id: ShardId


class ExecutorKind(StrEnum):
    """Where an executor reads its shards from."""

    HOT = "hot"
    """The executor reads shard files in the host's memory."""
    COLD = "cold"
    """The executor reads the source's files for every query."""


@dataclass(frozen=True, kw_only=True)
class ExecutorPlan:
    """Instructs a host to run an executor for a tenant, and lists the shards to attach.

    A plan is never modified. Instead, it is replaced by a plan with the next generation number.
    """

    KIND: ClassVar[str] = "executor_plan"

    worker: WorkerId
    tenant: TenantId
    generation: int
    attachments: tuple[Attachment, ...]
    """The shards to attach, in sorted order."""
    quota: Quota
    kind: ExecutorKind = ExecutorKind.HOT
    because: str = ""

    @cached_property
    def attached(self) -> frozenset[Attachment]:
        """The attachments as a set."""
        return frozenset(self.attachments)

    @cached_property
    def by_epoch(self) -> Mapping[tuple[str, EpochNumber], tuple[ShardId, ...]]:
        """The attached shards by dataset and epoch."""
        by_epoch: dict[tuple[str, EpochNumber], tuple[ShardId, ...]] = {}
        for epoch, attachments in groupby(self.attachments, itemgetter(0, 1)):
            by_epoch[epoch] = (*by_epoch.get(epoch, ()), *map(itemgetter(2), attachments))
        return by_epoch

    @property
    def executor_id(self) -> ExecutorId:
        return ExecutorId(self.worker, self.tenant, self.generation)

    @property
    def path(self) -> Path:
        return executor_plan_path(self.worker, self.tenant, self.generation)


class ExecutorState(StrEnum):
    READY = "READY"
    """The executor has attached its shards, locked down DuckDB and passed a test query."""
    FAILED = "FAILED"
    """The executor failed to start; see `reason`. The start is retried with backoff."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Executor:
    """A running or suspended executor. The record is attached to its host's lease."""

    KIND: ClassVar[str] = "executor"

    worker: WorkerId
    tenant: TenantId
    generation: int
    incarnation: str
    """A random ID that changes with every start, but not when the executor is resumed."""
    state: ExecutorState
    address: str = ""
    """The `host:port` at which the executor accepts tickets. See `wire.frames`."""
    pid: int = 0
    """The ID of the executor's latest process."""
    is_suspended: bool = False
    """Whether the executor has no process until its next query. The value can be seconds old."""
    worker_incarnation: Revision = Revision(0)  # noqa: RUF009
    start_ms: int = 0
    """The time that the executor took to become READY."""
    resident_bytes: int = 0
    reason: str = ""
    inspected: tuple[InspectionResult, ...] = ()
    """For a cold executor, the results of checking the cold shards of new epochs.

    The executor checks the epochs that were VALIDATING at its startup.
    """
    unread: tuple[tuple[str, str], ...] = ()
    """For a cold executor, the epochs whose source files it cannot read.

    Each entry is a pair: `dataset@epoch` and the error message.
    """
    key_ids: tuple[str, ...] = ()
    """The `key_id` of each ticket key that the executor accepts."""

    @property
    def executor_id(self) -> ExecutorId:
        return ExecutorId(self.worker, self.tenant, self.generation)

    @property
    def path(self) -> Path:
        return executor_path(self.worker, self.tenant, self.generation)

    def without_process(self) -> Executor:
        """Return the record without the fields that change at a suspension or a resumption."""
        return replace(self, pid=0, is_suspended=False, start_ms=0, resident_bytes=0)


def attachment_bytes(dataset: str, shards: Collection[ShardId]) -> int:
    """Return the encoded size of the entries for `shards` in an executor plan."""
    return len(shards) * (_ATTACHMENT_BYTES + len(dataset) + len(next(iter(shards), "")))


def executor_plan_path(worker: WorkerId, tenant: TenantId, generation: int) -> Path:
    return (ExecutorPlan.KIND, worker, tenant, epoch_segment(generation))


def executor_path(worker: WorkerId, tenant: TenantId, generation: int) -> Path:
    return (Executor.KIND, worker, tenant, epoch_segment(generation))

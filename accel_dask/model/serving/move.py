"""The records of hosts that are draining, and of replicas that move to other hosts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from typing import ClassVar, Final, NamedTuple

from accel_dask.model.ids import Path, ShardId, TenantId, WorkerId


class DrainCause(StrEnum):
    """The reason that a host is draining, which also determines how long the mark lasts."""

    OPERATOR = "operator"
    """An operator ran `accel-dask worker drain`. The mark lasts until `worker resume`."""
    SHUTDOWN = "shutdown"
    """The host is shutting down. The mark is attached to the host's lease."""
    RETIREMENT = "retirement"
    """Dask is retiring the host's worker. The mark is attached to the host's lease."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain:
    """Marks a host as draining, so that the master moves its replicas to other hosts."""

    KIND: ClassVar[str] = "drain"

    worker: WorkerId
    cause: DrainCause

    @property
    def path(self) -> Path:
        return drain_path(self.worker, self.cause)


class MoveCause(StrEnum):
    """The reason that replicas move."""

    DRAIN = "drain"
    """The source host is draining."""
    ZONE = "zone"
    """The replicas share a zone with other replicas of the same shards."""
    BALANCE = "balance"
    """The source host stores much more than the target host."""


class MoveState(StrEnum):
    COPYING = "COPYING"
    """The targets load the shards, build their rollups and start executors."""
    SWITCHING = "SWITCHING"
    """The targets serve the shards, and the master waits until every gateway routes to them."""
    DROPPING = "DROPPING"
    """The source is being removed from placements that were too many for one transaction."""
    CANCELING = "CANCELING"
    """The targets are being removed from placements that were too many for one transaction."""
    BLOCKED = "BLOCKED"
    """The source is draining, but its replicas fit on no other host."""
    FAILED = "FAILED"
    """A target could not serve the shards. The record delays the next attempt."""


ACTIVE_STATES: Final = frozenset(MoveState) - {MoveState.BLOCKED, MoveState.FAILED}
"""The states in which placements may name both the source and a target of a move."""


class ShardMove(NamedTuple):
    """The new host of one shard of a dataset with `spread=spread`."""

    dataset: str
    shard_id: ShardId
    target: WorkerId


@dataclass(frozen=True, kw_only=True)
class Move:
    """The transfer of a tenant's replicas from one host to others. Only the master writes it.

    A move names no epoch, so it also applies to the epochs that are published while it runs. A
    tenant has at most one active move.
    """

    KIND: ClassVar[str] = "move"

    tenant: TenantId
    source: WorkerId
    cause: MoveCause
    state: MoveState = MoveState.COPYING
    group_target: WorkerId | None = None
    """The host that replaces the source for all datasets with `spread=together`, if they move."""
    shards: tuple[ShardMove, ...] = ()
    empties_source: bool = False
    """Whether the source also gives up the tenant's datasets with `spread=everywhere`."""
    reason: str = ""
    """Why the move is blocked or has failed."""

    @cached_property
    def shard_targets(self) -> Mapping[tuple[str, ShardId], WorkerId]:
        """The targets in `shards`, by dataset name and shard."""
        return {(one.dataset, one.shard_id): one.target for one in self.shards}

    @cached_property
    def targets(self) -> tuple[WorkerId, ...]:
        """All hosts that receive replicas, ordered by name."""
        group = () if self.group_target is None else (self.group_target,)
        return tuple(sorted({*group, *self.shard_targets.values()}))

    def surplus(self, target: WorkerId | None) -> WorkerId | None:
        """Return the host whose replica does not count while the move to `target` is active.

        This is the target until the master has decided to drop the source.
        """
        return self.source if target is not None and self.state is MoveState.DROPPING else target

    @property
    def path(self) -> Path:
        return move_path(self.tenant, self.source)


def drain_path(worker: WorkerId, cause: DrainCause) -> Path:
    return (Drain.KIND, worker, cause.value)


def move_path(tenant: TenantId, source: WorkerId) -> Path:
    return (Move.KIND, tenant, source)

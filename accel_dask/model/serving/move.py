"""The records of hosts that are draining, and of replicas that move to other hosts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property
from typing import ClassVar, Final, NamedTuple

from accel_dask.model.ids import Path, TenantId, WorkerId
from accel_dask.model.serving.units import UnitId


class DrainCause(StrEnum):
    """The reason why a host is draining. The reason determines when the drain ends."""

    OPERATOR = "operator"
    """An operator ran `accel-dask worker drain`. The drain lasts until `worker resume` is run."""
    SHUTDOWN = "shutdown"
    """The host is shutting down. The drain ends when the host's lease ends."""
    RETIREMENT = "retirement"
    """Dask is retiring the host's worker. The drain ends with the lease of the master that handles
    the request, or with the host's lease once the worker is retired.
    """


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
    COLOCATION = "colocation"
    """The target host has the same buckets of other datasets."""
    ZONE = "zone"
    """The source host is in the same zone as another replica of the same shards."""
    BALANCE = "balance"
    """The source host stores much more than the target host."""


class MoveState(StrEnum):
    COPYING = "COPYING"
    """The target hosts are loading the shards, building rollups and starting executors."""
    SWITCHING = "SWITCHING"
    """The target hosts serve the shards. The master waits until every gateway uses those hosts."""
    DROPPING = "DROPPING"
    """The master is removing the source host from the placements, in several transactions."""
    CANCELING = "CANCELING"
    """The master is removing the target hosts from the placements, in several transactions."""
    BLOCKED = "BLOCKED"
    """The source host is draining, but its replicas fit on no other host."""
    FAILED = "FAILED"
    """A target host could not serve the shards. This record is kept to delay the next attempt."""


ACTIVE_STATES: Final = frozenset(MoveState) - {MoveState.BLOCKED, MoveState.FAILED}
"""The states of a move in progress. A placement can then list both the source and the target."""


class UnitMove(NamedTuple):
    """The new host of one placement unit."""

    unit: UnitId
    target: WorkerId
    dataset: str = ""
    """The only dataset whose shards move, or an empty string if the whole unit moves."""


@dataclass(frozen=True, kw_only=True)
class Move:
    """The transfer of a tenant's replicas from one host to others.

    A move is not tied to an epoch. It also applies to any epoch that is published during the move.
    A tenant has at most one active move, and only the master writes the record.
    """

    KIND: ClassVar[str] = "move"

    tenant: TenantId
    source: WorkerId
    cause: MoveCause
    state: MoveState = MoveState.COPYING
    units: tuple[UnitMove, ...] = ()
    empties_source: bool = False
    """Whether the source host also drops its copies of datasets with `spread=everywhere`."""
    reason: str = ""
    """Why the move is blocked or has failed."""

    @cached_property
    def _by_unit(self) -> Mapping[tuple[UnitId, str], WorkerId]:
        return {(one.unit, one.dataset): one.target for one in self.units}

    def target_of(self, unit: UnitId, dataset: str) -> WorkerId | None:
        """Return the new host of the dataset's shards in `unit`, or None if they do not move."""
        return self._by_unit.get((unit, "")) or self._by_unit.get((unit, dataset))

    @cached_property
    def targets(self) -> tuple[WorkerId, ...]:
        """All hosts that receive replicas, ordered by name."""
        return tuple(sorted({one.target for one in self.units}))

    def surplus(self, target: WorkerId | None) -> WorkerId | None:
        """Return the host that has the extra replica while a shard moves to `target`.

        During a move, both the source and the target have the shard. The target's copy is the extra
        one until the master decides to drop the source. After that, the source's copy is the extra
        one.
        """
        return self.source if target is not None and self.state is MoveState.DROPPING else target

    @property
    def path(self) -> Path:
        return move_path(self.tenant, self.source)


def drain_path(worker: WorkerId, cause: DrainCause) -> Path:
    return (Drain.KIND, worker, cause.value)


def move_path(tenant: TenantId, source: WorkerId) -> Path:
    return (Move.KIND, tenant, source)

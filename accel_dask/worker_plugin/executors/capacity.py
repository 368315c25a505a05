"""Decide which executors can run on a host, and which are suspended to make room for others.

The reserved memory of the running executors must fit in the memory that the shard files leave, and
their tenants' CPU guarantees must fit in the host's cores. The functions have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

from accel_dask.model.ids import TenantId
from accel_dask.model.serving.executor import ExecutorKind

PATIENCE_SECONDS: Final = 1.0
"""How long an executor waits for room before a busy executor must give up its room."""
TURN_SECONDS: Final = 1.0
"""How long an executor runs before it can be made to give up its room while it is busy."""


class Resources(NamedTuple):
    memory_bytes: int
    cpu_percent: int


class Activity(Enum):
    """The activity of an executor that has been admitted."""

    STARTING = auto()
    BUSY = auto()
    IDLE = auto()
    """No query is known to run. The executor still declines a suspension if one does."""
    FINISHING = auto()
    """The executor holds new queries back, and is suspended when the running ones finish."""
    LEAVING = auto()
    """The executor is expected to exit immediately."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Claim:
    """An executor that has room on the host or is waiting for room."""

    tenant: TenantId
    kind: ExecutorKind = ExecutorKind.HOT
    needs: Resources
    is_pinned: bool = False
    since: float
    """The time at which the executor began to wait, or began its turn."""
    used_at: float = 0.0
    activity: Activity = Activity.STARTING


class Decision(NamedTuple):
    admit: tuple[Claim, ...]
    suspend: frozenset[TenantId]
    """The tenants whose executors are suspended if they are idle."""
    finish: frozenset[TenantId]
    """The tenants whose executors are suspended when their running queries have finished."""


def reserved(claims: Iterable[Claim]) -> Resources:
    """Return what `claims` reserve. An executor and its replacement count once."""
    memory: dict[tuple[TenantId, ExecutorKind], int] = {}
    cpu: dict[TenantId, int] = {}
    for claim in claims:
        key = (claim.tenant, claim.kind)
        memory[key] = max(memory.get(key, 0), claim.needs.memory_bytes)
        cpu[claim.tenant] = claim.needs.cpu_percent
    return Resources(sum(memory.values()), sum(cpu.values()))


def decide(
    capacity: Resources, running: Sequence[Claim], waiting: Sequence[Claim], now: float
) -> Decision:
    """Return the waiting executors that can start, and the tenants that must make room.

    Executors are admitted in their order of arrival. Pinned tenants go first, and so do tenants
    that already run an executor, whose queries may need the other one.
    """
    present = list(running)
    tenants = {claim.tenant for claim in running}
    admitted: list[Claim] = []
    blocked: list[Claim] = []
    for claim in sorted(waiting, key=lambda c: (not c.is_pinned, c.tenant not in tenants, c.since)):
        is_free = claim.tenant in tenants and reserved([*present, claim]) == reserved(present)
        if is_free or (not blocked and _fit(capacity, [*present, claim])):
            admitted.append(claim)
            present.append(claim)
        else:
            blocked.append(claim)
    overdue = [claim for claim in blocked if now - claim.since >= PATIENCE_SECONDS]
    idle = sorted(
        (c for c in present if c.activity in {Activity.IDLE, Activity.LEAVING}),
        key=lambda c: (c.activity is Activity.IDLE, c.used_at),
    )
    due = sorted(
        (
            c
            for c in present
            if c.activity is Activity.FINISHING
            or (c.activity is not Activity.STARTING and now - c.since >= TURN_SECONDS)
        ),
        key=lambda c: (c.activity is not Activity.FINISHING, c.since),
    )
    return Decision(
        admit=tuple(admitted),
        suspend=_victims(capacity, present, blocked, idle),
        finish=_victims(capacity, present, overdue, due) if overdue else frozenset(),
    )


def _fit(capacity: Resources, claims: Sequence[Claim]) -> bool:
    """Return whether `claims` can run together.

    The pinned tenants and one other tenant always can, because the master has reserved that room.
    """
    memory_bytes, cpu_percent = reserved(claims)
    if memory_bytes <= capacity.memory_bytes and cpu_percent <= capacity.cpu_percent:
        return True
    return len({claim.tenant for claim in claims if not claim.is_pinned}) <= 1


def _victims(
    capacity: Resources,
    present: Sequence[Claim],
    wanted: Sequence[Claim],
    candidates: Sequence[Claim],
) -> frozenset[TenantId]:
    """Return the first tenants of `candidates` that must be suspended for `wanted` to fit.

    A tenant is chosen only if all of its executors are candidates. Its position in the order is
    that of its last executor.
    """
    kept = {c.tenant for c in present if c.is_pinned or c not in candidates}
    kept.update(claim.tenant for claim in wanted[:1])
    ranks = {claim.tenant: rank for rank, claim in enumerate(candidates)}
    victims: set[TenantId] = set()
    for tenant in sorted(ranks.keys() - kept, key=ranks.__getitem__):
        if _fit(capacity, [*(c for c in present if c.tenant not in victims), *wanted]):
            break
        victims.add(tenant)
    return frozenset(victims)

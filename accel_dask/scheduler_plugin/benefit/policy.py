"""Decides which of a tenant's shards to admit to memory and which to evict.

Pinned shards have the highest priority. Next come the shards covered by their dataset's
`guaranteed_bytes`. All others are ranked by benefit. Free memory goes to any shard that is being
read. A cold shard displaces shards in memory only if three conditions hold:

- The cold shard saves clearly more query time than the displaced shards together.
- The additional savings soon repay the time needed to load the cold shard.
- The tenant's turnover limit allows the replacement.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, NamedTuple

from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.scheduler_plugin.benefit.worth import Worth

MARGIN: Final = 1.25
"""A cold shard must save this many times as much query time as the shards that it replaces.

The margin keeps similar shards from repeatedly replacing each other.
"""
PAYBACK_HOURS: Final = 2.0
MIN_READS_PER_HOUR: Final = 0.01
"""A shard with fewer reads per hour than this is treated as never read."""
_MAX_SEARCHES: Final = 50
"""The maximum number of failed searches for shards to evict, per `Cause` in one decision.

A search fails if it finds no such shards, or if evicting them is not worthwhile or not allowed.

The limit is needed because each search may examine all of the tenant's shards.
"""


class Shard(NamedTuple):
    """The properties of a shard that the policy uses."""

    dataset: str
    shard_id: ShardId
    worth: Worth
    is_hot: bool
    hosts: tuple[WorkerId, ...]
    """If the shard is hot, the hosts that store it. If it is cold, the hosts that could load it.

    The tuple is empty if the shard must not be loaded or evicted at present.
    """
    replicas: int = 1
    reserved_bytes: int = 0
    """The memory that a host reserves while it loads the shard.

    To start the load, a host must have room for this value or the shard's size, whichever is
    larger.
    """
    is_pinned: bool = False


@dataclass(frozen=True, slots=True)
class Room:
    """The memory that a tenant has left, in bytes. It is negative if the quota is exceeded."""

    by_host: Mapping[WorkerId, int]
    in_all: int


class Cause(Enum):
    PIN = auto()
    GUARANTEE = auto()
    BENEFIT = auto()
    QUOTA = auto()
    PUBLISH = auto()


@dataclass(frozen=True, slots=True)
class Move:
    """One decision of the policy: the shards to evict and, optionally, a shard to load instead."""

    cause: Cause
    evicted: tuple[Shard, ...]
    admitted: Shard | None = None


@dataclass(frozen=True, slots=True)
class Turnover:
    """A token bucket that limits the rate at which shards are replaced, in bytes per hour.

    The limit keeps shards from being loaded and evicted constantly, whatever the workload.
    """

    spent_bytes: float = 0.0
    at: float = 0.0
    """The monotonic time of the last update, in seconds."""


def decide(
    shards: Sequence[Shard],
    room: Room,
    guarantees: Mapping[str, int],
    turnover: Turnover,
    *,
    per_hour: float,
    now: float,
) -> tuple[list[Move], Turnover]:
    """Decide which shards to load and evict.

    Return the decisions and the updated state of the eviction rate limit.

    `turnover` is the current state of that limit, and `per_hour` is the permitted rate. For
    example, 0.5 allows half of the bytes in memory to be replaced per hour. A single call never
    replaces more than one hour's allowance.
    """
    memory = _Memory(shards, room, guarantees)
    allowed = per_hour * _bytes_of(shard for shard in shards if shard.is_hot)
    spent = max(0.0, turnover.spent_bytes - allowed * (now - turnover.at) / 3600)
    moves = memory.shed()
    # Ties go to the shard that is last in sort order, as in a publish.
    cold = [shard for shard in reversed(shards) if not shard.is_hot and shard.hosts]
    cold.sort(key=lambda shard: (not shard.is_pinned, -shard.worth.benefit))
    others = []
    for shard in cold:
        is_due = shard.is_pinned or memory.is_guaranteed(shard)
        cause = Cause.PIN if shard.is_pinned else Cause.GUARANTEE
        if is_due and (victims := memory.victims(shard, cause)) is not None:
            moves.append(memory.admit(shard, victims, cause))
        elif shard.worth.reads_per_hour >= MIN_READS_PER_HOUR:
            others.append(shard)
    for shard in others:
        victims = memory.victims(shard, Cause.BENEFIT, max_bytes=allowed - spent)
        if victims is not None:
            spent += _bytes_of(victims)
            moves.append(memory.admit(shard, victims, Cause.BENEFIT))
    return moves, Turnover(spent, now)


def make_room(
    shards: Sequence[Shard], room: Room, guarantees: Mapping[str, int], incoming: Iterable[Shard]
) -> Move | None:
    """Return the evictions that are needed to make room for the `incoming` shards.

    If the shards already fit, the returned move evicts nothing. Return None if they would not fit
    even after all possible evictions.
    """
    memory = _Memory(shards, room, guarantees)
    evicted: list[Shard] = []
    for shard in incoming:
        victims = memory.victims(shard, Cause.PUBLISH)
        if victims is None:
            return None
        evicted += memory.admit(shard, victims, Cause.PUBLISH).evicted
    return Move(Cause.PUBLISH, tuple(evicted))


def _bytes_of(shards: Iterable[Shard]) -> int:
    return sum(shard.worth.size_bytes * shard.replicas for shard in shards)


def _is_worthwhile(shard: Shard, victims: Iterable[Shard]) -> bool:
    saved = shard.worth.saved_ms_per_hour
    lost = sum(victim.worth.saved_ms_per_hour for victim in victims)
    return saved > MARGIN * lost and (saved - lost) * PAYBACK_HOURS > shard.worth.load_ms


class _Memory:
    """A simulation of a tenant's memory use, updated as loads and evictions are decided."""

    def __init__(self, shards: Sequence[Shard], room: Room, guarantees: Mapping[str, int]) -> None:
        self._free = dict(room.by_host)
        self._free_in_all = room.in_all
        self._guarantees = guarantees
        self._tries: Counter[Cause] = Counter()
        self._hot_bytes: Counter[str] = Counter()
        hot = [shard for shard in shards if shard.is_hot]
        for shard in hot:
            self._hot_bytes[shard.dataset] += shard.worth.size_bytes
        movable = (shard for shard in hot if shard.hosts and not shard.is_pinned)
        self._evictable = sorted(movable, key=lambda shard: shard.worth.benefit)

    def is_guaranteed(self, cold: Shard) -> bool:
        total = self._hot_bytes[cold.dataset] + cold.worth.size_bytes
        return total <= self._guarantees.get(cold.dataset, 0)

    def shed(self) -> list[Move]:
        """Evict shards until the tenant is within its memory quota."""
        evicted = []
        for shard in tuple(self._evictable):
            is_above = self._free_in_all < 0 or any(self._free[host] < 0 for host in shard.hosts)
            if is_above and self._is_spare(shard):
                self._evict(shard)
                evicted.append(shard)
        return [Move(Cause.QUOTA, tuple(evicted))] if evicted else []

    def victims(self, cold: Shard, cause: Cause, max_bytes: float = 0) -> list[Shard] | None:
        """Choose the shards to evict so that the given cold shard fits in memory.

        The shards with the lowest benefit are chosen. Return an empty list if the cold shard
        already fits, or None if it should not be loaded. If `cause` is BENEFIT, also return None if
        more than `max_bytes` would have to be evicted.
        """
        if self._fits(cold):
            return []
        by_benefit = cause is Cause.BENEFIT
        if self._tries[cause] >= _MAX_SEARCHES or (by_benefit and not _is_worthwhile(cold, ())):
            return None
        victims = self._search(cold, cause)
        if victims and (
            not by_benefit or (_is_worthwhile(cold, victims) and _bytes_of(victims) <= max_bytes)
        ):
            return victims
        self._tries[cause] += 1
        return None

    def admit(self, cold: Shard, victims: Sequence[Shard], cause: Cause) -> Move:
        for victim in victims:
            self._evict(victim)
        emptiest = sorted(cold.hosts, key=lambda host: -self._free[host])
        placed = cold._replace(hosts=tuple(sorted(emptiest[: cold.replicas])))
        self._count(placed, 1)
        return Move(cause, tuple(victims), placed)

    def _search(self, cold: Shard, cause: Cause) -> list[Shard]:
        taken: list[Shard] = []
        for shard in self._evictable:
            if cause is Cause.BENEFIT and shard.worth.benefit >= cold.worth.benefit:
                break
            is_own = shard.dataset == cold.dataset
            if (cause is not Cause.GUARANTEE) if is_own else self._is_spare(shard):
                self._count(shard, -1)
                taken.append(shard)
                if self._fits(cold):
                    break
        # Undo the evictions that turned out to be unnecessary. A chosen shard may be on the wrong
        # host, or a large shard that was chosen later may free enough memory by itself.
        has_room, needed = self._fits(cold), []
        for shard in reversed(taken):
            self._count(shard, 1)
            if has_room and not self._fits(cold):
                self._count(shard, -1)
                needed.append(shard)
        for shard in needed:
            self._count(shard, 1)
        return needed

    def _is_spare(self, hot: Shard) -> bool:
        """Return whether the shard can be evicted without breaking its dataset's memory guarantee.

        The guarantee is the dataset's `guaranteed_bytes` setting.
        """
        left = self._hot_bytes[hot.dataset] - hot.worth.size_bytes
        return left >= self._guarantees.get(hot.dataset, 0)

    def _fits(self, cold: Shard) -> bool:
        size = max(cold.worth.size_bytes, cold.reserved_bytes)
        return (
            size * cold.replicas <= self._free_in_all
            and sum(self._free[host] >= size for host in cold.hosts) >= cold.replicas
        )

    def _evict(self, hot: Shard) -> None:
        self._evictable.remove(hot)
        self._count(hot, -1)

    def _count(self, shard: Shard, times: int) -> None:
        size = times * shard.worth.size_bytes
        self._hot_bytes[shard.dataset] += size
        for host in shard.hosts:
            self._free[host] -= size
            self._free_in_all -= size

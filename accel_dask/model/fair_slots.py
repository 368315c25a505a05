"""Shares one tenant's query slots and queue among the tenant's users.

A user who is alone can occupy every slot. A running query is not interrupted when another user
arrives. Instead, the tenant has a few *reserve slots* above its limit. They are available only to
a user who has less than an equal share of the limit while other users occupy slots.

Gateways, executors, fallback engines and subscriptions all use these rules. This module uses no
locks, threads or clocks.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Iterable
from typing import Final, Generic, TypeVar

from msgspec import Struct

W = TypeVar("W", bound=Hashable)

NO_USER: Final = ""
"""The user of background work. It neither uses reserve slots nor entitles others to them."""
RESERVE_PARTS: Final = 8
"""The reserve above a limit on connections or memory is `limit / RESERVE_PARTS`."""
_HEAVY_CPU_MS: Final = 50.0
_HEAVY_FACTOR: Final = 4


class Capacity(Struct, frozen=True):
    """The slots that a process can assign to one tenant."""

    limit: int
    """The number of regular slots in this process."""
    reserve: int = 0
    total: int = 0
    """The number of regular slots in all processes, if they divide one limit among themselves."""
    users_elsewhere: frozenset[str] = frozenset()
    """Users who are known to occupy slots in the other processes."""


class Assignment(Struct, frozen=True):
    """A slot that a user occupies."""

    user: str
    is_reserve: bool


class FairSlots(Generic[W]):
    """The running and waiting queries of one tenant. `W` represents a query.

    A free slot goes to the waiting user with the fewest running queries. Users with equal numbers
    take turns. Each user's queries start in order of arrival.
    """

    def __init__(self) -> None:
        self.running: Final[dict[W, Assignment]] = {}
        self.waiting: Final[dict[W, str]] = {}
        """The user of each waiting query."""
        self._in_reserve = 0
        self._counts: dict[str, int] = {}
        """The number of running queries of each user. It has no zero counts."""
        self._queues: dict[str, deque[W]] = {}
        """The waiting queries of each user. The user whose turn is next comes first."""

    def running_of(self, user: str) -> int:
        return self._counts.get(user, 0)

    def waiting_of(self, user: str) -> int:
        return len(self._queues.get(user, ()))

    def demand_of(self, user: str) -> int:
        """Return the number of running and waiting queries of `user`."""
        return self.running_of(user) + self.waiting_of(user)

    def busiest_user(self) -> str:
        """Return the user with the most running queries, or `NO_USER` if there is none."""
        return max(self._counts.keys() - {NO_USER}, key=self.running_of, default=NO_USER)

    def regular_slots_needed(self, reserve: int) -> int:
        """Return the lowest limit that accounts for the running queries."""
        return len(self.running) - min(self._in_reserve, reserve)

    def is_below_share(self, user: str, capacity: Capacity) -> bool:
        """Return whether other users occupy slots, and `user` has less than an equal share."""
        others = len((self._counts.keys() | capacity.users_elsewhere) - {user, NO_USER})
        if not others or user == NO_USER:
            return False
        return self.running_of(user) < max((capacity.total or capacity.limit) // (others + 1), 1)

    def try_start(self, query: W, user: str, capacity: Capacity) -> bool:
        """Assign a slot to a new query if it need not wait, and return whether it has one."""
        is_full = len(self.running) >= capacity.limit
        if (is_full and not self._can_start(user, capacity)) or (
            self.waiting and self._next_query(capacity) is not None
        ):
            return False
        self._assign(query, Assignment(user, is_full))
        return True

    def join(self, query: W, user: str) -> None:
        """Append `query` to the queue of `user`."""
        self.waiting[query] = user
        self._queues.setdefault(user, deque()).append(query)

    def displaced_by(self, user: str) -> W | None:
        """Return the query that must leave a full queue to make room for a query of `user`.

        This is the newest query of the user who has the most queries. Return None if the new query
        must be rejected instead.
        """
        busiest = max(self._queues, key=self.demand_of, default=None)
        if busiest is None or self.demand_of(busiest) <= self.demand_of(user) + 1:
            return None
        return self._queues[busiest][-1]

    def start_next(self, capacity: Capacity) -> W | None:
        """Assign a slot to the next waiting query and return it. Return None if none can start."""
        if (query := self._next_query(capacity)) is not None:
            user = self.waiting[query]
            self.remove(query)
            if user in self._queues:
                self._queues[user] = self._queues.pop(user)
            self._assign(query, Assignment(user, len(self.running) >= capacity.limit))
        return query

    def reassign(self, query: W, user: str) -> None:
        """Attribute a running query to another user."""
        is_reserve = self.running[query].is_reserve
        self.remove(query)
        self._assign(query, Assignment(user, is_reserve))

    def remove(self, query: W) -> None:
        """Release the slot of `query` or remove it from the queue. Ignore an unknown query."""
        if (slot := self.running.pop(query, None)) is not None:
            self._in_reserve -= slot.is_reserve
            self._counts[slot.user] -= 1
            if not self._counts[slot.user]:
                del self._counts[slot.user]
        elif (user := self.waiting.pop(query, None)) is not None:
            self._queues[user].remove(query)
            if not self._queues[user]:
                del self._queues[user]

    def _next_query(self, capacity: Capacity) -> W | None:
        for user in sorted(self._queues, key=self.running_of):
            if self._can_start(user, capacity):
                return self._queues[user][0]
        return None

    def _can_start(self, user: str, capacity: Capacity) -> bool:
        if (excess := len(self.running) - capacity.limit) < 0:
            return True
        # The fewer reserve slots are left, the fewer queries a user can have, so that one user
        # cannot take the whole reserve (Choudhury and Hahne's dynamic threshold, 1998).
        unused = capacity.reserve - min(excess, self._in_reserve)
        return self.running_of(user) < unused and self.is_below_share(user, capacity)

    def _assign(self, query: W, slot: Assignment) -> None:
        self.running[query] = slot
        self._in_reserve += slot.is_reserve
        self._counts[slot.user] = self._counts.get(slot.user, 0) + 1


def has_room(limit: int, used: int, used_by_user: int, amount: int = 1) -> bool:
    """Return whether a user can take `amount` more of a tenant's connections or memory.

    Above the limit, a user can have no more than what is left of the reserve.

    Examples:
        >>> has_room(64, used=64, used_by_user=64), has_room(64, used=64, used_by_user=0)
        (False, True)
    """
    unused_reserve = limit + limit // RESERVE_PARTS - used
    return used + amount <= limit or used_by_user + amount <= min(
        unused_reserve, used - used_by_user
    )


def heavy_users(queries: Iterable[tuple[str, float]]) -> set[str]:
    """Return the users whose queries should run at a lower CPU priority than the others.

    `queries` has the user and the CPU time in milliseconds of each running query. A user is heavy
    if the user's total is at least half of the highest total, and several times the lowest.

    Examples:
        >>> heavy_users([("ann", 900.0), ("ann", 700.0), ("ben", 100.0), ("cat", 2.0)])
        {'ann'}
    """
    totals: dict[str, float] = {}
    for user, cpu_ms in queries:
        if user != NO_USER:
            totals[user] = totals.get(user, 0.0) + cpu_ms
    if len(totals) < 2:
        return set()
    threshold = max(_HEAVY_CPU_MS, max(totals.values()) / 2, min(totals.values()) * _HEAVY_FACTOR)
    return {user for user, total in totals.items() if total >= threshold}

"""The tiles that one tenant's subscribers share. Use this module only on the event loop."""

from __future__ import annotations

import asyncio
import math
import time
import weakref
from collections import Counter, deque
from collections.abc import AsyncIterator, Coroutine, Hashable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol

from anyio import CapacityLimiter, to_thread

from accel_dask.access.claims import only_claims
from accel_dask.errors import AccelError, ResourceExhausted
from accel_dask.model.fair_slots import Capacity, FairSlots, has_room
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.http.subscriptions.evaluation import (
    Evaluation,
    Outcome,
    UpdateTime,
)
from flightsql_gateway.protocols.http.subscriptions.snapshots import Snapshot

_SILENT_RETRIES: Final = 3
"""How many times a tile is retried after a transient error before its subscribers see the error."""
_SILENT_SECONDS: Final = 2.0
"""The time limit for retrying a failed tile before its subscribers see the error."""
_TURNS: Final = 32
"""How many of a tenant's subscribers can proceed in one iteration of the event loop."""
_OVERHEAD_BYTES: Final = 2048
"""The approximate memory overhead of each statement or result, for objects such as its receipt."""
_USER_PARTS: Final = 4
"""Limits the memory of one single sign-on user to `subscription_bytes_per_tenant / _USER_PARTS`.

The limit exists because these users do not trust each other. Tiles that several users share are not
counted.
"""


class Member(Protocol):
    """A subscriber, as the feed and the hub see it."""

    def wake(self) -> None:
        """Make the subscriber check whether its tiles are current."""

    def check(self) -> None:
        """End the subscription if its token is invalid or its client reads too slowly."""

    def end(self, error: Exception) -> None:
        """End the subscription with an `error` event."""

    def drop_if_behind(self) -> None:
        """Close the connection if the client has not yet read an update that is out of date."""


@dataclass(frozen=True, eq=False)
class Definition:
    """A tile's `Statement` in JSON. Subscribers with an equal statement share one object."""

    json: bytes


@dataclass(slots=True, eq=False)
class Tile:
    """A statement, evaluated with one set of rights and options."""

    key: Hashable
    definition: Definition
    options: Options
    subscribers: Counter[str] = field(default_factory=Counter)
    """The number of subscriptions of each user. It has no zero counts."""
    rights: dict[str, Principal] = field(default_factory=dict)
    """The principal of each user in `subscribers`."""
    outcome: Outcome | None = None
    running: tuple[Snapshot, asyncio.Task[Outcome]] | None = None
    """The latest evaluation that has not finished."""
    runs_as: Principal | None = None
    """The subscriber whose share of the slots the current evaluation uses."""
    has_slot: asyncio.Event = field(default_factory=asyncio.Event)


class Feed:
    """The subscribers of one tenant, with their tiles and the tenant's current snapshot."""

    def __init__(
        self, parts: GatewayParts, tenant: TenantId, tasks: set[asyncio.Task[Any]]
    ) -> None:
        """Create a feed. It adds its tasks to `tasks` while they run."""
        self.members: Final[set[Member]] = set()
        self.counts: Final = parts.subscription_metrics.counts[tenant]
        self._parts = parts
        self._tenant = tenant
        self._tasks = tasks
        self._table = parts.routing.current()
        self._snapshot = Snapshot(tenant, self._table, None)
        self._claims: dict[Hashable, asyncio.Task[frozenset[str]]] = {}
        """The names of the claims that each set of roles uses, under the current definitions."""
        self._definitions = weakref.WeakValueDictionary[bytes, Definition]()
        self._tiles: dict[Hashable, Tile] = {}
        self._slots = FairSlots[Tile]()
        self._threads = CapacityLimiter(math.inf)  # `_slots` bounds the number of threads.
        self._claim_threads = CapacityLimiter(1)
        self._turns = asyncio.Semaphore(_TURNS)
        self._bytes = 0
        self._user_bytes = Counter[str]()
        self._freed = deque[tuple[str, int]]()
        """The users and sizes of the objects that have been freed. Any thread can free one."""

    def snapshot(self) -> Snapshot:
        """Return the current snapshot, and wake all subscribers if it is new.

        Raises:
            StoreUnavailable: If the routing table cannot be trusted.
        """
        before, self._table = self._table, self._parts.routing.current()
        if self._table is not before and not self._table.is_same_for(self._tenant, before):
            latest = Snapshot(self._tenant, self._table, self._snapshot)
            if not latest.is_same(self._snapshot):
                if latest.definitions is not self._snapshot.definitions:
                    self._claims = {}
                self._snapshot = latest
                self._start_waiting()
                for member in self.members:
                    member.wake()
        return self._snapshot

    def refresh(self) -> None:
        """Update the snapshot from the routing table.

        End all subscriptions if the routing table cannot be trusted.
        """
        try:
            self.snapshot()
        except AccelError as error:
            for member in self.members:
                member.end(error)

    async def turn(self) -> None:
        """Wait for a turn, so that updating many subscribers does not block other requests."""
        async with self._turns:
            await asyncio.sleep(0)

    # Sharing

    def claims_used(self, principal: Principal) -> asyncio.Task[frozenset[str]]:
        """Return the names of the claims that can affect the results of `principal`."""
        roles = _roles(principal)
        if roles not in self._claims:
            find = self._parts.pipeline.access.claims_used
            self._claims[roles] = self._start(
                to_thread.run_sync(
                    find, principal, self._snapshot.table, limiter=self._claim_threads
                )
            )
        return self._claims[roles]

    def define(self, statement: bytes, user: str) -> Definition:
        """Return the shared object for `statement`, or raise `ResourceExhausted`."""
        if (definition := self._definitions.get(statement)) is None:
            definition = Definition(statement)
            self._charge(definition, 2 * len(statement), user)
            self._definitions[statement] = definition
        return definition

    def acquire(self, definition: Definition, rights: Principal, options: Options) -> Tile:
        """Return the tile that is shared by all subscribers with the same arguments.

        `rights` must be a result of `rights_of`. The caller must release the tile.
        """
        key = definition, _roles(rights), rights.claims, options
        if (tile := self._tiles.get(key)) is None:
            tile = self._tiles[key] = Tile(key, definition, options)
        tile.subscribers[rights.user] += 1
        tile.rights[rights.user] = rights
        return tile

    def release(self, tile: Tile, user: str) -> None:
        """Release `tile`. Its query is canceled if it has no other subscriber."""
        tile.subscribers[user] -= 1
        if not tile.subscribers[user]:
            del tile.subscribers[user], tile.rights[user]
        if not tile.subscribers:
            del self._tiles[tile.key]

    # Evaluation

    def outcome(
        self, tile: Tile, rights: Principal, at: UpdateTime
    ) -> Outcome | asyncio.Task[Outcome]:
        """Return the tile's outcome at the current snapshot, or the task that computes it."""
        snapshot, running = self._snapshot, tile.running
        user = self._slots.waiting.get(tile)
        if user is not None and self._backlog(rights) + 1 < self._slots.demand_of(user):
            self._join(tile, rights)
        if running is None:
            if tile.outcome is not None and tile.outcome.is_valid_at(snapshot, at.monotonic):
                return tile.outcome
        elif running[0] is snapshot:
            return running[1]
        earlier = running[1] if running else None
        task = self._start(self._update(tile, rights, snapshot, at, earlier))
        tile.running = snapshot, task
        return task

    async def _update(
        self,
        tile: Tile,
        rights: Principal,
        snapshot: Snapshot,
        at: UpdateTime,
        earlier: asyncio.Task[Outcome] | None,
    ) -> Outcome:
        try:
            with snapshot.pinned(self._parts.pipeline.transactions) as transaction:
                if earlier is not None:
                    await asyncio.wait([earlier])
                outcome, started = tile.outcome, time.monotonic()
                if outcome is not None and outcome.is_valid_at(snapshot, started):
                    return outcome
                while True:
                    async with self._slot(tile, rights) as principal:
                        evaluation = Evaluation(
                            parts=self._parts, statement=tile.definition.json, principal=principal,
                            options=tile.options, snapshot=snapshot, at=at, transaction=transaction,
                            previous=outcome, is_cancelled=lambda: not tile.subscribers,
                        )  # fmt: skip
                        outcome = tile.outcome = await self._evaluate(tile, evaluation)
                    del evaluation  # It refers to the previous result, which must be freed now.
                    if (
                        not 0 < outcome.failures <= _SILENT_RETRIES
                        or outcome.is_overtaken
                        or outcome.expires_at > started + _SILENT_SECONDS
                    ):
                        return outcome
                    await asyncio.sleep(outcome.expires_at - time.monotonic())
        finally:
            if tile.running is not None and tile.running[1] is asyncio.current_task():
                tile.running = None

    async def _evaluate(self, tile: Tile, evaluation: Evaluation) -> Outcome:
        self.counts.evaluations += 1
        outcome = await to_thread.run_sync(evaluation.run, limiter=self._threads)
        previous = evaluation.previous
        if outcome.receipt is not None and not (previous and previous.content is outcome.content):
            # One user's limit must not make a shared tile fail for the other users.
            user = next(iter(tile.subscribers)) if len(tile.subscribers) == 1 else ""
            try:
                self._charge(outcome.content, len(outcome.content.json), user)
            except ResourceExhausted as error:
                return evaluation.failure(error)
        return outcome

    def _start[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # Slots

    @asynccontextmanager
    async def _slot(self, tile: Tile, rights: Principal) -> AsyncIterator[Principal]:
        """Wait until `tile` can run, and yield the subscriber as whom it runs.

        A shared tile runs as the least busy subscriber, so that no user's backlog delays the
        others. `rights` is the preferred subscriber.
        """
        for other in tile.rights.values():
            if not (backlog := self._backlog(rights)):
                break
            rights = other if self._backlog(other) < backlog else rights
        try:
            self._join(tile, rights)
            await tile.has_slot.wait()
            yield tile.runs_as or rights
        finally:
            tile.has_slot.clear()
            self._slots.remove(tile)
            self._start_waiting()

    def _backlog(self, rights: Principal) -> int:
        """Return the number of a user's tiles or queries, whichever is larger."""
        queries = self._parts.pipeline.admission.demand_of(*rights.owner)
        return max(self._slots.demand_of(rights.user), queries)

    def _join(self, tile: Tile, rights: Principal) -> None:
        """Move `tile` to the end of the queue of the subscriber `rights`."""
        tile.runs_as = rights
        self._slots.remove(tile)
        self._slots.join(tile, rights.user)
        self._start_waiting()

    def _start_waiting(self) -> None:
        quota = self._table.quota_of(self._tenant)
        # Half of the regular slots are left for other queries.
        capacity = Capacity(max(quota.concurrency // 2, 1), quota.reserve_concurrency)
        while (tile := self._slots.start_next(capacity)) is not None:
            tile.has_slot.set()

    # Memory

    def retained_bytes(self) -> int:
        """Return the size of all statements and results that are still in memory."""
        while self._freed:
            user, size = self._freed.popleft()
            self._bytes -= size
            self._user_bytes[user] -= size
            if not self._user_bytes[user]:
                del self._user_bytes[user]
        return self._bytes

    def _charge(self, owner: object, size: int, user: str) -> None:
        """Count `size` bytes until `owner` is freed, or raise `ResourceExhausted`.

        An old result therefore counts for as long as a slow client is still reading it. `user` is
        empty if several users share the object.
        """
        size, limit = size + _OVERHEAD_BYTES, self._parts.settings.subscription_bytes_per_tenant
        retained, share = self.retained_bytes(), limit // _USER_PARTS
        has_share = self._table.providers.of_user(self._tenant, user) is not None
        if has_share and self._user_bytes[user] + size > share:
            raise ResourceExhausted(
                f"The subscriptions of this user exceed the per-user limit of {share:,} bytes. "
                "Use fewer or smaller tiles, or raise gateway.subscription_bytes_per_tenant."
            )
        if retained + size > limit:
            for member in self.members:
                member.drop_if_behind()
        if not has_room(limit, retained, self._user_bytes[user] if user else retained, size):
            raise ResourceExhausted(
                f"The subscriptions of tenant {self._tenant} exceed the limit of {limit:,} bytes. "
                "Use fewer or smaller tiles, or raise gateway.subscription_bytes_per_tenant."
            )
        self._bytes += size
        self._user_bytes[user] += size
        weakref.finalize(owner, self._freed.append, (user, size))


def rights_of(principal: Principal, claims_used: frozenset[str]) -> Principal:
    """Return `principal` with only the claims that can affect its results.

    A shared tile runs with these claims. A policy might start to use another claim during the run.
    Because that claim has been removed, the policy then matches no rows. The tile therefore cannot
    send one subscriber's rows to the others.
    """
    return replace(principal, claims=only_claims(principal, claims_used))


def _roles(principal: Principal) -> tuple[str, ...] | None:
    return principal.roles if principal.is_restricted else None

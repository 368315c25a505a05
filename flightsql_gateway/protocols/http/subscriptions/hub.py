"""The subscriptions of one gateway, and their background tasks."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, Final, NamedTuple

from accel_dask.errors import GatewayShuttingDown
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.http.subscriptions.feed import Feed, Member

log = logging.getLogger(__name__)

_CHECK_SECONDS: Final = 0.5
"""How often the subscribers' tokens are checked.

Polling is needed, because neither an expired token nor a metastore outage causes a routing update.
"""
_CHECKS_PER_ITERATION: Final = 256
_MAX_DELIVERIES: Final = 20_000
"""The maximum number of updates whose receipts are still waiting to be written.

At the limit, subscribers wait before they send further updates.
"""
_RECORD_DELAY_SECONDS: Final = 0.5
"""Receipts are written after this delay, so that they do not slow down sending the updates."""


class Reading(NamedTuple):
    """A tile's result that a subscriber received from another subscriber's query."""

    receipt: Receipt
    text: str
    rows: int


class Delivery(NamedTuple):
    """The shared results in one update."""

    principal: Principal
    at_ms: int
    readings: list[Reading]


class Hub:
    """Keeps a `Feed` for each tenant that has subscribers. Use it only on the event loop."""

    def __init__(self, parts: GatewayParts) -> None:
        self.feeds: Final[dict[TenantId, Feed]] = {}
        self.deliveries: Final = asyncio.Queue[Delivery](_MAX_DELIVERIES)
        self._parts = parts
        self._tasks: set[asyncio.Task[Any]] = set()
        self._is_stopping = False
        self._has_feeds = asyncio.Event()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Follow the routing table, check tokens and write receipts during the `with` block."""
        loop = asyncio.get_running_loop()

        def on_switch() -> None:
            if self.feeds:
                with suppress(RuntimeError):  # The loop has been closed.
                    loop.call_soon_threadsafe(self._refresh)

        self._parts.routing.on_switch = on_switch
        upkeep = [loop.create_task(self._keep_checking()), loop.create_task(self._keep_recording())]
        try:
            yield
        finally:
            for task in upkeep:
                task.cancel()
            await asyncio.wait([*upkeep, *self._tasks])
            await asyncio.to_thread(self._record, self._take_deliveries())

    def stop(self) -> None:
        """End all subscriptions with a retryable error, and refuse new ones."""
        self._is_stopping = True
        for feed in self.feeds.values():
            for member in feed.members:
                member.end(_shutting_down())

    @contextmanager
    def joined(self, tenant: TenantId, member: Member) -> Iterator[Feed]:
        """Add `member` to its tenant's feed during the `with` block.

        Raises:
            GatewayShuttingDown: If `stop` has been called.
        """
        if self._is_stopping:
            raise _shutting_down()
        if (feed := self.feeds.get(tenant)) is None:
            feed = self.feeds[tenant] = Feed(self._parts, tenant, self._tasks)
        self._has_feeds.set()
        feed.members.add(member)
        feed.counts.open += 1
        try:
            yield feed
        finally:
            feed.members.remove(member)
            feed.counts.open -= 1
            if not feed.members:
                feed.counts.bytes = 0
                del self.feeds[tenant]
            if not self.feeds:
                self._has_feeds.clear()

    def _refresh(self) -> None:
        for feed in self.feeds.values():
            feed.refresh()

    async def _keep_checking(self) -> None:
        while True:
            await self._has_feeds.wait()
            await asyncio.sleep(_CHECK_SECONDS)
            try:
                await self._check()
            except Exception:  # Revoked tokens must still be noticed.
                log.exception("Failed to check the subscriptions.")

    async def _check(self) -> None:
        members: list[Member] = []
        for feed in self.feeds.values():
            feed.refresh()
            feed.counts.bytes = feed.retained_bytes()
            members += feed.members
        for number, member in enumerate(members, 1):
            member.check()
            if number % _CHECKS_PER_ITERATION == 0:
                await asyncio.sleep(0)

    async def _keep_recording(self) -> None:
        while True:
            if self.deliveries.empty():
                await self._has_feeds.wait()
            await asyncio.sleep(_RECORD_DELAY_SECONDS)
            if deliveries := self._take_deliveries():
                # A shutdown must not cancel this work, or the query log would lack these rows.
                task = asyncio.create_task(asyncio.to_thread(self._record, deliveries))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
                await asyncio.wait([task])

    def _take_deliveries(self) -> list[Delivery]:
        return [self.deliveries.get_nowait() for _ in range(self.deliveries.qsize())]

    def _record(self, deliveries: list[Delivery]) -> None:
        for principal, at_ms, readings in deliveries:
            for reading in readings:
                receipt = _receipt(principal, at_ms, reading)
                self._parts.pipeline.record_receipt(principal, receipt, reading.text)


def _receipt(principal: Principal, at_ms: int, reading: Reading) -> Receipt:
    """Return the receipt of a shared result. It counts as a cache hit, and has no cost."""
    shared = reading.receipt
    return Receipt(
        query_id=secrets.token_hex(16),
        tenant=principal.tenant,
        user=principal.user,
        impersonator=principal.impersonator,
        sql=shared.sql,
        dialect=shared.dialect,
        outcome=shared.outcome,
        reason="a subscription shared the result of an identical tile",
        tables=shared.tables,
        datasets=shared.datasets,
        started_at_ms=at_ms,
        rows=reading.rows,
        limits=shared.limits,
        reuse="hit",
    )


def _shutting_down() -> GatewayShuttingDown:
    return GatewayShuttingDown(
        "The gateway is shutting down. Subscribe again with the versions of your tiles."
    )

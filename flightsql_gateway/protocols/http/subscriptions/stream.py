"""One subscription: its request, its client's state, and the events that the client receives."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any, Final

import msgspec
from starlette.types import ASGIApp, Receive, Scope, Send

from accel_dask.errors import AccelError, InvalidRequest
from accel_dask.model.principal import Principal
from flightsql_gateway.pipeline.batch import admit_tiles
from flightsql_gateway.pipeline.requests.options import EPOCHS, SHARD, Options
from flightsql_gateway.protocols.http.calls import HttpCall, decoded
from flightsql_gateway.protocols.http.messages import DatasetVersion, Statement
from flightsql_gateway.protocols.http.problems import problem_of
from flightsql_gateway.protocols.http.subscriptions.evaluation import Outcome, UpdateTime
from flightsql_gateway.protocols.http.subscriptions.feed import Definition, Feed, Tile, rights_of
from flightsql_gateway.protocols.http.subscriptions.hub import Delivery, Hub, Reading
from flightsql_gateway.protocols.http.subscriptions.messages import SubscriptionRequest

CHUNK_BYTES: Final = 64 * 1024
"""An event is written in chunks of this size, so a slow client never has a copy of all of it."""
_HEADERS: Final = [
    (b"content-type", b"text/event-stream"),
    (b"cache-control", b"no-store, no-transform"),
    (b"x-accel-buffering", b"no"),  # This is nginx's header. Without it, nginx delays the events.
]
_HEARTBEAT: Final = b":\n\n"
_MAX_RESTARTS: Final = 3
"""The maximum number of consecutive restarts of an update.

An update restarts if a publish replaces an epoch that the update still needs. At the limit, the
client receives errors for the affected tiles instead.
"""


async def subscribe(hub: Hub, call: HttpCall) -> ASGIApp:
    """Send the results of a dashboard's tiles, and send each result again when it changes."""
    if call.options.pins:
        raise InvalidRequest(
            f"A subscription always reads the current epochs. Remove the headers {EPOCHS} and "
            f"{SHARD}."
        )
    options, statements, versions = await call.in_thread(_parse, call)
    return Subscriber(hub, call, options, statements, versions)


def _parse(call: HttpCall) -> tuple[Options, dict[str, bytes], dict[str, str | None]]:
    """Return the tiles' options, their statements in JSON, and the versions that the client has."""
    tiles, parts = decoded(call.body, SubscriptionRequest).tiles, call.parts
    # Only the request counts against the rate limit. Otherwise one subscriber's limit could make
    # a shared tile fail for all subscribers.
    options = admit_tiles(parts.pipeline, parts.settings, call.principal, call.options, len(tiles))
    statements = {
        name: msgspec.json.encode(Statement(tile.sql, tile.parameters))
        for name, tile in tiles.items()
    }
    return options, statements, {name: tile.version for name, tile in tiles.items()}


class Subscriber:
    """The response to a subscription request. Use this class only on the event loop."""

    def __init__(
        self,
        hub: Hub,
        call: HttpCall,
        options: Options,
        statements: dict[str, bytes],
        versions: dict[str, str | None],
    ) -> None:
        self._hub = hub
        self._call = call
        self._statements = statements
        self._versions = versions
        """The version of each tile that the client has."""
        self._datasets: list[DatasetVersion] | None = None
        """The epochs in the last update, or None before the first update."""
        self._options = replace(options, traceparent="")
        self._principal = call.principal
        self._rights: Principal | None = None
        self._definitions: dict[str, Definition] = {}
        self._tiles: dict[str, Tile] = {}
        loop = self._loop = asyncio.get_running_loop()
        self._woken: asyncio.Future[None] = loop.create_future()
        self._ended: asyncio.Future[Exception | None] = loop.create_future()
        self._written_at = time.monotonic()
        self._sending_since: float | None = None
        """The monotonic time at which the unfinished event began, if there is one."""
        self._feed: Feed
        self._send: Send

    async def __call__(self, _scope: Scope, receive: Receive, send: Send) -> None:
        with self._hub.joined(self._principal.tenant, self) as feed:
            self._feed, self._send = feed, send
            try:
                for name, statement in self._statements.items():
                    self._definitions[name] = feed.define(statement, self._principal.user)
                self._statements.clear()
                await self._stream(receive)
            finally:
                self._use_tiles({})
                self._definitions.clear()

    async def _stream(self, receive: Receive) -> None:
        connection = self._call.connection
        _limit_unacknowledged_time(connection.transport, connection.write_seconds)
        await self._send({"type": "http.response.start", "status": 200, "headers": _HEADERS})
        tasks: list[asyncio.Future[Any]] = [
            asyncio.create_task(self._follow()),
            asyncio.ensure_future(receive()),
        ]
        try:
            # The request has been read, so `receive` returns only when the client disconnects.
            await asyncio.wait([self._ended, *tasks], return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
        error = self._ended.result() if self._ended.done() else None
        if error is not None and self._sending_since is None and not connection.flow.write_paused:
            event = b"event: error\ndata: %s\n\n" % msgspec.json.encode(problem_of(error))
            await self._send({"type": "http.response.body", "body": event})
        else:
            connection.break_off()
            connection.abort()

    # The interface for the feed and the hub; see `Member`

    def wake(self) -> None:
        if not self._woken.done():
            self._woken.set_result(None)

    def end(self, error: Exception | None) -> None:
        if not self._ended.done():
            self._ended.set_result(error)

    def check(self) -> None:
        since = self._sending_since
        if since is not None and time.monotonic() - since > self._call.connection.write_seconds:
            self._drop()
        try:
            self._authenticate()
        except AccelError as error:
            self.end(error)

    def drop_if_behind(self) -> None:
        if self._sending_since and self._woken.done() and self._call.connection.flow.write_paused:
            self._drop()

    def _drop(self) -> None:
        self._feed.counts.dropped += not self._ended.done()
        self.end(None)

    def _authenticate(self) -> Principal:
        """Return the current principal, or raise an error if the client has lost its access."""
        principal, known = self._call.current_principal(), self._principal
        if principal is not known and principal != known:
            self._principal = principal
            self.wake()
        return self._principal

    # Updates

    async def _follow(self) -> None:
        restarts = 0
        try:
            while True:
                expires_at = await self._update(may_restart=restarts < _MAX_RESTARTS)
                restarts = restarts + 1 if expires_at is None else 0
                if expires_at is not None:
                    await self._wait([self._woken], expires_at)
        except Exception as error:  # noqa: BLE001 - `problem_of` logs unexpected errors
            self.end(error)

    async def _update(self, *, may_restart: bool) -> float | None:
        """Bring the client up to date, and return the monotonic time when the next tile expires.

        Return None if the update must start again.
        """
        feed = self._feed
        await self._call.connection.drained()
        await feed.turn()
        principal, snapshot = self._authenticate(), feed.snapshot()
        if self._woken.done():
            self._woken = self._loop.create_future()
        if not (claims := feed.claims_used(principal)).done():
            await self._wait([claims])
            return None
        rights = rights_of(principal, claims.result())
        if rights != self._rights:
            self._rights, options = rights, self._options
            self._use_tiles(
                {n: feed.acquire(one, rights, options) for n, one in self._definitions.items()}
            )
        # Nothing is awaited between `snapshot` and here, so all tiles use the same snapshot.
        idle = {name for name, tile in self._tiles.items() if tile.running is None}
        at = UpdateTime(self._call.parts.pipeline.translation.now(), time.monotonic())
        found = {name: feed.outcome(tile, rights, at) for name, tile in self._tiles.items()}
        if tasks := {one for one in found.values() if not isinstance(one, Outcome)}:
            await self._wait(tasks)
            await self._call.connection.drained()
            await feed.turn()
        outcomes = {
            n: one if isinstance(one, Outcome) else one.result() for n, one in found.items()
        }
        latest = feed.snapshot()
        if self._authenticate() is not principal or latest.definitions is not snapshot.definitions:
            return None
        if (
            may_restart
            and latest is not snapshot
            and any(o.is_overtaken for o in outcomes.values())
        ):
            return None
        started_here = {name for name in idle if not isinstance(found[name], Outcome)}
        await self._deliver(outcomes, started_here)
        return min(one.expires_at for one in outcomes.values())

    def _use_tiles(self, tiles: dict[str, Tile]) -> None:
        before, self._tiles = self._tiles, tiles
        for tile in before.values():
            self._feed.release(tile, self._principal.user)

    async def _deliver(self, outcomes: Mapping[str, Outcome], logged: Collection[str]) -> None:
        """Send the outcomes that the client lacks, and record who received them.

        This subscriber started the queries of the tiles in `logged`. Those that also ran as its
        user already have a receipt.
        """
        changed = {
            n: one for n, one in outcomes.items() if one.content.version != self._versions[n]
        }
        by_name = {used.dataset: used for one in outcomes.values() for used in one.datasets}
        datasets = [by_name[name] for name in sorted(by_name)]
        if not changed and datasets == self._datasets:
            return
        # The first update also confirms the rows that the client already has.
        read = outcomes if self._datasets is None else changed
        readings = []
        for name, one in read.items():
            rows = one.content.rows if name in changed else 0
            if (receipt := one.receipt) is not None and (
                name not in logged or receipt.user != self._principal.user or receipt.rows < rows
            ):
                readings.append(Reading(receipt, one.text, rows))
        if readings:
            await self._hub.deliveries.put(
                Delivery(self._principal, int(time.time() * 1000), readings)
            )
        self._datasets = datasets
        self._versions.update((name, one.content.version) for name, one in changed.items())
        self._feed.counts.updates += 1
        self._sending_since = time.monotonic()
        for number, chunk in enumerate(_chunks(_update_event(datasets, changed))):
            if number:
                await self._feed.turn()
            await self._write(chunk)
        self._sending_since = None

    async def _wait(self, futures: Collection[asyncio.Future[Any]], until: float = inf) -> None:
        """Send heartbeats until all `futures` are done, or until the monotonic time `until`."""
        interval = self._call.parts.settings.subscription_heartbeat_seconds
        while not all(future.done() for future in futures) and (now := time.monotonic()) < until:
            if now >= self._written_at + interval:
                await self._write(_HEARTBEAT)
            else:
                await asyncio.wait(futures, timeout=min(self._written_at + interval, until) - now)

    async def _write(self, data: bytes) -> None:
        await self._send({"type": "http.response.body", "body": data, "more_body": True})
        self._written_at = time.monotonic()


def _update_event(datasets: list[DatasetVersion], tiles: Mapping[str, Outcome]) -> Iterator[bytes]:
    """Yield the pieces of an event whose data is an `Update`."""
    yield b'event: update\ndata: {"datasets":%s,"tiles":{' % msgspec.json.encode(datasets)
    for number, (name, outcome) in enumerate(tiles.items()):
        yield b"%s%s:" % (b"," if number else b"", msgspec.json.encode(name))
        yield outcome.content.json
    yield b"}}\n\n"


def _chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Join and split `pieces` into chunks of at most `CHUNK_BYTES`."""
    parts, room = list[memoryview](), CHUNK_BYTES
    for piece in pieces:
        rest = memoryview(piece)
        while len(rest) > room:
            yield b"".join([*parts, rest[:room]])
            parts, rest, room = [], rest[room:], CHUNK_BYTES
        parts.append(rest)
        room -= len(rest)
    yield b"".join(parts)


def _limit_unacknowledged_time(transport: asyncio.BaseTransport, seconds: float) -> None:
    """Make the kernel close the connection if the client does not acknowledge a heartbeat.

    By default, Linux takes about 15 minutes to notice that a client has vanished.
    """
    with suppress(AttributeError, OSError, OverflowError):  # Only Linux has this option.
        transport.get_extra_info("socket").setsockopt(
            socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(seconds * 1000)
        )

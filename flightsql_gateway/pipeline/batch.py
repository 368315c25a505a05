"""Runs the tiles of a dashboard as a batch: with one admission, one set of epochs and one time.

A *tile* is one statement of a batch or of a subscription. Each tile passes through the whole
pipeline, so it has its own limits, error and receipt.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from msgspec import structs

from accel_dask.config import GatewaySettings
from accel_dask.errors import (
    AccelError,
    ByteLimit,
    InvalidRequest,
    ResourceExhausted,
    StaleEpoch,
    UnsupportedQuery,
)
from accel_dask.model.principal import Principal
from accel_dask.sql.frontends.as_of import split_as_of
from flightsql_gateway.pipeline.admission.kept_slot import KeptSlot
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.pipeline.record import QueryRecord
from flightsql_gateway.pipeline.requests.options import EPOCHS, Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.running import Planned, client_limit
from flightsql_gateway.routing.transactions import Transaction

log = logging.getLogger(__name__)

MAX_WORKERS: Final = 3
"""The maximum number of one batch's tiles that run at once."""
POLL_SECONDS: Final = 0.025
"""If no tile has started for this long, the next tile starts in a free slot, if there is one."""


def admit_tiles(
    pipeline: Pipeline,
    settings: GatewaySettings,
    principal: Principal,
    options: Options,
    count: int,
) -> Options:
    """Count a request's tiles against the user's rate limit, and return the tiles' options.

    Raises:
        InvalidRequest: If `count` exceeds `gateway.max_tiles`.
        ResourceExhausted: If the tiles exceed the rate limit. None of them is then counted.
    """
    if count > settings.max_tiles:
        raise InvalidRequest(
            f"The request has {count} statements, which exceeds the limit of {settings.max_tiles}. "
            "Send fewer statements, or raise gateway.max_tiles."
        )
    table = pipeline.routing.current()
    pipeline.user_rates.admit(principal, table, count)
    # A deferral must end before the epochs are pinned, and not when the first tile is translated.
    pins = pipeline.access.own_pins(principal, table, options.pins)
    pipeline.routing.catch_up(principal.tenant, pins)
    # A fallback engine can read other data than the pinned epochs.
    return replace(options, may_fall_back=False, name="", is_rate_limited=False)


def tile_query(
    pipeline: Pipeline,
    request: Request[Any],
    transaction: Transaction,
    is_cancelled: Callable[[], bool],
) -> Query:
    """Translate a tile, and return a query that reads the epochs of `transaction`.

    Raises:
        AccelError: If the statement is invalid, or selects its own epochs with AS OF.
    """
    with pipeline.recording_errors(request.principal, request.dialect.name, request.text):
        if split_as_of(request.text)[1]:
            raise UnsupportedQuery(
                "A statement of a batch or a subscription cannot use AS OF, because all of its "
                "statements read the same epochs. Run this statement separately, or send the "
                f"header {EPOCHS} with a batch."
            )
    return pipeline.translate(structs.replace(request, transaction=transaction), is_cancelled)[0]


def within_tile_limit(pieces: Iterable[bytes], limit: int) -> list[bytes]:
    """Return the pieces of an encoded result, or raise `ByteLimit` if they exceed `limit` bytes."""
    found, size = [], 0
    for piece in pieces:
        if (size := size + len(piece)) > limit:
            raise ByteLimit(
                f"The rows of the tile exceed the limit of {limit:,} bytes. Select fewer rows, or "
                "raise gateway.max_tile_bytes."
            )
        found.append(piece)
    return found


class Completed(NamedTuple):
    """A tile whose whole result has been encoded."""

    name: str
    data: bytes
    record: QueryRecord


class Failed(NamedTuple):
    """A tile that has failed."""

    name: str
    error: AccelError


class _Tile(NamedTuple):
    name: str
    request: Request[Any]
    translated: Query | None = None
    planned: Planned | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchRequest:
    """The tiles of one batch, and the functions that connect the batch to its protocol."""

    principal: Principal
    name: str
    """The name by which the user can cancel the batch, or empty."""
    tiles: Mapping[str, Request[Any]]
    """The statements by name. Their options must come from `admit_tiles`."""
    encode: Callable[[str, QueryResult], bytes]
    """Reads and encodes the result of the named tile, on a worker; see `within_tile_limit`."""
    buffer_bytes: int
    """No tile starts while the unread results exceed this size."""
    authenticate: Callable[[], Principal]
    """Returns the user's current principal, or raises an error if the login is no longer valid."""
    is_cancelled: Callable[[], bool]
    on_finished: Callable[[], None]
    """Wakes the reader when a tile has finished. It is never called after `Batch.close`."""


class Batch:
    """Runs the tiles of a batch on worker threads. One thread must poll the batch and close it.

    The first worker plans all tiles, and at once completes those that need no slot, such as cache
    hits. It then runs the others in order, in one slot. If a tile is slow, further workers use
    slots that are free. A worker never waits for the client. If the client falls behind, the worker
    releases its slot and ends.
    """

    def __init__(self, pipeline: Pipeline, request: BatchRequest) -> None:
        """Pin the current epochs and read the clock. The first call of `poll` starts the tiles."""
        principal, table = request.principal, pipeline.routing.current()
        self._pipeline = pipeline
        self._request = request
        self._quota = table.quota_of(principal.tenant)
        self._definitions = table.access_of(principal.tenant)
        self._now = pipeline.translation.now()
        self._returned = 0
        self._lock = threading.Lock()
        """Protects the following attributes."""
        self._pending = deque(_Tile(name, one) for name, one in request.tiles.items())
        self._unfinished = len(self._pending)
        self._unread: list[Completed | Failed] = []
        self._unread_bytes = 0
        self._workers: set[KeptSlot] = set()
        """The slot of each worker."""
        self._started_at = math.inf
        """The monotonic time at which the latest tile started. It is infinite during planning."""
        self._rejection: ResourceExhausted | None = None
        self._is_stopped = False
        self._transaction = pipeline.transactions.begin_snapshot(principal.tenant)
        self._scope = pipeline.monitor.open(
            pipeline.named_calls.watched(principal, request.name, request.is_cancelled),
            math.inf,  # Each tile has its own deadline.
            "",
            client_limit(principal.tenant, self._quota),
        )
        self._scope.on_end(self._stop)

    def has_more(self) -> bool:
        """Return whether `poll` has yet to return some of the tiles."""
        return self._returned < len(self._request.tiles)

    def poll(self) -> list[Completed | Failed]:
        """Return the tiles that have finished since the last call. This method does not block.

        If there are none, call it again after `on_finished`, or at the latest after `POLL_SECONDS`.

        Raises:
            QueryCancelled: If the client has canceled the batch or disconnected.
            DeadlineExceeded: If the client took longer than `client_idle_ms` to read the batch.
        """
        self._scope.resume()
        self._scope.remaining()
        with self._lock:
            finished, self._unread, self._unread_bytes = self._unread, [], 0
            if not finished:
                self._add_worker()
        if finished:
            self._scope.pause()
            self._returned += len(finished)
        return finished

    def close(self) -> None:
        """Cancel the tiles that have not finished. This method does not block."""
        self._scope.close()
        self._stop()

    def _stop(self) -> None:
        with self._lock:
            self._is_stopped = True
            self._pending.clear()
            self._unread.clear()
        self._pipeline.transactions.end(self._transaction)

    def _add_worker(self) -> None:
        """Start a worker if there is none, or if the running tiles are slow and a slot is free."""
        admission, slot = self._pipeline.admission, None
        if not self._pending or len(self._workers) >= MAX_WORKERS:
            return
        if self._workers:
            tenant, user = self._request.principal.owner
            if (
                time.monotonic() < self._started_at + POLL_SECONDS
                or any(worker.awaits_admission() for worker in self._workers)
                # A worker that waits for another's result needs a slot again if that query fails.
                or len(self._workers) >= admission.share(tenant, self._quota)
                or (slot := admission.try_admit(tenant, self._quota, self._scope, user)) is None
            ):
                return
        kept = KeptSlot(admission, slot)
        try:
            threading.Thread(target=self._work, args=(kept,), name="batch", daemon=True).start()
        except BaseException:
            kept.release()
            raise
        self._workers.add(kept)

    # The workers

    def _work(self, slot: KeptSlot) -> None:
        finished: Completed | Failed | None = None
        while (tile := self._next_tile(finished, slot)) is not None:
            try:
                finished = self._run(tile, slot)
            except AccelError as error:
                finished = Failed(tile.name, error)
            except Exception:
                log.exception("A statement of a batch failed unexpectedly.")
                internal = AccelError("Internal error. The gateway's log has the details.")
                finished = Failed(tile.name, internal)

    def _next_tile(self, finished: Completed | Failed | None, slot: KeptSlot) -> _Tile | None:
        """Hand `finished` to the reader, and return the next tile, or None to end the worker."""
        with self._lock:
            self._rejection = self._rejection or slot.rejection
            if finished is not None and not self._is_stopped:
                self._unread.append(finished)
                self._unread_bytes += len(finished.data) if isinstance(finished, Completed) else 0
                self._unfinished -= 1
                if not self._unfinished:
                    self._pipeline.transactions.end(self._transaction)
                self._request.on_finished()
            if (
                self._pending
                and not self._is_stopped
                and self._unread_bytes <= self._request.buffer_bytes
                # A batch has at most one place in the queue.
                and (len(self._workers) == 1 or slot.is_usable())
            ):
                tile = self._pending.popleft()
                self._started_at = math.inf if self._is_deferrable(tile) else time.monotonic()
                return tile
            slot.release()
            self._workers.remove(slot)
            return None

    def _is_deferrable(self, tile: _Tile) -> bool:
        """Return whether `tile` moves to the end of the batch if its result is not cached."""
        # The order of the results would tell a restricted user whether hidden data has changed.
        return tile.translated is None and not self._request.principal.is_restricted

    def _run(self, tile: _Tile, slot: KeptSlot) -> Completed | None:
        """Run `tile`, or plan and defer it and return None."""
        pipeline, request = self._pipeline, tile.request
        with pipeline.recording_errors(request.principal, request.dialect.name, request.text):
            if self._rejection is not None:
                raise ResourceExhausted(str(self._rejection))
            if self._request.authenticate() != request.principal:
                raise _access_changed()
        if (query := tile.translated) is None:
            query = tile_query(pipeline, request, self._transaction, self._is_cancelled)
            query = structs.replace(query, now=self._now)
        if self._is_deferrable(tile):
            tile = _Tile(tile.name, request, query, pipeline.plan_ahead(query, self._is_cancelled))
            if tile.planned is not None and tile.planned.needs_slot:
                with self._lock:
                    self._pending.append(tile)
                return None
            with self._lock:
                self._started_at = time.monotonic()
        with pipeline.run(query, self._is_cancelled, slot, tile.planned) as result:
            try:
                self._check_definitions(result.record.query)
                return Completed(tile.name, self._request.encode(tile.name, result), result.record)
            except Exception as error:
                result.fail(error)
                raise

    def _check_definitions(self, query: Query) -> None:
        """Raise `StaleEpoch` if `query` might have used other views or roles than earlier tiles."""
        if query.is_rewritten or query.principal.is_restricted:
            current = self._pipeline.routing.current().access_of(query.principal.tenant)
            if current is not self._definitions and current != self._definitions:
                raise _access_changed()

    def _is_cancelled(self) -> bool:
        # A worker can outlive the request, so it must not call the protocol's function.
        return self._is_stopped


def _access_changed() -> AccelError:
    return StaleEpoch(
        "A view, a role or the user's access changed while the batch ran. Send the batch again."
    ).public()

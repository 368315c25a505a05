"""A connection from a gateway or another executor. It carries one request at a time.

Passing work from one thread to another takes as long as running a small query. To avoid this cost,
one query thread handles a request (a *ticket*) from start to finish. It then waits for the
connection's next request, unless another query needs the thread.

Each connection also has its own thread, with a small stack. That thread never calls DuckDB. It
handles only the slow cases: waiting for a free query thread, and sending to a slow reader.
"""

from __future__ import annotations

import logging
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

import pyarrow as pa

from accel_dask.errors import AccelError, MalformedData, Unauthenticated
from accel_dask.executor.engine.running import RunningQuery
from accel_dask.executor.engine.threads import EngineThread, EngineThreads, Reservation
from accel_dask.system.logs import logged_query, logging_query
from accel_dask.wire.frames import (
    MAX_TICKET_BYTES,
    Frame,
    FrameKind,
    FrameReader,
    Payload,
    end,
    end_frame,
    error_frame,
    frame,
    has_ended,
    send,
    send_now,
    set_send_seconds,
)
from accel_dask.wire.results import batch_frame
from accel_dask.wire.tls import TlsSocket

log = logging.getLogger(__name__)

_SPARE_SECONDS: Final = 1.0
_BUFFER_BYTES: Final = 8 * 1024
"""The size of each connection's read buffer. Tickets are rarely larger."""


class ClientDisconnected(Exception):
    """The caller has stopped reading the response."""


StartQuery = Callable[[bytes, Callable[[], bool], float], tuple[RunningQuery, Callable[[], None]]]
"""The type of `TicketHandler.start_query`."""


Check = Callable[[memoryview, int], None]
"""The type of `TicketHandler.check`, which verifies the signature of a request."""


class ConnectionTracker(Protocol):
    """The server's record of which connections are authenticated and which are busy."""

    def mark_authenticated(self, connection: socket.socket) -> None:
        """Record that the caller has sent a validly signed ticket or a trusted certificate."""

    def try_mark_busy(self, connection: socket.socket, kind: FrameKind) -> bool: ...

    def wait_while_holding(self, connection: socket.socket) -> bool: ...

    def mark_idle(self, connection: socket.socket) -> None: ...


@dataclass(slots=True)
class _Reply:
    """The unsent part of the response to a ticket."""

    pending: Sequence[Payload]
    query: RunningQuery | None
    """The running query, or None if the response is an error."""
    rest: Iterator[pa.RecordBatch] | None
    """An iterator that computes the remaining batches, which are sent after `pending`."""
    close: Callable[[], None]
    """Releases the query's resources once everything has been sent."""
    query_in_log: tuple[str, str] | None = field(default_factory=logged_query.get)
    """The query's ID and tenant, for log messages.

    They are stored with the query because a different thread may send the response.
    """


Threads = Mapping[FrameKind, EngineThreads]
"""Maps each kind of request to a thread pool. The kinds are whole queries and partial results."""


class TicketConnection:
    """The server side of one connection. Only one thread uses it at a time."""

    def __init__(
        self,
        connection: socket.socket,
        start_query: StartQuery,
        threads: Threads,
        tracker: ConnectionTracker,
        check: Check,
        probe_reply: Callable[[], bytes] = bytes,
    ) -> None:
        self._probe_reply = probe_reply
        self._connection = connection
        self._start_query = start_query
        self._threads = threads
        self._tracker = tracker
        self._check = check
        self._reader = FrameReader(connection, MAX_TICKET_BYTES, _BUFFER_BYTES)
        self._reader.check = self._authenticate_large
        self._is_authenticated = False
        self._unread: Frame | None = None
        self._unsent: _Reply | None = None

    def run(self) -> None:
        """Serve tickets until the connection ends. Call this on the connection's own thread.

        Raises:
            ExecutorUnavailable: If the connection was closed.
            OSError: If the connection failed.
            ClientDisconnected: If the caller stopped reading.
            MalformedData: If a frame is not a ticket.
            Unauthenticated: If the first ticket, or a large ticket, has an invalid signature.
        """
        while True:
            received, self._unread = self._unread or self._reader.read(), None
            if received.kind is FrameKind.PING:
                if isinstance(self._connection, TlsSocket):  # The caller has a certificate.
                    self._tracker.mark_authenticated(self._connection)
                self._respond_to_ping()
                self._tracker.mark_idle(self._connection)
                continue
            threads = self._threads.get(received.kind)
            if threads is None:
                raise MalformedData(
                    "The executor expected a query request, but received a "
                    f"{received.kind.name} frame."
                )
            if not self._is_authenticated:
                self._authenticate(received.payload)
            while not self._tracker.try_mark_busy(self._connection, received.kind):
                if not self._tracker.wait_while_holding(self._connection):
                    send_now(self._connection, frame(FrameKind.RESEND, b""))
                    return
            kind, ticket = received.kind, bytes(received.payload)
            del received
            reservation = threads.reserve()
            if reservation is None:
                self._finish(self._begin(ticket))
            else:
                reservation.thread.call(
                    partial(self._serve_on_query_thread, kind, reservation, ticket)
                )
                if self._unsent is not None:
                    unsent, self._unsent = self._unsent, None
                    self._finish(unsent)

    def _respond_to_ping(self) -> None:
        """Respond to a ping. Pings are not authenticated, because the response contains no data."""
        if send_now(self._connection, frame(FrameKind.PING, self._probe_reply())):
            raise ClientDisconnected(
                "The caller keeps sending pings without reading the responses."
            )

    def _authenticate_large(self, header: memoryview, size: int) -> None:
        """Authenticate the connection using only the header of a large request.

        Waiting for the whole request could exceed the time limit for authentication.
        """
        self._check(header, size)
        self._is_authenticated = True
        self._tracker.mark_authenticated(self._connection)

    def _authenticate(self, ticket: memoryview) -> None:
        try:
            self._check(ticket, len(ticket))
        except Unauthenticated as error:
            send_now(self._connection, error_frame(error))
            raise
        self._is_authenticated = True
        self._tracker.mark_authenticated(self._connection)

    # Methods that run on a query thread

    def _serve_on_query_thread(
        self, kind: FrameKind, reservation: Reservation, ticket: bytes
    ) -> None:
        """Run the request `ticket` on this query thread, and then run the following requests.

        Stop, and leave the connection to its own thread, in any of these cases:

        - Sending a response would block.
        - Another query needs this thread.
        - The next request is not of type `kind`. Whole queries and partial results have separate
          thread pools.
        """
        threads = self._threads[kind]
        following: tuple[Reservation, bytes] | None = (reservation, ticket)
        while following is not None:
            reservation, ticket = following
            try:
                reply = self._begin(ticket)
            finally:
                threads.cancel_reservation(reservation)  # In case no query acquired the thread.
            if not self._try_send(reply):
                self._unsent = reply
                return
            reply.close()
            del reply
            self._tracker.mark_idle(self._connection)
            following = self._next_ticket(kind, reservation.thread)

    def _try_send(self, reply: _Reply) -> bool:
        try:
            reply.pending = send_now(self._connection, reply.pending)
        except OSError:
            return False  # `_finish` will encounter the same error and handle it.
        return reply.rest is None and not reply.pending

    def _next_ticket(
        self, kind: FrameKind, thread: EngineThread
    ) -> tuple[Reservation, bytes] | None:
        """Wait on this query thread for the connection's next request of type `kind`.

        Return the thread's reservation and the request. Return None if the connection's own thread
        must handle the next request instead.
        """
        threads = self._threads[kind]
        reservation = threads.park(thread, self._connection)
        if reservation is None:
            return None
        try:
            received = self._reader.poll()
        except AccelError:
            received = None  # The connection's own thread will handle the same error.
        if received is not None and not (
            received.kind is kind and self._tracker.try_mark_busy(self._connection, kind)
        ):
            self._unread, received = received, None
        if received is None:
            threads.cancel_reservation(reservation)
            return None
        return reservation, bytes(received.payload)

    # Methods that run on either thread

    def _begin(self, signed: bytes) -> _Reply:
        """Start the query and return the beginning of its response.

        If the query fails to start, return an error response.
        """
        try:
            query, close = self._start_query(signed, self._has_ended, time.monotonic())
            try:
                return _initial_reply(query, close)
            except BaseException:
                close()
                raise
        except Exception as error:  # noqa: BLE001 - reported to the caller and logged
            return _Reply(error_frame(_client_error(error)), None, None, _nothing)
        finally:
            logged_query.set(None)

    def _has_ended(self) -> bool:
        if is_gone := has_ended(self._connection):
            end(self._connection)  # A send that waits for a full buffer would not notice.
        return is_gone

    def _finish(self, reply: _Reply) -> None:
        """Compute and send the rest of `reply`. This blocks if the caller reads slowly."""
        query = reply.query
        deadline = query.deadline if query is not None else time.monotonic()
        with closing(reply), logging_query(reply.query_in_log):
            try:
                self._send(reply.pending, deadline)
                if reply.rest is not None and query is not None:
                    for batch in reply.rest:
                        deadline = query.deadline
                        self._send(batch_frame(batch), deadline)
                    self._send(end_frame(query.measured_text()), deadline)
            except ClientDisconnected:
                raise
            except Exception as error:  # noqa: BLE001 - reported to the caller and logged
                self._send(error_frame(_client_error(error)), deadline)
        self._tracker.mark_idle(self._connection)

    def _send(self, buffers: Sequence[Payload], deadline: float) -> None:
        """Send `buffers`. A timeout prevents a stalled caller from blocking the thread."""
        try:
            left = max(deadline - time.monotonic(), 0.0)
            set_send_seconds(self._connection, left + _SPARE_SECONDS)
            send(self._connection, buffers)
        except OSError as error:
            raise ClientDisconnected(error.strerror or "The caller stopped reading.") from error


def _initial_reply(query: RunningQuery, close: Callable[[], None]) -> _Reply:
    """Build the beginning of a query's response: its schema and the batches that are ready."""
    rest = iter(query)
    pending = frame(FrameKind.SCHEMA, query.schema_message)
    for batch in rest:
        pending += batch_frame(batch)
        if not query.is_complete:
            return _Reply(pending, query, rest, close)
    pending += end_frame(query.measured_text())
    return _Reply(pending, query, None, close)


def _nothing() -> None:
    """Do nothing, because an error response has no resources to release."""


def _client_error(error: Exception) -> AccelError:
    """Log `error`, and return a client-facing error without internal details."""
    if isinstance(error, AccelError):
        log.info("%s", error.for_logs())
        return error
    log.error("A query failed unexpectedly", exc_info=error)
    return AccelError("Internal error. See the server log for details.")

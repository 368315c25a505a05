"""The TCP server that accepts tickets from gateways and peers. See `wire.frames`."""

from __future__ import annotations

import logging
import os
import select
import socket
import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import ExecutorUnavailable, MalformedData, Unauthenticated
from accel_dask.executor.tickets.connection import (
    Check,
    ClientDisconnected,
    StartQuery,
    Threads,
    TicketConnection,
)
from accel_dask.wire.frames import FrameKind, end, prepare
from accel_dask.wire.listening import AUTHENTICATION_SECONDS, check_encryption, listen
from accel_dask.wire.tls import ExecutorTls, TlsFailed

log = logging.getLogger(__name__)

MAX_CONNECTIONS: Final = 192
"""The maximum number of connections. Each connection has its own thread. A gateway needs one
connection for each concurrent query. A peer executor needs one connection for each partial result.
"""
MAX_UNAUTHENTICATED: Final = 64
"""The maximum number of unauthenticated connections. A connection becomes authenticated when it
sends a validly signed ticket, or a ping over mutual TLS.
"""
_SPARE_SECONDS: Final = 1.0


class TicketServer:
    """A server with one thread per connection. It starts listening when it is constructed."""

    def __init__(
        self,
        host: str,
        start_query: StartQuery,
        threads: Threads,
        check: Check,
        *,
        listener: socket.socket | None = None,
        tls: ExecutorTls | None = None,
        probe_reply: Callable[[], bytes] = bytes,
    ) -> None:
        """Accept connections on `listener`, or else on any free port of the address `host`."""
        self.tls = tls
        """The certificate for new connections, or None if they are not encrypted."""
        self._start_query = start_query
        self._threads = threads
        self._check = check
        self._listener = listener or listen(host, 0)
        self._listener.setblocking(False)
        self._probe_reply = probe_reply
        self.port: Final[int] = self._listener.getsockname()[1]
        self._is_closed = False
        self._stop = os.eventfd(0)
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._is_holding = False
        """Whether new requests wait, because the server is about to be suspended."""
        self._is_suspended = False
        self._busy: dict[socket.socket, FrameKind] = {}
        self._owed: set[socket.socket] = set()
        """The idle connections that are new or have a waiting request. A suspension must not close
        them without a response, because their callers would not resend the request.
        """
        self._open: set[socket.socket] = set()
        self._idle: dict[socket.socket, None] = {}
        """The open connections that are waiting for a ticket, longest idle first."""
        self._unauthenticated: dict[socket.socket, float] = {}
        """Maps each unauthenticated connection to its authentication deadline, in monotonic time.
        The earliest deadline comes first.
        """
        self._acceptor = threading.Thread(target=self._accept, name="tickets", daemon=True)
        self._acceptor.start()

    def close(self) -> None:
        """Stop accepting connections and close the open ones."""
        self._stop_accepting()
        self.end_all()

    def _stop_accepting(self) -> None:
        # The host shares the listening socket, so it must not be shut down.
        if not self._is_closed:
            self._is_closed = True
            os.eventfd_write(self._stop, 1)
            self._acceptor.join()
            self._listener.close()
            os.close(self._stop)

    def suspend(self, seconds: float) -> bool:
        """Stop serving if the running requests finish within `seconds`. Return whether they did.

        New requests wait in the meantime. They then run, or receive a RESEND response.
        """
        with self._lock:
            self._is_holding = True
            if not self._changed.wait_for(lambda: not self._busy, seconds):
                self._is_holding = False
                self._changed.notify_all()
                return False
        self._stop_accepting()
        with self._lock:
            self._is_suspended = True
            for connection in self._open - self._owed:
                self._end(connection)
            self._changed.notify_all()
        return True

    def wait_closed(self, seconds: float) -> None:
        """After `suspend`, wait up to `seconds` until every caller has received a response."""
        with self._lock:
            self._changed.wait_for(lambda: not self._open, seconds)

    def end_all(self) -> None:
        """Shut down all open connections, cutting off any unsent responses.

        A request that has arrived but has not started is not run.
        """
        with self._lock:
            for connection in tuple(self._open):
                self._end(connection)

    def _accept(self) -> None:
        poll = select.poll()
        for descriptor in (self._listener.fileno(), self._stop):
            poll.register(descriptor, select.POLLIN)
        while True:
            try:
                seconds = self._end_overdue()
                poll.poll(None if seconds is None else seconds * 1000)
                if self._is_closed:
                    return
                connection, _ = self._listener.accept()
                if self.tls is not None:  # The handshake runs on the connection's own thread.
                    connection = self.tls.wrap(connection, is_server=True)
            except BlockingIOError:
                continue
            except OSError, MemoryError:
                log.exception("Could not accept a connection")
                time.sleep(_SPARE_SECONDS)
                continue
            if not self._start(connection):
                connection.close()

    def _end_overdue(self) -> float | None:
        """Close the connections that did not authenticate in time.

        Return the seconds until the next authentication deadline, or None if there is none.
        """
        now = time.monotonic()
        with self._lock:
            for connection, until in tuple(self._unauthenticated.items()):
                if until > now:
                    return until - now
                self._end(connection)
        return None

    def _start(self, connection: socket.socket) -> bool:
        with self._lock:
            if len(self._unauthenticated) >= MAX_UNAUTHENTICATED:
                self._end(next(iter(self._unauthenticated)))
            if len(self._open) >= MAX_CONNECTIONS and not self._end_one_idle():
                log.warning(
                    "Refusing a connection because all %d connections are in use", len(self._open)
                )
                return False
            self._open.add(connection)
            self._owed.add(connection)
            self._idle[connection] = None
            self._unauthenticated[connection] = time.monotonic() + AUTHENTICATION_SECONDS
        try:
            threading.Thread(
                target=self._serve, args=(connection,), name="ticket", daemon=True
            ).start()
        except RuntimeError:  # There is not enough memory for a thread.
            log.exception("Refusing a connection because its thread could not start")
            self._ended(connection)
            return False
        return True

    def _end_one_idle(self) -> bool:
        """Close the connection that has been idle longest, to make room for a new connection.

        Return False if all connections are busy. The caller must hold the lock.
        """
        longest = next(iter(self._idle), None)
        if longest is None:
            return False
        self._end(longest)
        return True

    def _end(self, connection: socket.socket) -> None:
        """Shut down a connection. The caller must hold the lock."""
        self._forget(connection)
        end(connection)

    def _forget(self, connection: socket.socket) -> None:
        self._open.discard(connection)
        self._owed.discard(connection)
        self._busy.pop(connection, None)
        self._changed.notify_all()
        self._idle.pop(connection, None)
        self._unauthenticated.pop(connection, None)

    def _ended(self, connection: socket.socket) -> None:
        with self._lock:
            self._forget(connection)

    def mark_authenticated(self, connection: socket.socket) -> None:
        """Record that the caller has sent a validly signed ticket or a trusted certificate."""
        with self._lock:
            self._unauthenticated.pop(connection, None)

    def try_mark_busy(self, connection: socket.socket, kind: FrameKind) -> bool:
        """Mark a connection as busy. Return False if it was closed, or if its request must wait."""
        with self._lock:
            # A running query may need parts from this executor, or from one that is waiting for
            # parts from this one. Holding those parts would deadlock.
            if self._is_holding and not (
                kind is FrameKind.PART and FrameKind.TICKET in self._busy.values()
            ):
                return False
            if self._idle.pop(connection, connection) is not None:
                return False
            self._busy[connection] = kind
            return True

    def wait_while_holding(self, connection: socket.socket) -> bool:
        """Wait for the outcome of `suspend`. Return whether the connection's request can run."""
        with self._lock:
            if connection not in self._open:
                return False
            self._owed.add(connection)
            self._changed.wait_for(lambda: self._is_suspended or not self._is_holding)
            return not self._is_suspended

    def mark_idle(self, connection: socket.socket) -> None:
        """Mark a connection as idle."""
        with self._lock:
            self._busy.pop(connection, None)
            self._owed.discard(connection)
            if self._is_suspended:
                self._end(connection)
            elif connection in self._open:
                self._idle[connection] = None
            if self._is_holding:
                self._changed.notify_all()

    def _serve(self, connection: socket.socket) -> None:
        try:
            with connection:
                prepare(connection)
                check_encryption(connection)
                TicketConnection(
                    connection,
                    self._start_query,
                    self._threads,
                    self,
                    self._check,
                    self._probe_reply,
                ).run()
        except ExecutorUnavailable as error:
            is_tls = isinstance(error.__cause__, TlsFailed)
            log.log(logging.INFO if is_tls else logging.DEBUG, "A connection ended: %s", error)
        except (ClientDisconnected, OSError, MalformedData, Unauthenticated) as error:
            log.info("Closing a connection: %s", error)
        finally:
            self._ended(connection)

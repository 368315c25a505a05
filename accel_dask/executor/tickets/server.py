"""The TCP server that accepts tickets from gateways and peers. See `wire.frames`."""

from __future__ import annotations

import logging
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
from accel_dask.wire.frames import end, error_frame, prepare, send_now
from accel_dask.wire.tls import HANDSHAKE_BYTE, ExecutorTls, TlsFailed, TlsSocket

log = logging.getLogger(__name__)

MAX_CONNECTIONS: Final = 192
"""The maximum number of connections. Each connection has its own thread. A gateway needs one
connection for each concurrent query. A peer executor needs one connection for each partial result.
"""
MAX_UNAUTHENTICATED: Final = 64
"""The maximum number of unauthenticated connections. A connection becomes authenticated when it
sends a validly signed ticket, or a ping over mutual TLS.
"""
AUTHENTICATION_SECONDS: Final = 5.0
"""The time limit for a new connection to send a validly signed request. It can be short, because
gateways connect only when they have a request to send.
"""
_SPARE_SECONDS: Final = 1.0
_BACKLOG: Final = 128
_DISCARDED_BYTES: Final = 64 * 1024


class TicketServer:
    """A server with one thread per connection. It starts listening when it is constructed."""

    def __init__(
        self,
        host: str,
        start_query: StartQuery,
        threads: Threads,
        check: Check,
        *,
        port: int = 0,
        tls: ExecutorTls | None = None,
        probe_reply: Callable[[], bytes] = bytes,
    ) -> None:
        self.tls = tls
        """The certificate for new connections, or None if they are not encrypted."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._start_query = start_query
        self._threads = threads
        self._check = check
        self._listener = socket.create_server((host, port), family=family, backlog=_BACKLOG)
        self._probe_reply = probe_reply
        self.port: Final[int] = self._listener.getsockname()[1]
        self._is_closed = False
        self._lock = threading.Lock()
        self._open: set[socket.socket] = set()
        self._idle: dict[socket.socket, None] = {}
        """The open connections that are waiting for a ticket, longest idle first."""
        self._unauthenticated: dict[socket.socket, float] = {}
        """Maps each unauthenticated connection to its authentication deadline, in monotonic time.
        The earliest deadline comes first.
        """
        threading.Thread(target=self._accept, name="tickets", daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections and close the open ones."""
        self._is_closed = True
        end(self._listener)  # This wakes the accepting thread.
        self._listener.close()
        self.end_all()

    def end_all(self) -> None:
        """Shut down all open connections, cutting off any unsent responses."""
        with self._lock:
            for connection in self._open:
                end(connection)

    def _accept(self) -> None:
        while True:
            try:
                self._listener.settimeout(self._end_overdue())
                connection, _ = self._listener.accept()
                if self.tls is not None:  # The handshake runs on the connection's own thread.
                    connection = self.tls.wrap(connection, is_server=True)
            except TimeoutError:
                continue
            except (OSError, MemoryError):
                if self._is_closed:
                    return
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
        self._idle.pop(connection, None)
        self._unauthenticated.pop(connection, None)

    def _ended(self, connection: socket.socket) -> None:
        with self._lock:
            self._forget(connection)

    def mark_authenticated(self, connection: socket.socket) -> None:
        """Record that the caller has sent a validly signed ticket or a trusted certificate."""
        with self._lock:
            self._unauthenticated.pop(connection, None)

    def try_mark_busy(self, connection: socket.socket) -> bool:
        """Mark a connection as busy, or return False if it has already been closed."""
        with self._lock:
            return self._idle.pop(connection, connection) is None

    def mark_idle(self, connection: socket.socket) -> None:
        """Mark a connection as idle."""
        with self._lock:
            if connection in self._open:
                self._idle[connection] = None

    def _serve(self, connection: socket.socket) -> None:
        try:
            with connection:
                prepare(connection)
                _check_encryption(connection)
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


def _check_encryption(connection: socket.socket) -> None:
    """Wait for the caller's first byte, and check that both ends agree on whether to use TLS.

    Raises:
        ClientDisconnected: If they disagree. The reason is also sent to the caller, as plain text.
    """
    first = connection.recv(1, socket.MSG_PEEK)
    requires_tls = isinstance(connection, TlsSocket)
    if first and (first == HANDSHAKE_BYTE) != requires_tls:
        reason = (
            f"The executor {'requires' if requires_tls else 'does not use'} TLS. Give all workers "
            "and gateways the same [executor_tls] settings."
        )
        with socket.fromfd(connection.fileno(), connection.family, connection.type) as plain:
            plain.recv(_DISCARDED_BYTES)  # Closing with unread data would reset the connection.
            send_now(plain, error_frame(ExecutorUnavailable(reason)))
        raise ClientDisconnected(reason)

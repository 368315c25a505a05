"""Where an executor takes tickets, of gateways and of other executors; `wire.frames` says how."""

from __future__ import annotations

import logging
import socket
import threading
import time
from typing import Final

from accel_dask.errors import ExecutorUnavailable, InvariantViolated, Unauthenticated
from accel_dask.executor.tickets.connection import (
    Answer,
    Check,
    ClientDisconnected,
    Threads,
    TicketConnection,
)
from accel_dask.wire.frames import end, prepare

log = logging.getLogger(__name__)

MAX_CONNECTIONS: Final = 192
"""Each has a thread. Gateways keep one for each query that they have here at once, and other
executors one for each part."""
MAX_STRANGERS: Final = 64
"""The most connections from which no signed ticket has come yet."""
STRANGER_SECONDS: Final = 5.0
"""A signed ticket must have come by then. Gateways connect when they have one to send."""
_SPARE_SECONDS: Final = 1.0
_BACKLOG: Final = 128


class TicketServer:
    """Listens from its construction on. A thread for each connection, and one that accepts."""

    def __init__(self, host: str, answer: Answer, threads: Threads, check: Check) -> None:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._answer = answer
        self._threads = threads
        self._check = check
        self._listener = socket.create_server((host, 0), family=family, backlog=_BACKLOG)
        self.port: Final[int] = self._listener.getsockname()[1]
        self._is_closed = False
        self._lock = threading.Lock()
        self._open: set[socket.socket] = set()
        self._idle: dict[socket.socket, None] = {}
        """Connections of `_open` that wait for a ticket, the longest first."""
        self._strangers: dict[socket.socket, float] = {}
        """Connections of `_open` without a signed ticket so far, and until when they may be so
        (monotonic seconds), in that order."""
        threading.Thread(target=self._accept, name="tickets", daemon=True).start()

    def close(self) -> None:
        """Take no more connections, and end those that are open."""
        self._is_closed = True
        end(self._listener)  # wakes whoever accepts
        self._listener.close()
        self.end_all()

    def end_all(self) -> None:
        """End the connections that are open; answers that are not out are cut off."""
        with self._lock:
            for connection in self._open:
                end(connection)

    def _accept(self) -> None:
        while True:
            try:
                self._listener.settimeout(self._end_overdue())
                connection, _ = self._listener.accept()
            except TimeoutError:
                continue
            except OSError:
                if self._is_closed:
                    return
                log.exception("a connection could not be accepted")
                time.sleep(_SPARE_SECONDS)
                continue
            if not self._start(connection):
                connection.close()

    def _end_overdue(self) -> float | None:
        """End strangers whose time is over; seconds until the next one's is."""
        now = time.monotonic()
        with self._lock:
            for stranger, until in tuple(self._strangers.items()):
                if until > now:
                    return until - now
                self._end(stranger)
        return None

    def _start(self, connection: socket.socket) -> bool:
        with self._lock:
            if len(self._strangers) >= MAX_STRANGERS:
                self._end(next(iter(self._strangers)))
            if len(self._open) >= MAX_CONNECTIONS and not self._end_one_idle():
                log.warning("%d connections are in use; one more is refused", len(self._open))
                return False
            self._open.add(connection)
            self._idle[connection] = None
            self._strangers[connection] = time.monotonic() + STRANGER_SECONDS
        try:
            threading.Thread(
                target=self._serve, args=(connection,), name="ticket", daemon=True
            ).start()
        except RuntimeError:  # no room for a thread
            log.exception("a connection is refused")
            self._ended(connection)
            return False
        return True

    def _end_one_idle(self) -> bool:
        """End the connection that has waited longest: what others keep for later, or strangers
        hold, is in nobody's way. False: all are in use. The lock is held."""
        longest = next(iter(self._idle), None)
        if longest is None:
            return False
        self._end(longest)
        return True

    def _end(self, connection: socket.socket) -> None:
        """The lock is held."""
        self._forget(connection)
        end(connection)

    def _forget(self, connection: socket.socket) -> None:
        self._open.discard(connection)
        self._idle.pop(connection, None)
        self._strangers.pop(connection, None)

    def _ended(self, connection: socket.socket) -> None:
        with self._lock:
            self._forget(connection)

    def know(self, connection: socket.socket) -> None:
        """A signed ticket came from there."""
        with self._lock:
            self._strangers.pop(connection, None)

    def is_taken_up(self, connection: socket.socket) -> bool:
        """From here on it is in use; False: it was ended before."""
        with self._lock:
            return self._idle.pop(connection, connection) is None

    def keep(self, connection: socket.socket) -> None:
        """Note that a connection is idle from here on."""
        with self._lock:
            if connection in self._open:
                self._idle[connection] = None

    def _serve(self, connection: socket.socket) -> None:
        try:
            with connection:
                prepare(connection)
                TicketConnection(connection, self._answer, self._threads, self, self._check).run()
        except ExecutorUnavailable as error:
            log.debug("a connection ended: %s", error)
        except (ClientDisconnected, OSError, InvariantViolated, Unauthenticated) as error:
            log.info("a connection is closed: %s", error)
        finally:
            self._ended(connection)

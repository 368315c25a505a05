"""Accepts the connections of all TCP protocols, and gives each active connection a thread.

That thread reads a statement, runs it and writes the result. A query never moves between threads.
The thread exits if no command arrives for `LINGER_SECONDS`. The listener then watches the
connection until the next command arrives.

The listener also takes over a connection that keeps repeating cached queries, and sends the stored
responses itself. This is faster than a thread per connection, because the threads would compete for
the GIL.
"""

from __future__ import annotations

import logging
import resource
import selectors
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import AccelError, ConfigError
from accel_dask.model.member import WireProtocol
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.tcp.connection_limiter import MAX_PENDING, ConnectionLimiter
from flightsql_gateway.protocols.tcp.link import Link, StoredResponses

log = logging.getLogger(__name__)

Steps = Generator[StoredResponses | None]
Conversation = Callable[[Link, ConnectionLimiter], Steps]
"""A generator function that serves one connection. It yields before it reads each command.

If the next command is likely to have a stored response, the generator yields a lookup function for
that response. The listener never cancels the generator. To end a connection, the listener makes the
connection's reads and writes fail.
"""

LINGER_SECONDS: Final = 2.0
_MAX_LINGERING: Final = 64
"""At most this many idle threads wait the full `LINGER_SECONDS` for their next command.

Additional idle threads exit sooner, because each thread uses memory.
"""
_CROWDED_LINGER_SECONDS: Final = 0.02
_SWEEP_SECONDS: Final = 1.0
_ACCEPT_RETRY_SECONDS: Final = 0.1
_KEEPALIVE_SECONDS: Final = 120


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A port to listen on, and the protocol to serve there."""

    scheme: str
    port: int
    converse: Conversation


class Listener:
    """Listens on all endpoints from construction until `shutdown`."""

    def __init__(self, parts: GatewayParts, endpoints: Mapping[WireProtocol, Endpoint]) -> None:
        """Bind every endpoint and start accepting connections.

        Raises:
            ConfigError: If a port cannot be bound. No port stays bound in that case.
        """
        settings = parts.settings
        self._certificate = parts.certificate
        self.urls: Final[dict[WireProtocol, str]] = {}
        self._listening: dict[socket.socket, tuple[WireProtocol, Conversation]] = {}
        with ExitStack() as sockets:
            for protocol, endpoint in endpoints.items():
                listening, self.urls[protocol] = bind(
                    settings.host,
                    endpoint.scheme,
                    endpoint.port,
                    is_shared=parts.siblings.share_ports,
                )
                self._listening[sockets.enter_context(listening)] = protocol, endpoint.converse
            self._sockets = sockets.pop_all()
        self._connections = ConnectionLimiter(settings, parts.authenticator, parts.logins)
        self._selector = selectors.DefaultSelector()
        self._wakeup, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        self._to_park: deque[tuple[Link, Steps, StoredResponses | None]] = deque()
        self._open: set[Link] = set()
        self._lingering: set[Link] = set()
        self._is_stopping = False
        self._thread = threading.Thread(target=self._run, name="listener", daemon=True)
        self._thread.start()

    def shutdown(self) -> None:
        """Stop accepting connections and commands, and wait for running commands to finish.

        There is no timeout.
        """
        self._is_stopping = True
        self._wake()
        self._thread.join()

    def _wake(self) -> None:
        with suppress(OSError):  # The listener has a wake-up pending, or has already exited.
            self._waker.send(b"\0")

    def _run(self) -> None:
        with self._selector, self._wakeup, self._waker:
            self._selector.register(self._wakeup, selectors.EVENT_READ)
            with self._sockets:
                for listening in self._listening:
                    self._selector.register(listening, selectors.EVENT_READ)
                self._dispatch_until(lambda: self._is_stopping)
                for listening in self._listening:
                    self._selector.unregister(listening)
            self._connections.drain()
            self._dispatch_until(lambda: not self._open)

    def _dispatch_until(self, is_done: Callable[[], bool]) -> None:
        sweep_at = time.monotonic() + _SWEEP_SECONDS
        while not is_done():
            for key, _ in self._selector.select(max(sweep_at - time.monotonic(), 0)):
                if key.fileobj is self._wakeup:
                    self._wakeup.recv(4096)
                elif isinstance(key.fileobj, socket.socket):
                    self._accept(key.fileobj)
                else:
                    self._resume(*key.data)
            while self._to_park:
                self._park(*self._to_park.popleft())
            if time.monotonic() >= sweep_at:
                try:
                    self._sweep()
                except Exception:  # All connections and both protocols depend on this thread.
                    log.exception("Failed to check for revoked and idle connections.")
                sweep_at = time.monotonic() + _SWEEP_SECONDS

    def _resume(self, link: Link, conversation: Steps, stored: StoredResponses | None) -> None:
        """Handle a command that has arrived on an idle connection.

        Send the stored response if there is one. Otherwise start a thread to run the command.
        """
        try:
            if stored is not None and link.respond_now(stored):
                return
        except AccelError:
            pass  # The connection's thread meets the same error, and reports it to the client.
        except Exception as error:  # All connections and both protocols depend on this thread.
            if not isinstance(error, OSError):
                log.exception("A connection failed unexpectedly.")
            link.hang_up()
        self._selector.unregister(link)
        self._start_thread(link, conversation)

    def _park(self, link: Link, conversation: Steps, stored: StoredResponses | None) -> None:
        """Watch an idle connection until its next command arrives."""
        try:
            self._selector.register(link, selectors.EVENT_READ, (link, conversation, stored))
        except OSError as error:  # The system is out of memory or epoll watches.
            log.warning("Closing an idle connection, because it cannot be watched: %s", error)
            link.hang_up()
            self._start_thread(link, conversation)

    def _sweep(self) -> None:
        """Close each connection that has a revoked token or has been idle for too long."""
        self._connections.close_revoked()
        now = time.monotonic()
        for key in self._selector.get_map().values():
            if isinstance(key.fileobj, Link) and key.fileobj.read_deadline <= now:
                key.fileobj.hang_up()

    def _accept(self, listening: socket.socket) -> None:
        try:
            connected, address = listening.accept()
        except BlockingIOError:
            return
        except OSError as error:
            log.warning("Cannot accept a connection: %s", error)
            time.sleep(_ACCEPT_RETRY_SECONDS)
            return
        with suppress(OSError):  # If the client has gone already, the first read reports it.
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_SECONDS)
        protocol, converse = self._listening[listening]
        link = Link(connected, self._certificate.context, protocol.value, address[0])
        self._open.add(link)
        self._connections.add(link)
        self._start_thread(link, converse(link, self._connections))

    def _start_thread(self, link: Link, conversation: Steps) -> None:
        thread = threading.Thread(
            target=self._serve, args=(link, conversation), name="connection", daemon=True
        )
        try:
            thread.start()
        except RuntimeError as error:
            log.warning("Closing a connection, because no thread can be started: %s", error)
            conversation.close()
            self._close(link)

    def _serve(self, link: Link, conversation: Steps) -> None:
        try:
            link.finish_backlog()  # The listener may have sent only a part of a stored response.
            for stored in conversation:
                if not (link.has_buffered_input if stored else self._linger(link)):
                    self._to_park.append((link, conversation, stored))
                    self._wake()
                    return
        except OSError as error:
            log.debug("A connection ended: %s", error)
            conversation.close()
        except Exception:
            log.exception("A connection failed unexpectedly.")
        self._close(link)

    def _linger(self, link: Link) -> bool:
        """Wait for the next command on this thread, and return whether it arrived."""
        self._lingering.add(link)
        try:
            is_crowded = len(self._lingering) > _MAX_LINGERING
            return link.wait_readable(_CROWDED_LINGER_SECONDS if is_crowded else LINGER_SECONDS)
        finally:
            self._lingering.discard(link)

    def _close(self, link: Link) -> None:
        self._connections.remove(link)
        link.close()
        self._open.discard(link)
        if self._is_stopping:
            self._wake()


def bind(host: str, scheme: str, port: int, *, is_shared: bool) -> tuple[socket.socket, str]:
    """Open a listening socket, and return the socket and its URL.

    Raises:
        ConfigError: If the port cannot be bound.
    """
    _raise_open_file_limit()
    is_v6 = ":" in host
    address = f"{scheme}://[{host}]" if is_v6 else f"{scheme}://{host}"
    family = socket.AF_INET6 if is_v6 else socket.AF_INET
    try:
        listening = socket.create_server(
            (host, port), family=family, backlog=MAX_PENDING, reuse_port=is_shared
        )
    except OSError as error:
        raise ConfigError(
            f"Cannot listen on {address}:{port}: {error}. Check that the host address "
            "is correct and that the port is free."
        ) from error
    listening.setblocking(False)
    return listening, f"{address}:{listening.getsockname()[1]}"


def _raise_open_file_limit() -> None:
    """Raise the process's soft limit on open files to the hard limit.

    The usual soft limit of 1,024 is too low for `max_connections` connections.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))

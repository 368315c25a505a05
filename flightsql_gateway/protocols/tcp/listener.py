"""Accepts the connections of all TCP protocols and serves them on one event loop."""

from __future__ import annotations

import asyncio
import logging
import resource
import socket
import ssl
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Final

from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError
from accel_dask.model.member import WireProtocol
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.tcp.connection_limiter import MAX_PENDING, ConnectionLimiter
from flightsql_gateway.protocols.tcp.link import Link

log = logging.getLogger(__name__)

Conversation = Callable[[Link, ConnectionLimiter], Awaitable[None]]
"""All that is said on one connection. It is never cancelled: its reads and writes fail instead."""

_REVOKE_SECONDS: Final = 1.0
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
        """Bind every endpoint and start the event loop.

        Raises:
            ConfigError: If a port cannot be bound or the certificate cannot be loaded. No port
                stays bound in that case.
        """
        settings = parts.settings
        self._tls = _tls_context(settings)
        self.urls: Final[dict[WireProtocol, str]] = {}
        self._listening: dict[socket.socket, Conversation] = {}
        with ExitStack() as sockets:
            for protocol, endpoint in endpoints.items():
                listening, self.urls[protocol] = _bind(settings.host, endpoint)
                self._listening[sockets.enter_context(listening)] = endpoint.converse
            self._sockets = sockets.pop_all()
        _allow_all_files()
        self._connections = ConnectionLimiter(settings, parts.authenticator)
        # Made when needed. With fewer, one tenant's waiting queries could take them all.
        self._threads = ThreadPoolExecutor(settings.max_connections + MAX_PENDING, "connection")
        self._conversations: set[asyncio.Task[None]] = set()
        self._stop = asyncio.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="listener", daemon=True)
        self._thread.start()

    def shutdown(self) -> None:
        """Take no more commands, and wait without a limit for those under way."""
        with suppress(RuntimeError):  # shut down before
            self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    def _run(self) -> None:
        with self._threads, asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        with self._sockets:
            accepting = [asyncio.create_task(self._accept(each)) for each in self._listening]
            while not self._stop.is_set():
                self._connections.close_revoked()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_REVOKE_SECONDS):
                        await self._stop.wait()
            for task in accepting:
                task.cancel()
            await asyncio.wait(accepting)
        self._connections.drain()
        await asyncio.gather(*self._conversations)

    async def _accept(self, listening: socket.socket) -> None:
        while True:
            try:
                connected, _ = await self._loop.sock_accept(listening)
            except OSError as error:
                log.warning("cannot accept a connection: %s", error)
                await asyncio.sleep(_ACCEPT_RETRY_SECONDS)
                continue
            task = asyncio.create_task(self._attend(connected, self._listening[listening]))
            self._conversations.add(task)
            task.add_done_callback(self._conversations.discard)
            await asyncio.sleep(0)  # those who are here go on, however many arrive

    async def _attend(self, connected: socket.socket, converse: Conversation) -> None:
        link = Link(connected, self._tls, self._threads)
        self._connections.add(link)
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_SECONDS)
            await converse(link, self._connections)
        except OSError as error:
            log.debug("a connection ended: %s", error)
        except Exception:  # the others go on
            log.exception("a connection failed unexpectedly")
        finally:
            self._connections.remove(link)
            connected.close()


def _bind(host: str, endpoint: Endpoint) -> tuple[socket.socket, str]:
    """Return a listening socket for `endpoint` and its URL."""
    is_v6 = ":" in host
    address = f"{endpoint.scheme}://[{host}]" if is_v6 else f"{endpoint.scheme}://{host}"
    family = socket.AF_INET6 if is_v6 else socket.AF_INET
    try:
        listening = socket.create_server((host, endpoint.port), family=family, backlog=MAX_PENDING)
    except OSError as error:
        raise ConfigError(f"Cannot listen on {address}:{endpoint.port}: {error}") from error
    listening.setblocking(False)
    return listening, f"{address}:{listening.getsockname()[1]}"


def _tls_context(settings: GatewaySettings) -> ssl.SSLContext | None:
    if not settings.tls_cert_file:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    try:
        context.load_cert_chain(settings.tls_cert_file, settings.tls_key_file)
    except OSError as error:
        raise ConfigError(
            f"cannot use tls_cert_file {settings.tls_cert_file} with tls_key_file "
            f"{settings.tls_key_file}: {error}"
        ) from error
    return context


def _allow_all_files() -> None:
    """The usual soft limit of 1,024 open files is less than `max_connections`."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))

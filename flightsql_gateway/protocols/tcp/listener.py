"""Accepts connections and runs a protocol's conversation with each, on one event loop."""

from __future__ import annotations

import asyncio
import logging
import resource
import socket
import ssl
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final

from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError
from accel_dask.model.ids import TenantId
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.tcp.connection_limiter import MAX_STRANGERS, Doorkeeper
from flightsql_gateway.protocols.tcp.link import Link

log = logging.getLogger(__name__)

Conversation = Callable[[Link, Doorkeeper], Awaitable[None]]
"""All that is said on one connection. It is never cancelled: its reads and writes fail instead."""

_REVOKE_SECONDS: Final = 1.0
_ACCEPT_RETRY_SECONDS: Final = 0.1
_KEEPALIVE_SECONDS: Final = 120


class Listener:
    """A `FrontEnd` that listens from its construction on."""

    def __init__(self, parts: GatewayParts, scheme: str, port: int, converse: Conversation) -> None:
        """
        Raises:
            ConfigError: the address cannot be listened on, or the certificate not be used.
        """
        settings = parts.settings
        self._converse = converse
        self._tls = _tls_context(settings)
        is_v6 = ":" in settings.host
        address = f"{scheme}://[{settings.host}]" if is_v6 else f"{scheme}://{settings.host}"
        try:
            self._socket = socket.create_server(
                (settings.host, port),
                family=socket.AF_INET6 if is_v6 else socket.AF_INET,
                backlog=MAX_STRANGERS,
            )
        except OSError as error:
            raise ConfigError(f"cannot listen on {address}:{port}: {error}") from error
        self._socket.setblocking(False)
        self.url: Final = f"{address}:{self._socket.getsockname()[1]}"
        _allow_all_files()
        self._doorkeeper = Doorkeeper(settings, parts.routing)
        # Made when needed. With fewer, one tenant's waiting queries could take them all.
        self._threads = ThreadPoolExecutor(settings.max_connections + MAX_STRANGERS, scheme)
        self._conversations: set[asyncio.Task[None]] = set()
        self._stop = asyncio.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name=f"{scheme}-listener", daemon=True)
        self._thread.start()

    def forget(self, tenant: TenantId) -> None:
        self._doorkeeper.forget(tenant)

    def shutdown(self) -> None:
        """Take no more commands, and wait without a limit for those under way."""
        with suppress(RuntimeError):  # shut down before
            self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    def _run(self) -> None:
        with self._threads, asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        with self._socket:
            accepting = asyncio.create_task(self._accept())
            while not self._stop.is_set():
                self._doorkeeper.end_revoked()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_REVOKE_SECONDS):
                        await self._stop.wait()
            accepting.cancel()
            await asyncio.wait([accepting])
        self._doorkeeper.drain()
        await asyncio.gather(*self._conversations)

    async def _accept(self) -> None:
        while True:
            try:
                connected, _ = await self._loop.sock_accept(self._socket)
            except OSError as error:
                log.warning("cannot accept a connection: %s", error)
                await asyncio.sleep(_ACCEPT_RETRY_SECONDS)
                continue
            task = asyncio.create_task(self._attend(connected))
            self._conversations.add(task)
            task.add_done_callback(self._conversations.discard)
            await asyncio.sleep(0)  # those who are here go on, however many arrive

    async def _attend(self, connected: socket.socket) -> None:
        link = Link(connected, self._tls, self._threads)
        self._doorkeeper.arrive(link)
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_SECONDS)
            await self._converse(link, self._doorkeeper)
        except OSError as error:
            log.debug("a connection ended: %s", error)
        except Exception:  # the others go on
            log.exception("a connection failed unexpectedly")
        finally:
            self._doorkeeper.leave(link)
            connected.close()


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

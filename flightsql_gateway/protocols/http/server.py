"""Serves the HTTP application on a thread that has its own event loop."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import threading
from concurrent.futures import Future
from email.utils import formatdate
from functools import partial
from typing import Final

from uvicorn import Config

from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.certificate import GatewayCertificate
from flightsql_gateway.protocols.http.application import Application
from flightsql_gateway.protocols.http.connection import KEEP_ALIVE_SECONDS, Connection, Connections
from flightsql_gateway.protocols.tcp.connection_limiter import MAX_PENDING
from flightsql_gateway.protocols.tcp.listener import bind

log = logging.getLogger(__name__)

_SWEEP_SECONDS: Final = 1.0
_DRAIN_POLL_SECONDS: Final = 0.02
_SECURITY_HEADERS: Final = [(b"x-content-type-options", b"nosniff")]


class HttpServer:
    """Listens on `gateway.http_port` from construction until `shutdown`."""

    def __init__(self, parts: GatewayParts) -> None:
        """Bind the port and start accepting connections.

        Raises:
            ConfigError: If the port cannot be bound.
        """
        settings = self._settings = parts.settings
        self._tls = _tls_context(parts.certificate)
        self.application: Final = Application(parts)
        config = Config(
            self.application.asgi,
            interface="asgi3",
            lifespan="off",
            ws="none",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            timeout_keep_alive=KEEP_ALIVE_SECONDS,
        )
        self._connections = Connections(config, settings)
        self._socket, url = bind(
            settings.host,
            "https" if self._tls else "http",
            settings.http_port,
            is_shared=parts.siblings.share_ports,
        )
        # Connections inherit this option. Without it, each body waits 40 ms behind its headers.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.url: Final = url
        self._stop: Final = Future[None]()
        self._thread = threading.Thread(target=self._run, name="http", daemon=True)
        self._thread.start()

    def shutdown(self) -> None:
        """Stop accepting requests, end all subscriptions, and wait for the running requests.

        There is no timeout.
        """
        if not self._stop.done():
            self._stop.set_result(None)
        self._thread.join()

    def _run(self) -> None:
        try:
            asyncio.run(self._serve())
        except Exception:
            log.exception("The HTTP server failed unexpectedly.")

    def is_alive(self) -> bool:
        """Return False if the server has stopped unexpectedly, without a call of `shutdown`."""
        return self._thread.is_alive() or self._stop.done()

    async def _serve(self) -> None:
        state, stopped = self._connections.state, asyncio.wrap_future(self._stop)
        async with self.application.running():
            server = await asyncio.get_running_loop().create_server(
                partial(Connection, self._connections),
                sock=self._socket,
                backlog=MAX_PENDING,
                ssl=self._tls,
                ssl_handshake_timeout=self._settings.login_seconds if self._tls else None,
            )
            while not stopped.done():
                date = (b"date", formatdate(usegmt=True).encode())
                state.default_headers = [date, *_SECURITY_HEADERS]
                self._connections.close_overdue()
                await asyncio.wait([stopped], timeout=_SWEEP_SECONDS)
            server.close()
            self.application.stop()
            while state.tasks:
                for connection in list(state.connections):
                    connection.shutdown()
                self._connections.close_overdue()
                await asyncio.sleep(_DRAIN_POLL_SECONDS)
            for connection in list(state.connections):
                connection.transport.close()
            await asyncio.sleep(_DRAIN_POLL_SECONDS if state.connections else 0)


def _tls_context(certificate: GatewayCertificate) -> ssl.SSLContext | None:
    """Return a TLS context that always presents the current certificate, or None without TLS."""
    if certificate.context is None:
        return None

    def use_current(connection: ssl.SSLObject, _name: str | None, _context: object) -> None:
        assert certificate.context is not None
        connection.context = certificate.context

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.options, context.num_tickets = certificate.context.options, 0
    context.sni_callback = use_current  # OpenSSL calls this even if the client sends no name.
    return context

"""One HTTP connection: uvicorn's protocol, with limits on what a client can make it buffer.

uvicorn expects a reverse proxy to protect it. It has no timeout for a client that sends no request
or reads no response, and no limit on pipelined requests. A gateway can be exposed directly, so this
module adds those limits. It feeds the parser itself, so it also limits the size of the headers.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any, Final

import httptools
from uvicorn import Config
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol, RequestResponseCycle
from uvicorn.server import ServerState

from accel_dask.config import GatewaySettings

KEEP_ALIVE_SECONDS: Final = 75
"""How long an idle connection stays open. Most load balancers close theirs after 60 seconds."""
MAX_HEADER_BYTES: Final = 64 * 1024
_MAX_PIPELINED: Final = 16
_FEED_BYTES: Final = 16 * 1024
"""The limits are checked each time this many bytes have been parsed."""


class Connections:
    """The connections of one server. Use this class only on the event loop."""

    def __init__(self, config: Config, settings: GatewaySettings) -> None:
        self.config: Final = config
        self.settings: Final = settings
        self.state: Final = ServerState()
        self.waiting: Final[dict[Connection, float]] = {}
        """The connections that are waiting for a request, with their monotonic deadlines."""

    def make_room(self) -> None:
        """At the limit of connections, close the one that has waited longest for a request.

        Clients that never send a request therefore cannot lock out other clients.
        """
        if len(self.waiting) >= self.settings.max_connections:
            next(iter(self.waiting)).abort()

    def close_overdue(self) -> None:
        """Close the connections that have not sent a complete request in time."""
        now = time.monotonic()
        for connection in [one for one, deadline in self.waiting.items() if deadline <= now]:
            connection.abort()


class Connection(HttpToolsProtocol):
    """A client's connection. Handlers find it with `connection_of`."""

    def __init__(self, connections: Connections) -> None:
        super().__init__(connections.config, connections.state, {"connection": self})
        self._waiting, self._make_room = connections.waiting, connections.make_room
        self._request_seconds = connections.settings.login_seconds
        self.write_seconds = self._request_seconds
        """How long the client may leave the response unread."""
        self._write_timer: asyncio.TimerHandle | None = None
        self._header_bytes = 0
        self._has_request = False
        self._answered: RequestResponseCycle
        """The request whose handler runs. With pipelining, `cycle` is a later request."""

    def is_closed(self) -> bool:
        """Return whether the client has disconnected. Any thread may call this method."""
        try:
            return self.transport.is_closing()
        except AttributeError:  # A TLS transport drops its protocol when it is closed.
            return True

    @property
    def is_responding(self) -> bool:
        """Whether a response has begun and has not been completed."""
        return self._answered.response_started and not self._answered.response_complete

    def abort(self) -> None:
        """Close the connection, and discard the data that has not been sent."""
        self._waiting.pop(self, None)
        self.transport.abort()

    def break_off(self) -> None:
        """Close the connection without ending the response, so that the client sees a failure."""
        self._answered.disconnected = True
        if self in self.connections:  # Otherwise the client has already gone.
            self._wait_for_request(self.write_seconds)
        if not self.is_closed():
            self.transport.close()

    def shutdown(self) -> None:
        """Close the connection after the current response. This method is idempotent."""
        if not self.is_closed():  # A TLS transport ignores `abort` after a second `close`.
            super().shutdown()

    async def drained(self) -> None:
        """Wait until the client has read most of the response, or has disconnected."""
        if self.flow.write_paused:
            await self.flow.drain()

    def _wait_for_request(self, seconds: float) -> None:
        self._waiting.pop(self, None)
        self._waiting[self] = time.monotonic() + seconds

    # The callbacks of asyncio, httptools and uvicorn

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._make_room()
        self._wait_for_request(self._request_seconds)

    def connection_lost(self, exc: Exception | None) -> None:
        self._waiting.pop(self, None)
        self._stop_write_timer()
        super().connection_lost(exc)
        self._unset_keepalive_if_required()
        if self._has_request and not self._answered.response_complete:
            self._answered.disconnected = True
            self._answered.message_event.set()

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: Any) -> None:
        self._answered, self._has_request = cycle, True
        super()._start_asgi_task(cycle, app)

    def data_received(self, data: bytes | memoryview) -> None:
        self._unset_keepalive_if_required()
        for start in range(0, len(data), _FEED_BYTES):
            if self.is_closed():
                return
            self._parse(bytes(data[start : start + _FEED_BYTES]))
            if self._header_bytes > MAX_HEADER_BYTES:
                self.send_400_response(f"The headers exceed the limit of {MAX_HEADER_BYTES} bytes.")
            elif len(self.pipeline) > _MAX_PIPELINED:
                self.abort()

    def _parse(self, data: bytes) -> None:
        while data:
            self._header_bytes += len(data)
            try:
                self.parser.feed_data(data)
            except httptools.HttpParserUpgrade as upgrade:
                if self.parser.get_method() != b"CONNECT":
                    data = self._head_without_upgrade() + data[upgrade.args[0] :]
                    self.parser = httptools.HttpRequestParser(self)
                    continue
                self.send_400_response("The method CONNECT is not supported.")
            except httptools.HttpParserError:
                self.send_400_response("The request is not valid HTTP/1.1.")
            return

    def _should_upgrade(self) -> bool:
        """Make uvicorn ignore an upgrade request. The request is parsed again without `Upgrade`."""
        return True

    def _head_without_upgrade(self) -> bytes:
        """Return the request line and the headers of the current request, without `Upgrade`.

        Java's client and `curl --http2` offer HTTP/2 in that header. The parser then skips the
        request's body, even though the offer is declined.
        """
        version = self.parser.get_http_version().encode()
        lines = [b"%s %s HTTP/%s" % (self.parser.get_method(), self.url, version)]
        lines += [b"%s: %s" % header for header in self.headers if header[0] != b"upgrade"]
        return b"\r\n".join([*lines, b"", b""])

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self._wait_for_request(self._request_seconds)

    def on_body(self, body: bytes) -> None:
        self._header_bytes -= len(body)
        super().on_body(body)

    def on_message_complete(self) -> None:
        self._header_bytes = 0
        super().on_message_complete()
        if self._has_request and not self.cycle.response_complete:
            self._waiting.pop(self, None)

    def on_response_complete(self) -> None:
        if not self.pipeline:
            self._wait_for_request(KEEP_ALIVE_SECONDS + self.write_seconds)
        super().on_response_complete()

    def pause_writing(self) -> None:
        super().pause_writing()
        self._stop_write_timer()
        self._write_timer = self.loop.call_later(self.write_seconds, self.abort)

    def resume_writing(self) -> None:
        self._stop_write_timer()
        super().resume_writing()

    def _stop_write_timer(self) -> None:
        if self._write_timer is not None:
            self._write_timer.cancel()
            self._write_timer = None


def connection_of(scope: Any) -> Connection:
    """Return the connection of the request with the ASGI `scope`."""
    connection: Connection = scope["state"]["connection"]
    return connection

"""The HTTP server that reports a host's or gateway's health and metrics.

A master serves the same paths on the port of the Dask dashboard.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from socketserver import TCPServer, ThreadingMixIn
from typing import Any, Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer

from prometheus_client import CollectorRegistry, make_wsgi_app

from accel_dask.errors import ConfigError
from accel_dask.system.access import WebRequest, has_valid_token, why_not_read
from accel_dask.system.health import ProcessHealth

_IDLE_SECONDS: Final = 10.0
"""The time after which an idle connection is closed."""
_TEXT: Final = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class Document:
    """A JSON document that the server returns only to clients that present `token`.

    This token is separate from the web token, which protects `/metrics`.
    """

    token: str
    render: Callable[[], bytes]


class HealthServer:
    """Serves `/healthz` and `/readyz` to any client, and `/metrics` to authorized clients."""

    def __init__(
        self,
        health: ProcessHealth,
        registry: CollectorRegistry,
        token: Callable[[], str],
        documents: Mapping[str, Document] | None = None,
    ) -> None:
        """Create the server without opening its port.

        Args:
            token: Returns the current web token. It is called for each request.
            documents: Additional documents to serve, keyed by URL path.
        """
        self._checks = {"/healthz": health.liveness, "/readyz": health.readiness}
        self._metrics: Callable[..., Iterable[bytes]] = make_wsgi_app(registry)
        self._token = token
        self._documents = documents or {}
        self._server: WSGIServer | None = None
        self.find_elsewhere: Callable[[str, str], bytes | None] = lambda _path, _authorization: None
        """A function that looks for a document in the other processes that share this port.

        It raises TimeoutError if the document is not found and a process does not respond.
        """

    def start(self, host: str, port: int, setting: str, *, reuse_port: bool = False) -> None:
        """Serve requests on background threads. `setting` names the port in error messages.

        With `reuse_port`, other processes of the same user can listen on the same port.

        Raises:
            ConfigError: If the address cannot be bound.
        """
        server_class = _ServerV6 if ":" in host else _Server
        server = server_class((host, port), _Handler, bind_and_activate=False)
        server.allow_reuse_port = reuse_port
        server.set_app(self._respond)
        try:
            server.server_bind()
            server.server_activate()
        except OSError as error:
            server.server_close()
            raise ConfigError(
                f"Cannot serve health checks and metrics on {host}:{port}: {error}. Choose another "
                f"port with the setting {setting}."
            ) from error
        self._server = server
        threading.Thread(target=server.serve_forever, name="health", daemon=True).start()

    def close(self) -> None:
        """Close the port, if it is open."""
        server, self._server = self._server, None
        if server is not None:
            server.shutdown()
            server.server_close()

    def find_document(self, path: str, authorization: str) -> bytes | None:
        """Return the document at `path` if the `authorization` header has the document's token.

        Return None if the token is wrong or there is no such document.
        """
        document, sender = (
            self._documents.get(path),
            WebRequest(peer="", authorization=authorization),
        )
        return document.render() if document and has_valid_token(sender, document.token) else None

    def _respond(self, environ: dict[str, Any], start: Callable[..., Any]) -> Iterable[bytes]:
        def reply(status: HTTPStatus, body: bytes, content_type: str = _TEXT) -> list[bytes]:
            start(f"{status.value} {status.phrase}", [("Content-Type", content_type)])
            return [b"" if environ["REQUEST_METHOD"] == "HEAD" else body]

        path = environ.get("PATH_INFO", "")
        if check := self._checks.get(path):
            status, reason = check()
            return reply(status, reason.encode())
        document = self._documents.get(path)
        if path != "/metrics" and document is None:
            # A load balancer that checks a misspelled path must not conclude that all is well.
            return reply(HTTPStatus.NOT_FOUND, b"Use /healthz, /readyz or /metrics.\n")
        if reason := why_not_read(_sender(environ), document.token if document else self._token()):
            authorization = _sender(environ).authorization
            try:
                if document and (found := self.find_elsewhere(path, authorization)):
                    return reply(HTTPStatus.OK, found, "application/json")
            except TimeoutError:
                return reply(HTTPStatus.GATEWAY_TIMEOUT, b"Another process does not respond.\n")
            return reply(HTTPStatus.FORBIDDEN, f"{reason}\n".encode())
        if document is not None:
            return reply(HTTPStatus.OK, document.render(), "application/json")
        return self._metrics(environ, start)


def _sender(environ: Mapping[str, Any]) -> WebRequest:
    return WebRequest(
        peer=environ.get("REMOTE_ADDR", ""),
        host=environ.get("HTTP_HOST", ""),
        origin=environ.get("HTTP_ORIGIN", ""),
        authorization=environ.get("HTTP_AUTHORIZATION", ""),
    )


class _Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True
    request_queue_size = 64

    def server_bind(self) -> None:
        """Bind the socket. Skip the reverse DNS lookup, which would block if DNS is unreachable."""
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def handle_error(self, *_: object) -> None:
        """Ignore broken connections. Load balancers reset their connections after each check."""


class _ServerV6(_Server):
    address_family = socket.AF_INET6


class _Handler(WSGIRequestHandler):
    timeout = _IDLE_SECONDS

    def log_message(self, *_: object) -> None:
        """Suppress the access log."""

"""Serves Prometheus metrics over HTTP to authorized clients."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterable
from socketserver import ThreadingMixIn
from typing import Any, Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

from prometheus_client import CollectorRegistry, make_wsgi_app

from accel_dask.system.access import WebRequest, why_not_read

_IDLE_SECONDS: Final = 10.0
"""The time after which an idle connection is closed."""


def serve_metrics(registry: CollectorRegistry, host: str, port: int, token: str) -> None:
    """Serve the metrics on background threads until the process exits.

    Raises:
        OSError: If the address cannot be bound.
    """
    metrics: Callable[..., Iterable[bytes]] = make_wsgi_app(registry)

    def respond(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        reason = why_not_read(
            WebRequest(
                peer=environ.get("REMOTE_ADDR", ""),
                host=environ.get("HTTP_HOST", ""),
                origin=environ.get("HTTP_ORIGIN", ""),
                authorization=environ.get("HTTP_AUTHORIZATION", ""),
            ),
            token,
        )
        if reason:
            start_response("403 Forbidden", [("Content-Type", "text/plain; charset=utf-8")])
            return [f"{reason}\n".encode()]
        return metrics(environ, start_response)

    server_class = _ServerV6 if ":" in host else _Server
    server = make_server(host, port, respond, server_class, _Handler)
    threading.Thread(target=server.serve_forever, name="metrics", daemon=True).start()


class _Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True


class _ServerV6(_Server):
    address_family = socket.AF_INET6


class _Handler(WSGIRequestHandler):
    timeout = _IDLE_SECONDS

    def log_message(self, *_: object) -> None:
        """Suppress the access log."""

"""An HTTP proxy for an object store or a catalog that injects faults into responses."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

Spoil = Callable[[int, Any, bytes, Mapping[str, str]], bool]
"""A fault that takes the request number, the handler and the real response's body and headers.

It returns True if it has sent its own response.
"""


class FaultyStore:
    """A proxy in which `spoil` can replace the response of the object store or catalog."""

    def __init__(self, upstream: str) -> None:
        outer = self
        self.requests = 0
        self.spoil: Spoil = lambda *_: False

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                outer.requests += 1
                # Forward the client's Host header, because the signature covers it.
                request = Request(f"{upstream}{self.path}", headers=dict(self.headers))
                request.method = self.command
                try:
                    response = urlopen(request, timeout=30)
                except HTTPError as error:
                    response = error
                body, headers = response.read(), dict(response.headers)
                if outer.spoil(outer.requests, self, body, headers):
                    return
                self.send_response(response.status)
                for name, value in headers.items():
                    if name.lower() not in {"transfer-encoding", "connection", "date", "server"}:
                        self.send_header(name, value)
                if "Content-Length" not in headers:
                    self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                if self.command == "GET":
                    self.wfile.write(body)

            do_HEAD = do_GET  # noqa: N815 - the server looks for this name

            def log_message(self, *_: Any) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.endpoint = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()


def slow_down(number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
    if number % 3:
        return False
    request.send_response(503, "Slow Down")
    request.send_header("Content-Length", "0")
    request.end_headers()
    return True


def cut_off(number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
    if number % 3 or len(body) < 10_000:
        return False
    request.send_response(206)
    for name in ("Etag", "Content-Range", "Last-Modified"):  # Go's capitalization
        request.send_header(name, headers[name])
    request.send_header("Content-Length", str(len(body)))
    request.end_headers()
    request.wfile.write(body[: len(body) // 2])
    request.close_connection = True
    return True


def send_less(number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
    """Send half of the requested range as if it were complete."""
    request.send_response(206)
    for name in ("Etag", "Content-Range", "Last-Modified"):
        request.send_header(name, headers[name])
    request.send_header("Content-Length", str(len(body) // 2))
    request.end_headers()
    request.wfile.write(body[: len(body) // 2])
    return True


def refusing(code: str, status: int) -> Spoil:
    """Return a fault that responds to every request with an S3 error."""

    def refuse(number: int, request: Any, body: bytes, headers: Mapping[str, str]) -> bool:
        text = f"<Error><Code>{code}</Code><Message>no</Message></Error>".encode()
        request.send_response(status)
        request.send_header("Content-Length", str(len(text)))
        request.end_headers()
        request.wfile.write(text)
        return True

    return refuse

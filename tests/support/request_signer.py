"""A test double for catalogs that sign S3 requests remotely. Its signatures are real."""

from __future__ import annotations

import hashlib
import hmac
import json
import threading
from collections.abc import Callable
from datetime import UTC, datetime
from functools import reduce
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlsplit

_UNSIGNED = "UNSIGNED-PAYLOAD"


class RequestSigner:
    """A server that implements Iceberg's remote signing API."""

    def __init__(self, access_key: str, secret_key: str) -> None:
        outer = self
        self.knows: Callable[[str | None], bool] = lambda _: True
        """A function that returns whether an Authorization header is accepted."""
        self.secret_key = secret_key
        self.signed: list[str] = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                is_known = outer.knows(self.headers["Authorization"])
                response: dict[str, Any] = {
                    "error": {"message": "the token has expired", "code": 401}
                }
                if is_known:
                    outer.signed.append(order["uri"])
                    response = {
                        "uri": order["uri"],
                        "headers": _signature(order, access_key, outer.secret_key)
                        | {"Cache-Control": ["private"]},
                    }
                self.send_response(200 if is_known else 401)
                self.end_headers()
                self.wfile.write(json.dumps(response).encode())

            def log_message(self, *_: Any) -> None:
                """Suppress the request log."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.uri = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


def _signature(order: dict[str, Any], access_key: str, secret_key: str) -> dict[str, list[str]]:
    """Return the AWS Signature Version 4 headers that cover all headers of `order`."""
    url, now = urlsplit(order["uri"]), datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
    added = {"x-amz-content-sha256": _UNSIGNED, "x-amz-date": now}
    headers = {name.lower(): ",".join(values) for name, values in order["headers"].items()}
    headers |= added | {"host": url.netloc}
    added["Authorization"] = authorization(
        order["method"], order["uri"], headers, (order["region"], "s3"), access_key, secret_key
    )
    return {name: [value] for name, value in added.items()}


def authorization(
    method: str,
    uri: str,
    headers: dict[str, str],
    region_and_service: tuple[str, str],
    access_key: str,
    secret_key: str,
) -> str:
    """Return the Authorization header for a request. Names in `headers` must be lowercase."""
    url, now = urlsplit(uri), headers["x-amz-date"]
    names = ";".join(sorted(headers))
    lines = "".join(f"{name}:{headers[name]}\n" for name in sorted(headers))
    request = "\n".join(
        [method, url.path, url.query, lines, names, headers["x-amz-content-sha256"]]
    )
    scope = [now[:8], *region_and_service, "aws4_request"]
    digest = hashlib.sha256(request.encode()).hexdigest()
    text = "\n".join(["AWS4-HMAC-SHA256", now, "/".join(scope), digest])
    signature = reduce(_keyed, [*scope, text], f"AWS4{secret_key}".encode()).hex()
    login = f"Credential={access_key}/{'/'.join(scope)}, SignedHeaders={names}"
    return f"AWS4-HMAC-SHA256 {login}, Signature={signature}"


def _keyed(key: bytes, text: str) -> bytes:
    return hmac.digest(key, text.encode(), "sha256")

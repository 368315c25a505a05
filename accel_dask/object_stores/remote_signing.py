"""Iceberg's remote signing, in which the catalog signs each S3 request.

`SignedStore` can be used in place of an obstore store, and raises the same errors. It supports only
range reads.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from obstore.exceptions import GenericError, PreconditionError
from requests import RequestException, Response, Session
from requests.adapters import HTTPAdapter
from urllib3 import Retry

from accel_dask.errors import AccessRefused
from accel_dask.object_stores.options import Connection, Signer

_TIMEOUTS: Final = (3.0, 60.0)
"""The connect and read timeouts, in seconds."""
_CONNECTIONS: Final = 16
_SIGNED_SECONDS: Final = 30.0
"""How long a signature is reused. Iceberg's own clients use the same value."""
_MESSAGE: Final = re.compile(r'"message"\s*:\s*"([^"]*)')


@dataclass(frozen=True, slots=True)
class _RangeResponse:
    content: bytes
    meta: Mapping[str, Any]

    def bytes(self) -> bytes:
        return self.content


class SignedStore:
    """A thread-safe client for one S3 bucket. An Iceberg catalog signs each request."""

    def __init__(
        self,
        root: str,
        settings: Connection,
        signer: Signer,
        renew: Callable[[], Connection] | None,
    ) -> None:
        """Create a client. `renew` is called to get new settings when the catalog login expires."""
        self._root = root
        self._region = settings.config.get("region") or "us-east-1"
        server = settings.config.get("endpoint") or f"https://s3.{self._region}.amazonaws.com"
        self._url = f"{server}/{root.partition('://')[2]}"
        self._signer = signer
        self._renew = renew
        self._signed: dict[str, tuple[float, str, Mapping[str, str]]] = {}
        retries = Retry(
            5,
            redirect=0,
            backoff_factor=0.1,
            status_forcelist=(429, 500, 502, 503, 504),
            allowed_methods=None,
            raise_on_status=False,
        )
        self._session = Session()
        self._session.auth = lambda request: request  # stops ~/.netrc from replacing the signature
        for scheme in ("http://", "https://"):
            self._session.mount(scheme, HTTPAdapter(pool_maxsize=_CONNECTIONS, max_retries=retries))

    def get(self, key: str, *, options: Mapping[str, Any]) -> _RangeResponse:
        """Read a byte range of an object, with the same interface as obstore's `get`.

        `options` contains `range` and optionally `if_match`.
        """
        url = f"{self._url}/{quote(key)}"
        start, end = options["range"]
        signed_url, signed = self._sign(url)
        # These headers are not signed, so that one signature works for all ranges.
        headers = {"Range": f"bytes={start}-{end - 1}", "Accept-Encoding": "identity"}
        if "if_match" in options:
            headers["If-Match"] = options["if_match"]
        response = self._send("GET", signed_url, headers={**signed, **headers})
        if not response.ok:
            kind = {404: FileNotFoundError, 412: PreconditionError}.get(
                response.status_code, GenericError
            )
            raise kind(f"GET {url} - {_describe(response)}")
        size = response.headers.get("Content-Range", "").rpartition("/")[2] or len(response.content)
        return _RangeResponse(
            response.content, {"size": int(size), "e_tag": response.headers.get("ETag")}
        )

    def _sign(self, url: str) -> tuple[str, Mapping[str, str]]:
        """Return the signed URL and headers for a GET request to `url`."""
        until, signed_url, headers = self._signed.get(url, (0.0, "", {}))
        if time.monotonic() < until:
            return signed_url, headers
        request: dict[str, Any] = {
            "method": "GET",
            "region": self._region,
            "uri": url,
            "headers": {},
        }
        response = self._send("POST", self._signer.url, headers=self._signer.headers, json=request)
        if 400 <= response.status_code < 500 and self._renew is not None:
            self._signer = self._renew().signer or self._signer
            response = self._send(
                "POST", self._signer.url, headers=self._signer.headers, json=request
            )
        if 400 <= response.status_code < 500:
            message = _MESSAGE.search(response.text)
            raise AccessRefused(
                f"{self._root}: The table's catalog refused to sign the request: "
                f"{response.status_code} {message[1] if message else response.reason}"
            )
        if not response.ok:
            raise GenericError(f"POST {self._signer.url} - {_describe(response)}")
        signed = response.json()
        headers = {name.lower(): ", ".join(values) for name, values in signed["headers"].items()}
        cache_control = headers.pop("cache-control", None) or response.headers.get("Cache-Control")
        if cache_control == "private":
            if len(self._signed) > 1000:
                self._signed.clear()
            self._signed[url] = time.monotonic() + _SIGNED_SECONDS, signed["uri"], headers
        return signed["uri"], headers

    def _send(self, method: str, url: str, **more: Any) -> Response:
        try:
            return self._session.request(
                method, url, timeout=_TIMEOUTS, allow_redirects=False, **more
            )
        except RequestException as error:
            # The original message may contain a signature.
            raise GenericError(
                f"{method} {url.partition('?')[0]} - error sending request: {type(error).__name__}"
            ) from None


def _describe(response: Response) -> str:
    return f"status code: {response.status_code} {response.reason}: {response.text}"

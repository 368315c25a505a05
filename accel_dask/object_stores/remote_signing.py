"""Objects of S3, read by requests that a catalog signs one by one: Iceberg's remote signing.

It stands in for a store of the client library, fails with its errors, and gives ranges alone.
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

_TIMES: Final = (3.0, 60.0)
"""Seconds to connect and to wait for an answer."""
_CONNECTIONS: Final = 16
_SIGNED_SECONDS: Final = 30.0
"""For so long one signature is used, as Iceberg's own clients do."""
_MESSAGE: Final = re.compile(r'"message"\s*:\s*"([^"]*)')


@dataclass(frozen=True, slots=True)
class _Answer:
    content: bytes
    meta: Mapping[str, Any]

    def bytes(self) -> bytes:
        return self.content


class SignedStore:
    """One bucket. Safe to use from several threads."""

    def __init__(
        self, root: str, reached: Connection, signer: Signer, renew: Callable[[], Connection] | None
    ) -> None:
        """`renew`: gives another signer, when the first one's login is over."""
        self._root = root
        self._region = reached.config.get("region") or "us-east-1"
        server = reached.config.get("endpoint") or f"https://s3.{self._region}.amazonaws.com"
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
        self._session.auth = lambda request: request  # else ~/.netrc's takes the signature's place
        for scheme in ("http://", "https://"):
            self._session.mount(scheme, HTTPAdapter(pool_maxsize=_CONNECTIONS, max_retries=retries))

    def get(self, key: str, *, options: Mapping[str, Any]) -> _Answer:
        """As the client library's stores do it; `options`: `range`, and `if_match` or not."""
        url = f"{self._url}/{quote(key)}"
        start, end = options["range"]
        signed_url, signed = self._sign(url)
        # Not signed, so that one signature serves all ranges.
        headers = {"Range": f"bytes={start}-{end - 1}", "Accept-Encoding": "identity"}
        if "if_match" in options:
            headers["If-Match"] = options["if_match"]
        answer = self._send("GET", signed_url, headers={**signed, **headers})
        if not answer.ok:
            kind = {404: FileNotFoundError, 412: PreconditionError}.get(
                answer.status_code, GenericError
            )
            raise kind(f"GET {url} - {_told(answer)}")
        size = answer.headers.get("Content-Range", "").rpartition("/")[2] or len(answer.content)
        return _Answer(answer.content, {"size": int(size), "e_tag": answer.headers.get("ETag")})

    def _sign(self, url: str) -> tuple[str, Mapping[str, str]]:
        """The URL and headers by which the store gives what is at `url`."""
        until, signed_url, headers = self._signed.get(url, (0.0, "", {}))
        if time.monotonic() < until:
            return signed_url, headers
        order: dict[str, Any] = {"method": "GET", "region": self._region, "uri": url, "headers": {}}
        answer = self._send("POST", self._signer.url, headers=self._signer.headers, json=order)
        if 400 <= answer.status_code < 500 and self._renew is not None:
            self._signer = self._renew().signer or self._signer
            answer = self._send("POST", self._signer.url, headers=self._signer.headers, json=order)
        if 400 <= answer.status_code < 500:
            told = _MESSAGE.search(answer.text)
            raise AccessRefused(
                f"{self._root}: the table's catalog, which signs each request, does not sign: "
                f"{answer.status_code} {told[1] if told else answer.reason}"
            )
        if not answer.ok:
            raise GenericError(f"POST {self._signer.url} - {_told(answer)}")
        signed = answer.json()
        headers = {name.lower(): ", ".join(values) for name, values in signed["headers"].items()}
        may_keep = headers.pop("cache-control", None) or answer.headers.get("Cache-Control")
        if may_keep == "private":
            if len(self._signed) > 1000:
                self._signed.clear()
            self._signed[url] = time.monotonic() + _SIGNED_SECONDS, signed["uri"], headers
        return signed["uri"], headers

    def _send(self, method: str, url: str, **more: Any) -> Response:
        try:
            return self._session.request(method, url, timeout=_TIMES, allow_redirects=False, **more)
        except RequestException as error:
            # Its text may have a signature.
            raise GenericError(
                f"{method} {url.partition('?')[0]} - error sending request: {type(error).__name__}"
            ) from None


def _told(answer: Response) -> str:
    return f"status code: {answer.status_code} {answer.reason}: {answer.text}"

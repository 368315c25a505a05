"""HTTP requests to an OpenID Connect (OIDC) provider, for gateways and clients.

This module uses only the standard library, because client-only installations import it.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from http.client import HTTPException
from typing import Any, Final
from urllib import request
from urllib.parse import urlencode, urlsplit

from accel_dask import __version__
from accel_dask.errors import ProviderUnavailable
from accel_dask.model.access.providers import is_loopback, is_secure_url

TIMEOUT_SECONDS: Final = 10.0
_MAX_BYTES: Final = 1024 * 1024


def discover(issuer: str) -> dict[str, Any]:
    """Return the provider's metadata, which lists the URLs of its endpoints.

    Raises:
        ProviderUnavailable: If the request fails, or the metadata belongs to another issuer.
    """
    url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    metadata = fetch_json(url)
    if metadata.get("issuer") != issuer:
        raise ProviderUnavailable(
            f"{url} describes the issuer {str(metadata.get('issuer'))[:200]!r}, not {issuer!r}. "
            "Configure the issuer exactly as the provider spells it, including any trailing "
            "slash."
        )
    return metadata


def endpoint(metadata: Mapping[str, Any], name: str) -> str:
    """Return the URL of the endpoint `name`, or raise `ProviderUnavailable` if there is none."""
    url = metadata.get(name)
    if not isinstance(url, str):
        raise ProviderUnavailable(
            f"The metadata of {metadata['issuer']} has no {name}. "
            "Enable that endpoint at the provider."
        )
    return url


def fetch_json(url: str, form: Mapping[str, str] | None = None) -> dict[str, Any]:
    """Request `url` and return the JSON object in the response.

    The request is a POST if `form` is given, and a GET otherwise. A POST can return an OAuth error,
    which has the key `error`. Redirects are not followed, because they could lead to an unencrypted
    URL.

    Raises:
        ProviderUnavailable: If `url` is not secure, the request fails or the response is invalid.
    """
    status, body = _request(url, form)
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        document = None
    if isinstance(document, dict) and (
        status == 200 or (form is not None and 400 <= status < 500 and "error" in document)
    ):
        return document
    raise ProviderUnavailable(
        f"{url} did not return the expected JSON object (HTTP status {status}). Check the "
        "issuer URL."
    )


def post(url: str, form: Mapping[str, str]) -> None:
    """Send a POST request and ignore the response body. Raise `ProviderUnavailable` on failure."""
    status, _ = _request(url, form)
    if status != 200:
        raise ProviderUnavailable(f"The request to {url} failed with HTTP status {status}.")


def _request(url: str, form: Mapping[str, str] | None) -> tuple[int, bytes]:
    if not is_secure_url(url):
        raise ProviderUnavailable(
            f"The provider's URL {url[:200]!r} is not allowed. Use https://, or http:// with a "
            "loopback address."
        )
    try:
        return _exchange(url, form)
    except (OSError, HTTPException, ValueError) as error:
        raise ProviderUnavailable(f"The request to {url} failed: {error}.") from error


def _exchange(url: str, form: Mapping[str, str] | None) -> tuple[int, bytes]:
    opener = request.OpenerDirector()
    opener.add_handler(request.HTTPHandler())
    opener.add_handler(request.HTTPSHandler())
    if not is_loopback(urlsplit(url).hostname or ""):
        opener.add_handler(request.ProxyHandler())
    opener.addheaders = [
        ("Accept", "application/json"),
        ("User-Agent", f"accel-dask/{__version__}"),
    ]
    deadline, body = time.monotonic() + TIMEOUT_SECONDS, b""
    data = None if form is None else urlencode(form).encode()
    with opener.open(url, data, TIMEOUT_SECONDS) as response:
        while chunk := response.read1(_MAX_BYTES):
            body += chunk
            if len(body) > _MAX_BYTES:
                raise ValueError(f"the response exceeds {_MAX_BYTES:,} bytes")
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
        return response.status, body

"""Who may reach the operators' pages and metrics, of scheduler and gateways, and Dask's ports."""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import logging
from dataclasses import dataclass
from urllib.parse import urlsplit

from accel_dask.config import text_in
from accel_dask.errors import ConfigError


@dataclass(frozen=True, slots=True, kw_only=True)
class WebRequest:
    """What an HTTP request says of who sent it."""

    peer: str
    """Address that the connection comes from."""
    host: str = ""
    """The request's Host header."""
    origin: str = ""
    """The request's Origin header: the site whose page sent it, if a browser did."""
    authorization: str = ""
    """The request's Authorization header."""
    cookie: str = ""
    """What `cookie_of` gave to a browser that had shown the token."""


def why_not_read(request: WebRequest, token: str) -> str:
    """Why `request` may not read; empty if it may. With a `token` (not empty) whoever shows it
    may, without one whoever is on this machine."""
    if comes_from_another_site(request):
        return "requests from pages of other sites are refused"
    if token:
        if shows_token(request, token) or _is_equal(request.cookie, cookie_of(token)):
            return ""
        return "show the token of [web] token_file: 'Authorization: Bearer ...' or ?token=..."
    if not _is_loopback(request.peer):
        return "set [web] token_file to open this to other machines"
    # A name that somebody else's DNS points to this machine would make their page ours.
    if not _is_this_machine(request.host):
        return f"ask by address or as localhost, not as {request.host[:100]!r}"
    return ""


def warn_if_open(listen_address: str, log: logging.Logger) -> None:
    """Warn if a process of Dask, which runs the code that it is sent, takes anybody's."""
    parts = urlsplit(listen_address)
    if parts.scheme != "tls" and not _is_this_machine(parts.netloc):
        log.warning(
            "whoever reaches %s can run code in this process: give Dask certificates, or listen "
            "on 127.0.0.1 alone (--host); see SECURITY.md",
            listen_address,
        )


def shows_token(request: WebRequest, token: str) -> bool:
    scheme, _, shown = request.authorization.partition(" ")
    return scheme.lower() == "bearer" and _is_equal(shown.strip(), token)


def comes_from_another_site(request: WebRequest) -> bool:
    return bool(request.origin) and urlsplit(request.origin).netloc != request.host


def cookie_of(token: str) -> str:
    """What a browser keeps in place of the token itself."""
    return hashlib.sha256(b"accel-dask pages " + token.encode()).hexdigest()


def read_token(file: str) -> str:
    """The token in `file`; empty if no file is named.

    Raises:
        ConfigError: the file cannot be read, or holds no token.
    """
    if not file:
        return ""
    token = text_in(file, "the token")
    if not token:
        raise ConfigError(f"{file} holds no token")
    return token


def _is_equal(shown: str, wanted: str) -> bool:
    return bool(wanted) and hmac.compare_digest(shown.encode(), wanted.encode())


def _is_loopback(address: str) -> bool:
    try:
        host = ipaddress.ip_address(address)
    except ValueError:
        return False
    if isinstance(host, ipaddress.IPv6Address) and host.ipv4_mapped:
        host = host.ipv4_mapped
    return host.is_loopback


def _is_this_machine(host: str) -> bool:
    name = urlsplit(f"//{host}").hostname or ""
    return name == "localhost" or _is_loopback(name)

"""Access control for Dask's ports, and for web pages and metrics."""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import logging
from dataclasses import dataclass
from urllib.parse import urlsplit

from accel_dask.config import read_file_text
from accel_dask.errors import ConfigError


@dataclass(frozen=True, slots=True, kw_only=True)
class WebRequest:
    """The parts of an HTTP request that identify its sender."""

    peer: str
    """The remote address of the connection."""
    host: str = ""
    """The request's Host header."""
    origin: str = ""
    """The request's Origin header, which browsers set to the site that made the request."""
    authorization: str = ""
    """The request's Authorization header."""
    cookie: str = ""
    """The session cookie, which a browser gets in exchange for the token. See `cookie_of`."""


def why_not_read(request: WebRequest, token: str) -> str:
    """Return the reason for rejecting `request`, or an empty string if it is allowed.

    If `token` is set, the request must present it. Otherwise only local requests are allowed.
    """
    if comes_from_another_site(request):
        return "Cross-site requests are not allowed."
    if token:
        if has_valid_token(request, token) or _is_equal(request.cookie, cookie_of(token)):
            return ""
        return (
            "This request needs a valid token. Send the token from the file that [web] "
            "token_file names, either in the header 'Authorization: Bearer TOKEN' or in the "
            "URL as ?token=TOKEN."
        )
    if not _is_loopback(request.peer):
        return "Requests from other machines are not allowed. To allow them, set [web] token_file."
    # Prevent DNS rebinding, an attack that points an outside domain name at this machine.
    if not _is_this_machine(request.host):
        return (
            f"The host name {request.host[:100]!r} is not allowed. Use localhost or a loopback "
            "address."
        )
    return ""


def warn_if_open(listen_address: str, log: logging.Logger) -> None:
    """Log a warning if a Dask process listens on the network without TLS.

    This is dangerous, because a Dask process runs any code that it receives.
    """
    parts = urlsplit(listen_address)
    if parts.scheme != "tls" and not _is_this_machine(parts.netloc):
        log.warning(
            "Anyone who can reach %s can run code in this process. Configure TLS for Dask, or "
            "listen only on 127.0.0.1 (--host). See SECURITY.md.",
            listen_address,
        )


def has_valid_token(request: WebRequest, token: str) -> bool:
    scheme, _, presented = request.authorization.partition(" ")
    return scheme.lower() == "bearer" and _is_equal(presented.strip(), token)


def comes_from_another_site(request: WebRequest) -> bool:
    return bool(request.origin) and urlsplit(request.origin).netloc != request.host


def cookie_of(token: str) -> str:
    """Return the cookie value that a browser stores instead of the token."""
    return hashlib.sha256(b"accel-dask pages " + token.encode()).hexdigest()


def read_token(file: str) -> str:
    """Return the token in `file`, or an empty string if no file name is given.

    Raises:
        ConfigError: If the file cannot be read or contains no token.
    """
    if not file:
        return ""
    token = read_file_text(file, "the token")
    if not token:
        raise ConfigError(f"The token file {file} is empty. Write a secret token to the file.")
    return token


def _is_equal(presented: str, expected: str) -> bool:
    return bool(expected) and hmac.compare_digest(presented.encode(), expected.encode())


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

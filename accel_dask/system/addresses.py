"""Parses network addresses, and finds out which addresses belong to this machine."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import urlsplit

from accel_dask.errors import ConfigError


def join_address(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"{bracketed(host)}:{port}"


def bracketed(host: str) -> str:
    """Format `host` for use in a URL, by putting an IPv6 address in brackets."""
    return f"[{host}]" if ":" in host else host


def split_address(address: str) -> tuple[str, int]:
    """Split `host:port` into the host and the port. A leading URL scheme is ignored.

    Raises:
        ConfigError: If the host or the port is missing.
    """
    with suppress(ValueError):
        parts = urlsplit(address if "://" in address else f"//{address}")
        if parts.hostname and parts.port:
            return parts.hostname, parts.port
    raise ConfigError(f"{address!r} is not a valid address. Use the form HOST:PORT.")


def parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return `host` as an IP address, or None if it is a name."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def is_wildcard(host: str) -> bool:
    """Return whether `host` stands for all addresses of a machine, like 0.0.0.0."""
    address = parse_ip(host)
    return address is not None and address.is_unspecified


def is_loopback(host: str) -> bool:
    """Return whether `host` is `localhost` or a loopback address."""
    address = parse_ip(host)
    return host == "localhost" if address is None else address.is_loopback


def own_ip(host: str) -> str:
    """Resolve `host` to one of this machine's IP addresses, preferring IPv4.

    Raises:
        OSError: If the name does not resolve, or resolves only to addresses of other machines.
    """
    found = sorted(socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM), key=lambda entry: entry[0])
    for family, kind, _, _, address in found:
        with suppress(OSError), socket.socket(family, kind) as probe:
            probe.bind(address)
            return str(address[0])
    raise OSError(f"{found[0][4][0]} is not an address of this machine")


def source_ip(destinations: Iterable[str]) -> str:
    """Return the IP address that this machine would use to connect to a destination.

    Each destination has the form `host:port`. The first destination that has a network route is
    used. No packet is sent to it.

    Raises:
        OSError: If there is no route to any destination.
    """
    error = OSError("there is no destination")
    for destination in destinations:
        try:
            found = socket.getaddrinfo(*split_address(destination), type=socket.SOCK_DGRAM)
            family, kind, _, _, address = min(found, key=lambda entry: entry[0])
            with socket.socket(family, kind) as probe:
                probe.connect(address)
                return str(probe.getsockname()[0])
        except OSError as failure:
            error = OSError(f"{destination}: {failure}")
    raise error

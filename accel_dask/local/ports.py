"""Choose, reserve and save the ports of a local cluster.

Ports are saved in the cluster's directory, so that the addresses stay the same after a restart. The
ports are reserved for as long as the cluster runs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, islice, repeat
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError, MalformedData
from accel_dask.model.codec import decode, encode
from accel_dask.system.reserved_port import ReservedPort

GATEWAY_PORT: Final = 31337
DASHBOARD_PORT: Final = 8787
_FILE: Final = "ports.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestedPorts:
    """The ports that the user requested for the first gateway and the dashboard.

    None reuses the port of the previous start, and 0 accepts any free port.
    """

    gateway: int | None = None
    dashboard: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """The ports of a cluster."""

    asked: RequestedPorts = field(default_factory=RequestedPorts)
    """Explicitly requested ports. The cluster does not start if one of them is in use."""
    gateways: tuple[int, ...] = ()
    dashboard: int = 0
    scheduler: int = 0
    protocols: dict[str, int] = field(default_factory=dict)
    """The first gateway's PostgreSQL, MySQL and HTTP ports, by protocol."""


def load_ports(directory: Path) -> Ports:
    """Return the ports that the cluster in `directory` used on its previous start."""
    try:
        return decode((directory / _FILE).read_bytes(), Ports)
    except OSError, MalformedData:
        return Ports()


def save_ports(directory: Path, ports: Ports) -> None:
    (directory / _FILE).write_bytes(encode(ports))


def port_notices(
    requested: RequestedPorts, last: Ports, gateway: str, dashboard: str
) -> Iterator[str]:
    """Yield notices about the automatically chosen gateway and dashboard ports.

    A port gets a notice if it differs from the default or from the previous start.
    """
    last_gateway = last.gateways[0] if last.gateways else 0
    for part, url, default, requested_port, before in (
        ("gateway", gateway, GATEWAY_PORT, requested.gateway, last_gateway),
        ("dashboard", dashboard, DASHBOARD_PORT, requested.dashboard, last.dashboard),
    ):
        port = urlsplit(url).port
        if requested_port is not None or port == default == (before or default):
            continue
        if port == before:
            yield (
                f"The {part} uses port {port}, as in the previous start. Change it with "
                f"--{part}-port."
            )
        else:
            yield f"Port {before or default} is in use, so the {part} now uses port {port}."


def protocol_notices(
    given: Mapping[str, int | None], last: Ports, urls: Mapping[str, str]
) -> Iterator[str]:
    """Yield a notice for each protocol whose previous or default port was in use."""
    defaults = GatewaySettings()
    for protocol, url in urls.items():
        port = urlsplit(url).port
        before = last.protocols.get(protocol) or getattr(defaults, f"{protocol}_port")
        if given.get(protocol) is None and before != port:
            yield f"Port {before} is in use, so the {protocol} protocol now uses port {port}."


class ReservedPorts:
    """Reserves TCP ports for child processes, so that no other program takes them.

    The ports stay reserved until `close` is called.
    """

    def __init__(self) -> None:
        self._reserved: list[ReservedPort] = []

    def reserve_all(self, requested: RequestedPorts, last: Ports, gateways: int) -> Ports:
        """Reserve the ports for the scheduler, the dashboard and the given number of gateways.

        Each process gets the requested port, if there is one. Otherwise, it gets its port from the
        previous start (`last`), its default port, or any free port, in that order of preference.

        Raises:
            ConfigError: If a requested port is in use. This includes a port that the user requested
                explicitly at an earlier start.
        """
        gateway = last.asked.gateway if requested.gateway is None else requested.gateway
        dashboard = last.asked.dashboard if requested.dashboard is None else requested.dashboard
        gateway_before = last.gateways[:1] if requested.gateway is None else ()
        dashboard_before = (last.dashboard,) if requested.dashboard is None else ()
        more = islice(chain(last.gateways[1:], repeat(0)), gateways - 1)
        preferences = (
            (dashboard, (*dashboard_before, DASHBOARD_PORT)),
            (None, (last.scheduler,)),
            (gateway, (*gateway_before, GATEWAY_PORT)),
            *((None, (port,)) for port in more),
        )
        # Reserve in order of preference, so that a random port never takes a preferred one.
        found = [self.reserve(port) if port else 0 for port, _ in preferences]
        found = [
            port or self._first_free(others)
            for port, (_, others) in zip(found, preferences, strict=True)
        ]
        found = [port or self.reserve_any() for port in found]
        return Ports(
            asked=RequestedPorts(gateway=gateway or None, dashboard=dashboard or None),
            gateways=tuple(found[2:]),
            dashboard=found[0],
            scheduler=found[1],
        )

    def reserve_protocol(
        self, protocol: str, requested: int | None, last: Ports, default: int
    ) -> int:
        """Reserve an optional protocol's port. See `reserve_all` for how the port is chosen.

        Raises:
            ConfigError: If the requested port is in use.
        """
        if requested:
            return self.reserve(requested, f"--{protocol}-port")
        before = last.protocols.get(protocol, 0) if requested is None else 0
        return self._first_free((before, default)) or self.reserve_any()

    def _first_free(self, ports: Iterable[int]) -> int:
        """Reserve and return the first free port in `ports`, or return 0 if none is free."""
        return next((port for port in ports if port and self._take(port)), 0)

    def reserve(self, port: int, options: str = "--gateway-port or --dashboard-port") -> int:
        """Reserve and return `port`. `options` names the flags to suggest in the error message.

        Raises:
            ConfigError: If the port is in use.
        """
        if not self._take(port):
            raise ConfigError(
                f"Port {port} on 127.0.0.1 is in use. Choose another port with {options}, or "
                "pass 0 for any free port."
            )
        return port

    def reserve_any(self) -> int:
        """Reserve and return any free port.

        Raises:
            ConfigError: If no port is free.
        """
        port = self._take(0)
        if not port:
            raise ConfigError("No port is free on 127.0.0.1.")
        return port

    def _take(self, port: int) -> int:
        """Reserve `port` and return its number, or return 0 if it is in use."""
        try:
            reserved = ReservedPort(port)
        except OSError:
            return 0
        self._reserved.append(reserved)
        return reserved.port

    def close(self) -> None:
        while self._reserved:
            self._reserved.pop().close()

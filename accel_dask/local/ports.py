"""The ports of a cluster on one machine. They are kept with its directory, so that clients find it
again after a restart, and reserved for as long as it runs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain, islice, repeat
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from accel_dask.errors import ConfigError, InvariantViolated
from accel_dask.model.codec import decode, encode
from accel_dask.system.reserved_port import ReservedPort

GATEWAY_PORT: Final = 31337
DASHBOARD_PORT: Final = 8787
_FILE: Final = "ports.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class AskedPorts:
    """Ports of the first gateway and of the dashboard, as somebody asked for them. None: nobody
    did, so they are those of the last start; 0: any."""

    gateway: int | None = None
    dashboard: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """The ports of a cluster."""

    asked: AskedPorts = field(default_factory=AskedPorts)
    """Ports that the cluster must have: it does not start with others."""
    gateways: tuple[int, ...] = ()
    dashboard: int = 0
    scheduler: int = 0
    protocols: dict[str, int] = field(default_factory=dict)
    """By protocol, those of the gateways that do not speak Flight SQL."""


def kept_ports(directory: Path) -> Ports:
    """Ports of the last start of the cluster in `directory`."""
    try:
        return decode((directory / _FILE).read_bytes(), Ports)
    except (OSError, InvariantViolated):
        return Ports()


def keep_ports(directory: Path, ports: Ports) -> None:
    (directory / _FILE).write_bytes(encode(ports))


def port_notices(asked: AskedPorts, last: Ports, gateway: str, dashboard: str) -> Iterator[str]:
    """What is to be said of the ports in the addresses that a start came to; `last`: as they were
    before it."""
    last_gateway = last.gateways[0] if last.gateways else 0
    for part, url, usual, wanted, before in (
        ("gateway", gateway, GATEWAY_PORT, asked.gateway, last_gateway),
        ("dashboard", dashboard, DASHBOARD_PORT, asked.dashboard, last.dashboard),
    ):
        port = urlsplit(url).port
        if wanted is not None or port == usual == (before or usual):
            continue
        if port == before:
            yield f"the {part} has port {port} as at the last start; --{part}-port changes it"
        else:
            yield f"port {before or usual} is in use, so the {part} has {port} from now on"


def protocol_notices(
    given: Mapping[str, int | None], last: Ports, urls: Mapping[str, str]
) -> Iterator[str]:
    """Yield a notice for each protocol in `urls` whose port changed although none was `given`."""
    for protocol, url in urls.items():
        port, before = urlsplit(url).port, last.protocols.get(protocol)
        if given.get(protocol) is None and before not in (None, port):
            yield f"port {before} is in use, so the {protocol} protocol has {port} from now on"


class ReservedPorts:
    """Ports of the processes that this one starts, held from before the first of them listens until
    `close`."""

    def __init__(self) -> None:
        self._held: list[ReservedPort] = []

    def reserve_all(self, asked: AskedPorts, last: Ports, gateways: int) -> Ports:
        """Ports for a cluster with so many gateways: those that are asked for, else those of its
        `last` start, else the usual ones, else any.

        Raises:
            ConfigError: one that was asked for, now or before, is taken.
        """
        gateway = last.asked.gateway if asked.gateway is None else asked.gateway
        dashboard = last.asked.dashboard if asked.dashboard is None else asked.dashboard
        gateway_before = last.gateways[:1] if asked.gateway is None else ()
        dashboard_before = (last.dashboard,) if asked.dashboard is None else ()
        more = islice(chain(last.gateways[1:], repeat(0)), gateways - 1)
        wishes = (
            (dashboard, (*dashboard_before, DASHBOARD_PORT)),
            (None, (last.scheduler,)),
            (gateway, (*gateway_before, GATEWAY_PORT)),
            *((None, (port,)) for port in more),
        )
        # Step by step, so that none has by chance what another one wants.
        found = [self.reserve(port) if port else 0 for port, _ in wishes]
        found = [
            port or self._first_free(others)
            for port, (_, others) in zip(found, wishes, strict=True)
        ]
        found = [port or self.reserve_any() for port in found]
        return Ports(
            asked=AskedPorts(gateway=gateway or None, dashboard=dashboard or None),
            gateways=tuple(found[2:]),
            dashboard=found[0],
            scheduler=found[1],
        )

    def reserve_protocol(self, protocol: str, asked: int | None, last: Ports, usual: int) -> int:
        """The port of the gateway of `protocol`, chosen as by `reserve_all`.

        Raises:
            ConfigError: the one that is asked for is taken.
        """
        if asked:
            return self.reserve(asked, f"--{protocol}-port")
        before = last.protocols.get(protocol, 0) if asked is None else 0
        return self._first_free((before, usual)) or self.reserve_any()

    def _first_free(self, ports: Iterable[int]) -> int:
        """The first of `ports` that is free; 0: none is."""
        return next((port for port in ports if port and self._take(port)), 0)

    def reserve(self, port: int, options: str = "--gateway-port and --dashboard-port") -> int:
        """`port`, which `options` of the command line choose.

        Raises:
            ConfigError: it is taken.
        """
        if not self._take(port):
            raise ConfigError(
                f"port {port} on 127.0.0.1 is in use; give another one with {options} (0: any)"
            )
        return port

    def reserve_any(self) -> int:
        """
        Raises:
            ConfigError: there is none.
        """
        port = self._take(0)
        if not port:
            raise ConfigError("no free port on 127.0.0.1")
        return port

    def _take(self, port: int) -> int:
        """The port that is ours now; 0: `port` is not free."""
        try:
            held = ReservedPort(port)
        except OSError:
            return 0
        self._held.append(held)
        return held.port

    def close(self) -> None:
        while self._held:
            self._held.pop().close()

"""The options of `accel-dask up`, which are saved in the cluster's directory.

An omitted option keeps its value from the last successful start. The module `ports` does the same
for the first gateway's port and the dashboard's port.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Final

from accel_dask.config import GatewaySettings, Settings
from accel_dask.errors import ConfigError, MalformedData
from accel_dask.local.ports import load_ports
from accel_dask.model.codec import decode, encode

_FILE: Final = "options.json"
_PROTOCOLS: Final = ("postgres", "mysql", "http")
_SETTING_PREFIXES: Final = tuple(f"ACCEL_{section.name.upper()}_" for section in fields(Settings))


@dataclass(frozen=True, slots=True, kw_only=True)
class StartOptions:
    """The options of one run of `accel-dask up`. The fields are named after its flags."""

    workers: int = 1
    masters: int = 1
    gateways: int = 1
    postgres: bool = False
    postgres_port: int | None = None
    mysql: bool = False
    mysql_port: int | None = None
    http: bool = True
    http_port: int | None = None
    http_origins: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    """Names of the environment variables that overrode settings. The values are not saved, because
    they may be secrets.
    """

    def updated(self, given: Mapping[str, Any], environ: Mapping[str, str]) -> StartOptions:
        """Return a copy of these options, updated from `given`. Values of None are ignored.

        Raises:
            ConfigError: If a port is given for a protocol that is explicitly disabled, or an
                origin is not valid.
        """
        changes = {name: value for name, value in given.items() if value is not None}
        for protocol in _PROTOCOLS:
            if f"{protocol}_port" in changes and not changes.setdefault(protocol, True):
                raise ConfigError(
                    f"--no-{protocol} conflicts with --{protocol}-port. Omit one of them."
                )
        if origins := changes.get("http_origins"):
            GatewaySettings(http_origins=origins)  # Validate before any process starts.
        variables = tuple(sorted(name for name in environ if name.startswith(_SETTING_PREFIXES)))
        return replace(self, **changes, variables=variables)

    def __str__(self) -> str:
        words = [f"--{name} {getattr(self, name)}" for name in ("workers", "masters", "gateways")]
        for protocol in _PROTOCOLS:
            is_on, port = getattr(self, protocol), getattr(self, f"{protocol}_port")
            words.append(f"--{protocol}" if is_on else f"--no-{protocol}")
            if is_on and port:
                words.append(f"--{protocol}-port {port}")
        if self.http:
            words += [f"--http-origin {shlex.quote(origin)}" for origin in self.http_origins]
        return " ".join(words)


def has_options(directory: Path) -> bool:
    """Return whether `accel-dask up` has saved its options in `directory`."""
    return (directory / _FILE).exists()


def load_options(directory: Path) -> StartOptions:
    """Return the options last used for the cluster in `directory`, or the defaults."""
    try:
        return decode((directory / _FILE).read_bytes(), StartOptions)
    except OSError, MalformedData:
        ports = load_ports(directory)  # `LocalAccelCluster` saves no options, so infer them.
        return StartOptions(
            workers=max(1, len(list(directory.glob("logs/worker-*.log")))),
            masters=max(1, len(list(directory.glob("etcd/*/member")))),
            gateways=max(1, len(ports.gateways)),
            postgres="postgres" in ports.protocols,
            mysql="mysql" in ports.protocols,
        )


def save_options(directory: Path, options: StartOptions) -> None:
    """Save `options` in the cluster's directory for the next start.

    Port 0 means any free port. The next start reuses the port that was actually chosen, so the
    value 0 is not saved.
    """
    saved = replace(
        options,
        postgres_port=options.postgres_port or None,
        mysql_port=options.mysql_port or None,
        http_port=options.http_port or None,
    )
    (directory / _FILE).write_bytes(encode(saved))


def variable_notices(last: StartOptions, now: StartOptions) -> Iterator[str]:
    """Yield a notice for each environment variable that was set at the last start, but not now."""
    for name in last.variables:
        if name not in now.variables:
            yield (
                f"{name} was set at the previous start but is not set now, so its default "
                "applies. To restore the previous value, run `accel-dask down`, set the variable "
                "and start again."
            )

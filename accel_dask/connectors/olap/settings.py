"""Validated connection settings for databases and fallback engines."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import SplitResult, urlsplit

from accel_dask.config import read_file_text
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.names import did_you_mean

PASSWORD_PREFIX: Final = "ACCEL_ENGINE_"  # noqa: S105 - not a password
"""The required name prefix for an environment variable that holds a password.

The prefix prevents a dataset's options from reading unrelated variables.
"""

_SCHEMES: Final = {
    "flightsql": ("grpc", "grpc+tcp", "grpc+tls"),
    "mysql": ("mysql", "mysql+tls"),
    "postgresql": ("postgresql", "postgresql+tls", "postgres"),
    "trino": ("trino", "trino+tls"),
}
ALL_SCHEMES: Final = tuple(scheme for schemes in _SCHEMES.values() for scheme in schemes)
_DEFAULT_PORTS: Final = {"flightsql": 0, "mysql": 3306, "postgresql": 5432, "trino": 8080}
OPTIONS: Final = {
    "uri": "The engine's address, without credentials: " + ", ".join(
        f"{schemes[0]}://host:port" for schemes in _SCHEMES.values()
    ),
    "user": "The user name",
    "password_env": "The environment variable on the gateway that contains the password. Its "
    f"name must begin with {PASSWORD_PREFIX}",
    "password_file": "A file on the gateway's machine that contains the password",
    "tls_ca_file": "A file with the CA certificates to trust",
    "dialect": "The engine's SQL dialect",
    "table": "The name of the dataset's table in the engine, as schema.table",
    "time_travel": "With `iceberg`, the engine reads the dataset's Iceberg table as of the "
"served snapshot. With `never`, it reads the table's current data. The default is `iceberg` for "
"Trino with an Iceberg source, and otherwise `never`",
    "unverified_dialect": "Set this to `accept` to use a dialect that has not been tested "
"against a real server",
    "pool_size": "The maximum number of connections per gateway",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class EngineSettings:
    """The connection settings of one server. Datasets with equal settings share a client."""

    kind: str
    uri: str
    user: str = ""
    password_env: str = ""
    password_file: str = ""
    tls_ca_file: str = ""
    pool_size: int = 8
    secret: str = field(default="", repr=False)
    """The password itself, if it has already been read from its environment variable or file."""

    @property
    def host(self) -> str:
        return urlsplit(self.uri).hostname or "127.0.0.1"

    @property
    def port(self) -> int:
        is_https = self.kind == "trino" and self.is_tls
        return urlsplit(self.uri).port or (443 if is_https else _DEFAULT_PORTS[self.kind])

    @property
    def database(self) -> str:
        return urlsplit(self.uri).path.strip("/")

    @property
    def is_tls(self) -> bool:
        return urlsplit(self.uri).scheme.endswith("+tls")

    def __str__(self) -> str:
        return f"{self.kind} engine at {self.host}:{self.port}"

    def password(self, environ: Mapping[str, str] | None = None) -> str:
        """Return the password, or an empty string if none is configured.

        Raises:
            ConfigError: If the environment variable or file is missing.
        """
        if self.secret:
            return self.secret
        if self.password_env:
            password = (os.environ if environ is None else environ).get(self.password_env)
            if password is None:
                raise ConfigError(
                    f"Environment variable {self.password_env} is not set. Set it to the "
                    f"password for the {self}."
                )
            return password
        if self.password_file:
            return read_file_text(self.password_file, f"the password for the {self}")
        return ""


def kind_at(uri: str, context: str) -> str:
    """Return the protocol of the server at `uri`. `context` is the prefix for error messages.

    Raises:
        ConfigError: If the scheme is not supported or the URI contains a password.
    """
    parts = _split(uri, context)
    for kind, schemes in _SCHEMES.items():
        if parts.scheme in schemes:
            if parts.password:
                raise ConfigError(
                    f"{context}: The URI must not contain a password. Use --option "
                    "password_env=ACCEL_SOURCE_... or password_file=/path instead."
                )
            return kind
    raise ConfigError(
        f"{context}: The URI must begin with one of "
        f"{', '.join(scheme + '://' for scheme in ALL_SCHEMES)}."
    )


def _split(uri: str, context: str) -> SplitResult:
    try:
        parts = urlsplit(uri)
        _ = parts.port
    except ValueError as error:
        raise ConfigError(
            f"{context}: The URI must have the form scheme://host:port, with a port up to 65535."
        ) from error
    return parts


def engine_settings(spec: FallbackSpec, context: str) -> EngineSettings:
    """Return the validated settings of a fallback engine.

    Raises:
        ConfigError: If an option is unknown, missing or invalid.
    """
    if spec.engine not in _SCHEMES:
        raise ConfigError(
            f"{context}: Unknown fallback engine {spec.engine!r}. Supported engines: "
            f"{', '.join(_SCHEMES)}."
        )
    for name, _ in spec.options:
        if name not in OPTIONS:
            hint = did_you_mean(name, OPTIONS) or f". Supported options: {', '.join(OPTIONS)}."
            raise ConfigError(f"{context}: A fallback engine has no option {name!r}{hint}")
    parts = _split(spec.option("uri"), context)
    if parts.scheme not in _SCHEMES[spec.engine]:
        raise ConfigError(
            f"{context}: The fallback engine's uri must begin with one of "
            f"{', '.join(scheme + '://' for scheme in _SCHEMES[spec.engine])}."
        )
    if parts.username or parts.password:
        raise ConfigError(
            f"{context}: The fallback engine's uri must not contain credentials. Set the user "
            "name with the 'user' option, and supply the password with the 'password_env' or "
            "'password_file' option."
        )
    variable = spec.option("password_env")
    if variable and not variable.startswith(PASSWORD_PREFIX):
        raise ConfigError(
            f"{context}: The 'password_env' option must name an environment variable whose name "
            f"begins with {PASSWORD_PREFIX}."
        )
    size = spec.option("pool_size", "8")
    if not size.isdecimal() or not 1 <= int(size) <= 64:
        raise ConfigError(
            f"{context}: The 'pool_size' option must be a number from 1 to 64, not {size!r}."
        )
    return EngineSettings(
        kind=spec.engine,
        uri=spec.option("uri"),
        user=spec.option("user"),
        password_env=variable,
        password_file=spec.option("password_file"),
        tls_ca_file=spec.option("tls_ca_file"),
        pool_size=int(size),
    )

"""How to reach an engine: a fallback's options, checked; credentials are named, never held."""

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

PASSWORD_PREFIX: Final = "ACCEL_ENGINE_"  # noqa: S105 - a prefix of names
"""Environment variables that may hold an engine's password all begin so: a dataset's options
must not be a way to read others."""

_SCHEMES: Final = {
    "flightsql": ("grpc", "grpc+tcp", "grpc+tls"),
    "mysql": ("mysql", "mysql+tls"),
    "postgresql": ("postgresql", "postgresql+tls", "postgres"),
}
ALL_SCHEMES: Final = tuple(scheme for schemes in _SCHEMES.values() for scheme in schemes)
_DEFAULT_PORTS: Final = {"flightsql": 0, "mysql": 3306, "postgresql": 5432}
OPTIONS: Final = {
    "uri": "the engine's address, without credentials: " + ", ".join(
        f"{schemes[0]}://host:port" for schemes in _SCHEMES.values()
    ),
    "user": "the user name",
    "password_env": "the environment variable of the gateway that has the password; it begins "
    f"with {PASSWORD_PREFIX}",
    "password_file": "a file of the gateway's host that has the password",
    "tls_ca_file": "file with the certificates to trust",
    "dialect": "the engine's dialect of SQL",
    "table": "the dataset's table in the engine, as schema.table",
    "time_travel": "iceberg: the engine reads the dataset's own table, as of the snapshot that "
    "is served; never: it reads what the table has now",
    "unverified_dialect": "accept: use a dialect that the project could not test",
    "pool_size": "connections that one gateway may have",
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class EngineSettings:
    """What tells one engine from another. Two datasets with equal settings share it."""

    kind: str
    uri: str
    user: str = ""
    password_env: str = ""
    password_file: str = ""
    tls_ca_file: str = ""
    pool_size: int = 8
    secret: str = field(default="", repr=False)
    """The password itself, where it was looked up already."""

    @property
    def host(self) -> str:
        return urlsplit(self.uri).hostname or "127.0.0.1"

    @property
    def port(self) -> int:
        return urlsplit(self.uri).port or _DEFAULT_PORTS[self.kind]

    @property
    def database(self) -> str:
        return urlsplit(self.uri).path.strip("/")

    @property
    def is_tls(self) -> bool:
        return urlsplit(self.uri).scheme.endswith("+tls")

    def __str__(self) -> str:
        return f"{self.kind} engine at {self.host}:{self.port}"

    def password(self, environ: Mapping[str, str] | None = None) -> str:
        """
        Raises:
            ConfigError: it is not where the options say.
        """
        if self.secret:
            return self.secret
        if self.password_env:
            password = (os.environ if environ is None else environ).get(self.password_env)
            if password is None:
                raise ConfigError(f"{self}: the environment has no {self.password_env}")
            return password
        if self.password_file:
            return read_file_text(self.password_file, f"the password for {self}")
        return ""


def kind_at(uri: str, whose: str) -> str:
    """The kind of engine at `uri`.

    Raises:
        ConfigError: there is none of its scheme, or it has a password.
    """
    parts = _split(uri, whose)
    for kind, schemes in _SCHEMES.items():
        if parts.scheme in schemes:
            if parts.password:
                raise ConfigError(
                    f"{whose}: no password in the engine's address; say where it is: "
                    "--option password_env=ACCEL_SOURCE_... or password_file=/path"
                )
            return kind
    raise ConfigError(
        f"{whose}: an engine's address begins with one of "
        f"{', '.join(scheme + '://' for scheme in ALL_SCHEMES)}"
    )


def _split(uri: str, whose: str) -> SplitResult:
    try:
        parts = urlsplit(uri)
        _ = parts.port
    except ValueError as error:
        raise ConfigError(
            f"{whose}: an engine's address is scheme://host:port, with a port up to 65535"
        ) from error
    return parts


def engine_settings(spec: FallbackSpec, whose: str) -> EngineSettings:
    """
    Raises:
        ConfigError: an option is unknown, missing or wrong.
    """
    if spec.engine not in _SCHEMES:
        raise ConfigError(
            f"{whose}: unknown fallback engine {spec.engine!r}; known engines: "
            f"{', '.join(_SCHEMES)}"
        )
    for name, _ in spec.options:
        if name not in OPTIONS:
            hint = did_you_mean(name, OPTIONS) or f"; known options: {', '.join(OPTIONS)}"
            raise ConfigError(f"{whose}: a fallback has no option {name!r}{hint}")
    parts = _split(spec.option("uri"), whose)
    if parts.scheme not in _SCHEMES[spec.engine]:
        raise ConfigError(
            f"{whose}: the fallback's uri must begin with one of "
            f"{', '.join(scheme + '://' for scheme in _SCHEMES[spec.engine])}"
        )
    if parts.username or parts.password:
        raise ConfigError(
            f"{whose}: no credentials in the fallback's uri; use user and password_env "
            "or password_file"
        )
    variable = spec.option("password_env")
    if variable and not variable.startswith(PASSWORD_PREFIX):
        raise ConfigError(f"{whose}: password_env must begin with {PASSWORD_PREFIX}")
    size = spec.option("pool_size", "8")
    if not size.isdecimal() or not 1 <= int(size) <= 64:
        raise ConfigError(f"{whose}: pool_size is a number from 1 to 64, not {size!r}")
    return EngineSettings(
        kind=spec.engine,
        uri=spec.option("uri"),
        user=spec.option("user"),
        password_env=variable,
        password_file=spec.option("password_file"),
        tls_ca_file=spec.option("tls_ca_file"),
        pool_size=int(size),
    )

"""Settings: frozen records built once per process from a TOML file and the environment.

`ACCEL_CONFIG` names the file; `ACCEL_<SECTION>_<FIELD>` overrides one value, for example
`ACCEL_STORE_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379`.
"""

from __future__ import annotations

import os
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from accel_dask.errors import ConfigError


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """Certificates of both ends of a connection, by the names of their PEM files."""

    ca_file: str = ""
    """Certificate of the authority that signed the other end's certificate."""
    cert_file: str = ""
    """This end's certificate."""
    key_file: str = ""
    """The key of `cert_file`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSettings:
    """How to reach the state store, etcd."""

    endpoints: tuple[str, ...] = ("127.0.0.1:2379",)
    """`host:port` of every etcd member."""
    prefix: str = "/accel/default/v1"
    """All keys of this cluster lie under it."""
    ca_file: str = ""
    """Certificate of the authority that signed the other end's certificate."""
    cert_file: str = ""
    """This end's certificate."""
    key_file: str = ""
    """The key of `cert_file`."""
    user: str = ""
    """Name of the etcd user; empty: etcd asks for none."""
    password: str = ""
    """Password of `user`. `password_file` keeps it out of this file."""
    password_file: str = ""
    """File with the password, in place of `password`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterSettings:
    """The control loop."""

    lease_seconds: float = 5.0
    """Another master leads this long after the last one ended; after one that hangs, in half a
    minute more."""
    tick_seconds: float = 1.0
    """The loop runs at every change, and at least this often."""
    load_attempts: int = 3
    """How often a shard's load is tried on a host before the epoch fails."""
    idle_host_seconds: float = 600.0
    """How long an epoch waits for a host that has free threads and begins no load; then it
    fails."""
    plan_seconds: float = 600.0
    """Time limit for listing and planning a snapshot of a source, after which the publish fails.
    Database sources are limited by their option `seconds` instead."""
    validate_seconds: float = 60.0
    """How long an epoch waits for its executors to come up; then it fails."""
    retire_grace_seconds: float = 0.0
    """A replaced epoch is kept at least this long after all gateways moved on."""
    merge_after_seconds: float = 300.0
    """A dataset without a refresh for so long is at rest: its small shards are merged, and served
    as a new epoch of the same snapshot. Others get merged shards with their next refresh."""
    keep_failed: int = 5
    """FAILED epochs kept per dataset, for their reasons."""
    residency_seconds: float = 30.0
    """How often heat is collected from gateways, and shards of datasets with `cold=allow` are moved
    between memory and their source; 0: never, they stay as they were published."""
    turnover_per_hour: float = 1.0
    """The part of a tenant's shard bytes that shards of more benefit may displace in an hour."""
    pin_snapshots: bool = True
    """Tag a snapshot at its source while an epoch of it is held."""
    extract_dir: str = ""
    """Where data of databases is put for hosts to load: a directory, or a place in an object store
    such as `s3://bucket/extracts`. The master writes there, all hosts read there, and no other
    cluster does. Clusters on one machine have one of their own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSettings:
    """A worker host."""

    shard_dir: str = ""
    """Directory of the shard files; empty: one under /dev/shm, or on disk with a warning."""
    spill_dir: str = ""
    """Where loaders may spill a sort; empty: under the temporary directory."""
    memory_bytes: int = 0
    """Memory for shard files and executors together; 0: half of the machine's memory."""
    host: str = "127.0.0.1"
    """Address that executors listen on and gateways reach."""
    lease_seconds: float = 10.0
    """A host that is silent for so long is taken for lost."""
    executor_grace_seconds: float = 300.0
    """How long an executor serves on without a renewed lease."""
    loader_memory_bytes: int = 1024 * 1024 * 1024
    """Memory of DuckDB in one loader."""
    load_stall_seconds: float = 300.0
    """A load that neither computes nor writes for so long, as where its source hangs, is ended."""
    drain_seconds: float = 30.0
    """A replaced executor ends when its last query has, or after this."""
    enforcement: str = "auto"
    """What holds processes to their budgets: `cgroup`, `nice`, `none`; `auto`: control groups if
    they can be made here, else nice values and a watch over memory."""
    cpu_policy: str = "adaptive"
    """How tenants share the CPU: `fixed` weights, `adaptive` (a tenant beyond its entitlement has
    a low weight for a while), `none`."""
    cgroup: str = ""
    """Directory of an empty version 2 control group delegated to the host; empty: its own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewaySettings:
    """A gateway."""

    host: str = "127.0.0.1"
    """Address that clients connect to."""
    port: int = 31337
    """Port of Flight SQL."""
    postgres: bool = False
    """Whether the gateway also serves the PostgreSQL protocol."""
    postgres_port: int = 15432
    """Port for the PostgreSQL protocol."""
    mysql: bool = False
    """Whether the gateway also serves the MySQL protocol. Requires the `mysql` extra."""
    mysql_port: int = 13306
    """Port for the MySQL protocol."""
    max_connections: int = 4096
    """Connections of all tenants to one gateway of PostgreSQL's or MySQL's protocol."""
    max_tenant_connections: int = 1024
    """How many of `max_connections` one tenant may have."""
    login_seconds: float = 20.0
    """How long such a connection may take to log in."""
    metrics_port: int = 0
    """Prometheus metrics over HTTP; 0: none."""
    lease_seconds: float = 10.0
    """A gateway that is silent for so long is taken for lost."""
    concurrency: int = 64
    """Queries of all tenants that run at once; beyond, tenants take turns by their weights."""
    cache_entries_per_tenant: int = 1000
    """Maximum number of translations and plans that a gateway caches for one tenant."""
    cache_bytes_per_tenant: int = 32 * 1024 * 1024
    """Maximum estimated size of the translations and plans that a gateway caches for one tenant."""
    retry_seconds: float = 5.0
    """How long a gateway retries a query while the executors that it needs are unavailable."""
    token_seconds: float = 0.0
    """Life of a session's bearer token, which is renewed while it is used; 0: as long as the user's
    token. Drivers log in once per connection, so one that rests for longer is dead for good."""
    frozen_serving_seconds: float = 3600.0
    """How long to serve from the last routing table while the store is unreachable."""
    tls_cert_file: str = ""
    """The gateway's certificate for clients; empty: no TLS."""
    tls_key_file: str = ""
    """The key of `tls_cert_file`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WebSettings:
    """Pages and metrics over HTTP: the scheduler's, and what gateways serve on `metrics_port`."""

    token_file: str = ""
    """File with the token that these pages ask for; empty: only requests of the same machine are
    answered."""
    publish_token_file: str = ""
    """File with the token of the webhook that asks for publishes; empty: there is no webhook."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Everything, by section."""

    store: StoreSettings = field(default_factory=StoreSettings)
    master: MasterSettings = field(default_factory=MasterSettings)
    host: HostSettings = field(default_factory=HostSettings)
    gateway: GatewaySettings = field(default_factory=GatewaySettings)
    web: WebSettings = field(default_factory=WebSettings)
    dask: TlsFiles = field(default_factory=TlsFiles)
    """Certificates by which commands reach Dask's scheduler; empty: those of Dask's own
    configuration."""


def load_settings(
    file: str | Path | None = None, environ: Mapping[str, str] | None = None
) -> Settings:
    """Settings from `file` (default: what `ACCEL_CONFIG` names, else none) and `environ`.

    Raises:
        ConfigError: the file cannot be read, or a value is unknown or of another type.
    """
    environ = os.environ if environ is None else environ
    file = file or environ.get("ACCEL_CONFIG")
    values: dict[str, dict[str, Any]] = {}
    if file:
        try:
            values = tomllib.loads(Path(file).read_text(encoding="utf-8"))
        except (OSError, tomllib.TOMLDecodeError) as error:
            raise ConfigError(f"cannot read settings from {file}: {error}") from error
    for section in (f.name for f in _fields(Settings)):
        for name in _field_names(section):
            value = environ.get(f"ACCEL_{section}_{name}".upper())
            if value is not None:
                parsed: Any = value.split(",") if name == "endpoints" else value
                values.setdefault(section, {})[name] = parsed
    _refuse_unknown(values, file)
    try:
        return msgspec.convert(values, Settings, strict=False)
    except msgspec.ValidationError as error:
        raise ConfigError(f"bad setting in {file or 'the environment'}: {error}") from error


def content_of(file: str, what: str) -> bytes:
    """All of `file`, which a setting names for `what`.

    Raises:
        ConfigError: it cannot be read.
    """
    try:
        return Path(file).read_bytes()
    except OSError as error:
        raise ConfigError(f"cannot read {what}: {error}") from error


def text_in(file: str, what: str) -> str:
    """The text in `file`, without what is blank around it.

    Raises:
        ConfigError: it cannot be read, or is no text.
    """
    try:
        return content_of(file, what).decode().strip()
    except UnicodeDecodeError as error:
        raise ConfigError(f"cannot read {what}: {file} holds something else than text") from error


def settings_to_toml(settings: Settings) -> str:
    """`settings` as a file that `load_settings` reads back. It may hold a password."""
    lines = []
    for section, values in msgspec.to_builtins(settings).items():
        lines.append(f"[{section}]")
        for name, value in values.items():
            # JSON strings, numbers, booleans and lists are TOML as well.
            lines.append(f"{name} = {msgspec.json.encode(value).decode()}")
        lines.append("")
    return "\n".join(lines)


def _fields(cls: type) -> tuple[msgspec.inspect.Field, ...]:
    info = msgspec.inspect.type_info(cls)
    assert isinstance(info, msgspec.inspect.DataclassType)
    return info.fields


def _field_names(section: str) -> tuple[str, ...]:
    by_name = {f.name: f.type for f in _fields(Settings)}
    info = by_name[section]
    assert isinstance(info, msgspec.inspect.DataclassType)
    return tuple(f.name for f in info.fields)


def _refuse_unknown(values: Mapping[str, Mapping[str, Any]], file: object) -> None:
    sections = {f.name for f in _fields(Settings)}
    for section, fields in values.items():
        if section not in sections:
            known = ", ".join(sorted(sections))
            raise ConfigError(f"{file}: unknown section [{section}]; known sections: {known}")
        for name in fields:
            if name not in _field_names(section):
                raise ConfigError(
                    f"{file}: unknown setting {name} in [{section}]; "
                    f"known settings: {', '.join(_field_names(section))}"
                )

"""Immutable settings, loaded once per process from a TOML file and the environment.

`ACCEL_CONFIG` names the file. `ACCEL_<SECTION>_<FIELD>` overrides a single value, for example
`ACCEL_STORE_ENDPOINTS=10.0.0.1:2379,10.0.0.2:2379`. A relative path in the file is relative
to the file's directory.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec

from accel_dask.errors import ConfigError


class Role(StrEnum):
    """A part of the cluster that a machine can run."""

    MASTER = "master"
    WORKER = "worker"
    GATEWAY = "gateway"


@dataclass(frozen=True, slots=True, kw_only=True)
class ServeSettings:
    """The `accel-dask serve` command."""

    roles: tuple[Role, ...] = ()
    """Roles to run if the command line names none: any of `master`, `worker` and `gateway`."""
    frozen_seconds: float = 15.0
    """A process that stays stopped for this long, as by SIGSTOP or a debugger, is killed and
    restarted. A process that is only slow is never killed. 0 turns this off. The setting also
    applies to `accel-dask up`.
    """

    def __post_init__(self) -> None:
        if not self.frozen_seconds >= 0:
            raise ConfigError(f"serve.frozen_seconds must be 0 or more, not {self.frozen_seconds}.")


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """Paths of the PEM files for a mutual TLS connection."""

    ca_file: str = ""
    """CA certificate that is used to verify the peer."""
    cert_file: str = ""
    """Certificate that this process presents to the peer."""
    key_file: str = ""
    """Private key for `cert_file`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSettings:
    """Connection to the metastore, which is an etcd cluster."""

    endpoints: tuple[str, ...] = ("127.0.0.1:2379",)
    """The `host:port` address of each etcd member."""
    prefix: str = "/accel/default/v1"
    """Prefix of all etcd keys that belong to this cluster."""
    ca_file: str = ""
    """CA certificate that is used to verify the peer."""
    cert_file: str = ""
    """Certificate that this process presents to the peer."""
    key_file: str = ""
    """Private key for `cert_file`."""
    user: str = ""
    """User name for etcd. Leave empty if etcd authentication is disabled."""
    password: str = ""
    """Password for `user`. Use `password_file` to keep it out of the settings file."""
    password_file: str = ""
    """File that contains the password, as an alternative to `password`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterSettings:
    """The master, which decides which shards are loaded on which hosts."""

    host: str = "127.0.0.1"
    """Name or IP address on which `accel-dask serve` starts the master and its etcd member. With
    0.0.0.0, workers connect to the address from which this machine reaches etcd.
    """
    port: int = 8786
    """Port of the master's Dask scheduler."""
    http_port: int = 8787
    """HTTP port for the status pages, metrics, health checks and the publish webhook."""
    etcd_peers: tuple[str, ...] = ()
    """The peer addresses of all etcd members, as `host:port`. Members connect to each other at
    these addresses. If set, `accel-dask serve` runs this machine's member, with the certificate
    from `[store]`.
    """
    etcd_port: int = 2379
    """Port on which this master's etcd member accepts clients."""
    etcd_join: bool = False
    """Whether this master's etcd member joins a running etcd cluster instead of creating a new one.
    Set this to replace a member whose data was lost. The setting is ignored if the member already
    has data.
    """
    data_dir: str = "/var/lib/accel-dask"
    """Directory for the data of this master's etcd member. It must be on a persistent disk."""
    lease_seconds: float = 5.0
    """Time until another master takes over from a failed leader. A leader has failed if it exits,
    freezes or loses its connection to the metastore. If the leader stays connected but makes no
    progress, the takeover takes 10 seconds longer.
    """
    tick_seconds: float = 1.0
    """Maximum interval between runs of the control loop. The loop also runs after every change."""
    load_attempts: int = 3
    """Number of times that a host tries to load a shard. If all attempts fail, the epoch fails."""
    idle_host_seconds: float = 600.0
    """Time limit for a host to start loading an epoch's shards. The limit applies only if the host
    has free threads. If the host starts no load within this time, the epoch fails.
    """
    plan_seconds: float = 600.0
    """Time limit for listing and planning a source's snapshot. If it is exceeded, the publish
    fails. For a database source, the dataset's option named `seconds` sets the limit instead.
    """
    validate_seconds: float = 60.0
    """An epoch fails if its executors do not start within this time."""
    check_seconds: float = 600.0
    """An epoch fails if its dataset's declared checks have not finished within this time."""
    reach_seconds: float = 10.0
    """Time limit for gateways to connect to a new epoch's executors. The epoch fails if more than
    half of the gateways cannot connect in this time. The same limit applies to connecting to a
    host's executor when replicas move to that host. With 0, the master does not check whether
    gateways can reach new executors.
    """
    retire_grace_seconds: float = 0.0
    """Minimum time that a replaced epoch stays loaded after all gateways have switched to the new
    epoch.
    """
    merge_after_seconds: float = 300.0
    """Maximum time before queries start to use newly merged shards. Normally, queries switch to
    merged shards at the dataset's next refresh. If there is no refresh within this time, the master
    serves the merged shards as a new epoch of the same snapshot.
    """
    keep_failed: int = 5
    """Number of FAILED epochs to retain for each dataset. They are useful for troubleshooting."""
    residency_seconds: float = 30.0
    """How often the master chooses which shards to keep in memory. This applies only to datasets
    with `cold=allow`. The master collects access statistics from the gateways, and then loads or
    evicts shards. With 0, the shards that were loaded by the publish stay in memory, and no others
    are loaded.
    """
    turnover_per_hour: float = 1.0
    """Limits how fast shards in memory are replaced by more useful shards. The value is the
    fraction of a tenant's shard memory that can be replaced per hour.
    """
    rebalance_seconds: float = 60.0
    """Pause between two rebalancing moves. The master moves replicas to balance the hosts' load and
    to spread each shard across zones. A new host must run for this long before it receives
    replicas. With 0, replicas move only to drain a host.
    """
    scale_in_seconds: float = 600.0
    """Time limit for moving a worker's replicas to other hosts when Dask retires the worker. If the
    limit is exceeded, the worker is not retired.
    """
    target_utilization: float = 0.7
    """The target utilization of the hosts' memory and cores, as a fraction. Autoscalers aim for
    this value. It determines Dask's adaptive target and the metric `accel_hosts_desired`.
    """
    automatic_rollups: bool = True
    """Whether the master creates and drops rollups according to the queries that tenants run.
    Turning this off drops the existing automatic rollups.
    """
    pin_snapshots: bool = True
    """Whether to tag snapshots at the source while they are in use. A tag protects the snapshot's
    files from expiry.
    """
    extract_dir: str = ""
    """Location for data extracted from databases, CSV files and JSON lines: a directory, or an
    object store URL such as `s3://bucket/extracts`. The master needs write access to this location,
    and all hosts need read access. Do not share it between clusters. A local cluster sets this
    automatically.
    """

    def __post_init__(self) -> None:
        if not 0 < (value := self.target_utilization) <= 1:
            raise ConfigError(
                f"master.target_utilization must be greater than 0 and at most 1, but is {value}."
            )
        for peer in self.etcd_peers:
            if not peer.rpartition(":")[2].isdecimal():
                raise ConfigError(
                    "master.etcd_peers must list addresses of the form HOST:PORT, but contains "
                    f"{peer!r}."
                )


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSettings:
    """A worker host, which stores shards and runs executors."""

    name: str = ""
    """Name of the host, which must be unique in the cluster and the same after a restart. If empty,
    `accel-dask serve` uses the machine's host name.
    """
    dask_ports: str = "8790-8799"
    """Range of ports for the Dask worker and its nanny process under `accel-dask serve`. Each needs
    one port. If empty, any free ports are used.
    """
    concurrent_loads: int = 2
    """Number of shards that the host loads concurrently. Applies only to `accel-dask serve`."""
    shard_dir: str = ""
    """Directory for shard files. If empty, a directory under /dev/shm is used. If that is not
    possible, the host uses a directory on disk and issues a warning.
    """
    spill_dir: str = ""
    """Directory where loaders spill large sorts and divide rows into buckets. If empty, the
    temporary directory is used.
    """
    memory_bytes: int = 0
    """Total memory for shard files and executors. With 0, half of the machine's memory is used."""
    host: str = "127.0.0.1"
    """Name or IP address that executors listen on. Gateways must be able to reach it. With 0.0.0.0,
    `accel-dask serve` uses the address from which this machine reaches etcd.
    """
    executor_ports: str = ""
    """Range of ports that executors listen on, such as `31400-32767`. Each executor needs one port,
    even while it is suspended. A tenant has up to two executors, and more while they are being
    replaced. If empty, the operating system chooses any free port.
    """
    http_port: int = 0
    """HTTP port for `/healthz`, `/readyz` and Prometheus metrics. With 0, no port is opened."""
    lease_seconds: float = 10.0
    """A host is considered lost if it does not renew its lease for this long."""
    zone: str = ""
    """The host's failure domain, such as an availability zone or a rack. The replicas of a shard
    are placed in different zones where possible.
    """
    shutdown_seconds: float = 120.0
    """Time limit for moving the host's replicas to other hosts after SIGTERM. With 0, the host
    stops without moving them.
    """
    loader_memory_bytes: int = 1024 * 1024 * 1024
    """DuckDB memory limit for each loader."""
    load_stall_seconds: float = 300.0
    """A load is aborted if it makes no progress for this long, for example because the source
    hangs. Progress means using CPU time or writing data.
    """
    drain_seconds: float = 30.0
    """Maximum time that a replaced executor gets to finish its running queries."""
    enforcement: str = "auto"
    """How CPU and memory budgets are enforced: `cgroup`, `nice`, `none` or `auto`. `auto` uses
    control groups if they are available. Otherwise, it sets nice values and monitors memory use.
    """
    cpu_policy: str = "adaptive"
    """How tenants share the CPU. With `fixed`, the CPU is divided according to the tenants'
    weights. `adaptive` does the same, but temporarily lowers the weight of a tenant that exceeds
    its share. With `none`, no sharing rules apply.
    """
    cgroup: str = ""
    """Path of an empty cgroup v2 directory that is delegated to the host. If not set, the host uses
    the cgroup that it runs in.
    """

    def __post_init__(self) -> None:
        port_range(self.dask_ports, "host.dask_ports")
        port_range(self.executor_ports, "host.executor_ports")


MAX_WARM_SECONDS: Final = 2.0
_ORIGIN: Final = re.compile(
    r"(?!http://.*:80$|https://.*:443$)"
    r"[a-z][a-z0-9+.-]*://([a-z0-9_.-]+|\[[0-9a-f:]+\])(:[1-9][0-9]{0,4})?"
)
"""Matches a web origin in the form that browsers send: in lower case, without a default port.

Origins are compared as strings, so a setting in any other form would never match a request.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewaySettings:
    """A gateway, which accepts client connections and plans queries."""

    host: str = "127.0.0.1"
    """Address that the gateway listens on."""
    advertised_host: str = ""
    """Name or IP address that the gateway registers, if it differs from `host`. Under
    `accel-dask serve` with `host` set to 0.0.0.0, the default is the address from which this
    machine reaches etcd.
    """
    public_url: str = ""
    """Flight SQL URL for `accel-dask query`, such as a load balancer's URL. If empty, the command
    picks one of the registered gateways.
    """
    processes: int = 1
    """Number of gateway processes that `accel-dask serve` runs on the same ports. One process uses
    about one core. The limits and caches in this section apply to each process.
    """
    port: int = 31337
    """Port for Flight SQL, which every gateway serves."""
    postgres: bool = False
    """Whether the gateway also serves the PostgreSQL protocol."""
    postgres_port: int = 15432
    """Port for the PostgreSQL protocol."""
    mysql: bool = False
    """Whether the gateway also serves the MySQL protocol. Requires the `mysql` extra."""
    mysql_port: int = 13306
    """Port for the MySQL protocol."""
    http: bool = True
    """Whether the gateway also serves HTTP: the API, the web console and MCP."""
    http_port: int = 18080
    """Port for HTTP."""
    http_origins: tuple[str, ...] = ()
    """Origins of the web applications that may call the HTTP API from a browser, such as
    `https://app.example.com`. The value `*` allows all origins.
    """
    http_max_request_bytes: int = 1024 * 1024
    """Maximum size of the body of an HTTP request."""
    max_subscriptions: int = 10_000
    """Maximum number of open subscriptions at one gateway."""
    max_tenant_subscriptions: int = 5000
    """Maximum number of open subscriptions of one tenant at one gateway. Users who have few
    subscriptions can exceed it by an eighth in total.
    """
    max_tiles: int = 64
    """Maximum number of statements (*tiles*) in one batch or subscription."""
    max_tile_bytes: int = 1024 * 1024
    """Maximum size of the result of one statement in a batch or subscription. It is measured as
    JSON over HTTP, and as Arrow data in the Python client.
    """
    subscription_bytes_per_tenant: int = 128 * 1024 * 1024
    """Maximum memory for the SQL and the results of the queries in one tenant's subscriptions. A
    query that several subscriptions share counts once. Users who have little memory can exceed the
    limit by an eighth in total.
    """
    subscription_refresh_seconds: float = 60.0
    """How often a subscribed query is rerun if its result can change while the data stays the same,
    for example because the query calls `now()`.
    """
    subscription_heartbeat_seconds: float = 15.0
    """How long a subscription can be idle before the gateway sends a heartbeat."""
    upload_dir: str = ""
    """Location of the datasets that users upload: a directory, or an object store URL such as
    `s3://bucket/uploads`. All gateways need write access to this location, and the masters and
    hosts need read access. If not set, uploads are disabled. A local cluster sets this
    automatically.
    """
    max_upload_bytes: int = 2 * 1024 * 1024 * 1024
    """Maximum size of one upload, measured in Arrow buffers."""
    upload_bytes_per_tenant: int = 8 * 1024 * 1024 * 1024
    """Maximum total size of one tenant's Parquet files in `upload_dir`."""
    max_uploaded_datasets: int = 100
    """Maximum number of uploaded datasets of one tenant."""
    max_uploads: int = 8
    """Maximum number of concurrent uploads at one gateway."""
    max_tenant_uploads: int = 2
    """Maximum number of concurrent uploads of one tenant at one gateway."""
    upload_seconds: float = 1800.0
    """Time limit for receiving an upload and waiting until it is served."""
    max_connections: int = 4096
    """Maximum total number of PostgreSQL and MySQL connections to one gateway."""
    max_tenant_connections: int = 1024
    """Maximum total number of PostgreSQL and MySQL connections from one tenant to one gateway.
    Users who have few connections can exceed it by an eighth in total.
    """
    login_seconds: float = 20.0
    """Time limit for a PostgreSQL or MySQL client to log in after connecting."""
    metrics_port: int = 0
    """HTTP port for `/healthz`, `/readyz` and Prometheus metrics. With 0, no port is opened."""
    lease_seconds: float = 10.0
    """A gateway is considered lost if it does not renew its lease for this long."""
    concurrency: int = 64
    """Maximum number of concurrent queries in one gateway. Further queries are queued, and tenants
    are served in proportion to their weights.
    """
    cache_entries_per_tenant: int = 4000
    """Maximum number of translated and compiled statements that a gateway caches for one tenant."""
    cache_bytes_per_tenant: int = 256 * 1024 * 1024
    """Maximum estimated size of a tenant's translated and compiled statements in a gateway."""
    result_cache: bool = True
    """Whether the gateway caches query results. The `result_cache_bytes` quota sets the size.
    Without the cache, the tiles of a dashboard share no scans either.
    """
    warm_seconds: float = 2.0
    """How long a gateway can delay its switch to a new epoch. The gateway uses this time to
    recompute popular cached results on the new epoch. The value can be at most 2. With 0, the
    gateway switches immediately.
    """
    verify_cpu_percent: float = 1.0
    """Limit on a gateway's average CPU use for verifying results, as a percentage of one core. The
    gateway takes a sample of cached results and rollup results, and recomputes them from the rows.
    The executors' CPU time counts toward the limit. With 0, nothing is verified.
    """
    compile_cpu_percent: float = 2.0
    """Maximum percentage of a gateway's time spent on parsing one tenant's large, uncached
    statements. If a tenant exceeds this limit, the gateway delays that tenant's large statements.
    The limit applies only while other tenants are active.
    """
    retry_seconds: float = 5.0
    """How long a gateway retries a query while the executors that it needs are unavailable."""
    token_seconds: float = 0.0
    """Lifetime of a Flight SQL session token. The token is renewed while the session is in use. If
    a connection is idle for longer than this lifetime, its token expires. The connection must then
    be reopened, because drivers do not log in again. If this setting is 0, a session has no
    lifetime of its own. It ends when the user's login token expires.
    """
    shutdown_delay_seconds: float = 0.0
    """How long a gateway keeps accepting connections after SIGTERM. During this time, it reports
    that it is not ready. Set this to the time that the load balancer needs to notice a failed
    readiness check.
    """
    drain_seconds: float = 10.0
    """Maximum time that running queries get to finish at shutdown, after `shutdown_delay_seconds`.
    """
    frozen_serving_seconds: float = 3600.0
    """How long queries continue while the metastore is unreachable. Hosts adopt the highest value
    of all gateways. A gateway stops earlier if hosts report that its routing table is out of date.
    This is also the longest time for which a gateway that is cut off can miss a revocation.
    """
    tls_cert_file: str = ""
    """TLS certificate that the gateway presents to clients. If set, all protocols require TLS."""
    tls_key_file: str = ""
    """Private key for `tls_cert_file`."""
    tls_ca_file: str = ""
    """CA certificate for verifying a gateway. It is used by commands such as `accel-dask query`. If
    empty, the system's trust store is used.
    """

    def __post_init__(self) -> None:
        for name in (
            "processes",
            "cache_entries_per_tenant",
            "cache_bytes_per_tenant",
            "compile_cpu_percent",
            "http_max_request_bytes",
            "upload_seconds",
        ):
            if not (value := getattr(self, name)) > 0:
                raise ConfigError(f"gateway.{name} must be greater than 0, but is {value}.")
        for name, limit in (("warm_seconds", MAX_WARM_SECONDS), ("verify_cpu_percent", 100)):
            if not 0 <= (value := getattr(self, name)) <= limit:
                raise ConfigError(
                    f"gateway.{name} must be between 0 and {limit:g}, but is {value}."
                )
        for origin in self.http_origins:
            if origin != "*" and not _ORIGIN.fullmatch(origin):
                raise ConfigError(
                    f"gateway.http_origins contains {origin!r}, which is not an origin. Write it "
                    "in lowercase and without a path, a trailing slash or a default port, as in "
                    "https://app.example.com or http://localhost:5173. To allow all origins, "
                    "write *."
                )


@dataclass(frozen=True, slots=True, kw_only=True)
class WebSettings:
    """Access control for the scheduler's HTTP pages, and for the metrics of all processes."""

    token_file: str = ""
    """File that contains the token required for pages and metrics. If not set, only requests from
    the same machine are accepted.
    """
    publish_token_file: str = ""
    """File that contains the token required by the publish webhook. If not set, the webhook is
    disabled.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSettings:
    """The log that every process writes to standard error."""

    format: str = "text"
    """The format of the log: `text`, or `json` for one JSON object per line."""
    level: str = "INFO"
    """The lowest level that is logged: `DEBUG`, `INFO`, `WARNING` or `ERROR`. With `DEBUG`,
    gateways log a line for each query.
    """

    def __post_init__(self) -> None:
        if self.format not in {"text", "json"}:
            raise ConfigError(f"log.format must be text or json, but is {self.format!r}.")
        if self.level.upper() not in {"DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL"}:
            raise ConfigError(
                f"log.level must be DEBUG, INFO, WARNING or ERROR, but is {self.level!r}."
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class TracingSettings:
    """OpenTelemetry tracing of queries. Gateways export the traces. Requires the `otel` extra."""

    endpoint: str = ""
    """URL of an OTLP/HTTP collector, such as `http://collector:4318`. If not set, tracing is
    disabled.
    """
    sample_ratio: float = 0.01
    """Fraction of queries that are traced, from 0 to 1. If a query has a `traceparent`, the
    client's sampling decision applies instead.
    """
    tenant_traces_per_second: int = 100
    """Maximum number of queries that a gateway traces per second for one tenant."""
    service_name: str = "accel-dask"
    """Prefix of the service names. The full names end in `-gateway` or `-executor`."""

    def __post_init__(self) -> None:
        if self.endpoint and not self.endpoint.startswith(("http://", "https://")):
            raise ConfigError("tracing.endpoint must begin with http:// or https://.")
        if not 0 <= self.sample_ratio <= 1:
            raise ConfigError(
                f"tracing.sample_ratio must be between 0 and 1, but is {self.sample_ratio}."
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryLogSettings:
    """The query log and the audit log, which gateways write as Parquet files."""

    log_dir: str = ""
    """Location of the files: a directory, or an object store URL such as `s3://bucket/log`. All
    gateways must use the same location, so gateways on several machines need an object store or a
    shared file system. If not set, nothing is logged. A local cluster sets this automatically.
    """
    redact_literals: bool = False
    """If true, statements are logged without their literals and comments, and error messages are
    not logged.
    """
    audit_key_file: str = ""
    """File that contains the key for the audit log's hash chains, which reveal whether the log has
    been altered. The key must have at least 32 characters. If not set, anyone who can write the
    log's files can hide a change by recomputing the hashes.
    """
    flush_seconds: float = 5.0
    """How often a gateway writes its buffered log rows. If the gateway is killed, the buffered rows
    are lost.
    """
    buffer_bytes_per_tenant: int = 16 * 1024 * 1024
    """Maximum estimated size of the rows that a gateway buffers for one tenant before writing them.
    The limit applies separately to the query log and the audit log. Further rows are discarded and
    counted.
    """
    retention_days: int = 30
    """Number of days for which the rows of `system.queries` are retained."""
    audit_retention_days: int = 400
    """Number of days for which the rows of `system.audit` are retained."""
    usage_retention_days: int = 400
    """Number of days for which the rows of `system.usage` are retained."""
    max_bytes_per_tenant: int = 1024 * 1024 * 1024
    """Maximum size of one tenant's files for `system.queries`. Once an hour, the oldest files are
    deleted to meet this limit.
    """

    def __post_init__(self) -> None:
        for name in (
            "flush_seconds",
            "buffer_bytes_per_tenant",
            "retention_days",
            "audit_retention_days",
            "usage_retention_days",
            "max_bytes_per_tenant",
        ):
            if not (value := getattr(self, name)) > 0:
                raise ConfigError(f"query_log.{name} must be greater than 0, but is {value}.")


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardStoreSettings:
    """The shard store, which keeps durable copies of shard and rollup files."""

    store_dir: str = ""
    """Location of the copies: a directory, or an object store URL such as `s3://bucket/shards`. All
    masters and hosts need read and write access to the same location. Do not share it between
    clusters. If not set, no copies are kept. A local cluster sets this automatically.
    """
    max_bytes: int = 20 * 1024 * 1024 * 1024
    """Size limit of the store. The copies of older epochs are deleted to meet it. The copies of
    files that are in memory, and those that the latest backup needs, are always kept.
    """
    keep_epochs: int = 2
    """Number of replaced epochs of each dataset that the store keeps for `rollback`."""

    def __post_init__(self) -> None:
        for name in ("max_bytes", "keep_epochs"):
            if (value := getattr(self, name)) < 0:
                raise ConfigError(f"shard_store.{name} must not be negative, but is {value}.")


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """All settings, with one attribute per section of the settings file."""

    serve: ServeSettings = field(default_factory=ServeSettings)
    store: StoreSettings = field(default_factory=StoreSettings)
    master: MasterSettings = field(default_factory=MasterSettings)
    host: HostSettings = field(default_factory=HostSettings)
    gateway: GatewaySettings = field(default_factory=GatewaySettings)
    web: WebSettings = field(default_factory=WebSettings)
    log: LogSettings = field(default_factory=LogSettings)
    tracing: TracingSettings = field(default_factory=TracingSettings)
    query_log: QueryLogSettings = field(default_factory=QueryLogSettings)
    shard_store: ShardStoreSettings = field(default_factory=ShardStoreSettings)
    dask: TlsFiles = field(default_factory=TlsFiles)
    """Certificates for Dask's connections. They are used by `accel-dask serve` and the other
    commands. If not set, Dask's own configuration applies.
    """
    executor_tls: TlsFiles = field(default_factory=TlsFiles)
    """Mutual TLS certificates for connections to executors, whether from gateways or from other
    executors. The certificate must be valid for the name `accel-dask-executor`. Its CA must not be
    trusted by Dask or etcd. If not set, the connections are not encrypted.
    """


def load_settings(
    file: str | Path | None = None, environ: Mapping[str, str] | None = None
) -> Settings:
    """Load the settings file, then apply the overrides in `environ`.

    `file` defaults to the value of `ACCEL_CONFIG`.

    Raises:
        ConfigError: If the file cannot be read, or a setting is unknown or has the wrong type.
    """
    environ = os.environ if environ is None else environ
    file = file or environ.get("ACCEL_CONFIG")
    values: dict[str, dict[str, Any]] = {}
    if file:
        try:
            values = tomllib.loads(Path(file).read_text(encoding="utf-8"))
        except (OSError, UnicodeDecodeError, tomllib.TOMLDecodeError) as error:
            raise ConfigError(f"Cannot read settings from {file}: {error}") from error
        _reject_unknown(values, file)
        _resolve_paths(values, Path(file).absolute().parent)
    defaults = Settings()
    for section in (f.name for f in _fields(Settings)):
        for name in _field_names(section):
            value = environ.get(f"ACCEL_{section}_{name}".upper())
            if value is not None:
                is_list = isinstance(getattr(getattr(defaults, section), name), tuple)
                parsed: Any = [item for item in value.split(",") if item] if is_list else value
                values.setdefault(section, {})[name] = parsed
    try:
        settings = msgspec.convert(values, Settings, strict=False)
    except msgspec.ValidationError as error:
        raise ConfigError(f"Invalid setting in {file or 'the environment'}: {error}") from error
    _check_ports(settings)
    return settings


def _check_ports(settings: Settings) -> None:
    for section, values in msgspec.to_builtins(settings).items():
        for name, value in values.items():
            if name.rpartition("_")[2] == "port" and not 0 <= value < 2**16:
                raise ConfigError(f"{section}.{name} must be between 0 and 65535, but is {value}.")


def port_range(text: str, name: str) -> range:
    """Parse `text` as one port or a range of ports, such as `31400-32767`.

    The result is empty if `text` is empty. `name` identifies the setting in error messages.

    Raises:
        ConfigError: If `text` is not a valid range of ports.
    """
    if not text:
        return range(0)
    first, dash, last = text.partition("-")
    last = last if dash else first
    if not (first.isdecimal() and last.isdecimal() and 0 < int(first) <= int(last) < 2**16):
        raise ConfigError(
            f"{name} must be a range of ports between 1 and 65535, such as 31400-32767, but is "
            f"{text!r}."
        )
    return range(int(first), int(last) + 1)


def read_file_bytes(file: str, description: str) -> bytes:
    """Read a file whose path comes from a setting. `description` names the file in error messages.

    Raises:
        ConfigError: If the file cannot be read.
    """
    try:
        return Path(file).read_bytes()
    except OSError as error:
        raise ConfigError(f"Cannot read {description}: {error}") from error


def read_file_text(file: str, description: str) -> str:
    """Read a text file whose path comes from a setting, and strip surrounding whitespace.

    Raises:
        ConfigError: If the file cannot be read or is not UTF-8 text.
    """
    try:
        return read_file_bytes(file, description).decode().strip()
    except UnicodeDecodeError as error:
        raise ConfigError(f"Cannot read {description}: {file} is not a UTF-8 text file.") from error


def settings_to_toml(settings: Settings) -> str:
    """Return `settings` as TOML for `load_settings`. The result can contain a password."""
    return sections_to_toml(msgspec.to_builtins(settings))


def sections_to_toml(sections: Mapping[str, Mapping[str, Any]]) -> str:
    """Format `sections` as TOML. It maps each section name to that section's settings."""
    lines = []
    for section, values in sections.items():
        lines.append(f"[{section}]")
        for name, value in values.items():
            # JSON strings, numbers, booleans and lists are also valid TOML.
            lines.append(f"{name} = {msgspec.json.encode(value).decode()}")
        lines.append("")
    return "\n".join(lines)


def _resolve_paths(values: Mapping[str, dict[str, Any]], directory: Path) -> None:
    """Prefix each relative path in `values` with `directory`."""
    for section in values.values():
        for name, value in section.items():
            is_path = name.endswith(("_file", "_dir")) and isinstance(value, str)
            if is_path and value and "://" not in value and not Path(value).is_absolute():
                section[name] = str(directory / value)


@cache  # Inspecting `Settings` takes milliseconds, and is needed for each setting in a file.
def _fields(cls: type) -> tuple[msgspec.inspect.Field, ...]:
    info = msgspec.inspect.type_info(cls)
    assert isinstance(info, msgspec.inspect.DataclassType)
    return info.fields


def _field_names(section: str) -> tuple[str, ...]:
    by_name = {f.name: f.type for f in _fields(Settings)}
    info = by_name[section]
    assert isinstance(info, msgspec.inspect.DataclassType)
    return tuple(f.name for f in info.fields)


def _reject_unknown(values: Mapping[str, Any], file: object) -> None:
    sections = {f.name for f in _fields(Settings)}
    for section, fields in values.items():
        if section not in sections:
            known = ", ".join(sorted(sections))
            raise ConfigError(f"{file}: unknown section [{section}]. Valid sections: {known}.")
        if not isinstance(fields, dict):
            raise ConfigError(f"{file}: {section} must be a section. Write it as [{section}].")
        for name in fields:
            if name not in _field_names(section):
                raise ConfigError(
                    f"{file}: unknown setting {name} in [{section}]. Valid settings: "
                    f"{', '.join(_field_names(section))}."
                )

"""The records with which masters, hosts and gateways register themselves.

Every record except `ClusterMeta` is attached to a lease and is deleted when the lease ends. The
metastore revision at which a record was created is called its incarnation. Incarnations never
repeat, so they distinguish a process's current registration from its earlier ones. They can
therefore be used as fencing tokens, which reject writes made under an earlier registration.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import ClassVar, Final

from accel_dask.model.datasets.checks import CheckReport
from accel_dask.model.ids import (
    DatasetId,
    EpochNumber,
    ExecutorId,
    GatewayId,
    Path,
    Revision,
    TenantId,
    WorkerId,
)
from accel_dask.model.serving.activity import Activity, TenantLatency, TenantReuse
from accel_dask.model.versions import FIRST_PROTOCOL

_NEVER: Final = Revision(0)
_IDLE: Final = Activity()


@dataclass(frozen=True, slots=True, kw_only=True)
class AcceptedKey:
    """An additional cluster key. It can verify signatures, but is not used to create them."""

    key: str
    """The secret key, in hexadecimal."""
    until_ms: int = 0
    """The Unix time at which the key expires. It is 0 (no expiry) until the key rotation ends."""


def unexpired(keys: tuple[AcceptedKey, ...], now_ms: float) -> tuple[bytes, ...]:
    """Return the keys that are still valid at the Unix time `now_ms`."""
    return tuple(bytes.fromhex(one.key) for one in keys if not 0 < one.until_ms <= now_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterMeta:
    """The cluster's identity and keys. It changes when a backup is restored or a key is rotated."""

    KIND: ClassVar[str] = "meta"

    cluster_id: str
    format_version: int
    incarnation: int
    """A number that increases each time a backup is restored. It is 1 before the first restore.

    Revision numbers can repeat after a restore, so whatever is identified by a revision, such as a
    fencing token, also includes this number.
    """
    ticket_key: str
    """The cluster's secret key, in hexadecimal. The keys that sign tickets and bearer tokens are
    derived from it.
    """
    created_ns: int = 0
    """The Unix time at which the cluster was created. A restore preserves it."""
    first_epoch: int = 1
    """The lowest number that a new epoch can have. It is raised when a backup is restored."""
    accepted_keys: tuple[AcceptedKey, ...] = ()
    """The old or upcoming keys that are also accepted during a key rotation. See `admin.keys`."""
    shard_key: str = ""
    """The key that signs the copies in the shard store, in hexadecimal. Neither a key rotation nor
    a restore changes it, because all copies would become invalid.
    """
    is_restoring: bool = False
    """Whether the other records are incomplete, because a restore has begun and not finished."""

    @property
    def path(self) -> Path:
        return META_PATH


@dataclass(frozen=True, slots=True, kw_only=True)
class Leader:
    """The master that is currently allowed to change the cluster's state."""

    KIND: ClassVar[str] = "leader"

    master: str
    address: str
    """The address of the master's Dask scheduler."""
    elected_at_ns: int
    has_shard_store: bool = False
    """Whether the master's settings name a shard store."""

    @property
    def path(self) -> Path:
        return LEADER_PATH


@dataclass(frozen=True, slots=True, kw_only=True)
class Master:
    """A running master, which is either the leader or a standby."""

    KIND: ClassVar[str] = "master"

    master: str
    address: str
    """The address of the master's Dask scheduler."""
    version: str
    protocol: int
    dask_version: str
    is_reachable: bool = False
    """Whether a host has recently reached the master's scheduler. Hosts test this only in a cluster
    with several masters.
    """

    @property
    def path(self) -> Path:
        return master_path(self.address)


@dataclass(frozen=True, slots=True, kw_only=True)
class Worker:
    """A host that can store shards and run executors."""

    KIND: ClassVar[str] = "worker"

    worker: WorkerId
    host: str
    """The host name or address at which gateways reach this host's executors."""
    memory_bytes: int
    """The total memory available for shard files and executors."""
    cores: int
    shard_dir: str
    in_memory: bool
    """Whether the shard directory is on an in-memory file system."""
    shard_dir_bytes: int | None = None
    """How many bytes of the host's files fit in the shard directory, beside other programs' files.

    The value is None if the directory has room for about `memory_bytes` or more. See `is_full`.
    """
    storage_problem: str = ""
    """A clause that names a full or read-only directory of the host, or empty if there is none."""
    enforcement: str
    """A description of how quotas are enforced on this host."""
    zone: str = ""
    """The host's failure domain, or empty if it is unknown."""
    isolation: str = ""
    """Describes how this host keeps each executor from reading other tenants' files."""
    has_shard_store: bool = False
    """Whether the host can release shard files, and restore them from the shard store."""
    version: str
    protocol: int = FIRST_PROTOCOL
    dask_version: str = ""
    nanny_address: str = ""
    """The address of the host's Dask nanny, from which other hosts copy shard files."""
    shard_store_problem: str = ""
    """Why the host cannot use the shard store, or empty if it can or if there is no store."""

    @property
    def path(self) -> Path:
        return worker_path(self.worker)

    @property
    def is_full(self) -> bool:
        """Whether the shard directory is full or read-only. Such a host counts as draining."""
        return self.shard_dir_bytes == 0


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantLoad:
    """A tenant's concurrency limit and query counts in one gateway."""

    tenant: TenantId
    share: int
    """The number of queries that can run concurrently."""
    in_use: int
    queued: int
    shed: int
    """How many queries the concurrency limit has rejected since the gateway started."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineLoad:
    """The counts of a tenant's queries on one fallback engine, since the gateway started."""

    tenant: TenantId
    engine: str
    """The engine's protocol, address and dialect."""
    queries: int
    """The number of queries that finished on the engine."""
    failed: int
    refused: int
    """The number of queries that were not sent because the circuit breaker was open."""
    running: int
    breaker: str
    """The state of the circuit breaker: `closed`, `open` or `probing`."""
    because: str
    """The latest failure that counted toward opening the circuit breaker."""
    p50_ms: float
    p99_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Mismatch:
    """A cached result or a rollup that was found to be wrong, and has been disabled.

    It gave a different result than running the query on the dataset's rows.
    """

    tenant: TenantId
    dataset: str = ""
    """The dataset of the rollup. Empty for a cached result."""
    rollup: str = ""
    """The name of the rollup. Empty for a cached result."""
    difference: str
    """Describes how the results differed, without quoting any of their values."""


class WireProtocol(StrEnum):
    """A protocol that a gateway offers to clients."""

    FLIGHT_SQL = "flight_sql"
    POSTGRES = "postgres"
    MYSQL = "mysql"
    HTTP = "http"


@dataclass(frozen=True, slots=True, kw_only=True)
class Gateway:
    """A running gateway, with its address, routing table revision and query statistics."""

    KIND: ClassVar[str] = "gateway"

    gateway: GatewayId
    address: str
    """The Flight SQL URL. Every gateway serves Flight SQL."""
    endpoints: tuple[str, ...] = ()
    """The URLs of all protocols that the gateway serves, starting with `address`."""
    applied_revision: Revision
    """The revision of the gateway's routing table. New queries are routed with this revision or a
    later one.
    """
    latest_revision: Revision = _NEVER
    """The revision of the gateway's newest routing table.

    Queries of the tenants in `deferred` are still routed with an older table.
    """
    deferred: tuple[tuple[TenantId, Revision], ...] = ()
    """The tenants that are still routed with an earlier revision, each paired with that revision.

    A tenant is listed here while the gateway warms the tenant's caches.
    """
    mismatches: tuple[Mismatch, ...] = ()
    """The wrong results that this gateway has found. No gateway reads a rollup listed here."""
    check_reports: tuple[CheckReport, ...] = ()
    """The outcomes of the declared checks that this gateway has evaluated on VALIDATING epochs."""
    unreachable: tuple[WorkerId, ...] = ()
    """The hosts that this gateway's probes cannot reach."""
    unreached: tuple[ExecutorId, ...] = ()
    """The executors that the gateway cannot reach or has not probed yet.

    Executors on the hosts in `unreachable` are not listed here.
    """
    probed_revision: Revision = _NEVER
    """The metastore revision that the gateway's probe results cover.

    For every executor that was READY at this revision, the fields `unreachable` and `unreached`
    show whether the gateway can reach it. The value is 0 until the gateway's first probes have
    finished.
    """
    skewed_clocks: tuple[tuple[WorkerId, int], ...] = ()
    """The hosts whose clocks are skewed against the gateway's, and how many seconds each is ahead.

    The number is negative for a clock that is behind.
    """
    unservable: tuple[DatasetId, ...] | None = None
    """The datasets that this gateway cannot serve, because a shard has no reachable executor.

    The value is None if the gateway does not report this. See `model/servable.py`.
    """
    held_epochs: tuple[tuple[DatasetId, EpochNumber], ...] = ()
    """The replaced epochs that this gateway's open transactions still use."""
    life_sign_in: str = ""
    """Identifies the gateway's machine and network namespace. A process in the same namespace can
    ask the kernel whether the gateway is still running. Empty if no such check is possible. See
    `system.liveness`.
    """
    started_ns: int = 0
    """The time at which the gateway started counting queries. Older gateway versions report 0."""
    queries: int = 0
    failed: int = 0
    queries_per_second: float = 0.0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    per_tenant: tuple[tuple[str, float], ...] = ()
    """The queries per second of each tenant."""
    latencies: tuple[TenantLatency, ...] = ()
    """The latencies of the busiest tenants."""
    reuse: tuple[TenantReuse, ...] = ()
    """The busiest tenants, each with its counts of cache hits and rollup reads."""
    activity: Activity = _IDLE
    admission: tuple[TenantLoad, ...] = ()
    """The tenants with running or waiting queries, and some of the idle ones."""
    engines: tuple[EngineLoad, ...] = ()
    writes_log: bool = False
    """Whether the gateway writes the query log and the audit log."""
    log_problem: str = ""
    """A problem with writing the query log or the audit log, or empty if there is none.

    The text continues a sentence that begins with the gateway's name.
    """
    version: str = ""
    protocol: int = FIRST_PROTOCOL

    @property
    def path(self) -> Path:
        return (Gateway.KIND, self.gateway)

    def reaches(self, executor: ExecutorId) -> bool:
        """Return whether the gateway can reach an executor that existed at `probed_revision`."""
        return executor.worker not in self.unreachable and executor not in self.unreached

    def revision_for(self, tenant: TenantId) -> Revision:
        """Return the oldest routing revision that a new query of `tenant` can still use."""
        return dict(self.deferred).get(tenant, max(self.applied_revision, self.latest_revision))


@dataclass(frozen=True, slots=True, kw_only=True)
class Share:
    """One gateway's share of a tenant's concurrency limit.

    The gateway can run this many of the tenant's queries at once. The record is attached to the
    gateway's lease. See `model/slot_shares.py`.
    """

    KIND: ClassVar[str] = "share"

    tenant: TenantId
    gateway: GatewayId
    slots: int
    wanted: int = 0
    """How many of the tenant's queries the gateway would run at once if there were no limit."""
    served_at: Revision = _NEVER
    """The metastore revision at which this gateway last went from having no slot to having some."""
    busiest_user: str = ""
    """The user who recently occupied the most slots of this share. Other gateways let other users
    run queries in their reserve slots.
    """

    @property
    def path(self) -> Path:
        return (Share.KIND, self.tenant, self.gateway)


@dataclass(frozen=True, slots=True, order=True)
class FencingToken:
    """Identifies one master's period as the leader. A later leader has a greater token."""

    incarnation: int
    create_revision: Revision


META_PATH: Path = (ClusterMeta.KIND,)
LEADER_PATH: Path = (Leader.KIND,)


def master_path(address: str) -> Path:
    return (Master.KIND, address)


def worker_path(worker: WorkerId) -> Path:
    return (Worker.KIND, worker)

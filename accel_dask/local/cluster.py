"""A complete multi-process cluster on one machine, for `accel-dask up`, notebooks and tests."""

from __future__ import annotations

import os
import secrets
import shutil
import sys
import time
import uuid
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

from accel_dask import admin
from accel_dask.admin.tenants import ClaimValues
from accel_dask.config import (
    GatewaySettings,
    HostSettings,
    MasterSettings,
    QueryLogSettings,
    Settings,
    ShardStoreSettings,
    StoreSettings,
    WebSettings,
    settings_to_toml,
)
from accel_dask.errors import AccelError, ConfigError, StoreUnavailable, WaitTimedOut
from accel_dask.local.dask_security import connect_dask
from accel_dask.local.directories import (
    CLUSTER_NAME,
    is_copy,
    make_cluster_directory,
    make_shard_root,
    mark_original,
    temporary_directory,
)
from accel_dask.local.ports import Ports, RequestedPorts, ReservedPorts, load_ports, save_ports
from accel_dask.metastore.base import MAX_TRANSACTION_OPS, DeleteOp, StateStore, Transaction
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.propagation import propagated
from accel_dask.metastore.records import ensure_meta, put_record
from accel_dask.model.access.roles import Grant
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Gateway, Master, WireProtocol, Worker
from accel_dask.model.rollup_files import are_rollups_settled
from accel_dask.model.routing import build_routing
from accel_dask.model.tenant import Quota
from accel_dask.service.commands import dask_environment, scheduler_command, worker_command
from accel_dask.system.access import read_token
from accel_dask.system.logs import inherited_log_settings, log_environment
from accel_dask.system.progress import CHECK_SECONDS, StartTimeout, family_of
from accel_dask.system.supervisor import ProcessSpec, Supervisor

if TYPE_CHECKING:
    from distributed import Client

Progress = Callable[[str], None]

_SCHEMES: Final = {"postgres": "postgresql", "mysql": "mysql", "http": "http"}
"""The URL scheme of each optional protocol."""
_APPLY_SECONDS: Final = 30.0
_START_SECONDS: Final = 60.0
"""The timeout for the start of each role. See `StartTimeout`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalOptions:
    """The size, ports and location of a local cluster."""

    workers: int = 1
    """Number of worker hosts. Each has its own shard directory and executors."""
    masters: int = 1
    """Number of masters: 1, or 3 to tolerate a failure. Each has a scheduler and an etcd member."""
    gateways: int = 1
    gateway_port: int | None = None
    """Flight SQL port of the first gateway. With None, the port from the previous start is reused.
    With 0, the default port is tried first, and then any free port.
    """
    dashboard_port: int | None = None
    """Port of the Dask dashboard. See `gateway_port` for the meaning of None and 0."""
    postgres: bool = False
    """Whether the first gateway also serves the PostgreSQL protocol."""
    postgres_port: int | None = None
    """Port of the PostgreSQL protocol. See `gateway_port` for the meaning of None and 0."""
    mysql: bool = False
    """Whether the first gateway also serves the MySQL protocol."""
    mysql_port: int | None = None
    """Port of the MySQL protocol. See `gateway_port` for the meaning of None and 0."""
    http: bool = True
    """Whether the first gateway also serves HTTP: the API, the web console and MCP."""
    http_port: int | None = None
    """Port for HTTP. See `gateway_port` for the meaning of None and 0."""
    http_origins: tuple[str, ...] = ()
    """Origins of the web applications that may call the HTTP API from a browser."""
    host_memory_bytes: int = 0
    """Memory per worker host. With 0, half of the machine's memory is divided among the hosts."""
    frozen_seconds: float = 0.0
    """A process that stays stopped for this long is killed and restarted. With 0, it never is."""
    directory: Path | None = None
    """Directory that stores the cluster's state between starts. If None, a temporary directory is
    used.
    """


class LocalAccelCluster:
    """Runs and supervises a cluster's processes: etcd, masters, worker hosts and gateways.

    All processes listen only on 127.0.0.1. To connect to etcd or Dask, a client needs the
    certificate from the cluster's private directory.

    The `create_*` methods, `grant` and `revoke` return when every gateway has applied the change.
    They raise `WaitTimedOut` if that takes more than 30 seconds.

    Use the cluster as a context manager, or call `start` and `close`:

        with LocalAccelCluster(LocalOptions(workers=2)) as cluster:
            token = cluster.create_tenant("acme")
            ...
    """

    def __init__(self, options: LocalOptions | None = None) -> None:
        self.options = options or LocalOptions()
        if self.options.masters not in (1, 3):
            raise ConfigError(f"The `masters` option must be 1 or 3, not {self.options.masters}.")
        if self.options.workers < 1 or self.options.gateways < 1:
            raise ConfigError(
                "A cluster needs at least one worker host and one gateway. Set the `workers` and "
                "`gateways` options to 1 or more."
            )
        self._is_temporary = self.options.directory is None
        self.directory = (self.options.directory or temporary_directory()).absolute()
        self._etcd: EmbeddedEtcd | None = None
        self._supervisor: Supervisor | None = None
        self._store: StateStore | None = None
        self._mirror: Mirror | None = None
        self._shard_root: Path | None = None
        self._reserved = ReservedPorts()
        self._ports = Ports()
        self.settings = Settings()
        self.gateway_urls: tuple[str, ...] = ()
        self.protocol_urls: dict[str, str] = {}
        """The first gateway's `postgres`, `mysql` and `http` URLs, for the enabled protocols."""
        self.dashboard_url = ""
        self._schedulers: dict[str, str] = {}
        """Maps each scheduler's address to the process name of its master."""

    # Lifecycle

    def start(self, progress: Progress = lambda _: None) -> None:
        """Start all processes and wait until they are ready.

        Raises:
            ConfigError: If etcd is not installed or an option is invalid.
            AccelError: If a process does not start in time. The message includes the end of its
                log.
        """
        try:
            self._start(progress)
        except BaseException:
            self.close()
            raise

    def _reserve_ports(self) -> Ports:
        options, last, defaults = self.options, load_ports(self.directory), GatewaySettings()
        protocols = {
            protocol.value: self._reserved.reserve_protocol(protocol, port, last, default_port)
            for protocol, is_enabled, port, default_port in (
                (
                    WireProtocol.POSTGRES,
                    options.postgres,
                    options.postgres_port,
                    defaults.postgres_port,
                ),
                (WireProtocol.MYSQL, options.mysql, options.mysql_port, defaults.mysql_port),
                (WireProtocol.HTTP, options.http, options.http_port, defaults.http_port),
            )
            if is_enabled
        }
        requested = RequestedPorts(gateway=options.gateway_port, dashboard=options.dashboard_port)
        ports = self._reserved.reserve_all(requested, last, options.gateways)
        return replace(ports, protocols=protocols)

    def _start(self, progress: Progress) -> None:
        self._ports = self._reserve_ports()
        from accel_dask.local.certificates import cluster_certificates

        make_cluster_directory(self.directory)
        tls = cluster_certificates(self.directory / "tls")
        progress(f"Starting etcd ({counted(self.options.masters, 'member')})")
        self._etcd = EmbeddedEtcd(
            self.directory / "etcd",
            members=self.options.masters,
            tls=tls,
            frozen_seconds=self.options.frozen_seconds,
        )
        self._etcd.start()
        cluster_name = self._cluster_name()
        self.settings = Settings(
            store=StoreSettings(
                endpoints=tuple(self._etcd.endpoints),
                prefix=f"/accel/{cluster_name}/v1",
                ca_file=tls.ca_file,
                cert_file=tls.cert_file,
                key_file=tls.key_file,
            ),
            master=MasterSettings(extract_dir=str(self.directory / "extracts")),
            # The hosts stop together, so moving replicas between them would only take time.
            host=HostSettings(memory_bytes=self._host_memory(), shutdown_seconds=0),
            gateway=GatewaySettings(
                http_origins=self.options.http_origins, upload_dir=str(self.directory / "uploads")
            ),
            web=WebSettings(token_file=str(self._web_token_file())),
            query_log=QueryLogSettings(log_dir=str(self.directory / "query-log")),
            shard_store=ShardStoreSettings(store_dir=str(self.directory / "shard-store")),
            dask=tls,
        )
        self._store = open_store(self.settings.store)
        timeout = StartTimeout("etcd", _START_SECONDS, self._starting_pids)
        meta = timeout.retry(partial(ensure_meta, self._store), StoreUnavailable)
        timeout.retry(partial(forget_members, self._store), StoreUnavailable)
        if is_copy(self.directory):
            # The original might have used further epoch numbers since it was copied.
            first_epoch = max(int(time.time()), meta.first_epoch + 1)
            put_record(self._store, replace(meta, first_epoch=first_epoch))
        mark_original(self.directory)
        self._mirror = Mirror(self._store)
        self._mirror.start()
        config_file = self.directory / "accel.toml"
        config_file.touch(mode=0o600)
        config_file.write_text(settings_to_toml(self.settings), encoding="utf-8")
        self._shard_root = make_shard_root(
            cluster_name, self.directory, is_temporary=self._is_temporary
        )
        self._supervisor = Supervisor(
            self.directory / "logs", frozen_seconds=self.options.frozen_seconds
        )
        progress("Starting the Dask scheduler and the master")
        self._schedulers.clear()
        self._start_scheduler("scheduler", self._ports.scheduler, self._ports.dashboard)
        token = read_token(self.settings.web.token_file)
        self.dashboard_url = f"http://127.0.0.1:{self._ports.dashboard}/accel?token={token}"
        progress(f"Starting {counted(self.options.workers, 'worker host')}")
        for index in range(self.options.workers):
            self.start_worker(index)
        progress(f"Starting {counted(self.options.gateways, 'gateway')}")
        self._start_gateways()
        self._wait("The master", lambda view: view.leader is not None, "scheduler")
        self._start_standbys()
        self._wait(
            "A worker host",
            lambda view: len(list(view.records(Worker))) >= self.options.workers,
            "worker-0",
        )
        gateways = self.options.gateways
        self._wait("A gateway", lambda view: len(view.of(Gateway)) >= gateways, "gateway-0")
        save_ports(self.directory, self._ports)
        progress("The cluster is ready")

    def close(self) -> None:
        """Stop all processes, and delete the files of a temporary cluster.

        If one step fails, the remaining steps still run.
        """
        with ExitStack() as cleanup:  # Callbacks run in reverse order.
            if self._is_temporary:
                cleanup.callback(shutil.rmtree, self.directory, ignore_errors=True)
                if self._shard_root is not None:
                    cleanup.callback(shutil.rmtree, self._shard_root, ignore_errors=True)
            cleanup.callback(self._reserved.close)
            if self._etcd is not None:
                cleanup.callback(self._etcd.stop)
            if self._store is not None:
                cleanup.callback(self._store.close)
            if self._is_temporary and self._mirror is not None:
                cleanup.callback(_release_pins, self._mirror.view)
            if self._supervisor is not None:
                cleanup.callback(self._supervisor.close)
            if self._mirror is not None:
                cleanup.callback(self._mirror.close)
            self._etcd = self._store = self._supervisor = self._mirror = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # Administration

    @property
    def store(self) -> StateStore:
        assert self._store is not None, "The cluster has not been started."
        return self._store

    @property
    def mirror(self) -> Mirror:
        assert self._mirror is not None, "The cluster has not been started."
        return self._mirror

    @property
    def view(self) -> ClusterView:
        return self.mirror.view

    @property
    def scheduler_address(self) -> str:
        """The address of the leader's Dask scheduler, or the first master's if none is leading."""
        leader = self._mirror.view.leader if self._mirror else None
        return leader.address if leader else next(iter(self._schedulers), "")

    def create_tenant(self, tenant: str, quota: Quota | None = None) -> str:
        """Create a tenant and an administrator with the same name, and return the token."""
        with propagated(self.store, _APPLY_SECONDS) as store:
            admin.create_tenant(store, tenant, quota)
            return admin.create_user(store, tenant, tenant, roles=["admin"])

    def create_user(
        self,
        tenant: str,
        user: str,
        roles: Iterable[str],
        claims: ClaimValues | None = None,
    ) -> str:
        """Create a user who has `roles`, and return the token."""
        with propagated(self.store, _APPLY_SECONDS) as store:
            return admin.create_user(store, user, tenant, roles=roles, claims=claims)

    def create_role(self, tenant: str, role: str, *grants: Grant) -> None:
        with propagated(self.store, _APPLY_SECONDS) as store:
            admin.create_role(store, tenant, role, grants)

    def grant(self, tenant: str, role: str, grant: Grant, *, may_replace: bool = False) -> None:
        """Add a grant to a role. Only with `may_replace` can it replace another grant."""
        with propagated(self.store, _APPLY_SECONDS) as store:
            admin.grant(store, tenant, role, grant, may_replace=may_replace)

    def revoke(self, tenant: str, role: str, table: str) -> None:
        with propagated(self.store, _APPLY_SECONDS) as store:
            admin.revoke(store, tenant, role, table)

    def create_view(self, tenant: str, view: str, sql: str, *, may_replace: bool = False) -> None:
        """Create a view. Only with `may_replace` can it replace an existing view."""
        with propagated(self.store, _APPLY_SECONDS) as store:
            admin.create_view(store, tenant, view, sql, may_replace=may_replace)

    def create_dataset(self, dataset: Dataset) -> None:
        with propagated(self.store, _APPLY_SECONDS) as store:
            admin.create_dataset(store, dataset)

    def publish(
        self,
        tenant: str,
        dataset: str,
        snapshot: str | None = None,
        timeout_seconds: float = 120.0,
        *,
        force: bool = False,
    ) -> admin.Published:
        """Publish a snapshot and wait until its epoch is READY.

        With `force`, the snapshot is served even if it fails the dataset's checks.

        Raises:
            LoadError: If the epoch fails.
        """
        dataset_id = DatasetId(TenantId(tenant), dataset)
        requested = admin.publish(self.store, dataset_id, snapshot, by="local", force=force)
        published = admin.wait_published(self.mirror, requested, timeout_seconds)
        admin.wait_switched(self.mirror, dataset_id.tenant)
        return published

    def dask_client(self, **options: Any) -> Client:
        """Connect to the leader's Dask scheduler. `options` are passed to `distributed.Client`."""
        return connect_dask(self.scheduler_address, self.settings.dask, **options)

    def wait_routed(self, timeout_seconds: float = 30.0) -> None:
        """Wait until every gateway has applied the current state of the metastore."""
        revision = self.store.read("gateway/").revision
        self.mirror.wait_for(
            lambda view: all(g.applied_revision >= revision for g in view.records(Gateway)),
            timeout_seconds,
        )

    def wait_for_rollups(self, tenant: str, name: str, timeout_seconds: float = 60.0) -> None:
        """Wait until every gateway has applied the latest change to the dataset's rollups.

        When this method returns, no rollup is still being built, but some may be unavailable.
        `ClusterView.rollups` reports the state of each rollup.
        """
        key, revision = DatasetId(TenantId(tenant), name), self.store.read("gateway/").revision
        self.mirror.wait_for(
            lambda view: view.revision >= revision and are_rollups_settled(view, key),
            timeout_seconds,
        )
        self.wait_routed(timeout_seconds)

    def wait_served(self, timeout_seconds: float = 30.0) -> bool:
        """Wait after a restart until all previously served datasets can be queried.

        Return False on timeout.
        """
        if not build_routing(self.view).datasets:
            return True
        try:
            self.mirror.wait_for(_is_fully_served, timeout_seconds)
            self.wait_routed(timeout_seconds)
        except WaitTimedOut:
            return False
        return True

    # Control of individual processes, for drills and tests

    def pids(self) -> dict[str, int]:
        """Return a map from process name to process ID for the whole cluster.

        The names are `scheduler`, `worker-<i>` and `gateway-<i>`. Further masters are named
        `scheduler-1` and `scheduler-2`. For a worker, the map has the ID of its Dask nanny process.
        """
        return self._running().pids()

    def leader_process(self) -> str:
        """Return the process name of the leading master. If there is none, wait for an election."""
        leader = self.mirror.wait_for(lambda view: view.leader is not None, 60, "a leader").leader
        assert leader is not None
        return self._schedulers[leader.address]

    @property
    def etcd(self) -> EmbeddedEtcd:
        assert self._etcd is not None, "The cluster has not been started."
        return self._etcd

    def log_tail(self, name: str) -> str:
        return self._running().log_tail(name)

    def stop_process(self, name: str, *, kill: bool = False) -> None:
        """Stop a process without restarting it. With `kill`, send SIGKILL immediately."""
        self._running().stop(name, 0 if kill else None)

    def start_worker(self, index: int) -> None:
        """Start or restart worker host number `index`."""
        assert self._shard_root is not None, "The cluster has not been started."
        name = f"worker-{index}"
        host = HostSettings(name=name, dask_ports="")
        self._running().start(
            ProcessSpec(
                name=name,
                argv=(
                    *worker_command(host, self.scheduler_address, host.host),
                    f"--local-directory={self.directory / 'dask' / name}",
                ),
                environ={
                    **self._environ(),
                    "ACCEL_HOST_SHARD_DIR": str(self._shard_root / name),
                    "ACCEL_HOST_SPILL_DIR": str(self.directory / "spill" / name),
                },
            )
        )

    def _start_standbys(self) -> None:
        """Start all masters except the first.

        They start later so that the first master becomes the leader. Users are shown that master's
        dashboard.
        """
        if self.options.masters == 1:
            return
        for index in range(1, self.options.masters):
            port, dashboard = self._reserved.reserve_any(), self._reserved.reserve_any()
            self._start_scheduler(f"scheduler-{index}", port, dashboard)
        masters = self.options.masters
        self._wait("A standby master", lambda view: len(view.of(Master)) >= masters, "scheduler-1")

    def _start_scheduler(self, name: str, port: int, dashboard: int) -> None:
        self._schedulers[f"tls://127.0.0.1:{port}"] = name
        master = MasterSettings(port=port, http_port=dashboard)
        self._running().start(
            ProcessSpec(
                name=name,
                argv=scheduler_command(master, self.settings.dask, master.host),
                environ=self._environ(),
            )
        )

    def _start_gateways(self) -> None:
        has_tls = bool(os.environ.get("ACCEL_GATEWAY_TLS_CERT_FILE"))
        schemes = _SCHEMES | {"http": "https"} if has_tls else _SCHEMES
        for index, port in enumerate(self._ports.gateways):
            argv = [sys.executable, "-m", "flightsql_gateway", "--port", str(port)]
            for protocol, scheme in schemes.items():
                if index == 0 and (protocol_port := self._ports.protocols.get(protocol)):
                    argv += [f"--{protocol}-port", str(protocol_port)]
                    self.protocol_urls[protocol] = f"{scheme}://127.0.0.1:{protocol_port}"
                else:
                    argv.append(f"--no-{protocol}")
            name = f"gateway-{index}"
            # `accel-dask status` probes this port while etcd has no quorum.
            metrics = {"ACCEL_GATEWAY_METRICS_PORT": str(self._reserved.reserve_any())}
            environ = metrics | self._environ()
            self._running().start(ProcessSpec(name=name, argv=tuple(argv), environ=environ))
        self.gateway_urls = tuple(f"grpc://127.0.0.1:{port}" for port in self._ports.gateways)

    def _environ(self) -> dict[str, str]:
        return {
            **os.environ,
            **dask_environment(self.settings.dask),
            **log_environment(inherited_log_settings()),
            "ACCEL_CONFIG": str(self.directory / "accel.toml"),
            "PYTHONUNBUFFERED": "1",
        }

    def _running(self) -> Supervisor:
        assert self._supervisor is not None, "The cluster has not been started."
        return self._supervisor

    def _wait(self, component: str, ready: Callable[[ClusterView], bool], log: str) -> None:
        timeout = StartTimeout(component, _START_SECONDS, self._starting_pids)
        while True:
            try:
                self.mirror.wait_for(ready, CHECK_SECONDS)
            except AccelError:
                restarts = self._running().restarts(log)
                if restarts < 3 and not timeout.has_expired():
                    continue
                raise AccelError(
                    f"{component} did not start. Its process, {log}, was restarted {restarts} "
                    f"times. Last log lines:\n{self.log_tail(log)}"
                ) from None
            return

    def _starting_pids(self) -> list[int]:
        """Return all of the cluster's processes, because each one can delay the start."""
        children = self._supervisor.pids().values() if self._supervisor else ()
        return [os.getpid(), *family_of(*self.etcd.pids(), *children)]

    def _web_token_file(self) -> Path:
        """Return the file that contains the dashboard's access token. Create it if necessary.

        The token is reused after a restart, so that saved dashboard links remain valid.
        """
        file = self.directory / "web-token"
        if not file.exists():
            file.touch(mode=0o600)
            file.write_text(secrets.token_urlsafe(16), encoding="ascii")
        return file

    def _host_memory(self) -> int:
        if self.options.host_memory_bytes:
            return self.options.host_memory_bytes
        total = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        return int(total // 2 // self.options.workers)

    def _cluster_name(self) -> str:
        """Return the cluster's name, which is generated once and stored in its directory."""
        file = self.directory / CLUSTER_NAME
        if not file.exists():
            file.touch(mode=0o600)
            file.write_text(uuid.uuid4().hex[:8], encoding="ascii")
        return file.read_text(encoding="ascii").strip()


def _is_fully_served(view: ClusterView) -> bool:
    return not any(route.missing_because for route in build_routing(view).datasets.values())


def forget_members(store: StateStore) -> None:
    """Delete the etcd records that are attached to leases of the cluster's previous run.

    If the cluster was killed, its leases remain valid for several seconds. Without this cleanup, a
    dead master would stay leader and dead gateways would keep their share of each tenant's limit on
    concurrent queries.
    """
    leased = [item.key for item in store.read(keys_only=True).items if item.lease_id]
    for first in range(0, len(leased), MAX_TRANSACTION_OPS):
        deletions = map(DeleteOp, leased[first : first + MAX_TRANSACTION_OPS])
        store.commit(Transaction(ops=tuple(deletions), idempotent=True))


def _release_pins(view: ClusterView) -> None:
    """Remove a temporary cluster's pins, such as Iceberg tags, from its sources."""
    if any(view.records(Epoch)):
        # Imported lazily because the connectors take a second to load.
        from accel_dask.connectors.registry import open_source
        from accel_dask.scheduler_plugin.epochs.pin_release import release_pins

        release_pins(view, open_source)

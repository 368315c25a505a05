"""Assigns roles to a cluster's machines, and derives each machine's settings from its roles."""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from accel_dask.config import GatewaySettings, MasterSettings, Role, TlsFiles
from accel_dask.errors import ConfigError
from accel_dask.object_stores.options import is_remote
from accel_dask.service.etcd_member import member_flags
from accel_dask.system.addresses import is_wildcard, join_address, parse_ip, split_address

ADMIN: Final = "admin"
SHARED: Final = "shared"
AUTHORITY: Final = "authority"
MEMBER_TLS: Final = TlsFiles(ca_file="ca.pem", cert_file="host.pem", key_file="host.key")
"""The TLS files for mutual authentication among the cluster's processes and commands."""
GATEWAY_TLS: Final = TlsFiles(ca_file="ca.pem", cert_file="gateway.pem", key_file="gateway.key")
"""The TLS files that identify a gateway to users."""
EXECUTOR_TLS: Final = TlsFiles(
    ca_file="executor-ca.pem", cert_file="executor.pem", key_file="executor.key"
)
"""The files for connections to executors.

These files have a CA of their own. Executors run tenants' SQL, so an executor's key must not give
access to Dask or etcd.
"""
WEB_TOKEN: Final = "web-token"  # noqa: S105 - a file name
PUBLISH_TOKEN: Final = "publish-token"  # noqa: S105 - a file name

_ALL_ADDRESSES: Final = "0.0.0.0"  # noqa: S104 - a container does not know its address in advance
_LABEL: Final = r"[a-z0-9_]([a-z0-9_-]*[a-z0-9])?"
_HOST_NAME: Final = re.compile(rf"{_LABEL}(\.{_LABEL})*")
_ETCD_PORT: Final = MasterSettings().etcd_port

Sections = dict[str, dict[str, Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """A cluster's machines and its cluster-wide options."""

    name: str = "default"
    masters: tuple[str, ...] = ()
    workers: tuple[str, ...] = ()
    gateways: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    """The host names that users connect to, such as the name of a load balancer."""
    etcd: tuple[str, ...] = ()
    """The `host:port` of each member of a separate etcd. If empty, the masters run etcd."""
    is_shared: bool = False
    """Whether all machines use the same folder."""
    has_client_tls: bool = True
    postgres: bool = False
    mysql: bool = False
    http: bool = True
    http_origins: tuple[str, ...] = ()
    data_dir: str = MasterSettings().data_dir
    storage: str = ""
    """A directory or an object store URL that all machines share, or empty if there is none."""

    def check(self) -> None:
        """Raise a ConfigError if this layout cannot work."""
        GatewaySettings(http_origins=self.http_origins)  # Validates the origins.
        if not re.fullmatch(_LABEL, self.name):
            raise ConfigError(
                f"{self.name!r} is not a valid cluster name. Use lowercase letters, digits and "
                "hyphens."
            )
        if self.storage and not (self.storage.startswith("/") or is_remote(self.storage)):
            raise ConfigError(
                f"{self.storage!r} is not a valid location for --storage. Use an absolute path, or "
                "a URL such as s3://bucket/accel."
            )
        for host in (*self.hosts, *self.addresses):
            if is_wildcard(host) or not (parse_ip(host) or _HOST_NAME.fullmatch(host)):
                raise ConfigError(
                    f"{host!r} is not a valid host. Use a DNS name or an IP address, without a "
                    "port."
                )
        if reserved := {ADMIN, SHARED, AUTHORITY} & set(self.hosts):
            raise ConfigError(
                f"A host cannot be called {min(reserved)}, because each host's files go into a "
                "folder named after the host, and that folder name is reserved. Use the host's "
                "full name or its IP address."
            )
        for hosts in (self.masters, self.workers, self.gateways, self._etcd_hosts):
            if len(set(hosts)) < len(hosts):
                raise ConfigError(f"The list {','.join(hosts)} names a host more than once.")
        if not self.masters and not (self.is_shared and self.etcd):
            raise ConfigError("A cluster needs at least one master. Pass --master.")
        if not self.etcd and len(self.masters) % 2 == 0:
            raise ConfigError(
                "The number of masters must be odd, because each master runs an etcd member. "
                f"With {len(self.masters)} members, etcd tolerates only as many failures as it "
                f"does with {len(self.masters) - 1}. List 1, 3 or 5 masters, or pass --etcd to "
                "use a separate etcd."
            )

    @property
    def hosts(self) -> tuple[str, ...]:
        """Every machine, listed once."""
        listed = (*self.masters, *self.workers, *self.gateways, *self._etcd_hosts)
        return tuple(dict.fromkeys(listed))

    @property
    def folders(self) -> tuple[str, ...]:
        """The names of the folders that are handed out to machines and operators."""
        return (*((SHARED, *self._etcd_hosts) if self.is_shared else self.hosts), ADMIN)

    @property
    def url(self) -> str:
        """The Flight SQL URL for users, or an empty string if it is not known."""
        hosts = self.addresses or self.gateways
        scheme = "grpc+tls" if self.has_client_tls else "grpc"
        return f"{scheme}://{join_address(hosts[0], GatewaySettings().port)}" if hosts else ""

    @property
    def _etcd_hosts(self) -> tuple[str, ...]:
        return tuple(split_address(endpoint)[0] for endpoint in self.etcd)

    @property
    def _endpoints(self) -> tuple[str, ...]:
        return self.etcd or tuple(join_address(host, _ETCD_PORT) for host in self.masters)

    @property
    def _peers(self) -> tuple[str, ...]:
        return tuple(
            join_address(host, port + 1) for host, port in map(split_address, self._endpoints)
        )

    @property
    def _prefix(self) -> str:
        return f"/accel/{self.name}/v1"

    def roles_of(self, folder: str) -> tuple[Role, ...]:
        """Return the roles that can run with the files in `folder`."""
        if self.is_shared:
            return tuple(Role) if folder == SHARED else ()
        hosts = {Role.MASTER: self.masters, Role.WORKER: self.workers, Role.GATEWAY: self.gateways}
        return tuple(role for role in Role if folder in hosts[role])

    def reaches_executors(self, folder: str) -> bool:
        """Return whether the machines that use `folder` run executors or connect to them."""
        return not {Role.WORKER, Role.GATEWAY}.isdisjoint(self.roles_of(folder))

    def names_of(self, folder: str) -> tuple[str, ...]:
        """Return the names of the machines that use `folder`, for their certificates."""
        own = self.hosts if folder == SHARED else () if folder == ADMIN else (folder,)
        return (*own, "localhost", "127.0.0.1")

    def settings_of(self, folder: str) -> Sections:
        """Return the settings to write to `folder`. The result is empty if none are needed."""
        roles = self.roles_of(folder)
        if not roles and folder != ADMIN:
            return {}
        tls = asdict(MEMBER_TLS)
        host = _ALL_ADDRESSES if self.is_shared else folder
        sections: Sections = {"serve": {"roles": roles}} if roles and not self.is_shared else {}
        sections["store"] = {"endpoints": self._endpoints, "prefix": self._prefix, **tls}
        sections["dask"] = tls
        if self.reaches_executors(folder):
            sections["executor_tls"] = asdict(EXECUTOR_TLS)
        sections["web"] = {"token_file": WEB_TOKEN}
        if Role.MASTER in roles:
            sections["web"]["publish_token_file"] = PUBLISH_TOKEN
            sections["master"] = {"host": host}
            if not self.etcd:
                sections["master"] |= {"etcd_peers": self._peers, "data_dir": self.data_dir}
        if Role.WORKER in roles:
            sections["host"] = {} if self.is_shared else {"name": folder}
            sections["host"] |= {"host": host, "executor_ports": "31400-32767", "http_port": 9465}
        if Role.GATEWAY in roles:
            sections["gateway"] = self._gateway_settings(host)
        if self.has_client_tls:
            sections.setdefault("gateway", {})["tls_ca_file"] = GATEWAY_TLS.ca_file
        if self.addresses:
            sections.setdefault("gateway", {})["public_url"] = self.url
        if self.storage:
            root = self.storage.rstrip("/")
            sections["shard_store"] = {"store_dir": f"{root}/shard-store"}
            sections.setdefault("gateway", {})["upload_dir"] = f"{root}/uploads"
            if Role.MASTER in roles:
                sections["master"]["extract_dir"] = f"{root}/extracts"
        return sections

    def _gateway_settings(self, host: str) -> dict[str, Any]:
        settings = {
            "host": host,
            "processes": 1,
            "postgres": self.postgres,
            "mysql": self.mysql,
            "http": self.http,
            "http_origins": self.http_origins,
            "metrics_port": 9464,
            "shutdown_delay_seconds": 5,
        }
        if self.has_client_tls:
            settings |= {
                "tls_cert_file": GATEWAY_TLS.cert_file,
                "tls_key_file": GATEWAY_TLS.key_file,
            }
        return settings

    def etcd_flags_of(self, folder: str) -> dict[str, str]:
        """Return the etcd flags to write to `folder`.

        The result is empty unless the folder belongs to a member of a separate etcd cluster.
        """
        if folder not in self._etcd_hosts:
            return {}
        index = self._etcd_hosts.index(folder)
        return member_flags(
            self._peers[index],
            self._peers,
            listen_ip=folder if parse_ip(folder) else _ALL_ADDRESSES,
            client_port=split_address(self.etcd[index])[1],
            data_dir=Path(self.data_dir),
            token=self._prefix,
            tls=MEMBER_TLS,
            version=(3, 5, 0),  # etcd 3.4 and 3.6 accept the same flags.
        )

"""The identity, members and ports of an embedded etcd cluster, stored next to its data.

etcd reports no error if it is started on another cluster's data directory. The cluster file lets
accel-dask detect that mistake.
"""

from __future__ import annotations

import os
import random
import socket
import uuid
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from accel_dask.errors import ConfigError, MalformedData, StoreMismatch
from accel_dask.metastore.etcd.binary import EtcdBinary
from accel_dask.model.codec import decode, encode

HOST: Final = "127.0.0.1"
FILE_NAME: Final = "cluster.json"

_PORTS: Final = range(12_000, 32_000)
"""The ports that etcd members can be given.

They are below the range that the kernel uses for outgoing connections. Such a connection therefore
cannot take a member's port while the member is down.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdMember:
    name: str
    client_port: int
    peer_port: int

    @property
    def client_address(self) -> str:
        return f"{HOST}:{self.client_port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFile:
    token: str
    """A random value from which etcd derives its cluster ID."""
    etcd_cluster_id: str = ""
    """The cluster ID in hex, or empty until the first successful start."""
    etcd_version: str
    members: tuple[EtcdMember, ...]
    has_tls: bool = False
    """Whether members and clients use mutual TLS.

    etcd stores each member's URL on disk, and the URL begins with either http or https. Later
    starts must therefore know the original setting.
    """

    @property
    def scheme(self) -> str:
        return "https" if self.has_tls else "http"

    def peer_url(self, member: EtcdMember) -> str:
        return f"{self.scheme}://{HOST}:{member.peer_port}"


def new_cluster(members: int, binary: EtcdBinary) -> ClusterFile:
    """Describe a new cluster on ports that are currently free. Nothing is written to disk."""
    ports = _free_ports(2 * members)
    return ClusterFile(
        token=uuid.uuid4().hex,
        etcd_version=binary.version_text,
        members=tuple(
            EtcdMember(name=f"m{i}", client_port=ports[2 * i], peer_port=ports[2 * i + 1])
            for i in range(members)
        ),
    )


def load_cluster(data_dir: Path, members: int, binary: EtcdBinary) -> ClusterFile | None:
    """Return the cluster stored in `data_dir`, or None if the directory is unused.

    Raises:
        StoreMismatch: If the data is damaged or incomplete, or was not created by accel-dask. Also
            raised if the number of stored members differs from `members`, or if `binary` cannot
            run the stored cluster.
    """
    file = data_dir / FILE_NAME
    if not file.exists():
        foreign = [d.name for d in data_dir.iterdir() if (d / "member").exists()]
        if (data_dir / "member").exists() or foreign:
            raise StoreMismatch(
                f"{data_dir} contains etcd data that accel-dask did not create (the file {file} "
                "is missing). Use another directory."
            )
        return None
    try:
        cluster = decode(file.read_bytes(), ClusterFile)
    except MalformedData as error:
        raise StoreMismatch(f"{file} is damaged: {error}") from error
    if len(cluster.members) != members:
        raise StoreMismatch(
            f"{data_dir} contains an etcd cluster of {len(cluster.members)} member(s), but "
            f"{members} were requested. Start it with the same number of members, or use "
            "another directory."
        )
    written_by = tuple(map(int, cluster.etcd_version.split(".")))
    if written_by[:2] > binary.version[:2]:
        raise StoreMismatch(
            f"{data_dir} was written by etcd {cluster.etcd_version}, but {binary.path} is "
            f"version {binary.version_text}. etcd cannot be downgraded. Set ACCEL_ETCD_BIN to a "
            "newer etcd, or use another directory."
        )
    if cluster.etcd_cluster_id:
        lost = [m.name for m in cluster.members if not (data_dir / m.name / "member").exists()]
        if lost:
            raise StoreMismatch(
                f"The data of etcd member {', '.join(lost)} is missing from {data_dir}. Restore "
                "it from a backup. Otherwise, start a new cluster in an empty directory, and "
                "create and publish the datasets again."
            )
    return cluster


def with_tls(cluster: ClusterFile, *, has_tls: bool) -> ClusterFile:
    """Return `cluster` with TLS enabled or disabled.

    Raises:
        StoreMismatch: If this would change the TLS setting of an existing cluster with several
            members. Those members have already stored each other's http or https URLs.
    """
    if cluster.has_tls != has_tls and cluster.etcd_cluster_id and len(cluster.members) > 1:
        raise StoreMismatch(
            f"The {len(cluster.members)} members of this etcd cluster were created "
            f"{'with' if cluster.has_tls else 'without'} certificates and cannot run "
            f"{'without' if cluster.has_tls else 'with'} them. To change this, start a new "
            "cluster in an empty directory, and create and publish the datasets again."
        )
    return replace(cluster, has_tls=has_tls)


def save_cluster(data_dir: Path, cluster: ClusterFile) -> None:
    """Write the cluster file atomically."""
    temporary = data_dir / (FILE_NAME + ".new")
    with temporary.open("wb") as file:
        file.write(encode(cluster))
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(data_dir / FILE_NAME)


def confirm_identity(cluster: ClusterFile, etcd_cluster_id: int, binary: EtcdBinary) -> ClusterFile:
    """Return a copy of `cluster` with the ID and version of the etcd that has just started.

    Raises:
        StoreMismatch: If etcd reports a different cluster ID.
    """
    identity = f"{etcd_cluster_id:x}"
    if cluster.etcd_cluster_id not in ("", identity):
        raise StoreMismatch(
            f"The data directories contain etcd cluster {identity}, but {FILE_NAME} describes "
            f"cluster {cluster.etcd_cluster_id}. Check whether the directories were moved or "
            "restored from a backup."
        )
    return replace(cluster, etcd_cluster_id=identity, etcd_version=binary.version_text)


def _free_ports(count: int) -> list[int]:
    free: list[int] = []
    for port in random.sample(_PORTS, k=min(len(_PORTS), 50 * count)):
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                continue
        free.append(port)
        if len(free) == count:
            return free
    raise ConfigError(f"Cannot find {count} free ports in {_PORTS.start}-{_PORTS.stop} on {HOST}.")

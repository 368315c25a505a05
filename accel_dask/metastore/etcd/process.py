"""The command line and environment of one embedded etcd member."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from accel_dask.config import TlsFiles
from accel_dask.metastore.etcd.binary import EtcdBinary, Version, clean_environment
from accel_dask.metastore.etcd.cluster_file import HOST, ClusterFile, EtcdMember
from accel_dask.system.supervisor import ProcessSpec

_MAX_RESTARTS = 5
RETENTION_VARIABLE = "ACCEL_ETCD_RETENTION"
"""The environment variable that overrides how long etcd keeps history. Tests set it to `1s`."""


def member_process(
    binary: EtcdBinary,
    data_dir: Path,
    cluster: ClusterFile,
    member: EtcdMember,
    tls: TlsFiles | None = None,
) -> ProcessSpec:
    """Return the command line, environment and restart limit for one etcd member.

    The number of restarts is limited. A member that keeps exiting has unreadable data or a full
    disk, and restarting it does not help.
    """
    # With several threads, most of an idle member's CPU time goes into handing work between them.
    threads = {"GOMAXPROCS": "1"} if len(cluster.members) == 1 else {}
    return ProcessSpec(
        name=member.name,
        argv=(str(binary.path), *_flags(binary, data_dir, cluster, member, tls)),
        environ=threads | clean_environment(os.environ),
        max_restarts=_MAX_RESTARTS,
    )


def _flags(
    binary: EtcdBinary,
    data_dir: Path,
    cluster: ClusterFile,
    member: EtcdMember,
    tls: TlsFiles | None,
) -> list[str]:
    client_url = f"{cluster.scheme}://{HOST}:{member.client_port}"
    flags = {
        "name": member.name,
        "data-dir": str(data_dir / member.name),
        "listen-client-urls": client_url,
        "advertise-client-urls": client_url,
        "listen-peer-urls": cluster.peer_url(member),
        "initial-advertise-peer-urls": cluster.peer_url(member),
        "initial-cluster": ",".join(f"{m.name}={cluster.peer_url(m)}" for m in cluster.members),
        "initial-cluster-token": cluster.token,
    }
    return command_line(flags | common_flags(binary.version, len(cluster.members), tls))


def common_flags(version: Version, members: int, tls: TlsFiles | None) -> dict[str, str]:
    """Return the flags that all members of a cluster share. The names have no leading dashes."""
    flags = {
        "initial-cluster-state": "new",
        "strict-reconfig-check": "true",
        # A returning member must not depose a healthy leader.
        "pre-vote": "true",
        # These are etcd's defaults, with which a lost leader is replaced in 1 to 2 s. Members on
        # one network respond in well under 100 ms, so larger values would only slow down failover
        # and raise the minimum lease time (1.5 election timeouts).
        "heartbeat-interval": "100",
        "election-timeout": "1000",
        "logger": "zap",
        "log-level": "warn",
        "log-outputs": "stderr",
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": os.environ.get(RETENTION_VARIABLE) or "10m",
        "quota-backend-bytes": str(512 * 1024 * 1024),
        "snapshot-count": "10000",
        # Commits are durable in the write-ahead log. This timer only applies them to the data file.
        "backend-batch-interval": "1s",
        "max-txn-ops": "512",
    }
    if tls is not None:
        for side in ("", "peer-"):
            flags |= {
                f"{side}client-cert-auth": "true",
                f"{side}trusted-ca-file": tls.ca_file,
                f"{side}cert-file": tls.cert_file,
                f"{side}key-file": tls.key_file,
            }
    if members == 1:
        # A sole member waits for up to one election timeout when it starts. It sends no heartbeats,
        # but their timer still wakes it, and etcd requires five of them per election timeout.
        flags |= {"heartbeat-interval": "50", "election-timeout": "250"}
    elif version < (3, 6, 0):
        flags["experimental-initial-corrupt-check"] = "true"
    else:
        flags["feature-gates"] = "InitialCorruptCheck=true"
    return flags


def command_line(flags: Mapping[str, str]) -> list[str]:
    """Return `flags` as command-line arguments."""
    return [f"--{name}={value}" for name, value in flags.items()]

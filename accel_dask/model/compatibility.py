"""Checks that a cluster's running processes have compatible versions."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import RestoreUnfinished, VersionMismatch
from accel_dask.model.cluster import ClusterView
from accel_dask.model.member import Gateway, Master, Worker
from accel_dask.model.versions import PROTOCOL, are_compatible

RESTORE_UNFINISHED: Final = (
    "The cluster is being restored from a backup. Retry later. If `accel-dask restore` was "
    "interrupted, an operator must run it again."
)


@dataclass(frozen=True, slots=True)
class ProcessVersion:
    """The release and the protocol version of a running master, host or gateway."""

    process: str
    """The role and the name, such as `host host-1`."""
    version: str
    protocol: int

    @property
    def release(self) -> str:
        return f"accel-dask {self.version} (protocol {self.protocol})"


def process_versions(view: ClusterView) -> Iterator[ProcessVersion]:
    """Yield the version of every running master, host and gateway."""
    for master in view.records(Master):
        yield ProcessVersion(f"master {master.master}", master.version, master.protocol)
    for host in view.records(Worker):
        yield ProcessVersion(f"host {host.worker}", host.version, host.protocol)
    for gateway in view.records(Gateway):
        yield ProcessVersion(f"gateway {gateway.gateway}", gateway.version, gateway.protocol)


def check_compatible(view: ClusterView) -> None:
    """Check that this process is compatible with every running process in the cluster.

    Raises:
        VersionMismatch: If a running process has an incompatible protocol version.
    """
    for other in process_versions(view):
        if not are_compatible(PROTOCOL, other.protocol):
            raise VersionMismatch(
                f"This process uses protocol {PROTOCOL} to communicate within the cluster, but "
                f"{other.process} runs {other.release}. Protocol versions in one cluster can "
                "differ by at most 1. Upgrade the whole cluster one protocol version at a time."
            )


def check_restored(view: ClusterView) -> None:
    """Raise `RestoreUnfinished` if `view` contains only a part of a backup."""
    if view.is_restoring:
        raise RestoreUnfinished(RESTORE_UNFINISHED)

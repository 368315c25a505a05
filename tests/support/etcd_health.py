"""How the members of an embedded etcd do."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.metastore.etcd.server import EmbeddedEtcd


@dataclass(frozen=True, slots=True)
class MemberHealth:
    """How one member does."""

    pid: int
    running: bool
    answers: bool
    """It answers a linearizable read: it is up and has a leader."""
    gave_up: bool
    """It ended too often and is not restarted any more."""


def health_of(etcd: EmbeddedEtcd) -> tuple[MemberHealth, ...]:
    return tuple(
        MemberHealth(
            pid, pid != 0, etcd._is_responding(index), etcd.supervisor.has_given_up(f"m{index}")
        )
        for index, pid in enumerate(etcd.pids())
    )

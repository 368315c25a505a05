"""The health of the members of an embedded etcd."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.metastore.etcd.server import EmbeddedEtcd


@dataclass(frozen=True, slots=True)
class MemberHealth:
    """The health of one member."""

    pid: int
    running: bool
    answers: bool
    """Whether the member completes a linearizable read, which means it is up and has a leader."""
    gave_up: bool
    """Whether the member exited too often and is no longer restarted."""


def health_of(etcd: EmbeddedEtcd) -> tuple[MemberHealth, ...]:
    return tuple(
        MemberHealth(
            pid, pid != 0, etcd._is_responding(index), etcd.supervisor.has_given_up(f"m{index}")
        )
        for index, pid in enumerate(etcd.pids())
    )

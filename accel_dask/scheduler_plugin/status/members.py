"""Status checks for masters, disconnected hosts and incompatible versions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.compatibility import process_versions
from accel_dask.model.member import Master, master_path
from accel_dask.model.serving.direct_loads import DirectLoads
from accel_dask.model.versions import are_compatible
from accel_dask.scheduler_plugin.status.conditions import Condition
from accel_dask.scheduler_plugin.status_records import MasterRow, Problem

_DETACHED_NS: Final = 25 * 10**9
"""How long a host can be disconnected from Dask before the status reports a problem.

While the host is disconnected, it is told through the metastore which shards to load. The limit is
long enough for a Dask worker to restart, even on a busy machine.
"""


def master_rows(view: ClusterView) -> tuple[MasterRow, ...]:
    """Return one row for each running master."""
    return tuple(
        MasterRow(
            master=master.master,
            address=master.address,
            is_leader=view.leader is not None and view.leader.master == master.master,
            version=master.version,
            protocol=master.protocol,
            dask_version=master.dask_version,
        )
        for master in view.records(Master)
    )


def check_detached_hosts(view: ClusterView, now_ns: int) -> Iterator[Problem]:
    """Yield a problem for each host whose Dask worker is not connected to the leader."""
    if view.leader is None:
        return
    leader = view.find(Master, master_path(view.leader.address))
    for record in view.records(DirectLoads):
        host = view.workers.get(record.worker)
        if host is None or now_ns - record.since_ns < _DETACHED_NS:
            continue
        remedy = f"check the host's log, and that it can reach {view.leader.address}"
        if leader is not None and leader.dask_version != host.record.dask_version:
            remedy = (
                f"install the leader's Dask version, {leader.dask_version}, on the host, which "
                f"has {host.record.dask_version}"
            )
        yield Condition.HOST_DETACHED.problem(
            f"host {record.worker}",
            "is not connected to the leader's Dask scheduler: it serves queries and loads shards, "
            "but runs no Dask tasks",
            remedy,
        )


def check_versions(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each process that is too old to work with the newest process."""
    versions = list(process_versions(view))
    newest = max(versions, key=lambda found: found.protocol, default=None)
    for found in versions:
        if newest is not None and not are_compatible(found.protocol, newest.protocol):
            yield Condition.INCOMPATIBLE_VERSION.problem(
                found.process,
                f"runs {found.release}, which does not work with {newest.release} on "
                f"{newest.process}",
                "upgrade or stop it",
            )

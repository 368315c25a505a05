"""Drains worker hosts, and returns drained hosts to service."""

from __future__ import annotations

from accel_dask.errors import ConfigError
from accel_dask.metastore.audit import audited
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.drains import mark_draining, unmark_draining
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import Revision, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.moves import draining_hosts
from accel_dask.model.serving.move import Drain, DrainCause


def drain_workers(store: StateStore, *names: str) -> Revision:
    """Mark hosts as draining, and return the revision of the last write.

    The master then moves their replicas to other hosts. The hosts stay marked until
    `resume_workers` is called. To follow the progress, use `model.moves.drain_progress`.

    Raises:
        ConfigError: If one of the hosts is neither running nor draining. Nothing is changed.
    """
    hosts = _known(read_view(store, Worker, Drain), names)
    store = audited(store, "drain a worker")
    return max(mark_draining(store, host, DrainCause.OPERATOR) for host in hosts)


def resume_workers(store: StateStore, *names: str) -> None:
    """Let drained hosts receive replicas again. A host that is shutting down keeps draining.

    Raises:
        ConfigError: If one of the hosts is neither running nor draining. Nothing is changed.
    """
    store = audited(store, "resume a worker")
    for host in _known(read_view(store, Worker, Drain), names):
        unmark_draining(store, host, DrainCause.OPERATOR, DrainCause.RETIREMENT)


def _known(view: ClusterView, names: tuple[str, ...]) -> list[WorkerId]:
    known = draining_hosts(view).union(view.workers)
    for name in names:
        if name not in known:
            raise ConfigError(
                f"No worker named {name} is running or draining. `accel-dask worker list` shows "
                "the workers."
            )
    return [WorkerId(name) for name in names]

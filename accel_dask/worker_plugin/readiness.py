"""Decides whether a host has caught up after its start, as a pure function of the cluster view."""

from __future__ import annotations

from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.ids import WorkerId
from accel_dask.model.serving.executor import (
    Attachment,
    Executor,
    ExecutorKind,
    ExecutorPlan,
    ExecutorState,
    executor_plan_path,
)
from accel_dask.model.serving.placement import Serving

ASSIGNMENT_SECONDS: Final = 15.0
"""How long a new host waits for the leader to assign it the replicas that the cluster lacks.

The wait is limited because the leader assigns nothing if the replicas do not fit on the host.
"""


def why_behind(view: ClusterView, worker: WorkerId, registered_seconds: float) -> str:
    """Return why `worker` does not yet serve all the shards that it should, or "" if it does.

    Only serving epochs count. `registered_seconds` is the time since the host registered.
    """
    attached = _attached(view, worker)
    waiting, is_short = 0, False
    for serving in view.records(Serving):
        epoch = view.serving_epoch(serving.dataset_id)
        placement = view.placement(serving.dataset_id, serving.epoch)
        if epoch is None or placement is None:
            continue
        waiting += sum(
            Attachment(serving.dataset, serving.epoch, shard) not in attached.get(epoch.tenant, ())
            for shard in placement.shards_on(worker)
        )
        is_short |= any(
            hosts and worker not in hosts and sum(h in view.workers for h in hosts) < epoch.replicas
            for hosts in placement.groups
        )
    if waiting:
        return f"The host does not yet serve {counted(waiting, 'assigned shard')}."
    if is_short and (view.leader is None or registered_seconds < ASSIGNMENT_SECONDS):
        return "The host is waiting for the leader to assign missing replicas."
    return ""


def _attached(view: ClusterView, worker: WorkerId) -> dict[str, set[Attachment]]:
    """Return the shards that the host's READY executors serve from memory, by tenant."""
    attached: dict[str, set[Attachment]] = {}
    for executor in view.records(Executor, worker):
        path = executor_plan_path(worker, executor.tenant, executor.generation)
        plan = view.find(ExecutorPlan, path)
        if plan and plan.kind is ExecutorKind.HOT and executor.state is ExecutorState.READY:
            attached.setdefault(plan.tenant, set()).update(plan.attached)
    return attached

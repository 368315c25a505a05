"""Determines from the cluster view whether a newly started host serves all of its shards."""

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
"""How long a new host waits for the master to assign it any replicas that the cluster lacks.

Without this limit, a host that is too small for those replicas would wait forever.
"""


def why_behind(view: ClusterView, worker: WorkerId, registered_seconds: float) -> str:
    """Return why `worker` is not yet serving all of its shards, or "" if it serves them all.

    Only the shards of serving epochs are considered. `registered_seconds` is the time since the
    host registered.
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
    """Map each tenant to the shards that its READY executors on this host serve from memory."""
    attached: dict[str, set[Attachment]] = {}
    for executor in view.records(Executor, worker):
        path = executor_plan_path(worker, executor.tenant, executor.generation)
        plan = view.find(ExecutorPlan, path)
        if plan and plan.kind is ExecutorKind.HOT and executor.state is ExecutorState.READY:
            attached.setdefault(plan.tenant, set()).update(plan.attached)
    return attached

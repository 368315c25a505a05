"""Explains why some shards of a served dataset are currently unavailable."""

from __future__ import annotations

from collections.abc import Iterable

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.serving.executor import ExecutorState
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.views.indexes import EXECUTORS_BY_TENANT


def why_missing(view: ClusterView, epoch: Epoch, attached: Iterable[ShardId]) -> str:
    """Return a message that explains why some shards of `epoch` are not available to queries.

    `attached` lists the shards that executors have attached. If no shard is missing, the result is
    an empty string.
    """
    available = set(attached)
    missing = [shard.shard_id for shard in epoch.shards if shard.shard_id not in available]
    placement = view.placement(epoch.dataset_id, epoch.number)
    if not missing or placement is None:
        return ""
    count = f"{len(missing)} of {len(epoch.shards)} shards are not on any executor"
    return f"{count}: {_reason(view, placement, missing)}"


def _reason(view: ClusterView, placement: Placement, missing: Iterable[ShardId]) -> str:
    """Return why the shards are missing. If there are several reasons, return the most serious."""
    hosts: set[WorkerId] = set()
    is_loading = False
    for shard_id in missing:
        for worker in placement.workers_of(shard_id):
            hosts.add(worker)
            replica = view.find(Replica, replica_path(worker, shard_id))
            is_ready = replica is not None and replica.state is ReplicaState.READY
            is_loading |= worker in view.workers and not is_ready
            if replica is not None and replica.failure:
                return f"loading them on {worker} failed ({replica.error_code}): {replica.reason}"
    lost = sorted(hosts - view.workers.keys())
    if lost:
        return f"host {', '.join(lost)} is offline"
    if is_loading:
        return "they are being loaded"
    for executor in view.indexed(EXECUTORS_BY_TENANT, placement.tenant):
        if executor.state is ExecutorState.FAILED:
            return f"the executor failed to start on {executor.worker}: {executor.reason}"
    return "the executor is starting"

"""Why a dataset that is served cannot be answered in full at the moment. Pure."""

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
    """For people; empty if `attached`, what executors have of the epoch, is all of it."""
    there = set(attached)
    missing = [shard.shard_id for shard in epoch.shards if shard.shard_id not in there]
    placement = view.placement(epoch.dataset_id, epoch.number)
    if not missing or placement is None:
        return ""
    count = f"{len(missing)} of {len(epoch.shards)} shards are on no executor"
    return f"{count}: {_reason(view, placement, missing)}"


def _reason(view: ClusterView, placement: Placement, missing: Iterable[ShardId]) -> str:
    """What is worst about them comes first."""
    hosts: set[WorkerId] = set()
    is_loading = False
    for shard_id in missing:
        for worker in placement.workers_of(shard_id):
            hosts.add(worker)
            replica = view.find(Replica, replica_path(worker, shard_id))
            is_there = replica is not None and replica.state is ReplicaState.READY
            is_loading |= worker in view.workers and not is_there
            if replica is not None and not is_there and replica.attempt and replica.reason:
                return f"loading them on {worker} failed ({replica.error_code}): {replica.reason}"
    lost = sorted(hosts - view.workers.keys())
    if lost:
        return f"host {', '.join(lost)} is gone"
    if is_loading:
        return "they are being loaded"
    for executor in view.indexed(EXECUTORS_BY_TENANT, placement.tenant):
        if executor.state is ExecutorState.FAILED:
            return f"it does not start on {executor.worker}: {executor.reason}"
    return "it is being started"

"""Health checks for the shard store, and for shards that hosts cannot obtain."""

from __future__ import annotations

from collections.abc import Iterator

from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.member import Worker
from accel_dask.model.moves import active_move
from accel_dask.model.serving.placement import Serving
from accel_dask.model.serving.replica import Replica, replica_path
from accel_dask.scheduler_plugin.round import missing_pairs
from accel_dask.scheduler_plugin.status.conditions import Condition
from accel_dask.scheduler_plugin.status_records import Problem


def check_shard_store(view: ClusterView) -> Iterator[Problem]:
    """Yield one warning if any host cannot use the shard store."""
    if failing := [host for host in view.records(Worker) if host.shard_store_problem]:
        others = f" and {counted(len(failing) - 1, 'other host')}" if len(failing) > 1 else ""
        yield Condition.SHARD_STORE_FAILING.problem(
            "the shard store",
            f"fails on host {failing[0].worker}{others}, so recovery might need the sources: "
            f"{failing[0].shard_store_problem}",
            "check that shard_store.store_dir is writable and has free space; hosts then copy the "
            "missing files automatically",
        )


def check_repairs(view: ClusterView) -> Iterator[Problem]:
    """Yield a warning for each served dataset of which a host has failed to load a shard."""
    for serving in view.records(Serving):
        placement = view.placement(serving.dataset_id, serving.epoch)
        if placement is None:
            continue
        pairs = (
            pair for pair in missing_pairs(view, placement) if pair[1] not in placement.warming
        )
        replicas = (view.find(Replica, replica_path(*pair)) for pair in pairs)
        if failed := next((one for one in replicas if one and one.failure), None):
            move = active_move(view, serving.tenant)
            yield Condition.REPAIR_FAILING.problem(
                serving.dataset_id,
                f"cannot be loaded on {failed.worker} ({failed.error_code}): {failed.failure}",
                "fix the cause, or start a host that has the files; the load is retried "
                "automatically; if the snapshot is gone, run: "
                f"accel-dask publish {serving.dataset_id}",
                [f"host {move.source}"] if move else [],
            )

"""Finds other hosts for the shards that a host has failed to load for lack of disk space.

The functions in this module have no side effects.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from accel_dask.errors import DiskFull, QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Put, apply_commit
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.views.view import Index
from accel_dask.scheduler_plugin.epochs.residency import place_again

_OUT_OF_SPACE: Final = Index(
    Replica,
    lambda r: (
        {r.path[1:]: r} if r.state is ReplicaState.FAILED and r.error_code == DiskFull.code else {}
    ),
)
"""The replicas that failed with `DiskFull`, by host. Other replicas cause no new decisions."""


def out_of_space(view: ClusterView, placement: Placement) -> set[tuple[WorkerId, ShardId]]:
    """Return the replicas whose loads have failed with `DiskFull` since the epoch was placed."""
    placed = view.get(placement.path)
    assert placed is not None
    return {
        (worker, replica.shard_id)
        for worker in placement.by_host
        for replica in view.indexed(_OUT_OF_SPACE, worker)
        if worker in view.workers and worker in placement.workers_of(replica.shard_id)
        if (entry := view.get(replica.path)) and entry.mod_revision > placed.create_revision
    }


def relocated(
    view: ClusterView, epoch: Epoch, placement: Placement, failed: set[tuple[WorkerId, ShardId]]
) -> Placement | None:
    """Return the placement with the `failed` replicas on other hosts, or None if they do not fit.

    No host is chosen that has already run out of space for this epoch, so the search ends.
    """
    dataset = view.dataset(epoch.dataset_id)
    if dataset is None:
        return None
    full = tuple(sorted({*placement.full_hosts, *(worker for worker, _ in failed)}))
    left = tuple((s, tuple(w for w in on if (w, s) not in failed)) for s, on in placement.hosts)
    reduced = replace(placement, hosts=left, full_hosts=full)
    hosts = (view.workers[worker].record for worker in full if worker in view.workers)
    # A host with a capacity of one byte gets no shards, but still counts toward the replicas.
    closed = (Put(replace(host, shard_dir_bytes=1)) for host in hosts if not host.is_full)
    view = apply_commit(view, Commit(requirements=(), changes=(Put(reduced), *closed), because=""))
    try:
        chosen = place_again(view, dataset, epoch, reduced, placement.cold_shards)
    except QuotaExceeded:
        return None
    return replace(reduced, hosts=chosen)

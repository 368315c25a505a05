"""Decide which files a host copies to the shard store, and which peers it asks for a file."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import DatasetId, ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.rollups import EpochRollups
from accel_dask.model.views.indexes import MERGES_BY_HOST, PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST


class DatasetFile(NamedTuple):
    """A shard or rollup file of one dataset. Datasets that share a file each have a copy of it."""

    dataset: DatasetId
    shard_id: ShardId


def placed_files(view: ClusterView, worker: WorkerId, *tenant: TenantId) -> dict[DatasetFile, bool]:
    """Return the files assigned to `worker`, each with whether `worker` is its first host."""
    files: dict[DatasetFile, bool] = {}
    for placement in view.indexed(PLACEMENTS_BY_HOST, worker, *tenant):
        for hosts, shards in placement.groups.items():
            for shard_id in shards if worker in hosts else ():
                files[DatasetFile(placement.dataset_id, shard_id)] = hosts[0] == worker
    for merge in view.indexed(MERGES_BY_HOST, worker, *tenant):
        for shard_id, hosts in merge.hosts.items():
            if worker in hosts:
                files[DatasetFile(merge.dataset_id, shard_id)] = hosts[0] == worker
    for record in _rollups_on(view, worker, *tenant):
        for stored in record.rollups:
            for shard_id, file in stored.by_id.items():
                if worker in file.hosts:
                    files[DatasetFile(record.dataset_id, shard_id)] = file.hosts[0] == worker
    return files


def _rollups_on(view: ClusterView, worker: WorkerId, *tenant: TenantId) -> Iterator[EpochRollups]:
    for name in tenant or view.names(ROLLUPS_BY_HOST, worker):
        yield from view.records(EpochRollups, name)


def is_served(view: ClusterView, file: DatasetFile) -> bool:
    """Return whether `file` is a shard of its dataset's serving epoch, and belongs in memory."""
    serving = view.serving(file.dataset)
    placement = view.placement(file.dataset, serving.epoch) if serving else None
    return placement is not None and bool(placement.workers_of(file.shard_id))


def peers_with(view: ClusterView, worker: WorkerId, file: DatasetFile) -> list[Worker]:
    """Return the other hosts that have `file` ready.

    Tenants that read the same source files have the same shard IDs. A host is omitted if it has the
    file only for other datasets, and this dataset has not yet shown that it can read those rows.
    """
    others = (r.worker for r in view.ready_replicas(file.shard_id) if r.worker != worker)
    return [
        view.workers[other].record
        for other in others
        if is_served(view, file) or file in placed_files(view, other, file.dataset.tenant)
    ]

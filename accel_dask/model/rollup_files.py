"""Decides how much memory rollup files get and when they are built.

The master and the hosts share these rules. Rollup files reserve no memory. They use only the memory
that shards and executors leave free, and the master drops them when that memory is needed. A
publish is therefore never refused because of a rollup.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import digest
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.dimension_tables import dimension_table
from accel_dask.model.guarantees import add_placement, files_on, promises_of
from accel_dask.model.ids import DatasetId, ShardId, TenantId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica
from accel_dask.model.serving.rollups import EpochRollups, RollupState
from accel_dask.model.tenant import Tenant
from accel_dask.model.views.indexes import ROLLUPS_BY_HOST
from accel_dask.model.views.view import derived


@derived(Worker)
def rollup_bytes_on(view: ClusterView, worker: WorkerId, /) -> Mapping[TenantId, int]:
    """Return the total size of each tenant's rollup files on a host."""
    tenants = view.names(ROLLUPS_BY_HOST, worker)
    if not tenants:
        return {}
    sizes = Counter({r.shard_id: r.file_bytes for r in view.records(Replica, worker)})
    return {
        TenantId(tenant): sum(
            sizes[file]
            for file in set[ShardId]().union(*view.indexed(ROLLUPS_BY_HOST, worker, tenant))
        )
        for tenant in tenants
    }


def tenant_file_bytes(view: ClusterView, tenant: TenantId) -> Mapping[WorkerId, int]:
    """Return the total size of a tenant's shard files and rollup files on each of its hosts."""
    shards: dict[WorkerId, set[ShardId]] = {}
    for record in view.records(EpochRollups, tenant):
        shards |= {worker: set() for worker in record.by_host}
    for placement in view.records(Placement, tenant):
        add_placement(shards, placement)
    used = {}
    for worker, placed in shards.items():
        files = files_on(view, worker)
        used[worker] = rollup_bytes_on(view, worker).get(tenant, 0) + sum(files[s] for s in placed)
    return used


@derived(Tenant)
def rollup_room(view: ClusterView, tenant: TenantId, /) -> Mapping[WorkerId, int]:
    """Return how many more bytes of rollup files a tenant can store on each of its live hosts.

    A negative value means that the existing files take memory that is needed for something else.
    """
    declared = view.tenant(tenant)
    if declared is None:
        return {}
    used = tenant_file_bytes(view, tenant)
    in_all = declared.quota.memory_bytes_on_all_hosts - sum(used.values())
    return {
        worker: min(declared.quota.shard_bytes_per_host - size, in_all, _free_bytes(view, worker))
        for worker, size in used.items()
        if worker in view.workers
    }


@derived(Worker)
def _free_bytes(view: ClusterView, worker: WorkerId, /) -> int:
    """Return the unused memory of a live host. Files that are about to be deleted count as free.

    If those files counted as used, dropping a rollup would seem to free no memory. The master would
    then keep dropping rollups until none were left.
    """
    promised, wanted = promises_of(view, worker), view.wanted_shards.get(worker, frozenset())
    leaving = sum(size for shard_id, size in promised.files.items() if shard_id not in wanted)
    used = promised.resident_bytes - leaving + sum(rollup_bytes_on(view, worker).values())
    free, on_disk = view.workers[worker].record.memory_bytes - used, free_disk_bytes(view, worker)
    return free if on_disk is None else min(free, on_disk)


def free_disk_bytes(view: ClusterView, worker: WorkerId) -> int | None:
    """Return the unreserved space in a live host's shard directory, or None if it is ample."""
    if (capacity := view.workers[worker].record.shard_dir_bytes) is None:
        return None
    files = promises_of(view, worker).file_bytes
    return max(0, capacity - files - sum(rollup_bytes_on(view, worker).values()))


def awaited_shards(view: ClusterView, epoch: Epoch, placement: Placement) -> frozenset[ShardId]:
    """Return the shards that need their rollup files before `epoch` can be served.

    These are the shards that the epoch adds to memory. All other rollup files are built in the
    background.
    """
    if epoch.state is not EpochState.LOADING:
        return frozenset()
    serving = view.serving_epoch(epoch.dataset_id)
    served = {shard.shard_id for shard in serving.shards} if serving else set()
    return frozenset(shard for shard, hosts in placement.hosts if hosts and shard not in served)


def are_rollups_settled(view: ClusterView, key: DatasetId) -> bool:
    """Return whether each rollup of the dataset is either usable or recorded as not built.

    The result is False while any rollup is still being built or attached, or must be rebuilt
    because one of its dimension tables has changed.
    """
    dataset, route = view.dataset(key), build_routing(view).datasets.get(key)
    if dataset is None or route is None:
        return False
    record = view.rollups(key, route.epoch)
    rollups = record.rollups if record else ()
    for table in (table for stored in rollups for table in stored.rollup.tables):
        served = dimension_table(view, key, table.name)
        if served is None or served.shards != table.shards:
            return False
    attached = frozenset[Attachment]().union(*(one.attachments for one in route.executors))
    return {stored.declared for stored in rollups} == set(map(digest, dataset.all_rollups)) and all(
        stored.state is not RollupState.BUILDING
        and all(
            Attachment(key.name, route.epoch, shard_id) in attached
            for shard_id, file in stored.by_id.items()
            if file.ready
        )
        for stored in rollups
    )

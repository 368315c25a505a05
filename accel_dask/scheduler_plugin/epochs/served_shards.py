"""Finds the shards that a refresh can reuse.

A refresh can reuse the shards of the current epoch. If a background merge has combined some of them
into a larger shard, the refresh can also reuse that shard.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from accel_dask.errors import QuotaExceeded, StoreError, StoreUnavailable
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode
from accel_dask.model.datasets.dataset import SHARD_TARGET_BYTES, ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.load_plan import LoadPlan, LoadTask
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.serving.merge import Merge, merge_path
from accel_dask.scheduler_plugin.epochs.refresh import cut_refresh
from accel_dask.scheduler_plugin.epochs.residency import residency
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.scheduler_plugin.round import is_ready_on

logger = logging.getLogger(__name__)

_SHARDS_IN_MEMORY: Final = 8
_MAX_SHARDS: Final = 256
"""The approximate maximum number of shards that result from reducing the shard size.

`with_shards_that_fit` makes shards smaller so that several fit in memory. It stops at this count,
because every shard adds overhead to a query.
"""


def cut_reusing_served(
    store: StateStore, view: ClusterView, dataset: Dataset, snapshot: SourceSnapshot
) -> tuple[LoadTask, ...]:
    """Divide `snapshot` into load tasks, one per shard.

    Where possible, the shards of the dataset's current epoch are reused.

    Raises:
        SchemaUnsupported, NotAcceleratable: In the same cases as `cut_shards`.
        StoreUnavailable: If the metastore does not respond.
    """
    dataset = with_shards_that_fit(view, dataset, snapshot)
    serving = view.serving_epoch(dataset.dataset_id)
    served = _read_plan(store, serving.plan_digest) if serving and dataset.merges_shards else None
    if served is None:
        return cut_shards(dataset, snapshot)
    merge = view.find(Merge, merge_path(dataset.dataset_id))
    if (
        merge
        and all(map(view.ready_replicas, merge.hosts))
        and (plan := _read_plan(store, merge.plan_digest))
    ):
        tasks = cut_refresh(dataset, snapshot, served, plan.tasks[0])
        if not is_blocked_by_merge(view, dataset, tasks):
            return tasks
    return cut_refresh(dataset, snapshot, served)


def with_shards_that_fit(view: ClusterView, dataset: Dataset, snapshot: SourceSnapshot) -> Dataset:
    """Return `dataset` with a shard size small enough for several shards to fit in memory.

    The tenant's quota determines the available memory. Return the dataset unchanged if it forbids
    cold reads, or if the operator has set its shard size or `hot_shards`.
    """
    tenant = view.tenant(dataset.tenant)
    is_chosen = dataset.shard_target_bytes != SHARD_TARGET_BYTES or dataset.hot_shards is not None
    if tenant is None or is_chosen or dataset.cold is ColdPolicy.REFUSE:
        return dataset
    min_bytes = sum(file.size_bytes for file in snapshot.files) // _MAX_SHARDS
    fitting = max(min_bytes, tenant.quota.shard_bytes_per_host // _SHARDS_IN_MEMORY)
    return replace(dataset, shard_target_bytes=min(fitting, SHARD_TARGET_BYTES))


def is_blocked_by_merge(view: ClusterView, dataset: Dataset, tasks: Sequence[LoadTask]) -> bool:
    """Return whether `tasks` include a newly merged shard that cannot be used yet.

    There are two possible causes: the hosts have not built the shard yet, or an epoch with the
    shard would not fit in memory.
    """
    serving = view.serving_epoch(dataset.dataset_id)
    tasks = [shard for task in tasks for shard in task.shards]
    merged = {task.shard_id for task in tasks if len(task.made_of) > 1}
    merged -= {shard.shard_id for shard in serving.shards} if serving else set()
    if not merged:
        return False
    shards = [
        ShardSummary(
            shard_id=task.shard_id,
            rows=task.rows,
            source_bytes=task.source_bytes,
            bucket=task.bucket,
        )
        for task in tasks
    ]
    try:
        hosts = dict(residency(view, dataset, shards, distribution=tasks[0].distribution).hosts)
    except QuotaExceeded:
        return True
    return not all(is_ready_on(view, worker, shard) for shard in merged for worker in hosts[shard])


def _read_plan(store: StateStore, digest: str) -> LoadPlan | None:
    try:
        return decode(get_blob(store, digest), LoadPlan)
    except StoreUnavailable:
        raise
    except StoreError as error:
        logger.warning("Refreshing without the previous load plan, which cannot be read: %s", error)
        return None

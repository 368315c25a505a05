"""Secondary indexes over the cluster's records. Each index here is used by several modules."""

from __future__ import annotations

from typing import Final

from accel_dask.model.ids import Path, ShardId
from accel_dask.model.serving.executor import Executor, ExecutorKind, ExecutorPlan
from accel_dask.model.serving.merge import Merge
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica
from accel_dask.model.serving.rollups import EpochRollups
from accel_dask.model.views.view import Index

_BUCKETS: Final = tuple(map(str, range(512)))


def bucket_of(shard_id: ShardId) -> Path:
    """Return the hash bucket of a shard in the index `REPLICAS_BY_SHARD`.

    An update copies every tree node on the path to the changed entry. Buckets keep those nodes
    small, so copying is cheap.
    """
    number = hash(shard_id)
    return _BUCKETS[number & 511], _BUCKETS[number >> 9 & 511]


def _by_tenant(record: Executor | ExecutorPlan) -> Path:
    return record.tenant, record.worker, record.path[-1]


REPLICAS_BY_SHARD: Final = Index(
    Replica, lambda r: {(*bucket_of(r.shard_id), f"{r.shard_id}/{r.worker}"): r}
)
PLACEMENTS_BY_HOST: Final = Index(
    Placement, lambda p: {(worker, p.tenant, f"{p.dataset}@{p.epoch}"): p for worker in p.by_host}
)
"""Placements by host, then by tenant."""
MERGES_BY_HOST: Final = Index(Merge, lambda m: {(w, m.tenant, m.dataset): m for w in m.workers})
ROLLUPS_BY_HOST: Final = Index(
    EpochRollups,
    lambda r: {(w, r.tenant, r.dataset, str(r.epoch)): files for w, files in r.by_host.items()},
)
"""The IDs of the rollup files that a host must store, by host, tenant, dataset and epoch."""
PLANS_BY_TENANT: Final = Index(ExecutorPlan, lambda plan: {_by_tenant(plan): plan})
"""Executor plans by tenant, host and generation. The executor indexes below use the same keys."""
COLD_PLANS_BY_TENANT: Final = Index(
    ExecutorPlan, lambda plan: {_by_tenant(plan): plan} if plan.kind is ExecutorKind.COLD else {}
)
EXECUTORS_BY_TENANT: Final = Index(
    Executor, lambda executor: {_by_tenant(executor): executor.without_process()}
)
"""Executors by tenant, host and generation.

The index omits the fields of the executor's process. They change often, and each change would
otherwise invalidate the cached results that were computed from this index.
"""
RUNNING_EXECUTORS: Final = Index(Executor, lambda e: {} if e.is_suspended else {e.path[1:]: True})
"""The executors that are not suspended, by host, tenant and generation."""

"""Limits the number of a tenant's rollup files.

Even a small file costs each executor memory and startup time. With too many files, an executor
could not start, and all of the tenant's publishes would then fail.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import Tenant
from accel_dask.model.views.view import derived

_MAX_FILES_PER_EPOCH: Final = 4000
"""The maximum number of rollup files per epoch. One metastore record must list them all."""
_EXECUTOR_BYTES_PER_FILE: Final = 4 * 80 * 1024
"""The executor memory that a tenant needs for each rollup file.

An attached file takes 80 KiB. The value is four times that size, because rollup files may use only
a quarter of an executor's memory.
"""


@derived(Tenant)
def excess_rollups(view: ClusterView, tenant: TenantId, /) -> Mapping[tuple[str, int], str]:
    """Return the rollups that exceed the tenant's limits on files, each with the reason.

    Each key is a pair: a dataset name and a position in `all_rollups`. Declared rollups have
    priority over automatic ones. Each dataset's first rollup has priority over any dataset's second
    rollup.
    """
    declared = view.tenant(tenant)
    limit = declared.quota.executor_memory_bytes // _EXECUTOR_BYTES_PER_FILE if declared else 0
    ranked = sorted(
        (number >= len(dataset.rollups), number, dataset.name)
        for dataset in view.records(Dataset, tenant)
        for number in range(len(dataset.all_rollups))
    )
    excess, on_host, in_epoch = {}, 0, Counter[str]()
    for _, number, name in ranked:
        placements = list(view.records(Placement, tenant, name))
        shards = max((len(placement.hosts) for placement in placements), default=0)
        files = max(map(_most_files_on_a_host, placements), default=0)
        if in_epoch[name] + shards > _MAX_FILES_PER_EPOCH:
            excess[name, number] = (
                f"an epoch can have at most {_MAX_FILES_PER_EPOCH:,} rollup files, and each rollup "
                "needs one per shard; raise shard_target_bytes"
            )
        elif on_host + files > limit:
            excess[name, number] = (
                f"an executor can attach at most {limit:,} rollup files, and each rollup needs one "
                "per shard; raise executor_memory_bytes or shard_target_bytes"
            )
        else:
            on_host += files
            in_epoch[name] += shards
    return excess


def _most_files_on_a_host(placement: Placement) -> int:
    """Return an upper bound on the number of files that one rollup has on a single host."""
    return max(map(len, placement.by_host.values()), default=0) + len(placement.cold_shards)

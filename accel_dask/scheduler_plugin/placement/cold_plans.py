"""Decides which cold executors a tenant should have.

A cold executor reads source files instead of shards in memory. Each tenant's cold executors run on
only a few hosts. If an epoch allows cold reads, each of them has access to all of its shards. They
can therefore serve any shard that is not in memory.

The functions in this module have no side effects.
"""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.ids import DatasetId, TenantId, WorkerId
from accel_dask.model.moves import draining_hosts
from accel_dask.model.serving.executor import Attachment, ExecutorPlan
from accel_dask.model.tenant import Tenant
from accel_dask.model.views.view import derived
from accel_dask.scheduler_plugin.placement.budget import COLD_EPOCHS, COLD_HOSTS, Ledger, ranked
from accel_dask.scheduler_plugin.round import (
    ShardsByEpoch,
    cold_plans_of,
    is_up,
    target_epochs,
)


@derived(Tenant)
def cold_hosts(view: ClusterView, tenant: TenantId, /) -> tuple[WorkerId, ...]:
    """Return the hosts of the tenant's cold executors."""
    if not view.indexed(COLD_EPOCHS, tenant) or view.tenant(tenant) is None:
        return ()
    planned = {plan.worker for plan in cold_plans_of(view, tenant)}
    is_enough = len(planned) >= COLD_HOSTS or len(planned) == len(view.workers)
    if is_enough and planned.isdisjoint(draining_hosts(view)):
        # Enough hosts are already planned, so there is no need to look at free memory.
        return tuple(ranked(tenant, planned)[:COLD_HOSTS])
    return Ledger(view, tenant).cold_hosts


def cold_attachments(view: ClusterView, tenant: TenantId) -> ShardsByEpoch:
    """Return the shards that the tenant's cold executors should attach.

    These are all shards of the target epochs that allow cold reads. See `target_epochs`.
    """
    return {
        (epoch.dataset, epoch.number): frozenset(shard.shard_id for shard in epoch.shards)
        for epoch in target_epochs(view, tenant, view.names(COLD_EPOCHS, tenant))
        if epoch.cold is ColdPolicy.ALLOW
    }


def is_spare_cold(view: ClusterView, plan: ExecutorPlan, attachment: Attachment) -> bool:
    """Return whether a cold executor on a lost host can stop serving the shard in `attachment`.

    It can stop if a cold executor on another host serves the shard, or if the shard's epoch is
    deleted or does not allow cold reads.
    """
    epoch = view.epoch(DatasetId(plan.tenant, attachment.dataset), attachment.epoch)
    if epoch is None or epoch.cold is ColdPolicy.REFUSE:
        return True
    return any(
        attachment in other.attached and is_up(view, other)
        for other in cold_plans_of(view, plan.tenant)
        if other.worker != plan.worker
    )

"""What cold executors a tenant should have: on few hosts, with all shards of what may be read
cold, so that they can stand in for any that is not in memory. Pure."""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.ids import DatasetId, TenantId, WorkerId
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
    """The hosts of the tenant's cold executors."""
    if not view.indexed(COLD_EPOCHS, tenant) or view.tenant(tenant) is None:
        return ()
    planned = {plan.worker for plan in cold_plans_of(view, tenant)}
    if len(planned) >= COLD_HOSTS or len(planned) == len(view.workers):
        return tuple(ranked(tenant, planned)[:COLD_HOSTS])  # whatever other hosts have left
    return Ledger(view, tenant).cold_hosts


def cold_attachments(view: ClusterView, tenant: TenantId) -> ShardsByEpoch:
    """What a cold executor of the tenant should read: of each dataset with the policy one epoch,
    the one in validation, else the one served."""
    return {
        (epoch.dataset, epoch.number): frozenset(shard.shard_id for shard in epoch.shards)
        for epoch in target_epochs(view, tenant, view.names(COLD_EPOCHS, tenant))
        if epoch.cold is ColdPolicy.ALLOW
    }


def is_spare_cold(
    view: ClusterView, plan: ExecutorPlan, attachment: Attachment, *, is_replaced: bool
) -> bool:
    """Whether queries can do without this attachment of a cold executor. `is_replaced`: other
    hosts take its place."""
    epoch = view.epoch(DatasetId(plan.tenant, attachment.dataset), attachment.epoch)
    if epoch is None or epoch.cold is ColdPolicy.REFUSE:
        return True
    return is_replaced and any(
        attachment in other.attached and is_up(view, other)
        for other in cold_plans_of(view, plan.tenant)
        if other.worker != plan.worker
    )

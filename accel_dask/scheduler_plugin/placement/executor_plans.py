"""Decides which executors each host should run.

For each tenant and host, at most one hot and one cold executor start at a time. An executor's plan
is immutable, so each change creates a new generation. The generation number is the metastore
revision at which the master made the decision. Revisions only increase, so a number is never
reused.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put, Requirement, UnchangedUnder
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, dataset_path
from accel_dask.model.datasets.epoch import Epoch, EpochState, epoch_path
from accel_dask.model.guarantees import quotas_unchanged
from accel_dask.model.ids import DatasetId, Path, ShardId, TenantId, WorkerId
from accel_dask.model.serving.executor import (
    MAX_PLAN_BYTES,
    Attachment,
    Executor,
    ExecutorKind,
    ExecutorPlan,
    ExecutorState,
    attachment_bytes,
    executor_path,
)
from accel_dask.model.serving.placement import Placement, Serving, placement_path, serving_path
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.tenant import Quota
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST
from accel_dask.scheduler_plugin.placement.cold_plans import (
    cold_attachments,
    cold_hosts,
    is_spare_cold,
)
from accel_dask.scheduler_plugin.reach import Reach, reach_of_executor, why_irreplaceable
from accel_dask.scheduler_plugin.round import (
    Round,
    ShardsByEpoch,
    attachments_of,
    cold_plans_of,
    executor_of,
    host_is_same,
    is_intact,
    is_ready_on,
    is_up,
    replicas_unchanged,
    serving_plans,
    shards_on,
    target_epochs,
)

_PURPOSE: Final = {ExecutorKind.HOT: "attach", ExecutorKind.COLD: "read cold"}
_EXECUTOR_LIMITS: Final = ("max_result_rows", "max_result_bytes", "max_cpu_ms", "queue_length")
"""The quota fields that both gateways and executors enforce.

An executor reads their values only at startup.
"""
_MAX_INDIVIDUAL_EPOCHS: Final = 32
"""The maximum number of epochs that a commit checks individually.

A transaction allows only a limited number of preconditions. With more epochs, the commit instead
requires that all of the tenant's records are unchanged.
"""


def executor_commit(round_: Round, worker: WorkerId, tenant: TenantId) -> Commit | None:
    """Return a commit that adds or removes the tenant's executor plans on `worker`.

    The plans are changed to match the epochs that the host should serve. Return None if no change
    is needed now.
    """
    for kind in ExecutorKind:
        if worker in round_.view.workers:
            wants_cold = kind is ExecutorKind.COLD and worker in cold_hosts(round_.view, tenant)
            commit = _on_live_host(round_, worker, tenant, kind, wants_cold=wants_cold)
        else:
            commit = _on_lost_host(round_, worker, tenant, kind)
        if commit is not None:
            # One commit at a time, because both kinds would use the same generation number.
            return commit
    return None


def first_cold_commits(round_: Round, tenant: TenantId) -> Iterator[Commit]:
    """Yield commits that start cold executors on hosts that the tenant does not use yet."""
    view = round_.view
    for worker in cold_hosts(view, tenant):
        if view.names(ExecutorPlan, worker, tenant) or view.names(
            PLACEMENTS_BY_HOST, worker, tenant
        ):
            continue
        commit = executor_commit(round_, worker, tenant)
        if commit is not None:
            yield commit


def desired_attachments(view: ClusterView, worker: WorkerId, tenant: TenantId) -> ShardsByEpoch:
    """Return the shards that the tenant's executor on `worker` should attach.

    For each dataset, the executor attaches the epoch that is being validated, or the serving epoch
    if none is being validated. It also attaches the earlier epochs that are retained in memory. An
    epoch is attached once all of its shards on this host are READY. While some are not READY, the
    executor only keeps the undamaged shards that it had attached before.

    After a host restart, each dataset is attached either completely or not at all. If one dataset's
    files are lost, the other datasets are still attached.

    Rollup files are added as long as the executor plan stays within its size limit.
    """
    desired: ShardsByEpoch = {}
    placed = {placement.dataset for placement in view.indexed(PLACEMENTS_BY_HOST, worker, tenant)}
    placed.update(view.names(ROLLUPS_BY_HOST, worker, tenant))
    rollups: ShardsByEpoch = {}
    for epoch in target_epochs(view, tenant, placed):
        placement = view.placement(epoch.dataset_id, epoch.number)
        if placement is None:
            continue
        here = shards_on(placement, worker)
        if here and not view.are_ready(worker, here):
            here = frozenset(a.shard_id for a in _attached_before(view, worker, epoch, here))
        if here:
            desired[epoch.dataset, epoch.number] = here
        if files := _rollup_files(view, worker, epoch):
            rollups[epoch.dataset, epoch.number] = files
    room = MAX_PLAN_BYTES - sum(attachment_bytes(name, ids) for (name, _), ids in desired.items())
    for key, files in sorted(rollups.items(), key=lambda item: (-item[0][1], item[0][0])):
        room -= attachment_bytes(key[0], files)
        if room >= 0:
            desired[key] = files.union(desired.get(key, ()))
    return desired


def _rollup_files(view: ClusterView, worker: WorkerId, epoch: Epoch) -> frozenset[ShardId]:
    """Return the epoch's rollup files that are ready to attach on `worker`."""
    record = view.rollups(epoch.dataset_id, epoch.number)
    ready = record.ready_by_host.get(worker, ()) if record else ()
    return frozenset(shard_id for shard_id in ready if is_intact(view, worker, shard_id))


def _attached_before(
    view: ClusterView, worker: WorkerId, epoch: Epoch, here: frozenset[ShardId]
) -> frozenset[Attachment]:
    placed = attachments_of(epoch, here)
    for plan in reversed(view.plans_on(worker, epoch.tenant)):
        attached = placed & plan.attached
        if attached:
            intact = frozenset(a for a in attached if not _is_damaged(view, worker, a.shard_id))
            # After a restart, wait for the files that the host has not verified yet.
            return intact if is_up(view, plan) or intact == attached else frozenset()
    return frozenset()


def _is_damaged(view: ClusterView, worker: WorkerId, shard_id: ShardId) -> bool:
    replica = view.find(Replica, replica_path(worker, shard_id))
    return replica is not None and replica.state is not ReplicaState.READY


def _on_live_host(
    round_: Round, worker: WorkerId, tenant: TenantId, kind: ExecutorKind, *, wants_cold: bool
) -> Commit | None:
    view = round_.view
    declared = view.tenant(tenant)
    plans = view.plans_on(worker, tenant, kind)
    shards: ShardsByEpoch = {}
    if declared and kind is ExecutorKind.HOT:
        shards = desired_attachments(view, worker, tenant)
    elif declared and wants_cold:
        shards = cold_attachments(view, tenant)
    quota = declared.quota if declared else Quota()
    target = _matching_plan(view, plans, shards, quota)
    if plans == (target,):
        return None
    desired = {Attachment(*epoch, shard_id) for epoch, ids in shards.items() for shard_id in ids}
    changes: list[Put | Delete] = []
    if target is None and desired:
        newest = plans[-1] if plans else None
        if newest is not None and _should_finish_starting(round_, newest, desired):
            target = newest
        else:
            target = _next_plan(view, worker, tenant, desired, quota, kind)
            changes.append(Put(target))
    removed = _removable(round_, plans, target)
    changes += [Delete(plan.path) for plan in removed]
    if not changes:
        return None
    requires: list[Requirement | Path] = [
        UnchangedUnder((ExecutorPlan.KIND, worker, tenant), view.revision),
        host_is_same(view, worker),
        quotas_unchanged(view),
        *(plan.path for plan in plans),
        *_requirements(view, worker, tenant, plans, desired, kind),
    ]
    return round_.commit(_describe(worker, tenant, kind, changes, removed), requires, *changes)


def _matching_plan(
    view: ClusterView, plans: tuple[ExecutorPlan, ...], desired: ShardsByEpoch, quota: Quota
) -> ExecutorPlan | None:
    """Return an existing executor plan that has exactly the `desired` shards, or None.

    The plan's limits must also be compatible with `quota`. If several plans match, return the
    newest one whose executor is running, or else the newest one.
    """
    matching = [
        plan
        for plan in plans
        if {epoch: set(shards) for epoch, shards in plan.by_epoch.items()} == desired
        and _fixed_limits(plan.quota, plan.kind) == _fixed_limits(quota, plan.kind)
        and not _has_outdated_limits(plan, quota)
    ]
    running = [plan for plan in matching if is_up(view, plan)]
    if running:
        return running[-1]
    return matching[-1] if matching else None


def _fixed_limits(quota: Quota, kind: ExecutorKind) -> tuple[int, ...]:
    """Return the quota values that are fixed for the lifetime of an executor."""
    if kind is ExecutorKind.COLD:
        quota = quota.for_cold()
    return (
        quota.executor_memory_bytes,
        quota.threads,
        quota.concurrency,
        quota.reserve_concurrency,
    )


def _has_outdated_limits(plan: ExecutorPlan, quota: Quota) -> bool:
    """Return whether a limit in `quota` has been raised since the executor was planned.

    The executor would keep enforcing the old limit, so it must be replaced. A lowered limit needs
    no new executor, because the gateways enforce the lower value.
    """
    if plan.kind is ExecutorKind.COLD and quota.deadline_ms > plan.quota.deadline_ms:
        return True  # The deadline is also the executor's timeout for object stores.
    return any(getattr(quota, name) > getattr(plan.quota, name) for name in _EXECUTOR_LIMITS)


def _should_finish_starting(round_: Round, plan: ExecutorPlan, desired: set[Attachment]) -> bool:
    """Return whether to wait for an outdated executor to finish starting before replacing it.

    Without this wait, a rapid series of publishes would replace each new executor before it could
    start. The wait is limited to a quarter of `validate_seconds`.
    """
    view = round_.view
    executor = executor_of(view, plan)
    if executor is not None and executor.state is ExecutorState.FAILED:
        return False
    if executor is not None and executor.state is ExecutorState.READY:
        return False
    max_wait = round_.settings.validate_seconds / 4
    for dataset, number in {(a.dataset, a.epoch) for a in desired - plan.attached}:
        dataset_id = DatasetId(plan.tenant, dataset)
        epoch = view.epoch(dataset_id, number)
        is_waiting = epoch is not None and epoch.state is EpochState.VALIDATING
        if is_waiting and round_.ages.exceeds(epoch_path(dataset_id, number), max_wait):
            return False
    return all(_may_attach(view, plan, attachment) for attachment in plan.attachments)


def _may_attach(view: ClusterView, plan: ExecutorPlan, attachment: Attachment) -> bool:
    epoch = view.epoch(DatasetId(plan.tenant, attachment.dataset), attachment.epoch)
    return (
        epoch is not None
        and epoch.state in (EpochState.VALIDATING, EpochState.READY, EpochState.RETAINED)
        and (plan.kind is ExecutorKind.COLD or is_ready_on(view, plan.worker, attachment.shard_id))
    )


def _next_plan(
    view: ClusterView,
    worker: WorkerId,
    tenant: TenantId,
    desired: set[Attachment],
    quota: Quota,
    kind: ExecutorKind,
) -> ExecutorPlan:
    used = [p.generation for other in ExecutorKind for p in view.plans_on(worker, tenant, other)]
    used += [executor.generation for executor in view.records(Executor, worker, tenant)]
    attachments = tuple(sorted(desired))
    return ExecutorPlan(
        worker=worker,
        tenant=tenant,
        # Also stay above all numbers in use, because restoring a backup resets the revision.
        generation=max([view.revision, *(number + 1 for number in used)]),
        attachments=attachments,
        quota=quota,
        kind=kind,
        because=f"to {_PURPOSE[kind]} {_datasets(attachments)}",
    )


def _removable(
    round_: Round, plans: tuple[ExecutorPlan, ...], target: ExecutorPlan | None
) -> list[ExecutorPlan]:
    """Return the executor plans that can be deleted because queries no longer need them.

    The plans are returned oldest first. The plan `target` is always kept.
    """
    view, retained = round_.view, list(plans)
    removable = []
    for plan in plans:
        if plan is target:
            continue
        others = [other for other in retained if _can_replace(round_, other, plan)]
        if plan.kind is ExecutorKind.COLD and target is None:
            others += _cold_successors(round_, plan)
        if all(_is_spare(view, plan, a, others) for a in plan.attachments):
            removable.append(plan)
            retained.remove(plan)
    return removable


def _can_replace(round_: Round, other: ExecutorPlan, plan: ExecutorPlan) -> bool:
    """Return whether queries can move from the executor of `plan` to the executor of `other`.

    If gateways can reach the old executor, they must also have reached the new one.
    """
    view = round_.view
    if other is plan or not is_up(view, other):
        return False
    return (
        not is_up(view, plan)
        or reach_of_executor(round_, other) is Reach.REACHED
        or reach_of_executor(round_, plan) is Reach.UNREACHED
    )


def _cold_successors(round_: Round, plan: ExecutorPlan) -> Iterator[ExecutorPlan]:
    """Yield the cold executors on other hosts that can replace the executor of `plan`."""
    view = round_.view
    for other in cold_plans_of(view, plan.tenant):
        is_candidate = other.worker != plan.worker and is_up(view, other)
        if is_candidate and not why_irreplaceable(round_, (plan,), (other,)):
            yield other


def _is_spare(
    view: ClusterView, plan: ExecutorPlan, attachment: Attachment, others: Iterable[ExecutorPlan]
) -> bool:
    """Return whether the executor of `plan` no longer needs to serve the shard in `attachment`."""
    dataset = DatasetId(plan.tenant, attachment.dataset)
    epoch = view.epoch(dataset, attachment.epoch)
    if epoch is None or epoch.state not in (
        EpochState.READY,
        EpochState.RETAINED,
        EpochState.RETIRING,
    ):
        return True
    if any(attachment in other.attached for other in others):
        return True
    if plan.kind is ExecutorKind.COLD:
        return epoch.cold is ColdPolicy.REFUSE
    placement = view.placement(dataset, attachment.epoch)
    if placement is None:
        return True
    if plan.worker in placement.workers_of(attachment.shard_id):
        return plan.worker in view.workers and _is_damaged(view, plan.worker, attachment.shard_id)
    rollups = view.rollups(dataset, attachment.epoch)
    if rollups and attachment.shard_id in rollups.ready_by_host.get(plan.worker, ()):
        return not is_up(view, plan)
    return serving_plans(view, epoch, placement) is not None


def _requirements(
    view: ClusterView,
    worker: WorkerId,
    tenant: TenantId,
    plans: tuple[ExecutorPlan, ...],
    desired: set[Attachment],
    kind: ExecutorKind,
) -> Iterator[Requirement | Path]:
    """Yield the preconditions of a commit that changes a tenant's executor plans on one host.

    Several records must be unchanged: the affected datasets and epochs, the tenant's executors on
    the host, and the new executor's replicas.
    """
    attached = {(a.dataset, a.epoch) for plan in plans for a in plan.attachments}
    attached |= {(a.dataset, a.epoch) for a in desired}
    if len(attached) > _MAX_INDIVIDUAL_EPOCHS:
        # Range comparisons do not detect deletions. That is safe, because only the fenced leader
        # deletes epochs, placements and pointers, and a dataset deleted concurrently is handled in
        # the next round.
        for record in (Epoch.KIND, Placement.KIND, Dataset.KIND, Serving.KIND):
            yield UnchangedUnder((record, tenant), view.revision)
        attached = set()
    for name, number in sorted(attached):
        dataset = DatasetId(tenant, name)
        yield epoch_path(dataset, number)
        yield placement_path(dataset, number)
    for name in sorted({name for name, _ in attached}):
        yield dataset_path(DatasetId(tenant, name))
        yield serving_path(DatasetId(tenant, name))
    for plan in plans:
        yield executor_path(worker, tenant, plan.generation)
    if kind is ExecutorKind.HOT:
        yield from replicas_unchanged(view, ((worker, a.shard_id) for a in sorted(desired)))
    elif plans and not desired:
        # Otherwise two hosts could each stop their cold executor in favor of the other's.
        for other in cold_plans_of(view, tenant):
            yield other.path
            yield host_is_same(view, other.worker)


def _describe(
    worker: WorkerId,
    tenant: TenantId,
    kind: ExecutorKind,
    changes: list[Put | Delete],
    removed: list[ExecutorPlan],
) -> str:
    cold = "cold " if kind is ExecutorKind.COLD else ""
    parts = [
        f"starts {cold}generation {change.record.generation} {change.record.because}"
        for change in changes
        if isinstance(change, Put) and isinstance(change.record, ExecutorPlan)
    ]
    if removed:
        numbers = ", ".join(str(plan.generation) for plan in removed)
        parts.append(f"stops {cold}generation {numbers}, which no epoch in use needs")
    return f"tenant {tenant} on {worker} {' and '.join(parts)}"


def _on_lost_host(
    round_: Round, worker: WorkerId, tenant: TenantId, kind: ExecutorKind
) -> Commit | None:
    """Return a commit that deletes a lost host's obsolete executor plans, or None.

    A plan is kept while its shards are still assigned to the host, in case the host returns. A plan
    is also kept while its executor still responds and no other executor has taken over.
    """
    view = round_.view
    removed = []
    for plan in view.plans_on(worker, tenant, kind):
        is_responding = executor_path(worker, tenant, plan.generation) in view.entries
        if all(
            _is_obsolete(view, plan, attachment, is_responding=is_responding)
            for attachment in plan.attachments
        ):
            removed.append(plan)
    if not removed:
        return None
    requires: list[Requirement | Path] = [
        host_is_same(view, worker),
        *(plan.path for plan in removed),
        *_requirements(view, worker, tenant, tuple(removed), set(), kind),
    ]
    return round_.commit(
        f"host {worker} was lost and no longer has any shards of tenant {tenant}",
        requires,
        *(Delete(plan.path) for plan in removed),
    )


def _is_obsolete(
    view: ClusterView, plan: ExecutorPlan, attachment: Attachment, *, is_responding: bool
) -> bool:
    dataset = DatasetId(plan.tenant, attachment.dataset)
    epoch = view.epoch(dataset, attachment.epoch)
    placement = view.placement(dataset, attachment.epoch)
    if epoch is None or placement is None or epoch.state is EpochState.FAILED:
        return True
    if plan.kind is ExecutorKind.COLD:
        return is_spare_cold(view, plan, attachment)
    if plan.worker in placement.workers_of(attachment.shard_id):
        return False
    return not is_responding or serving_plans(view, epoch, placement) is not None


def _datasets(attachments: tuple[Attachment, ...]) -> str:
    epochs = sorted({(a.dataset, a.epoch) for a in attachments})
    return ", ".join(f"{dataset}@{number}" for dataset, number in epochs)

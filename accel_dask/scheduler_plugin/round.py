"""The context of one round of the control loop, and helpers that several decisions share.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from accel_dask.config import MasterSettings
from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.commit import (
    Change,
    Commit,
    Incarnation,
    Requirement,
    UnchangedUnder,
    fence_by,
    unchanged,
)
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.measurements import InspectionResult
from accel_dask.model.ids import DatasetId, EpochNumber, Path, Revision, ShardId, TenantId, WorkerId
from accel_dask.model.member import FencingToken, Gateway, Worker, worker_path
from accel_dask.model.serving.executor import (
    Attachment,
    Executor,
    ExecutorPlan,
    ExecutorState,
    executor_path,
)
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.views.indexes import COLD_PLANS_BY_TENANT, EXECUTORS_BY_TENANT
from accel_dask.scheduler_plugin.ages import Ages

ShardsByEpoch = dict[tuple[str, EpochNumber], frozenset[ShardId]]
"""The IDs of the shards that an executor serves, keyed by dataset name and epoch number."""

_MAX_REPLICA_REQUIREMENTS: Final = 64
"""The maximum number of replicas that a commit checks individually.

A transaction allows only a limited number of preconditions. With more replicas, one precondition
per host covers all of that host's replicas.
"""
_MAX_REQUIREMENTS: Final = 256
"""The maximum number of preconditions in a commit. An etcd transaction allows 512 comparisons, and
each precondition needs one or two.
"""
_HOST_KINDS: Final = frozenset({Worker.KIND, Replica.KIND, Executor.KIND, ExecutorPlan.KIND})


@dataclass(frozen=True, slots=True)
class Round:
    """The inputs of one iteration of the master's control loop.

    The inputs are the cluster view, the current time and the leader's fencing token. Every commit
    requires that token. Use `now_ns` only for timestamps in records. Use `ages` for timeouts.
    """

    view: ClusterView
    _now_ns: int
    settings: MasterSettings
    token: FencingToken
    ages: Ages
    keep_epochs: int = 0
    """The setting `shard_store.keep_epochs`, or 0 if the cluster has no shard store."""

    @property
    def now_ns(self) -> int:
        self.view.expire()
        return self._now_ns

    def on(self, view: ClusterView) -> Round:
        """Return a copy of this round that reads the cluster state through `view`.

        `view` tracks which records and clocks a decision reads, so that the decision can be cached.
        """
        ages = self.ages.on(view)
        return Round(view, self._now_ns, self.settings, self.token, ages, self.keep_epochs)

    def commit(
        self, because: str, requires: Iterable[Requirement | Path], *changes: Change
    ) -> Commit:
        """Return a commit that applies `changes`, but only while this master is the leader.

        Args:
            because: The reason for the commit, for operators.
            requires: Further preconditions. A record path means that the record must not have
                changed since this round's view was read.
        """
        self.view.expire()  # Repeat the decision until the commit has been applied.
        required = dict.fromkeys(fence_by(self.view, self.token))
        for item in requires:
            required[unchanged(self.view, item) if isinstance(item, tuple) else item] = None
        return Commit(requirements=_within_limit(tuple(required)), changes=changes, because=because)


def _within_limit(requirements: tuple[Requirement, ...]) -> tuple[Requirement, ...]:
    """Return a commit's preconditions, reduced to the number that one transaction allows.

    Only preconditions about hosts are dropped, so the commit might succeed although one of its
    hosts was just lost. This is safe: a host can also fail just after a commit, and the master
    already handles that case.
    """
    excess = len(requirements) - _MAX_REQUIREMENTS
    if excess <= 0:
        return requirements
    host_requirements = [
        requirement
        for requirement in requirements
        if (requirement.prefix if isinstance(requirement, UnchangedUnder) else requirement.path)[0]
        in _HOST_KINDS
    ]
    dropped = set(host_requirements[-excess:])
    return tuple(requirement for requirement in requirements if requirement not in dropped)


def gateways_behind(view: ClusterView, epoch: Epoch) -> tuple[list[Gateway], int]:
    """Return the gateways that might still route queries to a RETIRING epoch.

    Also return the metastore revision at which the epoch was retired. The returned gateways have
    not applied that revision yet.
    """
    versioned = view.get(epoch.path)
    switch = versioned.mod_revision if versioned else 0
    return [g for g in view.records(Gateway) if g.revision_for(epoch.tenant) < switch], switch


def transaction_grace_seconds(view: ClusterView, epoch: Epoch) -> float:
    """Return how many seconds a RETIRING epoch is kept for open client transactions.

    Return 0 if no transaction is reading the epoch.
    """
    tenant, pin = view.tenant(epoch.tenant), (epoch.dataset_id, epoch.number)
    if tenant is None or not any(pin in g.held_epochs for g in view.records(Gateway)):
        return 0.0
    return tenant.quota.transaction_hold_ms / 1000


def is_declared(view: ClusterView, dataset: DatasetId) -> bool:
    """Return whether both the dataset and its tenant exist."""
    return view.dataset(dataset) is not None and view.tenant(dataset.tenant) is not None


def host_is_same(view: ClusterView, worker: WorkerId) -> Incarnation:
    """Return a precondition that fails if the host has left or rejoined since `view` was read."""
    host = view.workers.get(worker)
    return Incarnation(worker_path(worker), host.create_revision if host else Revision(0))


def colocation_unchanged(view: ClusterView, epoch: Epoch) -> tuple[Requirement, ...]:
    """Return the preconditions for placing the epoch's buckets where other datasets have them."""
    others = UnchangedUnder((Placement.KIND, epoch.tenant), view.revision)
    return (others,) if epoch.distribution else ()


def replicas_unchanged(
    view: ClusterView, pairs: Iterable[tuple[WorkerId, ShardId]]
) -> Iterator[Requirement]:
    """Yield commit preconditions that the given replicas and their hosts have not changed."""
    wanted = tuple(pairs)
    for worker in sorted({worker for worker, _ in wanted}):
        yield host_is_same(view, worker)
    if len(wanted) <= _MAX_REPLICA_REQUIREMENTS:
        for worker, shard_id in wanted:
            yield unchanged(view, replica_path(worker, shard_id))
        return
    # Range comparisons miss deletions, but a host deletes only replicas that no placement needs.
    for worker in sorted({worker for worker, _ in wanted}):
        yield UnchangedUnder((Replica.KIND, worker), view.revision)


def is_ready_on(view: ClusterView, worker: WorkerId, shard_id: ShardId) -> bool:
    """Return whether a live host has a READY replica of the shard."""
    replica = view.find(Replica, replica_path(worker, shard_id))
    return replica is not None and view.is_ready(replica)


def is_intact(view: ClusterView, worker: WorkerId, shard_id: ShardId) -> bool:
    """Return whether the shard's replica on `worker` was last reported as READY.

    The report still counts if the host has restarted since then.
    """
    replica = view.find(Replica, replica_path(worker, shard_id))
    return replica is not None and replica.state is ReplicaState.READY


def live_pairs(view: ClusterView, placement: Placement) -> Iterator[tuple[WorkerId, ShardId]]:
    """Yield the placement's (host, shard) pairs, skipping hosts that are not alive."""
    lost = lost_hosts(view, placement)
    for shard_id, workers in placement.hosts:
        for worker in workers:
            if worker not in lost:
                yield worker, shard_id


def _is_complete(view: ClusterView, placement: Placement) -> bool:
    return all(view.are_ready(worker, shards) for worker, shards in placement.by_host.items())


def missing_pairs(view: ClusterView, placement: Placement) -> tuple[tuple[WorkerId, ShardId], ...]:
    """Return a (host, shard) pair for each shard that a live host still has to load."""
    if _is_complete(view, placement):
        return ()
    ready = {worker: view.ready_shards(worker) for worker in placement.by_host}
    return tuple((w, s) for w, s in live_pairs(view, placement) if s not in ready[w])


def uncovered_shards(view: ClusterView, placement: Placement) -> tuple[ShardId, ...]:
    """Return the shards that should be in memory but are currently unavailable.

    A shard is unavailable if none of its assigned hosts is alive and has a READY replica.
    """
    if _is_complete(view, placement):
        return ()
    ready = {worker: view.ready_shards(worker) for worker in placement.by_host}
    return tuple(
        s for s, hosts in placement.hosts if hosts and all(s not in ready[w] for w in hosts)
    )


def is_loaded(view: ClusterView, epoch: Epoch) -> bool:
    """Return whether the epoch has finished loading. Cold shards are ignored.

    Every other shard must have at least one live host, and be READY on all of its live hosts.
    """
    placement = view.placement(epoch.dataset_id, epoch.number)
    return not (
        placement is None or missing_pairs(view, placement) or uncovered_shards(view, placement)
    )


def lost_hosts(view: ClusterView, placement: Placement) -> tuple[WorkerId, ...]:
    """Return the placement's hosts that are not alive."""
    live = view.workers
    return tuple(sorted(worker for worker in placement.by_host if worker not in live))


def shards_on(placement: Placement, worker: WorkerId) -> frozenset[ShardId]:
    return frozenset(placement.shards_on(worker))


def attachments_of(epoch: Epoch, shards: Iterable[ShardId]) -> frozenset[Attachment]:
    return frozenset(Attachment(epoch.dataset, epoch.number, shard_id) for shard_id in shards)


def target_epochs(view: ClusterView, tenant: TenantId, names: Iterable[str]) -> Iterator[Epoch]:
    """Yield the epochs that executors should attach for the named datasets of `tenant`.

    Each dataset contributes its VALIDATING epoch, or its serving epoch if none is VALIDATING.
    Earlier epochs that are retained in memory are included too.
    """
    for name in names:
        dataset = DatasetId(tenant, name)
        if not is_declared(view, dataset):
            continue
        epochs = view.epochs_of(dataset)
        validating = [epoch for epoch in epochs if epoch.state is EpochState.VALIDATING]
        ready = [epoch for epoch in epochs if epoch.state is EpochState.READY]
        for epoch in (validating or ready)[-1:]:
            yield from retained_behind(view, epoch)
            yield epoch


def retained_behind(view: ClusterView, epoch: Epoch) -> list[Epoch]:
    """Return the earlier epochs that stay in memory while `epoch` serves, oldest first."""
    dataset = view.dataset(epoch.dataset_id)
    if dataset is None or not dataset.max_retained:
        return []
    states = {EpochState.RETAINED}
    if epoch.same_rows_as is None:
        states.add(EpochState.READY)
    return [
        other
        for other in view.epochs_of(epoch.dataset_id)
        if other.number < (epoch.restored_from or epoch.number)
        and other.state in states
        and other.cold is ColdPolicy.REFUSE
        and not has_restricted_data(dataset, other, epoch)
    ][-dataset.max_retained :]


def has_restricted_data(dataset: Dataset, old: Epoch, new: Epoch) -> bool:
    """Return whether the old epoch might contain rows or columns that the new epoch excludes."""
    if new.row_filter not in {None, old.row_filter}:
        return True
    if new.source_query not in {"", old.source_query}:
        return True
    return bool(dataset.columns and {c.name for c in old.columns} - {c.name for c in new.columns})


def executor_of(view: ClusterView, plan: ExecutorPlan) -> Executor | None:
    """Return the executor that was started for `plan`, or None if there is none.

    An executor is ignored if its host has restarted since the executor started.
    """
    path = executor_path(plan.worker, plan.tenant, plan.generation)
    executor = view.find(Executor, path)
    host = view.workers.get(plan.worker)
    if executor is None or host is None:
        return None
    return executor if executor.worker_incarnation == host.create_revision else None


def is_up(view: ClusterView, plan: ExecutorPlan) -> bool:
    host = view.workers.get(plan.worker)
    return host is not None and any(
        executor.state is ExecutorState.READY
        and executor.worker_incarnation == host.create_revision
        for executor in view.indexed(EXECUTORS_BY_TENANT, plan.tenant, plan.worker, plan.path[-1])
    )


def plan_serving(
    view: ClusterView, epoch: Epoch, placement: Placement, worker: WorkerId
) -> ExecutorPlan | None:
    """Return the plan of the newest executor on `worker` that can serve `epoch`, or None.

    The executor must be READY. It must also have attached all of the epoch's shards on that host.
    """
    needed = attachments_of(epoch, shards_on(placement, worker))
    for plan in reversed(view.plans_on(worker, epoch.tenant)):
        if needed <= plan.attached and is_up(view, plan):
            return plan
    return None


def serving_plans(
    view: ClusterView, epoch: Epoch, placement: Placement
) -> tuple[ExecutorPlan, ...] | None:
    """Return one executor plan for each live host that stores shards of `epoch`.

    Each plan belongs to a READY executor that serves the epoch. Return None if a live host has no
    such executor, or if a hot shard has no live host.
    """
    plans = []
    workers = sorted({worker for worker, _ in live_pairs(view, placement)})
    for worker in workers:
        plan = plan_serving(view, epoch, placement, worker)
        if plan is None:
            return None
        plans.append(plan)
    covered = {shard_id for worker in workers for shard_id in shards_on(placement, worker)}
    wanted = {shard_id for shard_id, named in placement.hosts if named}
    return tuple(plans) if wanted <= covered else None


def cold_plans_of(view: ClusterView, tenant: TenantId) -> tuple[ExecutorPlan, ...]:
    """Return the plans of the tenant's cold executors on live hosts, oldest generation first."""
    plans = view.indexed(COLD_PLANS_BY_TENANT, tenant)
    return tuple(plan for plan in plans if plan.worker in view.workers)


def cold_serving_plans(
    view: ClusterView, epoch: Epoch, placement: Placement
) -> tuple[ExecutorPlan, ...] | None:
    """Return the READY cold executors that attach all cold shards of `epoch`.

    Return None if the epoch has cold shards and there is no such executor.
    """
    if not placement.cold_shards:
        return ()
    needed = attachments_of(epoch, placement.cold_shards)
    plans = [
        plan
        for plan in cold_plans_of(view, epoch.tenant)
        if needed <= plan.attached and is_up(view, plan)
    ]
    return tuple(plans) or None


def executors_of(view: ClusterView, epoch: Epoch) -> tuple[ExecutorPlan, ...] | None:
    """Return the plans of the executors that can serve a VALIDATING epoch.

    The executors are READY, and together they have all of the epoch's shards. Return None if some
    shards have no READY executor yet, or if the epoch is not VALIDATING.
    """
    placement = view.placement(epoch.dataset_id, epoch.number)
    if placement is None or epoch.state is not EpochState.VALIDATING:
        return None
    hot, cold = serving_plans(view, epoch, placement), cold_serving_plans(view, epoch, placement)
    return None if hot is None or cold is None else (*hot, *cold)


def inspection_results(view: ClusterView, epoch: Epoch) -> tuple[InspectionResult, ...]:
    """Return the results that cold executors reported after checking the epoch's cold shards."""
    if epoch.cold is ColdPolicy.REFUSE:
        return ()
    executors = (executor_of(view, plan) for plan in cold_plans_of(view, epoch.tenant))
    return tuple(
        result
        for executor in filter(None, executors)
        for result in executor.inspected
        if (result.dataset, result.epoch) == (epoch.dataset, epoch.number)
    )


def replica_failure(
    view: ClusterView, placement: Versioned[Placement], load_attempts: int
) -> Replica | None:
    """Return a replica that has permanently failed to load, or None if `placement` has none.

    Failures of earlier loads are ignored. A failure counts only if it is newer than both the
    placement and the host's last restart.
    """
    for worker, shard_id in missing_pairs(view, placement.record):
        versioned = view.get(replica_path(worker, shard_id))
        if versioned is None or not isinstance(versioned.record, Replica):
            continue
        replica = versioned.record
        if (
            replica.state is ReplicaState.FAILED
            and versioned.mod_revision > placement.create_revision
            and replica.worker_incarnation == view.workers[worker].create_revision
            and (not replica.retryable or replica.attempt >= load_attempts)
        ):
            return replica
    return None

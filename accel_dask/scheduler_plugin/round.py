"""What all decisions of one round of the control loop share, and facts that several ask. Pure."""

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
"""Attachments, without an object for each."""

_MAX_REPLICA_REQUIREMENTS: Final = 64
"""More replicas than this are required by host, in one range comparison each: a transaction
takes a limited number of comparisons."""
_MAX_REQUIREMENTS: Final = 256
"""A transaction takes 512 comparisons, and a requirement is one or two."""
_OF_HOSTS: Final = frozenset({Worker.KIND, Replica.KIND, Executor.KIND, ExecutorPlan.KIND})


@dataclass(frozen=True, slots=True)
class Round:
    """A view, the time, and the token that every commit is fenced by. `now_ns` is for records and
    people; what takes too long is for `ages` to say."""

    view: ClusterView
    _now_ns: int
    settings: MasterSettings
    token: FencingToken
    ages: Ages

    @property
    def now_ns(self) -> int:
        self.view.expire()
        return self._now_ns

    def on(self, view: ClusterView) -> Round:
        """This round on a tracked `view`, which also hears what is read of the clocks."""
        return Round(view, self._now_ns, self.settings, self.token, self.ages.on(view))

    def commit(
        self, because: str, requires: Iterable[Requirement | Path], *changes: Change
    ) -> Commit:
        """A fenced commit; a path among `requires` must be unchanged since the view."""
        self.view.expire()  # it is decided again until it has gone through
        required = dict.fromkeys(fence_by(self.view, self.token))
        for item in requires:
            required[unchanged(self.view, item) if isinstance(item, tuple) else item] = None
        return Commit(requirements=_fitted(tuple(required)), changes=changes, because=because)


def _fitted(requirements: tuple[Requirement, ...]) -> tuple[Requirement, ...]:
    """Without the last facts of hosts, where a commit concerns more hosts than a transaction can
    name. No answer rests on those: a host may as well fail just after the commit as just before."""
    excess = len(requirements) - _MAX_REQUIREMENTS
    if excess <= 0:
        return requirements
    of_hosts = [
        fact
        for fact in requirements
        if (fact.prefix if isinstance(fact, UnchangedUnder) else fact.path)[0] in _OF_HOSTS
    ]
    dropped = set(of_hosts[-excess:])
    return tuple(fact for fact in requirements if fact not in dropped)


def gateways_behind(view: ClusterView, epoch: Epoch) -> tuple[list[Gateway], int]:
    """Gateways that may still route to a RETIRING epoch, and the revision that they wait for: of
    the switch, which wrote the epoch's record last."""
    versioned = view.get(epoch.path)
    switch = versioned.mod_revision if versioned else 0
    return [g for g in view.records(Gateway) if g.applied_revision < switch], switch


def held_seconds(view: ClusterView, epoch: Epoch) -> float:
    """How long after the switch a RETIRING epoch is kept for transactions; 0: none reads it."""
    tenant, pin = view.tenant(epoch.tenant), (epoch.dataset_id, epoch.number)
    if tenant is None or not any(pin in g.held_epochs for g in view.records(Gateway)):
        return 0.0
    return tenant.quota.transaction_hold_ms / 1000


def is_declared(view: ClusterView, dataset: DatasetId) -> bool:
    """Whether the operator wants the dataset: it and its tenant have records."""
    return view.dataset(dataset) is not None and view.tenant(dataset.tenant) is not None


def host_is_same(view: ClusterView, worker: WorkerId) -> Incarnation:
    """The requirement that the host is still of the incarnation that the view shows."""
    host = view.workers.get(worker)
    return Incarnation(worker_path(worker), host.create_revision if host else Revision(0))


def replicas_unchanged(
    view: ClusterView, pairs: Iterable[tuple[WorkerId, ShardId]]
) -> Iterator[Requirement]:
    """The requirement that these replicas, and their hosts, are as the view has them."""
    wanted = tuple(pairs)
    for worker in sorted({worker for worker, _ in wanted}):
        yield host_is_same(view, worker)
    if len(wanted) <= _MAX_REPLICA_REQUIREMENTS:
        for worker, shard_id in wanted:
            yield unchanged(view, replica_path(worker, shard_id))
        return
    # Blind to deletions, but a host only deletes replicas that no placement wants.
    for worker in sorted({worker for worker, _ in wanted}):
        yield UnchangedUnder((Replica.KIND, worker), view.revision)


def is_ready_on(view: ClusterView, worker: WorkerId, shard_id: ShardId) -> bool:
    """Whether a live host vouches for a READY replica of the shard."""
    replica = view.find(Replica, replica_path(worker, shard_id))
    return replica is not None and view.is_ready(replica)


def live_pairs(view: ClusterView, placement: Placement) -> Iterator[tuple[WorkerId, ShardId]]:
    """(host, shard) of the placement where the host is alive."""
    lost = lost_hosts(view, placement)
    for shard_id, workers in placement.hosts:
        for worker in workers:
            if worker not in lost:
                yield worker, shard_id


def missing_pairs(view: ClusterView, placement: Placement) -> tuple[tuple[WorkerId, ShardId], ...]:
    """(live host, shard) of the placement without a READY replica: what is still to load."""
    ready = {worker: view.ready_shards(worker) for worker in placement.by_host}
    if all(ready[worker].issuperset(shards) for worker, shards in placement.by_host.items()):
        return ()
    return tuple((w, s) for w, s in live_pairs(view, placement) if s not in ready[w])


def uncovered_shards(view: ClusterView, placement: Placement) -> tuple[ShardId, ...]:
    """Shards to be in memory that no live host of the placement has READY."""
    ready = {worker: view.ready_shards(worker) for worker in placement.by_host}
    return tuple(
        s for s, hosts in placement.hosts if hosts and all(s not in ready[w] for w in hosts)
    )


def is_loaded(view: ClusterView, epoch: Epoch) -> bool:
    """Whether live hosts have all that the epoch's placement asks for."""
    placement = view.placement(epoch.dataset_id, epoch.number)
    return not (
        placement is None or missing_pairs(view, placement) or uncovered_shards(view, placement)
    )


def lost_hosts(view: ClusterView, placement: Placement) -> tuple[WorkerId, ...]:
    """Hosts that the placement names and that are not alive."""
    live = view.workers
    return tuple(sorted(worker for worker in placement.by_host if worker not in live))


def shards_on(placement: Placement, worker: WorkerId) -> frozenset[ShardId]:
    return frozenset(placement.shards_on(worker))


def attachments_of(epoch: Epoch, shards: Iterable[ShardId]) -> frozenset[Attachment]:
    return frozenset(Attachment(epoch.dataset, epoch.number, shard_id) for shard_id in shards)


def target_epochs(view: ClusterView, tenant: TenantId, names: Iterable[str]) -> Iterator[Epoch]:
    """What executors are to have of the tenant's datasets `names`: the epoch in validation, else
    the one served, and those retained behind it."""
    for name in names:
        dataset = DatasetId(tenant, name)
        if not is_declared(view, dataset):
            continue
        epochs = view.epochs_of(dataset)
        coming = [epoch for epoch in epochs if epoch.state is EpochState.VALIDATING]
        ready = [epoch for epoch in epochs if epoch.state is EpochState.READY]
        for epoch in (coming or ready)[-1:]:
            yield from retained_behind(view, epoch)
            yield epoch


def retained_behind(view: ClusterView, epoch: Epoch) -> list[Epoch]:
    """The earlier epochs that stay in memory while `epoch` serves, oldest first."""
    dataset = view.dataset(epoch.dataset_id)
    if dataset is None or not dataset.max_retained:
        return []
    states = {EpochState.RETAINED}
    if epoch.same_rows_as is None:
        states.add(EpochState.READY)
    return [
        other
        for other in view.epochs_of(epoch.dataset_id)
        if other.number < epoch.number
        and other.state in states
        and other.cold is ColdPolicy.REFUSE
        and not has_withheld(dataset, other, epoch)
    ][-dataset.max_retained :]


def has_withheld(dataset: Dataset, old: Epoch, new: Epoch) -> bool:
    """Whether `old` may have rows or columns that the operator keeps from the tenant in `new`."""
    if new.row_filter not in {None, old.row_filter}:
        return True
    if new.source_query not in {"", old.source_query}:
        return True
    return bool(dataset.columns and {c.name for c in old.columns} - {c.name for c in new.columns})


def executor_of(view: ClusterView, plan: ExecutorPlan) -> Executor | None:
    """The executor that runs for `plan` on the host as it lives now."""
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
    """The newest generation on `worker` that is READY with all shards of `epoch` placed there."""
    needed = attachments_of(epoch, shards_on(placement, worker))
    for plan in reversed(view.plans_on(worker, epoch.tenant)):
        if needed <= plan.attached and is_up(view, plan):
            return plan
    return None


def serving_plans(
    view: ClusterView, epoch: Epoch, placement: Placement
) -> tuple[ExecutorPlan, ...] | None:
    """One READY generation on every live host of the placement; None if one has none, or if
    some shard that is not cold is on no live host."""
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
    """Plans of the tenant's cold executors on live hosts, oldest generation first."""
    plans = view.indexed(COLD_PLANS_BY_TENANT, tenant)
    return tuple(plan for plan in plans if plan.worker in view.workers)


def cold_serving_plans(
    view: ClusterView, epoch: Epoch, placement: Placement
) -> tuple[ExecutorPlan, ...] | None:
    """READY cold executors that read all cold shards of `epoch`; None if there is none and it
    has such shards."""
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
    """The READY generations that have all of a VALIDATING epoch between them; None: not yet."""
    placement = view.placement(epoch.dataset_id, epoch.number)
    if placement is None or epoch.state is not EpochState.VALIDATING:
        return None
    hot, cold = serving_plans(view, epoch, placement), cold_serving_plans(view, epoch, placement)
    return None if hot is None or cold is None else (*hot, *cold)


def inspection_results(view: ClusterView, epoch: Epoch) -> tuple[InspectionResult, ...]:
    """Return what running cold executors found in the epoch's cold shards."""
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
    """A replica of the placement whose load will not be tried again.

    A FAILED record from before the placement, or of an earlier life of the host, tells of
    another load and does not count.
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

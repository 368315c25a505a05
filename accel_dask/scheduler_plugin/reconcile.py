"""Computes the master's next commits as a pure function of the cluster view and the time.

The controller calls this module at every change and every tick. Commits are independent, so a
conflict in one does not block the others. After a conflict, the next round repeats the decision.
Once all commits have been applied, further calls return no commits until a host or a gateway
changes, or time passes.

Decisions are cached. A decision is recomputed only when one of its inputs changes, or when a
timeout from `Ages.exceeds` expires. A decision must therefore read all of its inputs from its
`Round`.
"""

from __future__ import annotations

import traceback
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Final

from accel_dask.errors import NO_ROOM_CODES, VIOLATIONS, CommitConflict, QuotaExceeded
from accel_dask.model.checking import check_report, checking_gateway, declared_checks
from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.commit import Change, Commit, Delete, Put, Requirement, apply_commit
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import (
    ColdPolicy,
    Dataset,
    PublishRequest,
    dataset_path,
    publish_path,
)
from accel_dask.model.datasets.epoch import (
    OPEN_STATES,
    Epoch,
    EpochState,
    LastEpoch,
    StoredEpoch,
    advance,
)
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.datasets.snapshot import IdleDeletes
from accel_dask.model.guarantees import quotas_unchanged
from accel_dask.model.ids import DatasetId, EpochNumber, Path, ShardId, TenantId, WorkerId
from accel_dask.model.moves import active_move, open_hosts
from accel_dask.model.serving.executor import ExecutorPlan, ExecutorState, executor_path
from accel_dask.model.serving.merge import Merge
from accel_dask.model.serving.placement import Placement, Serving, placement_path, serving_path
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.serving.rollups import EpochRollups
from accel_dask.model.tenant import tenant_path
from accel_dask.model.views.incremental import Incremental
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST, PLANS_BY_TENANT, ROLLUPS_BY_HOST
from accel_dask.scheduler_plugin.ages import BUSY_HOSTS
from accel_dask.scheduler_plugin.benefit.moves import end_warming
from accel_dask.scheduler_plugin.epochs.batching import waits_for_batch
from accel_dask.scheduler_plugin.epochs.checks import (
    default_failures,
    describe_failures,
    describe_rejection,
)
from accel_dask.scheduler_plugin.epochs.full_hosts import out_of_space, relocated
from accel_dask.scheduler_plugin.epochs.holds import without_failed_hold
from accel_dask.scheduler_plugin.epochs.opening import next_number
from accel_dask.scheduler_plugin.epochs.residency import describe_placement, left_cold, place_again
from accel_dask.scheduler_plugin.epochs.retention import (
    expiry,
    retained_of,
    retire_for_memory,
    retire_retained,
    shrink_generation,
)
from accel_dask.scheduler_plugin.epochs.sets import (
    set_commits,
    set_waits_for,
    switching_with,
    why_set_fails,
)
from accel_dask.scheduler_plugin.epochs.stored import stored_commits
from accel_dask.scheduler_plugin.epochs.switch import (
    switch_commit,
    why_too_large,
)
from accel_dask.scheduler_plugin.merges.steps import end_merge, why_merged_epoch_fails
from accel_dask.scheduler_plugin.moves.drains import is_leaving_full_host
from accel_dask.scheduler_plugin.placement.budget import COLD_EPOCHS
from accel_dask.scheduler_plugin.placement.executor_plans import executor_commit, first_cold_commits
from accel_dask.scheduler_plugin.placement.hosts import Hosts
from accel_dask.scheduler_plugin.reach import why_unreachable
from accel_dask.scheduler_plugin.rollup_files.commits import rollup_commits
from accel_dask.scheduler_plugin.rollup_files.waits import waits_for_executors, waits_for_files
from accel_dask.scheduler_plugin.round import (
    Round,
    attachments_of,
    cold_plans_of,
    cold_serving_plans,
    colocation_unchanged,
    executor_of,
    executors_of,
    gateways_behind,
    host_is_same,
    is_declared,
    live_pairs,
    lost_hosts,
    missing_pairs,
    replica_failure,
    replicas_unchanged,
    shards_on,
    transaction_grace_seconds,
    uncovered_shards,
)
from accel_dask.scheduler_plugin.shard_stats import found_contradictions
from accel_dask.scheduler_plugin.status.waiting import waiting_for

_PLANNED: Final = ("planned view",)
_MAX_PLACEMENTS: Final = 2
"""The maximum number of datasets to reassign in one round of the control loop.

Losing a rack can affect hundreds of datasets. Reassigning all of them at once would delay
publishes.
"""

_Commits = tuple[Commit, ...]


def reconcile(round_: Round) -> _Commits:
    """Return the commits that the master should apply next, without using cached decisions."""
    return Reconciler().commits(round_)


class Reconciler:
    """Computes the same commits as `reconcile`, but repeats only decisions whose inputs changed.

    All rounds must use the same `ChangeTimes` and the same settings.
    """

    def __init__(self) -> None:
        self._datasets = Incremental[_Commits](
            (Dataset, Epoch, Serving, PublishRequest, SetSwitch, Merge, EpochRollups, StoredEpoch),
            depth=2,
        )
        self._executors = Incremental[Commit](
            (ExecutorPlan, PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST), depth=2
        )
        self._first_cold = Incremental[_Commits]((COLD_EPOCHS,), depth=1)
        self._all = (self._datasets, self._executors, self._first_cold)
        self._busy_hosts: frozenset[WorkerId] = frozenset()

    @property
    def decided(self) -> int:
        """The number of decisions made so far, whether or not they produced a commit."""
        return sum(decisions.decided for decisions in self._all)

    def commits(self, round_: Round) -> _Commits:
        view, now = round_.view, round_.ages.now
        if round_.ages.busy_hosts != self._busy_hosts:
            self._busy_hosts = round_.ages.busy_hosts
            for decisions in self._all:
                decisions.touch(BUSY_HOSTS)
        if self._datasets.follow(view, now):
            self._datasets.touch(_PLANNED)
        self._datasets.update(view, partial(_Planned(view).decide, round_), now)
        busy = {tenant for tenant, _ in self._datasets.results}

        def is_busy(view: ClusterView, tenant: TenantId) -> bool:
            """Return whether this round already has a commit for one of the tenant's datasets.

            If so, decisions about the tenant's executors wait for a later round.
            """
            if tenant in busy:
                view.expire()
            return tenant in busy

        def executor(view: ClusterView, worker: WorkerId, tenant: TenantId) -> Commit | None:
            return (
                None if is_busy(view, tenant) else executor_commit(round_.on(view), worker, tenant)
            )

        def first_cold(view: ClusterView, tenant: TenantId) -> _Commits | None:
            if is_busy(view, tenant):
                return None
            return tuple(first_cold_commits(round_.on(view), tenant)) or None

        self._executors.update(view, executor, now)
        self._first_cold.update(view, first_cold, now)
        return (
            *chain.from_iterable(self._datasets.in_order()),
            *self._executors.in_order(),
            *chain.from_iterable(self._first_cold.in_order()),
        )


class _NextRound(Exception):
    """Raised to postpone the reassignment of a dataset's shards to the next round.

    Each round of the control loop reassigns shards for only a limited number of datasets.
    """


class _Planned:
    """A projected cluster view, which includes the commits already decided in this round.

    Placement uses this view, so that two decisions cannot allocate the same memory.
    """

    def __init__(self, view: ClusterView) -> None:
        self._first = self._view = self._deciding = view
        self._placed: set[DatasetId] = set()
        self._placements = 0

    @property
    def view(self) -> ClusterView:
        if self._view is self._first:
            self._deciding.read(_PLANNED)
            return self._deciding
        # Do not cache a decision that depends on earlier commits, because they may still fail.
        self._deciding.expire()
        return self._view

    def decide(
        self, round_: Round, view: ClusterView, tenant: TenantId, name: str
    ) -> _Commits | None:
        """Return the commits for one dataset, or None if it needs none.

        `view` records what the decision reads, so that the result can be cached.
        """
        self._deciding = view
        dataset, taken = DatasetId(tenant, name), list[Commit]()
        try:
            for commit in _dataset_commits(round_.on(view), dataset, self):
                taken += [commit] if self.take(commit) else []
        except _NextRound:
            view.expire()
        except Exception as error:  # noqa: BLE001 - a bug must not stop the other datasets
            view.expire()
            where = "".join(traceback.format_tb(error.__traceback__))
            VIOLATIONS.report(f"The decision for {dataset} raised {type(error).__name__}:\n{where}")
        self._placements += bool(taken) and dataset in self._placed
        return tuple(taken) or None

    def take(self, commit: Commit) -> bool:
        """Apply `commit` to the projected view.

        Return False if it conflicts with an earlier commit of the same round.
        """
        try:
            self._view = apply_commit(self._view, commit)
        except CommitConflict:
            return False
        return True

    def place_again(self, epoch: Epoch, placement: Placement) -> Hosts:
        """Choose hosts for the epoch's shards in the current cluster.

        Raises:
            QuotaExceeded: If the shards of lost hosts do not fit on the remaining hosts.
        """
        if self._placements >= _MAX_PLACEMENTS:
            raise _NextRound
        self._placed.add(epoch.dataset_id)
        dataset = self.view.dataset(epoch.dataset_id)
        if dataset is None:
            return placement.hosts
        return place_again(self.view, dataset, epoch, placement)


def _dataset_commits(round_: Round, dataset: DatasetId, planned: _Planned) -> Iterator[Commit]:
    view = round_.view
    if not is_declared(view, dataset):
        yield from _remove_dataset(round_, dataset)
    for epoch in view.epochs_of(dataset):
        if epoch.state is EpochState.RETIRING:
            yield from _retire(round_, epoch)
        elif epoch.state is EpochState.RETAINED:
            yield from expiry(round_, epoch)
        elif epoch.state is not EpochState.FAILED and is_declared(view, dataset):
            yield from _advance(round_, epoch, planned)
    yield from _delete_old_failures(round_, dataset)
    yield from stored_commits(round_, dataset)
    yield from set_commits(round_, dataset)
    yield from end_merge(round_, dataset)
    yield from rollup_commits(round_, dataset)


def _advance(round_: Round, epoch: Epoch, planned: _Planned) -> Iterator[Commit]:
    versioned = round_.view.get(placement_path(epoch.dataset_id, epoch.number))
    if versioned is None or not isinstance(versioned.record, Placement):
        if epoch.state in OPEN_STATES:
            yield fail_epoch(round_, epoch, "it has no placement", ())
        return
    placement = Versioned(versioned.record, versioned.create_revision, versioned.mod_revision)
    if epoch.state in OPEN_STATES and (why := why_set_fails(round_.view, epoch)):
        yield fail_epoch(round_, epoch, why)
    elif because := why_merged_epoch_fails(round_.view, epoch):
        yield fail_epoch(round_, epoch, because)
    elif epoch.state is EpochState.LOADING:
        yield from _load(round_, epoch, placement, planned)
    elif epoch.state is EpochState.VALIDATING:
        yield from _validate(round_, epoch, placement, planned)
    else:
        if placement.record.warming:
            yield from end_warming(round_, epoch, placement)
        yield from _keep_replicated(round_, epoch, placement.record, planned)


# -- LOADING


def _load(
    round_: Round, epoch: Epoch, placement: Versioned[Placement], planned: _Planned
) -> Iterator[Commit]:
    """Advance a LOADING epoch: to VALIDATING when all replicas are ready, or to FAILED."""
    view, record = round_.view, placement.record
    commit = _relocate(round_, epoch, record, planned)
    # A move off a full host takes this epoch along with the tenant's other datasets.
    if commit or (out_of_space(view, record) and is_leaving_full_host(view, epoch.tenant)):
        yield from filter(None, [commit])
        return
    failed = replica_failure(view, placement, round_.settings.load_attempts)
    if failed is not None and _may_stay_cold(epoch, failed):
        because = f"shard {failed.shard_id}: {failed.reason}"
        moved = left_cold(record, (failed.shard_id,), because)
        yield _leave_cold(round_, epoch, record, moved, because, failed.path)
        return
    if failed is not None:
        yield fail_epoch(round_, epoch, _describe_failure(failed), (failed.path, record.path))
        yield from _free_retained(round_, epoch, failed)
        return
    idle = _idle_host(round_, epoch, record)
    if idle is not None:
        seconds = round_.settings.idle_host_seconds
        because = f"host {idle} has not started a load for {seconds:g} s; check its log"
        yield fail_epoch(round_, epoch, because, (record.path,))
        return
    if lost_hosts(view, record):
        try:
            hosts = planned.place_again(epoch, record)
        except QuotaExceeded as error:
            orphaned = _orphaned_shards(view, record)
            if view.workers and orphaned:
                because = f"host {', '.join(lost_hosts(view, record))} was lost. {error}"
                if epoch.cold is ColdPolicy.ALLOW:
                    moved = left_cold(record, orphaned, because)
                    yield _leave_cold(round_, epoch, record, moved, because)
                    return
                yield fail_epoch(round_, epoch, because, _hosts_unchanged(round_, record))
                return
            hosts = record.hosts
        if hosts != record.hosts:
            yield _move(round_, epoch, record, hosts)
            return
    if not missing_pairs(view, record) and not uncovered_shards(view, record):
        yield from _loaded(round_, epoch, record)
        return
    yield from _record_busy_hosts(round_, epoch, record)


def _relocate(
    round_: Round, epoch: Epoch, placement: Placement, planned: _Planned
) -> Commit | None:
    """Return a commit that reassigns the replicas whose hosts have run out of disk space."""
    failed = out_of_space(round_.view, placement)
    # Moves and the loading of cold shards handle their own failures.
    if not failed or placement.warming or active_move(round_.view, epoch.tenant):
        return None
    view = planned.view
    view.expire()  # The search reads a modified copy of the view, which is not tracked.
    moved = relocated(view, epoch, placement, failed)
    why = f"host {', '.join(sorted({worker for worker, _ in failed}))} has no disk space"
    return None if moved is None else _reassign(round_, epoch, placement, moved, why)


def _loaded(round_: Round, epoch: Epoch, record: Placement) -> Iterator[Commit]:
    """Yield the commit that moves a fully loaded epoch to VALIDATING.

    Yield nothing while the epoch waits for its rollups or for other datasets in the same publish.
    """
    view = round_.view
    differing = _differing_replicas(view, record)
    if differing:
        yield fail_epoch(
            round_, epoch, differing, tuple(replicas_unchanged(view, live_pairs(view, record)))
        )
        return
    if failures := default_failures(view, epoch):
        if epoch.checks is None or not epoch.checks.is_forced:
            yield _reject(round_, epoch, failures)
            return
        notice = f"The snapshot was accepted by force, although {describe_failures(failures)}."
        epoch = replace(epoch, notices=tuple(dict.fromkeys((*epoch.notices, notice))))
    if waits_for_files(round_, epoch, record):
        return
    if set_waits_for(view, epoch) or waits_for_batch(round_, epoch):
        return
    if shrunk := shrink_generation(round_, epoch.tenant):
        yield shrunk
        return
    because = f"{counted(len(epoch.shards), 'shard')} loaded"
    if record.cold_shards:
        hot_count = len(epoch.shards) - len(record.cold_shards)
        because = f"{counted(hot_count, 'shard')} loaded, {describe_placement(record)}"
    yield round_.commit(
        _describe(epoch, f"is validating: {because}"),
        (epoch.path, record.path, *replicas_unchanged(view, live_pairs(view, record))),
        Put(advance(epoch, EpochState.VALIDATING, because=because, at_ns=round_.now_ns)),
    )


def _reject(round_: Round, epoch: Epoch, failures: Sequence[str]) -> Commit:
    because = describe_rejection(round_.view, epoch, failures)
    return fail_epoch(round_, replace(epoch, is_rejected=True), because)


def _free_retained(round_: Round, epoch: Epoch, failed: Replica) -> Iterator[Commit]:
    """If a load failed for lack of memory, yield commits that retire the tenant's RETAINED epochs.

    These are earlier epochs that were kept in memory. Removing them leaves more memory for the next
    publish.
    """
    if failed.error_code in NO_ROOM_CODES:
        for retained in retained_of(round_.view, epoch.tenant):
            yield retire_retained(round_, retained, f"{epoch} ran out of memory")


def _record_busy_hosts(round_: Round, epoch: Epoch, placement: Placement) -> Iterator[Commit]:
    """Yield a commit that records which hosts are too busy to load the epoch's shards.

    A host is busy if it is running other Dask tasks. The list of hosts is shown to operators.
    """
    waited_for = {worker for worker, _ in missing_pairs(round_.view, placement)}
    busy = tuple(sorted(waited_for & round_.ages.busy_hosts))
    if busy != epoch.busy_hosts:
        action = (
            f"is waiting for other tasks on {', '.join(busy)}" if busy else "is no longer waiting"
        )
        noted = replace(epoch, busy_hosts=busy)
        yield round_.commit(_describe(epoch, action), (epoch.path,), Put(noted))


def _idle_host(round_: Round, epoch: Epoch, placement: Placement) -> WorkerId | None:
    """Return a live host that has been idle for too long, or None.

    Only hosts that still have to load shards of `epoch` are considered. The timeout is
    `idle_host_seconds`.
    """
    view, timeout = round_.view, round_.settings.idle_host_seconds
    if not round_.ages.exceeds(epoch.path, timeout):
        return None
    idle = (
        worker
        for worker in {worker for worker, _ in missing_pairs(view, placement)}
        if all(r.state is not ReplicaState.LOADING for r in view.records(Replica, worker))
        and round_.ages.of_host(worker) > timeout
    )
    return min(idle, default=None)


def _differing_replicas(view: ClusterView, placement: Placement) -> str:
    """Return an error message if two replicas of one shard contain different rows.

    Return an empty string if all replicas agree.
    """
    for shard_id, workers in placement.hosts:
        by_checksum = {
            r.row_checksum: r for r in view.ready_replicas(shard_id) if r.worker in workers
        }
        if len(by_checksum) > 1:
            rows = ", ".join(f"{r.rows:,} on {r.worker}" for r in by_checksum.values())
            return (
                f"hosts loaded different rows of shard {shard_id} ({rows}): the dataset's row "
                "filter must be deterministic, without random() or the current time"
            )
    return ""


def _orphaned_shards(view: ClusterView, placement: Placement) -> tuple[ShardId, ...]:
    """Return the shards whose hosts have all been lost."""
    live = view.workers.keys()
    return tuple(s for s, workers in placement.hosts if workers and not set(workers) & live)


def _may_stay_cold(epoch: Epoch, failed: Replica) -> bool:
    """Return whether a shard that failed to load can be read from the source instead.

    This is allowed only if the load ran out of memory and the epoch allows cold reads.
    """
    return epoch.cold is ColdPolicy.ALLOW and failed.error_code in NO_ROOM_CODES


def _leave_cold(
    round_: Round, epoch: Epoch, placement: Placement, moved: Placement, because: str, *read: Path
) -> Commit:
    return round_.commit(
        _describe(epoch, f"continues, and {describe_placement(moved)}; {because}"),
        (epoch.path, placement.path, *read, *_hosts_unchanged(round_, placement)),
        Put(moved),
    )


def _describe_failure(replica: Replica) -> str:
    attempts = f"attempt {replica.attempt}" if replica.retryable else "not retryable"
    return (
        f"shard {replica.shard_id} could not be loaded on {replica.worker} ({attempts}): "
        f"{replica.error_code}: {replica.reason}"
    )


# -- VALIDATING


def _validate(
    round_: Round, epoch: Epoch, placement: Versioned[Placement], planned: _Planned
) -> Iterator[Commit]:
    """Advance a VALIDATING epoch to READY once executors have attached all of its shards.

    The epoch fails if an executor fails, if the executors take too long to start, or if gateways
    cannot reach them. It also fails if it does not pass its declared checks.
    """
    view, record = round_.view, placement.record
    lost = _lost_since_loading(round_, epoch, record, planned)
    if lost is not None:
        yield lost
        return
    failure = _executor_failure(view, epoch, record)
    if failure is not None:
        plan, reason = failure
        because = f"its executor on {plan.worker} (generation {plan.generation}) failed: {reason}"
        executor = executor_path(plan.worker, plan.tenant, plan.generation)
        yield fail_epoch(round_, epoch, because, (record.path, plan.path, executor))
        return
    if (plans := executors_of(view, epoch)) is not None:
        if because := why_unreachable(round_, epoch, plans):
            yield fail_epoch(round_, epoch, because, (record.path,))
        elif not _has_passed(view, epoch):
            yield from _fail_checks(round_, epoch)
        elif not waits_for_executors(round_, epoch):
            yield from _serve(round_, epoch)
    elif round_.ages.exceeds(epoch.path, round_.settings.validate_seconds):
        waited = f"its executors were not READY within {round_.settings.validate_seconds:g} s"
        yield fail_epoch(round_, epoch, f"{waited}: {waiting_for(view, epoch)}", (record.path,))


def _has_passed(view: ClusterView, epoch: Epoch) -> bool:
    """Return whether the VALIDATING `epoch` has passed its declared checks, or has none."""
    if not declared_checks(epoch):
        return True
    report = check_report(view, epoch)
    return report is not None and not report.failures


def _fail_checks(round_: Round, epoch: Epoch) -> Iterator[Commit]:
    """Yield the commit that fails `epoch` if its declared checks have failed or timed out."""
    view, settings = round_.view, round_.settings
    if (report := check_report(view, epoch)) is None:
        if checking_gateway(view) is None:
            seconds, problem = settings.validate_seconds, "no gateway is running to evaluate them"
        else:
            seconds, problem = settings.check_seconds, "see master.check_seconds"
        if not round_.ages.exceeds(epoch.path, seconds):
            return
        because = f"its checks did not finish within {seconds:g} s ({problem})"
    elif report.is_temporary:
        because = describe_failures(report.failures)
    else:
        yield _reject(round_, epoch, report.failures)
        return
    yield fail_epoch(round_, epoch, f"{because}; publish again, or skip the checks with --force")


def _lost_since_loading(
    round_: Round, epoch: Epoch, placement: Placement, planned: _Planned
) -> Commit | None:
    """Return a commit that moves the epoch back to LOADING if a replica or a host has been lost."""
    view = round_.view
    hosts = placement.hosts
    if lost_hosts(view, placement):
        try:
            hosts = planned.place_again(epoch, placement)
        except QuotaExceeded:
            hosts = placement.hosts
    missing = {shard_id for _, shard_id in missing_pairs(view, placement)}
    missing.update(uncovered_shards(view, placement))
    if hosts == placement.hosts and not missing:
        return None
    because = f"{counted(len(missing), 'replica')} went missing" if missing else "a host was lost"
    moved = replace(placement, hosts=hosts)
    changes = [Put(advance(epoch, EpochState.LOADING, because=because, at_ns=round_.now_ns))]
    if moved != placement:
        changes.append(Put(moved))
    return round_.commit(
        _describe(epoch, f"is loading again: {because}"),
        (
            epoch.path,
            placement.path,
            quotas_unchanged(view),
            *colocation_unchanged(view, epoch),
            *_hosts_unchanged(round_, moved),
            *_hosts_unchanged(round_, placement),
        ),
        *changes,
    )


def _executor_failure(
    view: ClusterView, epoch: Epoch, placement: Placement
) -> tuple[ExecutorPlan, str] | None:
    """Find a failed executor that `epoch` needs, and return its plan and error message.

    Return None if no such executor has failed. On each host, only the newest executor for the epoch
    is considered.
    """
    for worker in sorted({worker for worker, _ in live_pairs(view, placement)}):
        needed = attachments_of(epoch, shards_on(placement, worker))
        for plan in reversed(view.plans_on(worker, epoch.tenant)):
            if not needed <= plan.attached:
                continue
            executor = executor_of(view, plan)
            if executor is not None and executor.state is ExecutorState.FAILED:
                return plan, executor.reason
            break
    if cold_serving_plans(view, epoch, placement) is None:
        return _cold_failure(view, epoch, placement)
    return None


def _cold_failure(
    view: ClusterView, epoch: Epoch, placement: Placement
) -> tuple[ExecutorPlan, str] | None:
    """Return one executor's plan and error message if all cold executors of `epoch` have failed.

    Otherwise return None.
    """
    needed = attachments_of(epoch, placement.cold_shards)
    failure = None
    for plan in cold_plans_of(view, epoch.tenant):
        if needed <= plan.attached:
            executor = executor_of(view, plan)
            if executor is None or executor.state is not ExecutorState.FAILED:
                return None
            if str(epoch) not in executor.reason and _is_shared(view, plan, epoch):
                # Another epoch caused the failure. The executor may start once that epoch is gone.
                return None
            failure = plan, executor.reason
    return failure


def _is_shared(view: ClusterView, plan: ExecutorPlan, epoch: Epoch) -> bool:
    """Return whether the executor plan also includes a VALIDATING epoch other than `epoch`."""
    named = {(a.dataset, a.epoch) for a in plan.attachments} - {(epoch.dataset, epoch.number)}
    others = (view.epoch(DatasetId(plan.tenant, name), number) for name, number in named)
    return any(other is not None and other.state is EpochState.VALIDATING for other in others)


def _serve(round_: Round, epoch: Epoch) -> Iterator[Commit]:
    """Yield the commit that switches queries to `epoch`, or marks an invalid epoch as FAILED.

    The epochs of an epoch set switch together, in one commit, once all of them are ready. Only the
    call for the set's first epoch yields that commit.
    """
    before = round_.view.serving(epoch.dataset_id)
    together = switching_with(round_.view, epoch)
    skipping = (one for one in together if one.idle_deletes is IdleDeletes.SKIPPED)
    wrong = {one.dataset: found_contradictions(round_.view, one) for one in skipping}
    if before is not None and before.epoch > epoch.number:
        yield fail_epoch(round_, epoch, f"epoch {before.epoch} is already serving", (before.path,))
    elif any(wrong.values()):
        if found := wrong.get(epoch.dataset):
            because = (
                f"the source's statistics are wrong ({found[0].column or 'row count'}: "
                f"{found[0].detail}), and they were used to choose delete files; publish again, "
                "which applies all delete files"
            )
            yield fail_epoch(round_, replace(epoch, contradictions=found), because)
    elif (
        together[0].path == epoch.path
        and all(_has_passed(round_.view, one) for one in together)
        and (commit := switch_commit(round_, together))
    ):
        why = why_too_large(commit) if len(together) > 1 else ""
        yield fail_epoch(round_, epoch, why) if why else commit


# -- READY


def _keep_replicated(
    round_: Round, epoch: Epoch, placement: Placement, planned: _Planned
) -> Iterator[Commit]:
    """Reassign the replicas of lost hosts. If no host has room, wait for the hosts to return."""
    if commit := _relocate(round_, epoch, placement, planned):
        yield commit
        return
    live = round_.view.workers
    alive = (sum(worker in live for worker in workers) for workers in placement.groups if workers)
    fewest = min(alive, default=epoch.replicas)
    if fewest >= epoch.replicas or fewest >= len(open_hosts(round_.view, epoch.tenant)):
        return
    try:
        hosts = planned.place_again(epoch, placement)
    except QuotaExceeded:
        yield from _room_for_replicas(round_, epoch, placement)
        return
    if hosts != placement.hosts:
        yield _move(round_, epoch, placement, hosts)


def _room_for_replicas(round_: Round, epoch: Epoch, placement: Placement) -> Iterator[Commit]:
    dataset = round_.view.dataset(epoch.dataset_id)
    if dataset is not None:
        place = partial(place_again, dataset=dataset, epoch=epoch, placement=placement)
        if freed := retire_for_memory(round_, epoch.tenant, str(epoch), place):
            yield freed


def _move(
    round_: Round,
    epoch: Epoch,
    placement: Placement,
    hosts: Hosts,
) -> Commit:
    lost = lost_hosts(round_.view, placement)
    why = f"host {', '.join(lost)} was lost" if lost else "hosts are available for more replicas"
    return _reassign(round_, epoch, placement, replace(placement, hosts=hosts), why)


def _reassign(
    round_: Round, epoch: Epoch, placement: Placement, moved: Placement, why: str
) -> Commit:
    before = dict(placement.hosts)
    new = sum(len(set(workers) - set(before[shard_id])) for shard_id, workers in moved.hosts)
    return round_.commit(
        _describe(epoch, f"gets {counted(new, 'new replica')} because {why}"),
        (
            epoch.path,
            placement.path,
            dataset_path(epoch.dataset_id),
            quotas_unchanged(round_.view),
            *colocation_unchanged(round_.view, epoch),
            *_hosts_unchanged(round_, placement),
            *_hosts_unchanged(round_, moved),
        ),
        Put(moved),
    )


# -- RETIRING, FAILED and deleted datasets


def _retire(round_: Round, epoch: Epoch) -> Iterator[Commit]:
    """Yield the commit that deletes a RETIRING epoch once gateways have stopped using the epoch.

    Only live gateways are checked. A gateway that starts later reads the current state, and so
    never uses the epoch.
    """
    behind, _ = gateways_behind(round_.view, epoch)
    grace = max(round_.settings.retire_grace_seconds, transaction_grace_seconds(round_.view, epoch))
    if behind or not round_.ages.exceeds(epoch.path, grace):
        return
    placement = placement_path(epoch.dataset_id, epoch.number)
    yield round_.commit(
        _describe(epoch, "is deleted: no gateway routes to it any more"),
        (epoch.path, placement),
        *_deletion_changes(round_, epoch),
        Delete(placement),
    )


def _deletion_changes(round_: Round, epoch: Epoch) -> tuple[Change, ...]:
    """Return the metastore changes that delete `epoch`.

    If the epoch has the dataset's highest number, the number is saved so that it is never reused.
    The deletion of a dataset is recorded too, because it permits deleting the dataset's copies.
    """
    view, key, delete = round_.view, epoch.dataset_id, Delete(epoch.path)
    if any(other.number > epoch.number for other in view.epochs_of(key)):
        return (delete,)
    last = LastEpoch(tenant=epoch.tenant, dataset=epoch.dataset, number=epoch.number)
    if (known := view.find(LastEpoch, last.path)) is not None:
        last = replace(known, number=max(known.number, epoch.number))
    if not is_declared(view, key):
        last = replace(last, deleted_ns=round_.now_ns)
    return (delete,) if last == known else (Put(last), delete)


def fail_epoch(
    round_: Round, epoch: Epoch, because: str, requires: tuple[Requirement | Path, ...] = ()
) -> Commit:
    """Return the commit that marks `epoch` as FAILED and frees its memory.

    The commit also removes any hold on the epoch's snapshot. Executor plans that are no longer
    needed are deleted in the next round of the control loop.
    """
    placement = placement_path(epoch.dataset_id, epoch.number)
    snapshot = epoch.snapshot_id.snapshot if epoch.snapshot_id else None
    released, hold_note = without_failed_hold(round_.view, epoch.dataset_id, snapshot)
    changes: list[Change] = [
        Put(advance(epoch, EpochState.FAILED, because=because + hold_note, at_ns=round_.now_ns)),
        Delete(placement),
    ]
    for dataset in released:
        changes.append(Put(dataset))
        requires = (*requires, dataset.path, serving_path(dataset.dataset_id))
    return round_.commit(
        _describe(epoch, f"failed: {because}{hold_note}"),
        (epoch.path, placement, *requires),
        *changes,
    )


def _delete_old_failures(round_: Round, dataset: DatasetId) -> Iterator[Commit]:
    """Yield commits that delete the dataset's old FAILED epochs.

    The newest epoch is kept even if it has failed, because it determines the next epoch number. It
    is deleted only with the dataset.
    """
    view = round_.view
    epochs = view.epochs_of(dataset)
    failed = [epoch for epoch in epochs if epoch.state is EpochState.FAILED]
    if is_declared(view, dataset):
        keep_count = round_.settings.keep_failed
        old = [
            e for e in failed[: max(0, len(failed) - keep_count)] if e.number != epochs[-1].number
        ]
    else:
        old = failed if len(failed) == len(epochs) and not _is_attached(view, dataset) else []
    for epoch in old:
        yield round_.commit(
            _describe(epoch, "is deleted: its failure is no longer recent"),
            (epoch.path,),
            *_deletion_changes(round_, epoch),
        )


def _is_attached(view: ClusterView, dataset: DatasetId) -> bool:
    plans = view.indexed(PLANS_BY_TENANT, dataset.tenant)
    return any(name == dataset.name for plan in plans for name, _ in plan.by_epoch)


def _remove_dataset(round_: Round, dataset: DatasetId) -> Iterator[Commit]:
    """Stop serving a dataset that has been deleted, or whose tenant has been deleted."""
    view = round_.view
    gone: tuple[Path, ...] = (dataset_path(dataset), tenant_path(dataset.tenant))
    if view.publish_request(dataset) is not None:
        request = publish_path(dataset)
        yield round_.commit(
            f"{dataset} is not declared, so there is nothing to publish",
            (request, *gone),
            Delete(request),
        )
    for epoch in view.epochs_of(dataset):
        if epoch.state in OPEN_STATES:
            yield fail_epoch(round_, epoch, "its dataset was deleted", gone)
    pointer = serving_path(dataset)
    if view.serving(dataset) is None:
        return
    served = view.serving_epoch(dataset)
    # The deletion is recorded now, because the dataset can be created again before its epochs end.
    number = EpochNumber(next_number(view, dataset) - 1)
    last = LastEpoch(
        tenant=dataset.tenant, dataset=dataset.name, number=number, deleted_ns=round_.now_ns
    )
    changes: list[Put | Delete] = [Delete(pointer), Put(last)]
    requires: list[Path] = [pointer, *gone]
    if served is not None:
        because = "its dataset was deleted"
        retiring = advance(served, EpochState.RETIRING, because=because, at_ns=round_.now_ns)
        changes.append(Put(retiring))
        requires.append(served.path)
    yield round_.commit(f"{dataset} was deleted and is no longer served", requires, *changes)


def _hosts_unchanged(round_: Round, placement: Placement) -> tuple[Requirement, ...]:
    workers = sorted({worker for _, workers in placement.hosts for worker in workers})
    return tuple(host_is_same(round_.view, worker) for worker in workers)


def _describe(epoch: Epoch, action: str) -> str:
    """Return a commit's description: the epoch's name followed by `action`."""
    return f"{epoch} {action}"

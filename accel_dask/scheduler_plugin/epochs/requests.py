"""Handles publish requests: plans snapshots in background jobs and returns the commits.

A publish takes precedence over polls and pin maintenance for the same source. Only the control loop
may call this module.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from functools import cache, partial
from typing import Final

from accel_dask.access.changes import column_error, delays_permissions
from accel_dask.config import MasterSettings
from accel_dask.connectors.base import PlanMonitor, SnapshotSource
from accel_dask.connectors.registry import capabilities_of
from accel_dask.errors import (
    AccelError,
    CommitConflict,
    LoadError,
    QuotaExceeded,
    SourceUnavailable,
    StoreError,
)
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.blobs import get_blob, put_blob
from accel_dask.metastore.outages import retry_during_outage
from accel_dask.metastore.records import create_record, new_publish_request, put_record
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode, encode
from accel_dask.model.commit import Commit
from accel_dask.model.datasets.dataset import (
    Dataset,
    PublishRequest,
    dataset_path,
    snapshot_to_publish,
)
from accel_dask.model.datasets.load_plan import LoadPlan
from accel_dask.model.datasets.polls import Reading
from accel_dask.model.datasets.snapshot import Column, SourceSnapshot
from accel_dask.model.ids import DatasetId, EpochNumber
from accel_dask.model.member import FencingToken
from accel_dask.model.moves import active_move, full_hosts
from accel_dask.scheduler_plugin.epochs.checks import checks_for
from accel_dask.scheduler_plugin.epochs.cleanup import (
    Pin,
    Pins,
    needed_digests,
    needed_labels,
    pin_label,
    pin_prefix,
)
from accel_dask.scheduler_plugin.epochs.opening import (
    POLLER,
    ActiveRequest,
    CouldEvict,
    PlannedPublish,
    can_start,
    epoch_to_restore,
    fits,
    is_current,
    is_short_of_memory,
    load_plan,
    make_room,
    next_number,
    open_epoch,
    refuse,
    resolve_if_served,
    restored_tasks,
    with_working_store,
)
from accel_dask.scheduler_plugin.epochs.poller import Poller
from accel_dask.scheduler_plugin.epochs.served_shards import cut_reusing_served, is_blocked_by_merge
from accel_dask.scheduler_plugin.epochs.sets import columns_after_switch, placed_before
from accel_dask.scheduler_plugin.jobs import Job, Jobs
from accel_dask.scheduler_plugin.placement.tenant_budget import is_memory_being_freed
from accel_dask.scheduler_plugin.round import Round, is_declared

logger = logging.getLogger(__name__)

OpenSource = Callable[[Dataset], SnapshotSource]
_SourceAction = Callable[[SnapshotSource], object]

_PLAN: Final = "plan"
_POLL: Final = "poll"
_UNPIN: Final = "unpin"
_SWEEP: Final = "sweep"
_TIMEOUT_SECONDS: Final = {_POLL: 60.0, _UNPIN: 60.0, _SWEEP: 60.0}
"""A job that exceeds its timeout is abandoned, and its thread is left running."""
_MAX_ABANDONED: Final = 3
"""Limits the number of abandoned jobs that are still running for one dataset.

An abandoned job keeps its thread until it finishes. At this limit, a newer publish request must
wait for the current planning job instead of replacing it.
"""
_REPORT_AFTER_SECONDS: Final = 2.0
"""The master explains the delay of a publish request that has been pending for this long."""


class Publishing:
    """The part of the master that communicates with sources."""

    def __init__(
        self,
        store: StateStore,
        settings: MasterSettings,
        jobs: Jobs,
        open_source: OpenSource,
        makes_room: Callable[[Round, PlannedPublish], bool],
        could_evict: CouldEvict,
    ) -> None:
        """Create the publisher.

        The callback `makes_room` returns whether a publish should wait while shards are evicted to
        free memory for it.
        """
        self._makes_room = makes_room
        self._could_evict = could_evict
        self._store = store
        self._settings = settings
        self._jobs = jobs
        self._open_source = open_source
        self._poller = Poller()
        self._pins = Pins()
        self._stored: dict[str, tuple[DatasetId, EpochNumber]] = {}
        self._view: ClusterView | None = None
        self._with_working_store: Callable[[], ClusterView | None] = lambda: None
        self._awaiting_store: set[DatasetId] = set()
        """The datasets whose publish needs memory that idle tenants cannot release at present."""
        self._rows_read: dict[DatasetId, int] = {}
        self._planned_columns: dict[DatasetId, tuple[ActiveRequest, tuple[Column, ...]]] = {}
        self._taken_at: dict[DatasetId, float] = {}
        """The monotonic time at which each dataset's publish request started. Only requests that
        started within the last `tick_seconds` are included.
        """

    def begin_term(self) -> None:
        self._stored.clear()
        self._poller = Poller()
        self._pins = Pins()

    def end_term(self) -> None:
        """Discard the results of all running jobs, because this master no longer leads."""
        for job in self._jobs.values():
            job.is_wanted = False

    def commits(self, round_: Round) -> Iterator[Commit]:
        """Start planning new publish requests, and yield a commit for each finished plan."""
        view = self._view = round_.view
        self._with_working_store = cache(partial(with_working_store, view))
        self._awaiting_store = set()
        self._abandon_overdue(round_)
        cutoff = round_.ages.now - self._settings.tick_seconds
        self._taken_at = {key: at for key, at in self._taken_at.items() if at > cutoff}
        for request in view.records(PublishRequest):
            if can_start(view, request):
                self._preempt(view, request.dataset_id)
            job = self._jobs.get(request.dataset_id)
            if job is None:
                if can_start(view, request):
                    served = resolve_if_served(round_, request)
                    if served is not None:
                        yield served
                    else:
                        self._start_planning(round_, request)
            elif job.kind == _PLAN and can_start(view, request):
                commit = self._resolve(round_, request, job) if job.is_done else None
                if commit is not None:
                    yield commit

    def _abandon_overdue(self, round_: Round) -> None:
        """Abandon the background jobs that have timed out.

        Otherwise a source that hangs would block its dataset, and could occupy all job threads.
        """
        limits = _TIMEOUT_SECONDS | {_PLAN: round_.settings.plan_seconds}
        for key, job in self._jobs.items():
            seconds = limits.get(job.kind)
            if seconds is None or job.is_done or not isinstance(key, DatasetId):
                continue
            if isinstance(job.subject, ActiveRequest) and _extracts(job.subject.dataset):
                continue  # Reading a whole table may take longer, and has its own timeout.
            if round_.ages.now - job.started > seconds:
                self._jobs.abandon(
                    key,
                    SourceUnavailable(
                        f"The source of {key} did not respond within {seconds:g} s. Check the "
                        "source, then publish again."
                    ),
                )

    def _preempt(self, view: ClusterView, key: DatasetId) -> None:
        """Abandon the dataset's running background job, so that a publish can start immediately.

        A job that polls the source or maintains snapshot pins could delay the publish by a minute,
        and can simply be repeated later. A planning job is abandoned only if it is outdated. For
        example, it may be waiting for a source address that has since been corrected.
        """
        job, dataset = self._jobs.get(key), view.dataset(key)
        if job is None or job.is_done or dataset is None:
            return
        if isinstance(job.subject, ActiveRequest) and (
            self._is_wanted(job.subject) or len(self._jobs.abandoned(key)) >= _MAX_ABANDONED
        ):
            return
        if _extracts(dataset) and job.kind != _POLL:
            # Let the job finish first. It deletes unpinned extract files, and a concurrent planning
            # job might need those files.
            return
        self._jobs.abandon(key, None)
        self._jobs.forget(key)

    def _start_planning(self, round_: Round, request: PublishRequest) -> None:
        view, key = round_.view, request.dataset_id
        if request.turn and key in self._taken_at:
            return  # A burst of requests reads the source only once per tick.
        declared = view.get(dataset_path(key))
        dataset = view.dataset(key)
        assert declared is not None
        assert dataset is not None
        assert view.meta is not None
        taken = ActiveRequest(
            request=request,
            dataset=dataset,
            dataset_revision=declared.mod_revision,
            number=next_number(view, key),
            stored=epoch_to_restore(view, request),
        )
        abandoned = self._jobs.abandoned(key)
        plan = partial(self._plan, taken, view.meta.cluster_id, round_.token, abandoned)
        # Each tenant can always run one planning job, even if all threads are waiting for other
        # tenants' hung sources.
        is_first = not any(
            isinstance(job.subject, ActiveRequest)
            and job.subject.dataset.tenant == key.tenant
            and not job.is_done
            for job in self._jobs.values()
        )
        now = round_.ages.now
        restore = partial(self._restore, taken, round_.token)
        run = restore if taken.stored else self._with_source(dataset, plan)
        if self._jobs.start(key, _PLAN, taken, now, run, is_extra=is_first):
            self._taken_at[key] = now

    def _restore(self, taken: ActiveRequest, token: FencingToken) -> PlannedPublish:
        """Prepare a rollback to a stored epoch on a background thread, without the source."""
        assert taken.stored is not None
        is_wanted = partial(self._is_wanted, taken)
        read = partial(get_blob, self._store, taken.stored.plan_digest)
        plan = decode(retry_during_outage(read, is_wanted), LoadPlan)
        assert plan.snapshot is not None
        snapshot = replace(plan.snapshot, columns=plan.columns)
        plan = replace(plan, epoch=taken.number, tasks=restored_tasks(taken.dataset, plan))
        write = partial(put_blob, self._store, encode(plan), token)
        return PlannedPublish(
            request=taken.request,
            dataset=taken.dataset,
            dataset_revision=taken.dataset_revision,
            number=taken.number,
            stored=taken.stored,
            snapshot=snapshot,
            plan=plan,
            plan_digest=retry_during_outage(write, is_wanted),
            refusal=self._column_error(taken, plan.columns),
        )

    def _plan(
        self,
        taken: ActiveRequest,
        cluster: str,
        token: FencingToken,
        abandoned: tuple[Job, ...],
        source: SnapshotSource,
    ) -> PlannedPublish:
        """Prepare a publish on a background thread.

        Read the snapshot's metadata, divide the snapshot into shards, pin it at the source and
        store the load plan. `abandoned` contains the dataset's abandoned jobs that are still
        running.
        """
        dataset = taken.dataset
        source.set_monitor(
            PlanMonitor(partial(self._is_wanted, taken), partial(self._note_rows, taken))
        )
        assert self._view is not None
        snapshot = plan_source(self._view, source, dataset, taken.request)
        # If the request was withdrawn meanwhile, stop now, before a pin is created.
        if not _extracts(dataset) and not self._is_wanted(taken):
            raise LoadError(
                f"Planning of {dataset.dataset_id} was canceled because its load plan is no "
                "longer needed."
            )
        cut = partial(cut_reusing_served, self._store, self._view, dataset, snapshot)
        is_wanted = partial(self._is_wanted, taken)
        tasks = retry_during_outage(cut, is_wanted)
        plan, data = load_plan(dataset, taken.number, snapshot, tasks)
        if self._uses_pins(dataset):
            label = pin_label(cluster, dataset.dataset_id, snapshot.snapshot_id.snapshot)
            for job in abandoned:
                # An abandoned job may still be removing a pin with this label. Wait for that job,
                # so that it cannot remove the new pin.
                if job.subject == Pin(dataset.dataset_id, label):
                    job.returned.wait(_TIMEOUT_SECONDS[_UNPIN])
            try:
                source.pin(snapshot, label)
            except AccelError as error:
                logger.warning("Loading %s without a pin: %s", dataset.dataset_id, error)
        return PlannedPublish(
            is_extract=_extracts(dataset),
            request=taken.request,
            dataset=dataset,
            dataset_revision=taken.dataset_revision,
            number=taken.number,
            snapshot=snapshot,
            plan=plan,
            plan_digest=retry_during_outage(partial(put_blob, self._store, data, token), is_wanted),
            refusal=self._column_error(taken, plan.columns),
            checks=checks_for(self._view, dataset, taken.request, snapshot, delays_permissions),
        )

    def _column_error(self, taken: ActiveRequest, columns: tuple[Column, ...]) -> AccelError | None:
        """Check new columns against the tenant's views and grants, on a background thread.

        Some views stay valid only if several datasets in an epoch set change together. The planning
        jobs of these datasets run concurrently. Each job records its new columns, and then reads
        the columns that the other jobs have recorded. The last job therefore sees all changes and
        checks the whole set.
        """
        key = taken.dataset.dataset_id
        self._planned_columns[key] = (taken, columns)
        jobs = self._planned_columns.copy().items()
        planned = {other: found for other, (request, found) in jobs if self._is_wanted(request)}
        view = self._view
        assert view is not None
        return column_error(view, key.tenant, columns_after_switch(view, key, planned))

    def _is_wanted(self, taken: ActiveRequest) -> bool:
        """Return whether the request's planning job is still needed. This method is thread-safe."""
        job = self._jobs.get(taken.dataset.dataset_id)
        is_same_job = job is not None and job.is_wanted and job.subject is taken
        return is_same_job and self._view is not None and is_current(self._view, taken)

    def _note_rows(self, taken: ActiveRequest, rows: int) -> None:
        self._rows_read[taken.dataset.dataset_id] = rows

    def _resolve(self, round_: Round, request: PublishRequest, job: Job) -> Commit | None:
        taken, outcome = job.subject, job.outcome
        assert isinstance(taken, ActiveRequest)
        is_blocked = isinstance(outcome, PlannedPublish) and is_blocked_by_merge(
            round_.view, taken.dataset, outcome.plan.tasks
        )
        if is_blocked or not job.is_wanted or not is_current(round_.view, taken):
            logger.info(
                "Planning %s again because its request or settings have changed.",
                request.dataset_id,
            )
            if isinstance(outcome, PlannedPublish):
                self._record_leftovers(round_, outcome)
            self._forget(request.dataset_id)
            return None
        if not isinstance(outcome, PlannedPublish):
            error = outcome if isinstance(outcome, AccelError) else LoadError(str(outcome))
            return refuse(round_, request, error)
        outcome = replace(outcome, source_version=self._poller.seen_version(taken.dataset))
        if outcome.refusal is not None:
            return refuse(round_, request, outcome.refusal, outcome)
        return self._open(round_, request, outcome, job)

    def _open(
        self, round_: Round, request: PublishRequest, outcome: PlannedPublish, job: Job
    ) -> Commit | None:
        """Return the commit that creates the epoch or rejects the publish request.

        Return None if the request must wait.
        """
        try:
            if (
                placed_before(round_.view, outcome.dataset)
                or self._makes_room(round_, outcome)
                or (
                    self._may_wait(round_, outcome, job)
                    and is_short_of_memory(round_.view, outcome)
                )
            ):
                return None
            return open_epoch(round_, outcome)
        except QuotaExceeded as error:
            if freed := make_room(round_, outcome, self._could_evict):
                return freed
            if (repaired := self._with_working_store()) is not None and fits(repaired, outcome):
                self._awaiting_store.add(request.dataset_id)
                return None
            if self._may_wait(round_, outcome, job):
                return None
            return refuse(round_, request, error, outcome)
        except AccelError as error:
            return refuse(round_, request, error, outcome)

    def _forget(self, key: DatasetId) -> None:
        self._rows_read.pop(key, None)
        self._planned_columns.pop(key, None)
        self._jobs.forget(key)

    def _may_wait(self, round_: Round, planned: PlannedPublish, job: Job) -> bool:
        """Return whether the request should wait for memory to be freed, rather than fail."""
        waited = round_.ages.now - job.started
        move = active_move(round_.view, planned.dataset.tenant)
        return (move is not None and move.source in full_hosts(round_.view)) or (
            waited < self._settings.validate_seconds
            and is_memory_being_freed(round_.view, planned.dataset)
        )

    def run_maintenance(self, round_: Round) -> None:
        """Collect finished jobs, release pins and poll sources."""
        for key, job in self._jobs.items():
            if isinstance(key, DatasetId) and job.is_done:
                self._end(round_, key, job)
                if isinstance(job.outcome, PlannedPublish) and job.outcome.stored:
                    self._pin_restored(round_, job.outcome)
        planning = [k for k, job in self._jobs.items() if isinstance(k, DatasetId)]
        for dataset, pin in self._pins.releasable(round_.view, planning):
            if self._uses_pins(dataset):
                self._start(round_, dataset, _UNPIN, pin, partial(_unpin, pin.label))
            else:
                self._pins.released(pin)
        for dataset in self._pins.unswept(round_.view, self._has_job, round_.ages.now):
            if self._uses_pins(dataset):
                self._start(round_, dataset, _SWEEP, dataset, self._sweeping(round_, dataset))
            else:
                self._pins.swept(dataset.dataset_id, round_.ages.now)
        for dataset in self._poller.due(round_.view, round_.now_ns):
            if self._jobs.is_full():
                break
            self._start(round_, dataset, _POLL, dataset, lambda source: source.current_version())
        report = self._poller.report(round_.now_ns, tuple(self._readings(round_)))
        if report is not None:
            put_record(self._store, report)

    def _readings(self, round_: Round) -> Iterator[Reading]:
        """Yield the progress of each delayed publish request, with the reason for the delay.

        Only this master knows these reasons. Other processes cannot derive them from the metastore.
        """
        for request in round_.view.records(PublishRequest):
            key, job = request.dataset_id, self._jobs.get(request.dataset_id)
            if job is None:
                if key in self._taken_at or not can_start(round_.view, request):
                    continue
                why = "the master is busy with the sources of other datasets"
            elif round_.ages.now - job.started < _REPORT_AFTER_SECONDS and not self._rows_read.get(
                key
            ):
                continue
            elif key in self._awaiting_store:
                why = "idle tenants can release memory for it only when the shard store works again"
            elif job.is_done:
                why = "memory is being freed for it"
            else:
                why = (
                    "its source is still being read; if this takes too long, run "
                    f"`accel-dask source test {key}`"
                )
            rows = 0 if job is None or job.is_done else self._rows_read.get(key, 0)
            yield Reading(tenant=key.tenant, dataset=key.name, rows=rows, waits_for=why)

    def _has_job(self, key: DatasetId) -> bool:
        return bool(self._jobs.get(key) or self._jobs.abandoned(key))

    def _uses_pins(self, dataset: Dataset) -> bool:
        """Return whether the dataset's snapshots are pinned to protect them from deletion.

        Database extracts are always pinned. For other sources, the `pin_snapshots` setting decides.
        """
        return self._settings.pin_snapshots or _extracts(dataset)

    def _start(
        self, round_: Round, dataset: Dataset, kind: str, subject: object, action: _SourceAction
    ) -> None:
        key = dataset.dataset_id
        if not self._jobs.abandoned(key):  # Do not accumulate abandoned threads.
            self._jobs.start(
                key, kind, subject, round_.ages.now, self._with_source(dataset, action)
            )

    def _with_source(self, dataset: Dataset, action: _SourceAction) -> Callable[[], object]:
        """Return a function that opens the dataset's source, calls `action` on it and closes it."""

        def run() -> object:
            with closing(self._open_source(dataset)) as source:
                return action(source)

        return run

    def _end(self, round_: Round, key: DatasetId, job: Job) -> None:
        match job.kind, job.subject, job.outcome:
            case "plan", ActiveRequest() as taken, outcome:
                if isinstance(outcome, PlannedPublish):
                    self._record_leftovers(round_, outcome)
                request = round_.view.publish_request(key)
                if taken.request.is_same(request) and job.is_wanted:
                    return  # The request has not been resolved yet.
            case "unpin", Pin() as pin, outcome:
                if isinstance(outcome, AccelError):
                    logger.warning("Could not release pin %s of %s: %s", pin.label, key, outcome)
                self._pins.released(pin)
            case "sweep", Dataset(), outcome:
                self._pins.swept(key, round_.ages.now)
                if isinstance(outcome, tuple):
                    for label in outcome:
                        self._pins.pinned(Pin(key, label))
                else:
                    logger.warning("Could not clean up leftover pins of %s: %s", key, outcome)
            case "poll", Dataset() as dataset, str() as version:
                if self._poller.is_new(round_.view, dataset, version, round_.now_ns):
                    self._request(dataset)
            case "poll", Dataset() as dataset, outcome:
                logger.warning("Could not poll %s: %s", key, outcome)
                self._poller.record_failure(dataset, round_.now_ns, str(outcome))
            case _:
                logger.error("A job of unknown kind finished: %s", job)
        self._forget(key)

    def _pin_restored(self, round_: Round, planned: PlannedPublish) -> None:
        """Pin the snapshot of a rollback in the background, as part of a sweep.

        The rollback does not wait for the pin, because it must work while the source is down.
        Extracts cannot be pinned again, because their files have been deleted.
        """
        dataset, snapshot = planned.dataset, planned.snapshot
        if not self._settings.pin_snapshots or _extracts(dataset):
            return
        assert round_.view.meta is not None
        cluster, sweep = round_.view.meta.cluster_id, self._sweeping(round_, dataset)

        def pin(source: SnapshotSource) -> object:
            name = snapshot.snapshot_id.snapshot
            source.pin(snapshot, pin_label(cluster, dataset.dataset_id, name))
            return sweep(source)

        self._start(round_, dataset, _SWEEP, dataset, pin)

    def _record_leftovers(self, round_: Round, planned: PlannedPublish) -> None:
        """Remember the snapshot pin and the load plan that were created for a publish.

        They must be cleaned up later if the publish never creates an epoch.
        """
        key = planned.dataset.dataset_id
        assert round_.view.meta is not None
        label = pin_label(round_.view.meta.cluster_id, key, planned.snapshot.snapshot_id.snapshot)
        self._pins.pinned(Pin(key, label))
        self._stored[planned.plan_digest] = (key, planned.plan.epoch)

    def unused_plans(self, view: ClusterView) -> frozenset[str]:
        """Return the digests of the load plans that this master stored but no longer needs.

        A plan is made for a specific epoch number. The plan becomes unusable when another epoch
        takes that number, or when the dataset is deleted.
        """
        needed = needed_digests(view)
        passed = set()
        for digest, (dataset, number) in tuple(self._stored.items()):
            epochs = view.epochs_of(dataset)
            if (epochs and epochs[-1].number >= number) or not is_declared(view, dataset):
                # Stop tracking the plan. A plan that an epoch uses is in `needed`, and so is left
                # out of the result.
                del self._stored[digest]
                passed.add(digest)
        return frozenset(passed - needed)

    def _sweeping(self, round_: Round, dataset: Dataset) -> _SourceAction:
        assert round_.view.meta is not None
        prefix = pin_prefix(round_.view.meta.cluster_id, dataset.dataset_id)
        labels = needed_labels(round_.view, dataset.dataset_id)

        def sweep(source: SnapshotSource) -> tuple[str, ...]:
            source.renew_pins(labels)
            return source.pinned_labels(prefix)

        return sweep

    def _request(self, dataset: Dataset) -> None:
        try:
            create_record(self._store, new_publish_request(dataset.dataset_id, POLLER))
        except CommitConflict:
            logger.info("A publish of %s has already been requested.", dataset.dataset_id)
        except StoreError:
            self._poller.not_requested(dataset)
            raise


def plan_source(
    view: ClusterView, source: SnapshotSource, dataset: Dataset, request: PublishRequest
) -> SourceSnapshot:
    """Read the metadata of the requested snapshot from `source`.

    If an earlier epoch found errors in the source's statistics, the connector is told not to trust
    them.
    """
    epochs = (view.serving_epoch(dataset.dataset_id), view.last_failure(dataset.dataset_id))
    if any(epoch and epoch.contradictions for epoch in epochs):
        source.distrust_statistics()
    return source.plan(snapshot_to_publish(dataset, request))


def _unpin(label: str, source: SnapshotSource) -> None:
    source.unpin(label)


def _extracts(dataset: Dataset) -> bool:
    return capabilities_of(dataset.source.connector).extracts

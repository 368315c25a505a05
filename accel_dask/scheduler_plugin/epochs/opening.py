"""Handles a publish request by creating an epoch, which is FAILED if the request is rejected.

The commit that resolves a request also removes it (`complete_request`). To wait for a request, wait
until it is gone and then look for the epoch whose `publish_nonce` is the request's nonce. If there
is no such epoch, the dataset already serves that snapshot or a later request replaced this one.

An epoch's number is one more than the highest number in any record of its dataset. To ensure that
no number is reused, the record of the highest-numbered epoch is kept as long as the dataset exists.
After the dataset is deleted, `LastEpoch` preserves the number.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, make_dataclass, replace
from typing import Final

from accel_dask.errors import (
    AccelError,
    NotAcceleratable,
    QuotaExceeded,
    SnapshotGone,
    SnapshotRejected,
)
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import digest, encode
from accel_dask.model.commit import Commit, Delete, Put
from accel_dask.model.counted import counted
from accel_dask.model.datasets import row_filter
from accel_dask.model.datasets.checks import EpochChecks
from accel_dask.model.datasets.dataset import (
    ColdPolicy,
    Dataset,
    PublishRequest,
    dataset_path,
    publish_path,
    restriction_digest,
    snapshot_to_publish,
)
from accel_dask.model.datasets.descriptions import MAX_DESCRIPTIONS_BYTES, NO_DESCRIPTIONS
from accel_dask.model.datasets.epoch import (
    Epoch,
    EpochEvent,
    EpochState,
    LastEpoch,
    ServedSnapshot,
    ShardSummary,
    StoredEpoch,
    last_epoch_path,
)
from accel_dask.model.datasets.load_plan import LoadPlan, LoadTask
from accel_dask.model.datasets.measurements import (
    Contradiction,
    contradiction_notices,
    one_per_column,
)
from accel_dask.model.datasets.snapshot import Column, SourceSnapshot
from accel_dask.model.guarantees import quotas_unchanged
from accel_dask.model.ids import DatasetId, EpochNumber, Revision
from accel_dask.model.serving.placement import Placement, serving_path
from accel_dask.model.sets import members_of
from accel_dask.model.tenant import tenant_path
from accel_dask.model.views.indexes import PLANS_BY_TENANT
from accel_dask.scheduler_plugin.epochs.checks import selection_digest, standing_rejection
from accel_dask.scheduler_plugin.epochs.holds import describe_lost_hold, without_failed_hold
from accel_dask.scheduler_plugin.epochs.residency import describe_placement, residency
from accel_dask.scheduler_plugin.epochs.retention import retire_for_memory
from accel_dask.scheduler_plugin.epochs.sets import has_turn, record_in_set
from accel_dask.scheduler_plugin.epochs.sharding import cut_digest
from accel_dask.scheduler_plugin.epochs.watermarks import lacks_watermark
from accel_dask.scheduler_plugin.round import Round, colocation_unchanged, is_declared
from accel_dask.scheduler_plugin.shard_stats import (
    MAX_EPOCH_BYTES,
    summary_stats,
)

CouldEvict = Callable[[ClusterView, Dataset, tuple[ShardSummary, ...]], bool]
"""The type of a callback that tests whether evictions would free enough memory. Its arguments are a
cluster view, a dataset, and the shards that need the memory.
"""

POLLER: Final = "poller"
"""The `requested_by` of the publish requests that polling creates."""
_MAX_NOTICES: Final = 5
"""The maximum number of notices that an epoch stores. A notice is a connector's remark about a
snapshot.
"""
_MAX_SERVED_BEFORE: Final = 20
"""The maximum length of an epoch's snapshot history. The history lists the snapshots that the
dataset served before that epoch.
"""
_SET_DESCRIPTIONS_BYTES: Final = 192_000
"""The size of descriptions that the datasets of an epoch set share. One transaction writes the old
and the new epoch of each of them.
"""
_HASHED_FIELDS: Final = (
    "tenant", "name", "source", "columns", "row_filter", "sort_by", "replicas", "spread",
    "shard_target_bytes", "rollups", "cold", "hot_shards",
)  # fmt: skip
_Declaration: Final = make_dataclass(
    "_Declaration", (*_HASHED_FIELDS, "poll_seconds", "fallback", "hold")
)
"""The dataset settings that are hashed to detect changes.

The list of fields is fixed, so that adding a field to `Dataset` does not change existing hashes.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveRequest:
    """A publish request, with the state of its dataset when the master began to plan it."""

    request: PublishRequest
    dataset: Dataset
    dataset_revision: Revision
    """The revision of the dataset's declaration."""
    number: EpochNumber
    """The number of the epoch to open."""
    stored: StoredEpoch | None = None
    """The epoch whose load plan replaces the source, if the request completes a rollback."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedPublish(ActiveRequest):
    """A publish request that is ready to load.

    Its snapshot has been divided into shards, and its load plan has been stored in the metastore.
    """

    snapshot: SourceSnapshot
    plan: LoadPlan
    plan_digest: str
    is_extract: bool = False
    """Whether the connector extracted the rows from a database."""
    source_version: str = ""
    """See `Epoch.source_version`."""
    refusal: AccelError | None = None
    """An error that prevents the snapshot from being served, if planning found one."""
    checks: EpochChecks | None = None
    """See `Epoch.checks`."""

    @property
    def shards(self) -> tuple[ShardSummary, ...]:
        return shard_summaries(self.plan.tasks)


def next_number(view: ClusterView, dataset: DatasetId) -> EpochNumber:
    """Return the number of the dataset's next epoch, which has never been used before."""
    used = [epoch.number for epoch in view.epochs_of(dataset)]
    serving = view.serving(dataset)
    if serving is not None:
        used.append(serving.epoch)
    last = view.find(LastEpoch, last_epoch_path(dataset))
    if last is not None:
        used.append(last.number)
    plans = view.indexed(PLANS_BY_TENANT, dataset.tenant)
    used += [number for plan in plans for name, number in plan.by_epoch if name == dataset.name]
    first = view.meta.first_epoch if view.meta else 1
    return EpochNumber(max(first, 1 + max(used, default=0)))


def can_start(view: ClusterView, request: PublishRequest) -> bool:
    """Return whether the publish request can start now.

    Three conditions must hold. The dataset exists, and at least one host is alive. No earlier
    publish of the dataset or its epoch set is in progress.
    """
    return (
        is_declared(view, request.dataset_id)
        and view.open_epoch(request.dataset_id) is None
        and has_turn(view, request.dataset_id)
        and bool(view.workers)
    )


def epoch_to_restore(view: ClusterView, request: PublishRequest) -> StoredEpoch | None:
    """Return the stored epoch that `request` must load to complete a rollback, or None."""
    dataset = view.dataset(request.dataset_id)
    if dataset is None or dataset.hold is None or request.snapshot is not None:
        return None
    wanted = dataset.hold.epoch, restriction_digest(dataset)
    stored = view.stored_epochs(dataset.dataset_id)
    return next((one for one in stored if (one.number, one.restriction) == wanted), None)


def restored_tasks(dataset: Dataset, plan: LoadPlan) -> tuple[LoadTask, ...]:
    """Return the tasks of a stored epoch's plan, without references to shards in memory.

    Raises:
        NotAcceleratable: If the shards are buckets, but the dataset now allows cold reads.
    """
    if plan.tasks[0].distribution is not None and dataset.cold is ColdPolicy.ALLOW:
        raise NotAcceleratable(
            f"Snapshot {plan.snapshot_id} of {dataset.dataset_id} was loaded with a distribution "
            "key, which cannot be used with cold=allow. Set cold=refuse, and roll back again."
        )
    return tuple(replace(task, made_of=(), without=()) for task in plan.tasks)


def resolve_if_served(round_: Round, request: PublishRequest) -> Commit | None:
    """Return a commit that completes a publish request without loading anything, if possible.

    Return None unless three conditions are true: the request or the dataset's hold names a specific
    snapshot, that snapshot is already being served, and a reload would change nothing.

    The source is not contacted, so this works even if the source has deleted the snapshot.
    """
    view = round_.view
    dataset, serving = view.dataset(request.dataset_id), view.serving_epoch(request.dataset_id)
    if dataset is None or serving is None or serving.snapshot_id is None:
        return None
    is_served = snapshot_to_publish(dataset, request) == serving.snapshot_id.snapshot
    is_changed = serving.declaration != declaration_digest(dataset)
    if not is_served or is_changed or epoch_to_restore(view, request):
        return None
    return _nothing_new(round_, request, serving) if _can_stay(view, serving, dataset) else None


def declaration_digest(dataset: Dataset) -> str:
    """Return a hash of the dataset settings that determine an epoch's contents and placement.

    The hash must stay the same when a new version of accel-dask adds a setting. If the hash
    changed, a held dataset would reload its snapshot. That would fail if the source had deleted the
    snapshot.
    """
    dataset = replace(dataset, rollups=())  # Rollups change without a new epoch.
    declared = _Declaration(*(getattr(dataset, name) for name in _HASHED_FIELDS), 0.0, None, None)
    key = (dataset.distribute_by, dataset.buckets)
    return digest((declared, key) if dataset.distribute_by else declared)


def _source_query(planned: PlannedPublish) -> str:
    source = planned.dataset.source
    return digest((source.option("table"), source.option("query"))) if planned.is_extract else ""


def is_current(view: ClusterView, taken: ActiveRequest) -> bool:
    """Return whether the request and its dataset are unchanged since planning began."""
    declared = view.get(dataset_path(taken.dataset.dataset_id))
    return (
        taken.request.is_same(view.publish_request(taken.dataset.dataset_id))
        and declared is not None
        and declared.mod_revision == taken.dataset_revision
        and next_number(view, taken.dataset.dataset_id) == taken.number
    )


def epoch_columns(snapshot: SourceSnapshot, tasks: Sequence[LoadTask]) -> tuple[Column, ...]:
    """Return the epoch's columns, which are the columns of its shards."""
    return tasks[0].columns if tasks else snapshot.columns


def load_plan(
    dataset: Dataset,
    number: EpochNumber,
    snapshot: SourceSnapshot,
    tasks: tuple[LoadTask, ...],
) -> tuple[LoadPlan, bytes]:
    """Return the load plan of epoch `number` and its encoded form.

    Raises:
        NotAcceleratable: If there are no shards, or the row filter is not deterministic.
    """
    why_not = row_filter.refusal(str(dataset.dataset_id), dataset.row_filter)
    if why_not is not None:
        raise NotAcceleratable(why_not)
    if not tasks:
        raise NotAcceleratable(
            f"Snapshot {snapshot.snapshot_id} of {dataset.dataset_id} produced no shards. "
            "Publish a snapshot that contains data."
        )
    plan = LoadPlan(
        tenant=dataset.tenant,
        dataset=dataset.name,
        epoch=number,
        snapshot_id=snapshot.snapshot_id,
        columns=epoch_columns(snapshot, tasks),
        tasks=tasks,
        cut=cut_digest(dataset, tasks[0]),
        snapshot=replace(snapshot, files=(), columns=()),
    )
    return plan, encode(plan)


def open_epoch(round_: Round, planned: PlannedPublish) -> Commit:
    """Return the commit that completes a publish request by creating a LOADING epoch.

    The commit also assigns the epoch's shards to hosts. If the dataset already serves the same
    snapshot, the commit completes the request without creating an epoch.

    Raises:
        QuotaExceeded: If the epoch does not fit in the tenant's or the hosts' memory.
        NotAcceleratable: If the epoch has too many shards for one record.
    """
    view, dataset = round_.view, planned.dataset
    epoch = _new_epoch(round_, planned)
    if planned.stored is not None:
        epoch = _restored(epoch, planned.stored, planned.plan)
    serving = view.serving_epoch(dataset.dataset_id)
    if serving is not None and _is_same(serving, epoch) and _can_stay(view, serving, dataset):
        version = epoch.source_version or serving.source_version
        updated = replace(
            serving,
            notices=(*epoch.notices, *contradiction_notices(serving.contradictions)),
            incomplete=epoch.incomplete,
            source_version=version,
            selection=epoch.selection,
        )
        updated = _described(
            view, updated, planned, view.placement(serving.dataset_id, serving.number)
        )
        return _nothing_new(round_, planned.request, updated)
    if serving is not None and _has_same_shards(serving, epoch):
        epoch = replace(epoch, merged_rows=serving.merged_rows)
    rejected = standing_rejection(view, dataset) if planned.request.requested_by == POLLER else None
    if rejected is not None and rejected.snapshot_id == epoch.snapshot_id:
        return refuse(round_, planned.request, SnapshotRejected(rejected.reason), planned)
    if serving is not None and not planned.stored and epoch.is_older_than(serving):
        epoch = _with_reason(epoch, f"it is older than the previously served {serving.snapshot_id}")
    placed = residency(view, dataset, epoch.shards, epoch.columns, epoch.distribution)
    placement = Placement(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        epoch=epoch.number,
        hosts=placed.hosts,
        cold_because=placed.cold_because,
    )
    if placement.cold_shards:
        epoch = _with_reason(epoch, describe_placement(placement))
    _check_size(epoch, placement)
    epoch = _described(view, epoch, planned, placement)
    commit = round_.commit(
        f"{epoch} opens: {epoch.reason}",
        (
            *_request_requirements(planned.request),
            epoch.path,
            placement.path,
            quotas_unchanged(view),
            *colocation_unchanged(view, epoch),
        ),
        Put(epoch),
        Put(placement),
        complete_request(round_, planned.request),
    )
    return record_in_set(view, epoch.dataset_id, epoch, commit)


def _described(
    view: ClusterView, epoch: Epoch, planned: PlannedPublish, placement: Placement | None
) -> Epoch:
    """Return `epoch` with the source's descriptions, shortened to the space that its record has."""
    found = planned.snapshot.descriptions.only(column.name for column in epoch.columns)
    if found == epoch.descriptions:
        return epoch
    bare = replace(epoch, descriptions=NO_DESCRIPTIONS)
    free = MAX_EPOCH_BYTES - len(encode(bare)) - len(encode(placement))
    share = _SET_DESCRIPTIONS_BYTES // max(1, len(members_of(view, epoch.dataset_id)))
    return replace(epoch, descriptions=found.within(min(MAX_DESCRIPTIONS_BYTES, share, free)))


def _restored(epoch: Epoch, stored: StoredEpoch, plan: LoadPlan) -> Epoch:
    """Return `epoch` with the settings under which the shards of `stored` were loaded."""
    epoch = replace(
        epoch,
        restored_from=stored.number,
        merged_rows=stored.merged_rows,
        served_from=stored.served_from,
        declaration=stored.declaration,
        row_filter=plan.tasks[0].row_filter,
        source_query=stored.source_query,
        contradictions=one_per_column((*stored.contradictions, *epoch.contradictions)),
        # Without a version, the poller would use that of the replaced epoch and miss its data.
        source_version=stored.snapshot_id.snapshot,
    )
    return _with_reason(epoch, f"it restores epoch {stored.number} from the shard store")


def _with_reason(epoch: Epoch, more: str) -> Epoch:
    """Return a copy of `epoch` with the text `more` appended to its reason."""
    line = epoch.story[-1]
    line = replace(line, because=f"{line.because}; {more}")
    return replace(epoch, story=(*epoch.story[:-1], line))


def is_short_of_memory(view: ClusterView, planned: PlannedPublish) -> bool:
    """Return whether a lack of memory would force the planned publish to leave shards cold."""
    dataset = planned.dataset
    if dataset.cold is ColdPolicy.REFUSE:
        return False
    try:
        return residency(view, dataset, planned.shards).is_short
    except QuotaExceeded:
        return True


def with_working_store(view: ClusterView) -> ClusterView | None:
    """Return `view` as it would be if no host had a problem with the shard store.

    Return None if no host has one.
    """
    repaired = {
        host.record.path: replace(host, record=replace(host.record, shard_store_problem=""))
        for host in view.workers.values()
        if host.record.shard_store_problem
    }
    return view.changed(view.revision, repaired) if repaired else None


def fits(view: ClusterView, planned: PlannedPublish) -> bool:
    """Return whether the planned publish is within the tenant's quota and the hosts' memory."""
    distribution = planned.plan.tasks[0].distribution
    try:
        residency(view, planned.dataset, planned.shards, distribution=distribution)
    except QuotaExceeded:
        return False
    return True


def make_room(round_: Round, planned: PlannedPublish, could_evict: CouldEvict) -> Commit | None:
    """Return a commit that frees memory for the planned publish by retiring an old epoch.

    The candidates are RETAINED epochs, which stay in memory for `AS OF` queries and rollbacks.

    Return None if the publish would still not fit, even after evicting other shards.
    """
    dataset, shards = planned.dataset, planned.shards

    def place(view: ClusterView) -> None:
        if not could_evict(view, dataset, shards):
            residency(view, dataset, shards, distribution=planned.plan.tasks[0].distribution)

    return retire_for_memory(round_, dataset.tenant, f"the publish of {dataset.dataset_id}", place)


def refuse(
    round_: Round, request: PublishRequest, error: AccelError, planned: PlannedPublish | None = None
) -> Commit:
    """Return the commit that rejects a publish request by recording a FAILED epoch with `error`."""
    dataset = request.dataset_id
    declared = round_.view.dataset(dataset)
    failed_snapshot = snapshot_to_publish(declared, request) if declared else None
    released, hold_note = without_failed_hold(round_.view, dataset, failed_snapshot)
    if isinstance(error, SnapshotGone):
        hold_note += describe_lost_hold(round_.view, dataset, failed_snapshot)
    is_rejected = isinstance(error, SnapshotRejected)
    because = str(error) if is_rejected else f"{error.code}: {error}{hold_note}"
    if planned is not None:
        epoch = _new_epoch(round_, planned)
    else:
        epoch = Epoch(
            tenant=dataset.tenant,
            dataset=dataset.name,
            number=next_number(round_.view, dataset),
            snapshot_id=None,
            sequence=0,
            state=EpochState.FAILED,
            replicas=0,
            publish_nonce=request.nonce,
        )
    failed = Epoch(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        number=epoch.number,
        snapshot_id=epoch.snapshot_id,
        sequence=epoch.sequence,
        state=EpochState.FAILED,
        replicas=epoch.replicas,
        source_version=epoch.source_version,
        noticed_ns=_noticed_ns(round_, request),
        # Keep the columns, so that the dataset's fallback engine can still serve queries.
        columns=epoch.columns,
        names_in_snapshot=epoch.names_in_snapshot,
        row_filter=epoch.row_filter,
        checks=epoch.checks,
        is_rejected=is_rejected,
        publish_nonce=request.nonce,
        story=(EpochEvent(at_ns=round_.now_ns, state=EpochState.FAILED, because=because),),
    )
    commit = round_.commit(
        f"{failed} failed: {because}",
        (*_request_requirements(request), failed.path, *(one.path for one in released)),
        Put(failed),
        complete_request(round_, request),
        *map(Put, released),
    )
    return record_in_set(round_.view, dataset, failed, commit)


def _new_epoch(round_: Round, planned: PlannedPublish) -> Epoch:
    request, snapshot = planned.request, planned.snapshot
    tasks = planned.plan.tasks
    shards = shard_summaries(tasks)
    rows = sum(task.rows for task in tasks if task.rows is not None)
    because = (
        f"{request.requested_by} published snapshot {snapshot.snapshot_id}"
        f"{' with force' if request.force else ''}: "
        f"{counted(len(shards), 'shard')}, {counted(rows, 'row')} expected"
    )
    notices = snapshot.notices[:_MAX_NOTICES]
    if len(snapshot.notices) > _MAX_NOTICES:
        notices += (f"and {len(snapshot.notices) - _MAX_NOTICES} more",)
    because = "; ".join((because, *notices))
    return Epoch(
        tenant=planned.dataset.tenant,
        dataset=planned.dataset.name,
        number=next_number(round_.view, planned.dataset.dataset_id),
        snapshot_id=snapshot.snapshot_id,
        sequence=snapshot.sequence,
        committed_ns=snapshot.committed_ns,
        state=EpochState.LOADING,
        replicas=planned.dataset.wanted_replicas,
        columns=tuple(replace(column, parts=()) for column in planned.plan.columns),
        names_in_snapshot=snapshot.names_in_snapshot,
        shards=shards,
        distribution=tasks[0].distribution,
        has_uncounted_shards=any(task.rows is None for task in tasks),
        cold=planned.dataset.cold,
        hot_shards=planned.dataset.hot_shards,
        declaration=declaration_digest(planned.dataset),
        row_filter=planned.dataset.row_filter,
        selection=selection_digest(planned.dataset),
        checks=planned.checks,
        source_query=_source_query(planned),
        plan_digest=planned.plan_digest,
        notices=notices,
        idle_deletes=snapshot.idle_deletes,
        contradictions=_inherited(round_.view, planned.dataset.dataset_id, snapshot),
        incomplete=snapshot.incomplete,
        source_version=planned.source_version,
        noticed_ns=_noticed_ns(round_, request),
        served_before=_served_before(
            round_.view.serving_epoch(planned.dataset.dataset_id), snapshot
        ),
        publish_nonce=request.nonce,
        story=(EpochEvent(at_ns=round_.now_ns, state=EpochState.LOADING, because=because),),
    )


def _inherited(
    view: ClusterView, dataset: DatasetId, snapshot: SourceSnapshot
) -> tuple[Contradiction, ...]:
    """Return the known errors in the source's statistics, so that a new epoch can inherit them.

    These errors were found while earlier epochs of the table were loaded. The new epoch might not
    find them again by itself, because the rows that revealed them may now be in cold shards, which
    are not loaded.
    """
    table = snapshot.snapshot_id.table_uuid
    return one_per_column(
        contradiction
        for epoch in (view.serving_epoch(dataset), view.last_failure(dataset))
        if epoch and epoch.snapshot_id and epoch.snapshot_id.table_uuid == table
        for contradiction in epoch.contradictions
    )


def _noticed_ns(round_: Round, request: PublishRequest) -> int:
    """Return when the new data was first noticed. A retry keeps the original attempt's time."""
    failed = round_.view.last_failure(request.dataset_id)
    before = failed.noticed_ns if failed else 0
    return min(before or request.requested_at_ns, round_.now_ns)


def _served_before(serving: Epoch | None, snapshot: SourceSnapshot) -> tuple[ServedSnapshot, ...]:
    """Return the snapshots that the dataset has served so far, excluding `snapshot`.

    A served snapshot is included only if it belongs to the same source table as `snapshot`.
    """
    if serving is None or serving.snapshot_id is None:
        return ()
    served = ServedSnapshot(snapshot_id=serving.snapshot_id, sequence=serving.sequence)
    now = snapshot.snapshot_id
    others = (
        one
        for one in (served, *serving.served_before)
        if one.snapshot_id.table_uuid == now.table_uuid
        # The full ID also covers the schema, which may have changed. Compare only the snapshot
        # part.
        and one.snapshot_id.snapshot != now.snapshot
    )
    return tuple(others)[:_MAX_SERVED_BEFORE]


def shard_summaries(tasks: Sequence[LoadTask]) -> tuple[ShardSummary, ...]:
    """Return a summary of each shard of a plan's `tasks`, to be stored in the epoch's record."""
    tasks = [shard for task in tasks for shard in task.shards]
    return tuple(
        ShardSummary(
            shard_id=task.shard_id,
            rows=task.rows,
            source_bytes=task.source_bytes,
            stats=stats,
            age=task.age,
            bucket=task.bucket,
        )
        for task, stats in zip(tasks, summary_stats(tasks), strict=True)
    )


def _check_size(epoch: Epoch, *others: Placement) -> None:
    """Raise `NotAcceleratable` if the records exceed the metastore's size limit."""
    size = sum(len(encode(record)) for record in (epoch, *others))
    if size > MAX_EPOCH_BYTES:
        raise NotAcceleratable(
            f"{epoch.dataset_id} has too many shards or columns ({len(epoch.shards):,} shards, "
            f"{len(epoch.columns):,} columns). Its metadata needs {size:,} bytes, and the "
            f"metastore's limit is {MAX_EPOCH_BYTES:,} bytes. Raise shard_target_bytes or load "
            "fewer columns."
        )


def _is_same(serving: Epoch, epoch: Epoch) -> bool:
    """Return whether two epochs have the same snapshot, columns, shards and memory settings."""
    return (
        serving.snapshot_id == epoch.snapshot_id
        and serving.columns == epoch.columns
        and serving.replicas == epoch.replicas
        and (serving.cold, serving.hot_shards) == (epoch.cold, epoch.hot_shards)
        and _has_same_shards(serving, epoch)
    )


def _has_same_shards(one: Epoch, other: Epoch) -> bool:
    return [s.shard_id for s in one.shards] == [s.shard_id for s in other.shards]


def _can_stay(view: ClusterView, serving: Epoch, dataset: Dataset) -> bool:
    """Return whether the serving epoch can be kept when its snapshot is published again.

    A new epoch is needed if more shards would fit in memory now, or if the maximum of the dataset's
    `watermark` column has not been measured yet.
    """
    return not _would_load_more(view, serving, dataset) and not lacks_watermark(
        view, dataset, serving
    )


def _would_load_more(view: ClusterView, serving: Epoch, dataset: Dataset) -> bool:
    """Return whether more shards of the serving snapshot would fit in memory now."""
    placement = view.placement(serving.dataset_id, serving.number)
    if placement is None or not placement.cold_shards:
        return False
    hot = len(placement.hosts) - len(placement.cold_shards)
    try:
        return residency(view, dataset, serving.shards, serving.columns).hot_count > hot
    except QuotaExceeded:
        return False


def _nothing_new(round_: Round, request: PublishRequest, serving: Epoch) -> Commit:
    """Return the commit that completes a publish request without creating a new epoch.

    If `serving` differs from the stored record of the serving epoch, the commit also writes it. The
    commit marks the dataset's last failed publish as resolved.
    """
    failed = round_.view.last_failure(request.dataset_id)
    changed = [] if failed is None else [replace(failed, is_made_good=True)]
    if serving != round_.view.serving_epoch(request.dataset_id):
        changed.append(serving)
    commit = round_.commit(
        f"{serving} already serves snapshot {serving.snapshot_id}: nothing new to publish",
        (*_request_requirements(request), serving.path, *(epoch.path for epoch in changed)),
        complete_request(round_, request),
        *map(Put, changed),
    )
    return record_in_set(round_.view, request.dataset_id, None, commit)


def complete_request(round_: Round, request: PublishRequest) -> Put | Delete:
    """Return the metastore change that removes a finished publish request.

    If another request is queued for the same dataset, that request takes its place.
    """
    stored = round_.view.publish_request(request.dataset_id)
    return Put(stored.next) if stored and stored.next else Delete(request.path)


def _request_requirements(request: PublishRequest) -> tuple[tuple[str, ...], ...]:
    """Return the paths of the records that must be unchanged for `request` to complete."""
    dataset = request.dataset_id
    return (
        publish_path(dataset),
        dataset_path(dataset),
        tenant_path(dataset.tenant),
        serving_path(dataset),
    )

"""From a publish request to an open epoch, or to a FAILED one that says why not. Pure.

The commit that answers a request removes it (`answered`). Whoever waits for a request's nonce looks
for the request to be gone, and then for the epoch with that `publish_nonce`: it was opened (or
FAILED) for it. If no epoch has the nonce, there was nothing new: the dataset serves that
snapshot already, or a later request took this one's place.

An epoch's number is one above the highest that any record of its dataset names. The highest
epoch's record is never forgotten while the dataset is declared, and a `LastEpoch` keeps its number
when the dataset has been deleted, so no number is used twice.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, make_dataclass, replace
from typing import Final

from accel_dask.errors import AccelError, NotAcceleratable, QuotaExceeded, SnapshotGone
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import digest, encode
from accel_dask.model.commit import Commit, Delete, Put
from accel_dask.model.counted import counted
from accel_dask.model.datasets import row_filter
from accel_dask.model.datasets.dataset import (
    ColdPolicy,
    Dataset,
    PublishRequest,
    dataset_path,
    publish_path,
    snapshot_to_publish,
)
from accel_dask.model.datasets.epoch import (
    Epoch,
    EpochEvent,
    EpochState,
    LastEpoch,
    ServedSnapshot,
    ShardSummary,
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
from accel_dask.model.tenant import tenant_path
from accel_dask.model.views.indexes import PLANS_BY_TENANT
from accel_dask.scheduler_plugin.epochs.holds import describe_stay, without_failed_hold
from accel_dask.scheduler_plugin.epochs.residency import describe_placement, residency
from accel_dask.scheduler_plugin.epochs.retention import give_way
from accel_dask.scheduler_plugin.epochs.sets import has_turn, noted_in_set
from accel_dask.scheduler_plugin.epochs.sharding import cut_digest
from accel_dask.scheduler_plugin.epochs.watermarks import lacks_watermark
from accel_dask.scheduler_plugin.round import Round, is_declared
from accel_dask.scheduler_plugin.shard_stats import (
    MAX_EPOCH_BYTES,
    ROLLUP_BYTES,
    summary_stats,
)

CouldEvict = Callable[[ClusterView, Dataset, tuple[ShardSummary, ...]], bool]
"""Whether evictions would make room in a view for these shards of a dataset."""

_MOST_NOTICES: Final = 5
"""The most notices of a source that an epoch has."""
_MOST_SERVED: Final = 20
"""Snapshots served before it that an epoch remembers."""
_DECIDING: Final = (
    "tenant", "name", "source", "columns", "row_filter", "sort_by", "replicas", "spread",
    "shard_target_bytes", "rollups", "cold", "hot_shards",
)  # fmt: skip
_Declaration: Final = make_dataclass(
    "_Declaration", (*_DECIDING, "poll_seconds", "fallback", "hold")
)
"""The fields that `Dataset` had when the first declarations were hashed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TakenRequest:
    """A request as it was taken up."""

    request: PublishRequest
    dataset: Dataset
    dataset_revision: Revision
    """Revision of the dataset's declaration."""
    number: EpochNumber
    """Of the epoch to come."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedPublish(TakenRequest):
    """A request whose snapshot was planned and cut, and whose load plan is stored."""

    snapshot: SourceSnapshot
    plan: LoadPlan
    plan_digest: str
    is_extract: bool = False
    """Whether the connector extracted the rows from a database."""
    source_version: str = ""
    """As in `Epoch`."""

    @property
    def shards(self) -> tuple[ShardSummary, ...]:
        return shard_summaries(self.plan.tasks)


def next_number(view: ClusterView, dataset: DatasetId) -> EpochNumber:
    """The number of the dataset's next epoch; never one that was used before."""
    used = [epoch.number for epoch in view.epochs_of(dataset)]
    serving = view.serving(dataset)
    if serving is not None:
        used.append(serving.epoch)
    last = view.find(LastEpoch, last_epoch_path(dataset))
    if last is not None:
        used.append(last.number)
    plans = view.indexed(PLANS_BY_TENANT, dataset.tenant)
    used += [number for plan in plans for name, number in plan.by_epoch if name == dataset.name]
    return EpochNumber(1 + max(used, default=0))


def can_take_up(view: ClusterView, request: PublishRequest) -> bool:
    """Whether the request's turn has come: its dataset has no epoch on its way, and there is
    a host to load on."""
    return (
        is_declared(view, request.dataset_id)
        and view.open_epoch(request.dataset_id) is None
        and has_turn(view, request.dataset_id)
        and bool(view.workers)
    )


def answer_served(round_: Round, request: PublishRequest) -> Commit | None:
    """The request's answer where it names the snapshot that is served, or the dataset is held
    there, and nothing else would be loaded than is in memory: its source may not have that snapshot
    any more. None: the source must be asked."""
    view = round_.view
    dataset, serving = view.dataset(request.dataset_id), view.serving_epoch(request.dataset_id)
    if dataset is None or serving is None or serving.snapshot_id is None:
        return None
    is_served = snapshot_to_publish(dataset, request) == serving.snapshot_id.snapshot
    if not is_served or serving.declaration != _digest(dataset):
        return None
    return _nothing_new(round_, request, serving) if _can_stay(view, serving, dataset) else None


def _digest(dataset: Dataset) -> str:
    """A hash of what decides what an epoch holds, and where. A new setting must not change it:
    after an upgrade a held dataset would ask its source for a snapshot that may be gone."""
    return digest(_Declaration(*(getattr(dataset, name) for name in _DECIDING), 0.0, None, None))


def _source_query(planned: PlannedPublish) -> str:
    source = planned.dataset.source
    return digest((source.option("table"), source.option("query"))) if planned.is_extract else ""


def is_current(view: ClusterView, taken: TakenRequest) -> bool:
    """Whether what was taken up is still what is asked for; else it must be planned again."""
    declared = view.get(dataset_path(taken.dataset.dataset_id))
    return (
        taken.request.is_same(view.publish_request(taken.dataset.dataset_id))
        and declared is not None
        and declared.mod_revision == taken.dataset_revision
        and next_number(view, taken.dataset.dataset_id) == taken.number
    )


def held_columns(snapshot: SourceSnapshot, tasks: Sequence[LoadTask]) -> tuple[Column, ...]:
    """The columns of the epoch: those that its shards hold."""
    return tasks[0].columns if tasks else snapshot.columns


def load_plan(
    dataset: Dataset,
    number: EpochNumber,
    snapshot: SourceSnapshot,
    tasks: tuple[LoadTask, ...],
) -> tuple[LoadPlan, bytes]:
    """The load plan of epoch `number`, and its bytes.

    Raises:
        NotAcceleratable: there is not a single shard to load, or each load of one would hold
            other rows.
    """
    why_not = row_filter.refusal(str(dataset.dataset_id), dataset.row_filter)
    if why_not is not None:
        raise NotAcceleratable(why_not)
    if not tasks:
        raise NotAcceleratable(
            f"snapshot {snapshot.snapshot_id} of {dataset.dataset_id} was cut into no shards; "
            "publish one with data"
        )
    plan = LoadPlan(
        tenant=dataset.tenant,
        dataset=dataset.name,
        epoch=number,
        snapshot_id=snapshot.snapshot_id,
        columns=held_columns(snapshot, tasks),
        tasks=tasks,
        cut=cut_digest(dataset, tasks[0]),
    )
    return plan, encode(plan)


def open_epoch(round_: Round, planned: PlannedPublish) -> Commit:
    """The commit that answers the request: `Epoch(LOADING)` with its placement, or only the
    request's deletion if the dataset serves that very snapshot.

    Raises:
        QuotaExceeded: the tenant's or the hosts' memory does not hold it.
        NotAcceleratable: it has more shards than a record takes.
    """
    view, dataset = round_.view, planned.dataset
    epoch = _new_epoch(round_, planned)
    serving = view.serving_epoch(dataset.dataset_id)
    if serving is not None and _is_same(serving, epoch) and _can_stay(view, serving, dataset):
        version = epoch.source_version or serving.source_version
        looked_at = replace(
            serving,
            notices=(*epoch.notices, *contradiction_notices(serving.contradictions)),
            incomplete=epoch.incomplete,
            source_version=version,
        )
        return _nothing_new(round_, planned.request, looked_at)
    if serving is not None and epoch.is_older_than(serving):  # its table was rolled back
        epoch = _because(epoch, f"it is older than {serving.snapshot_id}, served until now")
    held = residency(view, dataset, epoch.shards, epoch.columns)
    placement = Placement(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        epoch=epoch.number,
        hosts=held.hosts,
        cold_because=held.cold_because,
    )
    if placement.cold_shards:
        epoch = _because(epoch, describe_placement(placement))
    _check_size(epoch, placement)
    answer = round_.commit(
        f"{epoch} opens: {epoch.reason}",
        (*_answers(planned.request), epoch.path, placement.path, quotas_unchanged(view)),
        Put(epoch),
        Put(placement),
        answered(round_, planned.request),
    )
    return noted_in_set(view, epoch.dataset_id, epoch, answer)


def _because(epoch: Epoch, more: str) -> Epoch:
    """`epoch` with `more` in the reason of its state."""
    line = epoch.story[-1]
    line = replace(line, because=f"{line.because}; {more}")
    return replace(epoch, story=(*epoch.story[:-1], line))


def is_short_of_memory(view: ClusterView, planned: PlannedPublish) -> bool:
    """Whether more of the snapshot would be cold than its dataset's owner wants."""
    dataset = planned.dataset
    if dataset.cold is ColdPolicy.REFUSE:
        return False
    try:
        return residency(view, dataset, planned.shards).is_short
    except QuotaExceeded:
        return True


def make_room(round_: Round, planned: PlannedPublish, could_evict: CouldEvict) -> Commit | None:
    """Ends a retained epoch that is in the way of the snapshot; None: that would not help, not even
    with evictions."""
    dataset, shards = planned.dataset, planned.shards

    def place(view: ClusterView) -> None:
        if not could_evict(view, dataset, shards):
            residency(view, dataset, shards)

    return give_way(round_, dataset.tenant, f"the publish of {dataset.dataset_id}", place)


def refuse(
    round_: Round, request: PublishRequest, error: AccelError, planned: PlannedPublish | None = None
) -> Commit:
    """The commit that answers the request with a FAILED epoch and its reason."""
    dataset = request.dataset_id
    declared = round_.view.dataset(dataset)
    failed_snapshot = snapshot_to_publish(declared, request) if declared else None
    released, and_so = without_failed_hold(round_.view, dataset, failed_snapshot)
    if isinstance(error, SnapshotGone):
        and_so += describe_stay(round_.view, dataset, failed_snapshot)
    because = f"{error.code}: {error}{and_so}"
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
        columns=epoch.columns,  # its fallback engine may answer for it
        names_in_snapshot=epoch.names_in_snapshot,
        row_filter=epoch.row_filter,
        publish_nonce=request.nonce,
        story=(EpochEvent(at_ns=round_.now_ns, state=EpochState.FAILED, because=because),),
    )
    answer = round_.commit(
        f"{failed} failed: {because}",
        (*_answers(request), failed.path),
        Put(failed),
        answered(round_, request),
        *((Put(released),) if released else ()),
    )
    return noted_in_set(round_.view, dataset, failed, answer)


def _new_epoch(round_: Round, planned: PlannedPublish) -> Epoch:
    request, snapshot = planned.request, planned.snapshot
    tasks = planned.plan.tasks
    rows = sum(task.rows for task in tasks if task.rows is not None)
    because = (
        f"{request.requested_by} published snapshot {snapshot.snapshot_id}: "
        f"{counted(len(tasks), 'shard')}, {counted(rows, 'row')} promised"
    )
    notices = snapshot.notices[:_MOST_NOTICES]
    if len(snapshot.notices) > _MOST_NOTICES:
        notices += (f"and {len(snapshot.notices) - _MOST_NOTICES} more",)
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
        shards=shard_summaries(tasks),
        rollups=tasks[0].rollups,
        cold=planned.dataset.cold,
        hot_shards=planned.dataset.hot_shards,
        declaration=_digest(planned.dataset),
        row_filter=planned.dataset.row_filter,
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
    """Return the known contradictions of the table: the rows that showed them may now be cold."""
    table = snapshot.snapshot_id.table_uuid
    return one_per_column(
        contradiction
        for epoch in (view.serving_epoch(dataset), view.last_failure(dataset))
        if epoch and epoch.snapshot_id and epoch.snapshot_id.table_uuid == table
        for contradiction in epoch.contradictions
    )


def _noticed_ns(round_: Round, request: PublishRequest) -> int:
    """Trying again does not make data less stale."""
    failed = round_.view.last_failure(request.dataset_id)
    before = failed.noticed_ns if failed else 0
    return min(before or request.requested_at_ns, round_.now_ns)


def _served_before(serving: Epoch | None, snapshot: SourceSnapshot) -> tuple[ServedSnapshot, ...]:
    """The other snapshots of the table of `snapshot` that were served until now."""
    if serving is None or serving.snapshot_id is None:
        return ()
    served = ServedSnapshot(snapshot_id=serving.snapshot_id, sequence=serving.sequence)
    now = snapshot.snapshot_id
    others = (
        one
        for one in (served, *serving.served_before)
        if one.snapshot_id.table_uuid == now.table_uuid
        and one.snapshot_id.snapshot != now.snapshot  # which may have another schema by now
    )
    return tuple(others)[:_MOST_SERVED]


def shard_summaries(tasks: Sequence[LoadTask]) -> tuple[ShardSummary, ...]:
    """What an epoch's record says of its shards."""
    return tuple(
        ShardSummary(
            shard_id=task.shard_id,
            rows=task.rows,
            source_bytes=task.source_bytes,
            stats=stats,
            age=task.age,
        )
        for task, stats in zip(tasks, summary_stats(tasks), strict=True)
    )


def _check_size(epoch: Epoch, *others: Placement) -> None:
    """Raise `NotAcceleratable` if the records are larger than the store takes."""
    size = sum(len(encode(record)) for record in (epoch, *others))
    size += ROLLUP_BYTES * len(epoch.rollups) * len(epoch.shards)
    if size > MAX_EPOCH_BYTES:
        raise NotAcceleratable(
            f"{epoch.dataset_id}: {len(epoch.shards):,} shards and {len(epoch.columns):,} columns "
            f"take {size:,} bytes of records, and the state store takes {MAX_EPOCH_BYTES:,}; "
            "raise shard_target_bytes, or hold fewer columns"
        )


def _is_same(serving: Epoch, epoch: Epoch) -> bool:
    """The same snapshot, held in the same way: a changed declaration makes other shards."""
    return (
        serving.snapshot_id == epoch.snapshot_id
        and serving.columns == epoch.columns
        and serving.replicas == epoch.replicas
        and (serving.cold, serving.hot_shards) == (epoch.cold, epoch.hot_shards)
        and [s.shard_id for s in serving.shards] == [s.shard_id for s in epoch.shards]
    )


def _can_stay(view: ClusterView, serving: Epoch, dataset: Dataset) -> bool:
    """Return whether a new epoch of the served snapshot would gain nothing."""
    return not _warms_up(view, serving, dataset) and not lacks_watermark(view, dataset, serving)


def _warms_up(view: ClusterView, serving: Epoch, dataset: Dataset) -> bool:
    """Whether memory holds more of the served snapshot by now than it did."""
    placement = view.placement(serving.dataset_id, serving.number)
    if placement is None or not placement.cold_shards:
        return False
    hot = len(placement.hosts) - len(placement.cold_shards)
    try:
        return residency(view, dataset, serving.shards, serving.columns).hot_count > hot
    except QuotaExceeded:
        return False


def _nothing_new(round_: Round, request: PublishRequest, serving: Epoch) -> Commit:
    """The request's deletion, and `serving` as it is to be. What failed since the snapshot was
    opened is made good by it."""
    failed = round_.view.last_failure(request.dataset_id)
    changed = [] if failed is None else [replace(failed, is_made_good=True)]
    if serving != round_.view.serving_epoch(request.dataset_id):
        changed.append(serving)
    answer = round_.commit(
        f"{serving} serves snapshot {serving.snapshot_id} already: nothing new to publish",
        (*_answers(request), serving.path, *(epoch.path for epoch in changed)),
        answered(round_, request),
        *map(Put, changed),
    )
    return noted_in_set(round_.view, request.dataset_id, None, answer)


def answered(round_: Round, request: PublishRequest) -> Put | Delete:
    """The end of `request`: what waits behind it by now takes its place."""
    stored = round_.view.publish_request(request.dataset_id)
    return Put(stored.next) if stored and stored.next else Delete(request.path)


def _answers(request: PublishRequest) -> tuple[tuple[str, ...], ...]:
    """What every answer to a request rests on."""
    dataset = request.dataset_id
    return (
        publish_path(dataset),
        dataset_path(dataset),
        tenant_path(dataset.tenant),
        serving_path(dataset),
    )

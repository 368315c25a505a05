"""Decides when to start a merge, when to abandon one, and when to create an epoch for its result.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.errors import QuotaExceeded
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put
from accel_dask.model.datasets.dataset import Dataset, Spread, dataset_path, publish_path
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch, EpochEvent, EpochState, ShardSummary
from accel_dask.model.datasets.load_plan import LoadPlan
from accel_dask.model.guarantees import quotas_unchanged
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, WorkerId
from accel_dask.model.moves import active_move, draining_hosts, open_hosts
from accel_dask.model.serving.merge import Merge, merge_path
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.sets import members_of, switch_of
from accel_dask.model.tenant import MIB
from accel_dask.model.views.indexes import MERGES_BY_HOST
from accel_dask.scheduler_plugin.epochs.opening import next_number, shard_summaries
from accel_dask.scheduler_plugin.merges.policy import choose_parts, merge_limits
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.placement.hosts import place
from accel_dask.scheduler_plugin.round import (
    Round,
    is_declared,
    is_ready_on,
    lost_hosts,
    missing_pairs,
)

_UNNAMED: Final = ShardId("merged")
_MARGIN: Final = 2
"""A merge starts only if the free memory is at least this many times the merged shard's size.

The surplus leaves room for other loads that exceed their size estimates.
"""


@dataclass(frozen=True, slots=True)
class Begin:
    """The step that starts a merge. `parts` contains the IDs of the shards to be merged."""

    dataset: Dataset
    served_digest: str
    parts: tuple[ShardId, ...]


@dataclass(frozen=True, slots=True)
class Switch:
    """The step that creates a new epoch to serve a merged shard.

    It is needed only if no refresh has included the merged shard in its own epoch.
    """

    dataset: Dataset
    served_digest: str
    merge: Merge
    number: EpochNumber


Step = Begin | Switch


def next_step(round_: Round, key: DatasetId) -> Step | None:
    """Return the next step in merging the dataset's shards, or None if there is nothing to do.

    The step either starts a merge or creates an epoch for a finished one.
    """
    view = round_.view
    dataset, serving, tenant = view.dataset(key), view.serving_epoch(key), view.tenant(key.tenant)
    if not (dataset and serving and tenant and dataset.merges_shards) or len(serving.shards) < 2:
        return None
    if active_move(view, key.tenant) is not None:
        return None
    is_at_rest = _is_at_rest(round_, serving)
    merge = view.find(Merge, merge_path(key))
    if merge is None:
        hosts = len(view.workers) if dataset.spread is Spread.SPREAD else 1
        limits = merge_limits(
            dataset,
            tenant.quota,
            serving.shards,
            hosts,
            has_uncounted_shards=serving.has_uncounted_shards,
        )
        parts = choose_parts(serving.shards, limits, is_at_rest=is_at_rest)
        ids = tuple(part.shard_id for part in parts)
        return Begin(dataset, serving.plan_digest, ids) if ids else None
    is_built = all(
        is_ready_on(view, w, shard) for shard, hosts in merge.hosts.items() for w in hosts
    )
    if is_at_rest and is_built and _is_fully_replicated(view, serving):
        return Switch(dataset, serving.plan_digest, merge, next_number(view, key))
    return None


def _is_at_rest(round_: Round, serving: Epoch) -> bool:
    view, key = round_.view, serving.dataset_id
    # Do not merge after a failed publish, because the merge's newer epoch would hide the failure.
    if _is_requested(view, key) or view.open_epoch(key) or view.last_failure(key):
        return False
    newest = view.epochs_of(key)[-1]
    if newest.number == serving.number and serving.same_rows_as is not None:
        return True
    return round_.ages.exceeds(newest.path, round_.settings.merge_after_seconds)


def _is_requested(view: ClusterView, key: DatasetId) -> bool:
    """Return whether a publish of the dataset or of its epoch set is pending."""
    requests = (view.publish_request(member.dataset_id) for member in members_of(view, key))
    return any(requests) or switch_of(view, key) is not None


def _is_fully_replicated(view: ClusterView, epoch: Epoch) -> bool:
    """Return whether all hosts of the epoch are alive and have loaded their shards."""
    placement = view.placement(epoch.dataset_id, epoch.number)
    return not (placement is None or lost_hosts(view, placement) or missing_pairs(view, placement))


def propose(view: ClusterView, step: Begin) -> Merge | None:
    """Return the `Merge` record for a merge that is about to start.

    Return None if the merge cannot run now or would not fit in memory. The record's shard ID and
    load plan digest are placeholders that the caller must fill in.
    """
    dataset = step.dataset
    serving = view.serving_epoch(dataset.dataset_id)
    if serving is None or not _is_fully_replicated(view, serving):
        return None
    others = [shard for shard in serving.shards if shard.shard_id not in step.parts]
    ledger = Ledger(view, dataset.tenant)
    buckets = _bucket_hosts(view, serving, step.parts)
    if buckets:
        workers = tuple(sorted({worker for _, hosts in buckets for worker in hosts}))
        stored = ([part for part in step.parts if is_ready_on(view, w, part)] for w in workers)
        size = max(map(ledger.bytes_of, stored))
    else:
        size, as_served = ledger.bytes_of(step.parts), replace(dataset, replicas=serving.replicas)
        try:
            workers = dict(place(view, as_served, [*others, _unnamed(size)]))[_UNNAMED]
        except QuotaExceeded:
            return None
    if not draining_hosts(view).isdisjoint(workers):
        return None
    merge = Merge(
        tenant=dataset.tenant,
        dataset=dataset.name,
        shard_id=_UNNAMED,
        parts=step.parts,
        workers=workers,
        # The rows may compress less well once they are sorted together.
        max_file_bytes=size + size // 4 + 2 * MIB * max(1, len(buckets)),
        buckets=buckets,
        plan_digest="",
    )
    # A merged shard may exceed the usual size only if a refresh could still replace all of the
    # dataset's oversized shards at once. Check that there is enough memory for that refresh.
    usual = 2 * dataset.shard_target_bytes
    large = [
        shard.shard_id
        for shard in others
        if min(size, shard.source_bytes) > usual and is_ready_on(view, workers[0], shard.shard_id)
    ]
    return merge if _has_room(view, merge, ledger.bytes_of(large)) else None


def _bucket_hosts(
    view: ClusterView, serving: Epoch, parts: Sequence[ShardId]
) -> tuple[tuple[int, tuple[WorkerId, ...]], ...]:
    """Return the buckets that `parts` belong to, each with its hosts."""
    placement, ids = view.placement(serving.dataset_id, serving.number), set(parts)
    hosts = {
        shard.bucket: placement.workers_of(shard.shard_id)
        for shard in serving.shards
        if placement is not None and shard.bucket is not None and shard.shard_id in ids
    }
    return tuple(hosts.items())


def _unnamed(size_bytes: int) -> ShardSummary:
    return ShardSummary(shard_id=_UNNAMED, rows=None, source_bytes=size_bytes)


def _has_room(view: ClusterView, merge: Merge, more_bytes: int = 0) -> bool:
    """Return whether there is enough memory for `merge` and all other running merges.

    Each host must also have `more_bytes` to spare.
    """

    def needed(worker: WorkerId, among: Iterable[Merge]) -> int:
        return more_bytes + _MARGIN * sum(m.max_file_bytes for m in among if worker in m.workers)

    own = dict.fromkeys((merge, *view.records(Merge, merge.tenant)))
    spare = {
        worker: replace(_unnamed(needed(worker, own)), shard_id=ShardId(f"merged on {worker}"))
        for other in own
        for worker in other.workers
        if worker in view.workers
    }
    ledger = Ledger(view, merge.tenant, tuple(spare.values()), keeps_rollups=True)
    for worker, room in spare.items():
        merges = {merge, *view.indexed(MERGES_BY_HOST, worker)}
        if ledger.host_free_bytes(worker) < needed(worker, merges):
            return False
        if ledger.shortage(worker, [room.shard_id]):
            return False
        ledger.add(worker, [room.shard_id])
    return True


def commit_step(round_: Round, step: Step, plan: LoadPlan, digest: str) -> Commit | None:
    """Return the commit that carries out a merge step, or None if the step no longer applies.

    `plan` is the step's load plan, and `digest` identifies that plan in the metastore.
    """
    view, key = round_.view, step.dataset.dataset_id
    if next_step(round_, key) != step:
        return None
    if isinstance(step, Switch):
        return _open_epoch(round_, step, plan, digest)
    merge = propose(view, step)
    if merge is None:
        return None
    return round_.commit(
        f"{merge} begins on {', '.join(merge.workers)}",
        (merge.path, dataset_path(key), quotas_unchanged(view)),
        Put(replace(merge, shard_id=plan.tasks[0].shard_id, plan_digest=digest)),
    )


def _open_epoch(round_: Round, step: Switch, plan: LoadPlan, digest: str) -> Commit:
    view, merge, key = round_.view, step.merge, step.merge.dataset_id
    serving = view.serving_epoch(key)
    assert serving is not None
    before = view.placement(key, serving.number)
    assert before is not None
    into = len(merge.hosts) if len(merge.hosts) > 1 else "one"
    because = f"{len(merge.parts)} shards of epoch {serving.number} were merged into {into}"
    line = EpochEvent(at_ns=round_.now_ns, state=EpochState.LOADING, because=because)
    epoch = replace(
        serving,
        number=step.number,
        state=EpochState.LOADING,
        shards=shard_summaries(plan.tasks),
        plan_digest=digest,
        publish_nonce="",
        noticed_ns=0,
        same_rows_as=serving.same_rows_as or serving.number,
        merged_rows=serving.rows_digest,
        merges_between=(*serving.merges_between, serving.number) if serving.same_rows_as else (),
        is_made_good=True,  # If this epoch fails, all published data is still served.
        story=(*serving.story[:1], line),  # The first line records the age of the data.
    )
    hosts = dict(before.hosts) | merge.hosts
    placement = Placement(
        tenant=epoch.tenant,
        dataset=epoch.dataset,
        epoch=epoch.number,
        hosts=tuple((shard.shard_id, hosts[shard.shard_id]) for shard in epoch.shards),
    )
    read = (serving.path, before.path, merge.path, publish_path(key), dataset_path(key))
    return round_.commit(
        f"{epoch} opens: {because}",
        (*read, epoch.path, placement.path, quotas_unchanged(view)),
        Put(epoch),
        Put(placement),
        Delete(merge.path),
    )


def why_merged_epoch_fails(view: ClusterView, epoch: Epoch) -> str:
    """Return the reason to abandon an epoch that was created only to serve a merged shard.

    Return an empty string if `epoch` can continue, or if it was not created for a merge.
    """
    if epoch.same_rows_as is None or epoch.state not in OPEN_STATES:
        return ""
    if _is_requested(view, epoch.dataset_id):
        return "it only merges shards, and a publish takes precedence"
    return (
        "" if _is_fully_replicated(view, epoch) else "it only merges shards, and it lost a replica"
    )


def end_merge(round_: Round, key: DatasetId) -> Iterator[Commit]:
    """Yield a commit that cancels the dataset's merge if it is obsolete or lacks memory."""
    merge = round_.view.find(Merge, merge_path(key))
    if merge is not None and (because := _why_obsolete(round_.view, merge)):
        yield round_.commit(f"{merge} ends: {because}", (merge.path,), Delete(merge.path))


def _why_not_built(view: ClusterView, shard_id: ShardId, workers: Iterable[WorkerId]) -> str:
    """Return why `workers` cannot complete a merged shard, or an empty string if they can."""
    for worker in workers:
        if worker not in view.workers:
            return f"host {worker} was lost"
        replica = view.find(Replica, replica_path(worker, shard_id))
        if replica is not None and replica.state is ReplicaState.FAILED:
            return f"it failed on {worker}: {replica.error_code}: {replica.reason}"
    is_same = len({replica.row_checksum for replica in view.ready_replicas(shard_id)}) <= 1
    return "" if is_same else "its hosts have different rows"


def _why_obsolete(view: ClusterView, merge: Merge) -> str:
    key = merge.dataset_id
    dataset, serving = view.dataset(key), view.serving_epoch(key)
    if not (dataset and serving and is_declared(view, key) and dataset.merges_shards):
        return "its dataset no longer needs merging"
    served = {shard.shard_id for shard in serving.shards}
    if not served.issuperset(merge.parts):
        return (
            f"{serving} {'serves it' if served >= merge.hosts.keys() else 'has different shards'}"
        )
    if active_move(view, key.tenant) or not draining_hosts(view).isdisjoint(merge.workers):
        return "the tenant's replicas are moving to another host"
    if merge.buckets != _bucket_hosts(view, serving, merge.parts):
        return f"the buckets of {serving} have different hosts"
    replicas = min(serving.replicas, len(open_hosts(view, key.tenant)))
    for shard_id, workers in merge.hosts.items():
        if because := _why_not_built(view, shard_id, workers):
            return because
        if len(workers) != replicas:
            return f"{serving} has a different number of replicas"
    return "" if _has_room(view, merge) else "its memory is needed"

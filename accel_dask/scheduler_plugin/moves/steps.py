"""Carries out a move: adds the new replicas, waits until queries use them, and drops the old ones.

A move changes only placements, which are the records that list the hosts of each shard. The rest of
the control loop reacts to these changes. During a move, a placement names both the source host and
a target host. The loop then loads the shards on the target, builds their rollups and starts an
executor. After the source has been removed from the placement, the loop stops the source's executor
and deletes its files.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.codec import encode
from accel_dask.model.commit import Commit, Delete, Put, UnchangedUnder
from accel_dask.model.datasets.dataset import Spread
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch, EpochState, epoch_path
from accel_dask.model.guarantees import quotas_unchanged
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.member import Gateway
from accel_dask.model.moves import draining_hosts, spread_of, targets_in, without_replicas
from accel_dask.model.serving.executor import Attachment, ExecutorPlan, ExecutorState
from accel_dask.model.serving.move import Move, MoveCause, MoveState
from accel_dask.model.serving.placement import Placement, serving_path
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST
from accel_dask.scheduler_plugin.epochs.retention import retire_retained
from accel_dask.scheduler_plugin.placement.budget import Ledger
from accel_dask.scheduler_plugin.reach import is_overdue, why_irreplaceable
from accel_dask.scheduler_plugin.round import (
    Round,
    attachments_of,
    executor_of,
    host_is_same,
    is_up,
    plan_serving,
    replica_failure,
)

_MAX_PLACEMENTS: Final = 50
_MAX_BYTES: Final = 900_000
"""The maximum total size of the placement records in one commit.

Together with `_MAX_PLACEMENTS`, this limit ensures that a commit fits in one transaction.
"""
_REASON_CHARACTERS: Final = 600
_PURPOSES: Final = {
    MoveCause.DRAIN: "to drain it",
    MoveCause.COLOCATION: "to colocate their buckets with other datasets",
    MoveCause.ZONE: "to put them in different zones",
    MoveCause.BALANCE: "to balance the hosts",
}


@dataclass(frozen=True, slots=True)
class _Part:
    """The effect of a move on one epoch."""

    epoch: Epoch
    placement: Placement
    targets: Mapping[ShardId, WorkerId]
    """The new host of each shard that moves."""
    is_everywhere: bool

    @property
    def unplaced(self) -> dict[ShardId, WorkerId]:
        """The entries of `targets` that have not been added to the placement yet."""
        return {s: w for s, w in self.targets.items() if w not in self.placement.workers_of(s)}

    def with_targets(self) -> Placement:
        added = self.unplaced
        hosts = tuple((s, (*on, added[s]) if s in added else on) for s, on in self.placement.hosts)
        return replace(self.placement, hosts=hosts)

    def without_source(self, move: Move) -> Placement:
        leaving: Iterable[ShardId] = self.targets.keys() - self.unplaced.keys()
        if self.is_everywhere and move.empties_source:
            leaving = (s for s, workers in self.placement.hosts if len(workers) > 1)
        return without_replicas(self.placement, dict.fromkeys(leaving, move.source))


def _parts(view: ClusterView, move: Move) -> list[_Part]:
    parts = []
    for placement in view.indexed(PLACEMENTS_BY_HOST, move.source, move.tenant):
        epoch = view.epoch(placement.dataset_id, placement.epoch)
        targets = targets_in(view, move, placement)
        is_everywhere = spread_of(view, placement) is Spread.EVERYWHERE
        if epoch is not None and (targets or is_everywhere):
            parts.append(_Part(epoch, placement, targets, is_everywhere))
    return parts


def extended_placements(view: ClusterView, move: Move) -> list[Placement]:
    """Add the targets of `move` to the placements that lack them, and return those placements."""
    return [part.with_targets() for part in _parts(view, move) if part.unplaced]


def begin(round_: Round, move: Move) -> Commit:
    """Return the commit that records a new move and assigns its shards to the targets."""
    action = f"begin to move {_PURPOSES[move.cause]}"
    return _commit(round_, move, action, extended_placements(round_.view, move), move, move)


def advance(round_: Round, move: Move) -> Commit | None:
    """Return the next commit of an active move, or None while the move has to wait."""
    view = round_.view
    parts = _parts(view, move)
    if move.state is MoveState.CANCELING:
        return _cancel(round_, move, parts, move.reason, failure=move.reason)
    if lost := [target for target in move.targets if target not in view.workers]:
        return _cancel(round_, move, parts, f"host {lost[0]} was lost")
    if move.source not in view.workers:
        return _drop(round_, move, parts, f"host {move.source} was lost")
    if move.state is not MoveState.DROPPING and (because := _why_obsolete(view, move, parts)):
        return _cancel(round_, move, parts, because)
    if any(part.unplaced for part in parts):
        return _extend(round_, move, parts)
    groups = (plans for part in parts for plans in _successors(view, move, part))
    successors = {tuple(plan.path for plan in plans): plans for plans in groups}.values()
    if all(successors):
        return _hand_over(round_, move, parts, successors)
    if move.state is not MoveState.COPYING:
        return _set_state(round_, move, MoveState.COPYING, "wait for a new executor")
    return _end_if_failed(round_, move, parts)


def _why_obsolete(view: ClusterView, move: Move, parts: Sequence[_Part]) -> str:
    """Return why a move is no longer wanted, or an empty string if it should continue."""
    draining = draining_hosts(view)
    if closed := draining.intersection(move.targets):
        return f"host {min(closed)} is draining"
    if move.source not in draining:
        if move.cause is MoveCause.DRAIN:
            return f"host {move.source} is no longer draining"
        for worker in sorted(draining):
            if worker in view.workers and view.names(PLACEMENTS_BY_HOST, worker, move.tenant):
                return f"the drain of host {worker} takes precedence"
    for part in parts:
        if part.is_everywhere and move.empties_source and not staying_hosts(view, part.placement):
            return f"no other host has {part.epoch}"
    return ""


def staying_hosts(view: ClusterView, placement: Placement) -> list[WorkerId]:
    """Return the live, non-draining hosts that have all of the placement's hot shards."""
    hot, draining = len(placement.hosts) - len(placement.cold_shards), draining_hosts(view)
    return [
        worker
        for worker, shards in placement.by_host.items()
        if len(shards) == hot and worker in view.workers and worker not in draining
    ]


def _extend(round_: Round, move: Move, parts: Sequence[_Part]) -> Commit:
    """Return a commit that adds the move's target hosts to placements that still lack them."""
    ledger, added = Ledger(round_.view, move.tenant), defaultdict[WorkerId, list[ShardId]](list)
    for part in parts:
        for shard_id, target in part.unplaced.items():
            added[target].append(shard_id)
    for target, shards in added.items():
        if shortage := ledger.shortage(target, shards):
            return _cancel(round_, move, parts, shortage, failure=shortage)
        ledger.add(target, shards)
    placements = [part.with_targets() for part in parts if part.unplaced]
    # Do not rewrite the move's record. Its revision must stay the same, because the master waits
    # for gateways to reach that revision and measures timeouts from it.
    return _commit(round_, move, "now include further epochs", placements, move, move)


def _successors(view: ClusterView, move: Move, part: _Part) -> Iterator[tuple[ExecutorPlan, ...]]:
    """Yield the executors that will take over the epoch's queries from the source host, in groups.

    The executors in a group are alternatives, and queries need one from each group. A group
    contains only executors that are already running, so it is empty at first. Nothing is yielded
    for an epoch that is still being published.
    """
    placement = part.placement

    def serving(*workers: WorkerId) -> tuple[ExecutorPlan, ...]:
        loaded = (w for w in workers if view.ready_shards(w).issuperset(placement.shards_on(w)))
        return tuple(filter(None, (plan_serving(view, part.epoch, placement, w) for w in loaded)))

    if part.epoch.state in OPEN_STATES:
        return
    if not part.is_everywhere:
        yield from map(serving, sorted(set(part.targets.values())))
        return
    # This dataset is on every host. The targets must serve it too, because queries join it with the
    # moved shards.
    yield from (serving(worker) for worker in move.targets if worker in placement.by_host)
    if move.empties_source:
        yield serving(*staying_hosts(view, placement))


def _hand_over(
    round_: Round, move: Move, parts: Sequence[_Part], successors: Iterable[Sequence[ExecutorPlan]]
) -> Commit | None:
    """Return the next commit of a move whose target hosts are already serving the shards.

    The remaining steps verify the new replicas, wait until every gateway routes queries to them,
    and drop the old replicas. Return None while the move has to wait.
    """
    view = round_.view
    if move.state is MoveState.COPYING:
        if failure := next(_differences(view, move, parts), ""):
            return _cancel(round_, move, parts, failure, failure=failure)
        if any(_awaits_rollups(round_, move, part) for part in parts):
            return None
        return _set_state(round_, move, MoveState.SWITCHING, "are served by their new hosts")
    if move.state is MoveState.SWITCHING:
        if not _is_routed_to_targets(view, move, parts):
            return None
        old = view.plans_on(move.source, move.tenant)
        for plans in successors:
            if failure := why_irreplaceable(round_, old, plans):
                is_late = is_overdue(round_, move.path, plans)
                return _cancel(round_, move, parts, failure, failure=failure) if is_late else None
    return _drop(round_, move, parts, "every gateway routes to the new hosts")


def _is_routed_to_targets(view: ClusterView, move: Move, parts: Sequence[_Part]) -> bool:
    """Return whether every gateway knows the move, and finds each bucket on one new executor.

    An executor that starts during a publish attaches only the new epoch of that dataset. It cannot
    run colocated joins until that epoch serves, and the gateways have switched to it.
    """
    awaited, needed = [move.path], defaultdict[WorkerId, set[Attachment]](set)
    for part in parts:
        if part.epoch.distribution and part.epoch.state is EpochState.READY:
            for shard_id, target in part.targets.items():
                needed[target] |= attachments_of(part.epoch, [shard_id])
        if part.epoch.distribution:
            awaited.append(serving_path(part.epoch.dataset_id))
    revision = max(entry.mod_revision for entry in map(view.get, awaited) if entry)
    return all(g.revision_for(move.tenant) >= revision for g in view.records(Gateway)) and all(
        any(files <= one.attached and is_up(view, one) for one in view.plans_on(host, move.tenant))
        for host, files in needed.items()
    )


def _differences(view: ClusterView, move: Move, parts: Sequence[_Part]) -> Iterator[str]:
    """Yield a message for each new replica whose rows differ from the rows on the source host."""
    for part in parts:
        for shard_id, target in part.targets.items():
            pair = (r for r in view.ready_replicas(shard_id) if r.worker in (move.source, target))
            if len({replica.row_checksum for replica in pair}) > 1:
                yield (
                    f"host {target} loaded different rows of shard {shard_id} of {part.epoch}; "
                    "the dataset's row filter must be deterministic"
                )


def _awaits_rollups(round_: Round, move: Move, part: _Part) -> bool:
    """Return whether a target host is still building or attaching the moved shards' rollups."""
    view, epoch = round_.view, part.epoch
    record = view.rollups(epoch.dataset_id, epoch.number)
    if record is None or epoch.state is not EpochState.READY:
        return False
    needed = defaultdict[WorkerId, list[ShardId]](list)
    for stored in record.rollups:
        for shard_id, file in stored.by_id.items():
            if move.source in file.ready and file.base in part.targets:
                needed[part.targets[file.base]].append(shard_id)
    for target, files in needed.items():
        plan = plan_serving(view, epoch, part.placement, target)
        is_attached = plan is not None and attachments_of(epoch, files) <= plan.attached
        if not is_attached and not _is_idle(round_, target, round_.settings.validate_seconds):
            return True
    return False


def _is_idle(round_: Round, worker: WorkerId, seconds: float) -> bool:
    replicas = round_.view.records(Replica, worker)
    is_loading = any(replica.state is ReplicaState.LOADING for replica in replicas)
    return not is_loading and round_.ages.of_host(worker) > seconds


def _end_if_failed(round_: Round, move: Move, parts: Sequence[_Part]) -> Commit | None:
    """Return a commit that ends the move if a target cannot serve its shards, or None."""
    view, timeout = round_.view, round_.settings.idle_host_seconds
    failure = ""
    for part in parts:
        if failed := _failed_load(round_, part):
            if part.epoch.state is EpochState.RETAINED and move.cause is MoveCause.DRAIN:
                because = f"host {move.source} is draining, and no other host could load it"
                return retire_retained(round_, part.epoch, because)
            failure = (
                f"host {failed.worker} could not load shard {failed.shard_id} of {part.epoch}: "
                f"{failed.error_code}: {failed.reason}"
            )
    for target in move.targets:
        for plan in view.plans_on(target, move.tenant)[-1:]:
            executor = executor_of(view, plan)
            if executor is not None and executor.state is ExecutorState.FAILED:
                failure = f"the executor on host {target} failed to start: {executor.reason}"
    is_late = not failure and round_.ages.exceeds(move.path, timeout)
    if is_late and all(_is_idle(round_, target, timeout) for target in move.targets):
        failure = f"the new hosts have made no progress for {timeout:g} s; check their logs"
    return _cancel(round_, move, parts, failure, failure=failure) if failure else None


def _failed_load(round_: Round, part: _Part) -> Replica | None:
    entry = round_.view.get(part.placement.path)
    assert entry is not None
    incoming = replace(part.placement, hosts=tuple((s, (w,)) for s, w in part.targets.items()))
    placement = Versioned(incoming, entry.create_revision, entry.mod_revision)
    return replica_failure(round_.view, placement, round_.settings.load_attempts)


def _set_state(round_: Round, move: Move, state: MoveState, action: str) -> Commit:
    changed = replace(move, state=state)
    return _commit(round_, move, action, (), changed, changed)


def _drop(round_: Round, move: Move, parts: Sequence[_Part], because: str) -> Commit:
    placements = [new for part in parts if (new := part.without_source(move)) != part.placement]
    unfinished = replace(move, state=MoveState.DROPPING)
    return _commit(round_, move, f"have moved: {because}", placements, unfinished, None)


def _cancel(
    round_: Round, move: Move, parts: Sequence[_Part], because: str, *, failure: str = ""
) -> Commit:
    """Return a commit that cancels the move and removes its new replicas.

    If `failure` is given, the next attempt is delayed.
    """
    undone = ((part, without_replicas(part.placement, part.targets)) for part in parts)
    placements = [new for part, new in undone if new != part.placement]
    unfinished = replace(move, state=MoveState.CANCELING, reason=failure[:_REASON_CHARACTERS])
    finished = replace(unfinished, state=MoveState.FAILED) if failure else None
    action = f"stay where they are: {because or 'the move was canceled'}"
    return _commit(round_, move, action, placements, unfinished, finished)


def _commit(
    round_: Round,
    move: Move,
    action: str,
    placements: Sequence[Placement],
    unfinished: Move,
    finished: Move | None,
) -> Commit:
    """Return a commit that writes as many of `placements` as fit in one transaction.

    The commit also updates the move's record. If all placements fit, the record becomes `finished`,
    or is deleted if `finished` is None. Otherwise the record becomes `unfinished`.
    """
    view, batch, size = round_.view, list[Placement](), 0
    for placement in placements[:_MAX_PLACEMENTS]:
        size += len(encode(placement))
        if batch and size > _MAX_BYTES:
            break
        batch.append(placement)
    after = finished if len(batch) == len(placements) else unfinished
    changes: list[Put | Delete] = [Put(placement) for placement in batch]
    if after != view.find(Move, move.path):
        changes.append(Delete(move.path) if after is None else Put(after))
    targets = f" (to {', '.join(move.targets)})" if move.targets else ""
    return round_.commit(
        f"the replicas of tenant {move.tenant} on {move.source}{targets} {action}",
        (
            move.path,
            UnchangedUnder((Move.KIND, move.tenant), view.revision),
            # An epoch that has just opened on the source must move too.
            UnchangedUnder((Placement.KIND, move.tenant), view.revision),
            quotas_unchanged(view),
            *(placement.path for placement in batch),
            *(epoch_path(placement.dataset_id, placement.epoch) for placement in batch),
            *(host_is_same(view, worker) for worker in (move.source, *move.targets)),
        ),
        *changes,
    )

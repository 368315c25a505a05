"""Decide what a host should do next, as a pure function of the cluster view and local state."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from accel_dask.errors import LoaderCrashed, LoadError, ShardDamaged
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import Revision, ShardId, TenantId, WorkerId
from accel_dask.model.serving.executor import Attachment, ExecutorKind, ExecutorPlan
from accel_dask.model.serving.merge import Merge
from accel_dask.model.serving.placement import Serving
from accel_dask.model.serving.replica import Replica, ReplicaState, replica_path
from accel_dask.model.views.indexes import MERGES_BY_HOST
from accel_dask.worker_plugin.rollup_builds import BuildRollups, next_builds


class ShardFileState(StrEnum):
    """The verification state of a shard file on this host."""

    UNCHECKED = "UNCHECKED"
    """The file was found on disk and has not been compared with its manifest yet."""
    CHECKING = "CHECKING"
    """The file is being verified or removed, and must not be touched."""
    VERIFIED = "VERIFIED"
    """The file matches its manifest."""
    RELEASED = "RELEASED"
    """The file was verified, and is now only in the shard store. See `agent/releases.py`."""


_AVAILABLE: Final = frozenset({ShardFileState.VERIFIED, ShardFileState.RELEASED})


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalExecutor:
    """An executor that this host manages, whether it is starting, running or shutting down."""

    tenant: TenantId
    generation: int
    attachments: frozenset[Attachment]
    kind: ExecutorKind = ExecutorKind.HOT
    is_draining: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalFacts:
    """A snapshot of the host's local state. It must be taken after the `ClusterView` is read."""

    incarnation: Revision
    """The creation revision of this host's `Worker` record, or 0 if the host is not registered."""
    is_view_fresh: bool
    """Whether the host's copy of the cluster state is current. It is False while the metastore is
    unreachable.
    """
    files: tuple[tuple[ShardId, ShardFileState], ...]
    loads: frozenset[ShardId]
    """The shards that are being loaded."""
    executors: tuple[LocalExecutor, ...]
    uploads: frozenset[ShardId] = frozenset()
    """The files that must stay until they have been copied to the shard store."""


@dataclass(frozen=True, slots=True)
class StartExecutor:
    """An instruction to start an executor. All of its shard files are available."""

    plan: ExecutorPlan


@dataclass(frozen=True, slots=True)
class DrainExecutor:
    """An instruction to shut down an executor after its running queries have finished.

    The instruction is issued if the executor's plan was removed, or was changed by a restore of the
    metastore.
    """

    tenant: TenantId
    generation: int


@dataclass(frozen=True, slots=True)
class VerifyShard:
    """An instruction to verify a shard file against its manifest before the file is used."""

    shard_id: ShardId


@dataclass(frozen=True, slots=True)
class RemoveShard:
    """An instruction to delete an unneeded shard's replica record, if any, and then its file."""

    shard_id: ShardId


@dataclass(frozen=True, slots=True)
class RegisterReplica:
    """An instruction to record in the metastore that a shard file is present and verified."""

    shard_id: ShardId


@dataclass(frozen=True, slots=True)
class FailReplica:
    """An instruction to mark a replica as failed.

    It is issued if the replica's file is missing and the shard is not being loaded.
    """

    shard_id: ShardId
    error: LoadError
    """The error to record if no more specific cause is known."""


@dataclass(frozen=True, slots=True)
class RemoveReplica:
    """An instruction to delete a replica's record. The replica is unneeded and has no file."""

    shard_id: ShardId


@dataclass(frozen=True, slots=True)
class BuildMerge:
    """An instruction to merge small shards into a larger shard on this host."""

    merge: Merge
    shards: tuple[ShardId, ...]
    """The merged shards that this host has yet to build."""


Instruction = (
    StartExecutor
    | DrainExecutor
    | VerifyShard
    | RemoveShard
    | RegisterReplica
    | FailReplica
    | RemoveReplica
    | BuildMerge
    | BuildRollups
)


def decide(view: ClusterView, worker: WorkerId, facts: LocalFacts) -> tuple[Instruction, ...]:
    """Return the instructions that `worker` should carry out now, most urgent first."""
    can_write, wanted = _can_write(view, worker, facts), _wanted(view, worker, facts)
    instructions: list[Instruction] = [*_start(view, worker, facts)]
    instructions += _verify(facts, wanted, may_remove=can_write)
    if can_write:
        instructions += _drain(view, worker, facts)
        instructions += _replicas(view, worker, facts, wanted)
        instructions += _removals(facts, wanted)
        instructions += _rollups(view, worker, facts)
        instructions += _merges(view, worker, facts)
    return tuple(instructions)


def _can_write(view: ClusterView, worker: WorkerId, facts: LocalFacts) -> bool:
    """Return whether `view` is recent enough to justify deleting files or stopping executors.

    `view` must contain this host's current registration. If the registration is missing, either the
    view is outdated or the metastore has lost its data.
    """
    registered = view.workers.get(worker)
    return (
        facts.is_view_fresh
        and not view.is_restoring
        and registered is not None
        and registered.create_revision == facts.incarnation
    )


def _plans(view: ClusterView, worker: WorkerId) -> Iterator[ExecutorPlan]:
    return view.records(ExecutorPlan, worker)


def _start(view: ClusterView, worker: WorkerId, facts: LocalFacts) -> Iterator[Instruction]:
    """Yield an instruction to start each planned executor whose shard files are ready.

    An outdated `view` is accepted here, so that executors can start while the metastore is
    unreachable.
    """
    verified = {shard for shard, state in facts.files if state in _AVAILABLE}
    known = {(e.tenant, e.generation) for e in facts.executors}
    for plan in _plans(view, worker):
        is_cold = plan.kind is ExecutorKind.COLD
        has_files = is_cold or all(a.shard_id in verified for a in plan.attachments)
        if has_files and (plan.tenant, plan.generation) not in known:
            yield StartExecutor(plan)


def _drain(view: ClusterView, worker: WorkerId, facts: LocalFacts) -> Iterator[Instruction]:
    planned = {(p.tenant, p.generation): p.attached for p in _plans(view, worker)}
    for executor in facts.executors:
        key = (executor.tenant, executor.generation)
        if planned.get(key) != executor.attachments and not executor.is_draining:
            yield DrainExecutor(*key)


def _verify(
    facts: LocalFacts, wanted: frozenset[ShardId], *, may_remove: bool
) -> Iterator[Instruction]:
    for shard_id, state in facts.files:
        is_settled = state is not ShardFileState.UNCHECKED or shard_id in facts.loads
        if not is_settled and (shard_id in wanted or not may_remove):
            yield VerifyShard(shard_id)


def _replicas(
    view: ClusterView, worker: WorkerId, facts: LocalFacts, wanted: frozenset[ShardId]
) -> Iterator[Instruction]:
    """Yield instructions that update the replica records to match the local files.

    Shards that are being loaded are skipped.
    """
    files = dict(facts.files)
    records = {r.shard_id: r for r in view.records(Replica, worker)}
    for shard_id, state in facts.files:
        if state not in _AVAILABLE or shard_id in facts.loads:
            continue
        if shard_id in wanted and not _is_recorded_ready(records.get(shard_id), facts):
            yield RegisterReplica(shard_id)
    for shard_id, replica in records.items():
        if shard_id in files or shard_id in facts.loads:
            continue
        if shard_id not in wanted:
            yield RemoveReplica(shard_id)
        elif replica.state is ReplicaState.READY:
            gone = ShardDamaged(f"The file of shard {shard_id} is missing on worker {worker}.")
            yield FailReplica(shard_id, gone)
        elif replica.state is not ReplicaState.FAILED:
            crashed = LoaderCrashed(
                f"The load of shard {shard_id} on {worker} ended without a result."
            )
            yield FailReplica(shard_id, crashed)


def _is_recorded_ready(replica: Replica | None, facts: LocalFacts) -> bool:
    return (
        replica is not None
        and replica.state is ReplicaState.READY
        and replica.worker_incarnation == facts.incarnation
    )


def _removals(facts: LocalFacts, wanted: frozenset[ShardId]) -> Iterator[Instruction]:
    for shard_id, state in facts.files:
        if state is not ShardFileState.CHECKING and shard_id not in wanted:
            yield RemoveShard(shard_id)


def _rollups(view: ClusterView, worker: WorkerId, facts: LocalFacts) -> Iterator[Instruction]:
    # A build restores its released inputs.
    verified = {shard for shard, state in facts.files if state in _AVAILABLE}
    return next_builds(view, worker, verified, facts.loads.union(dict(facts.files)))


def _merges(view: ClusterView, worker: WorkerId, facts: LocalFacts) -> Iterator[Instruction]:
    """Yield the merges to build, smallest first."""
    here = view.indexed(MERGES_BY_HOST, worker)
    for merge in sorted(here, key=lambda merge: merge.max_file_bytes):
        known = facts.loads.union(dict(facts.files))
        if missing := tuple(
            shard_id
            for shard_id in merge.shards_on(worker)
            if shard_id not in known and view.get(replica_path(worker, shard_id)) is None
        ):
            yield BuildMerge(merge, missing)


def _wanted(view: ClusterView, worker: WorkerId, facts: LocalFacts) -> frozenset[ShardId]:
    """Return the shards whose files this host must keep.

    A shard is kept if it is assigned to the host or is being loaded. It is also kept if a planned
    or running executor uses it, if it is being uploaded, or if it might be the only good copy.
    """
    wanted = set(view.wanted_shards.get(worker, frozenset())) | facts.loads | facts.uploads
    hot = [p.attachments for p in _plans(view, worker) if p.kind is ExecutorKind.HOT]
    hot += [tuple(e.attachments) for e in facts.executors if e.kind is ExecutorKind.HOT]
    wanted.update(attachment.shard_id for attachments in hot for attachment in attachments)
    if others := {shard_id for shard_id, _ in facts.files} - wanted:
        wanted.update(_unreplaced(view, others))
    return frozenset(wanted)


def _unreplaced(view: ClusterView, shards: set[ShardId]) -> Iterator[ShardId]:
    """Yield those of `shards` that a serving epoch needs, but that none of their hosts has ready.

    A host keeps and reports such a file, so that the assigned hosts can copy it.
    """
    for serving in view.records(Serving):
        placement = view.placement(serving.dataset_id, serving.epoch)
        for hosts, placed in placement.groups.items() if placement else ():
            for shard_id in shards.intersection(placed) if hosts else ():
                if not any(shard_id in view.ready_shards(host) for host in hosts):
                    yield shard_id

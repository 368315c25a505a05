"""Commits: the preconditions and changes of one metastore transaction."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.errors import CommitConflict
from accel_dask.model.cluster import ClusterView, Record, Versioned
from accel_dask.model.ids import Path, Revision
from accel_dask.model.member import LEADER_PATH, META_PATH, ClusterMeta, FencingToken


@dataclass(frozen=True, slots=True)
class Unchanged:
    """A precondition that the record at `path` was last written at `mod_revision`.

    If `mod_revision` is 0, the record must not exist.
    """

    path: Path
    mod_revision: Revision


@dataclass(frozen=True, slots=True)
class Incarnation:
    """A precondition that the record at `path` was created at `create_revision`.

    The record may have been modified since.
    """

    path: Path
    create_revision: Revision


@dataclass(frozen=True, slots=True)
class UnchangedUnder:
    """Requires that no record under `prefix` was added or modified after `revision`.

    Like etcd's range comparison, this does not detect deletions.
    """

    prefix: Path
    revision: Revision


Requirement = Unchanged | Incarnation | UnchangedUnder


@dataclass(frozen=True, slots=True)
class Put:
    """Writes `record` at its path. With a lease, the record is deleted when the lease ends."""

    record: Record
    lease_id: int = 0


@dataclass(frozen=True, slots=True)
class Delete:
    path: Path


Change = Put | Delete


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit:
    """An atomic set of changes, which is applied only if all requirements hold."""

    requirements: tuple[Requirement, ...]
    changes: tuple[Change, ...]
    because: str
    """The reason for the commit, as one sentence for operators."""


def path_of(change: Change) -> Path:
    return change.record.path if isinstance(change, Put) else change.path


def unchanged(view: ClusterView, path: Path) -> Unchanged:
    """Return a precondition that the record at `path` has not changed since `view` was read.

    If `view` has no such record, the record must still not exist.
    """
    record = view.get(path)
    return Unchanged(path, record.mod_revision if record else Revision(0))


def fence_by(view: ClusterView, token: FencingToken) -> tuple[Requirement, ...]:
    """Return preconditions that hold only while the master with `token` is the leader.

    The preconditions also fail if a backup has been restored since `view` was read.
    """
    return (Incarnation(LEADER_PATH, token.create_revision), unchanged(view, META_PATH))


def holds(view: ClusterView, requirement: Requirement) -> bool:
    match requirement:
        case Unchanged(path, mod_revision):
            record = view.get(path)
            return (record.mod_revision if record else 0) == mod_revision
        case Incarnation(path, create_revision):
            record = view.get(path)
            return (record.create_revision if record else 0) == create_revision
        case UnchangedUnder(prefix, revision):
            return all(entry.mod_revision <= revision for entry in view.under(prefix))


def apply_commit(view: ClusterView, commit: Commit) -> ClusterView:
    """Apply `commit` to `view`, and return a new view with the next revision.

    Raises:
        CommitConflict: If a requirement does not hold in `view`.
    """
    for requirement in commit.requirements:
        if not holds(view, requirement):
            raise CommitConflict(
                f"A change to the cluster's metadata ({commit.because}) was rejected, because "
                f"this precondition is not met: {requirement}."
            )
    revision = Revision(view.revision + 1)
    entries: dict[Path, Versioned[Record] | None] = {}
    for change in commit.changes:
        path = path_of(change)
        if isinstance(change, Delete):
            entries[path] = None
        else:
            before = entries.get(path, view.get(path))
            created = before.create_revision if before else revision
            entries[path] = Versioned(change.record, created, revision)
    return view.changed(revision, entries)


def fencing_token(view: ClusterView) -> FencingToken | None:
    """Return the leader's fencing token, or None if there is no leader."""
    leader = view.get(LEADER_PATH)
    meta = view.find(ClusterMeta, META_PATH)
    if leader is None or meta is None:
        return None
    return FencingToken(meta.incarnation, leader.create_revision)

"""Replaces the content of a metastore with a backup, while the cluster's processes keep running.

A backup can exceed one transaction. The first transaction therefore sets
`ClusterMeta.is_restoring`, and the last one clears it. In between, masters make no decisions, hosts
and gateways delete no files, and gateways reject all requests. An interrupted restore leaves the
flag set, and the next restore starts from the beginning.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from accel_dask import admin
from accel_dask.admin.tenants import new_token
from accel_dask.backup.archive import Archive, is_backed_up
from accel_dask.backup.create import upload_root
from accel_dask.config import GatewaySettings
from accel_dask.errors import AccelError, CommitConflict, ConcurrentChange, ConfigError
from accel_dask.metastore.base import (
    DeleteOp,
    ModRevisionIs,
    Op,
    PutOp,
    StateStore,
    Transaction,
)
from accel_dask.metastore.changes import commit_records
from accel_dask.metastore.kept_copies import kept_copies_ops
from accel_dask.metastore.keys import (
    AUDIT_EVENTS,
    KEPT_COPIES,
    LEDGERS,
    ROLLUP_LEDGERS,
    key_of,
    path_of,
)
from accel_dask.metastore.records import new_cluster_key, read_view
from accel_dask.metastore.transactions import batches
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.cluster import ClusterView, Record
from accel_dask.model.codec import encode
from accel_dask.model.commit import Commit, Delete, Put, Unchanged, UnchangedUnder, unchanged
from accel_dask.model.compatibility import check_compatible
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch, LastEpoch, StoredEpoch
from accel_dask.model.datasets.uploads import upload_of
from accel_dask.model.ids import DatasetId
from accel_dask.model.member import LEADER_PATH, META_PATH, ClusterMeta
from accel_dask.model.tenant import Tenant, User
from accel_dask.object_stores.options import is_remote
from accel_dask.object_stores.sinks import open_sink
from flightsql_gateway.uploads.files import UploadFiles

_META_KEY: Final = key_of(META_PATH)
_DERIVED: Final = (KEPT_COPIES, LEDGERS, ROLLUP_LEDGERS)
"""The prefixes of keys that are not in a backup, but describe the replaced datasets."""
_PROBE: Final = ".restore"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreOptions:
    may_replace: bool = False
    """Whether a cluster that has tenants can be overwritten."""
    revokes_credentials: bool = False
    """Whether every user gets a new token, and the identity providers are omitted."""
    upload_dir: str = ""
    """The location for uploaded files. By default, they return to their original location."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestorePlan:
    """The changes that a restore makes."""

    current: ClusterView
    """The cluster before the restore."""
    meta: ClusterMeta
    puts: tuple[PutOp, ...] = field(repr=False)
    upload_roots: Mapping[DatasetId, str]
    """The location of the files of each uploaded dataset that the backup has files for."""
    revokes_credentials: bool
    new_tokens: Mapping[str, str] = field(repr=False)
    """The new token of each user, if the credentials are revoked."""


def plan_restore(store: StateStore, archive: Archive, options: RestoreOptions) -> RestorePlan:
    """Decide what to write, without changing anything.

    Raises:
        ConfigError: If the cluster has tenants and may not be replaced.
        VersionMismatch: If a running process has an incompatible version.
    """
    current, backup, now_ms = read_view(store), archive.view, time.time_ns() // 1_000_000
    check_compatible(current)
    tenants = sorted(current.names(Tenant))
    if tenants and not (options.may_replace or current.is_restoring):
        raise ConfigError(
            f"The cluster has {counted(len(tenants), 'tenant')}, such as {tenants[0]}. A restore "
            "deletes all of its tenants, users and datasets. To do so, pass --replace."
        )
    location = (
        options.upload_dir and UploadFiles(GatewaySettings(upload_dir=options.upload_dir)).root
    )
    uploaded = {file.upload.dataset for file in archive.contents.files if file.upload}
    roots = {
        dataset.dataset_id: location or upload_root(dataset)
        for dataset in backup.records(Dataset)
        if dataset.dataset_id in uploaded and upload_of(dataset)
    }
    users = backup.records(User) if options.revokes_credentials else ()
    tokens = {user.name: new_token() for user in users}
    puts: list[PutOp] = []
    for item in archive.contents.metastore.items:
        entry = backup.get(path) if (path := path_of(item.key)) else None
        record = entry.record if entry else None
        is_revoked = options.revokes_credentials and path and path[0] == IdentityProvider.KIND
        if item.key != _META_KEY and not is_revoked:
            restored = record and _restored(record, backup.revision, roots, tokens)
            puts.append(PutOp(item.key, item.value if restored == record else encode(restored)))
    puts += kept_copies_ops(backup, now_ms)  # A list that is older than its dataset is ignored.
    return RestorePlan(
        current=current,
        meta=_restored_meta(backup, current, now_ms // 1000),
        # An audit event is attributed to a tenant only if it is newer than the tenant's record.
        puts=tuple(sorted(puts, key=lambda put: put.key.startswith(AUDIT_EVENTS))),
        upload_roots=roots,
        revokes_credentials=options.revokes_credentials,
        new_tokens=tokens,
    )


def _restored(
    record: Record, revision: int, roots: Mapping[DatasetId, str], tokens: Mapping[str, str]
) -> Record:
    """Return a record of a backup that was taken at `revision`, as the restore writes it."""
    match record:
        case Epoch() | StoredEpoch():
            # The new metastore counts revisions from 1. Negative numbers keep the order of the
            # backup's switches, and precede all future ones. 0 means that there was no switch.
            since, until, shift = record.served_from, record.served_until, revision + 1
            return replace(
                record, served_from=since and since - shift, served_until=until and until - shift
            )
        case Dataset() if root := roots.get(record.dataset_id):
            path = f"{root}/{upload_of(record)}"
            return replace(record, source=record.source.with_options(path=path))
        case User(name=name) if name in tokens:
            return record.rotated(tokens[name], 0, keep_old_ms=0, until_ms=record.token_until_ms)
    return record


def _restored_meta(backup: ClusterView, current: ClusterView, now_seconds: int) -> ClusterMeta:
    """Return the backup's identity with a new signing key, and with numbers that were never used.

    The numbers that were used after the backup might be unknown, so they continue from the Unix
    time. This is safe as long as each dataset averages at most one epoch per second.
    """
    assert backup.meta is not None
    used = [now_seconds - 1]
    for view in (backup, current):
        used += [view.meta.first_epoch, view.meta.incarnation] if view.meta else []
        used += [epoch.number for epoch in view.records(Epoch)]
        used += [last.number for last in view.records(LastEpoch)]
    first = max(used) + 1
    return replace(
        backup.meta,
        incarnation=first,
        first_epoch=first,
        ticket_key=new_cluster_key(),
        accepted_keys=(),
        is_restoring=False,
    )


def restore(
    store: StateStore,
    archive: Archive,
    plan: RestorePlan,
    report: Callable[[str], None] = lambda _: None,
) -> None:
    """Carry out `plan`. If this fails, plan and run the restore again.

    Raises:
        ConfigError: If the uploaded files cannot be written.
        ConcurrentChange: If a tenant was changed since the plan, or another restore has started.
        StoreError: If the metastore is unavailable.
    """
    for root in set(plan.upload_roots.values()):
        with _writing_to(root):
            open_sink(root).write(_PROBE, b"restore")
            open_sink(root).remove([_PROBE])
    taken = datetime.fromtimestamp(archive.contents.created_ms // 1000, UTC).isoformat(" ")
    outcome = "revoked" if plan.revokes_credentials else "revived"
    subject = f"the restore of the backup of {taken}, with its credentials {outcome}"
    # Deleting the leader's record rejects the writes of its current term, and starts a new term.
    begin = Commit(
        requirements=(
            unchanged(plan.current, META_PATH),
            UnchangedUnder((Tenant.KIND,), plan.current.revision),
        ),
        changes=(Put(replace(plan.meta, is_restoring=True)), Delete(LEADER_PATH)),
        because=f"begin {subject}",
    )
    try:
        revision = commit_records(store, begin)
        # Existing records are deleted first, so that processes discard what they have cached.
        for ops in (_deletions(store), plan.puts):
            report("Writing the metastore")
            for batch in batches(ops):
                fence = ModRevisionIs(_META_KEY, revision)
                store.commit(Transaction(compares=(fence,), ops=batch, idempotent=True))
        _write_uploads(archive, plan.upload_roots, report)
        end = Commit(
            requirements=(Unchanged(META_PATH, revision),),
            changes=(Put(plan.meta), Delete(LEADER_PATH)),
            because=f"finish {subject}",
        )
        commit_records(store, end)
    except CommitConflict as error:
        raise ConcurrentChange(
            "Another command changed the cluster during the restore. Wait until it has ended, and "
            "then run the restore again."
        ) from error


def publish_moved_uploads(store: StateStore, archive: Archive, plan: RestorePlan) -> None:
    """Request a publish of each uploaded dataset whose restored files might have new versions.

    The backup's load plans cannot read such files.
    """
    for key, root in plan.upload_roots.items():
        dataset = archive.view.dataset(key)
        if dataset and not dataset.hold and (is_remote(root) or root != upload_root(dataset)):
            admin.publish(store, key, None, by="restore")


def _deletions(store: StateStore) -> Iterator[Op]:
    for item in store.read(keys_only=True).items:
        is_replaced = is_backed_up(item) or item.key.startswith(_DERIVED)
        if is_replaced and item.key != _META_KEY and not item.key.startswith(AUDIT_EVENTS):
            yield DeleteOp(item.key)


def _write_uploads(
    archive: Archive, roots: Mapping[DatasetId, str], report: Callable[[str], None]
) -> None:
    sinks = {root: open_sink(root) for root in set(roots.values())}
    for file in archive.contents.files:
        if file.upload and (root := roots.get(file.upload.dataset)):
            report(f"Writing the uploaded files of {file.upload.dataset}")
            content = archive.read_upload(file)
            with _writing_to(root):
                if sinks[root].read(file.name) != content:
                    sinks[root].write(file.name, content)
                path = Path(root, file.name)
                if not is_remote(root) and file.modified_ns not in {0, path.stat().st_mtime_ns}:
                    os.utime(path, ns=(file.modified_ns, file.modified_ns))


@contextmanager
def _writing_to(root: str) -> Iterator[None]:
    try:
        yield
    except (OSError, AccelError) as error:
        raise ConfigError(
            f"Cannot write the uploaded files to {root}: {str(error).strip('.')}. Run the restore "
            "again as a user who can write there, or with another gateway.upload_dir."
        ) from error

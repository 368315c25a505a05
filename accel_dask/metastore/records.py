"""Typed records and commits on top of the metastore's keys and bytes."""

from __future__ import annotations

import logging
import secrets
import time
import uuid
from typing import Final

from accel_dask.errors import (
    CommitConflict,
    MalformedData,
    OutcomeUnknown,
    StoreError,
    StoreMismatch,
)
from accel_dask.metastore.base import (
    MAX_TRANSACTION_OPS,
    Compare,
    CreateRevisionIs,
    DeleteOp,
    KeyValue,
    Listing,
    ModRevisionIs,
    NoneNewerUnder,
    NotNewer,
    Op,
    PutOp,
    StateStore,
    Transaction,
)
from accel_dask.metastore.keys import RECORDS, key_of, keys_under, path_of
from accel_dask.model.cluster import RECORD_TYPES, ClusterView, Record, Versioned
from accel_dask.model.codec import decode, encode
from accel_dask.model.commit import (
    Commit,
    Delete,
    Incarnation,
    Put,
    Requirement,
    Unchanged,
    UnchangedUnder,
)
from accel_dask.model.datasets.dataset import PublishRequest
from accel_dask.model.ids import DatasetId, Path, Revision
from accel_dask.model.member import META_PATH, ClusterMeta
from accel_dask.model.serving.replica import Replica
from accel_dask.model.unknown_fields import has_unknown_fields, with_unknown_fields

logger = logging.getLogger(__name__)

FORMAT_VERSION: Final = 1
"""The version of the record format and of the key layout."""

_TICKET_KEY_BYTES: Final = 32
_EXTENDED_KINDS: Final[set[str]] = set()
"""The record kinds in which this process has seen unknown fields, added by a newer version.

Before this process overwrites a record of such a kind, it reads the stored record, so that it can
keep those fields. The set is empty if the whole cluster runs one version.
"""


def new_publish_request(
    dataset: DatasetId, by: str, snapshot: str | None = None, *, force: bool = False
) -> PublishRequest:
    """Create a request to publish `dataset`. The caller must store it."""
    return PublishRequest(
        tenant=dataset.tenant,
        name=dataset.name,
        nonce=uuid.uuid4().hex,
        requested_by=by,
        requested_at_ns=time.time_ns(),
        snapshot=snapshot,
        force=force,
    )


def read_view(store: StateStore, *only: type[Record]) -> ClusterView:
    """Read all records at one revision, and return them as a cluster view.

    To read only some types of records, pass those types after `store`. Each type is then read
    separately, possibly at a different revision. The view reports the revision of the first read.
    """
    prefixes = [keys_under((record_type.KIND,)) for record_type in only] or [RECORDS]
    return view_of(*(store.read(prefix) for prefix in prefixes))


def view_of(*listings: Listing) -> ClusterView:
    """Decode the records in `listings` into a view. The view has the first listing's revision."""
    entries: dict[Path, Versioned[Record]] = {}
    for item in (item for listing in listings for item in listing.items):
        path = path_of(item.key)
        versioned = versioned_of(item)
        if path is not None and versioned is not None:
            entries[path] = versioned
    return ClusterView(listings[0].revision, entries)


def versioned_of(item: KeyValue) -> Versioned[Record] | None:
    """Decode the record in `item`. Return None if the record is malformed or of an unknown kind.

    A malformed record is logged and skipped, so that the other records can still be read.
    """
    path = path_of(item.key)
    record_type = RECORD_TYPES.get(path[0]) if path else None
    if record_type is None:
        return None
    try:
        record = decode(item.value, record_type)
        if record.path != path:
            raise MalformedData(
                f"The record is stored under the wrong key. Its content belongs at {record.path}."
            )
    except (MalformedData, ValueError) as error:
        logger.error("Record %s is left out of the view: %s", item.key, error)
        return None
    # Replicas and leased records are written only by the process that they describe.
    is_shared = not item.lease_id and record_type is not Replica
    if is_shared and has_unknown_fields(item.value, record):
        _EXTENDED_KINDS.add(record_type.KIND)
    return Versioned(record, Revision(item.create_revision), Revision(item.mod_revision))


def commit_records(store: StateStore, commit: Commit, *, idempotent: bool = False) -> Revision:
    """Apply `commit` and return the revision at which it was applied.

    A newer version of accel-dask might have added fields to a record. Replacing the record
    preserves those fields.

    Raises:
        CommitConflict: If a requirement did not hold. Nothing was changed.
        OutcomeUnknown: If the response was lost. The caller must read the records to learn whether
            the commit was applied.
        StoreError: If the commit is too large for one transaction. Nothing was changed.
    """
    compares = tuple(c for r in commit.requirements for c in _compares_of(r))
    transaction = Transaction(
        compares=compares,
        ops=tuple(_op_of(store, change) for change in commit.changes),
        idempotent=idempotent,
    )
    if max(len(compares), len(transaction.ops)) > MAX_TRANSACTION_OPS:
        raise StoreError(
            f"Commit '{commit.because}' is too large for one metastore transaction. It has "
            f"{len(compares)} requirements and {len(transaction.ops)} changes, and the limit is "
            f"{MAX_TRANSACTION_OPS} of each."
        )
    try:
        return Revision(store.commit(transaction))
    except CommitConflict as error:
        raise CommitConflict(f"Commit '{commit.because}' was rejected. {error}") from error
    except OutcomeUnknown as error:
        raise OutcomeUnknown(
            f"Commit '{commit.because}' may or may not have been applied. {error}"
        ) from error


def put_record(store: StateStore, record: Record, lease_id: int = 0) -> Revision:
    """Write `record` unconditionally. The write is idempotent, so it is retried if necessary."""
    op = PutOp(key_of(record.path), encode(record), lease_id)
    return Revision(store.commit(Transaction(ops=(op,), idempotent=True)))


def delete_record(store: StateStore, path: Path) -> Revision:
    """Delete the record at `path` if there is one."""
    return Revision(
        store.commit(Transaction(ops=(DeleteOp(key_of(path)),), idempotent=True)),
    )


def create_record(store: StateStore, record: Record, lease_id: int = 0) -> Revision:
    """Write `record` only if it does not exist yet.

    Raises:
        CommitConflict: If the record already exists.
    """
    key = key_of(record.path)
    transaction = Transaction(
        compares=(CreateRevisionIs(key, 0),),
        ops=(PutOp(key, encode(record), lease_id),),
    )
    try:
        return Revision(store.commit(transaction))
    except CommitConflict as error:
        raise CommitConflict(f"Record {'/'.join(record.path)} already exists.") from error


def get_record(store: StateStore, path: Path) -> Versioned[Record] | None:
    """Read the record at `path`, or return None if there is none."""
    item = store.get(key_of(path))
    return versioned_of(item) if item else None


def new_cluster_key() -> str:
    """Return a random value for a key of `ClusterMeta`."""
    return secrets.token_hex(_TICKET_KEY_BYTES)


def ensure_meta(store: StateStore, cluster_id: str = "") -> ClusterMeta:
    """Return the cluster's meta record, and create the record if it is missing.

    The record contains the cluster's ID, the format version and a random key for signing tickets.

    Raises:
        StoreMismatch: If the cluster's ID is not `cluster_id`, or its record format is not
            supported by this version.
    """
    while True:
        item = store.get(key_of(META_PATH))
        if item is not None:
            return _checked_meta(decode(item.value, ClusterMeta), cluster_id)
        meta = ClusterMeta(
            cluster_id=cluster_id or uuid.uuid4().hex,
            format_version=FORMAT_VERSION,
            incarnation=1,
            created_ns=time.time_ns(),
            ticket_key=new_cluster_key(),
            shard_key=new_cluster_key(),
        )
        try:
            create_record(store, meta)
        except (CommitConflict, OutcomeUnknown) as error:
            logger.info("Reading the cluster's meta record again: %s", error)


def _checked_meta(meta: ClusterMeta, cluster_id: str) -> ClusterMeta:
    if meta.format_version != FORMAT_VERSION:
        raise StoreMismatch(
            f"Cluster {meta.cluster_id} stores its records in format {meta.format_version}, but "
            f"this version of accel-dask supports only format {FORMAT_VERSION}. Use the version "
            "of accel-dask that the cluster runs."
        )
    if cluster_id and meta.cluster_id != cluster_id:
        raise StoreMismatch(
            f"The metastore belongs to cluster {meta.cluster_id}, not to {cluster_id}. Check "
            "[store] endpoints and prefix."
        )
    return meta


def _compares_of(requirement: Requirement) -> tuple[Compare, ...]:
    match requirement:
        case Unchanged(path, mod_revision):
            return (ModRevisionIs(key_of(path), mod_revision),)
        case Incarnation(path, create_revision):
            return (CreateRevisionIs(key_of(path), create_revision),)
        case UnchangedUnder((), revision):
            return (NoneNewerUnder(RECORDS, revision),)
        case UnchangedUnder(prefix, revision):
            return (
                NotNewer(key_of(prefix), revision),
                NoneNewerUnder(keys_under(prefix), revision),
            )


def _op_of(store: StateStore, change: Put | Delete) -> Op:
    if isinstance(change, Delete):
        return DeleteOp(key_of(change.path))
    key, record = key_of(change.record.path), change.record
    stored = store.get(key) if record.KIND in _EXTENDED_KINDS else None
    if stored is not None and (old := versioned_of(stored)) is not None:
        return PutOp(key, with_unknown_fields(stored.value, old.record, record), change.lease_id)
    return PutOp(key, encode(record), change.lease_id)

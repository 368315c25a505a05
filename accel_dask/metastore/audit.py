"""Adds an audit event to each transaction of an administrative operation.

The event is written in the same transaction as the change, so either both are stored or neither is.
Events have their own key prefix. They are therefore not part of any `ClusterView`, and older
versions of accel-dask ignore them. A gateway later moves each event to the audit log.
"""

from __future__ import annotations

import getpass
import os
import secrets
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, cast

from accel_dask.errors import MalformedData
from accel_dask.metastore.base import DeleteOp, KeyValue, Op, PutOp, StateStore, Transaction
from accel_dask.metastore.keys import AUDIT_EVENTS
from accel_dask.metastore.records import versioned_of
from accel_dask.model.audit import Actor, AdminEvent, RecordChange, record_change
from accel_dask.model.cluster import Record
from accel_dask.model.codec import decode, encode

MAX_EVENTS: Final = 1000
"""The maximum number of audit events that can wait in the metastore for a gateway to collect.

Beyond this number, the oldest events are deleted and counted as lost.
"""
_MAX_DELETIONS: Final = 16
_MAX_EVENT_BYTES: Final = 128 * 1024
"""The size limit of an event. A larger event omits the fields of the changed records."""


def audited(store: StateStore, description: str, actor: Actor | None = None) -> StateStore:
    """Return a proxy for `store` that adds an audit event to each transaction."""
    return cast("StateStore", _AuditedStore(store, description, actor))


class _AuditedStore:
    def __init__(self, store: StateStore, description: str, actor: Actor | None) -> None:
        self._store = store
        self._description = description
        self._actor = actor

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def commit(self, transaction: Transaction) -> int:
        ops = (*transaction.ops, *self._audit_ops(transaction))
        return self._store.commit(replace(transaction, ops=ops))

    def _audit_ops(self, transaction: Transaction) -> Iterator[Op]:
        changes = tuple(filter(None, map(self._change_of, transaction.ops)))
        if not changes:
            return
        waiting, lost = self._store.read(AUDIT_EVENTS, keys_only=True).items, 0
        # Concurrent commands may all delete the same oldest event, which leaves too many events. A
        # later command must therefore be able to delete several.
        excess = min(max(len(waiting) + 1 - MAX_EVENTS, 0), _MAX_DELETIONS)
        for oldest in filter(None, (self._store.get(item.key) for item in waiting[:excess])):
            lost += 1
            with suppress(MalformedData):
                lost += decode(oldest.value, AdminEvent).lost
            yield DeleteOp(oldest.key)
        now_ns = time.time_ns()
        event = AdminEvent(
            event_id=secrets.token_hex(16),
            at_ms=now_ns // 1_000_000,
            os_user=_os_user(),
            host=socket.gethostname(),
            certificate=_subject(getattr(self._store, "cert_file", "")),
            description=self._description,
            changes=changes,
            lost=lost,
            actor=self._actor,
        )
        if len(encode(event)) > _MAX_EVENT_BYTES:
            event = replace(event, changes=tuple(replace(one, fields={}) for one in changes))
        yield PutOp(f"{AUDIT_EVENTS}{now_ns:020d}-{event.event_id}", encode(event))

    def _change_of(self, op: Op) -> RecordChange | None:
        written = KeyValue(op.key, op.value, 0, 0) if isinstance(op, PutOp) else None
        return record_change(_record_of(self._store.get(op.key)), _record_of(written))


def _record_of(item: KeyValue | None) -> Record | None:
    versioned = versioned_of(item) if item else None
    return versioned.record if versioned else None


def _os_user() -> str:
    try:
        user = getpass.getuser()
    except KeyError, OSError:  # A container may run under a user ID that has no name.
        user = str(os.getuid())
    return f"{sudoer} as {user}" if (sudoer := os.environ.get("SUDO_USER")) else user


def _subject(cert_file: str) -> str:
    """Return the subject of the certificate in `cert_file`, or "" if there is none."""
    if cert_file:
        with suppress(ImportError, OSError, ValueError):
            from cryptography import x509

            certificate = x509.load_pem_x509_certificate(Path(cert_file).read_bytes())
            return certificate.subject.rfc4514_string()
    return ""

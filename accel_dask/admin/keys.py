"""Rotation of the cluster's key, which signs tickets, session tokens and statement handles.

A rotation has three steps, and each step waits until every process has applied the previous one:

1. All processes accept the new key in addition to the old key.
2. Gateways sign with the new key.
3. The old key is set to expire.

The cluster works in each of these states, so an interrupted rotation can simply be started again.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from accel_dask.errors import ConfigError, WaitTimedOut
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import Decided, change
from accel_dask.metastore.records import new_cluster_key, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import unchanged
from accel_dask.model.ids import Revision
from accel_dask.model.member import META_PATH, AcceptedKey, ClusterMeta, Gateway
from accel_dask.model.serving.executor import Executor, ExecutorState
from accel_dask.model.serving.ticket import key_id, tenant_key

_POLL_SECONDS: Final = 0.2


def rotate_key(
    store: StateStore,
    keep_old_seconds: float,
    timeout_seconds: float = 60.0,
    report: Callable[[str], None] = lambda _: None,
) -> int:
    """Replace the cluster's key, and return the old keys' expiry time in Unix milliseconds.

    Args:
        store: The cluster's metastore.
        keep_old_seconds: The maximum time for which the old keys stay valid.
        timeout_seconds: How long to wait for all processes to apply a step.
        report: Called with a progress message at the start of each step.

    Raises:
        WaitTimedOut: If a gateway or an executor does not apply a step in time.
        ConfigError: If the cluster has no key yet, or a concurrent rotation has replaced the key.
    """
    key = new_cluster_key()
    report("Distributing the new key to gateways and executors.")
    revision = _change(store, "a new key is accepted", lambda meta: _accepting(meta, key))
    _wait(store, key, revision, timeout_seconds)
    report("Switching the gateways to the new key.")
    revision = _change(store, "a new key signs", lambda meta: _signing(meta, key))
    _wait(store, key, revision, timeout_seconds)
    until_ms = int((time.time() + keep_old_seconds) * 1000)
    _change(store, "the old keys expire", lambda meta: _retiring(meta, key, until_ms))
    return until_ms


def lagging(view: ClusterView, key: str, revision: Revision) -> list[str]:
    """Return the gateways and hosts that are behind in a key rotation.

    A gateway is behind until it has applied `revision`. A host is behind until its executors have
    `key`.
    """
    gateways = [one.gateway for one in view.records(Gateway) if one.latest_revision < revision]
    hosts = {
        f"the executors of host {one.worker}"
        for one in view.records(Executor)
        if one.state is ExecutorState.READY
        and key_id(tenant_key(bytes.fromhex(key), one.tenant)) not in one.key_ids
    }
    return [*gateways, *sorted(hosts)]


def _accepting(meta: ClusterMeta, key: str) -> ClusterMeta:
    others = (one for one in meta.accepted_keys if one.key != key)
    return replace(meta, accepted_keys=(*others, AcceptedKey(key=key)))


def _signing(meta: ClusterMeta, key: str) -> ClusterMeta:
    if meta.ticket_key == key:  # An earlier attempt was applied, but its response was lost.
        return meta
    if AcceptedKey(key=key) not in meta.accepted_keys:
        raise _overtaken()
    others = (one for one in meta.accepted_keys if one.key != key)
    return replace(meta, ticket_key=key, accepted_keys=(AcceptedKey(key=meta.ticket_key), *others))


def _retiring(meta: ClusterMeta, key: str, until_ms: int) -> ClusterMeta:
    if meta.ticket_key != key:
        raise _overtaken()
    now_ms = time.time() * 1000
    limited = (
        replace(one, until_ms=min(one.until_ms or until_ms, until_ms)) for one in meta.accepted_keys
    )
    return replace(meta, accepted_keys=tuple(one for one in limited if one.until_ms > now_ms))


def _overtaken() -> ConfigError:
    return ConfigError(
        "Another rotation of the cluster's key ran at the same time. Let it finish, and then "
        "retry if necessary."
    )


def _change(
    store: StateStore, because: str, edit: Callable[[ClusterMeta], ClusterMeta]
) -> Revision:
    def decide(view: ClusterView) -> Decided:
        if view.meta is None:
            raise ConfigError("The cluster has no key yet. Start a master, which creates the key.")
        return edit(view.meta), (unchanged(view, META_PATH),)

    return change(store, because, decide)


def _wait(store: StateStore, key: str, revision: Revision, seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while behind := lagging(read_view(store, Gateway, Executor), key, revision):
        if time.monotonic() > deadline:
            raise WaitTimedOut(
                f"These processes did not apply the new key within {seconds:g} s: "
                f"{', '.join(behind)}. The old key is still valid, and queries are not affected. "
                "Check the logs and the versions of these processes, and then run the command "
                "again."
            )
        time.sleep(_POLL_SECONDS)

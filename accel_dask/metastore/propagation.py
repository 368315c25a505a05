"""Waits until the gateways have applied a change to the cluster's configuration.

Gateways authenticate and authorize with a cached copy of the metastore. For a short time after a
commit, a gateway can therefore reject a new token or accept a revoked one.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

from accel_dask.errors import StoreError, WaitTimedOut
from accel_dask.metastore.base import StateStore, Transaction
from accel_dask.metastore.keys import path_of
from accel_dask.metastore.records import read_view
from accel_dask.model.member import Gateway
from accel_dask.model.reachability import CONFIGURATION
from accel_dask.system.retry import Backoff, retry

_KINDS: Final = frozenset(record_type.KIND for record_type in CONFIGURATION)
_POLLING: Final = Backoff(0.005, 0.2)


@contextmanager
def propagated(
    store: StateStore,
    timeout_seconds: float,
    on_unconfirmed: Callable[[StoreError], None] | None = None,
) -> Iterator[StateStore]:
    """Yield a proxy for `store`, and then wait until all gateways have applied its changes.

    There is no wait if the block raises an exception or writes no `CONFIGURATION` record. If the
    wait fails, the changes remain committed.

    Raises:
        StoreError: If the wait times out or the metastore becomes unavailable during the wait. If
            `on_unconfirmed` is given, it is called with the error instead.
    """
    tracked = _TrackedStore(store)
    yield cast("StateStore", tracked)
    if not tracked.changed_revision:
        return
    try:
        _wait_applied(store, tracked.changed_revision, timeout_seconds)
    except StoreError as error:
        if on_unconfirmed is None:
            raise
        on_unconfirmed(error)


class _TrackedStore:
    """A proxy that records the revision of its latest change to the configuration.

    Gateways report that revision as soon as they have applied it. The metastore's current revision
    is often higher, and waiting for it would take until the gateways' next periodic report.
    """

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.changed_revision = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def commit(self, transaction: Transaction) -> int:
        revision = self._store.commit(transaction)
        paths = (path_of(op.key) for op in transaction.ops)
        if any(path and path[0] in _KINDS for path in paths):
            self.changed_revision = max(self.changed_revision, revision)
        return revision


def _wait_applied(store: StateStore, revision: int, timeout_seconds: float) -> None:
    deadline = time.monotonic() + timeout_seconds

    def check() -> None:
        gateways = read_view(store, Gateway).records(Gateway)
        behind = [f"{g.gateway} ({g.address})" for g in gateways if g.latest_revision < revision]
        if behind:
            raise WaitTimedOut(
                f"These gateways did not confirm the change within {timeout_seconds:g} s: "
                f"{', '.join(behind)}. Check them with `accel-dask status`."
            )

    retry(
        check, on=WaitTimedOut, should_retry=lambda _: time.monotonic() < deadline, backoff=_POLLING
    )

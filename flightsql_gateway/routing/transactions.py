"""Read-only transactions, which keep reading the same epoch of each dataset.

A transaction pins a dataset's epoch when it first reads that dataset. The other datasets in the
same epoch set are pinned at the same time. If a pinned epoch is replaced, the gateway reports in
the metastore that the epoch is still in use. The master then retains the epoch for a limited time,
which is set by `transaction_hold_ms`. After that, queries that need the epoch fail.
"""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Container, Mapping
from typing import Final

from accel_dask.errors import EpochRetired
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.routing.cache import RoutingCache


class EpochAges:
    """Limits how long a transaction or cursor uses replaced epochs that control its user's access.

    The master's limit is not enough, because a retained epoch stays in memory for longer.
    """

    def __init__(self) -> None:
        self._created_at = time.monotonic()
        self._current_at: dict[tuple[DatasetId, EpochNumber], float] = {}
        """The time at which each epoch was last seen to be current."""

    def check(self, epochs: Mapping[DatasetId, EpochNumber], table: RoutingTable) -> None:
        """Raise `EpochRetired` if an epoch may have been replaced over `transaction_hold_ms` ago.

        `epochs` must have been current at some time since this object was created.
        """
        now = time.monotonic()
        for dataset, epoch in epochs.items():
            hold_ms = table.quota_of(dataset.tenant).transaction_hold_ms
            if (serving := table.datasets.get(dataset)) is not None and serving.has_rows_of(epoch):
                self._current_at[dataset, epoch] = now
            elif now - self._current_at.get((dataset, epoch), self._created_at) >= hold_ms / 1000:
                raise EpochRetired(
                    "A dataset that a row policy or view reads has been refreshed. A transaction "
                    f"or cursor can use the replaced epoch for at most {hold_ms} ms "
                    "(transaction_hold_ms). Run ROLLBACK and retry."
                )


class Transaction:
    """The epochs that one transaction has pinned. Thread-safe."""

    def __init__(self, routing: RoutingCache, lock: threading.Lock) -> None:
        self._routing = routing
        self._lock = lock
        self.epochs: dict[DatasetId, EpochNumber] = {}
        """The pinned epoch of each dataset. The dictionary is replaced, never mutated."""
        self.ages: Final = EpochAges()
        self.is_snapshot = False
        """Whether all epochs were pinned at once. A later epoch cannot be read then."""

    def pin(
        self, plan: QueryPlan, planned_on: RoutingTable, apart: Container[DatasetId] = ()
    ) -> bool:
        """Make the rest of the transaction read the same epochs as `plan`.

        The datasets in `apart` are not pinned, because the query names their epochs explicitly.

        Return False if an epoch was replaced before it could be pinned. The caller must then plan
        the query again.

        Raises:
            EpochRetired: If the transaction has already read a dataset at a different epoch, or if
                it is a snapshot and an epoch was published after it.
        """
        if self.is_snapshot and any(
            self._is_later(planned_on.datasets[used.dataset_id]) for used in plan.datasets
        ):
            raise EpochRetired(
                "A dataset was refreshed after the request arrived. A request can use a replaced "
                f"epoch for only {plan.limits.transaction_hold_ms} ms (transaction_hold_ms), and "
                "cannot use a later one. Send the request again."
            )
        read = {
            used.dataset_id: used.epoch for used in plan.datasets if used.dataset_id not in apart
        }
        others = {
            other for dataset in read for other in planned_on.set_of(dataset) if other not in apart
        }
        read = {key: planned_on.datasets[key].epoch for key in others - self.epochs.keys()} | read
        # The lock ensures that the pin is visible to `held` before the gateway reports to the
        # master that it has switched to a newer epoch.
        with self._lock:
            table = self._routing.current()
            for dataset, epoch in read.items():
                pinned, serving = self.epochs.get(dataset), table.datasets.get(dataset)
                if pinned is None and serving is not None and serving.epoch != epoch:
                    return False
                route = planned_on.datasets.get(dataset)
                if (
                    pinned is not None
                    and pinned != epoch
                    and not (route and route.epoch == epoch and route.has_rows_of(pinned))
                ):
                    raise EpochRetired(
                        f"This transaction read {dataset} at epoch {pinned}, which has been "
                        f"replaced by epoch {epoch}. A transaction can use a replaced epoch for "
                        f"only {plan.limits.transaction_hold_ms} ms (transaction_hold_ms). Run "
                        "ROLLBACK and retry, or connect with autocommit."
                    )
            self.epochs = self.epochs | read
        return True

    def _is_later(self, route: DatasetRoute) -> bool:
        pinned = self.epochs.get(route.dataset_id)
        return pinned is None or (route.epoch > pinned and not route.has_rows_of(pinned))


class Transactions:
    """The open transactions of one gateway. Thread-safe."""

    def __init__(self, routing: RoutingCache) -> None:
        self._routing = routing
        self._lock = threading.Lock()
        self._open: weakref.WeakSet[Transaction] = weakref.WeakSet()

    def begin(self) -> Transaction:
        transaction = Transaction(self._routing, self._lock)
        with self._lock:
            self._open.add(transaction)
        return transaction

    def begin_snapshot(self, tenant: TenantId, table: RoutingTable | None = None) -> Transaction:
        """Begin a transaction that pins all of the tenant's epochs in `table` at once.

        The default is the current routing table.
        """
        transaction = Transaction(self._routing, self._lock)
        transaction.is_snapshot = True
        with self._lock:
            routes = (table or self._routing.current()).datasets.of(tenant)
            transaction.epochs = {key: route.epoch for key, route in routes.items()}
            self._open.add(transaction)
        return transaction

    def end(self, transaction: Transaction) -> None:
        with self._lock:
            self._open.discard(transaction)

    def held(self) -> tuple[tuple[DatasetId, EpochNumber], ...]:
        """Return the replaced epochs that open transactions still use."""
        with self._lock:
            read = {pin for transaction in self._open for pin in transaction.epochs.items()}
        return tuple(sorted(read & self._routing.current().retiring.keys())) if read else ()

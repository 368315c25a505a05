"""Read-only transactions: each reads a dataset as it was when it first read it, or one of its set.

The gateway's record names replaced epochs that a transaction still reads, and the master keeps
them for up to the tenant's `transaction_hold_ms`. After that the transaction is refused.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Container

from accel_dask.errors import EpochRetired
from accel_dask.model.ids import DatasetId, EpochNumber
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.routing.cache import RoutingCache


class Transaction:
    """The epochs that one transaction has read. Safe to use from several threads."""

    def __init__(self, routing: RoutingCache, lock: threading.Lock) -> None:
        self._routing = routing
        self._lock = lock
        self.epochs: dict[DatasetId, EpochNumber] = {}
        """Replaced, never changed."""

    def pin(
        self, plan: QueryPlan, planned_on: RoutingTable, apart: Container[DatasetId] = ()
    ) -> bool:
        """Keep to the epochs of `plan` from now on. False: one that is read for the first time was
        replaced while it was planned; plan again. `apart`: the query has named their epochs.

        Raises:
            EpochRetired: the transaction has read a dataset of it at another epoch.
        """
        read = {
            used.dataset_id: used.epoch for used in plan.datasets if used.dataset_id not in apart
        }
        others = {other for dataset in read for other in planned_on.set_of(dataset)}
        read = {key: planned_on.datasets[key].epoch for key in others - self.epochs.keys()} | read
        # Under the lock, so that an epoch which serves now is in `held` before the gateway tells
        # the master that it has seen the switch.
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
                        f"this transaction has read {dataset} at epoch {pinned}, which epoch "
                        f"{epoch} has replaced; memory keeps a replaced epoch for "
                        f"{plan.limits.transaction_hold_ms} ms (transaction_hold_ms). ROLLBACK and "
                        "ask again, or connect with autocommit"
                    )
            self.epochs = self.epochs | read
        return True


class Transactions:
    """The open transactions of one gateway. Safe to use from several threads."""

    def __init__(self, routing: RoutingCache) -> None:
        self._routing = routing
        self._lock = threading.Lock()
        self._open: weakref.WeakSet[Transaction] = weakref.WeakSet()

    def begin(self) -> Transaction:
        transaction = Transaction(self._routing, self._lock)
        with self._lock:
            self._open.add(transaction)
        return transaction

    def end(self, transaction: Transaction) -> None:
        with self._lock:
            self._open.discard(transaction)

    def held(self) -> tuple[tuple[DatasetId, EpochNumber], ...]:
        """Replaced epochs that transactions read."""
        with self._lock:
            read = {pin for transaction in self._open for pin in transaction.epochs.items()}
        return tuple(sorted(read & self._routing.current().retiring.keys())) if read else ()

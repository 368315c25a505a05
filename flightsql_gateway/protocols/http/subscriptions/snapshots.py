"""The epochs and definitions of one tenant at one moment."""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.routing import DatasetRoute, RoutingTable
from flightsql_gateway.routing.transactions import Transaction, Transactions

Versions = Mapping[DatasetId, Hashable]
"""A value for each dataset that changes whenever a query on it can have a different result."""


class Snapshot:
    """The epochs and definitions that are used to compute all tiles of one dashboard update.

    The method `pinned` must be called from the event loop's thread.
    """

    def __init__(self, tenant: TenantId, table: RoutingTable, previous: Snapshot | None) -> None:
        routes = table.datasets.of(tenant)
        self._tenant = tenant
        self.table: Final = table
        self.epochs: Final = {key: route.epoch for key, route in routes.items()}
        self.versions: Final[Versions] = {key: _version(route) for key, route in routes.items()}
        self._definitions: tuple[object, ...] = (
            id(table.access_of(tenant)),  # `table` keeps the object alive.
            table.quota_of(tenant),
            frozenset(table.declared.of(tenant)),
            {key: route.columns for key, route in routes.items()},
        )
        self.definitions: object = object()
        """A token that is replaced when the roles, views, quota, tables or columns change."""
        if previous is not None and previous._definitions == self._definitions:  # noqa: SLF001
            self.definitions = previous.definitions
        self._transaction: Transaction | None = None
        self._readers = 0

    def is_same(self, other: Snapshot) -> bool:
        """Return whether every repeatable query has the same result in both snapshots."""
        return self.definitions is other.definitions and self.versions == other.versions

    @contextmanager
    def pinned(self, transactions: Transactions) -> Iterator[Transaction]:
        """Yield a transaction that reads this snapshot's epochs, even after a publish.

        The transaction is open only while tiles run, so an idle subscription retains no epoch.
        """
        if self._transaction is None:
            self._transaction = transactions.begin_snapshot(self._tenant, self.table)
        transaction = self._transaction
        self._readers += 1
        try:
            yield transaction
        finally:
            self._readers -= 1
            if not self._readers:
                transactions.end(transaction)
                self._transaction = None


def _version(route: DatasetRoute) -> Hashable:
    return route.epoch, route.disabled_rollups

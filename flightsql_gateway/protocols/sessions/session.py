"""One connection's way to the query service, in a transaction or outside of one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import pyarrow as pa

from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result import Answer
from flightsql_gateway.pipeline.service import QueryService
from flightsql_gateway.routing.pins import Pins, check_names, seen_by, split_as_of
from flightsql_gateway.routing.transactions import Transaction


class Session:
    """Outside of a transaction it holds nothing."""

    def __init__(self, service: QueryService, principal: Principal) -> None:
        self.principal: Final = principal
        self._service = service
        self._transaction: Transaction | None = None

    @property
    def in_transaction(self) -> bool:
        return self._transaction is not None

    def begin(self) -> None:
        """Begin a read-only transaction; an open one goes on."""
        self._transaction = self._transaction or self._service.transactions.begin()

    def end(self) -> None:
        """COMMIT or ROLLBACK, which are the same where nothing is written."""
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            self._service.transactions.end(transaction)

    close = end

    def routing(self, pins: Pins = ()) -> RoutingTable:
        """The datasets as the next query would find them."""
        table = self._service.planner.routing.current()
        return seen_by(table, self.principal.tenant, pins, self._transaction)[0]

    def split_as_of(self, sql: str) -> tuple[str, Pins]:
        """As `split_as_of`; raises `UnknownTable` if the clause names none of the tenant's."""
        sql, pins = split_as_of(sql)
        if pins:
            check_names(self.routing(), self.principal.tenant, pins)
        return sql, pins

    def run(self, query: Query, is_cancelled: Callable[[], bool]) -> Answer:
        """As `QueryService.run`; raises `EpochRetired` if the transaction's epochs are gone."""
        return self._service.run(self._within(query), is_cancelled)

    def check(self, query: Query) -> None:
        """As `Descriptions.check`."""
        self._service.descriptions.check(self._within(query))

    def describe(
        self, query: Query, is_cancelled: Callable[[], bool]
    ) -> tuple[QueryPlan, pa.Schema]:
        """As `Descriptions.describe`."""
        return self._service.descriptions.describe(self._within(query), is_cancelled)

    def _within(self, query: Query) -> Query:
        transaction = self._transaction
        return query if transaction is None else replace(query, transaction=transaction)

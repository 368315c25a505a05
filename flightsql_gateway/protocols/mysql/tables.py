"""Finds the tables that one statement names, and remembers which it found."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from accel_dask.errors import StaleEpoch, UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded, quoted
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.type_names import enum_labels
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.sql_dialects.mysql.parse import refused
from accel_dask.sql_dialects.mysql.scope import Output, Relation
from flightsql_gateway.pipeline.catalog.tables import visible_routes
from flightsql_gateway.pipeline.requests.query import CatalogFlavor, Query
from flightsql_gateway.protocols.mysql.columns import sql_type
from flightsql_gateway.protocols.mysql.information_schema import FLAVOR, Row, metadata_table
from flightsql_gateway.protocols.sessions.session import Session
from flightsql_gateway.routing.pins import Pins

METADATA = "information_schema"


def _output(column: Column) -> Output:
    enum = column.type if enum_labels(column.type) and not column.is_ordered else ""
    return Output(column.name, quoted(column.name), sql_type(column.type), enum)


class Tables:
    def __init__(
        self,
        session: Session,
        database: str,
        session_rows: Callable[[str], Iterable[Row]],
        pins: Pins,
    ) -> None:
        """`database`: the current one. `session_rows`: as `metadata_table` takes them, by table."""
        self.pins = pins
        self._session = session
        self._database = database
        self._session_rows = session_rows
        self._routes = visible_routes(session.routing(pins), session.principal.tenant)
        self._read: dict[DatasetId, DatasetRoute] = {}
        self._reads_metadata = False

    def route(self, database: str, name: str) -> DatasetRoute:
        """Raises `UnknownTable` or `NotResident`."""
        principal, database = self._session.principal, database or self._database
        if folded(database) != folded(principal.tenant):
            raise UnknownTable(
                f"tenant {principal.tenant} has no table {f'{database}.{name}'[:130]!r}"
            )
        for route in self._routes:
            if folded(route.dataset_id.name) == folded(name):
                return route
        # The planner knows why: a name like it, or a publish that failed.
        self._session.check(Query(sql=f"SELECT * FROM {quoted(name)}", principal=principal))
        raise UnknownTable(f"tenant {principal.tenant} has no table {name[:64]!r}")

    def relation(self, database: str, name: str) -> Relation:
        if folded(database or self._database) == METADATA:
            self._reads_metadata = True
            return metadata_table(folded(name), self._session_rows(folded(name)))
        route = self.route(database, name)
        self._read[route.dataset_id] = route
        return Relation(
            f"{quoted(route.dataset_id.tenant)}.{quoted(route.dataset_id.name)}",
            tuple(map(_output, route.columns)),
        )

    def catalog(self) -> CatalogFlavor | None:
        """The catalog that answers the statement; None: an executor does."""
        if self._reads_metadata and self._read:
            raise refused("a query of both information_schema and a dataset", "send two")
        return FLAVOR if self._reads_metadata or not self._routes else None

    def check_unchanged(self, plan: QueryPlan) -> None:
        """A translation holds for the types that it was made for."""
        for route in plan.routes:
            before = self._read.get(route.dataset_id, route)
            if (
                route.epoch != before.epoch
                and route.table == before.table
                and route.columns != before.columns
            ):
                raise StaleEpoch(f"the columns of {route.dataset_id} have just changed; ask again")

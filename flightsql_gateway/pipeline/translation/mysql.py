"""Translates MySQL statements, and resolves their table names to the tenant's datasets."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property, lru_cache
from typing import Final, NamedTuple

import pyarrow as pa

from accel_dask.errors import StaleEpoch, UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.system_tables import SYSTEM_DATABASE, system_table
from accel_dask.query_planner.distribute.summaries import SUMMARY_COLUMNS
from accel_dask.sql.compose import Sql, identifier
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.commands import parse_command
from accel_dask.sql.frontends.mysql.information_schema import (
    METADATA,
    SYSTEM_SCHEMAS,
    Row,
    catalog_setup,
    metadata_table,
)
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.scope import Context, Output, Relation
from accel_dask.sql.frontends.mysql.translator import Description
from accel_dask.sql.frontends.mysql.values import INTEGER, TEXT, Constant, decimal
from accel_dask.sql.frontends.mysql.variables import NO_LIMIT, SERVER_VERSION, Variables
from accel_dask.sql.types import Kind, Type
from accel_dask.wire.arrow_types import result_arrow_type
from flightsql_gateway.pipeline.catalog.tables import visible_routes
from flightsql_gateway.pipeline.requests.query import CatalogFlavor
from flightsql_gateway.pipeline.requests.request import Translation, TranslationContext
from flightsql_gateway.pipeline.translation.summaries import summary_of

_USER_FUNCTIONS: Final = ("USER", "CURRENT_USER", "SESSION_USER", "SYSTEM_USER")
_CATALOG: Final = CatalogFlavor("mysql", catalog_setup)
_PLAN: Final = (Output("plan", "plan", TEXT),)
_TYPES: Final = {Kind.TEXT: TEXT, Kind.INTEGER: INTEGER, Kind.DECIMAL: decimal(2)}
_SUMMARY: Final = tuple(Output(n, n, _TYPES[kind.kind]) for n, kind in SUMMARY_COLUMNS.items())


class MySqlDialect(NamedTuple):
    """The MySQL dialect, with the variables and parameter values of one session."""

    variables: Variables
    database: str
    values: Sequence[Constant] | None = ()
    """The values of the `?` parameters. None if the statement is being described but not run."""
    connection_id: int = 0
    session_rows: Callable[[str], Iterable[Row]] = lambda _: ()
    """Returns the session-specific rows of an information_schema table."""

    @property
    def name(self) -> str:
        return "mysql"

    def translate(self, text: str, context: TranslationContext) -> Translation[Description]:
        tables = Tables(self, context)
        query, explain, is_summary, is_show = parse_command(text, context.principal, tables.route)
        translator, session = context.translators.mysql, tables.session_context()
        if self.values is None:
            count, columns = translator.describe(query, session, context.compile_lock)
            columns = _PLAN if explain else _SUMMARY if is_summary else columns
            return Translation("", Description(count, columns))
        limit = NO_LIMIT if is_show or is_summary else self.variables.number("sql_select_limit")
        rows = translator.translate(query, session, self.values, limit, context.compile_lock)
        if explain:
            rows = Relation(rows.sql, _PLAN)
        elif is_summary:
            names = [(column.engine_name, column.name) for column in rows.columns]
            rows = Relation(summary_of(rows.sql, names), _SUMMARY)
        description = Description(len(self.values), rows.columns)
        varies = tables.has_read_session
        if rows.constants is not None:
            row = _row(rows.constants, rows.columns)
            return Translation(rows.sql, description, constants=row, reads_clock=varies)
        return Translation(
            rows.sql,
            description,
            tables.catalog(),
            verify=tables.check_unchanged,
            explain=explain,
            reads_clock=varies,
            system_tables=tables.system_tables,
        )


class Tables:
    """Resolves the table names of one statement, and records which datasets it reads."""

    def __init__(self, dialect: MySqlDialect, context: TranslationContext) -> None:
        self._dialect = dialect
        self._context = context
        self._read: dict[DatasetId, DatasetRoute] = {}
        self._reads_metadata = self._reads_id = False
        self._now: dt.datetime | None = None
        self.system_tables: tuple[str, ...] = ()

    @property
    def has_read_session(self) -> bool:
        """Whether the translation depends on the time, or on the session's ID or catalog rows."""
        return self._now is not None or self._reads_metadata or self._reads_id

    def _connection_id(self) -> int:
        self._reads_id = True
        return self._dialect.connection_id

    def now(self) -> dt.datetime:
        """Return the time of the statement in UTC. Every call returns the same value."""
        if self._now is None:
            self._now = self._context.now()
        return self._now

    @cached_property
    def _routes(self) -> list[DatasetRoute]:
        return visible_routes(self._context.routing(), self._context.principal.tenant)

    def session_context(self) -> Context:
        """Return the session's context for the MySQL translator.

        The translator calls back into this object to resolve table names.
        """
        dialect = self._dialect
        return Context(
            table=self.relation,
            variable=dialect.variables.get,
            facts={
                **dict.fromkeys(_USER_FUNCTIONS, f"{self._context.principal.user}@%"),
                **dict.fromkeys(["DATABASE", "SCHEMA"], dialect.database),
                "VERSION": SERVER_VERSION,
            },
            now=self.now,
            connection_id=self._connection_id,
            parameters={},
            check=self._context.compile_lock.check,
        )

    def route(self, database: str, name: str) -> DatasetRoute:
        """Return the dataset `database.name`.

        Raises:
            UnknownTable: If the tenant has no such dataset.
            NotResident: If the dataset has never been loaded.
        """
        tenant, database = self._context.principal.tenant, database or self._dialect.database
        if folded(database) != folded(tenant):
            raise UnknownTable(f"Tenant {tenant} has no table {f'{database}.{name}'[:130]!r}.")
        wanted = folded(name)
        for route in self._routes:
            if folded(route.dataset_id.name) == wanted:
                return route
        self._context.check_dataset(name)
        raise UnknownTable(f"Tenant {tenant} has no table {name[:64]!r}.")

    def relation(self, database: str, name: str) -> Relation:
        schema = folded(database or self._dialect.database)
        is_own = schema == folded(self._context.principal.tenant)
        if schema == METADATA or (schema in SYSTEM_SCHEMAS and not is_own):
            self._reads_metadata = True
            return metadata_table(folded(name), self._dialect.session_rows(folded(name)), schema)
        if system := system_table(self._context.principal.tenant, folded(database), folded(name)):
            self._reads_metadata = True
            self.system_tables = tuple(sorted({*self.system_tables, system.name}))
            sql = Sql("{}.{}", SYSTEM_DATABASE, identifier(system.name))
            return Relation(sql, _outputs(system.columns))
        route = self.route(database, name)
        self._read[route.dataset_id] = route
        sql = Sql("{}.{}", identifier(route.dataset_id.tenant), identifier(route.dataset_id.name))
        return Relation(sql, _outputs(route.columns))

    def catalog(self) -> CatalogFlavor | None:
        """Return the MySQL system catalog if the statement must run in a catalog process.

        Return None if the statement runs on an executor.
        """
        if self._reads_metadata and self._read:
            raise refused(
                "a query that combines a dataset with information_schema or a system table",
                "send two separate queries",
            )
        return _CATALOG if self._reads_metadata or not self._routes else None

    def check_unchanged(self, routes: Sequence[DatasetRoute]) -> None:
        """Raise StaleEpoch if a dataset's columns have changed since the translation."""
        for route in routes:
            before = self._read.get(route.dataset_id, route)
            if route.table == before.table and route.columns != before.columns:
                raise StaleEpoch.of_columns(route.dataset_id.name)


@lru_cache(maxsize=256)
def _outputs(columns: tuple[Column, ...]) -> tuple[Output, ...]:
    return tuple(map(_output, columns))


def _output(column: Column) -> Output:
    enum = column.type if Type.of(column.type).labels and not column.is_ordered else ""
    return Output(column.name, identifier(column.name), sql_type(column.type), enum)


def _row(values: Sequence[Constant], columns: Sequence[Output]) -> pa.RecordBatch:
    pairs = zip(values, columns, strict=True)
    arrays = [pa.array([value], result_arrow_type(column.type.engine)) for value, column in pairs]
    return pa.record_batch(arrays, [column.engine_name for column in columns])

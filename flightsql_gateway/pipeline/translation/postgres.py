"""Translates PostgreSQL statements, and resolves their table names to the tenant's datasets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa
from msgspec import structs

from accel_dask.errors import StaleEpoch, UnknownTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.distribute.summaries import SUMMARY_COLUMNS
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.catalog.contents import catalog_setup
from accel_dask.sql.frontends.postgres.settings import Settings
from accel_dask.sql.frontends.postgres.translate.context import Context, Parameters
from accel_dask.sql.frontends.postgres.translate.scope import name_hint
from accel_dask.sql.frontends.postgres.types import Field
from accel_dask.sql.types import Kind
from flightsql_gateway.pipeline.requests.query import CatalogFlavor
from flightsql_gateway.pipeline.requests.request import Translation, TranslationContext
from flightsql_gateway.pipeline.translation.summaries import summary_of

_CATALOG: Final = CatalogFlavor("postgres", catalog_setup)
_PLAN: Final = (Field("QUERY PLAN", types.TEXT),)
_TYPES: Final = {Kind.TEXT: types.TEXT, Kind.INTEGER: types.INT8, Kind.DECIMAL: types.numeric(2, 9)}
_SUMMARY: Final = tuple(Field(name, _TYPES[kind.kind]) for name, kind in SUMMARY_COLUMNS.items())


class PostgresDialect(NamedTuple):
    """The PostgreSQL dialect, with the settings and parameters of one session."""

    settings: Settings
    parameters: Parameters
    """The statement's parameters. The translator infers their types and stores them here."""
    process_id: int = 0
    command: str = ""
    """`EXPLAIN`, `EXPLAIN ANALYZE` or `SUMMARIZE`, if one of them is applied to the query."""

    @property
    def name(self) -> str:
        return "postgres"

    def translate(self, text: str, context: TranslationContext) -> Translation[tuple[Field, ...]]:
        session, varies = self.session_context(context), False

        def process_id() -> int:
            nonlocal varies
            varies = True
            return self.process_id

        session.process_id = process_id
        result = context.translators.postgres.translate(text, session, context.compile_lock)
        if self.command == "SUMMARIZE":
            names = [(f"_{n}", column.name) for n, column in enumerate(result.columns, 1)]
            sql = summary_of(result.sql, names)
            result = structs.replace(result, sql=sql, columns=_SUMMARY, row=None)
        elif self.command:
            catalog = _CATALOG if result.reads_catalog else None
            return Translation(
                result.sql,
                _PLAN,
                catalog,
                reads_clock=varies,
                explain=self.command,
                system_tables=result.system_tables,
            )
        if result.row is not None:
            values = [pa.array([value], pa.string()) for value in result.row]
            row = pa.record_batch(values, [column.name for column in result.columns])
            return Translation(result.sql, result.columns, constants=row, reads_clock=varies)
        # A tenant without data has no executor, so its catalog process evaluates the statement.
        has_executor = session.datasets or context.routing().datasets.of(context.principal.tenant)
        return Translation(
            result.sql,
            result.columns,
            catalog=_CATALOG if result.reads_catalog or not has_executor else None,
            verify=partial(_check_unchanged, context, session.datasets),
            reads_clock=varies,
            system_tables=result.system_tables,
        )

    def session_context(self, context: TranslationContext) -> Context:
        """Return the session state that the translator needs for one statement."""
        return Context(
            principal=context.principal,
            settings=self.settings,
            process_id=lambda: self.process_id,
            columns_of=partial(_columns_of, context),
            parameters=self.parameters,
            check=context.compile_lock.check,
        )


def _columns_of(context: TranslationContext, name: str) -> Sequence[Column]:
    tenant, table = context.principal.tenant, context.routing()
    dataset = DatasetId(tenant, name)
    route = table.datasets.get(dataset) or table.fallbacks.get(dataset)
    if route is not None:
        return route.columns
    if dataset in table.declared:
        context.check_dataset(name)
    known = [key.name for key in table.declared.of(tenant)]
    raise UnknownTable(
        f'relation "{name}" does not exist in tenant {tenant}{name_hint(name, known)}'
    )


def _check_unchanged(
    context: TranslationContext,
    assumed: Mapping[str, Sequence[Column]],
    routes: Sequence[DatasetRoute],
) -> None:
    """Raise StaleEpoch if a dataset's columns have changed since the translation."""
    planned = {route.dataset_id.name: route.columns for route in routes}
    for name, columns in assumed.items():
        current = planned.get(name) or _columns_of(context, name)
        if current is not columns and _signature(current) != _signature(columns):
            raise StaleEpoch.of_columns(name)


def _signature(columns: Sequence[Column]) -> list[tuple[str, str]]:
    return [(column.name, column.type) for column in columns]

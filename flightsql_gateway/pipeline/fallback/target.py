"""Compiles a validated statement into one query for a fallback engine. Performs no I/O."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pyarrow as pa

from accel_dask.connectors.olap.settings import EngineSettings, engine_settings
from accel_dask.connectors.registry import capabilities_of
from accel_dask.errors import NotPortable
from accel_dask.model.ids import TenantId
from accel_dask.model.routing import FallbackRoute, RoutingTable
from accel_dask.sql.fallback import literals
from accel_dask.sql.fallback.compile import PortableQuery, compile_portable
from accel_dask.sql.fallback.dialects import dialect_named
from accel_dask.sql.fallback.engine_choice import (
    engine_table,
    uses_time_travel,
    writer_of,
)
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.fallback.tree import Node
from accel_dask.sql.fallback.write import EngineTable, Writer
from accel_dask.sql.tree import ParsedQuery
from accel_dask.wire.arrow_types import result_arrow_type
from flightsql_gateway.pipeline.fallback.request import FallbackRequest, fallback_routes
from flightsql_gateway.pipeline.requests.query import Query


@dataclass(frozen=True, slots=True)
class Target:
    """A compiled query and the fallback engine that runs it."""

    tenant: TenantId
    settings: EngineSettings
    dialect: str
    sql: str
    schema: pa.Schema
    query: PortableQuery
    tables: tuple[tuple[FallbackRoute, EngineTable, str], ...]
    """The tables that the query reads, one for each dataset.

    Each entry has three parts: the dataset's route, the table in the fallback engine, and the SQL
    for that table.
    """
    is_pinned: bool
    """Whether the fallback engine reads the same snapshots that are served from memory."""

    @property
    def key(self) -> tuple[object, ...]:
        """A key that identifies the query. Queries with equal keys have the same result."""
        return (
            self.tenant,
            self.settings,
            self.dialect,
            self.sql,
            self.schema.serialize().to_pybytes(),
        )

    @property
    def description(self) -> str:
        """Text for receipts that names the fallback engine and the snapshot that it reads."""
        pinned = "as of the served snapshot" if self.is_pinned else "current data, not pinned"
        return f"{self.settings}, {self.dialect}; {pinned}"


def target_of(request: FallbackRequest, table: RoutingTable) -> Target:
    """Compile the request's statement for the fallback engine of its datasets.

    Raises:
        NotPortable: If the fallback engine might return a different result than DuckDB.
        ConfigError: If a dataset's fallback is configured incorrectly.
    """
    query, parsed = request.query, request.statement
    routes = fallback_routes(parsed, query.principal.tenant, table)
    if not routes:
        raise NotPortable("The query reads a table that has no fallback engine.")
    parameters = _parameters(query, parsed)
    engines = {_engine_of(route) for route in routes}
    if len(engines) > 1:
        raise NotPortable(
            "The query's datasets have different fallback engines: "
            + ", ".join(sorted(f"{settings} ({dialect})" for settings, dialect in engines))
        )
    settings, dialect = engines.pop()
    tables = {
        id(reference.node): Table(route.dataset_id, route.columns, route.row_filter)
        for reference, route in zip(parsed.tables, routes, strict=True)
    }
    portable = compile_portable(parsed, tables, parameters)
    writer = dialect_named(dialect)
    by_dataset = {route.dataset_id: route for route in routes}
    named = {key: _table_of(route, writer) for key, route in by_dataset.items()}
    write = writer(named)
    return Target(
        tenant=query.principal.tenant,
        settings=settings,
        dialect=dialect,
        sql=write.write(portable.query),
        schema=pa.schema(
            [
                pa.field(output.name, result_arrow_type(str(output.type)))
                for output in portable.outputs
            ]
        ),
        query=portable,
        tables=tuple(
            (route, named[key], write.table(named[key])) for key, route in by_dataset.items()
        ),
        is_pinned=all(one.snapshot is not None for one in named.values()),
    )


def _engine_of(route: FallbackRoute) -> tuple[EngineSettings, str]:
    settings = engine_settings(route.spec, f"dataset {route.dataset_id}")
    return settings, writer_of(route.spec, route.dataset_id).name


def _table_of(route: FallbackRoute, writer: type[Writer]) -> EngineTable:
    is_iceberg = capabilities_of(route.connector).has_iceberg_snapshots
    return engine_table(
        route.spec,
        route.dataset_id,
        route.source_table,
        route.snapshot_id.snapshot if route.snapshot_id else None,
        route.names_in_snapshot,
        pins=uses_time_travel(
            route.spec, route.dataset_id, writer, has_iceberg_snapshots=is_iceberg
        ),
    )


def _parameters(query: Query, parsed: ParsedQuery) -> list[Node]:
    """Return the query's parameter values as literal nodes of the syntax tree.

    Raises:
        NotPortable: If a value has a type that cannot be sent to a fallback engine.
    """
    if not query.parameters:
        return [literals.null()] * parsed.parameters if query.describe_only else []
    row = pa.ipc.open_stream(query.parameters).read_all()
    return [_value_node(column[0].as_py(), column.type) for column in row.columns]


def _value_node(value: Any, kind: pa.DataType) -> Node:
    if value is None:
        return literals.null()
    match value:
        case bool():
            return literals.boolean(value)
        case int():
            return literals.integer(value)
        case float() if pa.types.is_float64(kind):
            return literals.double(value)
        case str():
            return literals.text(value)
        case dt.datetime():
            read = literals.timestamp_of if value.tzinfo is None else literals.instant_of
            return read(value.isoformat(" ", "microseconds"))
        case dt.date():
            return literals.date_of(value.isoformat())
        case Decimal() if value.is_finite():
            sign = literals.negated if value < 0 else _same
            return sign(literals.number(f"{abs(value):f}"))
        case _:
            raise NotPortable(f"A parameter of type {kind} cannot be sent to the fallback engine.")


def _same(node: Node) -> Node:
    return node

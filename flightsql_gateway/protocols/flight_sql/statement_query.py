"""CommandStatementQuery, and the tickets that it gives out."""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.protocols.flight_sql import messages
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.protocols.flight_sql.handles import StatementHandle, issue
from flightsql_gateway.protocols.flight_sql.metadata.get_tables import annotated


def handle_of(command: Any, request: FlightCall) -> StatementHandle:
    return StatementHandle(tenant=request.principal.tenant, sql=command.query)


def ticket(handle: StatementHandle, request: FlightCall) -> bytes:
    """The ticket for a statement that the gate lets through. The query is planned when the
    ticket is redeemed, on the routing table of that moment."""
    request.pipeline.check(_request(handle, request), request.is_cancelled)
    signed = issue(handle, request.handle_key)
    return messages.wrap(messages.new("TicketStatementQuery", statement_handle=signed))


def describe(handle: StatementHandle, request: FlightCall) -> tuple[QueryPlan, pa.Schema]:
    """The plan, and the exact schema of the answer."""
    return request.pipeline.describe(_request(handle, request), request.is_cancelled)


def annotated_schema(handle: StatementHandle, request: FlightCall) -> pa.Schema:
    """Return the schema of the result, with the metadata of the dataset columns that it copies."""
    _, schema = describe(handle, request)
    query, _ = request.pipeline.translate(_request(handle, request), request.is_cancelled)
    return annotated(schema, request.pipeline.planner.lineage(query))


def run(handle: StatementHandle, request: FlightCall) -> QueryResult:
    return request.pipeline.run(_request(handle, request), request.is_cancelled)


def _request(handle: StatementHandle, request: FlightCall) -> Request[None]:
    return Request(
        principal=request.principal,
        dialect=DUCKDB,
        text=handle.sql,
        parameters=handle.parameters,
        parameter_count=handle.parameter_count,
        options=request.options,
        transaction=request.session.transaction,
    )

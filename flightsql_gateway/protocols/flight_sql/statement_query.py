"""CommandStatementQuery, and the tickets that it gives out."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pyarrow as pa

from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.result import Answer
from flightsql_gateway.protocols.flight_sql import messages
from flightsql_gateway.protocols.flight_sql.handles import StatementHandle, issue
from flightsql_gateway.protocols.flight_sql.metadata.get_tables import annotated
from flightsql_gateway.protocols.flight_sql.request import Request


def handle_of(command: Any, request: Request) -> StatementHandle:
    return StatementHandle(tenant=request.principal.tenant, sql=command.query)


def ticket(handle: StatementHandle, request: Request) -> bytes:
    """The ticket for a statement that the gate lets through. The query is planned when the
    ticket is redeemed, on the routing table of that moment."""
    request.session.check(_query(handle, request))
    signed = issue(handle, request.handle_key)
    return messages.wrap(messages.new("TicketStatementQuery", statement_handle=signed))


def describe(handle: StatementHandle, request: Request) -> tuple[QueryPlan, pa.Schema]:
    """The plan, and the exact schema of the answer."""
    return request.session.describe(_query(handle, request), request.is_cancelled)


def annotated_schema(handle: StatementHandle, request: Request) -> pa.Schema:
    """Return the schema of the result, with the metadata of the dataset columns that it copies."""
    _, schema = describe(handle, request)
    return annotated(schema, request.service.planner.lineage(_query(handle, request)))


def run(handle: StatementHandle, request: Request) -> Answer:
    return request.session.run(_query(handle, request), request.is_cancelled)


def _query(handle: StatementHandle, request: Request) -> Query:
    (sql, pins), options = request.session.split_as_of(handle.sql), request.options
    return Query(
        sql=sql,
        principal=request.principal,
        parameters=handle.parameters,
        parameter_count=handle.parameter_count,
        options=replace(options, pins=(*options.pins, *pins)) if pins else options,
    )

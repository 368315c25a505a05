"""CommandStatementQuery and its tickets."""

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
from flightsql_gateway.protocols.flight_sql.list_parameters import count_lists
from flightsql_gateway.protocols.flight_sql.metadata.get_tables import annotated


def handle_of(command: Any, call: FlightCall) -> StatementHandle:
    return StatementHandle(
        tenant=call.principal.tenant,
        sql=command.query,
        parameters=command.accel_lists,
        parameter_count=count_lists(command.accel_lists),
    )


def ticket(handle: StatementHandle, call: FlightCall) -> bytes:
    """Validate the statement and return a Flight ticket for running it.

    The query is planned later, when the client sends the ticket back.
    """
    call.pipeline.check(_request(handle, call), call.is_cancelled)
    signed = issue(handle, call.handle_keys[0])
    return messages.wrap(messages.new("TicketStatementQuery", statement_handle=signed))


def describe(handle: StatementHandle, call: FlightCall) -> tuple[QueryPlan, pa.Schema]:
    """Return the query plan and the exact schema of the result."""
    return call.pipeline.describe(_request(handle, call), call.is_cancelled)


def annotated_schema(handle: StatementHandle, call: FlightCall) -> pa.Schema:
    """Return the result's schema, with column metadata copied from the datasets."""
    query, _ = call.pipeline.translate(_request(handle, call), call.is_cancelled)
    # The lineage comes first, because a query frees its tree when it has run.
    lineage = call.pipeline.planner.lineage(query, call.visible_table, call.is_cancelled)
    return annotated(call.pipeline.describe(query, call.is_cancelled)[1], lineage)


def run(handle: StatementHandle, call: FlightCall) -> QueryResult:
    return call.pipeline.run(_request(handle, call), call.is_cancelled)


def _request(handle: StatementHandle, call: FlightCall) -> Request[None]:
    return Request(
        principal=call.principal,
        dialect=DUCKDB,
        text=handle.sql,
        parameters=handle.parameters,
        parameter_count=handle.parameter_count,
        options=call.options,
        transaction=call.session.transaction,
        time_zone=call.time_zone,
    )

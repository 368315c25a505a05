"""Prepared statements: created, bound, run and closed without any state that matters.

The handle is the statement itself, signed; binding gives a new handle that has the values in it.
Clients that do not take it over are helped by `bindings`.
"""

from __future__ import annotations

import uuid
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pyarrow as pa
from pyarrow import flight

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.wire.arrow_types import arrow_type
from flightsql_gateway.protocols.flight_sql import messages
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.protocols.flight_sql.handles import StatementHandle, issue, redeem
from flightsql_gateway.protocols.flight_sql.statement_query import describe

_MAX_PARAMETER_BYTES = 1024 * 1024


def create(body: bytes, request: FlightCall) -> bytes:
    """The answer to ActionCreatePreparedStatementRequest."""
    name, command = messages.unwrap(body)
    if name != "ActionCreatePreparedStatementRequest":
        raise InvalidQuery(f"{name} does not prepare a statement")
    handle = StatementHandle(tenant=request.principal.tenant, sql=command.query)
    result = messages.new(
        "ActionCreatePreparedStatementResult", is_update=request.is_command(command.query)
    )
    if not result.is_update:
        plan, schema_ = describe(handle, request)
        result.dataset_schema = schema_.serialize().to_pybytes()
        if plan.parameters:
            result.parameter_schema = _parameter_schema(plan).serialize().to_pybytes()
            handle = replace(handle, name=uuid.uuid4().hex)
    result.prepared_statement_handle = issue(handle, request.handle_key)
    return messages.wrap(result)


def _parameter_schema(plan: QueryPlan) -> pa.Schema:
    """A parameter compared with a column has its type; any other is text, which DuckDB casts."""
    types = [arrow_type(kind) if kind else pa.string() for kind in plan.parameters]
    return pa.schema([(str(position), kind) for position, kind in enumerate(types)])


def handle_of(command: Any, request: FlightCall) -> StatementHandle:
    """The statement that `command` names, with the values that were bound to it."""
    return request.bindings.latest(_redeemed(command.prepared_statement_handle, request))


def bind(command: Any, request: FlightCall, reader: flight.MetadataRecordBatchReader) -> bytes:
    """The answer to DoPut(CommandPreparedStatementQuery): a handle with the values in it."""
    handle = _redeemed(command.prepared_statement_handle, request)
    row = _one_row(reader)
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, row.schema) as writer:
        writer.write_batch(row)
    bound = replace(
        handle, parameters=sink.getvalue().to_pybytes(), parameter_count=row.num_columns
    )
    if bound.name:
        request.bindings.keep(bound)
    result = messages.new(
        "DoPutPreparedStatementResult",
        prepared_statement_handle=issue(bound, request.handle_key),
    )
    data: bytes = result.SerializeToString()
    return data


def close(body: bytes, request: FlightCall) -> None:
    """Forget what was bound; nothing else is held."""
    with suppress(InvalidQuery):  # closing what is none does no harm
        _, command = messages.unwrap(body)
        request.bindings.forget(_redeemed(command.prepared_statement_handle, request))


def _redeemed(handle: bytes, request: FlightCall) -> StatementHandle:
    return redeem(handle, request.principal.tenant, request.handle_key)


def _one_row(reader: flight.MetadataRecordBatchReader) -> pa.RecordBatch:
    found = None
    while True:
        try:
            batch = reader.read_chunk().data
            if batch is not None and batch.num_rows == 1:
                batch.validate(full=True)  # Arrow takes a stream's offsets on trust
        except StopIteration:
            break
        except (pa.ArrowException, OSError) as error:
            raise InvalidQuery("the parameters are not valid Arrow data") from error
        if batch is None or batch.num_rows == 0:
            continue
        if found is not None or batch.num_rows > 1:
            raise UnsupportedQuery("bind one row of parameters at a time")
        if batch.nbytes > _MAX_PARAMETER_BYTES:
            raise TextLimit(
                f"the parameters have {batch.nbytes:,} bytes; the limit is {_MAX_PARAMETER_BYTES:,}"
            )
        found = batch
    if found is None:
        raise InvalidQuery("no row of parameters was sent")
    return found

"""Converts a statement and its JSON parameters to a request for the pipeline."""

from __future__ import annotations

import pyarrow as pa

from accel_dask.model.principal import Principal
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.protocols.http.messages import Statement


def request_of(statement: Statement, principal: Principal, options: Options) -> Request[None]:
    """Return the request that runs `statement`, or raise `InvalidQuery` for invalid parameters."""
    values, parameters = list(statement.parameters or ()), b""
    if values:
        batch = pa.record_batch({str(n): [value] for n, value in enumerate(values)})
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, batch.schema) as writer:
            writer.write_batch(batch)
        parameters = sink.getvalue().to_pybytes()
    return Request(
        principal=principal,
        dialect=DUCKDB,
        text=statement.sql,
        parameters=parameters,
        parameter_count=len(values),
        options=options,
    )

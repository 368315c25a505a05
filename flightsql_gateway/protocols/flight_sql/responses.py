"""Streams a query result over Flight, and then sends the query's receipt in a trailer."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from typing import Final

import pyarrow as pa
from msgspec import structs
from pyarrow import flight

from accel_dask.errors import AccelError
from accel_dask.model.codec import encode
from accel_dask.query_planner.plan import FragmentKind
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.flight_sql import handshake
from flightsql_gateway.protocols.flight_sql.refusals import refusal

log = logging.getLogger(__name__)

_SMALL_ROWS: Final = 4096
_SMALL_BYTES: Final = 256 * 1024
_RECEIPT_TRAILER: Final = "x-accel-receipt"
"""The gRPC trailer that contains the query's receipt as JSON. It is sent only if the result is
complete.
"""
_TRAILER_PARTS: Final = 16
"""The maximum number of query parts to list in the receipt trailer.

If a query has more parts, the trailer lists none. Clients can fetch the full list with
`accel.receipts`.
"""


def stream_of(result: QueryResult, context: flight.ServerCallContext) -> flight.FlightDataStream:
    """Return a Flight stream of `result`. The caller must close `result` when the call ends."""
    batches = _first_batches(result)
    if batches and batches[-1] is None:  # The result is complete, so Arrow sends it without Python.
        send_receipt(result.summary, context)
        return flight.RecordBatchStream(pa.Table.from_batches(batches[:-1], result.schema))
    return flight.GeneratorStream(result.schema, _batches(result, context, batches))


def _first_batches(result: QueryResult) -> list[pa.RecordBatch | None]:
    """Read the first batches of `result`, so that a small result can be sent in one piece.

    Executors fill every batch except the last. A small first batch is therefore probably the last
    one, and a second read checks this. The list ends with None if the result is complete.
    """
    fragments = result.plan.fragments
    if not fragments or fragments[0].kind is FragmentKind.OLAP:
        return []
    first = result.read()
    if (
        first is None
        or first.num_rows > _SMALL_ROWS
        or first.get_total_buffer_size() > _SMALL_BYTES
    ):
        return [first]
    return [first, result.read()]


def _batches(
    result: QueryResult, context: flight.ServerCallContext, first: list[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    """Yield the batches in `first`, and then the remaining batches of `result`."""
    try:
        yield from first
        yield from result.batches()
    except Exception as error:  # noqa: BLE001 - a traceback must never reach a client
        raised = logged_refusal(error, context)
    else:
        send_receipt(result.summary, context)
        return
    raise raised


def send_receipt(summary: Receipt | None, context: flight.ServerCallContext) -> None:
    """Send the short receipt of a finished query in the call's trailer."""
    if summary is not None:
        # Trailers must be small and contain only ASCII.
        if len(summary.parts) > _TRAILER_PARTS:
            summary = structs.replace(summary, parts=())
        text = encode(summary).decode()
        text = text if text.isascii() else json.dumps(json.loads(text))
        context.add_trailer(_RECEIPT_TRAILER, text)


def logged_refusal(error: Exception, context: flight.ServerCallContext, **flags: bool) -> Exception:
    """Log `error` and return the exception to raise for it. `flags` are passed to `refusal`."""
    session = context.get_middleware(handshake.MIDDLEWARE)
    fields = {"tenant": session.principal.tenant, "query_id": getattr(error, "query_id", "")}
    if isinstance(error, AccelError):
        log.info("%s", error.for_logs(), extra=fields)
    else:
        log.error("A Flight call failed unexpectedly.", exc_info=error, extra=fields)
    return refusal(error, context, session.user_agent, **flags)

"""A query's answer as Flight streams it, with its receipt behind it."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

import pyarrow as pa
from pyarrow import flight

from accel_dask.errors import AccelError
from accel_dask.model.codec import encode
from accel_dask.query_planner.plan import FragmentKind
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.flight_sql import handshake
from flightsql_gateway.protocols.flight_sql.refusals import refusal

log = logging.getLogger(__name__)

_SMALL_ROWS: Final = 4096
_SMALL_BYTES: Final = 256 * 1024
_RECEIPT_TRAILER: Final = "x-accel-receipt"
"""With a complete answer: what the query was and cost, as JSON."""
_TRAILER_PARTS: Final = 16
"""A receipt with more parts is sent without them; the action has them all."""


def stream_of(answer: QueryResult, context: flight.ServerCallContext) -> flight.FlightDataStream:
    """The stream of `answer`, which the call of `context` closes."""
    batches = _first_batches(answer)
    if batches and batches[-1] is None:  # complete: Arrow can send it alone
        _send_receipt(answer, context)
        return flight.RecordBatchStream(pa.Table.from_batches(batches[:-1], answer.schema))
    return flight.GeneratorStream(answer.schema, _batches(answer, context, batches))


def _first_batches(answer: QueryResult) -> list[pa.RecordBatch | None]:
    """What can be read of `answer` without holding up its start: executors fill a batch unless
    there is no more. None at the end: that is all."""
    fragments = answer.plan.fragments
    if not fragments or fragments[0].kind is FragmentKind.OLAP:
        return []
    first = answer.read()
    if first is None or first.num_rows > _SMALL_ROWS or first.nbytes > _SMALL_BYTES:
        return [first]
    return [first, answer.read()]


def _batches(
    answer: QueryResult, context: flight.ServerCallContext, first: list[pa.RecordBatch]
) -> Iterator[pa.RecordBatch]:
    """All batches of `answer`, of which the `first` were read already."""
    try:
        yield from first
        yield from answer.batches()
    except Exception as error:  # noqa: BLE001 - a traceback must never reach a client
        raised = logged_refusal(error, context)
    else:
        _send_receipt(answer, context)
        return
    raise raised


def _send_receipt(answer: QueryResult, context: flight.ServerCallContext) -> None:
    summary = answer.summary
    if summary is not None:
        # Trailers must be small, and plain ASCII.
        if len(summary.parts) > _TRAILER_PARTS:
            summary = replace(summary, parts=())
        text = encode(summary).decode()
        text = text if text.isascii() else json.dumps(json.loads(text))
        context.add_trailer(_RECEIPT_TRAILER, text)


def logged_refusal(error: Exception, context: flight.ServerCallContext, **call: bool) -> Exception:
    """What to raise for `error`, which is logged. `call`: see `refusal`."""
    if isinstance(error, AccelError):
        log.info("%s: %s", error.code, error)
    else:
        log.error("a call failed unexpectedly", exc_info=error)
    agent = context.get_middleware(handshake.MIDDLEWARE).user_agent
    return refusal(error, context, agent, **call)

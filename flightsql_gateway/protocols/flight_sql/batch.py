"""Runs a batch of the Python client. `accel_dask.wire.batches` describes the format."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import msgspec
import pyarrow as pa
from pyarrow import flight

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.model.codec import encode
from accel_dask.wire.batches import MAX_TICKET_BYTES, SCHEMA, TICKET_PREFIX
from flightsql_gateway.pipeline.batch import (
    POLL_SECONDS,
    Batch,
    BatchRequest,
    Completed,
    Failed,
    admit_tiles,
    within_tile_limit,
)
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.protocols.flight_sql import handshake
from flightsql_gateway.protocols.flight_sql.call import FlightCall
from flightsql_gateway.protocols.flight_sql.responses import logged_refusal


def run(
    ticket: bytes, call: FlightCall, context: flight.ServerCallContext
) -> flight.FlightDataStream:
    """Return the stream of the batch in `ticket`. The batch is closed when the call ends."""
    statements, principal, limit = _statements(ticket), call.principal, call.settings.max_tile_bytes
    if call.session.transaction is not None:
        raise UnsupportedQuery(
            "A batch cannot run in a transaction, because it pins its own epochs. Run COMMIT first."
        )
    call.check_zone_is_kept("")
    options = admit_tiles(call.pipeline, call.settings, principal, call.options, len(statements))
    tiles = {
        name: Request(
            principal=principal, dialect=DUCKDB, text=sql, options=options, time_zone=call.time_zone
        )
        for name, sql in statements.items()
    }
    finished = threading.Event()
    request = BatchRequest(
        principal=principal,
        name=call.options.name,
        tiles=tiles,
        encode=lambda _, result: b"".join(within_tile_limit(_messages(result), limit)),
        buffer_bytes=limit,
        authenticate=call.caller.principal,
        is_cancelled=call.is_cancelled,
        on_finished=finished.set,
    )
    batch = Batch(call.pipeline, request)
    context.get_middleware(handshake.MIDDLEWARE).on_end = batch.close
    return flight.GeneratorStream(SCHEMA, _rows(batch, finished, context))


def _statements(ticket: bytes) -> dict[str, str]:
    if len(ticket) > MAX_TICKET_BYTES:
        raise TextLimit(
            f"The batch has {len(ticket):,} bytes, which exceeds the limit of "
            f"{MAX_TICKET_BYTES:,}. Send fewer or shorter statements."
        )
    try:
        return msgspec.json.decode(ticket.removeprefix(TICKET_PREFIX), type=dict[str, str])
    except ValueError as error:
        raise InvalidQuery("A batch must be a JSON object that maps names to SQL.") from error


def _messages(result: QueryResult) -> Iterator[bytes]:
    """Yield the messages of an Arrow IPC stream of `result`."""
    yield result.schema.serialize().to_pybytes()
    for batch in result.batches():
        yield batch.serialize().to_pybytes()


def _rows(
    batch: Batch, finished: threading.Event, context: flight.ServerCallContext
) -> Iterator[pa.RecordBatch]:
    try:
        while batch.has_more():
            finished.clear()
            if tiles := batch.poll():
                columns = zip(*map(_row, tiles), strict=True)
                yield pa.record_batch(list(map(list, columns)), schema=SCHEMA)
            else:
                finished.wait(POLL_SECONDS)
    except Exception as error:  # noqa: BLE001 - a traceback must never reach a client
        raised = logged_refusal(error, context)
    else:
        return
    raise raised


def _row(tile: Completed | Failed) -> tuple[str, bytes, bytes | None]:
    if isinstance(tile, Completed):
        return tile.name, encode(tile.record.summary), tile.data
    error = tile.error
    reason = str(error).encode(errors="replace").decode()
    receipt = {"query_id": error.query_id, "outcome": error.code, "reason": reason}
    return tile.name, msgspec.json.encode(receipt), None

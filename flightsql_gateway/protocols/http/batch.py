"""`/v1/batch`: runs several statements, and sends one line of JSON as each of them finishes."""

from __future__ import annotations

import asyncio
from contextlib import closing
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct
from starlette.types import ASGIApp, Receive, Scope, Send

from accel_dask.errors import AccelError
from flightsql_gateway.pipeline.batch import (
    POLL_SECONDS,
    Batch,
    BatchRequest,
    Completed,
    Failed,
    admit_tiles,
)
from flightsql_gateway.pipeline.requests.request import Request
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.http.calls import HttpCall, decoded
from flightsql_gateway.protocols.http.formats.parameters import replacements_of, request_of
from flightsql_gateway.protocols.http.messages import (
    DatasetVersion,
    Problem,
    ResultColumn,
    ResultSource,
    Statement,
    TileId,
)
from flightsql_gateway.protocols.http.positions import locating_errors
from flightsql_gateway.protocols.http.problems import problem_of
from flightsql_gateway.protocols.http.provenance import provenance_of
from flightsql_gateway.protocols.http.tiles import content_of

MEDIA_TYPE: Final = "application/x-ndjson"
_HEADERS: Final = [
    (b"content-type", MEDIA_TYPE.encode()),
    (b"cache-control", b"no-store, no-transform"),
    (b"x-accel-buffering", b"no"),  # This is nginx's header. Without it, nginx delays the lines.
]


class Statements(Struct, frozen=True, forbid_unknown_fields=True):
    """The statements of a batch, under IDs that the client chooses."""

    statements: Annotated[dict[TileId, Statement], Meta(min_length=1)]


class BatchResult(Struct, frozen=True):
    """One line of JSON for each statement, in the order in which the statements finish."""

    id: str
    query_id: str
    """The ID of the statement's receipt."""
    datasets: list[DatasetVersion]
    source: ResultSource | None
    """How the result was produced. It is null for a user with restricted access."""
    columns: list[ResultColumn]
    rows: list[list[Any]]
    row_count: int
    version: str
    """A digest of the columns and rows. A subscription accepts it as the version of a tile."""


class BatchFailure(Struct, frozen=True):
    """The line of a statement that has failed. The other statements continue."""

    id: str
    error: Problem


async def batch(call: HttpCall) -> ASGIApp:
    """Run several statements on the same epochs, and send each result when it is ready."""
    return await call.in_thread(_Response, call)


class _Response:
    """The response to a batch. Its statements start when it is sent."""

    def __init__(self, call: HttpCall) -> None:
        """Decode and admit the batch. This method blocks."""
        statements, parts = decoded(call.body, Statements).statements, call.parts
        pipeline, principal = parts.pipeline, call.principal
        options = admit_tiles(pipeline, parts.settings, principal, call.options, len(statements))
        self._call = call
        self._tiles: dict[str, Request[None]] = {}
        self._invalid = b""
        """The lines of the statements whose parameters are invalid."""
        for name, statement in statements.items():
            try:
                with pipeline.recording_errors(principal, "duckdb", statement.sql):
                    self._tiles[name] = request_of(statement, principal, options)
            except AccelError as error:
                self._invalid += _failure(name, error)

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        call, loop, finished = self._call, asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            loop.call_soon_threadsafe(finished.set)

        request = BatchRequest(
            principal=call.principal,
            name=call.options.name,
            tiles=self._tiles,
            encode=self._result_line,
            buffer_bytes=call.parts.settings.max_tile_bytes,
            authenticate=call.current_principal,
            is_cancelled=call.connection.is_closed,
            on_finished=wake,
        )
        with closing(Batch(call.parts.pipeline, request)) as running:
            await send({"type": "http.response.start", "status": 200, "headers": _HEADERS})
            lines = self._invalid
            while running.has_more():
                if lines:
                    await send({"type": "http.response.body", "body": lines, "more_body": True})
                    await call.connection.drained()
                finished.clear()
                if not (lines := b"".join([await self._line(tile) for tile in running.poll()])):
                    timer = loop.call_later(POLL_SECONDS, finished.set)
                    await finished.wait()
                    timer.cancel()
        await send({"type": "http.response.body", "body": lines})

    async def _line(self, tile: Completed | Failed) -> bytes:
        if isinstance(tile, Completed):
            return tile.data
        return await self._call.in_thread(self._error_line, tile)

    def _result_line(self, name: str, result: QueryResult) -> bytes:
        parts = self._call.parts
        content = content_of(result, parts.settings.max_tile_bytes)
        provenance = msgspec.structs.asdict(provenance_of(result.record, parts.routing.view))
        head = msgspec.json.encode({"id": name, "query_id": result.record.query_id, **provenance})
        return b"%s,%s\n" % (head[:-1], content.json[1:])

    def _error_line(self, tile: Failed) -> bytes:
        request = self._tiles[tile.name]
        try:
            with locating_errors(request.text, replacements_of(request)):
                raise tile.error
        except AccelError as located:
            return _failure(tile.name, located)


def _failure(name: str, error: AccelError) -> bytes:
    return msgspec.json.encode(BatchFailure(name, problem_of(error))) + b"\n"

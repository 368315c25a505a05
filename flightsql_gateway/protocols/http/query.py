"""`/v1/query`: runs one statement, and sends its result in the format that the client accepts.

A small result is sent with its length, so any failure has its own status. A larger result is
streamed. If a streamed result fails, the connection is closed before the end of the response.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import msgspec
from starlette.types import ASGIApp, Receive, Scope, Send

from accel_dask.errors import InvalidRequest
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.http.calls import HttpCall, decoded
from flightsql_gateway.protocols.http.formats.base import Format
from flightsql_gateway.protocols.http.formats.negotiation import accepts_gzip, format_for
from flightsql_gateway.protocols.http.formats.parameters import replacements_of, request_of
from flightsql_gateway.protocols.http.messages import Statement
from flightsql_gateway.protocols.http.positions import locating_errors
from flightsql_gateway.protocols.http.problems import problem_of
from flightsql_gateway.protocols.http.provenance import headers_of, provenance_of
from flightsql_gateway.protocols.sessions.shortcuts import RequestKey

CHUNK_BYTES: Final = 256 * 1024
"""A result is streamed if its encoding exceeds this size."""
_MIN_COMPRESSED_BYTES: Final = 1024
_GZIP_WINDOW: Final = 31
_ETAG: Final = re.compile(r'"([0-9a-f]{32})-([a-z]+)"')
_REQUEST_HEADERS: Final = (b"accept", b"if-none-match", b"x-accel-")
"""The name prefixes of the request headers that affect the response, apart from `Authorization`."""
_CACHE_HEADERS: Final = {
    "cache-control": "private, no-cache",
    "vary": "Authorization, Accept, Accept-Encoding, X-Accel-As",
}


class _Complete(msgspec.Struct, frozen=True, array_like=True):
    """A response whose whole body is known."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": self.status, "headers": self.headers})
        await send({"type": "http.response.body", "body": self.body})


_decode_stored: Final = msgspec.msgpack.Decoder(_Complete).decode


async def query(call: HttpCall) -> ASGIApp:
    """Run the statement in the body of a POST request, or in the URL of a GET request."""
    scope = call.request.scope
    body = call.body if scope["method"] == "POST" else scope["query_string"]
    return await result_response(call, body, partial(_run_statement, call, body))


async def result_response(
    call: HttpCall, body: bytes, run: Callable[[Options], QueryResult]
) -> ASGIApp:
    """Return the response with the result of `run`, or a stored response to the same request.

    `run` is called on another thread. Its statement may depend only on the request's path, on
    `body` and on the routing table.
    """
    scope, shortcuts = call.request.scope, call.caller.shortcuts
    headers = [b"%s:%s" % pair for pair in scope["headers"] if pair[0].startswith(_REQUEST_HEADERS)]
    key = RequestKey(b"\n".join([scope["method"].encode(), *headers, b"", body]), scope["raw_path"])
    table = call.parts.routing.current()
    # A named or traced request needs a receipt of its own.
    is_repeatable = not (call.options.name or call.options.traceparent)
    if is_repeatable and (stored := shortcuts.find(key, None, table)) is not None:
        return _decode_stored(stored.response)
    result, response = await call.in_thread(_run, call, run)
    if isinstance(response, _Complete) and is_repeatable:
        shortcuts.add(key, None, table, result.record, msgspec.msgpack.encode(response))
    # A stored response has no ID, so the header would reveal cache hits to a restricted user.
    if not call.principal.is_restricted:
        response.headers.append((b"x-accel-query-id", result.record.query_id.encode()))
    return response


def _run(
    call: HttpCall, run: Callable[[Options], QueryResult]
) -> tuple[QueryResult, _Complete | _Streamed]:
    """Run the statement and encode the beginning of its result. This function blocks."""
    headers = call.request.headers
    form = format_for(",".join(headers.getlist("accept")))
    result = run(_conditional(call.options, ",".join(headers.getlist("if-none-match")), form))
    try:
        return result, _response(call, result, form)
    except BaseException as error:
        result.fail(error)
        raise


def _run_statement(call: HttpCall, body: bytes, options: Options) -> QueryResult:
    statement = decoded(body, Statement) if call.request.method == "POST" else _from_url(call)
    pipeline = call.parts.pipeline
    with pipeline.recording_errors(call.principal, "duckdb", statement.sql):
        request = request_of(statement, call.principal, options)
    with locating_errors(statement.sql, replacements_of(request)):
        return pipeline.run(request, call.connection.is_closed)


def _from_url(call: HttpCall) -> Statement:
    fields = call.request.query_params
    if "sql" not in fields or not fields.keys() <= {"sql", "parameters"}:
        raise InvalidRequest(
            "The URL must have the field `sql`, and can also have the field `parameters`. "
            "Example: /v1/query?sql=SELECT+1"
        )
    kind: Any = list[Any] | dict[str, Any] | None
    parameters = decoded(fields.get("parameters", "null"), kind, "The field `parameters`")
    return Statement(fields["sql"], parameters)


def _conditional(options: Options, if_none_match: str, form: Format) -> Options:
    """Add to `options` the versions of the result that the client already has in this format."""
    versions = frozenset(tag for tag, name in _ETAG.findall(if_none_match) if name == form.name)
    return replace(options, known_versions=versions) if versions else options


def _response(call: HttpCall, result: QueryResult, form: Format) -> _Complete | _Streamed:
    provenance = provenance_of(result.record, call.parts.routing.view)
    headers = _CACHE_HEADERS | headers_of(provenance)
    if version := call.parts.pipeline.version_of(result):
        # The tag is weak, because the same rows can come with a newer epoch or in another order.
        headers["etag"] = f'W/"{version}-{form.name}"'
    if result.is_unchanged or version in result.record.query.options.known_versions:
        while result.read() is not None:
            pass
        return _Complete(304, _encoded(headers), b"")
    headers["content-type"] = form.content_type
    body = _Body(form.encode(result.schema, result.batches(), provenance))
    chunk = body.read()
    if (
        len(chunk) >= _MIN_COMPRESSED_BYTES
        and not form.is_compressed
        and accepts_gzip(call.request.headers.get("accept-encoding", ""))
    ):
        headers["content-encoding"] = "gzip"
        chunk = body.start_compressing(chunk)
    if not body.is_complete:
        return _Streamed(call, result, form, body, chunk, _encoded(headers))
    return _Complete(200, _encoded(headers | {"content-length": str(len(chunk))}), chunk)


def _encoded(headers: dict[str, str]) -> list[tuple[bytes, bytes]]:
    return [(name.encode(), value.encode()) for name, value in headers.items()]


class _Body:
    """Collects the pieces of an encoded result into chunks, and optionally compresses them."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self.is_complete = False
        self._pieces = pieces
        self._gzip: zlib._Compress | None = None

    def read(self) -> bytes:
        """Return the next chunk. This method blocks, and raises the error of a failed query."""
        chunk = bytearray()
        for piece in self._pieces:
            chunk += piece
            if len(chunk) > CHUNK_BYTES:
                break
        else:
            self.is_complete = True
        return self.compressed(bytes(chunk))

    def start_compressing(self, first_chunk: bytes) -> bytes:
        """Compress all later chunks, and return the compressed form of `first_chunk`."""
        self._gzip = zlib.compressobj(1, wbits=_GZIP_WINDOW)
        return self.compressed(first_chunk)

    def compressed(self, chunk: bytes) -> bytes:
        if self._gzip is None:
            return chunk
        mode = zlib.Z_FINISH if self.is_complete else zlib.Z_SYNC_FLUSH
        return self._gzip.compress(chunk) + self._gzip.flush(mode)


@dataclass(frozen=True, slots=True)
class _Streamed:
    """A response that is encoded while the client reads it."""

    call: HttpCall
    result: QueryResult
    form: Format
    body: _Body
    first_chunk: bytes
    headers: list[tuple[bytes, bytes]]

    async def __call__(self, _scope: Scope, _receive: Receive, send: Send) -> None:
        call, body, chunk = self.call, self.body, self.first_chunk
        try:
            await send({"type": "http.response.start", "status": 200, "headers": self.headers})
            while not body.is_complete:
                await send({"type": "http.response.body", "body": chunk, "more_body": True})
                await call.connection.drained()
                if call.connection.is_closed():
                    call.connection.break_off()
                    return
                call.caller.session.refresh()
                chunk = await call.in_thread(body.read)
            await send({"type": "http.response.body", "body": chunk})
        except Exception as error:  # noqa: BLE001 - `problem_of` logs unexpected errors
            problem_of(error)
            await call.in_thread(self.result.fail, error)
            ending = body.compressed(self.form.invalid_ending)
            await send({"type": "http.response.body", "body": ending, "more_body": True})
            call.connection.break_off()
        finally:
            await call.in_thread(self.result.close)

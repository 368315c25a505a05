"""`/openapi.json`: the description of the API, in the format OpenAPI 3.1.

The paths and the descriptions come from the routes and their handlers' docstrings. The schemas come
from the types that the handlers use. `_OPERATIONS` connects the two, and adds examples.
"""

from __future__ import annotations

import datetime as dt
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, is_dataclass
from functools import cache, partial
from typing import Annotated, Any, Final, get_args, get_type_hints

import msgspec
from anyio import to_thread
from msgspec import Meta, Struct, structs
from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from accel_dask import __version__
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.tenant import Quota
from accel_dask.system.docstrings import attribute_docstrings
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.requests import limits, options
from flightsql_gateway.protocols.http import batch, problems
from flightsql_gateway.protocols.http.calls import Authenticated, Handler, HttpCall, json_response
from flightsql_gateway.protocols.http.datasets import (
    DatasetColumn,
    DatasetInfo,
    DatasetPage,
    Identity,
    PageFields,
)
from flightsql_gateway.protocols.http.endpoints import (
    EndpointDefinition,
    EndpointInfo,
    EndpointList,
    callable_endpoints,
    parameter_schema,
)
from flightsql_gateway.protocols.http.formats.negotiation import FORMATS
from flightsql_gateway.protocols.http.messages import (
    DatasetVersion,
    Position,
    Problem,
    ResultColumn,
    ResultSource,
    Statement,
)
from flightsql_gateway.protocols.http.publishing import (
    PublishAccepted,
    PublishOptions,
    PublishOutcome,
)
from flightsql_gateway.protocols.http.receipts import ReceiptFields, ReceiptList
from flightsql_gateway.protocols.http.subscriptions.messages import (
    SubscriptionRequest,
    TileFailure,
    TileRequest,
    TileResult,
)

API_PREFIX: Final = "/v1/"
_JSON: Final = "application/json"
_SCHEMAS: Final = "#/components/schemas/{name}"
_STRING: Final = {"type": "string"}

Json = dict[str, Any]


class QueryResponse(Struct, frozen=True):
    """The result of a query."""

    columns: list[ResultColumn]
    rows: list[list[Any]]
    """One array for each row. Decimals, and integers of 2^53 or more, are strings."""
    row_count: int
    datasets: list[DatasetVersion]
    source: ResultSource | None
    """How the result was produced.

    It is null for a user with restricted access, because it depends on hidden data.
    """


_TILE_TYPES: Final = (TileResult, TileFailure)
_ANY_TILE: Final = Meta(
    extra_json_schema={"oneOf": [{"$ref": _SCHEMAS.format(name=t.__name__)} for t in _TILE_TYPES]}
)
"""Describes a union of structs without tags, for which msgspec generates no schema."""


class UpdateEvent(Struct, frozen=True):
    """A stream of `update` events. An `error` event ends the stream."""

    datasets: list[DatasetVersion]
    """The epochs that all tiles now reflect, including the tiles that this event omits."""
    tiles: dict[str, Annotated[Any, _ANY_TILE]]
    """The tiles that have changed. It is empty if only the epochs have changed."""


class StatementFields(Struct, frozen=True):
    """The URL query parameters that specify a statement."""

    sql: str
    """A query in DuckDB's SQL."""
    parameters: str = "null"
    """The values of the query's parameters, as a JSON array or object."""


class Version(Struct, frozen=True):
    """The version of accel-dask that the gateway runs."""

    version: str


STATUSES: Final = {
    400: "The request or its SQL is not valid.",
    401: "The token is missing, invalid or expired.",
    403: "The user's roles do not allow the request.",
    404: "The table, endpoint, receipt or route does not exist, or is hidden from the user.",
    406: "The header `Accept` allows no supported format.",
    409: "The dataset is not in memory.",
    410: "The requested epoch is no longer served.",
    413: "The request or its SQL is too large.",
    422: "The query exceeded a limit, or the publish failed.",
    429: "A rate limit or a concurrency limit was reached.",
    500: "An internal error occurred.",
    502: "The fallback engine failed.",
    503: "The gateway, an executor or the metastore is temporarily unavailable.",
    504: "The publish did not finish within `wait_seconds`.",
}
"""The meaning of each status that a problem can have."""
_COMMON_STATUSES: Final = (400, 401, 403, 404, 429, 500, 503)
_QUERY_STATUSES: Final = (406, 409, 410, 413, 422, 502)


def _header(name: str, description: str, **schema: object) -> Json:
    return {"name": name, "in": "header", "description": description, "schema": _STRING | schema}


def _query_headers() -> list[Json]:
    return [
        _header("if-none-match", "The ETags of the results that the client already has."),
        _header(options.FALLBACK, "Whether a fallback engine may run.", enum=["allow", "forbid"]),
        _header(options.REQUEST, "A name for the receipt.", pattern="^[0-9A-Za-z-]{8,64}$"),
        *_statement_headers(),
    ]


def _statement_headers() -> list[Json]:
    """Describe the headers that apply to a query, and to each statement of a batch."""
    described, switch = attribute_docstrings(Quota), ["on", "off"]
    return [
        _header(options.EPOCHS, "The epochs to read, as in `flights@12,airlines@3`."),
        _header(options.RESULT_CACHE, "Whether to use the result cache.", enum=switch),
        _header(options.ROLLUPS, "Whether to use rollups and the result cache.", enum=switch),
        _header("traceparent", "The W3C trace context of the client's span."),
        *(
            _header(
                limits.PREFIX + name.replace("_", "-"),
                f"{described[name]} The header can only lower the tenant's limit.",
                type="integer",
                minimum=1,
                maximum=10**18 - 1,
            )
            for name in limits.LIMITS
        ),
    ]


RESULT_HEADERS: Final = {
    "etag": "The version of the result. It is absent if the result cannot be repeated.",
    "x-accel-query-id": "The ID of the query's receipt, if the query has its own receipt.",
    "x-accel-epochs": "The epochs that the query read, as in `flights@12,airlines@3`.",
    "x-accel-data-as-of": "The oldest `data_as_of` time of the datasets that the query read.",
    "x-accel-source": "Where the result came from, such as `cache` or `scan`.",
}


@dataclass(frozen=True, slots=True)
class _Operation:
    """An example request and example responses for one HTTP method of one route."""

    name: str
    responses: Mapping[int, object]
    body: object = None
    is_body_required: bool = True
    fields: type | None = None
    """The type of the fields in the URL."""
    examples: Mapping[str, str] = field(default_factory=dict)
    """Examples of the fields and of the path's parameters."""
    statuses: Sequence[int] = ()
    """The error statuses that this operation can return in addition to the common ones."""
    is_stream: bool = False
    """Whether the response is a stream of server-sent events.

    If so, the example response shows the data of one event.
    """


_AS_OF: Final = dt.datetime(2026, 1, 1, 6, tzinfo=dt.UTC)
_STATEMENT: Final = Statement("SELECT count(*) AS n FROM flights WHERE carrier = ?", ["AA"])
_RESULT: Final = QueryResponse(
    [ResultColumn("n", "BIGINT")],
    [[32729]],
    1,
    [DatasetVersion("flights", 12, _AS_OF)],
    ResultSource("cache", "the same query has already run on the same data"),
)
_TILE: Final = TileResult(_RESULT.columns, _RESULT.rows, 1, "9b1f6c0d2e7a4458")
_COLUMN: Final = DatasetColumn("carrier", "VARCHAR", nullable=True)
_DATASET: Final = DatasetInfo("flights", "dataset", (_COLUMN,), "ready", 12, _AS_OF, 0, 336776)
_RECEIPT: Final = Receipt(
    query_id="5f0c2a9e7b314d68", tenant="acme", user="ann", sql="SELECT 1", outcome="OK", reason=""
)
_LINE: Final = batch.BatchResult(
    "total", _RECEIPT.query_id, _RESULT.datasets, _RESULT.source, *structs.astuple(_TILE)
)
_PUBLISHED: Final = PublishOutcome(
    "flights", None, 13, "4811", is_new=True, data_as_of=_AS_OF, notices=()
)
_PROBLEM: Final = Problem(
    title="Unknown table",
    status=404,
    detail="Tenant acme has no table 'trains'. Available tables: flights.",
    code="UNKNOWN_TABLE",
    retryable=False,
    position=Position(1, 15, 6),
)
_ENDPOINT: Final = EndpointInfo("by_carrier", "", (Parameter(name="carrier", type="VARCHAR"),))
_OPERATIONS: Final = {
    "POST /v1/query": _Operation("query", {200: _RESULT}, _STATEMENT, statuses=_QUERY_STATUSES),
    "GET /v1/query": _Operation(
        "queryByUrl",
        {200: _RESULT},
        fields=StatementFields,
        examples={"sql": _STATEMENT.sql, "parameters": '["AA"]'},
        statuses=_QUERY_STATUSES,
    ),
    "POST /v1/batch": _Operation(
        "batch", {200: _LINE}, batch.Statements({"total": _STATEMENT}), statuses=(413,)
    ),
    "GET /v1/endpoints": _Operation("listEndpoints", {200: EndpointList((_ENDPOINT,))}),
    "POST /v1/endpoints": _Operation(
        "createEndpoint",
        {200: _ENDPOINT},
        EndpointDefinition(_ENDPOINT.name, _STATEMENT.sql.replace("?", "$carrier")),
        statuses=(413,),
    ),
    "GET /v1/endpoints/{name}": _Operation(
        "callEndpoint", {200: _RESULT}, examples={"name": _ENDPOINT.name}, statuses=_QUERY_STATUSES
    ),
    "GET /v1/me": _Operation("getMe", {200: Identity("ann", "acme", ("reader",), is_admin=False)}),
    "GET /v1/datasets": _Operation(
        "listDatasets", {200: DatasetPage((_DATASET,), None)}, fields=PageFields
    ),
    "GET /v1/datasets/{name}": _Operation(
        "getDataset", {200: _DATASET}, examples={"name": "flights"}
    ),
    "POST /v1/datasets/{name}/publish": _Operation(
        "publishDataset",
        {200: _PUBLISHED, 202: PublishAccepted("flights", None)},
        PublishOptions(wait_seconds=120),
        is_body_required=False,
        examples={"name": "flights"},
        statuses=(413, 422, 504),
    ),
    "GET /v1/queries": _Operation(
        "listQueries", {200: ReceiptList([_RECEIPT])}, fields=ReceiptFields
    ),
    "GET /v1/queries/{query_id}": _Operation(
        "getQuery", {200: _RECEIPT}, examples={"query_id": _RECEIPT.query_id}
    ),
    "POST /v1/subscriptions": _Operation(
        "subscribe",
        {200: UpdateEvent(_RESULT.datasets, {"total": _TILE})},
        SubscriptionRequest({"total": TileRequest(_STATEMENT.sql, _STATEMENT.parameters)}),
        statuses=(413,),
        is_stream=True,
    ),
    "GET /v1/version": _Operation("getVersion", {200: Version(__version__)}),
}


def openapi_route(
    routes: Sequence[BaseRoute], authenticated: Callable[[Handler], ASGIApp]
) -> Route:
    """Return the route that serves the OpenAPI document for `routes`."""
    return Route("/openapi.json", _Documents(routes, authenticated), methods=["GET"])


class _Documents:
    """Serves the document. With a token, it includes the endpoints that the user can call."""

    def __init__(
        self, routes: Sequence[BaseRoute], authenticated: Callable[[Handler], ASGIApp]
    ) -> None:
        self._document = cache(partial(document, routes))  # It is built when it is first requested.
        self._encoded = cache(lambda: msgspec.json.encode(self._document()))
        self._for_user = authenticated(lambda call: call.in_thread(self._with_endpoints, call))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = self._for_user
        if "authorization" not in Headers(scope=scope):
            body = await to_thread.run_sync(self._encoded)
            response = Response(body, headers={"vary": "Authorization"}, media_type=_JSON)
        await response(scope, receive, send)

    def _with_endpoints(self, call: HttpCall) -> Response:
        call.parts.pipeline.count_step(call.principal)
        public = self._document()
        general = public["paths"]["/v1/endpoints/{name}"]["get"]
        paths = {
            f"/v1/endpoints/{one.name}": {"get": _endpoint_operation(one, general)}
            for one in callable_endpoints(call)
        }
        return json_response(public | {"paths": public["paths"] | paths})


def _endpoint_operation(endpoint: Endpoint, general: Json) -> Json:
    """Describe one endpoint. `general` describes the route of all endpoints."""
    fields = [
        {"name": one.name, "in": "query", "required": one.default is None}
        | {"schema": parameter_schema(one)}
        for one in endpoint.parameters
    ]
    description = endpoint.description or f"Call the endpoint {endpoint.name}."
    return general | {
        "operationId": f"endpoint_{endpoint.name}",
        "summary": description.partition("\n")[0],
        "description": description,
        "parameters": fields + [one for one in general["parameters"] if one["in"] == "header"],
    }


def document(routes: Sequence[BaseRoute]) -> Json:
    """Return the OpenAPI document for those of `routes` that belong to the API."""
    schemas: Json = {}
    paths: dict[str, Json] = {}
    for route in routes:
        if isinstance(route, Route) and route.path.startswith(API_PREFIX):
            for method in sorted(route.methods or ()):
                if operation := _OPERATIONS.get(f"{method} {route.path}"):
                    described = _operation(route, operation, schemas)
                    paths.setdefault(route.path, {})[method.lower()] = described
    problem = {"schema": _schema(Problem, schemas), "example": _PROBLEM}
    retry = {"retry-after": {"description": "The seconds to wait.", "schema": {"type": "integer"}}}
    responses = {
        f"Problem{status}": {"description": meaning, "content": {problems.MEDIA_TYPE: problem}}
        | ({"headers": retry} if status in {429, 503} else {})
        for status, meaning in STATUSES.items()
    }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "accel-dask",
            "version": __version__,
            "description": "Read-only SQL queries on the datasets of one tenant.",
        },
        "security": [{"token": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "schemas": schemas,
            "responses": responses,
        },
    }


def _operation(route: Route, operation: _Operation, schemas: Json) -> Json:
    """Describe one operation, and add the types that it uses to `schemas`."""
    endpoint: Any = route.endpoint
    needs_token = isinstance(endpoint, Authenticated)
    handler = endpoint.handler if needs_token else endpoint
    docstring = inspect.getdoc(handler.func if isinstance(handler, partial) else handler) or ""
    parameters = list(_url_parameters(route, operation))
    responses: dict[int, Json] = {
        status: {
            "description": (inspect.getdoc(type(example)) or "").partition("\n")[0],
            "content": _events(example, schemas)
            if operation.is_stream
            else {_JSON: _content(example, schemas)},
        }
        for status, example in operation.responses.items()
    }
    described: Json = {
        "operationId": operation.name,
        "summary": docstring.partition("\n")[0],
        "description": docstring,
        "parameters": parameters,
        "responses": responses,
    }
    if operation.body is not None:
        content = {_JSON: _content(operation.body, schemas)}
        described["requestBody"] = {"required": operation.is_body_required, "content": content}
    if isinstance(operation.responses[200], QueryResponse):
        parameters += _query_headers()
        headers = {n: {"description": d, "schema": _STRING} for n, d in RESULT_HEADERS.items()}
        for form in FORMATS:
            responses[200]["content"].setdefault(form.media_type, {})
        responses[200]["headers"] = headers
        responses[304] = {"description": "The client already has the result.", "headers": headers}
    elif isinstance(operation.responses[200], batch.BatchResult):
        parameters += _statement_headers()
        responses[200]["content"] = _lines(operation.responses[200], schemas)
    if not needs_token:
        return described | {"security": []}
    parameters.append(_header(options.AS_USER, "The user that an administrator acts as."))
    for status in sorted({*_COMMON_STATUSES, *operation.statuses}):
        responses[status] = {"$ref": f"#/components/responses/Problem{status}"}
    return described


def _url_parameters(route: Route, operation: _Operation) -> Iterator[Json]:
    fields: Json = {}
    if operation.fields is not None:
        _schema(operation.fields, fields)
    examples = {name: {"example": value} for name, value in operation.examples.items()}
    for name in route.param_convertors:
        yield {"name": name, "in": "path", "required": True, "schema": _STRING} | examples[name]
    for whole in fields.values():
        for name, schema in whole["properties"].items():
            yield {
                "name": name,
                "in": "query",
                "description": schema.pop("description"),
                "required": name in whole["required"],
                "schema": schema,
            } | examples.get(name, {})


def _content(example: object, schemas: Json) -> Json:
    return {"schema": _schema(type(example), schemas), "example": example}


def _events(example: object, schemas: Json) -> Json:
    """Describe server-sent events. OpenAPI 3.1 has no keyword for the schema of their data."""
    for kind in _TILE_TYPES:
        _schema(kind, schemas)
    events = {"update": _schema(type(example), schemas), "error": _schema(Problem, schemas)}
    text = f"event: update\ndata: {msgspec.json.encode(example).decode()}\n\n"
    return {"text/event-stream": {"x-events": events, "example": text}}


def _lines(example: object, schemas: Json) -> Json:
    """Describe the lines of a batch. OpenAPI 3.1 has no keyword for the schema of a line."""
    line = {"oneOf": [_schema(kind, schemas) for kind in (type(example), batch.BatchFailure)]}
    text = f"{msgspec.json.encode(example).decode()}\n"
    return {batch.MEDIA_TYPE: {"x-line": line, "example": text}}


def _schema(kind: type, schemas: Json) -> Json:
    """Return a reference to the schema of `kind`, and add the types that it uses to `schemas`."""
    (reference,), components = msgspec.json.schema_components([kind], ref_template=_SCHEMAS)
    for record in _records(kind):
        if record.__name__ not in schemas:
            schemas[record.__name__] = schema = components[record.__name__]
            for name, text in attribute_docstrings(record).items():
                if text and name in schema["properties"]:
                    schema["properties"][name]["description"] = text.replace("  ", "\n\n")
    return reference


def _records(kind: Any) -> Iterator[type]:
    """Yield the structs and dataclasses that occur in the type `kind`."""
    members = get_args(kind)
    if isinstance(kind, type) and (issubclass(kind, Struct) or is_dataclass(kind)):
        yield kind
        members = tuple(get_type_hints(kind).values())
    for member in members:
        yield from _records(member)

"""`/v1/endpoints`: lists, calls and creates a tenant's stored queries."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from msgspec import Struct
from starlette.responses import Response
from starlette.types import ASGIApp

from accel_dask.access.changes import endpoint_commit
from accel_dask.access.endpoints import statement_for
from accel_dask.access.parameters import MAX_VALUES, Arguments
from accel_dask.errors import InvalidRequest, PermissionDenied, QueryError
from accel_dask.metastore.changes import change_several
from accel_dask.metastore.propagation import propagated
from accel_dask.model.access.endpoints import DIALECT, Endpoint, Parameter
from accel_dask.model.audit import Actor
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Put
from accel_dask.sql.types import Kind, Type
from flightsql_gateway.pipeline.requests.options import Options
from flightsql_gateway.pipeline.requests.request import Request, Translation, TranslationContext
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.pipeline.translation.duckdb import classified
from flightsql_gateway.protocols.http.calls import HttpCall, decoded, json_response
from flightsql_gateway.protocols.http.publishing import Publisher
from flightsql_gateway.protocols.http.query import result_response

_CONFIRM_SECONDS: Final = 5.0
_JSON_TYPES: Final = {Kind.BOOLEAN: "boolean", Kind.INTEGER: "integer", Kind.FLOAT: "number"}
_FORMATS: Final = {"DATE": "date", "TIMESTAMP WITH TIME ZONE": "date-time", "UUID": "uuid"}


class EndpointInfo(Struct, frozen=True):
    """An endpoint, without its statement."""

    name: str
    description: str
    parameters: tuple[Parameter, ...]


class EndpointList(Struct, frozen=True):
    """The endpoints that the user can call, sorted by name."""

    endpoints: tuple[EndpointInfo, ...]


class EndpointDefinition(Struct, frozen=True, forbid_unknown_fields=True):
    """An endpoint to create."""

    name: str
    sql: str
    """A query in DuckDB's SQL, with `$name` placeholders."""
    description: str = ""
    parameters: tuple[Parameter, ...] = ()
    """The types and defaults. A missing type is inferred from the statement, if possible."""
    replace: bool = False
    """Whether to replace an endpoint of the same name. It stays granted to its roles."""


async def endpoints(call: HttpCall) -> Response:
    """List the endpoints that the caller can call, with their parameters."""
    call.parts.pipeline.count_step(call.principal)
    return await call.in_thread(
        lambda: json_response(EndpointList(tuple(map(_info, callable_endpoints(call)))))
    )


async def call_endpoint(call: HttpCall) -> ASGIApp:
    """Run an endpoint's query with the parameters in the URL.

    If the request for `/openapi.json` has a token, the document describes each of the endpoints.
    """

    def run(options: Options) -> QueryResult:
        arguments: dict[str, list[str]] = {}
        for key, value in call.request.query_params.multi_items():
            arguments.setdefault(key, []).append(value)
        return run_endpoint(call, call.request.path_params["name"], arguments, options)

    return await result_response(call, call.request.scope["query_string"], run)


async def create_endpoint(publisher: Publisher, call: HttpCall) -> Response:
    """Create or replace an endpoint. This requires the role `admin`."""
    if not call.principal.is_admin:
        raise PermissionDenied("Creating an endpoint requires the role admin.")
    definition = decoded(call.body, EndpointDefinition)
    return json_response(_info(await publisher.write(call, partial(_store, call, definition))))


def _store(call: HttpCall, definition: EndpointDefinition, actor: Actor) -> Endpoint:
    """Store an endpoint, and wait briefly until the gateways serve it. This function blocks."""
    (tenant, user), pipeline = call.principal.owner, call.parts.pipeline
    endpoint = Endpoint(
        tenant=tenant,
        name=definition.name,
        sql=definition.sql,
        description=definition.description,
        parameters=definition.parameters,
    )
    commits = []

    def decide(view: ClusterView) -> Commit:
        with pipeline.compile_locks.of(tenant, call.connection.is_closed, len(endpoint.sql), user):
            commits.append(endpoint_commit(view, endpoint, may_replace=definition.replace))
        return commits[-1]

    pipeline.count_step(call.principal)
    with propagated(call.parts.store, _CONFIRM_SECONDS, lambda _: None) as store:
        change_several(store, decide, actor)
    (change,) = commits[-1].changes
    assert isinstance(change, Put)
    assert isinstance(change.record, Endpoint)
    return change.record


def _info(endpoint: Endpoint) -> EndpointInfo:
    return EndpointInfo(endpoint.name, endpoint.description, endpoint.parameters)


def callable_endpoints(call: HttpCall) -> list[Endpoint]:
    """Return the endpoints that the caller is allowed to call, sorted by name."""
    access = call.parts.routing.current().access_of(call.principal.tenant)
    listed = sorted(access.endpoints.items())
    return [endpoint for name, endpoint in listed if access.may_call(call.principal.roles, name)]


@dataclass(frozen=True, slots=True)
class _Stored:
    """The dialect in which the text of a request is the name of an endpoint."""

    sql: str
    name: str = DIALECT

    def translate(self, text: str, context: TranslationContext) -> Translation[None]:  # noqa: ARG002
        return classified(self.sql, context)


def run_endpoint(call: HttpCall, name: str, arguments: Arguments, options: Options) -> QueryResult:
    """Run an endpoint until its first batch is available. The caller must close the result.

    Raises:
        InvalidRequest: If the endpoint does not exist or is not granted (404), or if a parameter is
            unknown, missing or invalid.
        AccelError: If the statement fails.
    """
    pipeline, principal = call.parts.pipeline, replace(call.principal, endpoint=name)
    access = call.parts.routing.current().access_of(principal.tenant)
    if not access.may_call(principal.roles, name):
        raise InvalidRequest(
            f"Tenant {principal.tenant} has no endpoint {name[:100]!r}. The available names are "
            "listed at /v1/endpoints.",
            status=404,
        )
    if principal.hides_statement:
        # Shards, old epochs and lowered limits would reveal more than the statement's result.
        options = Options(
            name=options.name,
            traceparent=options.traceparent,
            known_versions=options.known_versions,
        )
    with pipeline.recording_errors(call.principal, DIALECT, name):
        try:
            dialect = _Stored(statement_for(access.endpoints[name], arguments))
        except InvalidRequest as error:
            raise error.public() from None
        except QueryError as error:  # The endpoint's principal determines what is redacted.
            pipeline.record_error(principal, DIALECT, name, error)
            raise
    request = Request(principal=principal, dialect=dialect, text=name, options=options)
    return pipeline.run(request, call.connection.is_closed)


def parameter_schema(parameter: Parameter) -> dict[str, Any]:
    """Return the JSON Schema of a parameter, for OpenAPI and MCP."""
    kind = Type.of(parameter.item_type)
    schema: dict[str, Any] = {"type": _JSON_TYPES.get(kind.kind, "string")}
    default: list[Any] = list(parameter.default or ())
    if kind.kind in _JSON_TYPES:
        default = [float(one) if kind.kind is Kind.FLOAT else json.loads(one) for one in default]
    if kind.labels:
        schema["enum"] = list(kind.labels)
    elif kind.name in _FORMATS:
        schema["format"] = _FORMATS[kind.name]
    if parameter.is_list:
        schema = {"type": "array", "items": schema, "minItems": 1, "maxItems": MAX_VALUES}
    if default:
        schema["default"] = default if parameter.is_list else default[0]
    return schema | {"description": f"A value of the SQL type {parameter.type}."}

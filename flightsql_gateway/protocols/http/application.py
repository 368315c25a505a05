"""The routes of the HTTP protocol."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from accel_dask import __version__
from accel_dask.errors import InvalidRequest
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.http.batch import batch
from flightsql_gateway.protocols.http.calls import (
    Authenticated,
    Callers,
    Handler,
    RequestLimit,
    json_response,
)
from flightsql_gateway.protocols.http.console import console_routes
from flightsql_gateway.protocols.http.datasets import dataset, datasets, me
from flightsql_gateway.protocols.http.endpoints import call_endpoint, create_endpoint, endpoints
from flightsql_gateway.protocols.http.mcp.endpoint import McpEndpoint
from flightsql_gateway.protocols.http.openapi import openapi_route
from flightsql_gateway.protocols.http.problems import problem_response
from flightsql_gateway.protocols.http.publishing import Publisher
from flightsql_gateway.protocols.http.query import query
from flightsql_gateway.protocols.http.receipts import queries, receipt, share_receipts
from flightsql_gateway.protocols.http.sign_in import SignIn
from flightsql_gateway.protocols.http.sign_in_links import SignInLinks
from flightsql_gateway.protocols.http.subscriptions.hub import Hub
from flightsql_gateway.protocols.http.subscriptions.stream import subscribe

_EXPOSED_HEADERS: Final = (
    "etag",
    "retry-after",
    "x-accel-data-as-of",
    "x-accel-epochs",
    "x-accel-query-id",
    "x-accel-source",
)
_PREFLIGHT_SECONDS: Final = 7200


class Application:
    """The ASGI application of one gateway."""

    def __init__(self, parts: GatewayParts) -> None:
        self._callers = Callers(parts)
        self._requests = RequestLimit(
            parts, "HTTP requests", "max_tenant_connections", "max_connections"
        )
        self._subscriptions = Hub(parts)
        streams = RequestLimit(
            parts, "subscriptions", "max_tenant_subscriptions", "max_subscriptions"
        )
        self._publisher = Publisher()
        share_receipts(parts)
        self.routes: Final[list[BaseRoute]] = [
            self._route("/v1/query", query, "POST", "GET"),
            self._route("/v1/batch", batch, "POST"),
            self._route("/v1/me", me, "GET", serves_endpoints=True),
            self._route("/v1/endpoints", endpoints, "GET", serves_endpoints=True),
            self._route("/v1/endpoints", partial(create_endpoint, self._publisher), "POST"),
            self._route("/v1/endpoints/{name}", call_endpoint, "GET", serves_endpoints=True),
            self._route("/v1/datasets", datasets, "GET"),
            self._route("/v1/datasets/{name}", dataset, "GET"),
            self._route(
                "/v1/subscriptions", partial(subscribe, self._subscriptions), "POST", limit=streams
            ),
            self._route(
                "/mcp", McpEndpoint().handle, "POST", "GET", "DELETE", serves_endpoints=True
            ),
            self._route("/v1/datasets/{name}/publish", self._publisher.publish, "POST"),
            self._route("/v1/queries", queries, "GET"),
            self._route("/v1/queries/{query_id}", receipt, "GET"),
            Route("/v1/version", _version),
        ]
        for_all = partial(
            Authenticated, callers=self._callers, limit=self._requests, serves_endpoints=True
        )
        self.routes.append(openapi_route(self.routes, for_all))
        # Only the console uses these routes, so they are not part of the API.
        links = SignInLinks()
        routes = [
            *self.routes,
            *SignIn(parts.routing).routes,
            self._route("/sign-in/link", links.issue, "POST"),
            Route("/sign-in/redeem", links.redeem, methods=["POST"]),
            *console_routes(),
        ]
        self.asgi: Final = _with_cors(
            Starlette(routes=routes, exception_handlers={HTTPException: _no_route}),
            parts.settings.http_origins,
        )

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the application's background tasks. The server enters this on its event loop."""
        async with self._subscriptions.running():
            yield

    def stop(self) -> None:
        """End the responses that would otherwise never end, because the server is shutting down."""
        self._subscriptions.stop()
        self._publisher.stop()

    def _route(
        self,
        path: str,
        handler: Handler,
        *methods: str,
        limit: RequestLimit | None = None,
        serves_endpoints: bool = False,
    ) -> Route:
        endpoint = Authenticated(handler, self._callers, limit or self._requests, serves_endpoints)
        return Route(path, endpoint, methods=methods)


async def _version(_: Request) -> Response:
    """Return the gateway's version. This route needs no token."""
    return json_response({"version": __version__})


async def _no_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    if allowed := (error.headers or {}).get("Allow"):
        remedy = f"Use {' or '.join(sorted(set(allowed.split(', ')) - {'HEAD'}))} for this path."
    else:
        remedy = "The routes are listed at /openapi.json."
    message = f"The gateway has no route {request.method} {request.scope['path'][:100]}. {remedy}"
    response = problem_response(InvalidRequest(message, status=error.status_code))
    response.headers.update(error.headers or {})
    return response


def _with_cors(application: ASGIApp, origins: tuple[str, ...]) -> ASGIApp:
    """Let the pages of `origins` call the API from a browser."""
    if not origins:
        return application
    return CORSMiddleware(
        application,
        allow_origins=origins,
        allow_methods=("GET", "POST"),
        allow_headers=("*",),
        expose_headers=_EXPOSED_HEADERS,
        max_age=_PREFLIGHT_SECONDS,
    )

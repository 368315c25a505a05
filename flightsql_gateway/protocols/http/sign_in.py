"""Relays the console's requests to an OIDC provider, for the authorization code flow with PKCE.

The console may connect only to its own origin, so the gateway sends these requests for it. The
routes need no token and grant no access: the gateway verifies the resulting token like any other.

A request names an issuer and an audience, never a tenant, so it cannot reveal which tenants exist.
The gateway contacts only registered issuers.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Final, Literal

from anyio import CapacityLimiter, to_thread
from msgspec import Struct
from msgspec.structs import asdict
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route

from accel_dask.errors import (
    InvalidRequest,
    ProviderUnavailable,
    QueryCancelled,
    ResourceExhausted,
    Unauthenticated,
)
from accel_dask.model.access.providers import is_secure_url
from accel_dask.wire import oidc
from flightsql_gateway.protocols.http.calls import decoded, json_response
from flightsql_gateway.protocols.http.problems import problem_response
from flightsql_gateway.routing.cache import RoutingCache

MAX_PENDING: Final = 8
"""The maximum number of concurrent requests to one issuer. Each of them occupies a thread."""
_MAX_BODY_BYTES: Final = 32 * 1024
_TOKENS: Final = ("id_token", "access_token", "refresh_token")


class _Provider(Struct, frozen=True, forbid_unknown_fields=True):
    issuer: str
    audience: str


class _Grant(Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of a token request of RFC 6749. Empty fields are not sent."""

    grant_type: Literal["authorization_code", "refresh_token"]
    client_id: str
    code: str = ""
    code_verifier: str = ""
    redirect_uri: str = ""
    refresh_token: str = ""


class _Exchange(_Provider, frozen=True):
    grant: _Grant


class SignIn:
    """The routes of single sign-on. Use this class only on the event loop."""

    def __init__(self, routing: RoutingCache) -> None:
        self._routing = routing
        self._pending = Counter[str]()
        self._threads = CapacityLimiter(math.inf)  # `MAX_PENDING` bounds the number of threads.
        self.routes: Final = [
            self._route("/sign-in/start", _Provider, _authorization_endpoint),
            self._route("/sign-in/token", _Exchange, _tokens),
        ]

    def _route[P: _Provider](
        self, path: str, kind: type[P], relay: Callable[[P], dict[str, Any]]
    ) -> Route:
        async def endpoint(request: Request) -> Response:
            try:
                return json_response(await self._relay(relay, decoded(await _body(request), kind)))
            except Exception as error:  # noqa: BLE001 - `problem_response` logs unexpected errors
                return problem_response(error)

        return Route(path, endpoint, methods=["POST"])

    async def _relay[P: _Provider](
        self, relay: Callable[[P], dict[str, Any]], message: P
    ) -> dict[str, Any]:
        issuer = message.issuer
        provider = self._routing.current().providers.by_token.get((issuer, message.audience))
        if provider is None or provider.public_keys:
            raise Unauthenticated(
                f"No OIDC provider has the issuer {issuer[:200]!r} and the audience "
                f"{message.audience[:200]!r}. Ask an operator for the sign-in link."
            )
        if self._pending[issuer] >= MAX_PENDING:
            raise ResourceExhausted(
                f"The gateway is at the limit of {MAX_PENDING} concurrent sign-ins with the "
                f"provider {issuer}. Wait, and retry after 1000 ms."
            )
        self._pending[issuer] += 1
        try:
            return await to_thread.run_sync(relay, message, limiter=self._threads)
        finally:
            self._pending[issuer] -= 1


async def _body(request: Request) -> bytes:
    body = b""
    try:
        async for chunk in request.stream():
            if len(body := body + chunk) > _MAX_BODY_BYTES:
                raise InvalidRequest(
                    f"The sign-in request exceeds the limit of {_MAX_BODY_BYTES:,} bytes. Sign in "
                    "with a token instead.",
                    status=413,
                )
    except ClientDisconnect as error:
        raise QueryCancelled("The client disconnected while sending the request.") from error
    return body


def _authorization_endpoint(message: _Provider) -> dict[str, Any]:
    url = oidc.endpoint(oidc.discover(message.issuer), "authorization_endpoint")
    if not is_secure_url(url):  # The browser navigates to this URL.
        raise ProviderUnavailable(
            f"The provider's URL {url[:200]!r} is not allowed. Use https://, or http:// with a "
            "loopback address."
        )
    return {"authorization_endpoint": url}


def _tokens(message: _Exchange) -> dict[str, Any]:
    form = {name: value for name, value in asdict(message.grant).items() if value}
    response = oidc.fetch_json(oidc.endpoint(oidc.discover(message.issuer), "token_endpoint"), form)
    if "error" in response:
        reason = str(response.get("error_description") or response["error"])
        raise Unauthenticated(
            f"{message.issuer} rejected the sign-in ({reason[:300]!r}). Sign in again."
        )
    return {name: response[name] for name in _TOKENS if isinstance(response.get(name), str)}

"""The route `/mcp`. This module does not import the SDK until a request needs it."""

from __future__ import annotations

import importlib
from collections.abc import Callable

from starlette.types import ASGIApp

from accel_dask.errors import PermissionDenied
from flightsql_gateway.protocols.http.calls import HttpCall


class McpEndpoint:
    """Handles the authenticated requests of MCP clients. Use this class only on the event loop."""

    def __init__(self) -> None:
        self._respond: Callable[[HttpCall], ASGIApp] | None = None

    async def handle(self, call: HttpCall) -> ASGIApp:
        """Return the response to one MCP message.

        Raises:
            PermissionDenied: If a web page of another origin sent the request.
        """
        _check_origin(call)
        if self._respond is None:
            # The SDK is large and slow to import, and many gateways never need it.
            sdk = await call.in_thread(importlib.import_module, f"{__package__}.sdk")
            self._respond = sdk.respond
        return self._respond(call)


def _check_origin(call: HttpCall) -> None:
    """Reject the requests of unknown web pages, as the MCP specification requires."""
    headers, allowed = call.request.headers, call.parts.settings.http_origins
    if "*" in allowed:
        return
    # A proxy that terminates TLS hides the scheme that the client used.
    own = [f"{scheme}://{headers.get('host', '')}" for scheme in ("http", "https")]
    for origin in headers.getlist("origin"):
        if origin not in allowed and origin not in own:
            raise PermissionDenied(
                f"Web pages of the origin {origin[:100]!r} may not call /mcp. To allow them, add "
                "the origin to gateway.http_origins."
            )

"""The application's backend. It serves the page and signs tokens, and never runs a query.

The browser sends its queries directly to the gateway.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, PlainTextResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from accel_dask.demo.app.statements import STATEMENTS
from accel_dask.errors import AccelError

ISSUER: Final = "flight-portal"
TOKEN_SECONDS: Final = 300
STATIC: Final = Path(__file__).with_name("static")
NOT_BUILT: Final = "The example application's page has not been built. Run `make demo` to build it."


def is_built() -> bool:
    """Return whether the page has been built from its source."""
    return (STATIC / "index.html").exists()


@dataclass(frozen=True, slots=True, kw_only=True)
class Backend:
    """The routes of the application."""

    gateway_url: str
    audience: str
    key: Ed25519PrivateKey
    """The key that signs tokens. The cluster has only its public half."""
    airlines: Mapping[str, str]
    """The customers' names by carrier code."""
    add_day: Callable[[], str]
    """A function that appends and publishes one day of flights, and returns the day's date.

    It simulates the data pipeline of a real application.
    """

    def token_for(self, carrier: str) -> str:
        """Return a short-lived token that can read only the flights of `carrier`."""
        now = int(time.time())
        claims = {
            "iss": ISSUER,
            "aud": self.audience,
            "sub": f"viewer-{carrier}",
            "iat": now,
            "exp": now + TOKEN_SECONDS,
            "carrier": carrier,  # The row policy is `carrier = claim('carrier')`.
        }
        return jwt.encode(claims, jwt.Key.load(self.key, "EdDSA"))

    def application(self) -> Starlette:
        """Return the ASGI application."""
        routes = [
            Route("/", self._page),
            Route("/api/config", self._config),
            Route("/api/token", self._token, methods=["POST"]),
            Route("/api/next-day", self._next_day, methods=["POST"]),
        ]
        files = [Mount("/", StaticFiles(directory=STATIC))] if is_built() else []
        # Without this check, a website could reach the backend by resolving its name to 127.0.0.1.
        hosts = Middleware(TrustedHostMiddleware, allowed_hosts=["127.0.0.1", "localhost"])
        return Starlette(routes=[*routes, *files], middleware=[hosts])

    async def _page(self, _: Request) -> Response:
        if not is_built():
            return PlainTextResponse(NOT_BUILT, 503)
        policy = f"default-src 'self'; img-src 'self' data:; connect-src 'self' {self.gateway_url}"
        return FileResponse(STATIC / "index.html", headers={"content-security-policy": policy})

    async def _config(self, _: Request) -> Response:
        return JSONResponse(
            {"gateway": self.gateway_url, "airlines": dict(self.airlines), "statements": STATEMENTS}
        )

    async def _token(self, request: Request) -> Response:
        _require_own_page(request)
        # A real application must take the customer from its login session, never from the URL.
        carrier = request.query_params.get("carrier", "")
        if carrier not in self.airlines:
            raise HTTPException(404, f"Unknown airline. Use one of: {', '.join(self.airlines)}.")
        body = {"token": self.token_for(carrier), "expires_in": TOKEN_SECONDS}
        return JSONResponse(body, headers={"cache-control": "no-store"})

    async def _next_day(self, request: Request) -> Response:
        _require_own_page(request)
        try:
            return JSONResponse({"day": await run_in_threadpool(self.add_day)})
        except AccelError as error:
            raise HTTPException(502, str(error)) from error


def _require_own_page(request: Request) -> None:
    """Reject a cross-origin request, which is one that a page of another origin has sent."""
    own = f"{request.url.scheme}://{request.url.netloc}"
    if request.headers.get("origin", own) != own:
        raise HTTPException(403, f"Only the page at {own} can call this route.")

"""Authenticates requests for the scheduler's web pages, including Dask's own.

`guard_pages` replaces one of Dask's classes, so it must run before the scheduler builds its web
application. `check_guarded` verifies that the replacement took effect.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode, urlsplit

import distributed.node
from distributed.http.routing import RoutingApplication
from tornado.web import RequestHandler

from accel_dask.config import WebSettings
from accel_dask.errors import ConfigError
from accel_dask.system.access import (
    WebRequest,
    cookie_of,
    has_valid_token,
    why_not_read,
)
from accel_dask.system.reloading import WatchedToken

_POLLED_PATHS: Final = ("/metrics", "/state.json")
"""The paths that monitoring requests, and that are not pages."""


class GuardedApplication(RoutingApplication):
    """Dask's web application with access control."""

    web_token: Callable[[], str] = str
    """A function that returns the token for the web pages.

    If the token is empty, only local requests are allowed.
    """
    open_handlers: frozenset[type] = frozenset()
    """Handlers that are public or do their own authentication."""
    before_first_page: Callable[[], None] | None = None
    """Called once, when the first authenticated request for a page arrives."""

    def find_handler(self, request: Any, **kwargs: Any) -> Any:
        handler = super().find_handler(request, **kwargs)
        if getattr(handler, "handler_class", None) in self.open_handlers:
            return handler
        token = self.web_token()
        if token and request.method == "GET":
            presented = dict(parse_qsl(request.query)).get("token", "")
            if has_valid_token(WebRequest(peer="", authorization=f"Bearer {presented}"), token):
                return self.get_handler_delegate(request, _LoginHandler)
        reason = why_not_read(web_request(request), token)
        if reason:
            return self.get_handler_delegate(request, _ForbiddenHandler, {"reason": reason})
        if (prepare := self.before_first_page) is None or request.path.endswith(_POLLED_PATHS):
            return handler
        self.before_first_page = None
        prepare()
        return super().find_handler(request, **kwargs)


class _RedactingHandler(RequestHandler):
    """A handler that logs only the request's path, because the query string may contain a token."""

    def prepare(self) -> None:
        self.request.uri = self.request.path


class _ForbiddenHandler(_RedactingHandler):
    def initialize(self, reason: str) -> None:
        self._forbidden_reason = reason

    def prepare(self) -> None:
        super().prepare()
        self.set_status(403)
        self.set_header("Content-Type", "text/plain; charset=utf-8")
        self.finish(f"{self._forbidden_reason}\n")


class _LoginHandler(_RedactingHandler):
    """Exchanges the token in the URL for a cookie, and redirects to the URL without the token.

    This keeps the token out of the address bar, links and logs.
    """

    def get(self, *_: str) -> None:
        application = self.application
        assert isinstance(application, GuardedApplication)
        self.set_cookie(
            _cookie_name(self.request),
            cookie_of(application.web_token()),
            httponly=True,
            samesite="Lax",
        )
        rest = [(name, value) for name, value in parse_qsl(self.request.query) if name != "token"]
        # The redirect is relative because a proxy may serve the pages under a path prefix.
        page = "./" + self.request.path.rpartition("/")[2]
        self.redirect(page + (f"?{urlencode(rest)}" if rest else ""))


def guard_pages(web: WebSettings, open_handlers: Iterable[type]) -> None:
    """Require authentication for all of the scheduler's web pages.

    The request handler classes in `open_handlers` are exempt.

    Raises:
        ConfigError: If the configured token file is unreadable or empty.
    """
    GuardedApplication.web_token = WatchedToken("web.token_file", web.token_file)
    GuardedApplication.open_handlers = frozenset(open_handlers)
    node: Any = distributed.node
    node.RoutingApplication = GuardedApplication


def check_guarded(scheduler: Any) -> None:
    """Verify that the scheduler's web application requires authentication.

    Raises:
        ConfigError: If this version of Dask bypasses `GuardedApplication`.
    """
    if not isinstance(scheduler.http_application, GuardedApplication):
        raise ConfigError(
            "Cannot add authentication to the web pages of this version of Dask. Install the "
            "version of Dask that accel-dask was released with."
        )


def web_request(request: Any) -> WebRequest:
    """Extract the sender's address and credentials from a Tornado request."""
    cookie = request.cookies.get(_cookie_name(request))
    return WebRequest(
        peer=request.remote_ip or "",
        host=request.host,
        origin=request.headers.get("Origin", ""),
        authorization=request.headers.get("Authorization", ""),
        cookie=cookie.value if cookie else "",
    )


def _cookie_name(request: Any) -> str:
    """Return the name of the login cookie.

    The name includes the port. Browsers share cookies between all ports of a host, so two
    schedulers on one host would otherwise overwrite each other's cookie.
    """
    return f"accel-dask-{urlsplit(f'//{request.host}').port or 80}"


def write_json(handler: Any, status: int, body: object) -> None:
    """Send `body` as the JSON response of a Tornado request handler."""
    handler.set_status(status)
    handler.set_header("Content-Type", "application/json")
    handler.write(json.dumps(body))

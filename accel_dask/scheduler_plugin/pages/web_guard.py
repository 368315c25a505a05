"""Asks whoever opens a page of the scheduler, of Dask's or ours, who they are.

`guard_pages` must run before the scheduler builds its web application. It takes the place of a
class of Dask's; `check_guarded` says whether that worked.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import distributed.node
from distributed.http.routing import RoutingApplication
from tornado.web import RequestHandler

from accel_dask.config import WebSettings
from accel_dask.errors import ConfigError
from accel_dask.system.access import WebRequest, cookie_of, read_token, shows_token, why_not_read


class GuardedApplication(RoutingApplication):
    """Dask's web application for those who may read it."""

    web_token = ""
    """Empty: whoever is on this machine may read."""
    open_handlers: frozenset[type] = frozenset()
    """What answers anybody, or asks by itself."""

    def find_handler(self, request: Any, **kwargs: Any) -> Any:
        handler = super().find_handler(request, **kwargs)
        if getattr(handler, "handler_class", None) in self.open_handlers:
            return handler
        if self.web_token and request.method == "GET":
            shown = dict(parse_qsl(request.query)).get("token", "")
            if shows_token(WebRequest(peer="", authorization=f"Bearer {shown}"), self.web_token):
                return self.get_handler_delegate(request, _Welcome)
        reason = why_not_read(web_request(request), self.web_token)
        if reason:
            return self.get_handler_delegate(request, _Refusal, {"reason": reason})
        return handler


class _Quiet(RequestHandler):
    """What is logged of a request is its path: its query may hold a token."""

    def prepare(self) -> None:
        self.request.uri = self.request.path


class _Refusal(_Quiet):
    def initialize(self, reason: str) -> None:
        self._why = reason

    def prepare(self) -> None:
        super().prepare()
        self.set_status(403)
        self.set_header("Content-Type", "text/plain; charset=utf-8")
        self.finish(f"{self._why}\n")


class _Welcome(_Quiet):
    """Keeps the token out of the address bar, and of what is linked and logged."""

    def get(self, *_: str) -> None:
        application = self.application
        assert isinstance(application, GuardedApplication)
        self.set_cookie(
            _cookie_name(self.request),
            cookie_of(application.web_token),
            httponly=True,
            samesite="Lax",
        )
        rest = [(name, value) for name, value in parse_qsl(self.request.query) if name != "token"]
        # Relative: a proxy may show the pages below a path of its own.
        page = "./" + self.request.path.rpartition("/")[2]
        self.redirect(page + (f"?{urlencode(rest)}" if rest else ""))


def guard_pages(web: WebSettings, open_handlers: Iterable[type]) -> None:
    """Have all pages but those of `open_handlers` ask.

    Raises:
        ConfigError: there is no token where the settings say.
    """
    GuardedApplication.web_token = read_token(web.token_file)
    GuardedApplication.open_handlers = frozenset(open_handlers)
    node: Any = distributed.node
    node.RoutingApplication = GuardedApplication


def check_guarded(scheduler: Any) -> None:
    """
    Raises:
        ConfigError: this version of Dask answers without asking us.
    """
    if not isinstance(scheduler.http_application, GuardedApplication):
        raise ConfigError(
            "the web pages of this version of Dask cannot be guarded; use the version that "
            "accel-dask was released with"
        )


def web_request(request: Any) -> WebRequest:
    """What Tornado's `request` says of its sender."""
    cookie = request.cookies.get(_cookie_name(request))
    return WebRequest(
        peer=request.remote_ip or "",
        host=request.host,
        origin=request.headers.get("Origin", ""),
        authorization=request.headers.get("Authorization", ""),
        cookie=cookie.value if cookie else "",
    )


def _cookie_name(request: Any) -> str:
    """Browsers give all ports of a machine the same cookies."""
    return f"accel-dask-{urlsplit(f'//{request.host}').port or 80}"


def write_json(handler: Any, status: int, body: object) -> None:
    """Send `body` as the JSON response of a Tornado request handler."""
    handler.set_status(status)
    handler.set_header("Content-Type", "application/json")
    handler.write(json.dumps(body))

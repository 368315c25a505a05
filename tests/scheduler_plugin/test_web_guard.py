"""The scheduler's pages require the token, except for the public ones."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from distributed.http.health import HealthHandler
from tornado.httpclient import AsyncHTTPClient
from tornado.httpserver import HTTPServer
from tornado.testing import bind_unused_port
from tornado.web import RequestHandler

from accel_dask.errors import ConfigError
from accel_dask.scheduler_plugin.pages.web_guard import GuardedApplication, check_guarded

TOKEN = "a token of the tests"


class Page(RequestHandler):
    def get(self) -> None:
        self.write(f"a page about {self.get_argument('of', 'tenants')}")


class SelfAuthenticating(RequestHandler):
    def post(self) -> None:
        self.write("asked")


@pytest.fixture
def application(monkeypatch: pytest.MonkeyPatch) -> GuardedApplication:
    monkeypatch.setattr(GuardedApplication, "web_token", staticmethod(lambda: TOKEN))
    monkeypatch.setattr(GuardedApplication, "open_handlers", {HealthHandler, SelfAuthenticating})
    routes = [("/status", Page), ("/health", HealthHandler), ("/accel/publish", SelfAuthenticating)]
    return GuardedApplication(routes)


def request_page(
    application: GuardedApplication, path: str, **options: Any
) -> tuple[int, str, Any]:
    """Request a page and return the status, body and headers."""

    async def fetch() -> tuple[int, str, Any]:
        socket, port = bind_unused_port()
        server = HTTPServer(application)
        server.add_socket(socket)
        try:
            url = f"http://127.0.0.1:{port}{path}"
            answer = await AsyncHTTPClient().fetch(
                url, raise_error=False, follow_redirects=False, **options
            )
            return answer.code, answer.body.decode(), answer.headers
        finally:
            server.stop()

    return asyncio.run(fetch())


def test_page_requires_token(application: GuardedApplication) -> None:
    status, body, _ = request_page(application, "/status")
    assert status == 403
    assert "token" in body
    assert "a page" not in body
    shown = {"Authorization": f"Bearer {TOKEN}"}
    assert request_page(application, "/status", headers=shown)[:2] == (200, "a page about tenants")
    assert request_page(application, "/sitemap.json")[0] == 403
    assert request_page(application, "/no/such/page")[0] == 403, (
        "nor is there a way to find out what is"
    )


def test_token_in_url_is_exchanged_for_cookie(
    application: GuardedApplication,
) -> None:
    link = f"/status?of=hosts&token={TOKEN.replace(' ', '+')}"
    status, _, headers = request_page(application, link)
    assert (status, headers["Location"]) == (302, "./status?of=hosts")
    assert "HttpOnly" in headers["Set-Cookie"]
    assert TOKEN not in headers["Set-Cookie"]
    assert request_page(application, "/status?token=wrong")[0] == 403


def test_health_probes_and_webhook_bypass_page_token(application: GuardedApplication) -> None:
    assert request_page(application, "/health")[:2] == (200, "ok")
    assert request_page(application, "/accel/publish", method="POST", body="")[:2] == (200, "asked")


def test_unguarded_dask_is_detected(application: GuardedApplication) -> None:
    check_guarded(type("Scheduler", (), {"http_application": application}))
    with pytest.raises(ConfigError, match="Dask"):
        check_guarded(type("Scheduler", (), {"http_application": object()}))

"""Access control for the operator pages, the metrics and the publish webhook."""

from __future__ import annotations

import logging
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, Gauge
from tornado.httputil import HTTPHeaders, HTTPServerRequest, RequestStartLine

from accel_dask.errors import ConfigError
from accel_dask.scheduler_plugin.pages.webhook import why_not_publish
from accel_dask.system.access import WebRequest, cookie_of, read_token, warn_if_open, why_not_read
from accel_dask.system.health import ProcessHealth
from accel_dask.system.health_server import HealthServer

TOKEN = "a token of the tests"
HERE = {"peer": "127.0.0.1", "host": "127.0.0.1:8787"}


@pytest.mark.parametrize("host", ["127.0.0.1:8787", "localhost:8787", "[::1]:8787"])
def test_local_clients_can_read_without_token(host: str) -> None:
    for peer in ("127.0.0.1", "::1", "::ffff:127.0.0.1"):
        assert why_not_read(WebRequest(peer=peer, host=host), "") == ""


def test_remote_clients_cannot_read_without_token() -> None:
    elsewhere = WebRequest(peer="192.0.2.7", host="192.0.2.1:8787")
    assert "[web] token_file" in why_not_read(elsewhere, "")


def test_dns_rebinding_is_rejected() -> None:
    rebound = WebRequest(peer="127.0.0.1", host="pages.example:8787")
    assert "pages.example" in why_not_read(rebound, "")


def test_cross_origin_request_is_rejected_despite_cookie() -> None:
    sent = {**HERE, "cookie": cookie_of(TOKEN)}
    assert why_not_read(WebRequest(**sent, origin="http://127.0.0.1:8787"), TOKEN) == ""
    for origin in ("http://127.0.0.1:9999", "https://pages.example", "null"):
        assert "Cross-site" in why_not_read(WebRequest(**sent, origin=origin), TOKEN)
        assert "Cross-site" in why_not_read(WebRequest(**HERE, origin=origin), "")


def test_configured_token_is_required_from_all_clients() -> None:
    for peer in ("127.0.0.1", "192.0.2.7"):
        assert why_not_read(WebRequest(peer=peer), TOKEN) != ""
        assert why_not_read(WebRequest(peer=peer, authorization="Bearer wrong"), TOKEN) != ""
        assert why_not_read(WebRequest(peer=peer, authorization=f"Basic {TOKEN}"), TOKEN) != ""
        assert why_not_read(WebRequest(peer=peer, cookie=TOKEN), TOKEN) != ""
        assert why_not_read(WebRequest(peer=peer, authorization=f"Bearer {TOKEN}"), TOKEN) == ""
        assert why_not_read(WebRequest(peer=peer, cookie=cookie_of(TOKEN)), TOKEN) == ""


def test_token_is_read_from_file(tmp_path: Path) -> None:
    file = tmp_path / "token"
    with pytest.raises(ConfigError, match="No such file"):
        read_token(str(file))
    file.write_text("\n")
    with pytest.raises(ConfigError, match="is empty"):
        read_token(str(file))
    file.write_text(f"{TOKEN}\n")
    assert read_token(str(file)) == TOKEN
    assert read_token("") == ""


def test_unauthenticated_dask_process_logs_warning(caplog: pytest.LogCaptureFixture) -> None:
    log = logging.getLogger("accel_dask.tests")
    for closed in ("tls://0.0.0.0:8786", "tcp://127.0.0.1:8786", "tcp://[::1]:8786"):
        warn_if_open(closed, log)
    assert caplog.text == ""
    for address in ("tcp://0.0.0.0:8786", "tcp://192.0.2.1:8786", "tcp://[::]:8786"):
        warn_if_open(address, log)
        assert address in caplog.text


def post(**headers: str) -> HTTPServerRequest:
    context: Any = type("Context", (), {"remote_ip": "127.0.0.1", "protocol": "http"})()
    connection: Any = type("Connection", (), {"context": context})()
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return HTTPServerRequest(
        start_line=RequestStartLine("POST", "/accel/publish", "HTTP/1.1"),
        headers=HTTPHeaders({"Host": "master:8787", **named}),
        connection=connection,
    )


def test_webhook_requires_json_and_its_token() -> None:
    shown = {"Authorization": f"Bearer {TOKEN}", "Content_Type": "application/json"}
    assert why_not_publish(post(**shown), TOKEN) is None
    assert why_not_publish(post(**shown, Origin="http://master:8787"), TOKEN) is None
    refused = {
        401: [
            post(Content_Type="application/json"),
            post(**{**shown, "Authorization": "Bearer wrong"}),
            post(**shown, Origin="https://pages.example"),
            post(Cookie=f"accel-dask-8787={cookie_of(TOKEN)}", Content_Type="application/json"),
        ],
        415: [
            post(**{**shown, "Content_Type": "text/plain"}),
            post(Authorization=f"Bearer {TOKEN}"),
        ],
        403: [],
    }
    for status, requests in refused.items():
        for request in requests:
            answer = why_not_publish(request, TOKEN)
            assert answer is not None
            assert answer[0] == status


def test_webhook_is_disabled_without_token() -> None:
    answer = why_not_publish(post(Authorization="Bearer ", Content_Type="application/json"), "")
    assert answer is not None
    assert answer[0] == 403
    assert "publish_token_file" in answer[1]


def test_gateway_metrics_require_token(unused_port: int) -> None:
    registry = CollectorRegistry()
    Gauge("told", "What is told", registry=registry).set(7)
    health = ProcessHealth(role="gateway", why_not_alive=str, why_not_ready=str, last_contact=float)
    HealthServer(health, registry, lambda: TOKEN).start("127.0.0.1", unused_port, "port")
    url = f"http://127.0.0.1:{unused_port}/metrics"
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(url, timeout=10)
    assert refused.value.code == 403
    assert b"told" not in refused.value.read()
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.urlopen(request, timeout=10) as page:
        assert b"told 7.0" in page.read()


@pytest.fixture
def unused_port() -> int:
    import socket

    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port

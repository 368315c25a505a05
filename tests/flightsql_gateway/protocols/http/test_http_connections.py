"""Clients that disconnect, stall or send too much, and the gateway's shutdown, TLS and CORS."""

from __future__ import annotations

import asyncio
import json
import shutil
import socket
import ssl
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import httpx
import pytest
from certificates import Certificates
from gateway_world import World
from http_world import add_user, client_of, http_world
from pyarrow import flight
from waiting import wait_until

from accel_dask.errors import InvalidQuery
from accel_dask.metastore.records import put_record
from accel_dask.model.access.roles import Grant
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol
from accel_dask.model.tenant import Quota, User
from flightsql_gateway.protocols.http import connection

SMALL = {"sql": "SELECT count(*) FROM flights"}
HUGE = {"sql": f"SELECT a.id, b.id, '{'x' * 2000}' FROM flights a, flights b"}
"""A result of 20 MB, which exceeds the socket buffers."""


def request(body: dict[str, str]) -> bytes:
    content = json.dumps(body).encode()
    head = "POST /v1/query HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer secret-of-acme\r\n"
    return f"{head}Content-Length: {len(content)}\r\n\r\n".encode() + content


def sending(world: World, data: bytes) -> socket.socket:
    link = socket.create_connection(("127.0.0.1", world.port), timeout=60)
    with suppress(ConnectionError):
        link.sendall(data)
    return link


def read_until_closed(link: socket.socket) -> bytes:
    received = bytearray()
    with link, suppress(ConnectionError):
        while data := link.recv(1 << 20):
            received += data
    return bytes(received)


def block_queries(world: World) -> threading.Event:
    """Make the executor of `acme` wait until the returned event is set."""
    release = threading.Event()
    world.executors[0].before = lambda _: release.wait(60)
    return release


def test_disconnect_cancels_the_query(world: World) -> None:
    executor, release = world.executors[0], block_queries(world)
    with sending(world, request(SMALL)):
        wait_until(lambda: executor.is_gone)
    wait_until(next(iter(executor.is_gone.values())))
    release.set()


def test_open_requests_are_limited_per_tenant() -> None:
    with http_world(max_tenant_connections=1) as world, client_of(world.url) as client:
        release = block_queries(world)
        with sending(world, request(SMALL)):
            wait_until(lambda: world.executors[0].tickets)
            refused = client.post("/v1/query", json=SMALL)
            assert (refused.status_code, refused.headers["retry-after"]) == (429, "1")
            with client_of(world.url, "secret-of-rival") as rival:
                assert rival.post("/v1/query", json={"sql": "FROM secrets"}).status_code == 200
        release.set()
        wait_until(lambda: client.post("/v1/query", json=SMALL).status_code == 200)


def test_client_that_never_reads_is_dropped_and_frees_its_request() -> None:
    quota = Quota(client_idle_ms=300, deadline_ms=60_000)
    with (
        http_world(quota, max_tenant_connections=1) as world,
        client_of(world.url) as client,
        sending(world, request(HUGE)) as stalled,
    ):
        wait_until(lambda: world.executors[0].tickets)
        wait_until(lambda: client.post("/v1/query", json={"sql": "SELECT 1"}).status_code == 200)
        assert not read_until_closed(stalled).endswith(b"0\r\n\r\n")


def test_failure_after_the_first_byte_breaks_the_response(
    world: World, client: httpx.Client
) -> None:
    def fail(batch: int) -> None:
        if batch == 5:
            raise InvalidQuery("The sixth batch fails.")

    world.executors[0].between = fail
    with client.stream(
        "POST", "/v1/query", json=HUGE, headers={"x-accel-result-cache": "off"}
    ) as response:
        assert response.status_code == 200
        with pytest.raises(httpx.RemoteProtocolError):
            response.read()


@pytest.mark.parametrize("sent", [b"", b"POST /v1/query HTTP/1.1\r\nHo", request(SMALL)[:-3]])
def test_incomplete_request_is_dropped(sent: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightsql_gateway.protocols.http.server._SWEEP_SECONDS", 0.02)
    with http_world(login_seconds=0.1) as world:
        assert read_until_closed(sending(world, sent)) == b""


def send_with_late_body(
    world: World, path: str, body: object, meanwhile: Callable[[], object]
) -> bytes:
    """Send a request as `eve`, call `meanwhile` before its body, and return the response."""
    content = json.dumps(body).encode()
    head = (
        f"POST {path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer secret-of-eve\r\n"
        f"Connection: close\r\nExpect: 100-continue\r\nContent-Length: {len(content)}\r\n\r\n"
    )
    link = sending(world, head.encode())
    assert link.recv(1000).startswith(b"HTTP/1.1 100")
    meanwhile()
    link.sendall(content)
    return read_until_closed(link)


@pytest.mark.parametrize("path", ["/v1/query", "/v1/batch", "/v1/subscriptions", "/mcp"])
def test_token_that_is_revoked_before_the_body_arrives_is_rejected(world: World, path: str) -> None:
    def replace_token() -> None:
        put_record(world.store, User.with_token("eve", TenantId("acme"), "another-secret"))
        world.wait_applied()

    add_user(world, "eve", "reader")
    assert send_with_late_body(world, path, SMALL, replace_token).startswith(b"HTTP/1.1 401")


@pytest.mark.parametrize(
    ("path", "body", "expected"),
    [
        ("/v1/query", {"sql": "SELECT count(*) FROM flights"}, b"[[3]]"),
        ("/v1/endpoints", {"name": "everything", "sql": "FROM flights"}, b"HTTP/1.1 403"),
        ("/v1/datasets/flights/publish", {}, b"HTTP/1.1 403"),
    ],
)
def test_request_has_the_roles_of_the_moment_when_its_body_arrives(
    world: World, path: str, body: object, expected: bytes
) -> None:
    add_user(world, "eve", "admin")
    demote = partial(add_user, world, "eve", Grant(table="flights", where="id < 3"))
    assert expected in send_with_late_body(world, path, body, demote)


def test_silent_connections_cannot_lock_out_clients() -> None:
    with http_world(max_connections=4, login_seconds=600) as world, client_of(world.url) as client:
        silent = [sending(world, b"") for _ in range(8)]
        assert client.post("/v1/query", json=SMALL).status_code == 200
        assert read_until_closed(silent[0]) == b""
        for link in silent:
            link.close()


def test_small_writes_are_not_delayed(world: World, client: httpx.Client) -> None:
    client.get("/v1/version")
    (opened,) = world.app._http._connections.state.connections
    link = opened.transport.get_extra_info("socket")
    assert link.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_endless_header_is_refused(world: World) -> None:
    header = b"GET /v1/version HTTP/1.1\r\nX: " + b"y" * connection.MAX_HEADER_BYTES
    assert read_until_closed(sending(world, header)).startswith(b"HTTP/1.1 400")


def test_pipelined_requests_are_answered_in_order(world: World) -> None:
    requests = b"".join(request({"sql": f"SELECT {number}"}) for number in (7, 8))
    last = b"GET /v1/version HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    received = read_until_closed(sending(world, requests + last))
    assert 0 < received.find(b"[[7]]") < received.find(b"[[8]]") < received.find(b'"version"')


def test_shutdown_completes_running_requests(world: World, client: httpx.Client) -> None:
    release = block_queries(world)
    with ThreadPoolExecutor() as pool, sending(world, b"") as idle:
        response = pool.submit(client.post, "/v1/query", json=SMALL)
        wait_until(lambda: world.executors[0].tickets)
        stopped = pool.submit(world.app._http.shutdown)
        assert read_until_closed(idle) == b""
        release.set()
        assert response.result().json()["rows"] == [[100]]
        stopped.result()


@pytest.mark.needs("openssl")
def test_tls_connection_can_be_aborted_during_a_shutdown(tmp_path: Path) -> None:
    keys = Certificates(tmp_path)
    files = {"tls_cert_file": keys.path("server.pem"), "tls_key_file": keys.path("server.key")}
    trust = ssl.create_default_context(cafile=keys.path("ca.pem"))
    with (
        http_world(login_seconds=600, **files) as world,
        trust.wrap_socket(sending(world, b""), server_hostname="127.0.0.1"),
    ):
        connections = world.app._http._connections.state.connections
        wait_until(lambda: connections)
        (opened,) = connections

        async def drop() -> bool:
            raw = opened.transport._ssl_protocol._transport
            opened.shutdown()
            opened.shutdown()
            opened.abort()
            return bool(raw.is_closing())

        assert asyncio.run_coroutine_threadsafe(drop(), opened.loop).result(60)


def test_abandoned_download_leaves_nothing_behind(world: World) -> None:
    connections = world.app._http._connections
    with sending(world, request(HUGE)) as link:
        assert link.recv(1)
    wait_until(lambda: not connections.state.tasks and not connections.state.connections)
    assert not connections.waiting


def test_flight_session_token_is_refused(world: World) -> None:
    with flight.FlightClient(world.app.urls[WireProtocol.FLIGHT_SQL]) as flight_client:
        header = flight_client.authenticate_basic_token("acme", "secret-of-acme")[1].decode()
    with client_of(world.url, header.removeprefix("Bearer ")) as client:
        assert client.post("/v1/query", json=SMALL).status_code == 401


def test_only_listed_origins_may_read_responses() -> None:
    listed = "https://app.example.com"
    with http_world(http_origins=(listed,)) as world, client_of(world.url) as client:
        for origin, allowed in ((listed, listed), ("https://example.org", None)):
            asked = {
                "origin": origin,
                "access-control-request-method": "POST",
                "access-control-request-headers": "authorization",
            }
            responses = (
                client.options("/v1/query", headers=asked),
                client.post("/v1/query", json=SMALL, headers={"origin": origin}),
                client.post("/v1/query", json={}, headers={"origin": origin}),
            )
            assert {one.headers.get("access-control-allow-origin") for one in responses} == {
                allowed
            }


def test_no_origin_is_allowed_by_default(client: httpx.Client) -> None:
    response = client.post("/v1/query", json=SMALL, headers={"origin": "https://example.org"})
    assert "access-control-allow-origin" not in response.headers


@pytest.mark.needs("openssl")
def test_tls_uses_a_renewed_certificate(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    (tmp_path / "new").mkdir()
    old, new = Certificates(tmp_path / "old"), Certificates(tmp_path / "new")
    files = {"tls_cert_file": old.path("server.pem"), "tls_key_file": old.path("server.key")}

    def is_trusted_by(authority: Certificates) -> bool:
        trust = ssl.create_default_context(cafile=authority.path("ca.pem"))
        headers = {"authorization": "Bearer secret-of-acme"}
        try:
            response = httpx.post(
                f"{world.url}/v1/query", json=SMALL, headers=headers, verify=trust, trust_env=False
            )
        except httpx.ConnectError:
            return False
        return response.json()["rows"] == [[100]]

    with http_world(**files) as world:
        assert world.url.startswith("https://")
        assert is_trusted_by(old)
        assert not is_trusted_by(new)
        for name in ("server.pem", "server.key"):
            shutil.copy(new.path(name), old.path(name))
        wait_until(lambda: is_trusted_by(new), 60)

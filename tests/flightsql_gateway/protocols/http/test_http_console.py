"""The routes that serve the console's files and relay its single sign-on."""

from __future__ import annotations

import gzip
import re
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import pytest
from gateway_world import World
from http_world import add_user, client_of, http_world

from accel_dask import admin
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.ids import TenantId
from accel_dask.wire import oidc
from flightsql_gateway.protocols.http import console, sign_in, sign_in_links

ISSUER = "https://login.example.com"
PROVIDER = {"issuer": ISSUER, "audience": "accel"}
GRANT = {"grant_type": "authorization_code", "client_id": "accel", "code": "c"}


def test_bundle_is_served_without_a_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "assets").mkdir()
    (tmp_path / "index.html").write_text('<meta content="{nonce}">')
    (tmp_path / "third-party-notices.txt").write_text("MIT")
    (tmp_path / "assets/main-A.js").write_text("plain")
    (tmp_path / "assets/main-A.js.gz").write_bytes(gzip.compress(b"compressed"))
    monkeypatch.setattr(console, "BUNDLE", tmp_path)
    with http_world() as world, client_of(world.url, "none") as client:
        page = client.get("/")
        policy = page.headers["content-security-policy"]
        assert re.findall(r"'nonce-(.+?)'", policy) == re.findall(r'"(.+)"', page.text)
        assert "default-src 'none'" in policy
        assert "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy
        assert client.get("/").text != page.text

        asset = client.get("/assets/main-A.js")
        assert asset.text == "compressed"
        assert asset.headers["content-type"].startswith("text/javascript")
        assert "immutable" in asset.headers["cache-control"]
        assert client.get(asset.url, headers={"accept-encoding": "identity"}).text == "plain"
        assert client.get("/third-party-notices.txt").text == "MIT"

        for method, path, status in [
            ("GET", "/v1/unknown", 404),
            ("GET", "/assets/main-B.js", 404),
            ("PUT", "/v1/query", 405),
            ("POST", "/", 405),
        ]:
            assert client.request(method, path).json()["status"] == status


def test_missing_bundle_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(console, "BUNDLE", tmp_path / "missing")
    with http_world() as world, client_of(world.url) as client:
        assert "make web" in client.get("/").text


class FakeProvider:
    """Replaces the gateway's requests to the provider, and records them."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, Mapping[str, str] | None]] = []
        self.authorization_endpoint = f"{ISSUER}/authorize"
        self.tokens: dict[str, Any] = {"id_token": "i", "expires_in": 60}

    def fetch_json(self, url: str, form: Mapping[str, str] | None = None) -> dict[str, Any]:
        self.requests.append((url, form))
        if form is not None:
            return self.tokens
        return {
            "issuer": ISSUER,
            "authorization_endpoint": self.authorization_endpoint,
            "token_endpoint": f"{ISSUER}/token",
        }


@pytest.fixture
def provider(world: World, monkeypatch: pytest.MonkeyPatch) -> FakeProvider:
    monkeypatch.setattr(oidc, "fetch_json", (fake := FakeProvider()).fetch_json)
    record = IdentityProvider(tenant=TenantId("acme"), name="sso", **PROVIDER)
    admin.create_provider(world.store, record)
    world.wait_applied()
    return fake


@pytest.fixture
def anonymous(world: World) -> Iterator[httpx.Client]:
    with client_of(world.url, "none") as client:
        yield client


def test_sign_in_is_relayed(provider: FakeProvider, anonymous: httpx.Client) -> None:
    start = anonymous.post("/sign-in/start", json=PROVIDER)
    assert start.json() == {"authorization_endpoint": f"{ISSUER}/authorize"}
    tokens = anonymous.post("/sign-in/token", json=PROVIDER | {"grant": GRANT})
    assert tokens.json() == {"id_token": "i"}
    assert tokens.headers["cache-control"] == "no-store"
    assert provider.requests[-1] == (f"{ISSUER}/token", GRANT)

    provider.tokens = {"error": "invalid_grant"}
    problem = anonymous.post("/sign-in/token", json=PROVIDER | {"grant": GRANT}).json()
    assert (problem["status"], "invalid_grant" in problem["detail"]) == (401, True)
    provider.authorization_endpoint = "http://login.example.com/authorize"
    assert anonymous.post("/sign-in/start", json=PROVIDER).json()["code"] == "PROVIDER_UNAVAILABLE"


def test_invalid_sign_in_contacts_no_provider(
    provider: FakeProvider, anonymous: httpx.Client
) -> None:
    for change, status in [
        ({"issuer": "https://other.example.com"}, 401),
        ({"audience": "other"}, 401),
        ({"grant": GRANT | {"grant_type": "password"}}, 400),
        ({"grant": GRANT | {"code": "c" * 40_000}}, 413),
    ]:
        response = anonymous.post("/sign-in/token", json=PROVIDER | {"grant": GRANT} | change)
        assert response.status_code == status
        assert "acme" not in response.text
    assert provider.requests == []


def test_slow_provider_occupies_a_bounded_number_of_threads(
    provider: FakeProvider, anonymous: httpx.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, released = threading.Event(), threading.Event()

    def slow(url: str) -> dict[str, Any]:
        started.set()
        released.wait(60)
        return provider.fetch_json(url)

    monkeypatch.setattr(oidc, "fetch_json", slow)
    monkeypatch.setattr(sign_in, "MAX_PENDING", 1)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(anonymous.post, "/sign-in/start", json=PROVIDER)
        assert started.wait(60)
        second = anonymous.post("/sign-in/start", json=PROVIDER)
        released.set()
        assert (first.result().status_code, second.status_code) == (200, 429)
    assert anonymous.post("/sign-in/start", json=PROVIDER).status_code == 200


def test_sign_in_link_yields_the_own_token_once(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0.0]
    links = sign_in_links.SignInLinks(lambda: now[0])
    monkeypatch.setattr("flightsql_gateway.protocols.http.application.SignInLinks", lambda: links)
    with http_world() as world, client_of(world.url, "none") as client:

        def issue(token: str, **headers: str) -> httpx.Response:
            headers["authorization"] = f"Bearer {token}"
            return client.post("/sign-in/link", headers=headers)

        def redeem(code: str) -> httpx.Response:
            return client.post("/sign-in/redeem", headers={"x-sign-in-code": code})

        token = add_user(world, "ann")
        code, late = (issue(token).json()["code"] for _ in range(2))
        assert issue(code).status_code == 401, "a code is not a token"
        assert issue("secret-of-acme", **{"x-accel-as": "ann"}).status_code == 403
        assert redeem("").status_code == 401
        others = [issue("secret-of-acme").json()["code"] for _ in range(300)]
        assert redeem(others[-sign_in_links.MAX_LINKS - 1]).status_code == 401
        assert redeem(others[-sign_in_links.MAX_LINKS]).status_code == 200
        assert redeem(code).json() == {"token": token}, "another user cannot displace a link"
        assert redeem(code).status_code == 401
        now[0] += sign_in_links.LINK_SECONDS + 1
        assert redeem(late).status_code == 401

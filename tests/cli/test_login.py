"""`accel-dask login`, `token` and `logout`, and the saved login that clients use."""

from __future__ import annotations

import stat
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from gateway_world import World, flights
from typer.testing import CliRunner
from web_tokens import Signer, StubIssuer, stub_issuer

from accel_dask.cli.main import app
from accel_dask.client import connect
from accel_dask.client.single_sign_on import (
    ProviderLogin,
    SavedLogin,
    changing_logins,
    log_in,
    logins_path,
    saved_logins,
)
from accel_dask.errors import ConfigError, PermissionDenied, ProviderUnavailable, Unauthenticated
from accel_dask.metastore.records import put_record

URL = "grpc://127.0.0.1:1"
APP = Signer()
DEVICE = {
    "device_code": "secret", "user_code": "ABCD", "verification_uri": "https://login.example/device",
    "expires_in": 600, "interval": 0,
}  # fmt: skip


@pytest.fixture
def issuer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StubIssuer]:
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path / "home"))
    for name in "ACCEL_URL", "ACCEL_USER", "ACCEL_TOKEN", "ACCEL_CONFIG":
        monkeypatch.delenv(name, raising=False)
    with stub_issuer() as server:
        yield server


def run(*arguments: str) -> str:
    return CliRunner().invoke(app, arguments, catch_exceptions=False).output


def settings(issuer: StubIssuer, **tokens: str) -> ProviderLogin:
    return ProviderLogin(issuer=issuer.url, client_id="accel", audience="accel", **tokens)


def save(issuer: StubIssuer, seconds_left: int) -> str:
    token = APP.token(exp=int(time.time()) + seconds_left)
    with changing_logins() as logins:
        logins[URL] = settings(issuer, token=token, refresh_token="first")
    return token


def test_login_is_used_by_the_commands_and_the_client_until_logout(issuer: StubIssuer) -> None:
    token = APP.token()
    issuer.responses += DEVICE, {"access_token": "opaque", "id_token": token, "refresh_token": "r"}
    with closing(World()) as world:
        world.tenant("acme")
        put_record(world.store, APP.provider())
        world.serve("acme", {"flights": (1, [flights()])})
        url = world.start()
        assert "ABCD" in run(
            "login", "--gateway", url, "--issuer", issuer.url, "--client-id", "accel"
        )
        assert stat.S_IMODE(logins_path().stat().st_mode) == 0o600
        assert run("token").strip() == token
        assert "100" in run("query", "SELECT count(*) FROM flights")
        with pytest.raises(PermissionDenied):
            run("query", "--as", "acme", "SELECT 1")
        with connect() as session:
            assert session.tables() == ["flights"]
        assert SavedLogin.find(URL) is SavedLogin.find(url, "acme") is None
    issuer.responses.append({})
    run("logout")
    assert (saved_logins(), issuer.forms[-1]["token"]) == ({}, "r")


def test_given_token_is_not_sent_to_the_gateway_of_a_saved_login(issuer: StubIssuer) -> None:
    save(issuer, 1800)
    with pytest.raises(ConfigError, match="No local cluster"):
        run("query", "--token", APP.token(aud="another cluster"), "SELECT 1")


def test_polling_slows_down_on_request(issuer: StubIssuer) -> None:
    errors = [{"error": code} for code in ("authorization_pending", "slow_down")]
    issuer.responses += DEVICE | {"interval": 2}, *errors, {"access_token": APP.token()}
    delays: list[float] = []
    assert log_in(settings(issuer), print, delays.append).token
    assert delays == [2, 2, 7]


@pytest.mark.parametrize(
    ("responses", "error"),
    [
        ([{"error": "invalid_client"}], Unauthenticated),
        ([{}], ProviderUnavailable),
        ([DEVICE | {"expires_in": 0}], Unauthenticated),
        ([DEVICE, {"error": "access_denied"}], Unauthenticated),
        ([DEVICE, {"id_token": APP.token(aud="other")}], ConfigError),
    ],
)
def test_failed_login(issuer: StubIssuer, responses: list[Any], error: type[Exception]) -> None:
    issuer.responses += responses
    with pytest.raises(error):
        log_in(settings(issuer), print)


def test_token_is_refreshed_before_it_expires_and_after_it_is_rejected(issuer: StubIssuer) -> None:
    save(issuer, 30)
    second, third = APP.token(jti="2"), APP.token(jti="3")
    issuer.responses += {"id_token": second, "refresh_token": "second"}, {"id_token": third}
    login = SavedLogin(URL)
    assert [login(), login(), login(second), login(second)] == [second, second, third, third]
    assert [form["refresh_token"] for form in issuer.forms] == ["first", "second"]
    assert saved_logins()[URL].refresh_token == "second"


def test_failed_refresh_matters_only_once_the_token_has_expired(issuer: StubIssuer) -> None:
    issuer.responses += [{"error": "invalid_grant"}] * 2
    assert save(issuer, 59) == SavedLogin(URL)()
    save(issuer, -1)
    with pytest.raises(Unauthenticated):
        SavedLogin(URL)()

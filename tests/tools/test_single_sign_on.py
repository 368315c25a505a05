"""Logs in at a real OIDC provider, and queries with every kind of client across key rotations."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from html import unescape
from http.cookiejar import CookieJar
from pathlib import Path
from urllib import request
from urllib.parse import urlencode, urljoin

import jwt
import pytest
from adbc_driver_flightsql import dbapi
from gateway_world import World, flights

from accel_dask import admin
from accel_dask.client import connect
from accel_dask.client.single_sign_on import SavedLogin, changing_logins, saved_logins
from accel_dask.config import GatewaySettings
from accel_dask.errors import Unauthenticated
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.ids import TenantId
from accel_dask.model.member import WireProtocol

pytestmark = [pytest.mark.tools, pytest.mark.needs("node", "psql", "mariadb")]

COUNT = "SELECT count(*) FROM flights"
CLI = [sys.executable, "-m", "accel_dask.cli"]


@pytest.fixture
def use_keys() -> Iterator[Callable[[str], str]]:
    """Start the provider. The function sets its keys and returns its issuer URL."""
    script, packages = Path(__file__).with_name("oidc_provider.mjs"), f"{sys.prefix}/tools/oidc"
    with subprocess.Popen(
        ["node", script, packages], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:

        def use(key_ids: str) -> str:
            print(key_ids, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        try:
            yield use
        finally:
            process.kill()


def confirm_in_browser(url: str) -> None:
    """Submit the provider's forms as the user ann: the code, the password and the consent."""
    browser = request.build_opener(
        request.ProxyHandler({}), request.HTTPCookieProcessor(CookieJar())
    )
    data = None
    for _ in range(10):
        with browser.open(url, data) as response:
            page, url = response.read().decode(), response.url
        if (form := re.search(r'<form[^>]* action="([^"]+)"(.*?)</form>', page, re.DOTALL)) is None:
            assert "Sign-in Success" in page
            return
        fields = dict(re.findall(r'type="hidden" name="([^"]+)" value="([^"]*)"', form[2]))
        url = urljoin(url, unescape(form[1]))
        data = urlencode(fields | {"login": "ann", "password": "any"}).encode()
    pytest.fail("The provider keeps showing forms.")


def output(*command: str, **variables: str) -> str:
    done = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    return (done.stdout if done.returncode == 0 else done.stderr).strip()


def counts(world: World, token: str) -> list[str]:
    """Return the result or the error of a query with ADBC, psql and the MariaDB client."""
    postgres, mysql = (
        world.app.urls[protocol].rpartition(":")[2]
        for protocol in (WireProtocol.POSTGRES, WireProtocol.MYSQL)
    )
    try:
        login = {"username": "jwt", "password": token}
        with dbapi.connect(world.url, login, autocommit=True) as adbc, adbc.cursor() as cursor:
            cursor.execute(COUNT)
            flight = str(cursor.fetchone()[0])
    except dbapi.Error as error:
        flight = str(error)
    return [
        flight,
        output(
            "psql", "-XAt", "-h127.0.0.1", "-p", postgres, "-Ujwt", "-c", COUNT, PGPASSWORD=token
        ),
        output("mariadb", "-N", "-h127.0.0.1", "-P", mysql, "-ujwt", "-e", COUNT, MYSQL_PWD=token),
    ]


def test_login_works_with_every_client_across_key_rotations(
    use_keys: Callable[[str], str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ACCEL_HOME", str(tmp_path))
    issuer = use_keys("first")
    provider = IdentityProvider(
        tenant=TenantId("acme"), name="sso", issuer=issuer, audience="accel",
        group_roles=(("analysts", "reader"),),
    )  # fmt: skip
    with closing(World(settings=GatewaySettings(port=0, postgres=True, mysql=True))) as world:
        world.tenant("acme")
        admin.create_provider(world.store, provider)
        world.serve("acme", {"flights": (1, [flights()])})
        url = world.start()

        command = [*CLI, "login", "--gateway", url, "--issuer", issuer, "--client-id", "accel"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as login:
            try:
                confirm_in_browser(re.search(r"http\S+", login.stderr.readline())[0])
                assert login.wait() == 0
            finally:
                login.kill()
        first = output(*CLI, "token")
        assert counts(world, first) == ["100"] * 3
        assert output(*CLI, "query", "--csv", COUNT).endswith("100")

        with connect() as session:
            assert len(session.table("flights")) == 100
            assert session.receipts(1)[0]["user"] == "sso:ann"

            use_keys("second first")
            second = SavedLogin(url)(first)
            assert jwt.get_unverified_header(second)["kid"] == "second"
            assert counts(world, second) == counts(world, first) == ["100"] * 3

            use_keys("third second")
            third = SavedLogin(url)(second)
            assert counts(world, third) == ["100"] * 3
            assert all("do not match" in error for error in counts(world, first))
            assert len(session.table("flights")) == 100  # The session had the first token.

        before = saved_logins()
        assert output(*CLI, "logout") == f"Logged out of {url}."
        with changing_logins() as logins:
            logins.update(before)
        with pytest.raises(Unauthenticated, match="invalid_grant"):
            SavedLogin(url)(third)

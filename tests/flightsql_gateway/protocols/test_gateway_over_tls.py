"""A gateway with a certificate from a private CA, and the errors for invalid TLS settings."""

from __future__ import annotations

import pickle
from collections.abc import Iterator

import pytest
import sqlalchemy as sa
from base_install import register_dialects
from certificates import Certificates
from gateway_actions import GatewayActions
from gateway_world import World, flights

from accel_dask.client import connect
from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError, ExecutorUnavailable
from accel_dask.wire.flight_client import TLS_CA_FILE

pytestmark = [
    pytest.mark.conformance,
    pytest.mark.needs("openssl"),
]


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def secured(certificates: Certificates) -> Iterator[World]:
    world = World(
        settings=GatewaySettings(
            port=0,
            tls_cert_file=certificates.path("server.pem"),
            tls_key_file=certificates.path("server.key"),
        )
    )
    world.tenant("acme")
    world.serve("acme", {"flights": (1, [flights()])})
    world.start()
    yield world
    world.close()


def run_query(url: str, ca_file: str | None = None) -> int:
    with connect(url, user="acme", token="secret-of-acme", tls_ca_file=ca_file) as session:
        again = pickle.loads(pickle.dumps(session._transport))
        assert again.describe("SELECT id FROM flights").names == ["id"]
        return len(session.table("flights"))


def test_private_ca_is_trusted_when_configured(
    secured: World, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_query(secured.url, certificates.path("ca.pem")) == 100
    monkeypatch.setenv(TLS_CA_FILE, certificates.path("ca.pem"))
    assert run_query(secured.url) == 100
    with GatewayActions(secured.url, "acme", "secret-of-acme") as session:
        assert session.explain("SELECT id FROM flights")


def test_connection_errors_report_their_cause(
    secured: World, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(TLS_CA_FILE, raising=False)
    for ca_file in (None, certificates.path("other.pem")):
        with pytest.raises(ConfigError, match="ACCEL_TLS_CA_FILE"):
            run_query(secured.url, ca_file)
    with pytest.raises(ConfigError, match="is not trusted"):
        GatewayActions(secured.url, "acme", "secret-of-acme")
    with pytest.raises(ConfigError, match="another name"):
        run_query(secured.url.replace("127.0.0.1", "localhost"), certificates.path("ca.pem"))
    with pytest.raises(ConfigError, match="PEM"):
        run_query(secured.url, certificates.path("server.key"))
    with pytest.raises(ConfigError, match=r"tls_ca_file.*No such file"):
        run_query(secured.url, certificates.path("nowhere.pem"))
    with pytest.raises(ExecutorUnavailable, match="reach a gateway"):
        run_query("grpc+tls://127.0.0.1:1", certificates.path("ca.pem"))


def test_gateway_without_certificate_is_reported(world: World) -> None:
    with pytest.raises(ConfigError, match="grpc://"):
        run_query(world.url.replace("grpc://", "grpc+tls://"))


def test_sqlalchemy_url_accepts_ca_file(secured: World, certificates: Certificates) -> None:
    register_dialects()
    url = secured.url.replace("grpc+tls://", "accel://acme:secret-of-acme@")
    engine = sa.create_engine(f"{url}/?tls_ca_file={certificates.path('ca.pem')}")
    assert sa.inspect(engine).get_table_names() == ["flights"]
    engine.dispose()

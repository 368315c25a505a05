"""TLS connections to databases with a private CA, which is trusted only if it is configured."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

import pyarrow as pa
import pytest
from certificates import Certificates
from gateway_world import World, flights
from mariadb_server import MariaDbServer
from postgres_server import PostgresServer

from accel_dask.config import GatewaySettings
from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.connectors.olap.streams import RunLimits
from accel_dask.errors import AccelError, ConfigError, EngineFailed, EngineUnavailable

pytestmark = [
    pytest.mark.conformance,
    pytest.mark.needs("openssl"),
]
LIMITS = RunLimits(seconds=20.0, max_rows=10, max_bytes=10_000)
PASSWORD = "ACCEL_ENGINE_TEST_PASSWORD"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("tls"))


@dataclass
class Secured:
    """A server that requires TLS and a password."""

    settings: EngineSettings
    dialect: str
    sql: str
    close: Callable[[], None]
    password: str = "s3cret"


def postgres(certificates: Certificates) -> Secured:
    server = PostgresServer()
    data = server.process.directory / "data"
    owner = data.stat()
    for name in ("server.pem", "server.key"):
        copied = shutil.copy(certificates.path(name), data / name)
        os.chown(copied, owner.st_uid, owner.st_gid)
        Path(copied).chmod(0o600)
    (data / "pg_hba.conf").write_text(
        "local all all trust\nhostssl all safe 127.0.0.1/32 scram-sha-256\n"
        "host all accel 127.0.0.1/32 trust\n"
    )
    server.execute(
        "CREATE ROLE safe LOGIN PASSWORD 's3cret'",
        "ALTER SYSTEM SET ssl_cert_file = 'server.pem'",
        "ALTER SYSTEM SET ssl_key_file = 'server.key'",
        "ALTER SYSTEM SET ssl = on",
        "SELECT pg_reload_conf()",
    )
    uri = server.uri.replace("postgresql://", "postgresql+tls://")
    sql = "SELECT CAST(ssl AS INTEGER) AS n FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
    return Secured(
        EngineSettings(kind="postgresql", uri=uri, user="safe"), "postgres", sql, server.close
    )


def mariadb(certificates: Certificates) -> Secured:
    server = MariaDbServer(
        f"--ssl-cert={certificates.path('server.pem')}",
        f"--ssl-key={certificates.path('server.key')}",
    )
    with server.connect() as connection, connection.cursor() as cursor:
        cursor.execute("CREATE USER safe@'%' IDENTIFIED BY 's3cret' REQUIRE SSL")
        cursor.execute("GRANT SELECT ON accel.* TO safe@'%'")
    uri = server.uri.replace("mysql://", "mysql+tls://")
    sql = (
        "SELECT CAST(variable_value <> '' AS SIGNED) AS n "
        "FROM information_schema.session_status WHERE variable_name = 'Ssl_cipher'"
    )
    return Secured(EngineSettings(kind="mysql", uri=uri, user="safe"), "mariadb", sql, server.close)


def flight_sql(certificates: Certificates) -> Secured:
    """Start our own gateway, because Sail supports neither TLS nor passwords."""
    world = World(
        settings=GatewaySettings(
            port=0,
            tls_cert_file=certificates.path("server.pem"),
            tls_key_file=certificates.path("server.key"),
        )
    )
    world.tenant("safe")
    world.serve("safe", {"flights": (1, [flights()])})
    url = world.start()
    sql = "SELECT CAST(count(*) - 99 AS INTEGER) AS n FROM flights"
    settings = EngineSettings(kind="flightsql", uri=url, user="safe")
    return Secured(settings, "spark", sql, world.close, password="secret-of-safe")


@pytest.fixture(scope="module", params=[postgres, mariadb, flight_sql])
def secured(request: pytest.FixtureRequest, certificates: Certificates) -> Iterator[Secured]:
    found = request.param(certificates)
    yield found
    found.close()


def query(secured: Secured, **changes: str) -> list[int]:
    settings = replace(secured.settings, password_env=PASSWORD, **changes)
    schema = pa.schema([pa.field("n", pa.int32())])
    with (
        closing(open_engine(settings, secured.dialect)) as engine,
        closing(engine.run(secured.sql, schema, LIMITS)) as stream,
    ):
        found = stream.read()
        return found.column(0).to_pylist() if found is not None else []


def test_connects_with_trusted_ca(
    secured: Secured, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(PASSWORD, secured.password)
    assert query(secured, tls_ca_file=certificates.path("ca.pem")) == [1]


@pytest.mark.parametrize("case", ["another CA", "no CA", "another name", "no such file"])
def test_unverified_server_is_rejected(
    case: str, secured: Secured, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(PASSWORD, secured.password)
    changes = {"tls_ca_file": certificates.path("ca.pem")}
    match case:
        case "another CA":
            changes["tls_ca_file"] = certificates.path("other.pem")
        case "no CA":
            changes["tls_ca_file"] = ""
        case "another name":
            changes["uri"] = secured.settings.uri.replace("127.0.0.1", "localhost")
        case _:
            changes["tls_ca_file"] = certificates.path("none.pem")
    with pytest.raises((EngineUnavailable, ConfigError)) as refused:
        query(secured, **changes)
    assert secured.password not in str(refused.value)


def test_wrong_password_is_rejected(
    secured: Secured, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(PASSWORD, "guessed")
    with pytest.raises((EngineUnavailable, EngineFailed)) as refused:
        query(secured, tls_ca_file=certificates.path("ca.pem"))
    assert "guessed" not in str(refused.value)


def test_plaintext_connection_to_tls_server_fails(
    secured: Secured, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(PASSWORD, secured.password)
    plain = secured.settings.uri.replace("+tls", "")
    if secured.settings.kind == "postgresql":  # libpq uses TLS whenever it is offered
        assert query(secured, uri=plain) == [1]
        return
    with pytest.raises(AccelError):
        query(secured, uri=plain)

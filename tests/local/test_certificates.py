"""The TLS certificates of a local cluster."""

from __future__ import annotations

import datetime as dt
import socket
import ssl
import threading
from pathlib import Path

import pytest

from accel_dask.config import TlsFiles
from accel_dask.errors import ConfigError
from accel_dask.local import certificates
from accel_dask.local.certificates import cluster_certificates


def shake_hands(server: TlsFiles, client: TlsFiles | None) -> bytes:
    """Perform a mutual TLS handshake and return the server's greeting."""
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=server.ca_file)
    serving.verify_mode = ssl.CERT_REQUIRED
    serving.load_cert_chain(server.cert_file, server.key_file)
    connecting = ssl.create_default_context(cafile=server.ca_file)
    if client is not None:
        connecting.load_cert_chain(client.cert_file, client.key_file)
    ours, theirs = socket.socketpair()
    ours.settimeout(10)
    theirs.settimeout(10)

    def serve() -> None:
        try:
            with serving.wrap_socket(theirs, server_side=True) as connection:
                connection.sendall(b"welcome")
        except OSError:
            theirs.close()

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with connecting.wrap_socket(ours, server_hostname="127.0.0.1") as connection:
            return connection.recv(100)
    finally:
        thread.join(10)


def test_only_cluster_certificate_is_accepted(tmp_path: Path) -> None:
    cluster = cluster_certificates(tmp_path / "cluster")
    other = cluster_certificates(tmp_path / "other")
    assert shake_hands(cluster, cluster) == b"welcome"
    for stranger in (None, other):
        with pytest.raises(OSError):  # noqa: PT011 - of TLS, or a connection that is closed
            assert shake_hands(cluster, stranger) == b"welcome"


def test_files_are_private_and_ca_key_is_discarded(tmp_path: Path) -> None:
    cluster_certificates(tmp_path / "tls")
    assert (tmp_path / "tls").stat().st_mode & 0o777 == 0o700
    files = sorted((tmp_path / "tls").iterdir())
    assert [file.name for file in files] == ["ca.pem", "cluster.key", "cluster.pem"]
    assert {file.stat().st_mode & 0o777 for file in files} == {0o600}


def test_certificates_are_reused_until_near_expiry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = Path(cluster_certificates(tmp_path / "tls").key_file)
    first = key.read_bytes()
    cluster_certificates(tmp_path / "tls")
    assert key.read_bytes() == first
    monkeypatch.setattr(certificates, "_RENEW", dt.timedelta(days=3649, hours=23))
    cluster_certificates(tmp_path / "tls")
    assert key.read_bytes() == first
    monkeypatch.setattr(certificates, "_RENEW", dt.timedelta(days=3651))
    cluster_certificates(tmp_path / "tls")
    assert key.read_bytes() != first


def test_accessible_directory_is_rejected(tmp_path: Path) -> None:
    cluster_certificates(tmp_path / "tls")
    (tmp_path / "tls").chmod(0o750)
    with pytest.raises(ConfigError, match="Remove it"):
        cluster_certificates(tmp_path / "tls")
    (tmp_path / "link").symlink_to(tmp_path / "tls")
    with pytest.raises(ConfigError, match="Remove it"):
        cluster_certificates(tmp_path / "link")

"""A broken TLS connection does not affect the other connections of its thread."""

from __future__ import annotations

import socket
import ssl
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from certificates import Certificates

from accel_dask.system.tls_errors import isolate_tls_errors


def connected(files: Certificates, stack: ExitStack) -> tuple[ssl.SSLSocket, ssl.SSLSocket]:
    """Return the non-blocking sockets of a server and its client."""
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(files.path("server.pem"), files.path("server.key"))
    calling = ssl.create_default_context(cafile=files.path("ca.pem"))
    left, right = socket.socketpair()
    server = serving.wrap_socket(left, server_side=True, do_handshake_on_connect=False)
    client = calling.wrap_socket(right, server_hostname="127.0.0.1", do_handshake_on_connect=False)
    for one in (server, client):
        stack.enter_context(one).setblocking(False)
    for one in (client, server, client):
        with suppress(ssl.SSLWantReadError):
            one.do_handshake()
    server.do_handshake()
    return server, client


def test_failed_write_does_not_break_another_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ssl.SSLContext, "sslsocket_class", ssl.SSLSocket)  # Undoes the next call.
    isolate_tls_errors()
    files = Certificates(tmp_path)
    with ExitStack() as stack:
        (healthy, _), (broken, peer) = connected(files, stack), connected(files, stack)
        peer.close()
        with pytest.raises(BrokenPipeError):
            broken.sendall(b"x")
        with pytest.raises(ssl.SSLWantReadError):
            healthy.recv(1)

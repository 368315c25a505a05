"""The listening side of connections to an executor, which the executor and its host share."""

from __future__ import annotations

import socket
from typing import Final

from accel_dask.errors import ExecutorUnavailable, MalformedData
from accel_dask.wire.frames import error_frame, send_now
from accel_dask.wire.tls import HANDSHAKE_BYTE, TlsSocket

AUTHENTICATION_SECONDS: Final = 5.0
"""The time limit for a new connection to send a validly signed request. It can be short, because
gateways connect only when they have a request to send.
"""
_BACKLOG: Final = 128
_DISCARDED_BYTES: Final = 64 * 1024


def listen(host: str, port: int) -> socket.socket:
    """Return a non-blocking socket that listens on `port`, or on any free port if it is 0."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, port), family=family, backlog=_BACKLOG)
    listener.setblocking(False)
    return listener


def check_encryption(connection: socket.socket) -> None:
    """Wait for the caller's first byte, and check that both ends agree on whether to use TLS.

    Raises:
        MalformedData: If they disagree. The reason is also sent to the caller, as plain text.
    """
    first = connection.recv(1, socket.MSG_PEEK)
    requires_tls = isinstance(connection, TlsSocket)
    if first and (first == HANDSHAKE_BYTE) != requires_tls:
        reason = (
            f"The executor {'requires' if requires_tls else 'does not use'} TLS. Give all workers "
            "and gateways the same [executor_tls] settings."
        )
        with socket.fromfd(connection.fileno(), connection.family, connection.type) as plain:
            plain.recv(_DISCARDED_BYTES)  # Closing with unread data would reset the connection.
            send_now(plain, error_frame(ExecutorUnavailable(reason)))
        raise MalformedData(reason)

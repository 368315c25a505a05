"""Keeps the failure of one TLS connection from breaking the other connections of its thread.

Python 3.14.8 and 3.15.1 leave an error of the operating system in OpenSSL's error queue, which
belongs to the thread. The next operation that would block raises that error, even on another
socket. Dask's event loop would then drop a healthy worker because some other peer had disconnected.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any


def isolate_tls_errors() -> None:
    """Make all TLS sockets that this process creates from now on clear their errors."""
    ssl.SSLContext.sslsocket_class = IsolatedSocket


def _clearing(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(*arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except ssl.SSLError:  # Python clears the queue for these errors.
            raise
        except OSError as error:
            if error.errno is not None:  # Python's own timeouts have none.
                _clear_error_queue()
            raise

    return call


def _clear_error_queue() -> None:
    # Python has no function for this, but it clears the queue when it rejects a list of ciphers.
    with suppress(ssl.SSLError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("no-such-cipher")


class IsolatedSocket(ssl.SSLSocket):
    """A TLS socket that leaves no error in the thread's queue. `recv` and `sendall` use these."""

    do_handshake = _clearing(ssl.SSLSocket.do_handshake)
    read = _clearing(ssl.SSLSocket.read)
    send = _clearing(ssl.SSLSocket.send)
    unwrap = _clearing(ssl.SSLSocket.unwrap)
    write = _clearing(ssl.SSLSocket.write)

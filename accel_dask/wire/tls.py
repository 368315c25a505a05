"""Mutual TLS for connections to executors.

Every gateway and executor presents a certificate for `EXECUTOR_NAME`. One CA signs all of these
certificates. TLS keeps outsiders from reading or changing the traffic. Tenants are separated by
signed tickets, not by TLS.

`TlsSocket` encrypts in memory instead of using `ssl.SSLSocket`, for two reasons. Other threads can
still shut down the connection or check whether it has ended, because neither touches OpenSSL's
state. Also, the handshake advances as the connection is read, so it needs no wait of its own: the
deadlines, cancellation and pings that apply to a response also apply to the handshake.
"""

from __future__ import annotations

import errno
import socket
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, NoReturn

from accel_dask.config import TlsFiles
from accel_dask.errors import ConfigError
from accel_dask.system.pem import Pem
from accel_dask.system.reloading import WatchedFiles, watch_tls

EXECUTOR_NAME: Final = "accel-dask-executor"
"""The DNS name that the certificate in `[executor_tls]` must contain."""
HANDSHAKE_BYTE: Final = b"\x16"
"""The first byte of every TLS connection. No frame starts with this byte."""
_CHUNK_BYTES: Final = 64 * 1024
"""The maximum number of bytes to encrypt or receive at once.

The limit saves memory, because OpenSSL's buffers never shrink.
"""
_MAX_PEM_BYTES: Final = 64 * 1024
"""The maximum total size of the CA, certificate and key files.

Within this limit, a host can send the files to an executor without blocking.
"""


class ExecutorTls:
    """The TLS contexts for both ends of connections to executors. Immutable."""

    def __init__(self, pem: Pem) -> None:
        """Create the contexts, or raise `ConfigError` if `pem` is malformed."""
        self.pem: Final = pem
        self._client = pem.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        self._server = pem.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        self._server.verify_mode = ssl.CERT_REQUIRED
        self._server.num_tickets = 0  # Session tickets would make an idle connection readable.
        for context in (self._client, self._server):
            context.minimum_version = ssl.TLSVersion.TLSv1_3

    def wrap(self, connected: socket.socket, *, is_server: bool) -> TlsSocket:
        """Return an encrypted socket that replaces the blocking socket `connected`."""
        return TlsSocket(connected, self._server if is_server else self._client)

    def why_untrusted(self) -> str:
        """Return why these files would fail a TLS handshake, or "" if they would work."""
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = self._client.wrap_bio(to_client, to_server, server_hostname=EXECUTOR_NAME)
        server = self._server.wrap_bio(to_server, to_client, server_side=True)
        try:
            for end in (client, server) * 3:
                with suppress(ssl.SSLWantReadError):
                    end.do_handshake()
            _check_name(server)
        except ssl.SSLError as error:
            return str(error)
        return ""


def watch_executor_tls(files: TlsFiles, apply: Callable[[ExecutorTls], None]) -> WatchedFiles:
    """Call `apply` with an `ExecutorTls`, now and whenever the files in `[executor_tls]` change.

    `apply` is never called if the section is empty.

    Raises:
        ConfigError: If the section is incomplete, or its files would not allow a connection.
    """
    paths = (files.ca_file, files.cert_file, files.key_file)
    if any(paths) and not all(paths):
        raise ConfigError("[executor_tls] ca_file, cert_file and key_file must be set together.")

    def check_and_apply(pem: Pem) -> None:
        if (size := len(pem.ca + pem.cert + pem.key)) > _MAX_PEM_BYTES:
            raise ConfigError(
                f"The files in [executor_tls] total {size} bytes, which exceeds the "
                f"limit of {_MAX_PEM_BYTES}. Put only the executors' CA in ca_file."
            )
        tls = ExecutorTls(pem)
        if reason := tls.why_untrusted():
            raise ConfigError(
                f"The certificate in [executor_tls] cannot be used: {reason}. It must be signed "
                f"by the CA in ca_file, be valid for the DNS name {EXECUTOR_NAME}, and allow both "
                "server and client authentication."
            )
        apply(tls)

    return watch_tls("executor_tls", files, check_and_apply)


class TlsSocket(socket.socket):
    """An encrypted socket. It implements only the methods that the `frames` module needs.

    One thread at a time may send or receive. Any thread may peek or call `shutdown`. The socket
    does not require TLS's close notification. A truncated response is still detected, because it
    lacks the final END or ERROR frame.
    """

    def __init__(self, connected: socket.socket, context: ssl.SSLContext) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, is_server, None if is_server else EXECUTOR_NAME
        )
        self._is_established = False
        self._has_input = False
        """Whether there is received data that `recv` has not returned yet.

        Polling the socket does not show such data, because it has already left the kernel's buffer.
        """
        self._early: list[bytes] = []
        """The data to send as soon as the handshake is complete."""
        self._unsent = memoryview(b"")
        self._unsent_covers = 0
        """The number of plaintext bytes that the encrypted data in `_unsent` represents."""
        super().__init__(connected.family, connected.type, connected.proto, connected.detach())

    def sendmsg(self, buffers: Iterable[Any], _: Any = (), flags: int = 0, /) -> int:  # type: ignore[override]
        """Send the start of `buffers`, and return the number of bytes that were sent.

        After `BlockingIOError`, the next call must pass the same data again.
        """
        try:
            if not self._is_established:
                self._early.append(data := b"".join(buffers))
                self._handshake()
                return len(data)
            if not self._unsent:
                self._unsent_covers = self._tls.write(_first_chunk(buffers))
                self._unsent = memoryview(self._outgoing.read())
            while self._unsent:
                self._unsent = self._unsent[super().send(self._unsent, flags) :]
        except (ssl.SSLError, MemoryError) as error:
            self._fail(error)
        return self._unsent_covers

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        """Return decrypted data. With `MSG_PEEK`, the result shows only whether data is
        available."""
        if flags & socket.MSG_PEEK:
            return b"?" if self._has_input else super().recv(size, flags)
        buffer = memoryview(bytearray(size))
        return bytes(buffer[: self.recv_into(buffer, 0, flags)])

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Decrypt data into `buffer`. Return the number of bytes, or 0 at the end of the stream."""
        view = memoryview(buffer)[: nbytes or None]
        try:
            while not (self._has_input and (count := self._decrypt(view))):
                if not (data := super().recv(_CHUNK_BYTES, flags)):
                    return 0
                self._incoming.write(data)
                self._has_input = True
        except (ssl.SSLError, MemoryError) as error:
            self._fail(error)
        return count

    def send(self, *_: Any) -> NoReturn:
        """Refuse to send data, because this method would bypass the encryption."""
        raise NotImplementedError("Use sendmsg to send on a TLS connection.")

    sendall = send

    def _decrypt(self, view: memoryview) -> int:
        tls, incoming, count = self._tls, self._incoming, 0
        if self._is_established or self._handshake():
            with suppress(ssl.SSLWantReadError):
                while count < len(view) and (incoming.pending or tls.pending()):
                    read: Any = tls.read(len(view) - count, view[count:])
                    if not read:
                        raise ssl.SSLError(errno.ECONNRESET, "the peer ended the TLS session")
                    count += read
        self._has_input = bool(incoming.pending or tls.pending())
        return count

    def _handshake(self) -> bool:
        """Continue the handshake, and return whether the handshake is complete."""
        with suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
            _check_name(self._tls)
            self._is_established = True
        if self._is_established:
            early, self._early = memoryview(b"".join(self._early)), []
            while early:  # The first chunk shares a packet with the end of the handshake.
                early = early[self._tls.write(early[:_CHUNK_BYTES]) :]
                self._flush()
        self._flush()
        return self._is_established

    def _flush(self) -> None:
        """Send OpenSSL's pending output.

        This blocks only if a ticket overfills the socket buffer.
        """
        try:
            if self._outgoing.pending:
                super().sendall(self._outgoing.read())
        except BlockingIOError as error:  # The send timeout has expired.
            raise ssl.SSLError(errno.ETIMEDOUT, "the peer has stopped reading") from error

    def _fail(self, error: Exception) -> NoReturn:
        """End the connection after an error, first sending any pending TLS alert."""
        self._has_input = False
        with suppress(OSError):
            super().send(self._outgoing.read(), socket.MSG_DONTWAIT)
        with suppress(OSError):
            self.shutdown(socket.SHUT_RDWR)
        if isinstance(error, MemoryError):
            raise OSError(errno.ENOMEM, "out of memory") from error
        raise TlsFailed(
            errno.EPROTO, f"TLS failed ({error}). Check [executor_tls] on both machines"
        ) from error


class TlsFailed(OSError):
    """The peer does not use TLS, or one end does not trust the other's certificate."""


def _check_name(tls: ssl.SSLObject) -> None:
    """Verify the name in the peer's certificate. OpenSSL does not do this for clients' names."""
    names: Any = (tls.getpeercert() or {}).get("subjectAltName", ())
    if ("DNS", EXECUTOR_NAME) not in names:
        raise ssl.SSLError(errno.EACCES, f"the peer's certificate is not for {EXECUTOR_NAME}")


def _first_chunk(buffers: Iterable[Any]) -> bytes | memoryview:
    """Join up to `_CHUNK_BYTES` from the start of `buffers`, to be sent with one TLS write."""
    pieces, room = [], _CHUNK_BYTES
    for buffer in buffers:
        pieces.append(memoryview(buffer)[:room])
        room -= len(pieces[-1])
        if not room:
            break
    return pieces[0] if len(pieces) == 1 else b"".join(pieces)

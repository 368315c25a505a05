"""A client's TCP connection, which can switch to TLS at any point.

TLS uses memory buffers instead of `ssl.SSLSocket`. This has two benefits. Bytes that arrived before
the handshake are never mistaken for decrypted data. Also, other threads can safely close the
connection.
"""

from __future__ import annotations

import math
import select
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from accel_dask.errors import DeadlineExceeded, GatewayShuttingDown
from accel_dask.model.access.providers import is_loopback
from flightsql_gateway.pipeline.requests.cancellation import ClientLimit

Buffer = bytes | bytearray | memoryview
StoredResponses = Callable[[bytes], bytes | None]
"""A function that takes the bytes of a request and returns the stored response.

It returns None if no response is stored, or if the bytes are not exactly one request. It never
blocks.
"""

_READ_BYTES: Final = 64 * 1024
_WRITE_BYTES: Final = 256 * 1024
"""A client counts as stalled if it reads fewer bytes than this within `Link.write_limit`."""
_TLS_RECORD_BYTES: Final = 16 * 1024
"""The maximum number of bytes to pass to OpenSSL at once.

OpenSSL's buffers never shrink, so larger writes would increase each connection's memory use.
"""
_DEFAULT_WRITE_LIMIT: Final = ClientLimit(60.0, "The client did not read the result for 60 s.")
_FAREWELL_LIMIT: Final = ClientLimit(1.0, "The client did not read its last response for 1 s.")
_FAREWELL_SECONDS: Final = 0.25
"""The pause between a session's last response and the error that ends the session.

Without the pause, libpq would treat the error as a notice, and the application would see no
SQLSTATE.
"""
_STALL_SECONDS: Final = 3600.0
"""How long a connection stays open after its client has stopped reading.

If the client resumes reading within that time, it learns why its query failed.
"""
_MAX_POLL_SECONDS: Final = 86_400.0
NO_DEADLINE: Final = float("inf")
_SO_TIMESTAMPNS: Final = 35
"""The socket option with which Linux reports when data arrived. Python does not define it."""
_TIMESPEC: Final = struct.Struct("ll")
_STAMP_BYTES: Final = socket.CMSG_SPACE(_TIMESPEC.size)


class Link:
    """A connection with blocking reads and writes, used by one thread at a time.

    Reads and writes raise OSError if the client has disconnected or is too slow. Any thread may
    call `is_gone`, `hang_up` and `drain`.
    """

    def __init__(
        self,
        connected: socket.socket,
        tls: ssl.SSLContext | None,
        protocol: str = "",
        peer: str = "",
    ) -> None:
        connected.setblocking(False)
        with suppress(OSError):
            connected.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
        self.protocol: Final = protocol
        self.peer: Final = peer
        """The client's IP address."""
        self.write_limit = _DEFAULT_WRITE_LIMIT
        """The connection counts as stalled if a write makes no progress for this long."""
        self.read_deadline = NO_DEADLINE
        """The deadline for reads, in monotonic seconds. Later reads fail instead of waiting."""
        self._socket = connected
        self._closing = threading.Lock()
        self._readable = select.poll()
        self._readable.register(connected, select.POLLIN)
        self._context = tls
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._unread = bytearray()
        self._backlog: list[memoryview] = []
        """The output that has not been sent yet. It must be sent before any new output."""
        self._stamps: list[tuple[int, int, bytes]] = []
        """The ancillary data of the last read."""
        self._idle_since = self._responded_at = 0.0
        self._is_idle = self._is_stalled = self._is_draining = False

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def needs_tls(self) -> bool:
        """Whether TLS is configured but has not been started on this connection."""
        return self._context is not None and self._tls is None

    @property
    def is_confidential(self) -> bool:
        """Whether the connection uses TLS, or comes from this machine."""
        return self._tls is not None or is_loopback(self._socket.getpeername()[0])

    @property
    def requested_at(self) -> float:
        """A Unix time by which the data read so far had arrived, and the previous command had
        ended. It is infinite if the kernel does not report when data arrives.
        """
        for _, kind, stamp in self._stamps:
            if kind == _SO_TIMESTAMPNS:
                seconds, nanoseconds = _TIMESPEC.unpack(stamp)
                return max(float(seconds + nanoseconds / 1e9), self._responded_at)
        return math.inf

    @property
    def unread(self) -> int:
        """The number of bytes that can be read without waiting."""
        return len(self._unread)

    @property
    def has_buffered_input(self) -> bool:
        """Whether the read buffer contains data. Polling the socket does not detect such data."""
        tls = self._tls
        return bool(self._unread or (tls is not None and (tls.pending() or self._incoming.pending)))

    def start_tls(self) -> None:
        """Perform the TLS handshake.

        Any unread bytes from the client are treated as the start of the handshake.
        """
        assert self._context is not None
        tls = self._context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._incoming.write(self._unread)
        self._unread.clear()
        self._decrypt(tls.do_handshake)
        self._tls = tls

    def wait_readable(self, seconds: float) -> bool:
        """Wait up to `seconds` for data or a disconnect, and return whether either occurred."""
        if self.has_buffered_input:
            return True
        remaining = self.read_deadline - time.monotonic()
        timeout = max(min(seconds, remaining), 0)
        return bool(self._readable.poll(timeout * 1000)) or remaining <= seconds

    def read(self, size: int) -> bytes:
        """Read and return exactly `size` bytes.

        This method has no size limit, so the caller must validate any size that the client
        supplied.
        """
        unread = self._unread
        while len(unread) < size:
            unread += self._read_some()
        data = bytes(unread[:size])
        del unread[:size]
        return data

    def write(self, data: Buffer) -> None:
        """Send all of `data`. If the client stalls, keep waiting for up to an hour."""
        self._responded_at = time.time()
        if not self._write_now(data):
            self.finish_backlog()

    def respond_now(self, stored: StoredResponses) -> bool:
        """Read a request and send its stored response, without blocking.

        Return False if reading or sending would block. No data is lost in that case. An incomplete
        request stays in the read buffer, and `finish_backlog` sends the rest of an incomplete
        response.

        Raises:
            OSError: If the connection has failed.
        """
        if not self._receive_now() or (response := stored(bytes(self._unread))) is None:
            return False
        self._unread.clear()
        return self._write_now(response)

    def write_rows(self, data: Buffer) -> None:
        """Send some of the rows of a result.

        The caller must finish the response with `write`, which also sends any data that is still
        queued.

        Raises:
            DeadlineExceeded: If the client stops reading for longer than `write_limit`. If the
                client resumes, it still receives the rest of `data`, so an error message can
                follow.
        """
        self.finish_backlog()
        self._enqueue(data)
        if not self._send_backlog(self.write_limit.seconds):
            self._stall()
            raise DeadlineExceeded(self.write_limit.message)

    def is_gone(self) -> bool:
        """Return whether either side has closed the connection."""
        poll = select.poll()
        try:
            poll.register(self._socket, select.POLLRDHUP)
        except ValueError:  # The socket is closed.
            return True
        return bool(poll.poll(0))

    def hang_up(self) -> None:
        """Shut down the connection, so that all current and future reads and writes fail."""
        self._shut_down(socket.SHUT_RDWR)

    def _shut_down(self, how: int) -> None:
        with self._closing, suppress(OSError):
            self._socket.shutdown(how)

    def close(self) -> None:
        # Without the lock, `hang_up` could use the descriptor after another connection reuses it.
        with self._closing:
            self._socket.close()

    def begin_idle(self) -> None:
        """Mark the connection as waiting for a command. `drain` can then end the session.

        Raises:
            GatewayShuttingDown: If `drain` was called. Until `end_idle` returns, reads raise this
                error too. The caller must send it to the client and close the connection.
        """
        self._is_idle, self._idle_since = True, time.monotonic()
        self._check_not_draining()

    def end_idle(self) -> None:
        """Mark the connection as running a command. Raises the same error as `begin_idle`."""
        self._is_idle = False
        self._check_not_draining()

    def drain(self) -> None:
        """End the session after its current command, or now if no command is running.

        The session also ends if the client stops reading a response that is being sent.
        """
        self._is_draining = True
        if self._is_stalled:
            self.hang_up()
        elif self._is_idle:
            self._shut_down(socket.SHUT_RD)  # This wakes the reader, which can still write.

    def _check_not_draining(self) -> None:
        if self._is_draining:
            time.sleep(max(self._idle_since + _FAREWELL_SECONDS - time.monotonic(), 0))
            with suppress(BlockingIOError):
                self._socket.recv(_READ_BYTES)  # Closing with unread input would send a reset.
            self.write_limit = _FAREWELL_LIMIT
            raise GatewayShuttingDown(
                "The gateway is shutting down. Reconnect and send the statement again."
            )

    def _receive_now(self) -> bool:
        """Move received data into the read buffer, without blocking.

        Return True if data arrived and all of it is now in the read buffer.
        """
        try:
            data, self._stamps = self._socket.recv(_TLS_RECORD_BYTES), []
        except BlockingIOError:
            return False
        if (tls := self._tls) is None:
            self._unread += data
            return bool(data)
        self._incoming.write(data)
        with suppress(ssl.SSLWantReadError):
            self._unread += tls.read(_TLS_RECORD_BYTES)
        return bool(data) and not (tls.pending() or self._incoming.pending)

    def _write_now(self, data: Buffer) -> bool:
        """Send as much of `data` as possible without blocking, and queue the rest.

        Return whether all of `data` was sent.
        """
        if self._tls is None and not self._backlog:
            try:
                sent = self._socket.send(data)
            except BlockingIOError:
                sent = 0
            if sent == len(data):
                return True
            data = memoryview(data)[sent:]
        self._enqueue(data)
        return self._send_backlog(0)

    def _read_some(self) -> bytes:
        tls = self._tls
        if tls is None:
            return self._receive(_READ_BYTES)
        data = self._decrypt(lambda: tls.read(_TLS_RECORD_BYTES))
        if not data:
            raise ConnectionResetError("The client ended the TLS session.")
        return data

    def _decrypt[T](self, step: Callable[[], T]) -> T:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                pass
            finally:
                if self._outgoing.pending:
                    self._backlog.append(memoryview(self._outgoing.read()))
                    self.finish_backlog()
            self._incoming.write(self._receive(_TLS_RECORD_BYTES))

    def _receive(self, limit: int) -> bytes:
        while True:
            remaining = self.read_deadline - time.monotonic()
            if remaining <= 0:
                raise TimeoutError("Timed out waiting for data from the client.")
            try:
                data, self._stamps, _, _ = self._socket.recvmsg(limit, _STAMP_BYTES)
            except BlockingIOError:
                self._readable.poll(min(remaining, _MAX_POLL_SECONDS) * 1000)
                continue
            if not data:
                self._check_not_draining()
                raise ConnectionResetError("The client closed the connection.")
            return data

    def _enqueue(self, data: Buffer) -> None:
        view, tls = memoryview(data), self._tls
        step = _WRITE_BYTES if tls is None else _TLS_RECORD_BYTES
        for start in range(0, len(view), step):
            piece = view[start : start + step]
            if tls is not None:
                tls.write(piece)
                piece = memoryview(self._outgoing.read())
            self._backlog.append(piece)

    def finish_backlog(self) -> None:
        """Send the output that is still queued from earlier writes.

        Like `write`, this method keeps waiting if the client stalls.
        """
        while not self._send_backlog(self.write_limit.seconds):
            self._stall()
            if not self._send_piece(_STALL_SECONDS):
                self.hang_up()  # A partial message was sent, so the stream is unusable.
                raise TimeoutError("The client has stopped reading.")

    def _send_backlog(self, seconds: float) -> bool:
        """Send the queued output. Return False if sending one chunk takes longer than `seconds`."""
        while self._backlog:
            if not self._send_piece(seconds):
                return False
        return True

    def _send_piece(self, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while True:
            with suppress(BlockingIOError):
                self._backlog[0] = self._backlog[0][self._socket.send(self._backlog[0]) :]
            if not self._backlog[0]:
                del self._backlog[0]
                self._is_stalled = False
                return True
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                return False
            writable = select.poll()
            writable.register(self._socket, select.POLLOUT)
            writable.poll(min(remaining, _MAX_POLL_SECONDS) * 1000)

    def _stall(self) -> None:
        self._is_stalled = True
        if self._is_draining:
            self.hang_up()

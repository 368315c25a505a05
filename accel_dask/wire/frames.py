"""The protocol for sending tickets to executors and receiving results: frames over TCP.

    gateway    TICKET                      a signed ticket
    executor   PART                        a signed ticket for a part of another executor's query
    response   SCHEMA BATCH* (END|ERROR)   or only ERROR
               RESEND                      the ticket was not run; send it on a new connection
               WAIT (RESEND|ERROR)         the ticket waits for a suspended executor
    ping       PING                        the reply is PING with a `ProbeReply`, unauthenticated

A frame consists of a header (kind and length, both little-endian u32) and a payload. SCHEMA and
BATCH contain Arrow IPC encapsulated messages without dictionaries. END contains the executor's
measurements and ERROR a code and a message, both as JSON. A response that has neither END nor ERROR
is incomplete, and means that the executor was lost. A connection carries one ticket at a time, and
closing the connection cancels the query. The connection can be encrypted; see the `tls` module. The
ticket states the sender's protocol version, and the response uses only the kinds of frames that
exist in that version.

While an executor is suspended, its host accepts the connections. The host responds to pings itself.
It acknowledges a ticket with WAIT, and responds with RESEND once it has resumed the executor.

The resources that an unauthenticated caller can consume are strictly limited. A large ticket is
authenticated from its first bytes before a buffer is allocated, and a connection that sends no
signed ticket is soon closed.

This protocol is used instead of Flight for two reasons. A round trip between two processes takes
0.03 ms (0.08 ms after a pause), against 0.16 ms (0.32 ms) with Flight. Also, a thread that waits on
a socket can be woken, whereas a thread that waits for Flight's first batch cannot.
"""

from __future__ import annotations

import contextlib
import json
import socket
import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from msgspec import Struct

from accel_dask.errors import AccelError, ExecutorUnavailable, MalformedData, error_class
from accel_dask.model.serving.ticket import HEAD_BYTES, MAX_SMALL_BYTES

if TYPE_CHECKING:  # The host agent reads frames, and does not otherwise need Arrow's memory.
    import pyarrow as pa

MAX_TICKET_BYTES: Final = 64 * 1024 * 1024
MAX_FRAME_BYTES: Final = 2**31 - 1
_HEAD: Final = struct.Struct("<II")
_READ_BYTES: Final = MAX_SMALL_BYTES
_ALIGNMENT: Final = 8
_DONTWAIT: Final = int(socket.MSG_DONTWAIT)
_PEEK: Final = int(socket.MSG_PEEK | socket.MSG_DONTWAIT)
_KEEPALIVE: Final = ((socket.TCP_KEEPIDLE, 10), (socket.TCP_KEEPINTVL, 5), (socket.TCP_KEEPCNT, 3))

Payload: TypeAlias = "bytes | memoryview | pa.Buffer"


class FrameKind(IntEnum):
    TICKET = 1
    SCHEMA = 2
    BATCH = 3
    END = 4
    ERROR = 5
    PART = 6
    PING = 7
    RESEND = 8
    WAIT = 9


class Frame(Struct, frozen=True):
    kind: FrameKind
    payload: memoryview


def frame(kind: FrameKind, payload: Payload) -> list[Payload]:
    """Return the buffers to send for one frame."""
    return [_HEAD.pack(kind, len(payload)), payload]


def end_frame(measured: bytes) -> list[Payload]:
    return frame(FrameKind.END, _aligned(measured))


def error_frame(error: AccelError) -> list[Payload]:
    text = json.dumps({"code": error.code, "message": str(error)})
    return frame(FrameKind.ERROR, _aligned(text.encode()))


def read_error(payload: memoryview) -> AccelError:
    """Decode the payload of an ERROR frame.

    Raises:
        ExecutorUnavailable: If the payload is malformed.
    """
    try:
        fields: dict[str, Any] = json.loads(bytes(payload))
        return error_class(fields["code"])(fields["message"])
    except (ValueError, KeyError, TypeError) as error:
        raise ExecutorUnavailable(f"Could not decode the executor's response: {error}") from error


def send(sock: socket.socket, buffers: Sequence[Payload]) -> None:
    """Send all of `buffers` in order, blocking if necessary.

    Raises:
        OSError: If the peer has disconnected or the send timeout expires.
    """
    left = [memoryview(buffer) for buffer in buffers]
    while left:
        left = _after(left, sock.sendmsg(left))


def send_now(sock: socket.socket, buffers: Sequence[Payload]) -> Sequence[Payload]:
    """Send as much of `buffers` as possible without blocking, and return the remainder.

    Raises:
        OSError: If the peer has disconnected.
    """
    try:
        count = sock.sendmsg(buffers, (), _DONTWAIT)
    except BlockingIOError:
        return buffers
    if count == sum(map(len, buffers)):
        return ()
    return _after([memoryview(buffer) for buffer in buffers], count)


def _after(buffers: list[memoryview], count: int) -> list[memoryview]:
    """Return `buffers` without their first `count` bytes."""
    sent = 0
    while sent < len(buffers) and count >= len(buffers[sent]):
        count -= len(buffers[sent])
        sent += 1
    left = buffers[sent:]
    if count:
        left[0] = left[0][count:]
    return left


def prepare(sock: socket.socket) -> None:
    """Disable Nagle's algorithm, and enable keepalives so that a dead peer is detected."""
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _KEEPALIVE:
        sock.setsockopt(socket.IPPROTO_TCP, option, value)


def set_send_seconds(sock: socket.socket, seconds: float) -> None:
    """Set the timeout for sending on `sock`.

    This uses SO_SNDTIMEO instead of Python's socket timeout. Python's timeout applies to reads too,
    and would cause non-blocking reads on other threads to wait.
    """
    whole = int(seconds)
    value = struct.pack("ll", whole, int((seconds - whole) * 1e6) or not whole)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, value)


def has_ended(sock: socket.socket) -> bool:
    """Check, without blocking, whether the peer has closed the connection."""
    try:
        return sock.recv(1, _PEEK) == b""
    except BlockingIOError:
        return False
    except OSError:
        return True


def is_quiet(sock: socket.socket) -> bool:
    """Check, without blocking, whether the connection is open and has no unread data."""
    try:
        sock.recv(1, _PEEK)
    except BlockingIOError:
        return True
    except OSError:
        return False
    return False


def end(sock: socket.socket) -> None:
    """Shut down `sock`. This wakes every thread that is waiting on either end of the connection."""
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)


class FrameReader:
    """Reads frames from one connection. A reader is not thread-safe."""

    def __init__(
        self, sock: socket.socket, max_bytes: int = MAX_FRAME_BYTES, buffer_bytes: int = 0
    ) -> None:
        """Create a reader for frames of at most `max_bytes`.

        If `buffer_bytes` is not 0, the reader reuses one buffer of that size. Each frame is then
        valid only until the next frame is read.
        """
        self.count = 0
        """The number of bytes read so far."""
        self.admit: Callable[[int], None] = lambda _: None
        """A callback that receives the size of a large frame before its buffer is allocated.

        It can reject the frame by raising an exception.
        """
        self.check: Callable[[memoryview, int], None] | None = None
        """A callback that can inspect the start of a large frame before `admit` is called.

        It receives at least the first `HEAD_BYTES` of the payload, and the payload's full size.
        """
        self.allocate: Callable[[int], bytearray | pa.Buffer] = bytearray
        """A function that returns the buffer for a large frame of the given size."""
        self._sock = sock
        self._max_bytes = max_bytes
        self._buffer = memoryview(bytearray(buffer_bytes)) if buffer_bytes else None
        self._rest = memoryview(b"")
        """The bytes that have been received but not parsed yet."""
        self._large: tuple[FrameKind, memoryview] | None = None
        """The partly received frame, if it is too large for a single read."""
        self._filled = 0

    @property
    def is_between_frames(self) -> bool:
        return self._large is None and not self._rest

    def read(self) -> Frame:
        """Wait for the next frame and return it.

        Raises:
            ExecutorUnavailable: If the connection was closed or failed.
            MalformedData: If the data is not a valid frame.
        """
        found = self.poll(0)
        assert found is not None
        return found

    def poll(self, flags: int = _DONTWAIT) -> Frame | None:
        """Return the next frame, or None if it has not fully arrived. See `read` for errors."""
        while True:
            if (self._rest or self._large) and (found := self._parse_frame()) is not None:
                return found
            try:
                self._fill(flags)
            except BlockingIOError:
                return None
            except OSError as error:
                raise ExecutorUnavailable(f"The connection failed: {error.strerror}.") from error

    def _parse_frame(self) -> Frame | None:
        if self._large is not None:
            kind, payload = self._large
            if self._filled < len(payload):
                return None
            self._large = None
            return Frame(kind, payload)
        if len(self._rest) < _HEAD.size:
            return None
        number, length = _HEAD.unpack_from(self._rest)
        if length > self._max_bytes or number not in _KINDS:
            raise MalformedData(
                f"Received an invalid frame of kind {number} with {length} bytes. The kind is "
                "unknown, or the frame is too large."
            )
        payload = self._rest[_HEAD.size :]
        if length <= len(payload):
            self._rest = payload[length:]
            return Frame(_KINDS[number], payload[:length])
        if length > _READ_BYTES:
            if self.check is not None:
                if len(payload) < HEAD_BYTES:
                    return None
                self.check(payload, length)
            self.admit(length)
            whole = memoryview(self.allocate(length)).cast("B")
            whole[: len(payload)] = payload
            self._large, self._filled = (_KINDS[number], whole), len(payload)
            self._rest = memoryview(b"")
        return None

    def _fill(self, flags: int) -> None:
        if self._large is not None:
            count = self._sock.recv_into(self._large[1][self._filled :], 0, flags)
            self._filled += count
        elif self._buffer is not None and not self._rest:
            count = self._sock.recv_into(self._buffer, 0, flags)
            self._rest = self._buffer[:count]
        else:
            data = self._sock.recv(_READ_BYTES, flags)
            count = len(data)
            self._rest = memoryview(bytes(self._rest) + data if self._rest else data)
        if not count:
            raise ExecutorUnavailable("The connection was closed.")
        self.count += count


_KINDS: Final = {int(kind): kind for kind in FrameKind}


def _aligned(data: bytes) -> bytes:
    """Pad JSON with spaces, so that the Arrow messages that follow it stay aligned."""
    return data.ljust(-(-len(data) // _ALIGNMENT) * _ALIGNMENT)

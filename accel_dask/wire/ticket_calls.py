"""Sends tickets to executors, on behalf of gateways, other executors and clients.

The `frames` module defines the wire format. Connections are pooled, and unresponsive executors are
detected with pings. An executor's address has the form `host:port`.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import socket
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

import pyarrow as pa

from accel_dask.errors import (
    DeadlineExceeded,
    ExecutorUnavailable,
    MalformedData,
    ResourceExhausted,
)
from accel_dask.wire.frames import (
    Frame,
    FrameKind,
    FrameReader,
    Payload,
    end,
    frame,
    is_quiet,
    prepare,
    read_error,
    send,
    send_now,
    set_send_seconds,
)
from accel_dask.wire.results import Incoming
from accel_dask.wire.tls import ExecutorTls, TlsFailed, TlsSocket

log = logging.getLogger(__name__)

CONNECT_SECONDS: Final = 0.5
"""The connection timeout. It is short because executors are on the local network."""
PATIENCE_SECONDS: Final = 0.25
"""How long a caller waits for data from an executor before it sends a ping."""
LOST_SECONDS: Final = 2.0
"""How long a caller waits for an unresponsive executor before giving up."""
PING_SECONDS: Final = 0.5
"""The ping timeout, after which the executor is considered unresponsive."""
_WAITING_TOLERANCE: Final = 5
"""The factor for `PATIENCE_SECONDS` and `LOST_SECONDS` while a request waits for a resumption.

One thread of the host responds to the pings for all suspended executors. It is slowest when many of
them resume at once, and frequent pings would slow it down further.
"""
_SEND_SECONDS: Final = 1.0
_READ_SECONDS: Final = 60.0
_REPING_SECONDS: Final = 1.0
"""The interval between pings while a caller is waiting for an unresponsive executor."""
_PING_HISTORY_SECONDS: Final = 60.0
"""How long the outcome of a ping is retained."""
_LAST_FRAMES: Final = (FrameKind.END, FrameKind.ERROR)
_NEVER: Final = (0.0, 0.0)
_MAX_IDLE: Final = 32
"""The maximum number of idle connections to one executor."""
_IDLE_SECONDS: Final = 60.0
"""How long an idle connection stays in the pool."""
MAX_OPEN: Final = 1000
"""The maximum number of connections from one process to all executors."""


class TicketCall:
    """A request that sends one ticket to an executor and receives the response.

    The call has exclusive use of a connection until `close` is called. It sends its request again,
    on a new connection with the same file descriptor, if the response is RESEND. It also does so if
    a pooled connection ends without a response, because an executor closes its idle connections
    when it is suspended.

    Only `cancel` is thread-safe.
    """

    resume_ms = 0.0
    """How long the request waited for a suspended executor to resume."""
    was_resent = False
    tolerance = 1
    """The factor for `PATIENCE_SECONDS` and `LOST_SECONDS` that currently applies to this call."""

    def __init__(
        self, pool: Connections, address: str, sock: socket.socket, *, is_pooled: bool = False
    ) -> None:
        self._pool = pool
        self._is_pooled = is_pooled
        self._is_canceled = False
        self._request: Sequence[Payload] = ()
        self._sent_at = 0.0
        self._address = address
        self._socket = sock
        self._reader = _reader_of(sock)
        self._lock = threading.Lock()
        self._is_closed = False
        self._is_complete = False
        self._unsent: Sequence[Payload] = ()

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def has_begun(self) -> bool:
        """Whether any part of the response has arrived."""
        return self._reader.count > 0

    def admit_by(self, admit: Callable[[int], None]) -> None:
        """Register a callback that can reject a large frame before its buffer is allocated.

        `admit` receives the size of the frame. If it raises an exception, `poll` and `read` raise
        that exception.
        """
        self._reader.admit = admit

    def send_now(self, kind: FrameKind, ticket: bytes) -> bool:
        """Send as much of a frame as possible without blocking.

        Return True if the whole frame was sent. Otherwise the caller must call `send_rest`.

        Raises:
            ExecutorUnavailable: If the frame cannot be sent. The call is then closed.
        """
        self._request, self._sent_at = frame(kind, ticket), time.monotonic()
        try:
            self._unsent = send_now(self._socket, self._request)
        except OSError as error:
            if not self._is_pooled:
                raise self._send_failed(error) from error
            self._unsent = self._request  # `send_rest` reconnects, which can block.
        return not self._unsent

    def send_rest(self) -> None:
        """Send the remainder of the frame. Raises the same errors as `send_now`."""
        try:
            send(self._socket, self._unsent)
        except OSError as error:
            if not (self._is_pooled and isinstance(error, ConnectionError) and self._resend()):
                raise self._send_failed(error) from error
        self._unsent = ()

    def _resend(self) -> bool:
        """Send the request on a new connection, and return whether that succeeded."""
        self._is_pooled, self.was_resent = False, True
        try:
            with _connect(self._address) as connected, self._lock:
                if self._is_canceled or self._is_closed:
                    return False
                # The caller polls the descriptor, so the new connection takes over its number.
                os.dup2(connected.fileno(), self._socket.fileno(), inheritable=False)
                self._socket = self._pool.secured(socket.socket(fileno=self._socket.detach()))
            admit, self._reader = self._reader.admit, _reader_of(self._socket)
            self._reader.admit = admit
            send(self._socket, self._request)
        except OSError as error:
            log.info("Cannot resend a request to the executor at %s: %s", self._address, error)
            return False
        return True

    def _send_failed(self, error: OSError) -> ExecutorUnavailable:
        self.close()
        return ExecutorUnavailable(f"Cannot send the ticket to the executor: {error.strerror}.")

    def poll(self) -> Frame | None:
        """Return the next frame, or None if it has not fully arrived.

        Raises:
            ExecutorUnavailable: If the connection was closed or the frame is malformed.
        """
        try:
            found = self._reader.poll()
        except MalformedData as error:
            raise ExecutorUnavailable(f"Cannot read the executor's response: {error}") from error
        except ExecutorUnavailable as error:
            has_hung_up = not (self.has_begun or isinstance(error.__cause__, TlsFailed))
            if self._is_pooled and has_hung_up and not self._is_canceled and self._resend():
                return None
            raise
        if found is not None and found.kind is FrameKind.WAIT and self.tolerance == 1:
            self.tolerance = _WAITING_TOLERANCE
            return self.poll()
        if found is not None and (found.kind is FrameKind.RESEND or self.tolerance > 1):
            self.resume_ms = round((time.monotonic() - self._sent_at) * 1000, 3)
            self.tolerance = 1
        if found is not None and found.kind is FrameKind.RESEND:
            if self._resend():
                return None
            raise ExecutorUnavailable("Cannot reconnect to the executor.")
        if found is not None and (
            found.kind in _LAST_FRAMES
            # Without TLS, an executor soon closes a connection that has sent only pings.
            or (isinstance(self._socket, TlsSocket) and found.kind is FrameKind.PING)
        ):
            self._is_complete = self._reader.is_between_frames
        return found

    def read(self) -> Frame:
        """Wait for the next frame and return it. Raises the same errors as `poll`."""
        while (found := self.poll()) is None:
            self.wait(_READ_SECONDS)
        return found

    def ping(self, seconds: float) -> bool:
        """Return whether the executor responds to a ping within `seconds`.

        Closing the connection also counts as a response. It shows that the executor is alive but
        has reached its connection limit.

        Raises:
            ExecutorUnavailable: If the ping cannot be sent, or the TLS settings of the two ends do
                not match.
        """
        deadline = time.monotonic() + seconds
        self.send_now(FrameKind.PING, b"")
        has_responded = False
        while self.wait(deadline - time.monotonic()):
            # Any data proves that the executor is alive, even a part of the TLS handshake.
            has_responded = True
            try:
                found = self.poll()
            except ExecutorUnavailable as error:
                if isinstance(error.__cause__, TlsFailed):
                    raise
                break
            if found is not None:
                if found.kind is FrameKind.ERROR:
                    self._is_complete = False
                    raise ExecutorUnavailable(str(read_error(found.payload)))
                self._is_complete = found.kind is FrameKind.PING and self._reader.is_between_frames
                break
        return has_responded

    def wait(self, seconds: float) -> bool:
        """Return whether data arrives or the connection closes within `seconds`."""
        waited = select.poll()
        waited.register(self._socket, select.POLLIN)
        return bool(waited.poll(max(seconds, 0.0) * 1000))

    def cancel(self) -> None:
        """Abort the call. This wakes a waiting thread and makes the executor stop the query."""
        with self._lock:
            if not self._is_closed:
                self._is_complete, self._is_canceled = False, True
                end(self._socket)

    def close(self) -> None:
        """Release the connection. If the response is incomplete, the executor stops the query."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
        if self._is_complete:
            self._pool.release(self._address, self._socket)
        else:
            end(self._socket)
            self._pool.discard(self._socket)


def _connect(address: str) -> socket.socket:
    """Open a blocking connection to `address`, or raise `OSError` or `ValueError`."""
    host, _, port = address.rpartition(":")
    sock = socket.create_connection((host.strip("[]"), int(port)), timeout=CONNECT_SECONDS)
    sock.settimeout(None)
    prepare(sock)
    set_send_seconds(sock, _SEND_SECONDS)
    return sock


def _reader_of(sock: socket.socket) -> FrameReader:
    reader = FrameReader(sock)
    reader.allocate = pa.allocate_buffer
    return reader


class Connections:
    """The pool of connections from one process to executors. Thread-safe."""

    def __init__(self, tls: ExecutorTls | None = None) -> None:
        self.tls = tls
        """The certificate for new connections, or None if TLS is not used."""
        self._lock = threading.Lock()
        self._open = 0
        self._idle: dict[str, list[tuple[socket.socket, float]]] = {}
        """The idle connections by address, each with the monotonic time when it became idle."""
        self._is_closed = False
        self._pings: dict[str, tuple[float, float]] = {}
        """For each address, when the last successful ping and the last failed ping were sent."""
        self._pinged: set[str] = set()
        """The addresses for which a ping is in progress."""

    def use_tls(self, tls: ExecutorTls) -> None:
        """Use `tls` for new connections. Open connections are not affected."""
        self.tls = tls

    def send(self, to: str, ticket: bytes) -> TicketCall:
        """Send `ticket` to the executor at the address `to`.

        Raises:
            ExecutorUnavailable: If the executor is unreachable or the ticket cannot be sent.
        """
        call = self.idle(to) or self.connect(to)
        if not call.send_now(FrameKind.TICKET, ticket):
            call.send_rest()
        return call

    def idle(self, to: str) -> TicketCall | None:
        """Return a call that reuses an idle connection to the address `to`.

        Return None if the pool has no such connection.
        """
        while (sock := self._take_idle(to)) is not None:
            # An idle socket that is readable has been closed or is out of sync.
            if is_quiet(sock):
                return TicketCall(self, to, sock, is_pooled=True)
            self.discard(sock)
        return None

    def connect(self, to: str) -> TicketCall:
        """Return a call on a new connection. Blocks for up to `CONNECT_SECONDS`.

        Raises:
            ExecutorUnavailable: If no executor accepts connections at `to`.
            ResourceExhausted: If all `MAX_OPEN` connections are in use.
        """
        self._reserve()
        try:
            sock = _connect(to)
        except (OSError, ValueError) as error:
            with self._lock:
                self._open -= 1
            raise ExecutorUnavailable(f"Cannot connect to the executor: {error}") from error
        return TicketCall(self, to, self.secured(sock))

    def secured(self, sock: socket.socket) -> socket.socket:
        """Return a socket that replaces the new connection `sock`, encrypted if TLS is used."""
        return sock if self.tls is None else self.tls.wrap(sock, is_server=False)

    def release(self, address: str, sock: socket.socket) -> None:
        with self._lock:
            idle = self._idle.setdefault(address, [])
            if len(idle) < _MAX_IDLE and not self._is_closed:
                idle.append((sock, time.monotonic()))
                return
        self.discard(sock)

    def discard(self, sock: socket.socket) -> None:
        sock.close()
        with self._lock:
            self._open -= 1

    def forget(self, address: str) -> None:
        """Close the idle connections to the executor at `address`."""
        with self._lock:
            idle = self._idle.pop(address, [])
        for sock, _ in idle:
            self.discard(sock)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        for address in tuple(self._idle):
            self.forget(address)

    def _take_idle(self, address: str) -> socket.socket | None:
        with self._lock:
            idle = self._idle.get(address)
            return idle.pop()[0] if idle else None

    def _reserve(self) -> None:
        """Count a new connection against the limit `MAX_OPEN`.

        To make room, first close the idle connections that have expired or have lost their
        executor. Executors exit often, because they are replaced whenever a dataset is refreshed.
        """
        with self._lock:
            since = time.monotonic() - (0 if self._open >= MAX_OPEN else _IDLE_SECONDS)
            unwanted = []
            for address, idle in tuple(self._idle.items()):
                usable = [one for one in idle if one[1] > since and is_quiet(one[0])]
                unwanted += [sock for sock, _ in idle if all(sock is not one[0] for one in usable)]
                if usable:
                    self._idle[address] = usable
                else:
                    del self._idle[address]
            self._open -= len(unwanted)
            is_full = self._open >= MAX_OPEN
            self._open += not is_full
        for sock in unwanted:
            sock.close()
        if is_full:
            raise ResourceExhausted(
                f"This process is at its limit of {MAX_OPEN} connections to executors. Retry "
                "the query later."
            )

    def read_all(self, address: str, ticket: bytes, seconds: float) -> pa.Table:
        """Run `ticket` on the executor at `address` and return the entire result.

        Raises:
            ExecutorUnavailable: If the executor is unreachable or the connection breaks.
            DeadlineExceeded: If the result is not complete within `seconds`.
            AccelError: If the executor reports an error.
        """
        deadline = time.monotonic() + seconds
        response, batches = Incoming(), []
        with contextlib.closing(self.send(address, ticket)) as call:
            while not response.is_complete:
                found = call.poll()
                if found is not None:
                    batch = response.take(found)
                    batches += [batch] if batch is not None else []
                elif not call.wait(deadline - time.monotonic()):
                    raise DeadlineExceeded(
                        f"The executor did not return its result within {seconds:g} s."
                    )
        return pa.Table.from_batches(batches, response.schema)

    # Liveness

    def silence(self, address: str, since: float, tolerance: int = 1) -> float:
        """Return how many seconds the executor at `address` has been unresponsive.

        Return 0 unless a ping has failed. `since` is the monotonic time when the caller last
        received data from the executor. See `TicketCall.tolerance` for `tolerance`.

        Callers poll this method while they wait for a result. The method sends a ping when
        necessary. All callers share the outcome of a ping, so an executor is not pinged once per
        query.
        """
        now = time.monotonic()
        succeeded_at, failed_at = self._pings.get(address, _NEVER)
        heard_at = max(since, succeeded_at)
        if now - heard_at <= PATIENCE_SECONDS * tolerance:
            return 0.0
        is_silent = failed_at > heard_at
        if not is_silent or now - failed_at > _REPING_SECONDS:
            self._ping_in_background(address)
        return now - heard_at if is_silent else 0.0

    def _ping_in_background(self, address: str) -> None:
        """Ping `address` on a new thread, unless a ping is already in progress."""
        with self._lock:
            if address in self._pinged:
                return
            self._pinged.add(address)
        thread = threading.Thread(
            target=self.is_responsive, args=(address,), name="ping", daemon=True
        )
        try:
            thread.start()
        except RuntimeError as error:  # The thread limit was reached.
            log.warning("Cannot ping the executor at %s: %s", address, error)
            self._pinged.discard(address)

    def is_responsive(self, address: str) -> bool:
        """Ping the executor at `address` and return whether it responded.

        Blocks for up to `PING_SECONDS` plus the time to connect.
        """
        sent_at = time.monotonic()
        is_alive = self._ping(address)
        if not is_alive:
            succeeded_at, failed_at = self._pings.get(address, _NEVER)
            if failed_at <= succeeded_at:
                log.warning("The executor at %s did not respond to a ping.", address)
            self.forget(address)
        self._record(address, sent_at, is_alive=is_alive)
        self._pinged.discard(address)
        return is_alive

    def note_failure(self, address: str) -> None:
        """Record that a request did not reach `address`. This counts as a failed ping."""
        self._record(address, time.monotonic(), is_alive=False)

    def _record(self, address: str, sent_at: float, *, is_alive: bool) -> None:
        with self._lock:
            since = sent_at - _PING_HISTORY_SECONDS
            pings = {where: sent for where, sent in self._pings.items() if max(sent) > since}
            succeeded_at, failed_at = pings.get(address, _NEVER)
            pings[address] = (sent_at, failed_at) if is_alive else (succeeded_at, sent_at)
            self._pings = pings

    def _ping(self, address: str) -> bool:
        try:
            with contextlib.closing(self.idle(address) or self.connect(address)) as call:
                return call.ping(PING_SECONDS)
        except ExecutorUnavailable:
            return False
        except ResourceExhausted:  # A local connection limit is not the executor's failure.
            return True

    def was_silent(self, address: str) -> bool:
        """Return whether the latest ping to `address` failed.

        Callers should try such an executor last. This method also repeats a failed ping in the
        background, so that a recovery is noticed without risking a query on the executor.
        """
        succeeded_at, failed_at = self._pings.get(address, _NEVER)
        if failed_at <= succeeded_at:
            return False
        if time.monotonic() - failed_at > _REPING_SECONDS:
            self._ping_in_background(address)
        return True

"""Tickets on their way to executors, from gateways, other executors and clients that were handed
one; `frames` says how. Connections are kept for reuse, and it is known who does not answer.

An executor's address is `host:port`."""

from __future__ import annotations

import contextlib
import logging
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
    InvariantViolated,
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
    send,
    send_now,
    set_send_seconds,
)
from accel_dask.wire.results import Incoming

log = logging.getLogger(__name__)

CONNECT_SECONDS: Final = 0.5
"""Executors are near."""
PATIENCE_SECONDS: Final = 0.25
"""An executor that is waited for and gives nothing for so long is asked whether it is there."""
LOST_SECONDS: Final = 2.0
"""One that nobody can take the place of is given up after so long without a sign."""
PING_SECONDS: Final = 0.5
"""An executor that leaves a ping unanswered for so long is taken for hung."""
_SEND_SECONDS: Final = 1.0
_READ_SECONDS: Final = 60.0
_AGAIN_SECONDS: Final = 1.0
"""After which an executor that left a ping unanswered, and is still waited for, gets another."""
_SILENT_SECONDS: Final = 5.0
"""How long an executor that left a ping unanswered is asked last."""
_REMEMBERED_SECONDS: Final = 60.0
"""How long it is known when an executor was pinged last."""
_NEVER: Final = (0.0, 0.0)
_MAX_IDLE: Final = 32
"""Connections kept to one executor."""
_IDLE_SECONDS: Final = 60.0
"""How long they are kept."""
MAX_OPEN: Final = 1000
"""Connections of one process to all executors."""


class TicketCall:
    """One ticket and its answer, on a connection that is its own until it is closed. Used by one
    thread at a time; `cancel` may be called by any, at any time."""

    def __init__(self, pool: Connections, address: str, sock: socket.socket) -> None:
        self._pool = pool
        self._address = address
        self._socket = sock
        self._reader = FrameReader(sock)
        self._lock = threading.Lock()
        self._is_closed = False
        self._is_whole = False
        self._unsent: Sequence[Payload] = ()

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def has_begun(self) -> bool:
        """Whether anything of the answer has come."""
        return self._reader.count > 0

    def admit_by(self, admit: Callable[[int], None]) -> None:
        """Have `admit` called with the bytes of each large frame before there is room made for
        it; what it raises is raised by `poll` and `read`."""
        self._reader.admit = admit

    def send(self, ticket: bytes) -> None:
        """Have the executor begin its work on `ticket`.

        Raises:
            ExecutorUnavailable: it takes nothing; the call is closed.
        """
        self._unsent = frame(FrameKind.TICKET, ticket)
        self.send_rest()

    def send_now(self, kind: FrameKind, ticket: bytes) -> bool:
        """Send without waiting, otherwise as `send`; False: `send_rest` has to follow."""
        try:
            self._unsent = send_now(self._socket, frame(kind, ticket))
        except OSError as error:
            raise self._unsendable(error) from error
        return not self._unsent

    def send_rest(self) -> None:
        """Raises as `send`."""
        try:
            send(self._socket, self._unsent)
        except OSError as error:
            raise self._unsendable(error) from error
        self._unsent = ()

    def _unsendable(self, error: OSError) -> ExecutorUnavailable:
        self.close()
        return ExecutorUnavailable(f"no ticket can be sent: {error.strerror}")

    def poll(self) -> Frame | None:
        """The next frame if it is here.

        Raises:
            ExecutorUnavailable: the connection ended, or what came makes no sense.
        """
        try:
            found = self._reader.poll()
        except InvariantViolated as error:
            raise ExecutorUnavailable(f"the executor's answer cannot be read: {error}") from error
        if found is not None and found.kind in (FrameKind.END, FrameKind.ERROR):
            self._is_whole = self._reader.is_between_frames
        return found

    def read(self) -> Frame:
        """The next frame; waits for it. Raises as `poll`."""
        while (found := self.poll()) is None:
            self.wait(_READ_SECONDS)
        return found

    def ping(self, seconds: float) -> bool:
        """Whether the executor answers a ping within `seconds`. Who hangs up is there as
        well: it has no room for one more connection.

        Raises:
            ExecutorUnavailable: as `send`.
        """
        self.send_now(FrameKind.PING, b"")
        if not self.wait(seconds):
            return False
        with contextlib.suppress(ExecutorUnavailable):
            found = self.poll()
            is_answer = found is not None and found.kind is FrameKind.PING
            self._is_whole = is_answer and self._reader.is_between_frames
        return True

    def wait(self, seconds: float) -> bool:
        """Whether something comes within `seconds`, an end included."""
        waited = select.poll()
        waited.register(self._socket, select.POLLIN)
        return bool(waited.poll(max(seconds, 0.0) * 1000))

    def cancel(self) -> None:
        """End it: whoever waits for it is woken, and the executor stops its work."""
        with self._lock:
            if not self._is_closed:
                self._is_whole = False
                end(self._socket)

    def close(self) -> None:
        """Have the executor stop, if it has not answered in full."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
        if self._is_whole:
            self._pool.give_back(self._address, self._socket)
        else:
            end(self._socket)
            self._pool.discard(self._socket)


class Connections:
    """The connections of a process to executors. Safe to use from several threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open = 0
        self._idle: dict[str, list[tuple[socket.socket, float]]] = {}
        """Connections that no query uses, by address, and since when (monotonic seconds)."""
        self._is_closed = False
        self._pings: dict[str, tuple[float, float]] = {}
        """By address, when the last ping that was answered was sent, and the last that was not."""
        self._pinged: set[str] = set()
        """Addresses that a thread is at."""

    def send(self, to: str, ticket: bytes) -> TicketCall:
        """Have the executor at `to` begin its work on `ticket`.

        Raises:
            ExecutorUnavailable: it is not there, or takes nothing.
        """
        call = self.idle(to) or self.connect(to)
        call.send(ticket)
        return call

    def idle(self, to: str) -> TicketCall | None:
        """A call on a connection that is there already; None: there is none."""
        while (sock := self._taken(to)) is not None:
            # What has something to tell before it was asked has ended, or is out of step.
            if is_quiet(sock):
                return TicketCall(self, to, sock)
            self.discard(sock)
        return None

    def connect(self, to: str) -> TicketCall:
        """A call on a new connection. Blocks up to `CONNECT_SECONDS`.

        Raises:
            ExecutorUnavailable: there is no executor at `to`.
            ResourceExhausted: there are `MAX_OPEN` connections, and all are in use.
        """
        self._make_room()
        host, _, port = to.rpartition(":")
        try:
            sock = socket.create_connection((host.strip("[]"), int(port)), timeout=CONNECT_SECONDS)
        except (OSError, ValueError) as error:
            with self._lock:
                self._open -= 1
            raise ExecutorUnavailable(f"no connection: {error}") from error
        sock.settimeout(None)
        prepare(sock)
        set_send_seconds(sock, _SEND_SECONDS)
        return TicketCall(self, to, sock)

    def give_back(self, address: str, sock: socket.socket) -> None:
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
        """Close what is idle to an executor that does not answer."""
        with self._lock:
            idle = self._idle.pop(address, [])
        for sock, _ in idle:
            self.discard(sock)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        for address in tuple(self._idle):
            self.forget(address)

    def _taken(self, address: str) -> socket.socket | None:
        with self._lock:
            idle = self._idle.get(address)
            return idle.pop()[0] if idle else None

    def _make_room(self) -> None:
        """For one more. Closes what is idle for long, or to executors that have ended: each refresh
        of a dataset ends some."""
        with self._lock:
            since = time.monotonic() - (0 if self._open >= MAX_OPEN else _IDLE_SECONDS)
            unwanted = []
            for address, idle in tuple(self._idle.items()):
                kept = [one for one in idle if one[1] > since and is_quiet(one[0])]
                unwanted += [sock for sock, _ in idle if all(sock is not one[0] for one in kept)]
                if kept:
                    self._idle[address] = kept
                else:
                    del self._idle[address]
            self._open -= len(unwanted)
            is_full = self._open >= MAX_OPEN
            self._open += not is_full
        for sock in unwanted:
            sock.close()
        if is_full:
            raise ResourceExhausted(
                f"all {MAX_OPEN} connections that a process may have to executors are in use; send "
                "the query again later"
            )

    def read_all(self, address: str, ticket: bytes, seconds: float) -> pa.Table:
        """All rows that the executor at `address` gives for a ticket.

        Raises:
            AccelError: as the executor answered; ExecutorUnavailable: it does not, or not any more;
                DeadlineExceeded: not within `seconds`.
        """
        deadline = time.monotonic() + seconds
        answer, batches = Incoming(), []
        with contextlib.closing(self.send(address, ticket)) as call:
            while not answer.is_whole:
                found = call.poll()
                if found is not None:
                    batch = answer.take(found)
                    batches += [batch] if batch is not None else []
                elif not call.wait(deadline - time.monotonic()):
                    raise DeadlineExceeded(f"an executor took longer than {seconds:g} s")
        return pa.Table.from_batches(batches, answer.schema)

    # Who is there

    def silence(self, address: str, since: float) -> float:
        """Seconds for which the executor at `address` has given no sign and has left a ping
        unanswered; 0: it is there, or may be. Whoever waits for it asks every now and then, and
        has it pinged so. What one hears holds for all: an executor with many long queries is not
        pinged for each.

        `since`: the last sign of it that the caller knows of, in monotonic seconds.
        """
        now = time.monotonic()
        answered_at, unanswered_at = self._pings.get(address, _NEVER)
        heard_at = max(since, answered_at)
        if now - heard_at <= PATIENCE_SECONDS:
            return 0.0
        is_silent = unanswered_at > heard_at
        if not is_silent or now - unanswered_at > _AGAIN_SECONDS:
            self._ping_aside(address)
        return now - heard_at if is_silent else 0.0

    def _ping_aside(self, address: str) -> None:
        """On a thread of its own, unless one is at it."""
        with self._lock:
            if address in self._pinged:
                return
            self._pinged.add(address)
        thread = threading.Thread(
            target=self.is_answering, args=(address,), name="ping", daemon=True
        )
        try:
            thread.start()
        except RuntimeError as error:  # no room for it
            log.warning("whether %s is there is not known: %s", address, error)
            self._pinged.discard(address)

    def is_answering(self, address: str) -> bool:
        """Ask the executor at `address` whether it is there. Blocks up to `PING_SECONDS`, and as
        long as connecting takes."""
        asked_at = time.monotonic()
        is_there = self._ping(address)
        if not is_there:
            log.warning("the executor at %s left a ping unanswered", address)
            self.forget(address)
        with self._lock:
            since = asked_at - _REMEMBERED_SECONDS
            pings = {where: sent for where, sent in self._pings.items() if max(sent) > since}
            answered_at, unanswered_at = pings.get(address, _NEVER)
            pings[address] = (asked_at, unanswered_at) if is_there else (answered_at, asked_at)
            self._pings = pings
            self._pinged.discard(address)
        return is_there

    def _ping(self, address: str) -> bool:
        try:
            with contextlib.closing(self.idle(address) or self.connect(address)) as call:
                return call.ping(PING_SECONDS)
        except ExecutorUnavailable:
            return False
        except ResourceExhausted:  # ours: nothing speaks against it
            return True

    def was_silent(self, address: str) -> bool:
        """Whether a ping of it went unanswered a moment ago, and none was answered since."""
        answered_at, unanswered_at = self._pings.get(address, _NEVER)
        return unanswered_at > max(answered_at, time.monotonic() - _SILENT_SECONDS)

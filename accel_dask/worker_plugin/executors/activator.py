"""Accept the connections of suspended executors, and resume an executor when a query arrives.

This is socket activation, as in systemd, except that the host reads the first request itself. A
probe, a background query or a caller without a valid ticket therefore resumes nothing. A TLS
session cannot be passed to another process, so the host responds with RESEND once the
executor runs.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import select
import socket
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from accel_dask.errors import (
    AccelError,
    MalformedData,
    ResourceExhausted,
    StaleEpoch,
    Unauthenticated,
)
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.ticket import decode_ticket, verify, verify_begun
from accel_dask.system.pem import Pem
from accel_dask.wire.frames import (
    MAX_TICKET_BYTES,
    Frame,
    FrameKind,
    FrameReader,
    Payload,
    error_frame,
    frame,
    prepare,
    send_now,
    set_send_seconds,
)
from accel_dask.wire.listening import AUTHENTICATION_SECONDS, check_encryption
from accel_dask.wire.tls import ExecutorTls
from accel_dask.worker_plugin.executors.ports import Listener

log = logging.getLogger(__name__)

_MAX_UNAUTHENTICATED: Final = 256
"""The maximum number of connections to all suspended executors that have sent no valid ticket."""
_WAIT_SHARE: Final = 0.9
"""The share of its timeout for which a query waits. The error must arrive before the deadline."""
_HANDSHAKE_SEND_SECONDS: Final = 0.01
_ACCEPT_PAUSE_SECONDS: Final = 0.1
_RESEND: Final = frame(FrameKind.RESEND, b"")
_WAIT: Final = frame(FrameKind.WAIT, b"")


@dataclass(slots=True, kw_only=True, eq=False)
class Endpoint:
    """The address and the identity of an executor, which outlast its processes."""

    listener: Listener
    tenant: TenantId
    incarnation: str
    on_request: Callable[[], None]
    """Called when a query starts to wait. It must not block."""
    timeout_error: Callable[[], AccelError]
    """Returns the error for a query that cannot wait any longer."""
    waiting: set[int] = field(default_factory=set)
    """The descriptors of the connections whose queries wait for the executor."""
    response: Sequence[Payload] | None = None
    """The response to every query, or None if queries wait."""


@dataclass(slots=True, eq=False)
class _Caller:
    endpoint: Endpoint
    connection: socket.socket
    reader: FrameReader
    deadline: float
    has_sent: bool = False


class Activator:
    """Serves the endpoints that have no process, all on one thread. Thread-safe."""

    def __init__(
        self,
        keys: Callable[[TenantId], tuple[bytes, ...]],
        tls: Callable[[], Pem | None],
        probe_reply: Callable[[], bytes],
    ) -> None:
        self._keys = keys
        self._pem = tls
        self._probe_reply = probe_reply
        self._tls: ExecutorTls | None = None
        self._lock = threading.Lock()
        self._poll = select.epoll()
        self._stop = os.eventfd(0)
        self._poll.register(self._stop, select.EPOLLIN)
        self._endpoints: dict[int, Endpoint] = {}
        """The endpoints whose connections the host accepts, by their listener's descriptor."""
        self._callers: dict[int, _Caller] = {}
        self._unauthenticated: dict[int, None] = {}
        """The descriptors of the callers that have sent no valid ticket yet, oldest first."""
        self.thread: Final = threading.Thread(target=self._run, name="activator", daemon=True)

    def close(self) -> None:
        """Stop the thread. Call this after all endpoints have been removed."""
        os.eventfd_write(self._stop, 1)
        if self.thread.ident is not None:
            self.thread.join()
        self._poll.close()
        os.close(self._stop)

    def hold(self, endpoint: Endpoint) -> None:
        """Accept the endpoint's connections, and make its queries wait."""
        self._switch(endpoint, None, accepts=True)

    def refuse(self, endpoint: Endpoint, error: AccelError) -> None:
        """Accept the endpoint's connections, and respond to its queries with `error`."""
        self._switch(endpoint, error_frame(error), accepts=True)

    def hand_over(self, endpoint: Endpoint) -> None:
        """Leave new connections to the executor's process, and send the waiting queries there."""
        self._switch(endpoint, _RESEND, accepts=False)

    def remove(self, endpoint: Endpoint) -> None:
        """Close the endpoint. Its waiting queries are retried with a newer routing table."""
        replaced = StaleEpoch("This executor is being replaced. Retry the query.")
        self._switch(endpoint, error_frame(replaced), accepts=False)
        endpoint.listener.close()

    def _switch(
        self, endpoint: Endpoint, response: Sequence[Payload] | None, *, accepts: bool
    ) -> None:
        descriptor = endpoint.listener.socket.fileno()
        with self._lock:
            endpoint.response = response
            if accepts and descriptor not in self._endpoints:
                self._poll.register(descriptor, select.EPOLLIN)
                self._endpoints[descriptor] = endpoint
            elif not accepts and self._endpoints.pop(descriptor, None) is not None:
                self._poll.unregister(descriptor)
            if response is not None:
                for waiting in tuple(endpoint.waiting):
                    self._respond(waiting, response)

    # Methods of the activator's thread. All but `_run` need the lock.

    def _run(self) -> None:
        seconds: float | None = None
        while True:
            ready = dict(self._poll.poll(seconds))
            if self._stop in ready:
                return
            try:
                with self._lock:
                    for descriptor in ready.keys() & self._callers.keys():
                        self._read(descriptor)
                    seconds = self._end_overdue()
                    for descriptor in ready.keys() & self._endpoints.keys():
                        self._accept(self._endpoints[descriptor])
                        seconds = 0.0  # The new connection has a deadline too.
            except Exception:  # For example, the limit on open files was reached.
                log.exception("Could not serve a connection to a suspended executor")
                time.sleep(seconds := _ACCEPT_PAUSE_SECONDS)

    def _accept(self, endpoint: Endpoint) -> None:
        try:
            connection, _ = endpoint.listener.socket.accept()
        except BlockingIOError, ConnectionError:  # A starting process accepts connections too.
            return
        prepare(connection)
        set_send_seconds(connection, _HANDSHAKE_SEND_SECONDS)
        if (pem := self._pem()) is not None:
            if self._tls is None or self._tls.pem != pem:
                self._tls = ExecutorTls(pem)
            connection = self._tls.wrap(connection, is_server=True)
        if len(self._unauthenticated) >= _MAX_UNAUTHENTICATED:
            self._respond(next(iter(self._unauthenticated)), ())
        reader = FrameReader(connection, MAX_TICKET_BYTES)
        reader.check = lambda head, size: verify_begun(head, size, *self._keys(endpoint.tenant))
        descriptor, deadline = connection.fileno(), time.monotonic() + AUTHENTICATION_SECONDS
        self._poll.register(descriptor, select.EPOLLIN)
        self._callers[descriptor] = _Caller(endpoint, connection, reader, deadline)
        self._unauthenticated[descriptor] = None

    def _read(self, descriptor: int) -> None:
        caller = self._callers[descriptor]
        try:
            if not caller.has_sent:
                if not _is_readable(descriptor):  # The event was for an earlier connection.
                    return
                check_encryption(caller.connection)
                caller.has_sent = True
            if (received := caller.reader.poll()) is not None:
                self._handle(descriptor, caller, received)
        except (OSError, MalformedData) as error:
            log.info("Closing a connection to a suspended executor: %s", error)
            self._respond(descriptor, ())
        except AccelError as error:
            self._respond(descriptor, error_frame(error))

    def _handle(self, descriptor: int, caller: _Caller, received: Frame) -> None:
        """Respond to a request, or make it wait. Raise an `AccelError` to reject it."""
        endpoint = caller.endpoint
        if received.kind is FrameKind.PING:
            self._respond(descriptor, frame(FrameKind.PING, self._probe_reply()))
            return
        if received.kind not in {FrameKind.TICKET, FrameKind.PART}:
            raise MalformedData(f"Expected a query request, not a {received.kind.name} frame.")
        ticket = decode_ticket(verify(bytes(received.payload), *self._keys(endpoint.tenant)))
        if ticket.executors and endpoint.incarnation not in ticket.executors:
            raise Unauthenticated(
                "The query request (ticket) is meant for an executor that no longer listens at "
                "this address."
            )
        if endpoint.response is not None:
            self._respond(descriptor, endpoint.response)
        elif ticket.is_background:
            raise ResourceExhausted(
                f"The executor of tenant {endpoint.tenant} is suspended, and a background query "
                "does not resume it."
            )
        else:
            send_now(caller.connection, _WAIT)
            self._unauthenticated.pop(descriptor, None)
            caller.deadline = time.monotonic() + _WAIT_SHARE * ticket.timeout_ms / 1000
            endpoint.waiting.add(descriptor)
            endpoint.on_request()

    def _end_overdue(self) -> float | None:
        """End the connections that have timed out. Return the seconds until the next deadline."""
        now, earliest = time.monotonic(), math.inf
        for descriptor, caller in tuple(self._callers.items()):
            if caller.deadline > now:
                earliest = min(earliest, caller.deadline)
            elif descriptor in caller.endpoint.waiting:
                self._respond(descriptor, error_frame(caller.endpoint.timeout_error()))
            else:
                self._respond(descriptor, ())
        return None if earliest == math.inf else earliest - now

    def _respond(self, descriptor: int, response: Sequence[Payload]) -> None:
        """Send `response`, which can be empty, and close the connection."""
        caller = self._callers.pop(descriptor)
        self._unauthenticated.pop(descriptor, None)
        caller.endpoint.waiting.discard(descriptor)
        self._poll.unregister(descriptor)
        with caller.connection, contextlib.suppress(OSError):
            if response:
                send_now(caller.connection, response)


def _is_readable(descriptor: int) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))

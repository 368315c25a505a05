"""A request to another executor for a partial result. `wire.frames` defines the protocol."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final

import pyarrow as pa

from accel_dask.errors import (
    AccelError,
    ExecutorUnavailable,
    InvariantViolated,
    NotResident,
    QueryCancelled,
    QueryError,
    ResourceExhausted,
    StaleEpoch,
)
from accel_dask.model.codec import decode
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.measured import Measured
from accel_dask.model.serving.ticket import Source, Ticket, check_inputs, verify
from accel_dask.wire.frames import FrameKind
from accel_dask.wire.results import Incoming
from accel_dask.wire.ticket_calls import Connections, TicketCall

log = logging.getLogger(__name__)

_QUERY_ERRORS: Final = (QueryError, StaleEpoch, ResourceExhausted, NotResident)
"""The errors from another executor that are passed to the client unchanged. These errors are caused
by the query or its plan.
"""
_FRAMES_AT_ONCE: Final = 64
"""The maximum number of frames to read in one call of `advance`. Without this limit, one fast
executor could delay the responses of the others.
"""


class PartCall:
    """A request to another executor for a partial result.

    `send` is the only method that blocks, so it can be called on a helper thread. All other methods
    must be called from a single thread.
    """

    def __init__(
        self, connections: Connections, source: Source, tenant: TenantId, keys: tuple[bytes, ...]
    ) -> None:
        """Verify the signed request in `source`, and prepare to send it to `source.address`.

        Raises:
            InvariantViolated: If the ticket does not request a partial result for this tenant.
        """
        self.source: Final = source
        self.part: Final = _verified_part(source, tenant, keys)
        self.last_activity = time.monotonic()
        """The monotonic time at which data was last received from the peer."""
        self._connections: Final = connections
        self.has_more = False
        """Whether the buffer might contain frames that `advance` has not processed yet."""
        self._lock = threading.Lock()
        self._call: TicketCall | None = None
        self._is_sending = False
        self._is_closed = False
        self._response = Incoming()
        self._wants_rows = False

    def __str__(self) -> str:
        return f"part {self.part.query_id} at {self.source.address}"

    def try_send(self) -> bool:
        """Try to send the ticket without blocking. If this returns False, `send` must be called."""
        call = self._connections.idle(self.source.address)
        if call is None:
            self._is_sending = True
            return False
        self._call = call
        try:
            is_sent = call.send_now(FrameKind.PART, self.source.ticket)
        except ExecutorUnavailable:  # The connection has just closed.
            self._call, is_sent = None, False
        self._is_sending = not is_sent
        return is_sent

    def send(self) -> None:
        """Connect if necessary, and send the rest of the ticket.

        This blocks for at most the connect timeout plus the send timeout.

        Raises:
            ExecutorUnavailable: If the peer is unreachable or does not accept the ticket.
            QueryCancelled: If the call was closed in the meantime.
        """
        try:
            self._connect()
            assert self._call is not None
            self._call.send_rest()
        except ExecutorUnavailable as error:
            log.warning("%s: %s", self, error)
            self._connections.note_failure(self.source.address)
            raise self.unavailable() from error
        finally:
            with self._lock:
                self._is_sending = False
                if self._is_closed and self._call is not None:
                    self._call.close()

    def _connect(self) -> None:
        if self._call is not None:
            return
        call = self._connections.connect(self.source.address)
        with self._lock:
            if self._is_closed:
                call.close()
                raise QueryCancelled(f"The request for {self} was canceled.")
            self._call = call
        call.send_now(FrameKind.PART, self.source.ticket)

    def fileno(self) -> int:
        assert self._call is not None
        return self._call.fileno()

    def admit_by(self, admit: Callable[[int], None]) -> None:
        """Set a callback that checks each large frame's size before the frame is read.

        Call this only after the request has been sent. See `TicketCall`.
        """
        assert self._call is not None
        self._call.admit_by(admit)

    @property
    def may_resend(self) -> bool:
        """Whether the request was sent only once, and its response has not started to arrive."""
        return self._call is None or not (self._call.has_begun or self._call.was_resent)

    @property
    def resume_ms(self) -> float:
        """How long the request waited for the other executor to resume."""
        return self._call.resume_ms if self._call else 0.0

    @property
    def tolerance(self) -> int:
        """See `TicketCall.tolerance`."""
        return self._call.tolerance if self._call else 1

    def advance(
        self,
        on_schema: Callable[[pa.Schema], bool],
        on_batch: Callable[[pa.RecordBatch], None],
    ) -> bool:
        """Process the frames that have arrived, and return whether the response is complete.

        The callback `on_schema` receives the schema and returns True if the rows are needed. In
        that case, the callback `on_batch` receives each batch of rows.

        Raises:
            AccelError: If the peer failed to deliver the part, or a callback raised an error.
            MemoryError: If there is not enough memory for a frame.
        """
        assert self._call is not None
        for _ in range(_FRAMES_AT_ONCE):
            try:
                frame = self._call.poll()
                if frame is None:
                    self.has_more = False
                    return False
                batch = self._response.take(frame)
            except _QUERY_ERRORS:
                raise
            except AccelError as error:
                raise self._failed(error) from error
            if self._response.is_complete:
                return True
            if batch is None:
                self._wants_rows = on_schema(self._response.schema)
            elif self._wants_rows:
                on_batch(batch)
        self.has_more = True
        return False

    def _failed(self, error: AccelError) -> AccelError:
        """Log `error`, and return a client-facing error without the executor's address."""
        if not self._response.has_error_frame:  # The connection cannot be reused.
            assert self._call is not None
            self._call.cancel()
        log.warning("%s: %s", self, error)
        return self.unavailable()

    def measured(self) -> Measured | None:
        """Return the query metrics that the other executor sent, or None if it sent none."""
        return self._response.measured

    def unavailable(self) -> ExecutorUnavailable:
        """Return the error that the client receives when the peer is unavailable."""
        return ExecutorUnavailable(
            f"Another executor of tenant {self.part.tenant}, which has part of the data, is not "
            "responding. Retry the query."
        )

    def close(self) -> None:
        """Close the request. If it is unfinished, the other executor cancels its query."""
        with self._lock:
            self._is_closed = True
            if self._call is None:
                return
            if self._is_sending:  # The thread that is sending will close it.
                self._call.cancel()
            else:
                self._call.close()


def _verified_part(source: Source, tenant: TenantId, keys: tuple[bytes, ...]) -> Ticket:
    try:
        part = decode(verify(source.ticket, *keys), Ticket)
        check_inputs(part)
    except AccelError as error:
        raise _invalid_part_error(tenant) from error
    if not part.is_part or part.tenant != tenant:
        raise _invalid_part_error(tenant)
    return part


def _invalid_part_error(tenant: TenantId) -> InvariantViolated:
    return InvariantViolated(
        f"A query of tenant {tenant} contains an invalid request for a partial result from "
        "another executor. This is a bug."
    )

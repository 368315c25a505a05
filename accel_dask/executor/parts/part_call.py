"""One part of a query, asked of another executor of the tenant, once; see `wire.frames`."""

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

_OF_QUERY: Final = (QueryError, StaleEpoch, ResourceExhausted, NotResident)
"""What the query itself is at fault for, or its plan."""
_FRAMES_AT_ONCE: Final = 64
"""Others have come meanwhile, and may be waiting."""


class PartCall:
    """Used by one thread, which blocks in nothing; only `ask` blocks, and may be called on
    another one."""

    def __init__(
        self, connections: Connections, source: Source, tenant: TenantId, key: bytes
    ) -> None:
        """
        Raises:
            InvariantViolated: the source's ticket is not a part of a query of `tenant`.
        """
        self.source: Final = source
        self.part: Final = _checked(source, tenant, key)
        self.last_sign = time.monotonic()
        """When the peer was last heard of."""
        self._connections: Final = connections
        self.has_more = False
        """There may be more here already than `advance` has taken."""
        self._lock = threading.Lock()
        self._call: TicketCall | None = None
        self._is_asking = False
        self._is_closed = False
        self._answer = Incoming()
        self._wants_rows = False

    def __str__(self) -> str:
        return f"part {self.part.query_id} at {self.source.address}"

    def ask_now(self) -> bool:
        """Send the ticket if that takes no time; False: `ask` has to be called."""
        call = self._connections.idle(self.source.address)
        if call is None:
            self._is_asking = True
            return False
        self._call = call
        try:
            is_sent = call.send_now(FrameKind.PART, self.source.ticket)
        except ExecutorUnavailable:  # it has ended in this moment
            self._call, is_sent = None, False
        self._is_asking = not is_sent
        return is_sent

    def ask(self) -> None:
        """Connect if need be, and send the ticket or what is left of it. Blocks up to the time
        that connecting and sending may take.

        Raises:
            ExecutorUnavailable: the peer is not there, or takes nothing.
            QueryCancelled: the call was closed meanwhile.
        """
        try:
            self._connect()
            assert self._call is not None
            self._call.send_rest()
        except ExecutorUnavailable as error:
            log.warning("%s: %s", self, error)
            raise self.unavailable() from error
        finally:
            with self._lock:
                self._is_asking = False
                if self._is_closed and self._call is not None:
                    self._call.close()

    def _connect(self) -> None:
        if self._call is not None:
            return
        call = self._connections.connect(self.source.address)
        with self._lock:
            if self._is_closed:
                call.close()
                raise QueryCancelled(f"{self} was cancelled")
            self._call = call
        call.send_now(FrameKind.PART, self.source.ticket)

    def fileno(self) -> int:
        assert self._call is not None
        return self._call.fileno()

    def admit_by(self, admit: Callable[[int], None]) -> None:
        """See `TicketCall`. Once it was asked."""
        assert self._call is not None
        self._call.admit_by(admit)

    @property
    def is_unheard(self) -> bool:
        """Whether nothing of an answer has come."""
        return self._call is None or not self._call.has_begun

    def advance(
        self,
        on_schema: Callable[[pa.Schema], bool],
        on_batch: Callable[[pa.RecordBatch], None],
    ) -> bool:
        """Hand on what is here: the schema (whose taker says whether the rows are wanted) and
        batches. Whether that was all of the answer.

        Raises:
            AccelError: the peer did not give all of it, or a taker raised it.
            MemoryError: there is no room for it.
        """
        assert self._call is not None
        for _ in range(_FRAMES_AT_ONCE):
            try:
                frame = self._call.poll()
                if frame is None:
                    self.has_more = False
                    return False
                batch = self._answer.take(frame)
            except _OF_QUERY:
                raise
            except AccelError as error:
                raise self._failed(error) from error
            if self._answer.is_whole:
                return True
            if batch is None:
                self._wants_rows = on_schema(self._answer.schema)
            elif self._wants_rows:
                on_batch(batch)
        self.has_more = True
        return False

    def _failed(self, error: AccelError) -> AccelError:
        """What this query fails with: without addresses."""
        if not self._answer.has_told:  # the connection is of no use any more
            assert self._call is not None
            self._call.cancel()
        log.warning("%s: %s", self, error)
        return self.unavailable()

    def measured(self) -> Measured | None:
        """What the peer measured, once everything has been read; None: it did not tell."""
        return self._answer.measured()

    def unavailable(self) -> ExecutorUnavailable:
        """What the query's client hears when the peer gives nothing."""
        return ExecutorUnavailable(
            f"another executor of tenant {self.part.tenant}, which has a part of the data, does "
            "not answer at the moment; send the query again"
        )

    def close(self) -> None:
        """The peer stops, if it has not answered in full."""
        with self._lock:
            self._is_closed = True
            if self._call is None:
                return
            if self._is_asking:  # on another thread, which closes it
                self._call.cancel()
            else:
                self._call.close()


def _checked(source: Source, tenant: TenantId, key: bytes) -> Ticket:
    try:
        part = decode(verify(source.ticket, key), Ticket)
        check_inputs(part)
    except AccelError as error:
        raise _no_part(tenant) from error
    if not part.is_part or part.tenant != tenant:
        raise _no_part(tenant)
    return part


def _no_part(tenant: TenantId) -> InvariantViolated:
    return InvariantViolated(
        f"a query of tenant {tenant} asks for something that is not a part of it"
    )

"""Streams the rest of a result from an executor after the first batch has arrived."""

from __future__ import annotations

import logging
import time
from typing import Final

import pyarrow as pa

from accel_dask.errors import AccelError, ExecutorUnavailable
from accel_dask.model.routing import ExecutorRoute
from accel_dask.model.serving.measured import Measured
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.wire.frames import Frame
from accel_dask.wire.results import Incoming
from accel_dask.wire.ticket_calls import LOST_SECONDS, TicketCall
from flightsql_gateway.pipeline.execution.clients import ExecutorClients

log = logging.getLogger(__name__)

_POLL_SECONDS: Final = 0.1


class Stream:
    """The result batches from one executor. The first batch has already been received."""

    def __init__(
        self,
        plan: QueryPlan,
        executor: ExecutorRoute,
        call: TicketCall,
        response: Incoming,
        first: pa.RecordBatch | None,
        clients: ExecutorClients,
    ) -> None:
        self.plan: Final = plan
        self.executor: Final = executor
        self.schema: Final = response.schema
        self.retries = 0
        self._call = call
        self._response = response
        self._first = first
        self._clients = clients
        self._is_lost = False
        self._is_done = response.is_complete
        self._is_closed = False

    def read(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the result.

        Raises:
            AccelError: If the executor fails before the result is complete.
        """
        if self._first is not None:
            first, self._first = self._first, None
            return first
        if self._is_done:
            return None
        try:
            batch = self._response.take(self._next())
        except (AccelError, pa.ArrowException) as error:
            self._is_done = True
            raise self._stream_error(error) from error
        self._is_done = batch is None
        return batch

    def _next(self) -> Frame:
        """Wait for the next frame and return it.

        Raises:
            ExecutorUnavailable: If the executor has exited or stopped responding.
        """
        since = time.monotonic()
        while (found := self._call.poll()) is None:
            if self._call.wait(_POLL_SECONDS):
                continue
            silent = self._clients.silence(self.executor.address, since)
            if silent > LOST_SECONDS:
                self._is_lost = True
                raise ExecutorUnavailable(
                    f"The executor has not responded to pings for {silent:.1f} s."
                )
        return found

    @property
    def measured(self) -> Measured | None:
        """The executor's measurements. None until the result is complete, or if none were sent."""
        return self._response.measured()

    def cancel(self) -> None:
        """Abort the stream from another thread. A blocked `read` then raises an error."""
        self._call.cancel()

    def close(self) -> None:
        """Release the connection. If the result is incomplete, the executor stops the query."""
        if not self._is_closed:
            self._is_closed = True
            self._call.close()
            self._clients.ended(self.executor.address)

    def _stream_error(self, error: AccelError | pa.ArrowException) -> AccelError:
        if isinstance(error, AccelError) and not isinstance(error, ExecutorUnavailable):
            return error
        log.warning(
            "The result stream from the executor at %s failed: %s", self.executor.address, error
        )
        happened = "stopped responding" if self._is_lost else "disconnected"
        return ExecutorUnavailable(
            f"The executor of tenant {self.plan.tenant} {happened} before the result was "
            "complete. Retry the query."
        )

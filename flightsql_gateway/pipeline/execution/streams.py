"""The stream of an answer after its first batch."""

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

_TURN_SECONDS: Final = 0.1


class Stream:
    """The batches of one executor, the first of them already here."""

    def __init__(
        self,
        plan: QueryPlan,
        executor: ExecutorRoute,
        call: TicketCall,
        answer: Incoming,
        first: pa.RecordBatch | None,
        clients: ExecutorClients,
    ) -> None:
        self.plan: Final = plan
        self.executor: Final = executor
        self.schema: Final = answer.schema
        self.retries = 0
        self._call = call
        self._answer = answer
        self._first = first
        self._clients = clients
        self._is_lost = False
        self._is_done = answer.is_whole
        self._is_closed = False

    def read(self) -> pa.RecordBatch | None:
        """The next batch; None: that was all.

        Raises:
            AccelError: the executor failed in the middle of its answer.
        """
        if self._first is not None:
            first, self._first = self._first, None
            return first
        if self._is_done:
            return None
        try:
            batch = self._answer.take(self._next())
        except (AccelError, pa.ArrowException) as error:
            self._is_done = True
            raise self._in_the_middle(error) from error
        self._is_done = batch is None
        return batch

    def _next(self) -> Frame:
        """The next frame; waits for it.

        Raises:
            ExecutorUnavailable: the executor has ended, or answers nothing any more.
        """
        since = time.monotonic()
        while (found := self._call.poll()) is None:
            if self._call.wait(_TURN_SECONDS):
                continue
            silent = self._clients.silence(self.executor.address, since)
            if silent > LOST_SECONDS:
                self._is_lost = True
                raise ExecutorUnavailable(f"no answer to pings for {silent:.1f} s")
        return found

    @property
    def measured(self) -> Measured | None:
        """What the executor measured, once all has been read; None: it did not tell."""
        return self._answer.measured()

    def cancel(self) -> None:
        """End it from another thread; a blocked `read` fails."""
        self._call.cancel()

    def close(self) -> None:
        """Stop the executor if it has not given all."""
        if not self._is_closed:
            self._is_closed = True
            self._call.close()
            self._clients.ended(self.executor.address)

    def _in_the_middle(self, error: AccelError | pa.ArrowException) -> AccelError:
        if isinstance(error, AccelError) and not isinstance(error, ExecutorUnavailable):
            return error
        log.warning("the executor at %s: %s", self.executor.address, error)
        happened = "stopped answering" if self._is_lost else "went away"
        return ExecutorUnavailable(
            f"the executor of tenant {self.plan.tenant} {happened} in the middle of the "
            "answer; send the query again"
        )

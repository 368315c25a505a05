"""Receives a query's result from one executor."""

from __future__ import annotations

import logging
import time
from typing import Final

import pyarrow as pa
from msgspec import structs

from accel_dask.errors import AccelError, ExecutorUnavailable
from accel_dask.model.routing import ExecutorRoute
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.wire.frames import Frame
from accel_dask.wire.results import Incoming
from accel_dask.wire.ticket_calls import LOST_SECONDS
from flightsql_gateway.pipeline.execution.clients import ExecutorClients
from flightsql_gateway.pipeline.requests.run_lock import unlocked

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 0.1


class ExecutorStream(Incoming):
    """A `record.BatchStream` of the response to one ticket.

    Call `has_started` whenever `call` is readable. Once it returns True, `read` can be called.
    """

    retries = 0
    is_hedged = False
    """Whether the query was also sent to another executor, because this one was unresponsive."""
    _first: pa.RecordBatch | None = None

    def __init__(
        self, plan: QueryPlan, executor: ExecutorRoute, ticket: bytes, clients: ExecutorClients
    ) -> None:
        """Send `ticket`, or raise `ExecutorUnavailable` if the executor is unreachable."""
        self.plan: Final = plan
        self.executor: Final = executor
        self.call: Final = clients.send(executor.address, ticket)
        self._clients = clients
        self._heard_at = time.monotonic()
        clients.running[self.call] = executor.address

    def take(self, received: Frame) -> pa.RecordBatch | None:
        batch = Incoming.take(self, received)
        if self.call.resume_ms and self.measured is not None:
            self.measured = structs.replace(self.measured, resume_ms=self.call.resume_ms)
        return batch

    def has_started(self) -> bool:
        """Read the frames that have arrived, and return whether a batch or the end was among them.

        Raises:
            AccelError: If the executor reports an error or disconnects.
        """
        self._heard_at = time.monotonic()
        try:
            while (found := self.call.poll()) is not None:
                self._first = self.take(found)
                if self._first is not None or self.is_complete:
                    return True
        except pa.ArrowException as error:
            raise ExecutorUnavailable(f"Cannot read the executor's response: {error}") from error
        return False

    def silent_seconds(self) -> float:
        """Return how long the executor has been unresponsive; see `Connections.silence`."""
        return self._clients.silence(self.executor.address, self._heard_at, self.call.tolerance)

    def read(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the result.

        Raises:
            AccelError: If the executor fails before the result is complete.
        """
        if self._first is not None or self.is_complete:
            first, self._first = self._first, None
            return first
        self._heard_at = time.monotonic()
        try:
            while (found := self.call.poll()) is None:
                with unlocked():
                    is_readable = self.call.wait(POLL_SECONDS)
                if not is_readable and self.silent_seconds() > LOST_SECONDS:
                    break
            else:
                return self.take(found)
        except (ExecutorUnavailable, pa.ArrowException) as error:
            raise self._incomplete("disconnected", error) from error
        raise self._incomplete("stopped responding", "It did not respond to pings.")

    def cancel(self) -> None:
        """Abort the stream from another thread. A blocked `read` then raises an error."""
        self.call.cancel()

    def close(self) -> None:
        """Release the connection. If the result is incomplete, the executor stops the query."""
        if self._clients.running.pop(self.call, None) is not None:
            self.call.close()

    def _incomplete(self, event: str, cause: object) -> AccelError:
        log.warning(
            "The result stream from the executor at %s failed: %s", self.executor.address, cause
        )
        return ExecutorUnavailable(
            f"The executor of tenant {self.plan.tenant} {event} before the result was "
            "complete. Retry the query."
        )

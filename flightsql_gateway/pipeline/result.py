"""The result of a query: a stream of batches that completes, fails or is canceled."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from typing import Final

import pyarrow as pa

from accel_dask.errors import AccelError, QueryCancelled
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.observability.receipts import Receipt
from flightsql_gateway.pipeline.admission.slots import Slot
from flightsql_gateway.pipeline.local_stream import UnchangedStream
from flightsql_gateway.pipeline.record import BatchStream, QueryRecord
from flightsql_gateway.pipeline.requests.cancellation import CancelScope

LARGE_BATCH_BYTES: Final = 256 * 1024
"""A batch of at least this size counts as large.

Before the gateway sends a large batch, it briefly waits for other tenants' short queries.
"""


class QueryResult:
    """The result of one query, as a stream of batches.

    After the last batch, the result closes itself and releases the query's slot.
    """

    def __init__(
        self,
        stream: BatchStream,
        scope: CancelScope,
        slot: Slot | None,
        record: QueryRecord,
        pause: Callable[[], object],
    ) -> None:
        self._pause = pause
        self._stream = stream
        self._scope = scope
        self._slot = slot
        self.record: Final = record
        self._is_closed = False
        self._finishing = threading.Lock()
        self._error: AccelError | None = None
        """The error that the receipt reports, after its redaction."""
        # If the client stops reading, a timeout frees the slot and aborts the stream.
        scope.on_end(self._stop)

    @property
    def schema(self) -> pa.Schema:
        return self._stream.schema

    @property
    def plan(self) -> QueryPlan:
        return self._stream.plan

    @property
    def is_unchanged(self) -> bool:
        """Whether the rows are omitted because the client already has them.

        See `Options.known_versions`.
        """
        return isinstance(self._stream, UnchangedStream)

    @property
    def summary(self) -> Receipt | None:
        """The short receipt (see `QueryRecord.summary`), or None until the query has finished."""
        return self.record.summary

    def read(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the result.

        Raises:
            AccelError: If the query fails, times out or is canceled.
        """
        if self._is_closed:
            return None
        try:
            self._scope.resume()
            batch = self._stream.read()
            if batch is None:
                self._close(None)
                return None
        except BaseException as error:
            self._close(self._cause_of(error))
            raise self._error or error from error
        self.record.rows += batch.num_rows
        # `nbytes` is 30 times slower. Only a fallback engine returns slices, which need it.
        size = batch.nbytes if self.record.fallback else batch.get_total_buffer_size()
        self.record.bytes += size
        self._scope.pause()
        if size >= LARGE_BATCH_BYTES:
            self._pause()
        return batch

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yield the remaining batches."""
        while (batch := self.read()) is not None:
            yield batch

    def _cause_of(self, error: BaseException) -> BaseException:
        """Return the error to report when a read has failed with `error`.

        If the query was canceled or timed out, return the cancellation or timeout error. Otherwise
        return `error`.
        """
        try:
            self._scope.check()
        except AccelError as ended:
            return ended
        return error

    def _stop(self) -> None:
        if self._slot is not None:
            self._slot.release()
        self._stream.cancel()

    def close(self) -> None:
        """Cancel the query if the result has not been read completely."""
        if not self._is_closed:
            self._close(
                self._cause_of(
                    QueryCancelled("The client closed the result before reading all of it.")
                )
            )

    def fail(self, error: BaseException) -> None:
        """Cancel the query, and record `error` as its outcome unless it has already finished."""
        if not self._is_closed:
            self._close(error)

    def _close(self, error: BaseException | None) -> None:
        self._is_closed = True
        self._scope.close()
        self._stream.close()
        if self._slot is not None:
            self._slot.release()
        with self._finishing:  # A reader must get the redacted error even if another thread closes.
            if self.record.finish(error) and isinstance(error, AccelError):
                self._error = error

    def __enter__(self) -> QueryResult:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

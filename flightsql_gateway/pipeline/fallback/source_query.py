"""Runs one query on a fallback engine, and shares the result among identical requests.

A dedicated thread fetches the result. Each reader starts at the first row and reads at its own
pace. The rows stay in a buffer until the last reader closes. The tenant's fallback limits apply to
that buffer.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable
from typing import Final

import pyarrow as pa

from accel_dask.connectors.olap.streams import EngineStream
from accel_dask.errors import AccelError, DeadlineExceeded, EngineFailed, QueryCancelled

log = logging.getLogger(__name__)

_POLL_SECONDS: Final = 0.25
_GRACE_SECONDS: Final = 2.0


class SourceQuery:
    """A running query and its buffered result. This class is thread-safe."""

    def __init__(
        self,
        start: Callable[[], EngineStream],
        on_end: Callable[[AccelError | None], None],
        ends_at: float,
    ) -> None:
        """Create the query without starting it.

        `on_end` is called once when the query ends, before any reader learns the outcome. It
        receives the error, or None on success. `ends_at` is the deadline in monotonic seconds. If
        the driver is still running shortly after the deadline, the query is abandoned.
        """
        self._ends_at = ends_at
        self._start = start
        self._on_end = on_end
        self._changed = threading.Condition()
        self._batches: list[pa.RecordBatch] = []
        self._error: AccelError | None = None
        self._is_done = self._is_abandoned = self._is_ended = False
        self._readers = 0
        self._stream: EngineStream | None = None
        self._thread = threading.Thread(target=self._run, name="source-query", daemon=True)

    def begin(self) -> None:
        self._thread.start()

    def join(self) -> SharedReader | None:
        """Return a new reader of the whole result, or None if the query has already ended."""
        with self._changed:
            if self._is_done or self._is_abandoned:
                return None
            self._readers += 1
            return SharedReader(self)

    def check_wanted(self) -> None:
        """Check that the query still has a reader.

        Raises:
            QueryCancelled: If all readers have closed.
        """
        if self._is_abandoned:
            raise QueryCancelled(
                "The fallback query was canceled because no client is waiting for its result."
            )

    def _run(self) -> None:
        error: AccelError | None = None
        try:
            self._pull()
        except AccelError as failure:
            error = failure
        except Exception as failure:  # report a driver's bug to the readers instead of losing it
            log.exception("A fallback query failed unexpectedly.")
            error = EngineFailed(
                f"The fallback engine's driver failed with {type(failure).__name__}. See the "
                "gateway's log for details."
            )
            error.__cause__ = failure
        finally:
            with contextlib.suppress(AccelError):
                if self._stream is not None:
                    self._stream.close()
            self._end(error)

    def _end(self, error: AccelError | None) -> None:
        """Record the outcome. Only the first call has an effect."""
        with self._changed:
            if self._is_ended:
                return
            self._is_ended = True
        try:
            self._on_end(error)
        finally:
            with self._changed:
                self._error = error
                self._is_done = True
                self._changed.notify_all()

    def _check_alive(self) -> None:
        if time.monotonic() > self._ends_at + _GRACE_SECONDS:
            self._end(DeadlineExceeded("The fallback engine did not respond within the deadline."))

    def _pull(self) -> None:
        self.check_wanted()
        stream = self._start()
        with self._changed:
            self._stream = stream
        self.check_wanted()
        while (batch := stream.read()) is not None:
            with self._changed:
                self._batches.append(batch)
                self._changed.notify_all()

    def _read(self, reader: SharedReader, index: int) -> pa.RecordBatch | None:
        """Return the batch at `index`, or None at the end of a complete result."""
        while not self._wait(reader, index):
            self._check_alive()
        with self._changed:
            if reader.is_cancelled:
                raise QueryCancelled("The query was canceled.")
            if index < len(self._batches):
                return self._batches[index]
            if self._error is not None:
                raise type(self._error)(str(self._error)) from self._error
            return None

    def _wait(self, reader: SharedReader, index: int) -> bool:
        with self._changed:
            return self._changed.wait_for(
                lambda: index < len(self._batches) or self._is_done or reader.is_cancelled,
                _POLL_SECONDS,
            )

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _leave(self) -> None:
        """Remove a reader, and cancel the query if no readers remain."""
        with self._changed:
            self._readers -= 1
            if self._readers or self._is_done:
                return
            self._is_abandoned = True
        # Cancellation can be slow, and the calling thread also monitors other requests.
        threading.Thread(target=self._abandon, name="source-cancel", daemon=True).start()

    def _abandon(self) -> None:
        stream = self._stream
        if stream is not None:
            stream.cancel()
        if self._thread.is_alive():
            self._thread.join(_GRACE_SECONDS)
        self._end(
            QueryCancelled(
                "The fallback query was canceled because no client is waiting for its result."
            )
        )


class SharedReader:
    """One reader's position in a shared result."""

    def __init__(self, query: SourceQuery) -> None:
        self._query: Final = query
        self._next = 0
        self.is_cancelled = False
        self._lock = threading.Lock()
        self._is_closed = False

    def read(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the result.

        Raises:
            AccelError: If the query failed or this reader was canceled.
        """
        batch = self._query._read(self, self._next)  # noqa: SLF001 - the classes are closely coupled
        self._next += 1
        return batch

    def cancel(self) -> None:
        """Make a blocked `read` fail. This method may be called from another thread."""
        self.is_cancelled = True
        self._query._wake()  # noqa: SLF001
        self.close()

    def close(self) -> None:
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
        self._query._leave()  # noqa: SLF001

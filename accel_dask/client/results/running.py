"""Runs a query interactively: shows a progress line, and cancels the query on Ctrl-C."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future, wait
from typing import Any, TypeVar

import pyarrow as pa

from accel_dask.client.transport import ResultStream
from accel_dask.errors import AccelError
from accel_dask.system.interruptible import begin

log = logging.getLogger(__name__)

T = TypeVar("T")


class InterruptibleQuery:
    """A running query that the user can interrupt with Ctrl-C.

    An interrupt also cancels the query on the server. Flight calls cannot be interrupted, so they
    run in a background thread. The main thread waits for that thread and receives the interrupt.
    """

    def __init__(
        self, start: Callable[[], ResultStream], cancel: Callable[[], None], *, progress_ms: int
    ) -> None:
        """Prepare the query. `cancel` must work even before the first batch arrives."""
        self._start = start
        self._cancel = cancel
        self._progress_delay_seconds = progress_ms / 1000
        self._lock = threading.Lock()
        self._is_cancelled = False
        self._stream: ResultStream | None = None
        self._rows = 0

    def whole(self) -> tuple[pa.Table, dict[str, Any]]:
        """Return the whole result and its receipt."""
        return self._watch(self._read)

    def batches(self) -> Generator[pa.RecordBatch]:
        """Yield the batches of the result as they arrive."""
        result = self._watch(self._open)
        batches = result.batches()
        try:
            while (batch := self._watch(lambda: next(batches, None))) is not None:
                self._rows += batch.num_rows
                yield batch
        except BaseException:
            self._end()
            raise

    def receipt(self) -> dict[str, Any]:
        """Return the query's receipt. Call this method only after reading the whole result."""
        assert self._stream is not None
        return self._stream.receipt()

    def _open(self) -> ResultStream:
        result = self._start()
        with self._lock:
            self._stream = result
            if self._is_cancelled:
                result.cancel()
        return result

    def _read(self) -> tuple[pa.Table, dict[str, Any]]:
        result = self._open()
        batches = []
        for batch in result.batches():
            batches.append(batch)
            self._rows += batch.num_rows
        return pa.Table.from_batches(batches, result.schema), result.receipt()

    def _watch(self, work: Callable[[], T]) -> T:
        if threading.current_thread() is not threading.main_thread():
            return work()
        call: Future[T] = Future()
        begin(work, "accel-query", call)
        try:
            if not wait({call}, self._progress_delay_seconds).done:
                self._wait_with_progress(call)
        except BaseException:
            self._end()
            raise
        return call.result()

    def _wait_with_progress(self, call: Future[T]) -> None:
        from accel_dask.client.display import Progress

        started = time.monotonic() - self._progress_delay_seconds
        with Progress() as progress:
            while True:
                progress.show(time.monotonic() - started, self._rows)
                if wait({call}, 0.2).done:
                    return

    def _end(self) -> None:
        """Cancel the query.

        The result stream might not exist yet. This method therefore also asks the server to cancel
        the query by name.
        """
        with self._lock:
            self._is_cancelled = True
            if self._stream is not None:
                self._stream.cancel()
        try:
            self._cancel()
        except AccelError as error:
            log.info("Could not cancel the query on the server: %s", error)

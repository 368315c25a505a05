"""Streams a fallback engine's result and enforces the query's limits."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    EngineDisagrees,
    QueryCancelled,
    RowLimit,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RunLimits:
    """The limits of one query on a fallback engine."""

    seconds: float
    max_rows: int
    max_bytes: int
    promised_rows: int | None = None
    """The most rows that the query can produce, for example because of its LIMIT.

    If the engine returns more rows, its result is rejected as wrong. None means that no maximum is
    known.
    """


class EngineStream:
    """The batches of one result, in exactly the requested schema.

    The stream enforces the row, byte and time limits, and releases its connection exactly once.
    """

    def __init__(
        self,
        batches: Iterator[pa.RecordBatch],
        limits: RunLimits,
        *,
        engine: str,
        translate: Callable[[BaseException], AccelError],
        cancel: Callable[[], None],
        release: Callable[[bool], None],
    ) -> None:
        """Wrap `batches` in a stream.

        When the stream is closed, it calls `release`. The argument is True if the connection can be
        reused.
        """
        self._batches = batches
        self._limits: Final = limits
        self._engine = engine
        self._translate = translate
        self._cancel = cancel
        self._release: Callable[[bool], None] | None = release
        self._lock = threading.Lock()
        self._deadline = time.monotonic() + limits.seconds
        self._rows = self._bytes = 0
        self._is_cancelled = self._is_complete = False

    def read(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the result.

        Raises:
            EngineUnavailable: If the connection was lost.
            EngineFailed: If the query failed on the engine.
            EngineDisagrees: If the result does not have the expected schema or size.
            RowLimit, DeadlineExceeded: If a limit was exceeded.
        """
        if self._is_complete:
            return None
        try:
            batch = next(self._batches, None)
        except AccelError:
            raise
        except Exception as error:
            raise self._error(error) from error
        self._check_time()
        if batch is None:
            self._is_complete = True
            return None
        self._count(batch)
        return batch

    def _error(self, error: BaseException) -> AccelError:
        if self._is_cancelled:
            return QueryCancelled(f"The query on the {self._engine} was canceled.")
        if time.monotonic() >= self._deadline - 0.05:
            return self._timeout_error()
        return self._translate(error)

    def _timeout_error(self) -> DeadlineExceeded:
        return DeadlineExceeded(
            f"The {self._engine} did not finish the query within {self._limits.seconds:.1f} s. "
            "Simplify the query, or increase the tenant's fallback_deadline_ms."
        )

    def _check_time(self) -> None:
        if self._is_cancelled:
            raise QueryCancelled(f"The query on the {self._engine} was canceled.")
        if time.monotonic() >= self._deadline:
            raise self._timeout_error()

    def _count(self, batch: pa.RecordBatch) -> None:
        self._rows += batch.num_rows
        self._bytes += batch.nbytes
        limits = self._limits
        if limits.promised_rows is not None and self._rows > limits.promised_rows:
            raise EngineDisagrees(
                f"The {self._engine} returned {self._rows:,} rows, but a correct result for "
                f"this query has at most {limits.promised_rows:,}."
            )
        if self._rows > limits.max_rows:
            raise RowLimit(
                f"The result from the {self._engine} exceeds the limit of {limits.max_rows:,} "
                "rows. Aggregate, filter or add a LIMIT. The limit is set by "
                "fallback_max_rows, or by the client's max_result_rows."
            )
        if self._bytes > limits.max_bytes:
            raise RowLimit(
                f"The result from the {self._engine} exceeds the limit of {limits.max_bytes:,} "
                "bytes. Select fewer columns or rows. The limit is set by fallback_max_bytes, "
                "or by the client's max_result_bytes."
            )

    def cancel(self) -> None:
        """Cancel the query on the fallback engine.

        This can be called from any thread. A `read` call that is in progress then raises an error.
        """
        self._is_cancelled = True
        if not self._is_complete:
            self._cancel()

    def close(self) -> None:
        with self._lock:
            release, self._release = self._release, None
        if release is None:
            return
        if not self._is_complete and not self._is_cancelled:
            self._cancel()
        release(self._is_complete)

"""Stops DuckDB's worker threads while an executor runs only small statements.

DuckDB offers each of a statement's tasks to its worker threads. For a small statement, moving the
tasks between cores takes longer than running them. DuckDB has no setting for the threads of one
statement, but it can change the threads of the whole instance in a fraction of a millisecond.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable

import duckdb

from accel_dask.executor.confinement.limits import ENGINE_STACK_BYTES, native_stack_size


class Workers:
    """Starts and stops the worker threads of one DuckDB instance. Thread-safe."""

    def __init__(self, new_cursor: Callable[[], duckdb.DuckDBPyConnection], threads: int) -> None:
        """Take control of an instance whose setting `threads` has the given value."""
        self._new_cursor = new_cursor
        self._full = self._threads = threads
        self._lock = threading.Lock()
        self._open = 0
        self._small_in_a_row = 0

    def begin(self, *, is_small: bool) -> None:
        """Start or stop the workers for a statement that is about to run. `end` must follow.

        The workers stop after one small statement per thread, because each takes time to restart.
        """
        with self._lock:
            self._open += 1
            self._small_in_a_row = self._small_in_a_row + 1 if is_small else 0
            if not is_small:
                self._set_threads(self._full)
            # DuckDB lets no statement finish while it waits for a worker to complete its task.
            elif self._small_in_a_row > self._full and self._open == 1:
                self._set_threads(1)

    def end(self) -> None:
        """Record that a statement has released its connection."""
        with self._lock:
            self._open -= 1

    def _set_threads(self, threads: int) -> None:
        if threads != self._threads:
            # After a failure, the statement runs with the present threads or reports the cause.
            with contextlib.suppress(duckdb.Error, MemoryError), self._new_cursor() as cursor:
                with native_stack_size(ENGINE_STACK_BYTES):
                    cursor.execute(f"SET GLOBAL threads = {threads}")
                self._threads = threads

"""Write the records of a host's executors to the metastore, on the host's lease.

One thread writes all records. An unreachable metastore therefore delays no executor, and a
suspended executor needs no thread or lease of its own.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from typing import Final

from accel_dask.errors import StoreError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import commit_records
from accel_dask.model.commit import Commit, Delete, Incarnation, Put
from accel_dask.model.ids import Path, Revision, WorkerId
from accel_dask.model.member import worker_path
from accel_dask.model.serving.executor import Executor

logger = logging.getLogger(__name__)

_REPORT_SECONDS: Final = 5.0
"""The minimum interval between two writes of a record if only its process has changed."""
_REPORT_BYTES: Final = 8 * 1024 * 1024
"""The smallest change in an executor's resident memory that is written to the metastore."""
_RETRY_SECONDS: Final = 0.5
_RECORDS_PER_COMMIT: Final = 16


class ExecutorRecords:
    """Keeps the `Executor` records of one host in the metastore. Thread-safe."""

    def __init__(
        self, store: StateStore, worker: WorkerId, registration: Callable[[], tuple[Revision, int]]
    ) -> None:
        """Create the writer.

        `registration` returns the host's incarnation and the ID of its lease. The incarnation is 0
        if the host cannot write at the moment.
        """
        self._store = store
        self._worker = worker
        self._registration = registration
        self._changed = threading.Condition()
        self._wanted: dict[Path, Executor] = {}
        self._written_at: dict[Path, float] = {}
        self._due: dict[Path, float] = {}
        """The monotonic time at which each outdated record is written or deleted."""
        self._is_closed = False
        self._last_error = ""
        self.thread: Final = threading.Thread(target=self._run, name="records", daemon=True)

    def put(self, record: Executor) -> None:
        """Write `record` in the background. Its `worker_incarnation` is filled in."""
        path, due = record.path, 0.0
        with self._changed:
            known = self._wanted.get(path)
            if known is not None and known.without_process() == record.without_process():
                if (known.pid, known.is_suspended) == (record.pid, record.is_suspended) and (
                    abs(known.resident_bytes - record.resident_bytes) < _REPORT_BYTES
                ):
                    return
                due = self._written_at.get(path, 0.0) + _REPORT_SECONDS
            self._wanted[path] = record
            self._due[path] = min(due, self._due.get(path, math.inf))
            self._changed.notify()

    def delete(self, path: Path) -> None:
        """Delete the record at `path` in the background."""
        with self._changed:
            if self._wanted.pop(path, None) is not None:
                self._written_at.pop(path, None)
                self._due[path] = 0.0
                self._changed.notify()

    def write_all(self) -> None:
        """Write every record again, because the host has registered again."""
        with self._changed:
            self._due.update(dict.fromkeys(self._wanted, 0.0))
            self._changed.notify()

    def close(self) -> None:
        """Stop writing. The records disappear with the host's lease."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def _run(self) -> None:
        while batch := self._next_batch():
            try:
                is_written = self._write(batch)
            except Exception as error:
                if str(error) != self._last_error:
                    logger.warning(
                        "Worker %s could not register its executors: %s",
                        self._worker, error, exc_info=not isinstance(error, StoreError),
                    )  # fmt: skip
                self._last_error, is_written = str(error), False
            if not is_written:
                with self._changed:
                    self._due.update(dict.fromkeys(batch, 0.0))
                    self._changed.wait_for(lambda: self._is_closed, _RETRY_SECONDS)

    def _next_batch(self) -> dict[Path, Executor | None]:
        """Wait for records that are due, and return them. The result is empty after `close`."""
        with self._changed:
            while not self._is_closed:
                now = time.monotonic()
                due = (path for path, at in self._due.items() if at <= now)
                if paths := tuple(islice(due, _RECORDS_PER_COMMIT)):
                    for path in paths:
                        del self._due[path]
                        if path in self._wanted:
                            self._written_at[path] = now
                    return {path: self._wanted.get(path) for path in paths}
                self._changed.wait(min(self._due.values()) - now if self._due else None)
            return {}

    def _write(self, batch: dict[Path, Executor | None]) -> bool:
        incarnation, lease_id = self._registration()
        if not (incarnation and lease_id):
            return False
        commit = Commit(
            requirements=(Incarnation(worker_path(self._worker), incarnation),),
            changes=tuple(
                Delete(path)
                if record is None
                else Put(replace(record, worker_incarnation=incarnation), lease_id)
                for path, record in batch.items()
            ),
            because=f"executors on worker {self._worker} have changed",
        )
        commit_records(self._store, commit, idempotent=True)
        self._last_error = ""
        return True

"""Streams that return the batches of a cached result or a newly stored result."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import pyarrow as pa

from accel_dask.model.serving.measured import Measured
from accel_dask.query_planner.plan import QueryPlan
from flightsql_gateway.pipeline.local_stream import LocalStream
from flightsql_gateway.pipeline.record import BatchStream
from flightsql_gateway.pipeline.result_cache.entries import CachedResult


class HitStream(LocalStream):
    """A `record.BatchStream` over a cached result."""

    def __init__(self, plan: QueryPlan, entry: CachedResult) -> None:
        """Create the stream. `plan` belongs to the current query, not to the cached one."""
        super().__init__(plan, entry.table)
        self.entry: Final = entry


class ReadAheadStream:
    """A `record.BatchStream` that has already read some or all of its batches."""

    def __init__(
        self, source: BatchStream, batches: Iterable[pa.RecordBatch], *, is_complete: bool
    ) -> None:
        self.plan: Final = source.plan
        self.executor: Final = source.executor
        self.schema: Final = source.schema
        self.retries: Final = source.retries
        self.is_complete: Final = is_complete
        self._source = source
        self._batches = iter(batches)

    @property
    def measured(self) -> Measured | None:
        return self._source.measured

    def read(self) -> pa.RecordBatch | None:
        batch = next(self._batches, None)
        return self._source.read() if batch is None and not self.is_complete else batch

    def cancel(self) -> None:
        if not self.is_complete:
            self._source.cancel()

    def close(self) -> None:
        self._source.close()

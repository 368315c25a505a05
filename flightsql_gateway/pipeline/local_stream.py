"""A result stream that needs no executor."""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from accel_dask.query_planner.plan import QueryPlan


class LocalStream:
    """A `record.BatchStream` over rows that are already in the gateway's memory."""

    executor: Final = None
    retries: Final = 0
    measured: Final = None

    def __init__(self, plan: QueryPlan, rows: pa.RecordBatch | pa.Table) -> None:
        self.plan: Final = plan
        self.schema: Final = rows.schema
        self._batches = iter(rows.to_batches() if isinstance(rows, pa.Table) else [rows])

    def read(self) -> pa.RecordBatch | None:
        return next(self._batches, None)

    def cancel(self) -> None:
        """Do nothing, since no query is running."""

    def close(self) -> None:
        """Do nothing, since the stream holds no resources."""


class UnchangedStream(LocalStream):
    """An empty stream that stands for a result which the client already has."""

    def __init__(self, plan: QueryPlan) -> None:
        super().__init__(plan, pa.table({}))

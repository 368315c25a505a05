"""Helpers that send tickets to executors and read the results."""

from __future__ import annotations

from contextlib import closing
from typing import Self

import pyarrow as pa

from accel_dask.wire.frames import FrameKind, read_error
from accel_dask.wire.results import read_batch, read_schema
from accel_dask.wire.ticket_calls import Connections


def query_executor(address: str, ticket: bytes, seconds: float = 60.0) -> pa.Table:
    """Send a ticket on a new connection and return all rows."""
    with closing(Connections()) as connections:
        return connections.read_all(address, ticket, seconds)


class ResultReader:
    """A result that can be read batch by batch or canceled."""

    def __init__(self, address: str, ticket: bytes) -> None:
        self._connections = Connections()
        self._call = self._connections.send(address, ticket)
        self._schema: pa.Schema = None
        self.is_cancelled = False
        self.measured = b""
        """The cost statistics that the executor reports in its final frame."""

    def next(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the result."""
        found = self._call.read()
        if found.kind is FrameKind.ERROR:
            raise read_error(found.payload)
        if found.kind is FrameKind.END:
            self.measured = bytes(found.payload)
            return None
        if found.kind is FrameKind.BATCH:
            return read_batch(found.payload, self._schema)
        self._schema = read_schema(found.payload)
        return self.next()

    def count_rest(self) -> int:
        """Read the remaining rows and return their number."""
        return sum(batch.num_rows for batch in iter(self.next, None))

    def cancel(self) -> None:
        self.is_cancelled = True
        self._call.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._call.close()
        self._connections.close()

"""Buffers the rows of one tenant and table, and writes them to files."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from accel_dask.model.system_tables import (
    AUDIT,
    DAY_MS,
    HOUR_MS,
    QUERIES,
    USAGE,
    SystemTable,
)
from accel_dask.model.tenant import MIB
from accel_dask.object_stores.sinks import Sink
from accel_dask.query_log.chain import Chain
from accel_dask.query_log.files import Partition, day_of, new_name
from accel_dask.query_log.tables import (
    Row,
    from_parquet,
    schema_of,
    summed,
    table_of,
    to_parquet,
    usage_of,
)

_FULL_BYTES: Final = 2 * MIB
"""The in-memory size of a file's rows at which the writer starts a new file.

Below this size, each flush rewrites the current file to add the new rows.

A tenant with few queries thus has one file per hour, instead of one for each flush.
"""


@dataclass(slots=True)
class _OpenFile:
    name: str
    content: bytes = b""
    """The whole Parquet file. It is several times smaller than an Arrow table of its rows."""
    rows_bytes: int = 0
    """The size of the file's rows as an Arrow table."""
    is_written: bool = False


class Writer:
    """Writes the rows of `system.queries` or `system.audit` for one partition.

    The writer of `system.queries` also writes `system.usage`. Usage rows are kept longer than query
    rows.
    """

    def __init__(
        self, sink: Sink, table: SystemTable, partition: Partition, key: bytes = b""
    ) -> None:
        self.buffered_bytes = 0
        """The estimated size of the rows that `flush` has not taken from the buffer yet."""
        self._sink = sink
        self._table = table
        self._schema = schema_of(table.stored)
        self._partition = partition
        self._key = key
        self._buffer: list[Row] = []
        self._buffer_lock = threading.Lock()
        self._flushing = threading.Lock()
        self._open: dict[tuple[str, int], _OpenFile] = {}
        """The files that can receive more rows, by their table and the end of their period."""
        self._chains: dict[int, Chain] = {}

    @property
    def is_idle(self) -> bool:
        """Whether the writer has no rows in memory."""
        return not (self._buffer or self._open or self._flushing.locked())

    def add(self, row: Row, size_bytes: int) -> None:
        """Buffer a row. This never blocks.

        Pass an audit record without the hash chain's columns, because `flush` adds them.
        """
        with self._buffer_lock:
            self._buffer.append(row)
            self.buffered_bytes += size_bytes

    def flush(self) -> None:
        """Write all rows that were added before the call.

        Raises:
            OSError, AccelError: If the sink fails. No row is lost, and the next call retries.
        """
        with self._flushing:
            # Retry failed writes first. If the sink still fails, the new rows stay in the buffer,
            # where the size limit applies to them.
            self._write()
            with self._buffer_lock:
                rows, self._buffer, self.buffered_bytes = self._buffer, [], 0
            by_hour: dict[int, list[Row]] = defaultdict(list)
            for row in rows:
                by_hour[row[0] - row[0] % HOUR_MS].append(row)
            for hour, group in by_hour.items():
                self._append(hour, group)
            self._write()

    def _append(self, hour: int, rows: list[Row]) -> None:
        day = hour - hour % DAY_MS
        if self._table is AUDIT:
            if day not in self._chains:
                self._chains = {d: c for d, c in self._chains.items() if d >= day - DAY_MS}
                self._chains[day] = Chain(self._key, self._partition, day_of(day))
            rows = [self._chains[day].append(row) for row in rows]
        table = table_of(rows, self._schema)
        self._extend(self._table, hour, hour + HOUR_MS, table)
        if self._table is QUERIES:
            self._extend(USAGE, day, day + DAY_MS, usage_of(table))

    def _extend(self, table: SystemTable, start_ms: int, end_ms: int, rows: pa.Table) -> None:
        # Move the file to the end of `_open`, so that files are written in the order in which they
        # received rows. A failure between two writes then cannot leave a gap in a chain.
        file = self._open.pop((table.name, end_ms), None)
        file = file or _OpenFile(new_name(table.name, self._partition, start_ms))
        if table is USAGE:  # The new totals replace the file's rows.
            earlier = [from_parquet(file.content, rows.schema)] if file.content else []
            file, rows = _OpenFile(file.name), summed(pa.concat_tables([*earlier, rows]))
        self._open[table.name, end_ms] = _OpenFile(
            file.name, to_parquet(rows, after=file.content), file.rows_bytes + rows.nbytes
        )

    def _write(self) -> None:
        for (table, end_ms), file in list(self._open.items()):
            if not file.is_written:
                self._sink.write(file.name, file.content)
                file.is_written = True
            if end_ms < time.time() * 1000 or file.rows_bytes >= _FULL_BYTES:
                del self._open[table, end_ms]

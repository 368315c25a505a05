"""Takes the result of one tile from the result of a shared scan."""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import structs

from accel_dask.model.serving.measured import Measured
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.sharing.scans import SharedScan
from accel_dask.query_planner.sharing.tiles import Tile
from flightsql_gateway.pipeline.record import BatchStream

_HAS_SORT_KEY: Final = frozenset(
    kind.id
    for kind in (
        pa.int8(), pa.int16(), pa.int32(), pa.int64(), pa.uint8(), pa.uint16(), pa.uint32(),
        pa.uint64(), pa.float32(), pa.float64(), pa.decimal128(38), pa.string(), pa.large_string(),
        pa.date32(), pa.timestamp("us"), pa.bool_(),
    )
)  # fmt: skip
"""The types for which `create_sort_key` agrees with ORDER BY. It does not normalize intervals."""


class SharedRows:
    """The complete result of a shared scan. Thread-safe."""

    def __init__(self, scan: SharedScan, stream: BatchStream) -> None:
        """Read `stream`, which is the result of `scan`, to its end.

        Raises:
            AccelError: If the scan fails.
        """
        batches = list(iter(stream.read, None))
        rows = pa.concat_batches(batches or [pa.RecordBatch.from_pylist([], stream.schema)])
        self._columns: Final[list[pa.Array]] = rows.columns
        self._sets: dict[int, pa.Array] = {}
        self.size: Final[int] = rows.get_total_buffer_size()
        self.scan: Final = scan
        self.executor: Final = stream.executor
        self.measured: Final = stream.measured

    def stream(self, tile: Tile, plan: QueryPlan) -> TileStream | None:
        """Return the result of `tile`, which the scan must cover.

        Return None if the statement must run alone. That includes a statement that would exceed one
        of its limits, so that it fails with the usual error.
        """
        rows, columns, template = self._columns, self.scan.columns, tile.template
        if any(rows[columns[by]].type.id not in _HAS_SORT_KEY for by in tile.order):
            return None
        indexes = self._rows_of(self.scan.sets[tile.grouping, tile.conditions].number)
        if tile.having:
            indexes = indexes.filter(_take(rows[columns[tile.having]], indexes))
        if tile.sort_key and len(indexes) > 1:
            keys = _take(rows[columns[tile.sort_key]], indexes)
            indexes = _take(indexes, pc.call_function("array_sort_indices", [keys]))
        if template.offset or template.limit is not None:
            indexes = indexes[template.offset :][: template.limit]
        items = [rows[columns[sql]] for sql in tile.items]
        result = _take(pa.RecordBatch.from_arrays(items, template.names), indexes)
        limits, measured, size = plan.limits, self.measured, result.get_total_buffer_size()
        if result.num_rows > limits.max_result_rows or size > limits.max_result_bytes:
            return None
        if measured is not None:
            if measured.cpu_ms > limits.max_cpu_ms:
                return None
            cpu_ms = round(measured.cpu_ms / self.scan.tiles, 3)
            measured = structs.replace(measured, cpu_ms=cpu_ms, rows=result.num_rows, bytes=size)
        return TileStream(plan, self, result, measured)

    def _rows_of(self, number: int) -> pa.Array:
        """Return the indexes of the rows of one grouping set."""
        if (indexes := self._sets.get(number)) is None:
            numbers = self._columns[0]
            is_member = pc.call_function("equal", [numbers, pa.scalar(number, numbers.type)])
            indexes = self._sets[number] = pc.call_function("indices_nonzero", [is_member])
        return indexes


def _take(values: Any, indexes: pa.Array) -> Any:
    # For a few rows, the wrappers in `pyarrow.compute` take longer than the function itself.
    return pc.call_function("take", [values, indexes])


class TileStream:
    """A `record.BatchStream` over one tile's rows. It reports the tile's share of the CPU time."""

    retries: Final = 0

    def __init__(
        self, plan: QueryPlan, origin: SharedRows, rows: pa.RecordBatch, measured: Measured | None
    ) -> None:
        self.plan: Final = plan
        self.executor: Final = origin.executor
        self.schema: Final = rows.schema
        self.measured: Final = measured
        self._rows = rows if rows.num_rows else None

    def read(self) -> pa.RecordBatch | None:
        rows, self._rows = self._rows, None
        return rows

    def cancel(self) -> None:
        """Do nothing, since no query is running."""

    def close(self) -> None:
        """Do nothing, since the stream holds no resources."""

"""Takes the result of one tile from the result of a shared scan."""

from __future__ import annotations

from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import structs

from accel_dask.model.serving.measured import Measured
from accel_dask.query_planner.plan import QueryPlan
from accel_dask.query_planner.sharing.scans import SharedScan
from accel_dask.query_planner.sharing.tiles import Tile
from flightsql_gateway.pipeline.record import BatchStream

_HAS_SORT_KEY: Final = (
    pa.types.is_integer, pa.types.is_decimal, pa.types.is_string, pa.types.is_floating,
    pa.types.is_date, pa.types.is_timestamp, pa.types.is_boolean, pa.types.is_large_string,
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
        self._rows = (
            pa.concat_batches(batches) if batches else pa.RecordBatch.from_pylist([], stream.schema)
        )
        self.size: Final[int] = self._rows.get_total_buffer_size()
        self.scan: Final = scan
        self.executor: Final = stream.executor
        self.measured: Final = stream.measured

    def stream(self, tile: Tile, plan: QueryPlan) -> TileStream | None:
        """Return the result of `tile`, which the scan must cover.

        Return None if the statement must run alone. That includes a statement that would exceed one
        of its limits, so that it fails with the usual error.
        """
        rows, columns, template = self._rows, self.scan.columns, tile.template
        kinds = [rows.schema.field(columns[by]).type for by in tile.order]
        if not all(any(test(kind) for test in _HAS_SORT_KEY) for kind in kinds):
            return None
        own_set = pa.scalar(self.scan.sets[tile.grouping], rows.schema.field(0).type)
        is_selected = pc.equal(rows.column(0), own_set)
        if tile.having:
            is_selected = pc.and_(is_selected, rows.column(columns[tile.having]))
        indexes = pc.indices_nonzero(is_selected)
        if tile.sort_key and len(indexes) > 1:
            keys = rows.column(columns[tile.sort_key]).take(indexes)
            indexes = indexes.take(pc.array_sort_indices(keys))
        items = [rows.column(columns[sql]) for sql in tile.items]
        result = pa.RecordBatch.from_arrays(items, template.names).take(
            indexes[template.offset :][: template.limit]
        )
        limits, measured, size = plan.limits, self.measured, result.nbytes
        if result.num_rows > limits.max_result_rows or size > limits.max_result_bytes:
            return None
        if measured is not None:
            if measured.cpu_ms > limits.max_cpu_ms:
                return None
            cpu_ms = round(measured.cpu_ms / self.scan.tiles, 3)
            measured = structs.replace(measured, cpu_ms=cpu_ms, rows=result.num_rows, bytes=size)
        return TileStream(plan, self, result, measured)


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

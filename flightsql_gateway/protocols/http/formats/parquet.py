"""Results as a Parquet file."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator
from typing import Final

import pyarrow as pa

from accel_dask.errors import UnsupportedQuery
from flightsql_gateway.protocols.http.formats.base import PIECE_BYTES, Format
from flightsql_gateway.protocols.http.formats.types import portable_schema, slices
from flightsql_gateway.protocols.http.formats.values import text_column
from flightsql_gateway.protocols.http.messages import Provenance

_ROW_GROUP_BYTES: Final = 4 * 1024 * 1024
"""The uncompressed size of a row group. Each response keeps one row group in memory."""
_INVALID_ENDING: Final = b"\nERROR: The query failed. This result is incomplete.\n"
"""The text that is appended to the response of a failed query.

Without it, a reader could mistake the last value in the response for a Parquet footer.
"""


def _encode(schema: pa.Schema, batches: Iterable[pa.RecordBatch], _: Provenance) -> Iterator[bytes]:
    import pyarrow.parquet as pq  # It loads libraries that most gateways never use.

    schema = pa.schema(
        field if _is_storable(field.type) else field.with_type(pa.string())
        for field in portable_schema(schema)
    )
    sink = io.BytesIO()
    with pq.ParquetWriter(sink, schema, compression="snappy") as writer:
        for rows in _row_groups(schema, batches):
            try:
                writer.write_table(rows)
            except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
                raise UnsupportedQuery(
                    f"The result cannot be written as Parquet: {str(error)[:200]}. Cast the value "
                    "to another type, or request another format."
                ) from error
            yield from _drained(sink)
    yield from _drained(sink)


def _is_storable(kind: pa.DataType) -> bool:
    """Return whether Parquet has the type `kind`. Columns of other types are written as strings."""
    if pa.types.is_interval(kind) or pa.types.is_union(kind) or kind == pa.struct([]):
        return False
    return all(_is_storable(kind.field(index).type) for index in range(kind.num_fields))


def _row_groups(schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> Iterator[pa.Table]:
    group, size = [], 0
    for columns in slices(batches, PIECE_BYTES):
        stored = [one if _is_storable(one.type) else text_column(one) for one in columns]
        group.append(batch := pa.RecordBatch.from_arrays(stored, schema=schema))
        if (size := size + batch.nbytes) >= _ROW_GROUP_BYTES:
            yield pa.Table.from_batches(group)
            group, size = [], 0
    if group:
        yield pa.Table.from_batches(group)


def _drained(sink: io.BytesIO) -> Iterator[bytes]:
    """Yield the contents of `sink` in pieces, and empty it.

    Emptying it is safe, because Arrow tracks the offset in the file itself.
    """
    sink.seek(0)
    while piece := sink.read(PIECE_BYTES):
        yield piece
    sink.seek(0)
    sink.truncate()


PARQUET: Final = Format(
    "parquet", "application/vnd.apache.parquet", _encode, _INVALID_ENDING, is_compressed=True
)

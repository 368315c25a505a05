"""Results as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
import pyarrow as pa

from flightsql_gateway.protocols.http.formats.base import PIECE_BYTES, Format
from flightsql_gateway.protocols.http.formats.types import slices, type_name
from flightsql_gateway.protocols.http.formats.values import json_values
from flightsql_gateway.protocols.http.messages import Provenance, ResultColumn

__all__ = ["JSON", "columns_of", "encode_rows", "type_name"]


def columns_of(schema: pa.Schema) -> list[ResultColumn]:
    """Return the names and SQL types of the columns of a result."""
    return [ResultColumn(field.name, type_name(field.type)) for field in schema]


def encode_rows(batch: pa.RecordBatch) -> bytes:
    """Return the rows of `batch` as JSON arrays, separated by commas."""
    return b",".join(map(_rows, slices([batch], PIECE_BYTES // 2)))


def _rows(columns: list[pa.Array]) -> bytes:
    return msgspec.json.encode(list(zip(*map(json_values, columns), strict=True)))[1:-1]


def _encode(
    schema: pa.Schema, batches: Iterable[pa.RecordBatch], provenance: Provenance
) -> Iterator[bytes]:
    """Yield an object with the members `columns`, `rows`, `row_count`, `datasets` and `source`."""
    yield b'{"columns":%s,"rows":[' % msgspec.json.encode(columns_of(schema))
    count = 0
    for columns in slices(batches, PIECE_BYTES // 2):
        yield (b"," if count else b"") + _rows(columns)
        count += len(columns[0])
    yield b'],"row_count":%d,%s' % (count, msgspec.json.encode(provenance)[1:])


JSON: Final = Format("json", "application/json", _encode)

"""Results as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec
import pyarrow as pa

from flightsql_gateway.protocols.http.formats.base import Format
from flightsql_gateway.protocols.http.messages import Provenance, ResultColumn


def columns_of(schema: pa.Schema) -> list[ResultColumn]:
    """Return the names and SQL types of the columns of a result."""
    return [ResultColumn(field.name, str(field.type).upper()) for field in schema]


def encode_rows(batch: pa.RecordBatch) -> bytes:
    """Return the rows of `batch` as JSON arrays, separated by commas."""
    rows = list(zip(*(column.to_pylist() for column in batch.columns), strict=True))
    return msgspec.json.encode(rows)[1:-1]


def encode(
    schema: pa.Schema, batches: Iterable[pa.RecordBatch], provenance: Provenance
) -> Iterator[bytes]:
    """Yield an object with the members `columns`, `rows`, `row_count`, `datasets` and `source`."""
    yield b'{"columns":%s,"rows":[' % msgspec.json.encode(columns_of(schema))
    count = 0
    for batch in batches:
        if batch.num_rows:
            yield (b"," if count else b"") + encode_rows(batch)
            count += batch.num_rows
    yield b'],"row_count":%d,%s' % (count, msgspec.json.encode(provenance)[1:])


JSON = Format("json", "application/json", encode)

"""Results as an Arrow IPC stream."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import pyarrow as pa

from flightsql_gateway.protocols.http.formats.base import PIECE_BYTES, Format
from flightsql_gateway.protocols.http.formats.types import portable_schema, slices
from flightsql_gateway.protocols.http.messages import Provenance

_END_OF_STREAM: Final = b"\xff\xff\xff\xff\0\0\0\0"


def _encode(schema: pa.Schema, batches: Iterable[pa.RecordBatch], _: Provenance) -> Iterator[bytes]:
    """Yield the Arrow IPC stream in pieces, split so that readers can detect a failed query.

    If a stream breaks off between two messages, readers mistake it for a complete, shorter table.
    The last byte of each message is therefore held back and sent with the next message. A stream
    that breaks off then always ends with an incomplete message.
    """
    schema = portable_schema(schema)
    message = schema.serialize().to_pybytes()
    yield message[:-1]
    for columns in slices(batches, PIECE_BYTES):
        batch = pa.RecordBatch.from_arrays(columns, schema=schema)
        message = message[-1:] + batch.serialize().to_pybytes()
        yield message[:-1]
    yield message[-1:] + _END_OF_STREAM


ARROW: Final = Format("arrow", "application/vnd.apache.arrow.stream", _encode)

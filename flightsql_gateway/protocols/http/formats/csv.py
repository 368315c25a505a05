"""Results as CSV with a header line. NULL is an empty field, and the empty string is `""`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.model.names import quoted
from flightsql_gateway.protocols.http.formats.base import PIECE_BYTES, Format
from flightsql_gateway.protocols.http.formats.strings import concatenated
from flightsql_gateway.protocols.http.formats.types import slices
from flightsql_gateway.protocols.http.formats.values import text_column
from flightsql_gateway.protocols.http.messages import Provenance
from flightsql_gateway.protocols.rows.cells import contiguous

_INVALID_ENDING: Final = b'ERROR: The query failed. This result is incomplete.\n\xff,"\n'
"""The text that is appended to the CSV of a failed query, so that readers reject it.

Each CSV reader tolerates some mistakes, so the text contains three. Its two lines have different
numbers of fields, one byte is not valid in UTF-8, and a quote is not closed.
"""


def _encode(schema: pa.Schema, batches: Iterable[pa.RecordBatch], _: Provenance) -> Iterator[bytes]:
    yield ",".join(map(quoted, schema.names)).encode() + b"\n"
    for columns in slices(batches, PIECE_BYTES // 2):
        parts = [part for column in columns for part in (_fields(column), ",")]
        yield bytes(contiguous(concatenated(*parts[:-1], "\n", nulls_are_empty=True)))


def _fields(column: pa.Array) -> pa.Array:
    kind, text = column.type, text_column(column)
    if pa.types.is_string(kind) or pa.types.is_binary(kind) or pa.types.is_nested(kind):
        return concatenated('"', pc.replace_substring(text, '"', '""'), '"')
    return text


CSV: Final = Format("csv", "text/csv", _encode, _INVALID_ENDING)

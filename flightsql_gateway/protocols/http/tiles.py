"""Encodes the result of a tile as JSON, for batches and subscriptions."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Final

import msgspec
from sqlglot import exp

from flightsql_gateway.pipeline.batch import within_tile_limit
from flightsql_gateway.pipeline.result import QueryResult
from flightsql_gateway.protocols.http.formats.json import columns_of, encode_rows

_SLICE_ROWS: Final = 2048
"""The size limit is checked each time this many rows have been encoded."""


@dataclass(frozen=True, eq=False)
class Content:
    """A `TileResult` or a `TileFailure`, as one line of JSON."""

    json: bytes
    version: str
    rows: int = 0


def content_of(result: QueryResult, limit: int) -> Content:
    """Read and encode `result`, or raise `ByteLimit` if its rows exceed `limit` bytes."""
    pieces = (
        encode_rows(batch.slice(start, _SLICE_ROWS))
        for batch in result.batches()
        for start in range(0, batch.num_rows, _SLICE_ROWS)
    )
    compared = rows = b"[%s]" % b",".join(within_tile_limit(pieces, limit))
    columns, count = msgspec.json.encode(columns_of(result.schema)), result.record.rows
    statement = result.plan.statement
    if count > 1 and statement is not None and not statement.parsed.find_all(exp.Order):
        # Without ORDER BY, two runs can return the same rows in a different order.
        ordered = sorted(map(bytes, msgspec.json.decode(rows, type=list[msgspec.Raw])))
        compared = b"[%s]" % b",".join(ordered)
    version = digest(columns + compared)
    encoded = b'{"columns":%s,"rows":%s,"row_count":%d,"version":"%s"}' % (
        columns, rows, count, version.encode(),
    )  # fmt: skip
    # A line break would end the line or the event. JSON can have one only as white space.
    return Content(encoded.translate(None, b"\r\n"), version, count)


def digest(data: bytes) -> str:
    """Return the version of a tile whose content is `data`."""
    return hashlib.blake2b(data, digest_size=16).hexdigest()

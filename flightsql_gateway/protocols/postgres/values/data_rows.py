"""Encodes Arrow record batches as DataRow messages."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.types import PgType
from flightsql_gateway.protocols.postgres.values.binary_format import binary_cells
from flightsql_gateway.protocols.postgres.values.single_values import python_cells
from flightsql_gateway.protocols.postgres.values.text_format import text_cells
from flightsql_gateway.protocols.rows.cells import contiguous, is_small
from flightsql_gateway.protocols.rows.text import as_text, plain, without_nanoseconds

_NULL: Final = (-1).to_bytes(4, signed=True)
_HEAD: Final = struct.Struct("!ciH")
_LENGTH: Final = struct.Struct("!i").pack
_GAP: Final = pa.scalar(bytes(4))
_STRING: Final = pa.string()
_ARROW: Final = {
    types.BOOL.name: pa.bool_(),
    types.BYTEA.name: pa.binary(),
    types.INT2.name: pa.int16(),
    types.INT4.name: pa.int32(),
    types.INT8.name: pa.int64(),
    types.OID.name: pa.uint32(),
    types.FLOAT4.name: pa.float32(),
    types.FLOAT8.name: pa.float64(),
    types.INEXACT.name: pa.float64(),
    types.DATE.name: pa.date32(),
    types.TIME.name: pa.time64("us"),
    types.TIMESTAMP.name: pa.timestamp("us"),
    types.TIMESTAMPTZ.name: pa.timestamp("us", "UTC"),
    types.INTERVAL.name: pa.month_day_nano_interval(),
}


def data_rows(
    batch: pa.RecordBatch, columns: Sequence[types.Field], zone: str, tag: bytes = b"D"
) -> bytes | memoryview:
    """Return one DataRow message for each row of `batch`. The batch must not be empty.

    `tag` is the type of the messages.

    Raises:
        UnsupportedQuery: If a value cannot be converted to the declared type of its column.
    """
    cells: list[pa.Array | list[bytes | None]] = []
    is_by_value = is_small(batch)
    for values, field in zip(batch.columns, columns, strict=True):
        column, (_, kind, is_binary) = conformed(values, field), field
        if is_by_value and (found := python_cells(column, field, zone)) is not None:
            cells.append(found)
            continue
        encoded = binary_cells(column, kind) if is_binary else text_cells(column, kind, zone)
        cells.append(encoded.view(pa.binary()).to_pylist() if is_by_value else encoded)
    return _framed_by_value(cells, tag) if is_by_value else _framed(cells, tag)


def _framed_by_value(columns: Sequence[Sequence[bytes | None]], tag: bytes) -> bytes:
    sized = [
        [_NULL if cell is None else _LENGTH(len(cell)) + cell for cell in column]
        for column in columns
    ]
    head, count = _HEAD.pack, len(columns)
    rows = map(b"".join, zip(*sized, strict=True))
    return b"".join([head(tag, len(row) + 6, count) + row for row in rows])


def _framed(cells: Sequence[pa.Array], tag: bytes) -> memoryview:
    """Build the DataRow messages from the encoded cells.

    Each cell must be preceded by its length. The cells are joined with four-byte gaps, and the
    lengths are then written into the gaps. This halves the number of pieces that must be joined.
    """
    head = pa.scalar(tag + bytes(4) + len(cells).to_bytes(2), pa.binary())
    columns = (column.view(pa.binary()) for column in cells)
    rows = pc.binary_join_element_wise(head, *columns, _GAP, null_handling="replace")
    data = contiguous(rows)
    starts = np.frombuffer(rows.buffers()[1], np.int32, len(rows) + 1).astype(np.intp)
    at_byte = np.ndarray((len(data) - 3,), ">i4", data, strides=(1,))
    at_byte[starts[:-1] + 1] = np.diff(starts) - 1
    gaps = starts[:-1] + 7
    for column in cells:
        size = np.diff(
            np.frombuffer(column.buffers()[1], np.int32, len(rows) + 1, column.offset * 4)
        )
        if column.null_count:
            size[np.asarray(column.is_null())] = -1
        at_byte[gaps] = size
        gaps += np.maximum(size, 0) + 4
    return data


def conformed(column: pa.Array, field: types.Field) -> pa.Array:
    """Cast `column` to the type that was reported to the client.

    The cast is lossless, except that nanoseconds are truncated to microseconds.

    Raises:
        UnsupportedQuery: If a value cannot be converted.
    """
    name, kind, _ = field
    target = _arrow_type(kind)
    if column.type == target:
        return column
    if column.null_count == len(column):
        return pa.nulls(len(column), target)
    try:
        if target is _STRING:
            return as_text(column)
        return without_nanoseconds(plain(column)).cast(target)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
        raise not_supported(
            f"sending column {name} of type {column.type} as {kind}",
            f"cast the column in the query, with ::{kind}",
        ) from error


def _arrow_type(kind: PgType) -> pa.DataType:
    if kind.element:
        return pa.list_(_arrow_type(kind.element))
    if kind.name == "numeric":
        return pa.decimal128(kind.precision or types.MAX_DIGITS, kind.scale)
    return _ARROW.get(kind.name, _STRING)

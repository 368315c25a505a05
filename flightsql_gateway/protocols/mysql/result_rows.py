"""Encodes record batches as MySQL rows, in the text or binary protocol."""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from mysql_mimic.types import str_len

from accel_dask.errors import UnsupportedQuery
from accel_dask.sql.frontends.mysql.column_types import MySqlType
from accel_dask.sql.frontends.mysql.values import Kind
from flightsql_gateway.protocols.rows.cells import is_small, joined, lengths, packed, python_text
from flightsql_gateway.protocols.rows.text import as_text, plain, without_nanoseconds

_NULL: Final = 0xFB
"""The byte that is sent instead of a length to mark a NULL value.

Lengths below 251 (0xFB) are encoded in a single byte.
"""
_DATE: Final = [("size", "u1"), ("year", "<u2"), ("month", "u1"), ("day", "u1")]
_CLOCK: Final = [("hour", "u1"), ("minute", "u1"), ("second", "u1"), ("fraction", "<u4")]
_LAYOUTS: Final = {
    Kind.DATE: _DATE,
    Kind.DATETIME: [*_DATE, *_CLOCK],
    Kind.TIME: [("size", "u1"), ("sign_and_days", "V5"), *_CLOCK],
}
_FIRST_DAY, _LAST_DAY = ((day - dt.date(1970, 1, 1)).days for day in (dt.date.min, dt.date.max))
_DAY_MICROSECONDS: Final = 86_400 * 10**6


def text_rows(batch: pa.RecordBatch, types: Sequence[MySqlType]) -> pa.Array | list[bytes]:
    """Return the packet payload of each row in the text protocol.

    Raises:
        UnsupportedQuery: If a value cannot be represented in MySQL.
    """
    if is_small(batch):
        columns = [
            python_text(column) or _text(_checked(column, kind), kind).view(pa.binary()).to_pylist()
            for column, kind in zip(batch.columns, types, strict=True)
        ]
        return [
            b"".join([bytes([_NULL]) if cell is None else str_len(cell) for cell in row])
            for row in zip(*columns, strict=True)
        ]
    parts = []
    for column, kind in zip(batch.columns, types, strict=True):
        cells = _text(_checked(column, kind), kind)
        parts += [_length_prefixes(cells), cells]
    return joined(*parts)


def binary_rows(batch: pa.RecordBatch, types: Sequence[MySqlType]) -> pa.Array:
    """Return the packet payload of each row in binary format. Prepared statements use this."""
    # A row starts with a zero byte and a NULL bitmap, whose first two bits are unused.
    nulls = np.zeros((batch.num_rows, 10 + len(types)), bool)
    parts = []
    for index, kind in enumerate(types):
        column = _checked(batch.column(index), kind)
        nulls[:, 10 + index] = column.is_null()
        if kind.kind in {Kind.BOOLEAN, Kind.INTEGER, Kind.DOUBLE}:
            numbers = column.fill_null(0).to_numpy()
            parts.append(packed(numbers.astype(numbers.dtype.newbyteorder("<")), column))
        elif kind.kind in _LAYOUTS:
            parts.append(_temporal(column, kind.kind))
        else:
            cells = _text(column, kind)
            parts += [pc.if_else(cells.is_valid(), _length_prefixes(cells), None), cells]
    return joined(packed(np.packbits(nulls, axis=1, bitorder="little")), *parts)


def _checked(column: pa.Array, kind: MySqlType) -> pa.Array:
    column = plain(column)
    if kind.kind is Kind.BOOLEAN:
        return column.cast(pa.int8())
    if kind.kind is Kind.DOUBLE and not pc.all(pc.is_finite(column), min_count=0).as_py():
        raise UnsupportedQuery(
            "The result contains infinity or NaN, which MySQL cannot represent. To replace "
            "these values in a column x with NULL, select IF(ABS(x) <= 1e308, x, NULL)."
        )
    if kind.kind is Kind.DATE:
        _check_days(column.view(pa.int32()), 1)
    if kind.kind is Kind.DATETIME:
        column = without_nanoseconds(column.view(pa.timestamp(column.type.unit)))
        column = column.cast(pa.timestamp("us"))
        _check_days(column.view(pa.int64()), _DAY_MICROSECONDS)
    return column


def _check_days(ticks: pa.Array, per_day: int) -> None:
    ends = pc.min_max(ticks).as_py().values()
    if not all(_FIRST_DAY <= (end or 0) // per_day <= _LAST_DAY for end in ends):
        raise UnsupportedQuery(
            "The result contains a date outside MySQL's range of years 1 to 9999. To replace "
            "these dates in a column x with NULL, select IF(YEAR(x) BETWEEN 1 AND 9999, x, "
            "NULL)."
        )


def _text(column: pa.Array, kind: MySqlType) -> pa.Array:
    if kind.kind is Kind.BYTES:
        return column
    text = as_text(_six_digits(column) if column.type == pa.float32() else column)
    if kind.kind in {Kind.DATETIME, Kind.TIME} and kind.places < 6:
        return pc.binary_slice(text.cast(pa.binary()), 0, kind.length)
    return text


def _six_digits(column: pa.Array) -> pa.Array:
    """Round FLOAT values to the six significant digits that MySQL prints."""
    numbers = column.fill_null(0).to_numpy().astype(np.float64)
    places = 5 - np.floor(np.log10(np.abs(numbers) + (numbers == 0)))
    # Only positive powers of ten are exact, and ties must be found exactly.
    up, down = 10 ** np.maximum(places, 0), 10 ** np.maximum(-places, 0)
    rounded = np.rint(numbers * up / down) * down / up
    return pa.array(rounded.astype(np.float32), mask=np.asarray(column.is_null()))


def _length_prefixes(cells: pa.Array) -> pa.Array:
    sizes = lengths(cells)
    prefixes = packed(np.where(sizes < 0, _NULL, sizes).astype("u1"))
    for threshold, mark, width in (
        (_NULL, b"\xfc", 2),
        (1 << 16, b"\xfd", 3),
        (1 << 24, b"\xfe", 8),
    ):
        if sizes.max() < threshold:
            break
        digits = sizes.astype("<u8").view("u1").reshape(-1, 8)[:, :width]
        prefixes = pc.if_else(sizes >= threshold, joined(mark, packed(digits)), prefixes)
    return prefixes


def _temporal(column: pa.Array, kind: Kind) -> pa.Array:
    fields = np.zeros(len(column), _LAYOUTS[kind])
    fields["size"] = fields.itemsize - 1
    for name, _ in _LAYOUTS[kind]:
        if name == "fraction":
            fields[name] = column.view(pa.int64()).fill_null(0).to_numpy() % 10**6
        elif name not in {"size", "sign_and_days"}:
            fields[name] = pc.call_function(name, [column]).fill_null(0)
    return packed(fields, column)

"""Encodes columns in PostgreSQL's binary format."""

from __future__ import annotations

import struct
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.types import PgType
from flightsql_gateway.protocols.postgres.values.text_format import plain_digits
from flightsql_gateway.protocols.rows.cells import contiguous, joined, lengths, packed
from flightsql_gateway.protocols.rows.text import concat, interval_parts

DAYS_TO_2000: Final = 10_957
_NOT_FINITE: Final = {
    "NaN": "00000000c0000000",
    "Infinity": "00000000d0000020",
    "-Infinity": "00000000f0000020",
}
_INTERVAL: Final = np.dtype([("microseconds", ">i8"), ("days", ">i4"), ("months", ">i4")])


def binary_cells(column: pa.Array, kind: PgType) -> pa.Array:
    """Encode `column` as a binary or string array, preserving NULLs."""
    if kind.element:
        return _arrays(column, kind.element)
    if not len(column):
        return pa.array([], pa.binary())
    match kind.name:
        case "bool" | "int2" | "int4" | "int8" | "oid" | "float4" | "float8":
            numbers = (
                (column.cast(pa.int8()) if kind == types.BOOL else column).fill_null(0).to_numpy()
            )
            return packed(numbers.astype(numbers.dtype.newbyteorder(">")), column)
        case "date" | "time" | "timestamp" | "timestamptz":
            return _datetimes(column, kind)
        case "interval":
            parts, cells = interval_parts(column), np.empty(len(column), _INTERVAL)
            cells["microseconds"] = parts["nanoseconds"] // 1000
            cells["days"], cells["months"] = parts["days"], parts["months"]
            return packed(cells, column)
        case "numeric" | "inexact":
            return _numerics(column) if kind == types.NUMERIC else _inexact_numerics(column)
        case "uuid":
            digits = contiguous(pc.replace_substring(column, "-", "").fill_null("0" * 32))
            data = bytes.fromhex(str(digits, "ascii"))
            return packed(np.frombuffer(data, np.uint8).reshape(-1, 16), column)
        case _:  # jsonb starts with the version of its format
            return concat("\x01", column) if kind == types.JSONB else column


def _with_lengths(cells: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return a pair: the cells' lengths as four-byte values (-1 for NULL), and `cells`."""
    return packed(lengths(cells).astype(">i4")), cells


def _datetimes(column: pa.Array, kind: PgType) -> pa.Array:
    ticks = column.view(pa.int32() if kind == types.DATE else pa.int64()).fill_null(0).to_numpy()
    per_day = {types.DATE: 1, types.TIME: 0}.get(kind, 86_400_000_000)
    is_infinite = np.abs(ticks) == np.iinfo(ticks.dtype).max
    shifted = np.where(is_infinite, ticks - (ticks < 0), ticks - DAYS_TO_2000 * per_day)
    return packed(shifted.astype(f">i{kind.size}"), column)


def _inexact_numerics(column: pa.Array) -> pa.Array:
    """Encode doubles as numerics, with the same digits as in the text format."""
    text, size = plain_digits(column), np.abs(column.fill_null(0).to_numpy())
    is_rare = ~((size >= 1e-4) & (size < 1e18) | (size == 0))
    common = pc.if_else(is_rare, "0", text).fill_null("0")
    point = pc.find_substring(common, ".").to_numpy()
    scales = np.where(point < 0, 0, pc.binary_length(common).to_numpy() - point - 1)
    cells = _numerics(common.cast(pa.decimal128(types.MAX_DIGITS, int(scales.max()))), scales)
    if is_rare.any():
        rare = [binary_numeric(digits) for digits in text.filter(is_rare).to_pylist()]
        cells = pc.replace_with_mask(cells, pa.array(is_rare), pa.array(rare, pa.binary()))
    return pc.if_else(column.is_valid(), cells, None)


def binary_numeric(text: str) -> bytes:
    """Encode one numeric of any size, given its text without an exponent."""
    if text in _NOT_FINITE:
        return bytes.fromhex(_NOT_FINITE[text])
    whole, _, fraction = text.lstrip("-").partition(".")
    digits = (whole + fraction + "0" * (-len(fraction) % 4)).lstrip("0")
    digits = "0" * (-len(digits) % 4) + digits
    groups = [int(digits[at : at + 4]) for at in range(0, len(digits.rstrip("0")), 4)]
    weight = len(digits) // 4 - 1 - (len(fraction) + 3) // 4 if groups else 0
    header = len(groups), weight, 0x4000 * (text[0] == "-"), len(fraction)
    return struct.pack(f"!{4 + len(groups)}h", *header, *groups)


def _numerics(column: pa.Array, scales: NDArray[Any] | None = None) -> pa.Array:
    """Encode decimals in PostgreSQL's binary format for `numeric`.

    Each value consists of a header followed by digits in base 10,000. Leading and trailing zero
    digits are omitted. `scales` gives each value its own number of decimal places.
    """
    scale = column.type.scale
    is_negative, groups = _digit_groups(column)
    from_first_digit, to_last_digit = groups != 0, groups != 0
    for index in range(1, len(groups)):
        from_first_digit[index] |= from_first_digit[index - 1]
        to_last_digit[-index - 1] |= to_last_digit[-index]
    is_significant = from_first_digit & to_last_digit
    counts = is_significant.sum(axis=0)
    weights = np.where(counts, from_first_digit.sum(axis=0) - 1 - (scale + 3) // 4, 0)
    words = np.empty((len(column), 4 + len(groups)), ">i2")
    for index, word in enumerate((counts, weights, is_negative * 0x4000, scale, *groups)):
        words[:, index] = word
    if scales is not None:
        words[:, 3] = scales
    is_sent = np.ones(words.shape, bool)
    is_sent[:, 4:] = is_significant.T
    offsets = np.concatenate(([0], np.cumsum(8 + 2 * counts))).astype(np.int32)
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(words[is_sent].tobytes())]
    cells = pa.Array.from_buffers(pa.binary(), len(column), buffers)
    return pc.if_else(column.is_valid(), cells, None) if column.null_count else cells


def _digit_groups(column: pa.Array) -> tuple[NDArray[Any], NDArray[Any]]:
    """Split decimals into their signs and their digits in base 10,000.

    The digits are aligned at the decimal point. Their array has the shape (digits, rows).
    """
    unscaled = column.view(pa.decimal128(column.type.precision, 0))
    zeros = -column.type.scale % 4
    low, high = (
        np.frombuffer(column.buffers()[1], np.int64, 2 * len(column), 16 * column.offset)
        .reshape(-1, 2)
        .T
    )
    if np.all((high == low >> 63) & (low > -(10**15)) & (low < 10**15)):  # the common case
        sizes = np.abs(low) * 10**zeros
        places = reversed(range(0, len(str(sizes.max())), 4))
        return high < 0, np.stack([sizes // 10**place % 10_000 for place in places])
    text = pc.ascii_ltrim(unscaled.cast(pa.string()).fill_null("0"), "-")
    aligned = contiguous(pc.ascii_lpad(concat(text, "0" * zeros), 44, "0"))
    digits = np.frombuffer(aligned, np.uint8).reshape(len(column), -1, 4) - ord("0")
    return high < 0, (digits @ np.array([1000, 100, 10, 1], np.int16)).T


def _arrays(column: pa.Array, element: PgType) -> pa.Array:
    items, counts = column.flatten(), pc.list_value_length(column).fill_null(0).to_numpy()
    header = np.zeros((len(column), 3), ">i4")
    header[:, 0], header[:, 2] = counts > 0, element.oid
    header[np.repeat(np.arange(len(column)), counts)[np.asarray(items.is_null())], 1] = 1
    bounds = packed(np.column_stack((counts, np.ones_like(counts))).astype(">i4"))
    body = _grouped(joined(*_with_lengths(binary_cells(items, element))), counts)
    cells = joined(packed(header), pc.if_else(counts > 0, bounds, None), body)
    return pc.if_else(column.is_valid(), cells, None)


def _grouped(cells: pa.Array, counts: NDArray[Any]) -> pa.Array:
    offsets = pa.array(np.concatenate(([0], np.cumsum(counts))), pa.int32())
    return pc.binary_join(pa.ListArray.from_arrays(offsets, cells), b"")

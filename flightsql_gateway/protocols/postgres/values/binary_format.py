"""Encodes columns in PostgreSQL's binary format."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from accel_dask.sql_dialects.postgres import types
from accel_dask.sql_dialects.postgres.types import PgType
from flightsql_gateway.protocols.postgres.values.framing import Cells, Padded, records, with_lengths
from flightsql_gateway.protocols.postgres.values.text_format import plain_digits
from flightsql_gateway.protocols.rows.cells import contiguous, joined, packed
from flightsql_gateway.protocols.rows.text import concat, interval_parts

_DAYS_TO_2000: Final = 10_957
_NOT_FINITE: Final = {
    "NaN": "00000000c0000000",
    "Infinity": "00000000d0000020",
    "-Infinity": "00000000f0000020",
}
_NO_CELLS: Final = pa.array([], pa.binary())
_INTERVAL: Final = np.dtype([("microseconds", ">i8"), ("days", ">i4"), ("months", ">i4")])


def binary_cells(column: pa.Array, kind: PgType) -> Cells:
    """Encode `column`, preserving NULLs. The column must not be empty."""
    if kind.element:
        return _arrays(column, kind.element)
    match kind.name:
        case "bool" | "int2" | "int4" | "int8" | "oid" | "float4" | "float8":
            numbers = _numbers(column.cast(pa.int8()) if kind == types.BOOL else column)
            return Padded(numbers.astype(numbers.dtype.newbyteorder(">"))).with_nulls_of(column)
        case "date" | "time" | "timestamp" | "timestamptz":
            return _datetimes(column, kind)
        case "interval":
            parts, cells = interval_parts(column), np.empty(len(column), _INTERVAL)
            cells["microseconds"] = parts["nanoseconds"] // 1000
            cells["days"], cells["months"] = parts["days"], parts["months"]
            return Padded(cells).with_nulls_of(column)
        case "numeric" | "inexact":
            return _numerics(column) if kind == types.NUMERIC else _inexact_numerics(column)
        case "uuid":
            digits = contiguous(pc.replace_substring(column, "-", "").fill_null("0" * 32))
            data = bytes.fromhex(str(digits, "ascii"))
            return Padded(np.frombuffer(data, "V16")).with_nulls_of(column)
        case _:  # jsonb starts with the version of its format
            return concat("\x01", column) if kind == types.JSONB else column


def _numbers(column: pa.Array) -> NDArray[Any]:
    """Return the values of a numeric column, with 0 for NULL."""
    return np.asarray(column.fill_null(0) if column.null_count else column)


def _datetimes(column: pa.Array, kind: PgType) -> Padded:
    ticks = _numbers(column.view(pa.int32() if kind == types.DATE else pa.int64()))
    per_day = {types.DATE: 1, types.TIME: 0}.get(kind, 86_400_000_000)
    is_infinite = np.abs(ticks) == np.iinfo(ticks.dtype).max
    shifted = np.where(is_infinite, ticks - (ticks < 0), ticks - _DAYS_TO_2000 * per_day)
    return Padded(shifted.astype(f">i{kind.size}")).with_nulls_of(column)


def _inexact_numerics(column: pa.Array) -> Cells:
    """Encode doubles as numerics, with the same digits as in the text format."""
    text, size = plain_digits(column), np.abs(_numbers(column))
    is_rare = ~((size >= 1e-4) & (size < 1e18) | (size == 0))
    common = pc.if_else(is_rare, "0", text).fill_null("0")
    point = pc.find_substring(common, ".").to_numpy()
    scales = np.where(point < 0, 0, pc.binary_length(common).to_numpy() - point - 1)
    cells = _numerics(common.cast(pa.decimal128(types.MAX_DIGITS, int(scales.max()))), scales)
    if not is_rare.any():
        return cells.with_nulls_of(column)
    rare = [_numeric(digits) for digits in text.filter(is_rare).to_pylist()]
    unpadded = pc.binary_replace_slice(with_lengths([cells]), 0, 4, b"")
    mixed = pc.replace_with_mask(unpadded, pa.array(is_rare), pa.array(rare, pa.binary()))
    return pc.if_else(column.is_valid(), mixed, None)


def _numeric(text: str) -> bytes:
    """Encode one nonzero numeric of any size."""
    if text in _NOT_FINITE:
        return bytes.fromhex(_NOT_FINITE[text])
    whole, _, fraction = text.lstrip("-").partition(".")
    digits = (whole + fraction + "0" * (-len(fraction) % 4)).lstrip("0")
    digits = "0" * (-len(digits) % 4) + digits
    groups = [int(digits[at : at + 4]) for at in range(0, len(digits.rstrip("0")), 4)]
    weight = len(digits) // 4 - 1 - (len(fraction) + 3) // 4
    header = len(groups), weight, 0x4000 * (text[0] == "-"), len(fraction)
    return np.array([*header, *groups], ">i2").tobytes()


def _numerics(column: pa.Array, scales: NDArray[Any] | None = None) -> Padded:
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
    counts = (from_first_digit & to_last_digit).sum(axis=0, dtype=np.int16)
    places = from_first_digit.sum(axis=0, dtype=np.int16)
    weights = (places - 1 - (scale + 3) // 4) * (counts > 0)
    header = np.empty((len(column), 4), ">i2")
    for index, word in enumerate((counts, weights, is_negative * np.int16(0x4000), scale)):
        header[:, index] = word
    if scales is not None:
        header[:, 3] = scales
    # Read each value's digits from its first significant one. The excess becomes the padding.
    width, words = len(groups), np.zeros((len(column) + 1, len(groups)), ">i2")
    for index, group in enumerate(groups):
        words[:-1, index] = group
    from_word = np.ndarray((words.size - width + 1,), f"V{2 * width}", words, strides=(2,))
    digits = from_word[np.arange(width, words.size, width) - places]
    items = records(len(column), header.view("V8").ravel(), digits)
    return Padded(items, 8 + 2 * counts).with_nulls_of(column)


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
    low = low.copy()  # NumPy is much faster on contiguous arrays.
    largest = max(int(low.max()), -int(low.min()))
    if largest < 10**15 and np.array_equal(high, low >> 63):  # the common case
        rest = np.abs(low) * 10**zeros
        groups = np.empty(((len(str(largest * 10**zeros)) + 3) // 4, len(column)), np.int16)
        for group in groups[::-1]:
            higher = rest // 10_000  # NumPy's division is vectorized, but its remainder is not.
            group[:], rest = rest - higher * 10_000, higher
        return low < 0, groups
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
    elements = with_lengths([binary_cells(items, element)]) if len(items) else _NO_CELLS
    body = _grouped(elements, counts)
    cells = joined(packed(header), pc.if_else(counts > 0, bounds, None), body)
    return pc.if_else(column.is_valid(), cells, None)


def _grouped(cells: pa.Array, counts: NDArray[Any]) -> pa.Array:
    offsets = pa.array(np.concatenate(([0], np.cumsum(counts))), pa.int32())
    return pc.binary_join(pa.ListArray.from_arrays(offsets, cells), b"")

"""Formats columns as strings. A protocol can override the format of individual types."""

from __future__ import annotations

from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from accel_dask.errors import UnsupportedQuery

_INTERVAL: Final = np.dtype([("months", "i4"), ("days", "i4"), ("nanoseconds", "i8")])
_PLAIN_SCALE: Final = 6
"""Arrow formats decimals without an exponent if their scale is at most this value."""


def plain(column: pa.Array) -> pa.Array:
    """Convert `column` to a plain type if it has a dictionary, extension, large or view type."""
    if isinstance(column, pa.ExtensionArray):
        return plain(column.storage)
    if pa.types.is_dictionary(column.type):
        return plain(column.dictionary_decode())
    if column.type in (pa.large_string(), pa.string_view()):
        return column.cast(pa.string())
    if column.type in (pa.large_binary(), pa.binary_view()) or column.type.id == pa.binary(1).id:
        return column.cast(pa.binary())
    return column


def without_nanoseconds(column: pa.Array) -> pa.Array:
    """Truncate nanosecond times and timestamps to microseconds. Other columns are unchanged."""
    kind = column.type
    if not (pa.types.is_timestamp(kind) or pa.types.is_time(kind)) or kind.unit != "ns":
        return column
    ticks = column.view(pa.int64()).fill_null(0).to_numpy()
    is_infinite = np.abs(ticks) == np.iinfo(np.int64).max
    cut = pa.array(np.where(is_infinite, ticks, ticks // 1000), mask=np.asarray(column.is_null()))
    return cut.view(pa.time64("us") if pa.types.is_time(kind) else pa.timestamp("us", kind.tz))


def as_text(column: pa.Array) -> pa.Array:
    """Format `column` as strings, preserving NULLs.

    Booleans are formatted like `true`, and floats like `1e+20`, `nan` or `-inf`. Decimals keep
    their full scale. Timestamps are in UTC, and their unit determines the number of fractional
    digits. They look like `2026-01-31 12:00:00.000000` or `infinity`. Intervals look like
    `P1M2DT3.000000S`. Binary values become hexadecimal digits, and lists, structs and maps become
    JSON.

    Raises:
        UnsupportedQuery: If the type cannot be formatted, or a year exceeds 32767.
    """
    column = plain(column)
    kind = column.type
    if pa.types.is_nested(kind):
        return as_json(column)
    if pa.types.is_decimal(kind) and kind.scale > _PLAIN_SCALE:
        return _decimals(column)
    if pa.types.is_timestamp(kind):
        return _instants(column.view(pa.timestamp(kind.unit)))  # 10x faster without a time zone
    if pa.types.is_date(kind):
        return _instants(column)
    if pa.types.is_interval(kind):
        return _intervals(column)
    if pa.types.is_binary(kind):
        return _hexadecimal(column)
    return column.cast(pa.string())


def as_json(column: pa.Array) -> pa.Array:
    """Format each value as JSON, preserving NULLs. Values with no JSON type become strings."""
    column = plain(column)
    kind = column.type
    if pa.types.is_union(kind):
        raise UnsupportedQuery(
            f"A value of type {kind} cannot be sent over this protocol. Cast the value to text."
        )
    if pa.types.is_struct(kind):
        names = _quoted(pa.array([field.name for field in kind], pa.string()))
        members = [
            concat(name, ":", _member(values))
            for name, values in zip(names, column.flatten(), strict=True)
        ]
        inner = pc.binary_join_element_wise(*members, ",") if members else ""
        return pc.if_else(column.is_valid(), concat("{", inner, "}"), None)
    if pa.types.is_map(kind):
        lists = column.cast(pa.list_(pa.struct([kind.key_field, kind.item_field])))
        keys, items = lists.flatten().flatten()
        pairs = concat(_quoted(as_text(keys)), ":", _member(items))
        return concat("{", joined_items(lists, pairs), "}")
    if pa.types.is_nested(kind):
        return concat("[", joined_items(column, _member(column.flatten())), "]")
    text = as_text(column)
    if pa.types.is_timestamp(kind) and kind.tz:  # In JSON, UTC must be stated explicitly.
        text = pc.replace_substring_regex(text, r"(\d)$", r"\1+00")
    if pa.types.is_floating(kind):
        return pc.if_else(pc.is_finite(column), text, _quoted(text))
    is_bare = pa.types.is_integer(kind) or pa.types.is_decimal(kind) or pa.types.is_boolean(kind)
    return text if is_bare else _quoted(text)


def concat(*parts: pa.Array | pa.Scalar | str) -> pa.Array:
    """Concatenate `parts` row by row. A row is NULL if any of its parts is NULL."""
    return pc.binary_join_element_wise(*parts, "")


def joined_items(lists: pa.Array, items: pa.Array) -> pa.Array:
    """Join the items of each list with commas.

    `items` contains the formatted values of `lists.flatten()`, and must not contain NULLs.
    """
    ends = np.cumsum(pc.list_value_length(lists).fill_null(0).to_numpy())
    offsets = pa.array(np.concatenate(([0], ends)), pa.int32())
    return pc.binary_join(pa.ListArray.from_arrays(offsets, items, mask=lists.is_null()), ",")


def interval_parts(column: pa.Array) -> NDArray[Any]:
    """Return an interval column as a NumPy array with fields `months`, `days` and `nanoseconds`.

    The fields are undefined for NULL values.
    """
    start = column.offset * _INTERVAL.itemsize
    return np.frombuffer(column.buffers()[1], _INTERVAL, len(column), start)


def _member(column: pa.Array) -> pa.Array:
    return as_json(column).fill_null("null")


def _quoted(text: pa.Array) -> pa.Array:
    text = pc.replace_substring(pc.replace_substring(text, "\\", "\\\\"), '"', '\\"')
    if pc.any(pc.match_substring_regex(text, r"[\x00-\x1f]")).as_py():
        for code in range(0x20):
            text = pc.replace_substring(text, chr(code), f"\\u{code:04x}")
    return concat('"', text, '"')


def _decimals(column: pa.Array) -> pa.Array:
    kind = column.type
    widths = {32: pa.decimal32, 64: pa.decimal64, 128: pa.decimal128, 256: pa.decimal256}
    return _with_point(column.view(widths[kind.bit_width](kind.precision, 0)), kind.scale)


def _with_point(unscaled: pa.Array, places: int) -> pa.Array:
    text = unscaled.cast(pa.string())
    digits = pc.ascii_lpad(pc.ascii_ltrim(text, "-"), places + 1, "0")
    sign = pc.if_else(pc.starts_with(text, "-"), "-", "")
    return concat(sign, pc.binary_replace_slice(digits, -places, -places, "."))


def _instants(column: pa.Array) -> pa.Array:
    text = column.cast(pa.string())
    if not pc.any(pc.starts_with(text, "<")).as_py():  # Arrow's "<value out of range: ...>"
        return text
    bits = column.type.bit_width
    ticks, infinite = column.view(pa.int32() if bits == 32 else pa.int64()), 2 ** (bits - 1) - 1
    text = pc.if_else(pc.equal(ticks, infinite), "infinity", text)
    text = pc.if_else(pc.equal(ticks, -infinite), "-infinity", text)
    if pc.any(pc.starts_with(text, "<")).as_py():
        raise UnsupportedQuery(
            "The result contains a year after 32767, which cannot be sent over this protocol. "
            "Cast the value to text."
        )
    return text


def _intervals(column: pa.Array) -> pa.Array:
    parts = interval_parts(column)
    months, days = (pa.array(parts[name]).cast(pa.string()) for name in ("months", "days"))
    seconds = _with_point(pa.array(parts["nanoseconds"] // 1000), 6)
    return pc.if_else(column.is_valid(), concat("P", months, "M", days, "DT", seconds, "S"), None)


def _hexadecimal(column: pa.Array) -> pa.Array:
    _, offsets, data = column.buffers()
    ends = np.frombuffer(offsets, np.int32, len(column) + 1, column.offset * 4)
    digits = memoryview(data or b"")[ends[0] : ends[-1]].hex().encode()
    buffers = [None, pa.py_buffer((ends - ends[0]) * 2), pa.py_buffer(digits)]
    text = pa.Array.from_buffers(pa.string(), len(column), buffers)
    return pc.if_else(column.is_valid(), text, None)

"""Converts Arrow columns to the values that JSON and CSV show.

Arrow formats and checks whole columns. msgspec then writes the JSON, because it escapes strings
and formats floats faster than Arrow's compute functions.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from itertools import islice
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.errors import UnsupportedQuery
from flightsql_gateway.protocols.http.formats.strings import string_column
from flightsql_gateway.protocols.http.formats.times import (
    is_time,
    iso_column,
    iso_duration,
    iso_strings,
)
from flightsql_gateway.protocols.http.formats.types import portable

_MAX_SAFE: Final = 2**53 - 1
"""JavaScript rounds larger integers."""
_NOT_FINITE: Final = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
_UNCHANGED: Final = frozenset(
    kind.id
    for kind in (
        pa.null(), pa.bool_(), pa.string(), pa.int8(), pa.int16(), pa.int32(), pa.uint8(),
        pa.uint16(), pa.uint32(),
    )
)  # fmt: skip
_TO_STRING: Final[dict[int, Callable[[Any], str]]] = {
    pa.binary().id: lambda value: base64.b64encode(value).decode(),
    pa.decimal128(1).id: "{:f}".format,
    pa.decimal256(1).id: "{:f}".format,
    pa.month_day_nano_interval().id: iso_duration,
}
_MAX_PLAIN_SCALE: Final = 6
"""Arrow formats decimals with a larger scale in scientific notation."""


def json_values(column: pa.Array) -> list[Any]:
    """Convert a column to Python objects that can be written as JSON without losing precision.

    The column must have a type that `portable_type` returns.
    """
    kind = column.type
    if kind.id in _UNCHANGED:
        return list(column.to_pylist())
    if pa.types.is_integer(kind):
        values = column.to_pylist()
        return [
            one if one is None or -_MAX_SAFE <= one <= _MAX_SAFE else str(one) for one in values
        ]
    if pa.types.is_floating(kind):
        return _floats(column)
    if is_time(kind):
        return iso_strings(column)
    if pa.types.is_nested(kind):
        return _nested(column)
    if _has_plain_cast(kind):
        return list(column.cast(pa.string()).to_pylist())
    if (to_string := _TO_STRING.get(kind.id)) is None:
        raise _unsupported(kind)
    return [None if one is None else to_string(one) for one in column.to_pylist()]


def text_column(column: pa.Array) -> pa.Array:
    """Format a column as strings, preserving NULLs. Nested values become JSON.

    The column must have a type that `portable_type` returns.
    """
    kind = column.type
    if is_time(kind):
        return iso_column(column)
    if not _has_plain_cast(kind):
        return string_column([None if one is None else _text(one) for one in json_values(column)])
    text = column.cast(pa.string())
    if pa.types.is_floating(kind) and pc.all(pc.is_finite(column)).as_py() is False:
        text = pc.replace_substring(pc.replace_substring(text, "nan", "NaN"), "inf", "Infinity")
    return text


def _has_plain_cast(kind: pa.DataType) -> bool:
    """Return whether Arrow's own cast to string gives the documented form of the type."""
    if pa.types.is_decimal(kind):
        return bool(0 <= kind.scale <= _MAX_PLAIN_SCALE)
    return bool(kind.id in _UNCHANGED or pa.types.is_integer(kind) or pa.types.is_floating(kind))


def _unsupported(kind: pa.DataType) -> UnsupportedQuery:
    return UnsupportedQuery(
        f"A value of type {kind} cannot be sent in this format. Cast the value to VARCHAR."
    )


def _text(value: object) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _floats(column: pa.Array) -> list[Any]:
    if pa.types.is_float32(column.type):  # A direct cast would turn 0.1 into 0.10000000149011612.
        column = column.cast(pa.string()).cast(pa.float64())
    # The difference is NaN for NaN and for infinities.
    return [
        one if one is None or one - one == 0 else _NOT_FINITE[str(one)]
        for one in column.to_pylist()
    ]


def _nested(column: pa.Array) -> list[Any]:
    kind = column.type
    if pa.types.is_union(kind):
        return _unions(column)
    if pa.types.is_struct(kind):
        return _structs(column)
    if pa.types.is_map(kind):
        lists = column.cast(pa.list_(pa.struct([kind.key_field, kind.item_field])))
        keys, values = map(json_values, lists.flatten().flatten())
        pairs = _grouped(lists, list(zip(map(_text, keys), values, strict=True)))
        return [None if one is None else dict(one) for one in pairs]
    return _grouped(column, json_values(column.flatten()))


def _grouped(lists: pa.Array, items: list[Any]) -> list[list[Any] | None]:
    """Divide `items`, which are the values of `lists.flatten()`, among the lists."""
    rest, lengths = iter(items), pc.list_value_length(lists).to_pylist()
    return [None if length is None else list(islice(rest, length)) for length in lengths]


def _structs(column: pa.Array) -> list[Any]:
    names = [field.name for field in column.type]
    has_keys = len(set(names)) == len(names)
    rows = zip(column.is_valid().to_pylist(), *map(json_values, column.flatten()), strict=True)
    return [
        (dict(zip(names, row, strict=True)) if has_keys else row) if is_valid else None
        for is_valid, *row in rows
    ]


def _unions(column: pa.Array) -> list[Any]:
    kind = column.type
    if kind.mode != "sparse":
        raise _unsupported(kind)
    members = {
        code: (kind.field(index).name, json_values(portable(column.field(index))))
        for index, code in enumerate(kind.type_codes)
    }
    codes = column.buffers()[1].slice(column.offset, len(column)).to_pybytes() if column else b""
    return [
        None if values[row] is None else {name: values[row]}
        for row, (name, values) in enumerate(members[code] for code in codes)
    ]

"""Encodes the common values of a small batch one at a time.

Each call of an Arrow kernel costs as much as encoding dozens of values in Python. `text_format` and
`binary_format` define the formats, and also handle the values that this module rejects.
"""

from __future__ import annotations

import datetime as dt
import struct
from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from accel_dask.sql.frontends.postgres.types import Field
from flightsql_gateway.protocols.postgres.values.binary_format import DAYS_TO_2000, binary_numeric
from flightsql_gateway.protocols.rows.cells import python_text

_EPOCH: Final = dt.datetime(1970, 1, 1)  # noqa: DTZ001
_DAY_MICROSECONDS: Final = 86_400_000_000


def python_cells(column: pa.Array, field: Field, zone: str) -> list[bytes | None] | None:
    """Encode each value of `column`, or return None if its type or a value is not a common one."""
    name = field.type.name
    if field.is_binary:
        encode = _BINARY.get(name)
    elif name == "timestamptz" and zone != "UTC":
        return None
    elif (encode := _TEXT.get(name)) is None:
        return python_text(column)
    if encode is None:
        return None
    values = (column.view(_TICKS[name]) if name in _TICKS else column).to_pylist()
    try:
        return [None if value is None else encode(value) for value in values]
    except OverflowError:
        return None


def _float(value: float) -> str:
    text = repr(value)
    if not 1e-4 <= abs(value) < 1e15 and text != "0.0":
        raise OverflowError
    return text.removesuffix(".0")


def _timestamp(microseconds: int) -> str:
    text = str(_EPOCH + dt.timedelta(microseconds=microseconds))
    return text.rstrip("0") if "." in text else text


def _since_2000(ticks: int, per_day: int, size: int) -> bytes:
    if abs(ticks) == 2 ** (8 * size - 1) - 1:  # This is infinity.
        raise OverflowError
    return (ticks - DAYS_TO_2000 * per_day).to_bytes(size, signed=True)


_TICKS: Final = {"date": pa.int32(), "timestamp": pa.int64(), "timestamptz": pa.int64()}
_TEXT: Final[dict[str, Callable[[Any], bytes]]] = {
    "bool": lambda value: b"t" if value else b"f",
    **dict.fromkeys(("float8", "inexact"), lambda value: _float(value).encode()),
    "timestamp": lambda value: _timestamp(value).encode(),
    "timestamptz": lambda value: f"{_timestamp(value)}+00".encode(),
}
_BINARY: Final[dict[str, Callable[[Any], bytes]]] = {
    "bool": struct.Struct("!?").pack,
    "int2": struct.Struct("!h").pack,
    "int4": struct.Struct("!i").pack,
    "int8": struct.Struct("!q").pack,
    "float8": struct.Struct("!d").pack,
    "numeric": lambda value: binary_numeric(f"{value:f}"),
    "inexact": lambda value: binary_numeric(_float(value)),
    "date": lambda value: _since_2000(value, 1, 4),
    **dict.fromkeys(
        ("timestamp", "timestamptz"), lambda value: _since_2000(value, _DAY_MICROSECONDS, 8)
    ),
    **dict.fromkeys(("text", "varchar", "name"), str.encode),
}

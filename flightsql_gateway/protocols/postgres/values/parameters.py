"""Converts parameter values from PostgreSQL's binary format to its text format."""

from __future__ import annotations

import datetime as dt
import re
import struct
import uuid
from decimal import Decimal
from typing import Final

from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.literals import Interval
from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.frontends.postgres.types import PgType
from flightsql_gateway.protocols.postgres import messages

_EPOCH: Final = dt.datetime(2000, 1, 1, tzinfo=dt.UTC)
_NUMBERS: Final = {
    "bool": "!?",
    "int2": "!h",
    "int4": "!i",
    "int8": "!q",
    "oid": "!I",
    "float4": "!f",
    "float8": "!d",
}
_NOT_FINITE: Final = {0xC000: "NaN", 0xD000: "Infinity", 0xF000: "-Infinity"}
"""The special values of a numeric, by the content of its sign field."""


def text_of_binary(data: bytes, kind: PgType) -> str:
    """Convert a binary parameter value to the text format.

    Raises:
        InvalidQuery: If `data` is not a valid value of type `kind`.
    """
    try:
        return _array(data, kind.element) if kind.element else _scalar(data, kind)
    except (ValueError, ArithmeticError, struct.error) as error:
        raise State.INVALID_BINARY_REPRESENTATION.error(
            f"incorrect binary data for a parameter of type {kind}: {error}"
        ) from error


def _scalar(data: bytes, kind: PgType) -> str:
    if layout := _NUMBERS.get("oid" if kind in types.OIDS else kind.name):
        return repr(struct.unpack(layout, data)[0])
    match kind.name:
        case "numeric":
            return _numeric(data)
        case "bytea":
            return f"\\x{data.hex()}"
        case "uuid":
            return str(uuid.UUID(bytes=data))
        case "interval":
            return str(Interval(*reversed(struct.unpack("!qii", data))))
        case "date" | "time" | "timestamp" | "timestamptz":
            return _datetime(data, kind)
        case _:  # jsonb starts with the version of its format
            return messages.decoded(data[1:] if kind == types.JSONB else data)


def _datetime(data: bytes, kind: PgType) -> str:
    (ticks,) = struct.unpack("!i" if kind == types.DATE else "!q", data)
    if abs(ticks) >= 2 ** (8 * kind.size - 1) - 1:
        return "infinity" if ticks > 0 else "-infinity"
    if kind == types.TIME:
        return str(dt.timedelta(microseconds=ticks)).replace("1 day, 0", "24")
    return str(_EPOCH + (dt.timedelta(ticks) if kind == types.DATE else dt.timedelta(0, 0, ticks)))


def _numeric(data: bytes) -> str:
    count, weight, sign, scale = struct.unpack_from("!HhHH", data)
    groups = struct.unpack(f"!{count}H", data[8:])
    if sign in _NOT_FINITE:
        return _NOT_FINITE[sign]
    if sign not in (0, 0x4000) or max(abs(weight), scale) > 100 or max(groups, default=0) > 9999:
        raise ValueError("the number is invalid or has too many digits")
    digits = "".join(f"{group:04}" for group in groups)
    number = Decimal(f"{'-' if sign else ''}0{digits}e{4 * (weight + 1 - count)}")
    return f"{number:.{scale}f}"


def _array(data: bytes, element: PgType) -> str:
    body = messages.Body(data)
    dimensions, _, oid = body.numbers("iiI")
    count, first = body.numbers("ii") if dimensions else (0, 1)
    if dimensions not in (0, 1) or first != 1 or oid != element.oid:
        raise ValueError(f"expected a one-dimensional array of {element} with lower bound 1")
    items = [_item(body.cell(), element) for _ in range(count)]
    body.end()
    return "{" + ",".join(items) + "}"


def _item(data: bytes | None, kind: PgType) -> str:
    return "NULL" if data is None else '"' + re.sub(r'["\\]', r"\\\g<0>", _scalar(data, kind)) + '"'

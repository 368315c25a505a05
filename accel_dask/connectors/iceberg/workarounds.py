"""Workarounds for PyIceberg bugs. Each is applied only if the installed version has the bug.

Each workaround has a test that fails once the bug is fixed. The workaround can then be removed.
"""

from __future__ import annotations

import struct
from typing import Any

import pyiceberg.avro.file
from pyiceberg.avro.decoder import new_decoder
from pyiceberg.conversions import from_json
from pyiceberg.types import (
    ListType,
    MapType,
    NestedField,
    StructType,
    TimestampNanoType,
    TimestamptzNanoType,
)


def decodes_doubles_exactly() -> bool:
    """Return whether PyIceberg decodes doubles exactly. Version 0.12.0 rounds them to floats."""
    return bool(new_decoder(struct.pack("<d", 0.1)).read_double() == 0.1)


class _ExactDecoder:
    """A wrapper that makes PyIceberg's decoder read doubles exactly.

    The decoder cannot be subclassed.
    """

    def __init__(self, data: bytes) -> None:
        inner: Any = new_decoder(data)
        for name in dir(inner):
            if not name.startswith("_") and name != "read_double":
                setattr(self, name, getattr(inner, name))

    def read_double(self) -> float:
        return float(struct.unpack("<d", self.read(8))[0])  # type: ignore[attr-defined]


def reads_all_defaults() -> bool:
    """Return whether PyIceberg can parse column defaults of all types.

    Version 0.12.0 rejects a table if a nested column or a nanosecond timestamp column has a
    default.
    """
    try:
        NestedField(1, "c", TimestampNanoType(), initial_default="2024-01-01T00:00:00.000000001")
    except TypeError:
        return False
    return True


def _text(_: object, value: str) -> str:
    return value


def _any(_: object, __: object) -> str:
    """Return a placeholder for the default value of a nested column.

    The value is never used, because datasets omit nested columns that have a default.
    """
    return ""


def work_around() -> None:
    """Patch the known bugs of the installed PyIceberg version in this process.

    One patch stops PyIceberg from rounding the doubles that it reads from manifests. It affects
    only partition values, which are the only doubles in a manifest.
    """
    if not reads_all_defaults():
        register: Any = from_json.register
        for kind in (TimestampNanoType, TimestamptzNanoType):
            register(kind, _text)
        for nested in (StructType, ListType, MapType):
            register(nested, _any)
    if not decodes_doubles_exactly():
        setattr(pyiceberg.avro.file, "new_decoder", _ExactDecoder)  # noqa: B010 - not exported

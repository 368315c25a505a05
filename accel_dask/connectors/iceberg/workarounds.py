"""What pyiceberg does wrong, worked around where it is still wrong.

Each entry has a test that fails once the library is right, so that it can go.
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
    """Whether pyiceberg reads a DOUBLE of a manifest as such. 0.12.0 goes by way of a single."""
    return bool(new_decoder(struct.pack("<d", 0.1)).read_double() == 0.1)


class _ExactDecoder:
    """A decoder of pyiceberg whose DOUBLEs have all their digits. Its type cannot be derived."""

    def __init__(self, data: bytes) -> None:
        inner: Any = new_decoder(data)
        for name in dir(inner):
            if not name.startswith("_") and name != "read_double":
                setattr(self, name, getattr(inner, name))

    def read_double(self) -> float:
        return float(struct.unpack("<d", self.read(8))[0])  # type: ignore[attr-defined]


def reads_all_defaults() -> bool:
    """Whether columns of every type may have a default. 0.12.0 refuses the whole table for one."""
    try:
        NestedField(1, "c", TimestampNanoType(), initial_default="2024-01-01T00:00:00.000000001")
    except TypeError:
        return False
    return True


def _text(_: object, value: str) -> str:
    return value


def _any(_: object, __: object) -> str:
    """Nested columns with a default are left out; to pyiceberg all defaults are plain values."""
    return ""


def work_around() -> None:
    """Repair the library for this process. Manifests have DOUBLEs as values of partitions only."""
    if not reads_all_defaults():
        register: Any = from_json.register
        for kind in (TimestampNanoType, TimestamptzNanoType):
            register(kind, _text)
        for nested in (StructType, ListType, MapType):
            register(nested, _any)
    if not decodes_doubles_exactly():
        setattr(pyiceberg.avro.file, "new_decoder", _ExactDecoder)  # noqa: B010 - not exported

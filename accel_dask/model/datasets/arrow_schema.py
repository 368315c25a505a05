"""Reads type information from the Arrow schema in a Parquet footer.

PyArrow and Polars store durations and periods as plain integers, and 128-bit integers as plain
bytes. The original types are recorded only in the schema under the footer key `ARROW:schema`.
PyArrow cannot read a schema that contains 128-bit integers, so this module parses the FlatBuffer
itself. The format is defined by Schema.fbs; see https://arrow.apache.org/docs/format/Columnar.html.
"""

from __future__ import annotations

import base64
import binascii
import re
import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import lru_cache
from types import MappingProxyType
from typing import Final, TypeVar

from accel_dask.model.datasets.descriptions import description_in


class _Type(IntEnum):
    """The type IDs of Schema.fbs that this module uses."""

    INT = 2
    TIMESTAMP = 10
    MAP = 17
    DURATION = 18


Kinds = tuple[tuple[str, "Kinds"], ...]
"""The Arrow type information of a nested column's children.

Each child is a pair. The first item is a type name from `arrow_kinds`, and the second describes the
child's own children.
"""

_EXTENSIONS: Final[Mapping[str, str]] = MappingProxyType(
    {"pandas.period": "PERIOD", "arrow.bool8": "BOOL8"}
)
NATIVE_EXTENSIONS: Final = frozenset(
    {"arrow.uuid", "arrow.json", "google:sqlType:datetime", "google:sqlType:json"}
)
"""The Arrow extension types whose values stay correct when read as the underlying plain type.

BigQuery clients write the `google:` types.
"""
_ZONE: Final = re.compile(r"[A-Za-z][\w+-]*(/[\w+-]+)*")
_HOURS: Final = re.compile(r"([+-])(\d\d):00")
_MAX_ZONE_LENGTH: Final = 40
_NANOSECONDS: Final = 3
_UTC: Final = frozenset(["UTC", "Etc/UTC", "GMT", "Z", "Zulu", "utc"])
_CONTINUATION: Final = b"\xff\xff\xff\xff"

T = TypeVar("T")


@lru_cache(maxsize=256)  # files in one directory usually share a schema
def arrow_kinds(value: bytes) -> Mapping[str, str]:
    """Return the Arrow types of the top-level columns that have an ambiguous Parquet type.

    The result maps each such column's name to `DURATION`, `PERIOD`, `INT128` or `BOOL8`. A
    timestamp column maps to `TZ` if it has a time zone. Without a zone, it maps to `NS` if its unit
    is nanoseconds, and otherwise to `US`. Other columns are omitted.

    Args:
        value: The value of the footer key `ARROW:schema`. If it is invalid, the result is empty.
    """
    return MappingProxyType({name: kind for name, kind in _read(value, _field) if kind})


@lru_cache(maxsize=256)
def arrow_parts(value: bytes) -> Mapping[str, Kinds]:
    """Return the Arrow types inside each top-level struct, list or map column.

    `value` is the same as for `arrow_kinds`.
    """
    return MappingProxyType({name: parts for name, parts in _read(value, _parts) if parts})


@lru_cache(maxsize=256)
def arrow_zones(value: bytes) -> Mapping[str, str]:
    """Return the IANA time zone of each top-level timestamp column. UTC columns are omitted.

    Whole-hour offsets are converted to IANA names, and other offsets are omitted. `value` is the
    same as for `arrow_kinds`.
    """
    return MappingProxyType({name: zone for name, zone in _read(value, _zone) if zone})


@lru_cache(maxsize=256)
def arrow_extensions(value: bytes) -> Mapping[str, str]:
    """Find the top-level columns that contain an unsupported Arrow extension type.

    Return a map from each such column to the name of its first unsupported type. An extension type
    is unsupported if reading it as its plain storage type would change the meaning of the values.
    `value` is the same as for `arrow_kinds`.
    """
    return MappingProxyType({name: kind for name, kind in _read(value, _extension) if kind})


def _extension(field: _Table) -> tuple[str, str]:
    own = (entry.text(1) for entry in field.tables(6) if entry.text(0) == "ARROW:extension:name")
    unknown = [name for name in own if name not in _EXTENSIONS and name not in NATIVE_EXTENSIONS]
    unknown += [_extension(part)[1] for part in field.tables(5)]
    return field.text(0), next(filter(None, unknown), "")


@lru_cache(maxsize=256)
def arrow_descriptions(value: bytes) -> Mapping[str, str]:
    """Return the description of each top-level column. `value` is the same as for `arrow_kinds`."""
    return MappingProxyType({name: text for name, text in _read(value, _description) if text})


def _description(field: _Table) -> tuple[str, str]:
    return field.text(0), description_in({one.raw(0): one.raw(1) for one in field.tables(6)})


@lru_cache(maxsize=256)
def arrow_ordered(value: bytes) -> frozenset[str]:
    """Return the top-level columns that are or contain an ordered dictionary.

    `value` is the same as for `arrow_kinds`.
    """
    return frozenset(name for name, is_ordered in _read(value, _ordered) if is_ordered)


def _ordered(field: _Table) -> tuple[str, bool]:
    encoding = field.table(4)
    is_ordered = encoding is not None and bool(encoding.number(2, "B"))
    is_polars = any(entry.text(0).startswith("_PL_ENUM_VALUES") for entry in field.tables(6))
    return field.text(0), is_ordered or is_polars or any(_ordered(p)[1] for p in field.tables(5))


def _read(value: bytes, extract: Callable[[_Table], tuple[str, T]]) -> list[tuple[str, T]]:
    """Apply `extract` to each field of the schema. Return an empty list if `value` is invalid."""
    try:
        message = base64.b64decode(value, validate=True)
        start = 8 if message.startswith(_CONTINUATION) else 4
        schema = _Table.root(message[start:]).table(2)
        return [extract(field) for field in schema.tables(1)] if schema else []
    except (binascii.Error, struct.error, IndexError, UnicodeDecodeError):
        return []


def _parts(field: _Table) -> tuple[str, Kinds]:
    children = tuple(field.tables(5))
    if field.number(2, "B") == _Type.MAP and children:
        children = tuple(children[0].tables(5))  # skip the struct that wraps the key and value
    return field.text(0), tuple((_field(part)[1], _parts(part)[1]) for part in children)


def _zone(field: _Table) -> tuple[str, str]:
    details = field.table(3)
    if field.number(2, "B") != _Type.TIMESTAMP or details is None:
        return field.text(0), ""
    zone = details.text(1)
    if hours := _HOURS.fullmatch(zone):
        # POSIX zone names have the opposite sign.
        sign, count = "-" if hours[1] == "+" else "+", int(hours[2])
        return field.text(0), f"Etc/GMT{sign}{count}" if count else ""
    is_name = len(zone) <= _MAX_ZONE_LENGTH and _ZONE.fullmatch(zone) is not None
    return field.text(0), zone if is_name and zone not in _UTC else ""


def _field(field: _Table) -> tuple[str, str]:
    for entry in field.tables(6):
        if entry.text(0) == "ARROW:extension:name" and entry.text(1) in _EXTENSIONS:
            return field.text(0), _EXTENSIONS[entry.text(1)]
    kind, details = field.number(2, "B"), field.table(3)
    if kind == _Type.DURATION:
        return field.text(0), "DURATION"
    if kind == _Type.INT and details and details.number(0, "i") > 64:
        return field.text(0), "INT128"
    if kind == _Type.TIMESTAMP and details:
        unit = "NS" if details.number(0, "h") == _NANOSECONDS else "US"
        return field.text(0), "TZ" if details.text(1) else unit
    return field.text(0), ""


@dataclass(frozen=True, slots=True)
class _Table:
    """An object (a "table") in a FlatBuffer.

    Its fields are numbered and are called slots. A list of offsets, the vtable, locates each slot.
    """

    buffer: bytes
    position: int

    @staticmethod
    def root(buffer: bytes) -> _Table:
        return _Table(buffer, _unpack("I", buffer, 0))

    def number(self, slot: int, code: str) -> int:
        at = self._at(slot)
        return _unpack(code, self.buffer, at) if at else 0

    def table(self, slot: int) -> _Table | None:
        at = self._at(slot)
        return _Table(self.buffer, self._follow(at)) if at else None

    def text(self, slot: int) -> str:
        return self.raw(slot).decode()

    def raw(self, slot: int) -> bytes:
        at = self._at(slot)
        if not at:
            return b""
        start = self._follow(at)
        return self.buffer[start + 4 : start + 4 + _unpack("I", self.buffer, start)]

    def tables(self, slot: int) -> Iterator[_Table]:
        at = self._at(slot)
        if not at:
            return
        start = self._follow(at)
        for index in range(_unpack("I", self.buffer, start)):
            yield _Table(self.buffer, self._follow(start + 4 + 4 * index))

    def _follow(self, at: int) -> int:
        return at + _unpack("I", self.buffer, at)

    def _at(self, slot: int) -> int:
        """Return the position of the slot's value, or 0 if the slot has its default."""
        offsets = self.position - _unpack("i", self.buffer, self.position)
        if 4 + 2 * slot >= _unpack("H", self.buffer, offsets):
            return 0
        offset = _unpack("H", self.buffer, offsets + 4 + 2 * slot)
        return self.position + offset if offset else 0


def _unpack(code: str, buffer: bytes, at: int) -> int:
    if at < 0:
        raise IndexError(at)
    return int(struct.unpack_from("<" + code, buffer, at)[0])

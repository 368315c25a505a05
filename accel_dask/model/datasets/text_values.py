"""Strictly parses the strings in files and directory names into typed values.

DuckDB's casts are too lenient: they turn '1.5' into the INTEGER 2, and drop a TIMESTAMP's zone.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time
from decimal import Decimal
from types import MappingProxyType
from typing import Final
from uuid import UUID

from accel_dask.sql.types import INTEGERS, MAX_DIGITS, Kind, Type, enum_refusal

_DAY: Final = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_TIME: Final = "[0-9]{2}:[0-9]{2}(:[0-9]{2}([.][0-9]{1,6}0*)?)?"
_ZONE: Final = "(Z|[+-][0-9]{2}(:?[0-9]{2})?)"
_NUMBER: Final = "[+-]?([0-9]+([.][0-9]*)?|[.][0-9]+)([eE][+-]?[0-9]+)?"
_PATTERNS: Final[Mapping[str, str]] = MappingProxyType(
    {
        **dict.fromkeys(sorted(INTEGERS), "[+-]?[0-9]+"),
        **dict.fromkeys(["FLOAT", "DOUBLE"], f"{_NUMBER}|[+-]?(inf|Infinity)|[nN]a[nN]"),
        "BOOLEAN": "[tT]rue|[fF]alse|TRUE|FALSE",
        "DATE": _DAY,
        "TIME": _TIME,
        "TIMESTAMP": f"{_DAY}([ T]{_TIME})?",
        "TIMESTAMP_NS": f"{_DAY}([ T]{_TIME.replace('6', '9')})?",
        "TIMESTAMP WITH TIME ZONE": f"{_DAY}[ T]{_TIME}{_ZONE}",
        "INTERVAL": "-?[0-9]+ months -?[0-9]+ days -?[0-9]+ microseconds",
        "UUID": "[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}",
    }
)
"""The string format of each type, as a regular expression that works in both Python and DuckDB."""
TEXT_TYPES: Final = ("VARCHAR", *_PATTERNS, "DECIMAL(p,s)", "ENUM('a', 'b')")
"""The types that a string can be converted to."""


def known_type(text: str) -> str | None:
    """Return the canonical name of the SQL type `text`, such as INTEGER for `int`.

    Return None if the type is not one of `TEXT_TYPES`.
    """
    kind = Type.of(text)
    if kind.labels:
        return None if enum_refusal(kind.labels) else kind.name
    if kind.kind is Kind.DECIMAL:
        return kind.name if max(kind.scale, 1) <= kind.precision <= MAX_DIGITS else None
    return kind.name if kind.name.upper() in TEXT_TYPES else None


def pattern_of(kind: str) -> str | None:
    """Return a regular expression for values of the type `kind`, or None if `kind` is unsupported.

    The expression checks only the format, so it also matches values that are out of range.
    """
    if Type.of(kind).kind is Kind.DECIMAL:
        return f"[+-]?[0-9]+([.][0-9]{{0,{Type.of(kind).scale}}}0*)?"
    return _PATTERNS.get(kind)


def value_text(kind: str, text: str) -> str | None:
    """Return `text` in a form that DuckDB can cast to `kind`, or None if it is invalid."""
    if kind == "VARCHAR":
        return text
    if labels := Type.of(kind).labels:
        return text if text in labels else None
    pattern = pattern_of(kind)
    if pattern is None or not re.fullmatch(pattern, text):
        return None
    try:
        return _CANONICAL[kind](text) if kind in _CANONICAL else _decimal(Type.of(kind), text)
    except (ValueError, OverflowError):
        return None


def _integer(kind: str, text: str) -> str:
    number = int(text[:40])
    if len(text) > 40 or number not in Type.of(kind).integers:
        raise OverflowError
    return str(number)


def _decimal(kind: Type, text: str) -> str:
    number = Decimal(text)
    if number.adjusted() >= kind.precision - kind.scale and number:
        raise OverflowError
    return format(number, "f")


def _nanoseconds(text: str) -> str:
    datetime.fromisoformat(text)  # raises ValueError if invalid
    return text.replace("T", " ")


def _instant(text: str) -> str:
    return datetime.fromisoformat(text).astimezone(UTC).isoformat(sep=" ")


_CANONICAL: Final[Mapping[str, Callable[[str], str]]] = MappingProxyType(
    {
        **{kind: lambda text, kind=kind: _integer(kind, text) for kind in INTEGERS},
        "FLOAT": lambda text: repr(struct.unpack("<f", struct.pack("<f", float(text)))[0]),
        "DOUBLE": lambda text: repr(float(text)),
        "BOOLEAN": str.lower,
        "DATE": lambda text: date.fromisoformat(text).isoformat(),
        "TIME": lambda text: time.fromisoformat(text).isoformat(),
        "TIMESTAMP": lambda text: datetime.fromisoformat(text).isoformat(sep=" "),
        "TIMESTAMP_NS": _nanoseconds,
        "TIMESTAMP WITH TIME ZONE": _instant,
        "INTERVAL": str,
        "UUID": lambda text: str(UUID(text)),
    }
)

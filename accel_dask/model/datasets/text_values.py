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

from accel_dask.model.type_names import INTEGERS, enum_labels, enum_refusal, enum_type

_DECIMAL: Final = re.compile(r"DECIMAL\((\d+),\s*(\d+)\)")
_BITS: Final = MappingProxyType({"TINYINT": 8, "SMALLINT": 16, "INTEGER": 32, "BIGINT": 64})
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
_ALIASES: Final[Mapping[str, str]] = MappingProxyType(
    {
        **dict.fromkeys(["TEXT", "STRING"], "VARCHAR"),
        **dict.fromkeys(["TIMESTAMPTZ"], "TIMESTAMP WITH TIME ZONE"),
        **dict.fromkeys(["INT", "INT4"], "INTEGER"),
        **dict.fromkeys(["LONG", "INT8"], "BIGINT"),
        "DATETIME": "TIMESTAMP",
        "BOOL": "BOOLEAN",
        "REAL": "FLOAT",
    }
)


def known_type(text: str) -> str | None:
    """Return the canonical name of the SQL type `text`, such as INTEGER for `int`.

    Return None if the type is not one of `TEXT_TYPES`.
    """
    if labels := enum_labels(text.strip()):
        return None if enum_refusal(labels) else enum_type(labels)
    kind = " ".join(text.upper().split())
    decimal = re.fullmatch(r"(?:DECIMAL|NUMERIC) ?\( ?(\d\d?) ?, ?(\d\d?) ?\)", kind)
    if decimal:
        digits, scale = int(decimal[1]), int(decimal[2])
        return f"DECIMAL({digits},{scale})" if scale <= digits <= 38 and digits else None
    kind = _ALIASES.get(kind, kind)
    return kind if kind in TEXT_TYPES else None


def pattern_of(kind: str) -> str | None:
    """Return a regular expression for values of the type `kind`, or None if `kind` is unsupported.

    The expression checks only the format, so it also matches values that are out of range.
    """
    decimal = _DECIMAL.fullmatch(kind)
    if decimal:
        return f"[+-]?[0-9]+([.][0-9]{{0,{decimal[2]}}}0*)?"
    return _PATTERNS.get(kind)


def value_text(kind: str, text: str) -> str | None:
    """Return `text` in a form that DuckDB can cast to `kind`, or None if it is invalid."""
    if kind == "VARCHAR":
        return text
    if labels := enum_labels(kind):
        return text if text in labels else None
    pattern = pattern_of(kind)
    if pattern is None or not re.fullmatch(pattern, text):
        return None
    try:
        return _decimal(kind, text) if _DECIMAL.fullmatch(kind) else _CANONICAL[kind](text)
    except (ValueError, OverflowError):
        return None


def _integer(kind: str, text: str) -> str:
    number, bits = int(text[:40]), _BITS[kind.removeprefix("U")]
    minimum, limit = (0, 2**bits) if kind.startswith("U") else (-(2 ** (bits - 1)), 2 ** (bits - 1))
    if len(text) > 40 or not minimum <= number < limit:
        raise OverflowError
    return str(number)


def _decimal(kind: str, text: str) -> str:
    match = _DECIMAL.fullmatch(kind)
    assert match is not None
    number = Decimal(text)
    if number.adjusted() >= int(match[1]) - int(match[2]) and number:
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

"""Recognizes and rewrites the notations of numbers and times, such as 1.234,5 or 31/12/2025.

A notation of numbers is a string of two characters: the thousands separator and the decimal
separator. A notation of times is a format for `strptime`.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.errors import ConfigError

DECIMAL_POINT: Final = ",."
DECIMAL_COMMA: Final = ".,"
_ISO_SPELLINGS: Final = (
    *((zone, "Z") for zone in (" +0000 UTC", " UTC", " GMT", " Z")),
    (" +", "+"),
    (" -", "-"),
    (",", "."),
    ("/", "-"),
)
"""The ways in which logs and warehouse exports deviate from ISO 8601, and the standard spelling."""
_DAYS: Final = ("%d/%m/%Y", "%m/%d/%Y", "%d-%m-%Y", "%m-%d-%Y", "%d.%m.%Y", "%d-%b-%Y", "%d %b %Y")
_CLOCKS: Final = ("%H:%M", "%H:%M:%S", "%I:%M %p", "%I:%M:%S %p")
_TIME_FORMATS: Final = (
    *(("DATE", day) for day in _DAYS),
    *(("TIMESTAMP", f"{day} {clock}") for day in _DAYS for clock in _CLOCKS),
    *(
        ("TIMESTAMP WITH TIME ZONE", text)
        for text in ("%d/%b/%Y:%H:%M:%S %z", "%a, %d %b %Y %H:%M:%S %z", "%a %b %d %H:%M:%S %z %Y")
    ),
)
_MAY_BE_TIME: Final = re.compile(r"\w{1,3}[-/., ].{3,24}\d{4}.{0,16}|\d\d?\W\d\W\d{4}.{0,16}")


def number_notation(decimal: str, thousands: str) -> str:
    """Return the notation for the values of two options, or an empty string if neither is set."""
    if not decimal and not thousands:
        return ""
    decimal = decimal or ("," if thousands == "." else ".")
    thousands = {"space": " ", "": "." if decimal == "," else ","}.get(thousands, thousands)
    if decimal not in {".", ","} or not re.fullmatch(rf"[^-+\w{decimal}]", thousands):
        raise ConfigError(
            f"Numbers cannot have the decimal separator {decimal!r} and the thousands separator "
            f"{thousands!r}. Set 'decimal' to a point or a comma, and 'thousands' to another "
            "punctuation mark or to the word 'space'."
        )
    return thousands + decimal


def describe_notation(notation: str) -> str:
    """Return the option that selects `notation`, as NAME=VALUE."""
    if "%" not in notation:
        return "decimal=','" if notation == DECIMAL_COMMA else "thousands=','"
    return f"{'date' if notation in _DAYS else 'timestamp'}_format={notation!r}"


def plain_numbers(strings: pa.Array, notation: str) -> pa.Array:
    """Rewrite numbers from `notation` to that of SQL. Misplaced separators give NULL."""
    thousands, decimal = notation[0], notation[1]
    group, point = (rf"\x{{{ord(one):x}}}" for one in notation)
    digits = f"([1-9][0-9]{{0,2}}({group}[0-9]{{3}})+|[0-9]*)({point}[0-9]*)?"
    pattern = f"[-+]?({digits}([eE][-+]?[0-9]+)?|[a-zA-Z]+)"
    strings = pc.ascii_trim(strings, " ")
    if not all_match(strings, pattern):
        strings = pc.if_else(pc.match_substring_regex(strings, f"^(?:{pattern})$"), strings, None)
    return _replaced(strings, ((thousands, ""), (decimal, ".")))


def plain_times(strings: pa.Array) -> pa.Array:
    """Rewrite times such as `2025-03-01 10:00:00 UTC` to ISO 8601."""
    return _replaced(strings, _ISO_SPELLINGS)


def time_formats(value: str) -> Iterator[tuple[str, str]]:
    """Yield each well-known format that fits `value`, as (SQL type, format)."""
    for kind, text in _TIME_FORMATS if _MAY_BE_TIME.fullmatch(value) else ():
        with suppress(ValueError):
            time.strptime(value, text)
            yield kind, text


def all_match(strings: pa.Array, pattern: str) -> bool:
    """Return whether all strings match `pattern`. They must not contain NUL characters.

    One match of the joined strings is several times faster than a match of each string.
    """
    every = rf"^(?:{pattern})(?:\x00(?:{pattern}))*$"
    return bool(pc.match_substring_regex(_joined(strings), every)[0].as_py())


def _joined(strings: pa.Array) -> pa.Array:
    values = strings.drop_null()
    return pc.binary_join(pa.ListArray.from_arrays([0, len(values)], values), "\0")


def _replaced(strings: pa.Array, replacements: tuple[tuple[str, str], ...]) -> pa.Array:
    """Apply the `replacements` that can occur. Searching for single bytes is much faster."""
    data = bytes(strings.buffers()[2] or b"")
    for old, new in replacements:
        if old != new and all(one in data for one in old.encode()) and old.encode() in data:
            strings = pc.replace_substring(strings, old, new)
    return strings

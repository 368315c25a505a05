"""Converts the statistics in a Delta Lake log to reliable bounds.

The logged `minValues` and `maxValues` are not always true bounds. Strings and timestamps are
truncated. Also, a column's numeric type may have been widened. The statistics of older files then
have the precision of the old type.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import Final

from accel_dask.model.datasets.bounds import above_prefix
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.sql.types import FLOATS, Kind, Type

_Bounds = tuple[str | None, str | None]

_EXACT_DIGITS: Final = 15
"""The highest decimal precision for which the log's bounds are exact.

Some writers convert bounds to doubles, and a double cannot store more digits than this.
"""
_REPLACEMENT: Final = "\ufffd"
"""The Unicode replacement character. It appears if a writer's truncation split a multibyte
character.
"""
_SUFFIXES: Final = f"{_REPLACEMENT}?\x7f"
"""Characters that some writers append to a string column's maximum after truncating it.

The result is meant to be an upper bound, but it is not always one. For example, U+FFFD sorts before
every emoji. The characters are therefore removed before the maximum is used.
"""
_SUPPLEMENTARY: Final = re.compile("[\U00010000-\U0010ffff]")
"""Matches the characters above U+FFFF, which deltalake 1.7 can misread as lower code points. A
string column's maximum is cut off at the first such character.
"""
_LAST_ODD_OFFSET: Final = 1972
"""The last year in which any time zone had a UTC offset that included seconds.

The log omits these seconds, so a logged timestamp up to this year can be off by up to a minute.
"""


def guaranteed_stats(column: Column, logged: ColumnStats, rows: int, deleted: bool) -> ColumnStats:
    """Convert one file's statistics for `column` to reliable bounds.

    Args:
        logged: The statistics as the Delta Lake log records them.
        deleted: Whether the file has a deletion vector. If so, the logged null count is meaningful
            only if it is zero or equals the row count.
    """
    bounds = logged.lower, logged.upper
    kind = Type.of(column.type)
    if kind.kind is Kind.DECIMAL and kind.precision > _EXACT_DIGITS:
        bounds = None, None
    elif column.type in _WIDENINGS:
        bounds = _WIDENINGS[column.type](*bounds)
    nulls = logged.null_count
    # NaN is served as NULL, and the log does not count it.
    if column.type in FLOATS or (deleted and nulls not in {0, rows}):
        nulls = None
    return ColumnStats(name=column.name, null_count=nulls, lower=bounds[0], upper=bounds[1])


def _strings(lower: str | None, upper: str | None) -> _Bounds:
    """Return string bounds that remain valid even if the writer truncated `lower` and `upper`.

    The log does not record whether they were truncated.
    """
    return (
        None if lower is None else lower.rstrip(_REPLACEMENT),
        None if upper is None else above_prefix(_SUPPLEMENTARY.split(upper)[0].rstrip(_SUFFIXES)),
    )


def _floats(lower: str | None, upper: str | None) -> _Bounds:
    """Return the bounds unchanged, or `(None, None)` if either is NaN.

    If one bound is NaN, the writer may have computed the other one incorrectly too.
    """
    has_nan = any(math.isnan(float(bound)) for bound in (lower, upper) if bound)
    return (None, None) if has_nan else (lower, upper)


def _doubles(lower: str | None, upper: str | None) -> _Bounds:
    """Round `lower` down and `upper` up to single-precision values.

    The column's type may have been changed from FLOAT to DOUBLE after the bounds were logged. A
    logged `1.1` then stands for the FLOAT 1.1, which is read as the DOUBLE 1.100000023841858.
    """
    lower, upper = _floats(lower, upper)
    return (
        None if lower is None else repr(-_single_at_least(-float(lower))),
        None if upper is None else repr(_single_at_least(float(upper))),
    )


def _single_at_least(number: float) -> float:
    """Round `number` up to the nearest single-precision value.

    A number outside the single-precision range is returned unchanged.
    """
    try:
        packed = struct.pack("<f", number)
    except OverflowError:
        return number
    if struct.unpack("<f", packed)[0] < number:
        (bits,) = struct.unpack("<I", packed)
        packed = struct.pack("<I", bits + (1 if number > 0 else -1))
    return float(struct.unpack("<f", packed)[0])


def _timestamps(lower: str | None, upper: str | None) -> _Bounds:
    return _moved(lower, is_upper=False), _moved(upper, is_upper=True)


def _moved(text: str | None, *, is_upper: bool) -> str | None:
    """Move a timestamp bound outward, because the writer may have truncated the timestamp."""
    if text is None:
        return None
    try:
        value = datetime.fromisoformat(text.removesuffix("+00"))
        if value.year <= _LAST_ODD_OFFSET:  # also covers writers that truncate toward 1970
            value += timedelta(minutes=1 if is_upper else -1)
        elif is_upper:
            value += timedelta(microseconds=999 if value.microsecond else 999_999)
    except ValueError, OverflowError:  # outside the years 1 to 9999
        return None
    return value.isoformat(" ", "microseconds") + ("+00" if text.endswith("+00") else "")


_WIDENINGS: Final[Mapping[str, Callable[[str | None, str | None], _Bounds]]] = MappingProxyType(
    {
        "VARCHAR": _strings,
        "FLOAT": _floats,
        "DOUBLE": _doubles,
        "TIMESTAMP": _timestamps,
        "TIMESTAMP WITH TIME ZONE": _timestamps,
    }
)

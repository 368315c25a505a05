"""Compares and merges column statistics. Their bounds are stored as strings."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from dataclasses import replace
from decimal import Decimal, InvalidOperation
from typing import Final

from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.sql.types import FLOATS, Kind, Type

BoundKey = int | float | Decimal | str

MEASURED_CHARACTERS: Final = 128
"""The number of characters of a string column's minimum and maximum that a loader records.

Longer strings are truncated.
"""

# ISO strings with four-digit years sort chronologically. Other strings have no sort key.
_ISO = {
    "DATE": re.compile(r"\d{4}-\d\d-\d\d"),
    "TIME": re.compile(r"\d\d:\d\d:\d\d(\.\d+)?"),
    "TIMESTAMP": re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d+)?"),
    "TIMESTAMP WITH TIME ZONE": re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d+)?\+00"),
}
_ISO["TIMESTAMP_NS"] = _ISO["TIMESTAMP"]


def bound_key(column_type: str, text: str) -> BoundKey | None:
    """Convert the string `text` to a sort key for the type `column_type`.

    The keys sort in the same order as the values do in DuckDB. Return None if the order is unknown.
    """
    if column_type == "VARCHAR":
        return text  # code point order is UTF-8 byte order
    if column_type == "BOOLEAN":
        return {"false": 0, "true": 1}.get(text)
    try:
        return _number(column_type, text)
    except (ValueError, InvalidOperation):
        return None


def _number(column_type: str, text: str) -> BoundKey | None:
    if Type.of(column_type).kind is Kind.INTEGER:
        return int(text)
    if column_type in FLOATS:
        number = float(text)
        return None if math.isnan(number) else number
    if Type.of(column_type).kind is Kind.DECIMAL:
        return Decimal(text)
    pattern = _ISO.get(column_type)
    if pattern is None or not pattern.fullmatch(text):
        return None
    text = text.removesuffix("+00")
    return text.rstrip("0").rstrip(".") if "." in text else text


def above_prefix(prefix: str) -> str | None:
    """Return an upper bound for all strings that begin with `prefix`.

    The bound is greater than each of those strings. Return None if there is no such bound.
    """
    while prefix and ord(prefix[-1]) in {0xD7FF, 0x10FFFF}:  # these have no valid successor
        prefix = prefix[:-1]
    return prefix[:-1] + chr(ord(prefix[-1]) + 1) if prefix else None


def shortened(stats: ColumnStats, characters: int) -> ColumnStats:
    """Return `stats` with its string bounds truncated to at most `characters` characters."""
    lower, upper = stats.lower, stats.upper
    if max(len(lower or ""), len(upper or "")) <= characters:
        return stats
    if upper is not None and len(upper) > characters:
        upper = above_prefix(upper[:characters])
    return replace(stats, lower=lower and lower[:characters], upper=upper, exact=False)


def merge_stats(
    name: str, column_type: str, parts: Iterable[tuple[ColumnStats | None, int]]
) -> ColumnStats:
    """Merge several sets of statistics for one column.

    Each item of `parts` is a pair of statistics and the number of rows that they describe. If a
    statistic is unknown for any part, it is unknown in the result.
    """
    nulls: int | None = 0
    lowers: list[str] | None = []
    uppers: list[str] | None = []
    exact = True
    for stats, rows in parts:
        if rows == 0:
            continue
        known = stats or ColumnStats(name=name)
        nulls = None if nulls is None or known.null_count is None else nulls + known.null_count
        if known.null_count == rows:
            continue  # an all-NULL part does not affect the bounds
        lowers = _with(lowers, known.lower)
        uppers = _with(uppers, known.upper)
        exact = exact and known.exact
    lower = _extreme(column_type, lowers, want_least=True)
    upper = _extreme(column_type, uppers, want_least=False)
    return ColumnStats(
        name=name,
        null_count=nulls,
        lower=lower,
        upper=upper,
        exact=exact and lower is not None and upper is not None,
    )


def _with(bounds: list[str] | None, bound: str | None) -> list[str] | None:
    return None if bounds is None or bound is None else [*bounds, bound]


def _extreme(column_type: str, bounds: list[str] | None, *, want_least: bool) -> str | None:
    if bounds is not None and len(bounds) == 1:  # the common case with small files
        return None if bound_key(column_type, bounds[0]) is None else bounds[0]
    keyed: list[tuple[BoundKey, str]] = []
    for bound in bounds or ():
        key = bound_key(column_type, bound)
        if key is None:
            return None
        keyed.append((key, bound))
    if not keyed:
        return None
    # All keys of one column type have the same Python type, so they are comparable.
    return (min if want_least else max)(keyed, key=lambda pair: pair[0])[1]

"""Recognizes integers that are Unix times, in seconds, milliseconds, microseconds or nanoseconds.

The magnitude of a value gives its unit, because the `YEARS` of different units do not overlap. A
unit is given as its number of *ticks* per second. A column that only resembles Unix times, such as
a key, gives the same results as any other: its buckets are ranges of integers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from accel_dask.model.datasets.snapshot import ColumnStats

UNIX_TYPES: Final = frozenset(["INTEGER", "UINTEGER", "BIGINT", "UBIGINT"])
YEARS: Final = range(378_691_200, 4_039_372_800)
"""The seconds of the years 1982 to 2097. In no unit is 9999-12-31 taken for one of those years."""
_TICKS: Final = 1, 10**3, 10**6, 10**9


def ticks_of_column(kind: str, shards: Iterable[tuple[ColumnStats | None, int | None]]) -> int:
    """Return the unit of a column of the type `kind`, or 0 unless most rows have Unix times.

    `shards` has the column's statistics in each shard, and the number of the shard's rows.
    """
    votes = Counter[int]()
    for stats, rows in shards if kind in UNIX_TYPES else ():
        if stats and (bounds := stats.outliers or stats).lower and bounds.upper:
            low, high = _ticks_of(bounds.lower), _ticks_of(bounds.upper)
            votes[low if low == high else 0] += rows or 1
    return max(votes, key=votes.__getitem__, default=0)


def _ticks_of(bound: str) -> int:
    value = int(bound) if bound.isdecimal() else 0
    return next((ticks for ticks in _TICKS if value // ticks in YEARS), 0)


def by_unit(value: str, result: Callable[[int], object]) -> str:
    """Return SQL for `result(ticks)` in the unit of `value`. It is NULL outside the `YEARS`."""
    cases = (
        f"WHEN {value} >= {YEARS.start * ticks} AND {value} < {YEARS.stop * ticks} "
        f"THEN {result(ticks)}"
        for ticks in _TICKS
    )
    return f"CASE {' '.join(cases)} END"

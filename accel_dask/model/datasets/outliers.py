"""Separates the typical times of a column from outliers, such as 1970-01-01 and 9999-12-31.

A single outlier makes a column's minimum and maximum useless for pruning and for estimates.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple

_DAY: Final = 86_400_000_000
MIN_GAP: Final = 31 * _DAY
"""The least distance between the typical times and an outlier, in microseconds."""
_TAIL: Final = 0.1
"""The largest fraction of the rows with plausible times that can be outliers at each end."""
_PLAUSIBLE: Final = range(2 * _DAY, 47_481 * _DAY)
"""January 3, 1970 to December 30, 2099. Other times often stand for "unknown" or "never"."""


class Span(NamedTuple):
    """Some rows, whose times are from `first` to `last` microseconds since 1970."""

    first: int
    last: int
    rows: int


def typical_times(spans: Sequence[Span]) -> tuple[int, int]:
    """Return the first and the last time of `spans` without the outliers. `spans` is not empty.

    The range starts with the central 80% of the rows. It then grows at each end until it meets a
    gap that is longer than both its initial length and `MIN_GAP`.
    """
    counted = [one for one in spans if one.first in _PLAUSIBLE or one.last in _PLAUSIBLE] or spans
    first, last = _first_central(counted), -_first_central(_mirrored(counted))
    gap = max(last - first, MIN_GAP)
    return -_last_before_gap(_mirrored(spans), -first, gap), _last_before_gap(spans, last, gap)


def _mirrored(spans: Sequence[Span]) -> list[Span]:
    return [Span(-last, -first, rows) for first, last, rows in spans]


def _first_central(spans: Sequence[Span]) -> int:
    ordered = sorted(spans)
    totals = list(accumulate(one.rows for one in ordered))
    return ordered[sum(total < _TAIL * totals[-1] for total in totals)].first


def _last_before_gap(spans: Sequence[Span], last: int, gap: int) -> int:
    for one in sorted(spans):
        if one.first <= last + gap:
            last = max(last, one.last)
    return last

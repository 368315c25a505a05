"""The measure `bitstring_agg(x, low, high)`, from which `count(DISTINCT x)` is computed exactly.

Each row of the rollup has one bit for each integer from `low` to `high`. The bounds are part of the
declaration, because the bitmaps of different shards can be combined only if their bounds are equal.
The build of a shard that has a value outside the bounds fails.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from accel_dask.model.datasets.measures.syntax import UnsupportedExpression

BITMAP: Final = "bitstring_agg"
MAX_BITS: Final = 2**25
BITS_PER_ROW: Final = 128
"""Combining this many bits takes as long as counting one row of the dataset without GROUP BY."""
GROUPED_BITS_PER_ROW: Final = 256
"""With GROUP BY, a row takes longer, because it goes into a hash table instead of a bitmap."""
_MAX_BOUND: Final = 2**62
_MIN_STEP: Final = 256
_CALL: Final = re.compile(
    rf"\s*{BITMAP}\s*\((.*),\s*(-?[0-9]{{1,19}})\s*,\s*(-?[0-9]{{1,19}})\s*\)\s*",
    re.IGNORECASE | re.DOTALL,
)


def parse_bitmap(text: str) -> tuple[str, range] | None:
    """Return the SQL of the argument and the possible values, or None for any other measure.

    Raises:
        UnsupportedExpression: If the bounds are invalid.
    """
    if (call := _CALL.fullmatch(text)) is None:
        return None
    values = range(int(call[2]), int(call[3]) + 1)
    if not _is_valid(values):
        raise UnsupportedExpression(f"its bounds must include from 1 to {MAX_BITS:,} integers")
    return call[1], values


@lru_cache(maxsize=4096)
def bits_of(measures: frozenset[str]) -> int:
    """Return the total length of the bitmaps among valid `measures`."""
    return sum(len(bitmap[1]) for bitmap in map(parse_bitmap, measures) if bitmap)


def with_any_bounds(stored: frozenset[str], wanted: Iterable[str]) -> frozenset[str]:
    """Add to the measures `stored` each bitmap in `wanted` that differs only in its bounds."""
    arguments = {bitmap[0] for bitmap in map(parse_bitmap, stored) if bitmap}
    return stored.union(
        one for one in wanted if (bitmap := parse_bitmap(one)) and bitmap[0] in arguments
    )


def values_around(low: int, high: int) -> range | None:
    """Return the values of a new bitmap for a column with these bounds, or None if too many.

    The range is rounded, so that it changes rarely as a key grows. It also has some room at the
    top, so that a larger bitmap is requested before the current one is too small.
    """
    step = max(_MIN_STEP, 1 << (high - low).bit_length() >> 3)
    values = range(low // step * step, ((high + step // 2) // step + 1) * step)
    return values if _is_valid(values) else None


def _is_valid(values: range) -> bool:
    return -_MAX_BOUND < values.start < values.stop <= min(_MAX_BOUND, values.start + MAX_BITS)

"""The measure `bitstring_agg`, from which `count(DISTINCT x)` is computed exactly.

The bitmaps of different shards can be combined only if a bit has the same meaning in all of them.
With `bitstring_agg(x, low, high)`, each row of the rollup has one bit for each integer from `low`
to `high`. The build of a shard that has a value outside the bounds fails.

With `bitstring_agg(x)`, it has one bit for each entry of a *dictionary*, which is the sorted list
of the values of `x` in the whole dataset. This form accepts strings and sparse keys, but each of
its files depends on all shards of the epoch.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from accel_dask.model.datasets.measures.syntax import UnsupportedExpression

BITMAP: Final = "bitstring_agg"
MAX_BITS: Final = 2**25
MAX_DICTIONARY_SHARDS: Final = 512
"""The most shards from which a dictionary is built. One loader attaches all of them."""
BITS_PER_ROW: Final = 128
"""Combining this many bits takes as long as counting one row of the dataset without GROUP BY."""
HASHED_BITS_PER_ROW: Final = 256
"""A row takes longer if it goes into a hash table, as it does with GROUP BY or a sparse key."""
STRING_BITS_PER_ROW: Final = 512
_MAX_BOUND: Final = 2**62
_MIN_STEP: Final = 256
_CALL: Final = re.compile(
    rf"\s*{BITMAP}\s*\((.*?)(?:,\s*(-?[0-9]{{1,19}})\s*,\s*(-?[0-9]{{1,19}})\s*)?\)\s*",
    re.IGNORECASE | re.DOTALL,
)


class Bitmap(NamedTuple):
    """The declaration of a bitmap."""

    argument: str
    values: range
    """The integers that have a bit. The range is empty if the bitmap has a dictionary."""


def parse_bitmap(text: str) -> Bitmap | None:
    """Return the bitmap that the measure `text` declares, or None for any other measure.

    Raises:
        UnsupportedExpression: If the bounds are invalid.
    """
    if (call := _CALL.fullmatch(text)) is None:
        return None
    values = range(int(call[2]), int(call[3]) + 1) if call[2] else range(0)
    if call[2] and not _is_valid(values):
        raise UnsupportedExpression(f"its bounds must include from 1 to {MAX_BITS:,} integers")
    return Bitmap(call[1], values)


@lru_cache(maxsize=4096)
def bitmaps_in(measures: frozenset[str]) -> dict[str, Bitmap]:
    """Return the bitmaps among valid `measures`, by their text."""
    return {text: bitmap for text in sorted(measures) if (bitmap := parse_bitmap(text))}


def with_dictionary(measures: Iterable[str]) -> frozenset[str]:
    """Return those of the valid `measures` that are bitmaps with a dictionary."""
    return frozenset(
        text for text, bitmap in bitmaps_in(frozenset(measures)).items() if not bitmap.values
    )


def dictionary_size(values: float, shard_rows: int, rows: int) -> int:
    """Estimate the distinct values in `rows` rows, from the `values` in `shard_rows` of them.

    The other shards can repeat these values, or can all have their own. The result is the geometric
    mean of the two cases, or is closer to the second if most values occur only once in the shard.
    """
    shard_rows = max(1, shard_rows)
    growth = min(1.0, max(0.5, values / shard_rows))
    return math.ceil(values * math.pow(rows / shard_rows, growth))


def with_any_bounds(stored: frozenset[str], wanted: Iterable[str]) -> frozenset[str]:
    """Add to the measures `stored` each bitmap in `wanted` that differs only in its bounds."""
    arguments = {bitmap.argument for bitmap in bitmaps_in(stored).values()}
    return stored.union(
        one for one in wanted if (bitmap := parse_bitmap(one)) and bitmap.argument in arguments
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

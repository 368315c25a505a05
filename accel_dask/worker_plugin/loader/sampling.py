"""Examines samples of a shard, to predict the size of rollups."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, islice
from operator import countOf
from typing import Final, NamedTuple

import duckdb

from accel_dask.model.datasets.snapshot import Column, Skew
from accel_dask.model.names import quoted
from accel_dask.sql.types import Kind, Type

_SAMPLE_ROWS: Final = 4096
_MAX_VALUES: Final = _SAMPLE_ROWS // 2
"""A column with more values would repeat too rarely in the sample for them to be counted."""
_MAX_KEY_VALUES: Final = 400_000
"""A column with this many values still has about 20 repeated values in the sample."""
_SINGLES_RATIO: Final = 10
_MAX_COLUMNS: Final = 48
_MAX_KEYS: Final = 8
"""Each takes a scan. The columns with the fewest values are the most likely to be dimensions."""
_MAX_DEPENDENCIES: Final = 64
_MAX_REPEATS: Final = 400
_MIN_EVIDENCE: Final = 10
"""A dependency is reported only if independent columns would violate it this many times."""
_TOLERANCE: Final = 0.05
"""The share of those violations that a dependency can have."""
_MIN_FREQUENCY: Final = 8
"""A value that occurs less often in the sample might be frequent only by chance."""
_MIN_SKEW: Final = 1.5
"""A skewed column has this many times more values than a uniform one with the same entropy."""

_Sample = Mapping[int, Sequence[int | None]]
"""The hashes of the sampled values, by the index of their column. Timestamps count as days."""


class Sampled(NamedTuple):
    """The fields of `Replica` that are estimated from samples."""

    distinct_values: tuple[int, ...]
    dependencies: tuple[tuple[int, int], ...]
    skews: tuple[Skew, ...]


def sampled_statistics(
    connection: duckdb.DuckDBPyConnection,
    columns: Sequence[Column],
    rows: int,
    distinct: Sequence[int],
) -> Sampled:
    """Return the statistics of `main.data`.

    `distinct` has DuckDB's estimates, which can be five times too high for strings.
    """
    counts = _with_key_counts(connection, columns, rows, distinct)
    days = {n for n, one in enumerate(columns) if Type.of(one.type).is_timestamp}
    numbers = [n for n, count in enumerate(counts) if n in days or 1 < count <= _MAX_KEY_VALUES]
    values = {
        n: f"CAST(c{n} AS DATE)" if n in days else f"c{n}"
        for n in sorted(numbers, key=lambda n: (n not in days, counts[n]))[:_MAX_COLUMNS]
    }
    sample, skews = _sample(connection, len(columns), values, rows), []
    frequencies = {number: [*Counter(hashes).values()] for number, hashes in sample.items()}
    for number in sorted(sample.keys() - days):
        own, has_null = frequencies[number], None in sample[number]
        # If hardly any value occurs only once, the sample has missed hardly any.
        has_few_singles = _SINGLES_RATIO * countOf(own, 1) < len(own)
        if (has_few_singles and distinct[number] <= _MAX_VALUES) or sum(own) == rows:
            counts[number] = len(own) - has_null
        skews.append(_skew(number, own, counts[number] + has_null))
    found = [*_dependencies(sample, frequencies, rows)]
    # A dependency between distant levels of a hierarchy follows from those in between.
    found.sort(key=lambda pair: len(frequencies[pair[0]]) / len(frequencies[pair[1]]))
    return Sampled(tuple(counts), tuple(found[:_MAX_DEPENDENCIES]), tuple(filter(None, skews)))


def _sample(
    connection: duckdb.DuckDBPyConnection, columns: int, values: Mapping[int, str], rows: int
) -> _Sample:
    """Return a sample of the SQL expressions `values`, which call the columns c0, c1 and so on."""
    if not values or not rows:
        return {}
    lists = (f"list(CASE WHEN {x} IS NOT NULL THEN hash({x}) END)" for x in values.values())
    # The aliases keep a column from hiding `rowid`. With a single hash, the sample would be biased
    # for data that was generated with hash(i).
    aliases = ", ".join(f"c{number}" for number in range(columns))
    (found,) = connection.execute(
        f"SELECT {', '.join(lists)} FROM main.data AS data({aliases}) "  # noqa: S608 - no user text
        f"WHERE hash(hash(rowid)) % {1 + rows // _SAMPLE_ROWS} = 0"
    ).fetchall()
    return dict(zip(values, found, strict=True))


def _with_key_counts(
    connection: duckdb.DuckDBPyConnection,
    columns: Sequence[Column],
    rows: int,
    distinct: Sequence[int],
) -> list[int]:
    """Return `distinct` with better estimates for the integers and strings with many values.

    DuckDB extrapolates from a sample of the rows, which is misleading if equal values are adjacent,
    as with the ID of a visit. A sample of the values does not depend on their order.
    """
    counts = list(distinct)
    keys = [
        number
        for number, count in enumerate(distinct)
        if count > _MAX_VALUES and Type.of(columns[number].type).kind in {Kind.INTEGER, Kind.TEXT}
    ]
    for number in sorted(keys, key=distinct.__getitem__)[:_MAX_KEYS]:
        name, step = quoted(columns[number].name), 1 + distinct[number] // _SAMPLE_ROWS
        ((sampled,),) = connection.execute(
            f"SELECT count(DISTINCT {name}) FROM main.data "  # noqa: S608 - a quoted name
            f"WHERE hash(hash({name})) <= {(2**64 - 1) // step}"
        ).fetchall()
        counts[number] = min(rows, sampled * step) or distinct[number]
    return counts


def _dependencies(
    sample: _Sample, frequencies: Mapping[int, Sequence[int]], rows: int
) -> Iterator[tuple[int, int]]:
    """Yield the pairs of columns in which nearly every value of the first determines the second."""
    chances = {n: 1 - sum((f / len(sample[n])) ** 2 for f in frequencies[n]) for n in sample}
    for first, keys in sample.items():
        seen: dict[int, int] = {}
        pairs = ((seen.setdefault(key, at), at) for at, key in enumerate(keys) if key is not None)
        repeats = [(earlier, at) for earlier, at in pairs if earlier != at]
        repeats = repeats[:: 1 + len(repeats) // _MAX_REPEATS]
        for second, values in sample.items():
            # This many repeats would have different values if the columns were independent.
            expected = len(repeats) * chances[second]
            if first != second and (expected >= _MIN_EVIDENCE or len(keys) == rows):
                violations = (True for earlier, at in repeats if values[earlier] != values[at])
                if not any(islice(violations, int(_TOLERANCE * expected), None)):
                    yield first, second


def _skew(column: int, frequencies: Sequence[int], values: int) -> Skew | None:
    """Return the division into frequent and rare values that describes a sample best, if any."""
    rows = sum(frequencies) + 1  # The sample can have missed the rare values.
    frequent = sorted((one for one in frequencies if one >= _MIN_FREQUENCY), reverse=True)
    shares = enumerate(accumulate(one / rows for one in frequent[: values - 1]), 1)

    def entropy(skew: Skew) -> float:
        parts = (skew.share, skew.values), (1 - skew.share, values - skew.values)
        return sum(share * math.log(count / share) for share, count in parts)

    best = min((Skew(column, *one) for one in shares), key=entropy, default=None)
    is_skewed = best is not None and entropy(best) < math.log(values / _MIN_SKEW)
    return best._replace(share=round(best.share, 4)) if best and is_skewed else None

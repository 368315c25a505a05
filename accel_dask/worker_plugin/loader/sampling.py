"""Examines samples of a shard, to predict the size of rollups."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import permutations
from operator import countOf
from typing import Final

import duckdb

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted
from accel_dask.sql.types import Kind, Type

_SAMPLE_ROWS: Final = 4096
_MAX_VALUES: Final = _SAMPLE_ROWS // 2
"""A column with more values would repeat too rarely in the sample."""
_SINGLES_RATIO: Final = 10
_MAX_COLUMNS: Final = 24
_MAX_KEYS: Final = 8
"""Each takes a scan. The columns with the fewest values are the most likely to be dimensions."""
_MAX_DEPENDENCIES: Final = 64


def sampled_statistics(
    connection: duckdb.DuckDBPyConnection,
    columns: Sequence[Column],
    rows: int,
    distinct: Sequence[int],
) -> tuple[tuple[int, ...], tuple[tuple[int, int], ...]]:
    """Return the `Replica.distinct_values` and `Replica.dependencies` of `main.data`.

    `distinct` has DuckDB's estimates, which can be five times too high for strings.
    """
    counts = _with_key_counts(connection, columns, rows, distinct)
    numbers = [n for n, count in enumerate(distinct) if 1 < count <= _MAX_VALUES][:_MAX_COLUMNS]
    # Only a table with a unique column can be a dimension table.
    if len(numbers) < 2 or 3 * max(distinct) < rows:
        return tuple(counts), ()
    names = [quoted(columns[number].name) for number in numbers]
    hashes = ", ".join(f"list(CASE WHEN {n} IS NOT NULL THEN hash({n}) END)" for n in names)
    # With a single hash, the sample would be biased for data that was generated with hash(i).
    (lists,) = connection.execute(
        f"SELECT {hashes} FROM main.data WHERE hash(hash(rowid)) % {1 + rows // _SAMPLE_ROWS} = 0"  # noqa: S608
    ).fetchall()
    sample = dict(zip(numbers, lists, strict=True))
    found = [(a, b) for a, b in permutations(numbers, 2) if _determines(sample[a], sample[b])]
    for number, values in sample.items():
        frequencies = Counter(values).values()
        # If hardly any value occurs only once, the sample has missed hardly any.
        if len(values) == rows or _SINGLES_RATIO * countOf(frequencies, 1) < len(frequencies):
            counts[number] = len(frequencies) - (None in values)
    # The dependencies that matter least are those on columns with many values, such as the key.
    found.sort(key=lambda pair: counts[pair[0]])
    return tuple(counts), tuple(found[:_MAX_DEPENDENCIES])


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


def _determines(first: Sequence[object], second: Sequence[object]) -> bool:
    seen: dict[object, object] = {}
    return all(seen.setdefault(a, b) == b for a, b in zip(first, second, strict=True))

"""Compares a result with a reference result. An `Expectation` says which parts must match."""

from __future__ import annotations

import math
from collections import defaultdict
from typing import Any, Final

import pyarrow as pa

from flightsql_gateway.pipeline.upkeep.expectations import Expectation

_NAN: Final = "NaN"
"""The value that replaces NaN before comparing, because NaN does not equal itself in Python."""
_NUMBERS: Final = (pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal)
_COMPARABLE: Final = (
    *_NUMBERS, pa.types.is_boolean, pa.types.is_string, pa.types.is_large_string,
    pa.types.is_binary, pa.types.is_large_binary, pa.types.is_fixed_size_binary,
    pa.types.is_dictionary, pa.types.is_date, pa.types.is_time, pa.types.is_timestamp,
)  # fmt: skip
"""The types that Python and SQL compare for equality in the same way.

Intervals are excluded because one month equals 30 days in SQL. Nested types are excluded because
they can contain intervals.
"""


def difference(found: pa.Table, reference: pa.Table, expected: Expectation) -> str:
    """Describe how `found` differs from `reference`. Return '' if the results agree.

    `reference` is the result of `expected.sql`. Differences that SQL permits are ignored. The
    description does not quote any values.
    """
    if found.num_columns != reference.num_columns - len(expected.approximate):
        return "the number of columns differed"
    for index, kind in enumerate(found.schema.types):
        if kind != reference.field(index).type:
            return f"the type of column {index + 1} differed"
    if found.num_rows != reference.num_rows:
        return "the number of rows differed"
    return _Comparison(found, reference, expected).difference()


class _Comparison:
    """The values of two results that have the same types and the same number of rows."""

    def __init__(self, found: pa.Table, reference: pa.Table, expected: Expectation) -> None:
        self._expected = expected
        self._row_count = found.num_rows
        compared = [
            index
            for index, kind in enumerate(found.schema.types)
            if index not in expected.ignored
            and any(
                is_a(kind) for is_a in (_NUMBERS if index in expected.approximate else _COMPARABLE)
            )
        ]
        self._found = {index: _values(found.column(index)) for index in compared}
        self._reference = {index: _values(reference.column(index)) for index in compared}
        self._tolerances = {
            index: [_tolerance(value) for value in reference.column(position).to_pylist()]
            for position, index in enumerate(expected.approximate, found.num_columns)
            if index in compared
        }
        self._sort_keys: dict[int, float] = {}
        """The sort columns whose order is checked, each with its tolerance for rounding errors."""
        for index in expected.order:
            if index not in compared:
                break
            self._sort_keys[index] = max(self._tolerances.get(index, ()), default=0.0)
            # Rounding errors can create or break ties, so later sort keys cannot be checked.
            if index in self._tolerances:
                break

    def difference(self) -> str:
        for index, tolerance in self._sort_keys.items():
            if not _are_close(self._found[index], self._reference[index], tolerance):
                return f"the values or the order of column {index + 1} differed"
        rows = self._determined_rows()
        found, reference = self._groups(self._found, rows), self._groups(self._reference, rows)
        if any(len(found.get(key, ())) != len(group) for key, group in reference.items()):
            return "the values in a row differed"
        for index, tolerances in self._tolerances.items():
            for key, group in reference.items():
                left = sorted((self._found[index][row] for row in found[key]), key=_rank)
                right = sorted((self._reference[index][row] for row in group), key=_rank)
                if not _are_close(left, right, max(tolerances[row] for row in group)):
                    return f"a value in column {index + 1} differed"
        return ""

    def _determined_rows(self) -> range:
        """Return the positions of the rows that every correct result must contain.

        A row at any other position might have the same sort key as a row that LIMIT or OFFSET has
        cut off. A correct result could contain either of the two.
        """
        limit, count = self._expected.limit, self._row_count
        steps = [row for row in range(1, count) if self._sorts_after_previous(row)]
        start = min(steps, default=count) if self._expected.has_offset else 0
        is_cut = limit is not None and count >= limit
        return range(start, max(steps, default=0) if is_cut else count)

    def _sorts_after_previous(self, row: int) -> bool:
        return not all(
            _is_close(self._reference[index][row - 1], self._reference[index][row], 2 * tolerance)
            for index, tolerance in self._sort_keys.items()
        )

    def _groups(self, columns: dict[int, list[Any]], rows: range) -> dict[Any, list[int]]:
        """Group `rows` by the columns that are compared without a tolerance."""
        exact = [values for index, values in columns.items() if index not in self._tolerances]
        groups = defaultdict(list)
        for row in rows:
            groups[tuple(values[row] for values in exact)].append(row)
        return groups


def _values(column: pa.ChunkedArray) -> list[Any]:
    # Compare times as integers, because Python cannot represent every time value.
    if pa.types.is_temporal(column.type):
        column = column.cast(
            pa.int32() if column.type.bit_width == pa.int32().bit_width else pa.int64()
        )
    values = column.to_pylist()
    return [_NAN if isinstance(value, float) and math.isnan(value) else value for value in values]


def _tolerance(value: float | None) -> float:
    return math.inf if value is not None and math.isnan(value) else value or 0.0


def _rank(value: Any) -> tuple[bool, bool, Any]:
    return value is None, value is _NAN, 0 if value is None or value is _NAN else value


def _are_close(left: list[Any], right: list[Any], tolerance: float) -> bool:
    return all(_is_close(a, b, tolerance) for a, b in zip(left, right, strict=True))


def _is_close(left: Any, right: Any, tolerance: float) -> bool:
    if left == right or tolerance == math.inf:
        return True
    if not tolerance or left is None or right is None:
        return False
    return abs(float(left) - float(right)) <= tolerance

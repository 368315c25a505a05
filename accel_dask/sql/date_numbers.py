"""Recognizes the sums that number dates in their order, such as `year(t) * 100 + month(t)`."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterator
from datetime import date
from fractions import Fraction
from itertools import permutations
from typing import Final

from sqlglot import exp

from accel_dask.sql.constants import Value, calendar_day, constant_of, microseconds_of
from accel_dask.sql.nodes import unparenthesized

DAYS: Final = "%Y%m%d"
NUMBERINGS: Final = {
    "%Y": {"year": 1},
    "%Y%m": {"year": 100, "month": 1},
    DAYS: {"year": 10_000, "month": 100, "day": 1},
    "months": {"year": 12, "month": 1},
    "quarters": {"year": 4, "quarter": 1},
    "year and quarter": {"year": 10, "quarter": 1},
    "%G": {"isoyear": 1},
    "%G%V": {"isoyear": 100, "week": 1},
}
"""The factor of each date part in a sum. The key is the format with the same digits, or a name."""
PART_NODES: Final[dict[type[exp.Expr], str]] = {
    exp.Year: "year",
    exp.Quarter: "quarter",
    exp.Month: "month",
    exp.Day: "day",
    exp.DayOfMonth: "day",
}
WIDE_NUMBERS: Final = {
    **dict.fromkeys(["INTEGER", "BIGINT", "DECIMAL(18,0)"], "integer"),
    "DECIMAL(38,0)": "wide",
    "DOUBLE": "double",
}
"""The kind of each type that can represent every part of a date."""


def numbering_of[T: Hashable](
    node: exp.Expr, part_of: Callable[[exp.Expr], tuple[str, T] | None]
) -> tuple[str, T] | None:
    """Return the key in `NUMBERINGS` of the sum `node` and the time that it numbers, or None.

    `part_of` returns the name of the date part that an expression computes, and its time.
    """
    factors, times = {}, set()
    for factor, term in map(factored, _terms(node)):
        if (found := part_of(term)) is None or found[0] in factors:
            return None
        factors[found[0]] = factor
        times.add(found[1])
    key = next((key for key, known in NUMBERINGS.items() if known == factors), None)
    return (key, times.pop()) if key and len(times) == 1 else None


def number_of(key: str, at: int) -> int:
    """Return the number of the day of `at`, which is in microseconds since 1970."""
    return _number(key, calendar_day(at))


def first_day_from(least: Fraction) -> int:
    """Return the first instant whose number in the format `DAYS` is at least `least`.

    Raises:
        ValueError: Unless that instant and the one before it are in the years 1 to 9999.
    """
    days, whole = range(date.max.toordinal() + 1), math.ceil(least)
    first = bisect_left(days, whole, 1, key=lambda day: _number(DAYS, date.fromordinal(day)))
    if first in {1, len(days)}:
        raise ValueError
    return microseconds_of(date.fromordinal(first))


def _number(key: str, day: date) -> int:
    factor = NUMBERINGS[key].get
    if factor("isoyear"):
        year, week, _ = day.isocalendar()
        return factor("isoyear", 0) * year + factor("week", 0) * week
    months = factor("month", 0) * day.month + factor("quarter", 0) * ((day.month + 2) // 3)
    return factor("year", 0) * day.year + months + factor("day", 0) * day.day


def _terms(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the terms of `a + b + c`, starting with the last."""
    while isinstance(node := unparenthesized(node), exp.Add):
        yield node.expression
        node = node.this
    yield node


def factored(term: exp.Expr) -> tuple[Value, exp.Expr]:
    """Split a product with a constant that has no decimal places into its two factors."""
    if isinstance(term := unparenthesized(term), exp.Mul):
        for one, other in permutations([term.expression, term.this]):
            factor = constant_of(one)
            if factor and factor.kind in {"integer", "decimal"} and "." not in str(factor.value):
                return factor.value, other
    return 1, term

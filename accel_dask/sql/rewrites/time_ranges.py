"""Turns a condition on a function of a time column into a range of the column itself.

`(ts AT TIME ZONE 'Europe/Paris')::DATE = DATE '2026-03-01'`, `now() - ts < INTERVAL 1 DAY` and
`epoch(ts) >= 1772323200` all become comparisons of `ts` with constants. Those prune shards, select
the buckets of a rollup, and let DuckDB skip row groups. See `monotonic` for the functions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from datetime import datetime
from fractions import Fraction
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.nodes import has_only, unparenthesized
from accel_dask.sql.constants import (
    DATE,
    DAY_MICROSECONDS,
    ORDERED_FORMATS,
    TIMES,
    Constant,
    Evaluator,
    instant_of,
    is_in_calendar,
    ranges_for,
    rounded_up,
)
from accel_dask.sql.rewrites.monotonic import EPSILON, INTERVAL, Inverter, Step, number_as
from accel_dask.sql.tree import Values

Term = tuple[str, Constant]
"""An operator, and the time that it compares a column with."""
_Numbers = Callable[[Sequence[Constant]], Sequence[int | Fraction]]
"""Converts the constants of a comparison. It raises ValueError if it is not sure."""

_LIMITS: Final[dict[type[exp.Expr], tuple[tuple[bool, int, Fraction], ...]]] = {
    exp.GTE: ((True, 0, -EPSILON),),
    exp.GT: ((True, 0, EPSILON),),
    exp.LT: ((False, 0, -EPSILON),),
    exp.LTE: ((False, 0, EPSILON),),
    exp.EQ: ((True, 0, -EPSILON), (False, 0, EPSILON)),
    exp.Between: ((True, 0, -EPSILON), (False, 1, EPSILON)),
}
"""The range that each comparison selects. A limit consists of whether it is the lower one, the
index of a constant, and the distance of the threshold from that constant.
"""
COMPARISONS: Final = tuple(_LIMITS)
_MIRRORED: Final[dict[type[exp.Expr], type[exp.Expr]]] = {
    exp.GTE: exp.LTE,
    exp.GT: exp.LT,
    exp.LT: exp.GT,
    exp.LTE: exp.GTE,
}
_MONTH: Final = 30 * DAY_MICROSECONDS
"""The length of a month in a comparison of intervals."""


class TimeFunction(NamedTuple):
    """A monotonic function of a time column."""

    column: exp.Column
    kind: str
    """The kind of the column."""
    steps: Sequence[Step]
    """The operations, from the outside in."""
    numbers: _Numbers

    @property
    def is_total(self) -> bool:
        """Whether `terms` is also right if the column has times outside `ORDINARY_TIMES`."""
        return all(step.is_total for step in self.steps)

    def terms(
        self, comparison: exp.Expr, operand: exp.Expr, constants: Sequence[Evaluator]
    ) -> Callable[[Values], list[Term] | None]:
        """Compile `comparison`, which compares this function, `operand`, with `constants`.

        The result returns the equivalent conditions on the column, or None if there are none.
        """
        kind = type(comparison)
        limits = _LIMITS[kind if comparison.this is operand else _MIRRORED.get(kind, kind)]
        is_decreasing = sum(step.is_decreasing for step in self.steps) % 2 == 1
        inverses = [step.inverse for step in self.steps]
        return partial(_terms, self.kind, self.numbers, inverses, is_decreasing, limits, constants)


def time_function(node: exp.Expr, inverter: Inverter) -> TimeFunction | None:
    """Analyze `node`. Return None unless it is worth replacing with its only column."""
    columns = [*node.find_all(exp.Column)]
    if not columns or any(other != columns[0] for other in columns):
        return None
    kind, outer = inverter.kind(node), list[Step]()
    numbers: _Numbers = partial(_numbers, kind)
    if not kind:
        guard = (
            inverter.guard(node) if isinstance(node := unparenthesized(node), exp.Case) else None
        )
        call = unparenthesized(guard.operand) if guard else node
        is_format = isinstance(call, exp.TimeToStr) and has_only(call, "this", "format")
        pattern = call.args["format"].name if is_format and call.args["format"].is_string else ""
        if pattern not in ORDERED_FORMATS or inverter.kind(call.this) not in TIMES:
            return None
        formatting = Step(call.this, partial(_before_format, ORDERED_FORMATS[pattern]))
        node, outer = call.this, [*filter(None, [guard]), formatting]
        numbers = partial(_parsed_times, pattern)
    inner = inverter.steps(node)
    if inner is None or not any(step.is_costly for step in (*outer, *inner)):
        return None
    column = unparenthesized(inner[-1].operand if inner else node)
    assert isinstance(column, exp.Column)
    return TimeFunction(column, inverter.kind(column), (*outer, *inner), numbers)


def _before_format(unit: str, threshold: Fraction, _: Values) -> Fraction:
    return rounded_up(math.ceil(threshold), unit) - EPSILON


def _parsed_times(pattern: str, constants: Sequence[Constant]) -> list[int]:
    times = [datetime.strptime(str(one.value), pattern) for one in constants]  # noqa: DTZ007
    strings = [one.value for one in constants if one.kind in {"string", "text"}]
    if [time.strftime(pattern) for time in times] != strings:
        raise ValueError
    return [*map(instant_of, times)]


def _numbers(kind: str, constants: Sequence[Constant]) -> Sequence[int | Fraction]:
    if kind in TIMES:
        if ranges := ranges_for(kind, 0, constants):
            return [int(low) for low, _ in ranges]
        raise ValueError
    return [_length(one) if kind == INTERVAL else number_as(kind, one) for one in constants]


def _length(interval: Constant) -> int:
    """Return the microseconds of an interval whose parts have the same sign."""
    if interval.kind != INTERVAL:
        raise ValueError
    length, days = int(interval.value), interval.days * DAY_MICROSECONDS
    parts = interval.months, days, length - days
    if min(parts) < 0 < max(parts):
        raise ValueError
    return interval.months * _MONTH + length


def _terms(
    kind: str,
    numbers: _Numbers,
    inverses: Sequence[Callable[[Fraction, Values], Fraction]],
    is_decreasing: bool,
    limits: Sequence[tuple[bool, int, Fraction]],
    constants: Sequence[Evaluator],
    values: Values,
) -> list[Term] | None:
    known = [constant for evaluate in constants if (constant := evaluate(values))]
    terms = []
    try:
        compared = numbers(known) if len(known) == len(constants) else ()
        for is_lower, index, distance in limits if compared else ():
            threshold = compared[index] + distance
            for inverse in inverses:
                threshold = inverse(threshold, values)
            at = math.ceil(threshold)
            at += -at % DAY_MICROSECONDS if kind == DATE else 0
            if not is_in_calendar(at):
                return None
            terms.append((">=" if is_lower is not is_decreasing else "<", Constant(kind, at)))
    except (ValueError, ArithmeticError):
        return None
    return sorted(terms, reverse=True) or None

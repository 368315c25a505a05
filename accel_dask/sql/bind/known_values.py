"""Finds the range of an expression over constants, a series or a VALUES list."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from itertools import product
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.identity import identity
from accel_dask.sql.bind.result_columns import unnested_time
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import (
    DATE,
    DAY_MICROSECONDS,
    TIMES,
    TIMESTAMP,
    TIMESTAMPTZ,
    Constant,
    Evaluator,
    calendar_day,
    conversion_of,
    evaluator,
    is_constant,
    is_in_calendar,
    operation_of,
    truncated,
    units_later,
)
from accel_dask.sql.frontends.duckdb.sized_calls import is_series
from accel_dask.sql.functions.table import names_of
from accel_dask.sql.nodes import has_only, unparenthesized
from accel_dask.sql.tree import ParsedQuery, Values, called, parameter_of

Bounds = Sequence[Constant]
"""Two values that enclose all others apart from NULL, a single value, or nothing if unknown."""
_Compiled = Callable[[Values], Bounds]

_MAX_STEPS: Final = 500
"""The most operations in one run of a statement. CTEs can repeat one exponentially often."""
_MAX_INTERVALS: Final = 8
_KINDS: Final = TIMES | {"integer", "interval"}
_MONOTONIC_NODES: Final = (exp.Add, exp.Sub, exp.Mul, exp.Cast, exp.Interval)
_MONOTONIC_CALLS: Final = names_of("date", "date_add", "date_trunc", "to_days", "to_hours")
"""These operations also return NULL for a NULL, so the padding of an outer join adds no value."""
_DAYS_IN_EVERY_MONTH: Final = 28
_UNKNOWN: Final = (ValueError, ArithmeticError, RecursionError)


def assumed[T: Hashable](
    parsed: ParsedQuery, node: exp.Expr, function: Callable[..., T | None], *arguments: Hashable
) -> T | None:
    """Return `function(value, *arguments)` for the value of `node`, or None if that is unknown.

    If `node` has parameters, the result becomes one of the statement's `Assumptions`.
    """
    evaluate, assumptions = evaluator(node), parsed.assumptions

    def compute(values: Values) -> T | None:
        value = evaluate(values)
        return None if value is None else function(value, *arguments)

    numbers = [n for n in map(parameter_of, node.find_all(exp.Literal)) if n is not None]
    if not numbers or max(numbers) >= len(assumptions.examples) or not is_constant(node):
        return compute(())
    return assumptions.assume(compute, (identity(node, None), function, arguments))


def kind_of_constant(value: Constant) -> str:
    return value.kind


def series_in(node: exp.Expr) -> exp.Expr | None:
    """Return the call of `range` or `generate_series` whose values `node` returns as rows."""
    has_rows = type(node) is exp.Table or (type(node) is exp.Explode and has_only(node, "this"))
    return node.this if has_rows and is_series(node.this) else None


def series_arguments(call: exp.Expr) -> list[exp.Expr]:
    """Return the start, the stop and the step of a series."""
    given, (zero, one) = call.expressions, map(exp.Literal.number, (0, 1))
    start, stop, step = (zero, given[0], one) if len(given) == 1 else (*given, one)[:3]
    if step.is_string:
        step = exp.Cast(this=step.copy(), to=exp.DataType(this=exp.DType.INTERVAL))
    return [start, stop, step]


def definitions_of(column: exp.Expr, names: Names) -> Sequence[exp.Expr]:
    """Return the expressions or series from which `column` has all its values, if known."""
    is_resolved = isinstance(column, exp.Column) and names.bindings.is_complete
    key = names.bindings.find(column) if is_resolved else None
    found = key[0].columns.get(key[1]) if key else None
    return (found.expressions or found.generators) if found else ()


class RangeCompiler:
    """Compiles the ranges of the expressions of one statement."""

    def __init__(self, names: Names) -> None:
        self._names, self._left = names, _MAX_STEPS
        self._known: dict[int, tuple[_Compiled, float]] = {}

    def bounds(self, node: exp.Expr) -> _Compiled | None:
        """Return a function that computes the `Bounds` of `node`, unless they depend on rows."""
        try:
            compute, steps = self._compiled(node)
        except RecursionError:
            return None
        if steps > self._left:
            return None
        self._left -= int(steps)
        return partial(_if_known, compute)

    def _compiled(self, node: exp.Expr) -> tuple[_Compiled, float]:
        """Return the function for `node`, and the number of its operations."""
        if id(node) not in self._known:
            compute, steps = self._compile(unparenthesized(node))
            fixed = _if_known(compute, ()) if steps < math.inf else ()
            self._known[id(node)] = (lambda _: fixed, 0) if fixed else (compute, steps)
        return self._known[id(node)]

    def _compile(self, node: exp.Expr) -> tuple[_Compiled, float]:
        if is_constant(node) and not any(map(changes_zone, node.walk())):
            return partial(_evaluated, [evaluator(node)]), 1
        if conversion := conversion_of(node):
            part, inner = self._compiled(conversion[1])
            return partial(_converted, changes_zone(node) * DAY_MICROSECONDS, part), 1 + inner
        if isinstance(node, exp.Cast) and node.is_type("double") and type(node.parent) is exp.Mul:
            return self._compiled(node.this)  # PostgreSQL multiplies an interval only by a double.
        if call := series_in(node):
            arguments = [*map(evaluator, series_arguments(call))]
            return lambda values: _series(*_evaluated(arguments, values)), len(arguments)
        is_monotonic = isinstance(node, _MONOTONIC_NODES) or called(node) in _MONOTONIC_CALLS
        operation = operation_of(node) if is_monotonic else None
        nodes = operation[1] if operation else self._enclosing(node)
        if not nodes:
            return lambda _: (), math.inf
        parts, steps = zip(*map(self._compiled, nodes), strict=True)
        compute = partial(_applied, operation[0], parts) if operation else partial(_union, parts)
        return compute, 1 + sum(steps)

    def _enclosing(self, node: exp.Expr) -> Sequence[exp.Expr]:
        """Return expressions whose ranges together enclose the values of `node`."""
        match node:
            case _ if time := unnested_time(node):
                return [time]
            case exp.Least(this=exp.Greatest(expressions=[low]), expressions=[high]):
                kind = self._names.type_of(node)
                are_limits = (
                    is_constant(x) and self._names.type_of(x) == kind for x in (low, high)
                )
                # A larger interval can give an earlier time: a month can have fewer than 29 days.
                return [low, high] if kind.is_time and all(are_limits) else ()
            case _:
                return definitions_of(node, self._names)


def changes_zone(node: exp.Expr) -> bool:
    """Return whether `node` converts a time to or from a constant zone other than UTC."""
    return (conversion_of(node) or ("UTC",))[0].upper() != "UTC"


def _converted(margin: int, part: _Compiled, values: Values) -> Bounds:
    """Return the bounds of a conversion to or from a zone whose offsets are at most `margin`."""
    bounds = part(values)
    kind = {TIMESTAMP: TIMESTAMPTZ, TIMESTAMPTZ: TIMESTAMP}.get(bounds[0].kind)
    ends = (int(bounds[0].value) - margin, int(bounds[-1].value) + margin) if kind else ()
    if not kind or not all(map(is_in_calendar, ends)):
        raise ValueError
    return _extremes(Constant(kind, at) for at in ends)


def _if_known(compute: _Compiled, values: Values) -> Bounds:
    try:
        return compute(values)
    except _UNKNOWN:
        return ()


def _evaluated(evaluators: Sequence[Evaluator], values: Values) -> list[Constant]:
    found = [value for one in evaluators if (value := one(values))]
    if len(found) < len(evaluators):
        raise ValueError
    return found


def _union(parts: Sequence[_Compiled], values: Values) -> Bounds:
    found = {one for part in parts for one in part(values)}
    # Months and days have no order, so each interval counts as a bound.
    are_intervals = len(found) <= _MAX_INTERVALS and all(one.kind == "interval" for one in found)
    return [*found] if are_intervals else _extremes(found)


def _applied(
    function: Callable[..., Constant], parts: Sequence[_Compiled], values: Values
) -> Bounds:
    operands = [part(values) for part in parts]
    if any(one.months for bounds in operands for one in bounds):
        operands = [*map(_before_adding_months, operands)]
    return _extremes(function(*corner) for corner in product(*operands))


def _before_adding_months(bounds: Bounds) -> Bounds:
    """Widen `bounds`, because the last days of a month can all move to the same day."""
    if len(bounds) == 1 or (kind := bounds[0].kind) not in TIMES - {DATE}:
        return bounds
    first, last = (int(one.value) for one in bounds)
    if calendar_day(first).day >= _DAYS_IN_EVERY_MONTH:
        first = truncated(first, "day")
    if calendar_day(last).day >= _DAYS_IN_EVERY_MONTH:
        last = truncated(last, "day") + DAY_MICROSECONDS - 1
    return Constant(kind, first), Constant(kind, last)


def _extremes(constants: Iterable[Constant]) -> Bounds:
    found = {*constants}
    kinds = {one.kind for one in found}
    is_unordered = any(one.months for one in found) and any(one.value for one in found)
    if len(kinds) != 1 or kinds - _KINDS or is_unordered:
        raise ValueError
    return sorted({min(found), max(found)})


def _series(start: Constant, stop: Constant, step: Constant) -> Bounds:
    kinds = {start.kind, stop.kind}
    if kinds == {"integer"} == {step.kind}:
        kind, bits = "integer", 64
    elif kinds <= TIMES and step.kind == "interval" and not (step.months and step.value):
        kind, bits = TIMESTAMPTZ if TIMESTAMPTZ in kinds else TIMESTAMP, 0
    else:
        raise ValueError
    first, last = int(start.value), int(stop.value)
    if not step.months:
        last = first + max((last - first) // int(step.value), 0) * int(step.value)
    elif (since := calendar_day(first)).day <= _DAYS_IN_EVERY_MONTH:
        months = 12 * ((until := calendar_day(last)).year - since.year) + until.month - since.month
        last = units_later(first, max(months // step.months, 0) * step.months, "month")
    return _extremes(Constant(kind, at, bits) for at in (first, last))

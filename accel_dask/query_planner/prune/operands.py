"""Finds the functions of a column whose bounds follow from the column's minimum and maximum."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.query_planner.prune.bounds import DIGITS, IF_FINITE, YEAR_PARTS
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.sources import Operand, Step, kind_of
from accel_dask.sql.constants import (
    DATE_TYPES,
    TIME_TYPES,
    Evaluator,
    constant_of,
    conversion_of,
    evaluator,
    is_constant,
    is_plain_type,
)
from accel_dask.sql.date_numbers import NUMBERINGS, PART_NODES, WIDE_NUMBERS, factored, numbering_of
from accel_dask.sql.folding import Folded, Folder, is_conditional, results_of, time_test
from accel_dask.sql.functions.table import EXTRACTIONS
from accel_dask.sql.nodes import has_only, is_cast, unparenthesized
from accel_dask.sql.rewrites.session_zone import unit_of
from accel_dask.sql.tree import called
from accel_dask.sql.types import MAX_DIGITS, Kind, Type

Resolve = Callable[[exp.Column], Operand | None]
"""A function that traces a column reference to the table columns that supply its values.

The function returns None if those columns cannot be determined.
"""
Terms = list[tuple[int, Operand | Evaluator]]
"""The factor of each integer column or constant in a sum."""

_PARTS: Final = frozenset([*YEAR_PARTS, "quarter", "month", "week", "day"])
_FIELD_ORDERS: Final = ("%Y%m%d%H%M%S", "%G%V%u")
"""A format preserves the order of times if its fields are the first ones of such a sequence."""
_MAX_FORMAT: Final = 40
"""The length of the longest format. A route stores two formatted times for each shard."""
_UNITS: Final = frozenset(["year", "quarter", "month", "week", "day", "hour", "minute", "second"])
_WITH_CALENDAR: Final = frozenset(["date", "truncated", "timestamp", "timestamp_ns", "timestamptz"])
_EXACT_DIGITS: Final = {"SMALLINT": 4, "INTEGER": 9, "BIGINT": 18, "DOUBLE": 15}
"""Each of these types can represent every integer with so many digits."""
_MAX_MONTHS: Final = 12
"""The largest shift of a time, as for a fiscal year. Each route stores the bounds of each shift."""
_MAX_SUM_DEPTH: Final = 4
SAME: Final = ("same",)
"""A conversion that changes the type of a time, but not its value."""


def operand_of(node: exp.Expr, resolve: Resolve) -> Operand | None:
    """Return the `Operand` for a column or a function of a column, or None for anything else."""
    if isinstance(node, exp.Paren):
        return operand_of(node.this, resolve)
    if isinstance(node, exp.Column):
        return resolve(node)
    if is_conditional(node):
        return _guarded(node, resolve)
    found = _step_of(node)
    if found is None:
        return (_sum_of_parts if isinstance(node, exp.Add) else _converted)(node, resolve)
    step, kind, inner_node = found
    inner = operand_of(inner_node, resolve)
    if inner is None or inner.kind not in _WITH_CALENDAR:
        return None
    if inner.kind == "timestamp_ns":
        if conversion_of(node) or _shift_of_time(node):
            return None  # The result has nanoseconds too, which the steps do not expect.
        step = ("rounded",) if step == SAME else step
    return inner if inner.kind == kind == "date" else _applied(step, kind, inner)


def terms_of(node: exp.Expr, resolve: Resolve, factor: int = 1, depth: int = 0) -> Terms:
    """Return the terms of `factor * node`, or none unless `node` is a short sum of multiples."""
    if is_constant(node := unparenthesized(node)):
        return [(factor, evaluator(node))]
    if operand := operand_of(node, resolve):
        return [(factor, operand)] if operand.kind == "integer" else []
    if depth >= _MAX_SUM_DEPTH:
        return []
    if isinstance(node, exp.Mul):
        by, other = factored(node)
        is_whole = isinstance(by, int) and other is not node
        return terms_of(other, resolve, factor * int(by), depth + 1) if is_whole else []
    sign = factor * (isinstance(node, exp.Add) - isinstance(node, exp.Sub))
    left = terms_of(node.this, resolve, factor, depth + 1) if sign else []
    right = terms_of(node.expression, resolve, sign, depth + 1) if sign and left else []
    return right and left + right


def _converted(node: exp.Expr, resolve: Resolve) -> Operand | None:
    """Return the operand for a time as a string, or for a number as another type."""
    to, is_format = _cast_type(node), isinstance(node, exp.TimeToStr)
    is_trunc = called(node) == "trunc" and has_only(node, "this")
    if (inner := operand_of(node.this, resolve) if to or is_format or is_trunc else None) is None:
        return None
    if inner.kind not in _WITH_CALENDAR:
        kind = inner.kind if is_trunc else WIDE_NUMBERS.get(to)
        if kind and to and (number := _formatted_number(inner)):
            return number._replace(kind=kind)
        is_part = any(step[0] in _PARTS for step in inner.steps)
        if kind and is_part:
            return inner._replace(kind=kind, scale=0)
        return _exactly_cast(inner, declared_type(node.args["to"])) if to else None
    if is_format and has_only(node, "this", "format") and node.args["format"].is_string:
        pattern = node.args["format"].name
    else:
        pattern = "%Y-%m-%d" if (inner.kind, to) == ("date", "VARCHAR") else ""
    return _applied(("format", pattern), "text", inner) if _is_ordered(pattern) else None


def _is_ordered(pattern: str) -> bool:
    """Return whether the format `pattern` is plain and preserves the order of times."""
    if len(pattern) > _MAX_FORMAT or not (pattern.isascii() and pattern.isprintable()):
        return False
    fields = "".join(f"%{piece[:1]}" for piece in pattern.split("%")[1:])
    return fields[-1:].isalpha() and any(order.startswith(fields) for order in _FIELD_ORDERS)


def _exactly_cast(inner: Operand, to: Type) -> Operand | None:
    """Return the operand for a cast of a number that rounds nothing, although it can overflow."""
    digits = to.precision - to.scale if to.kind is Kind.DECIMAL else _EXACT_DIGITS.get(to.name)
    if digits is None or not 0 <= digits <= MAX_DIGITS:  # DuckDB has not yet checked the type.
        return None
    if inner.kind not in {"integer", "decimal"} or inner.scale > to.scale:
        return None
    return Operand(inner.places, kind_of(to), to.scale, (*inner.steps, (DIGITS, str(digits))))


def _formatted_number(text: Operand) -> Operand | None:
    """Return the operand for the number in a string such as `strftime(t, '%Y%m')`."""
    match [*filter(IF_FINITE.__ne__, text.steps)]:
        case (*time, ("format", pattern)) if pattern in NUMBERINGS:
            return text._replace(steps=(*time, ("number", pattern), IF_FINITE))
    return None


def _sum_of_parts(node: exp.Expr, resolve: Resolve) -> Operand | None:
    """Return the operand for a sum such as `year(t) * 100 + month(t)`; see `NUMBERINGS`."""

    def part_of(term: exp.Expr) -> tuple[str, Operand] | None:
        if (one := operand_of(term, resolve)) is None:
            return None
        *time, (part, *_) = [*filter(IF_FINITE.__ne__, one.steps)] or [SAME]
        # The steps do not tell one time zone from another.
        return None if ("zone",) in time else (part, one._replace(steps=tuple(time)))

    if (found := numbering_of(node, part_of)) is None:
        return None
    key, operand = found
    return operand._replace(steps=(*operand.steps, ("number", key), IF_FINITE))


def _applied(step: Step, kind: str, inner: Operand) -> Operand:
    return Operand(inner.places, kind, 0, (*filter(SAME.__ne__, inner.steps), step))


def _cast_type(node: exp.Expr) -> str:
    """Return the name of the type to which `node` casts its operand, or '' if it is no cast."""
    return declared_type(node.args["to"]).name if is_cast(node) else ""


def _guarded(node: exp.Expr, resolve: Resolve) -> Operand | None:
    """Return the operand for a function of a time that has special cases for infinity or NULL."""
    value = Folder(partial(_assumed, None)).fold(node)
    results = [one for one in results_of(node) if not isinstance(one, exp.Null)]
    others = [one for one in results if one is not value]
    if not isinstance(value, exp.Expr) or value is node or len(others) == len(results):
        return None
    times = [value, *(test.time for test in map(time_test, node.walk()) if test)]
    columns = {column for time in times for column in time.find_all(exp.Column)}
    column = resolve(columns.pop()) if len(columns) == 1 else None
    operand = operand_of(value, resolve) if column and column.kind in _WITH_CALENDAR else None
    if operand is None or Folder(partial(_assumed, value)).fold(node) is not None:
        return None
    # Another result could change the type in which the value is compared.
    kinds = {"text" if x.is_string else WIDE_NUMBERS.get(_cast_type(x)) for x in others}
    return operand._replace(steps=(*operand.steps, IF_FINITE)) if kinds <= {operand.kind} else None


def _assumed(null: exp.Expr | None, node: exp.Expr) -> Folded:
    """Return what `node` is if the time column is finite, or else if it and `null` are NULL."""
    if (test := time_test(node)) is None:
        return None if node is null else node
    time = unparenthesized(test.time)
    if isinstance(time, exp.DateTrunc | exp.TimestampTrunc) and unit_of(time):
        time = unparenthesized(time.this)
    while found := _step_of(time):
        time = unparenthesized(found[2])
    if not isinstance(time, exp.Column):
        return node
    return test.if_finite if null is None else test.if_null


def _cast_of_time(node: exp.Expr) -> tuple[Step, str, exp.Expr] | None:
    if is_cast(node):
        if is_plain_type(node.args["to"], DATE_TYPES):
            return ("trunc", "day"), "date", node.this
        if is_plain_type(node.args["to"], TIME_TYPES):
            return SAME, "timestamp", node.this
    elif called(node) == "date" and len(arguments := [*node.iter_expressions()]) == 1:
        return ("trunc", "day"), "date", arguments[0]
    return None


def _shift_of_time(node: exp.Expr) -> tuple[Step, str, exp.Expr] | None:
    by = constant_of(node.expression) if isinstance(node, exp.Add | exp.Sub) else None
    if by is None or by.value or by.days or not 0 < abs(by.months) <= _MAX_MONTHS:
        return None
    months = by.months if isinstance(node, exp.Add) else -by.months
    # Like a truncated time, the result is a timestamp with or without a time zone.
    return ("add months", str(months)), "truncated", node.this


def _step_of(node: exp.Expr) -> tuple[Step, str, exp.Expr] | None:
    """Split a date function call such as `year(d)` into (function, kind of result, argument).

    Return None if shard pruning does not support the function.
    """
    match node:
        case _ if found := _cast_of_time(node) or _shift_of_time(node):
            return found
        case _ if conversion := conversion_of(node):
            return (
                ("same" if conversion[0].upper() == "UTC" else "zone",),
                "timestamp",
                conversion[1],
            )
        case exp.TimestampTrunc() | exp.DateTrunc() if has_only(node, "this", "unit"):
            unit = unit_of(node)
            if unit in _UNITS:
                return ("trunc", unit), "truncated", node.this
        case exp.Extract() if has_only(node, "this", "expression"):
            part = unit_of(node)
            if part in _PARTS:
                return (part,), "integer", node.expression
        case exp.Anonymous() if called(node) in EXTRACTIONS:
            arguments = node.expressions
            part = unit_of(node) if len(arguments) == 2 else ""
            if part in _PARTS:
                return (part,), "integer", arguments[1]
        case _ if type(node) in PART_NODES and has_only(node, "this"):
            return (PART_NODES[type(node)],), "integer", node.this
        case _ if called(node) in _PARTS and len(arguments := [*node.iter_expressions()]) == 1:
            return (called(node),), "integer", arguments[0]
    return None

"""Finds the constants that a time column is compared with, and computes their values."""

from __future__ import annotations

import math
from functools import partial
from typing import NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.unix_times import UNIX_TYPES
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import kind_of
from accel_dask.sql.constants import (
    DAY_MICROSECONDS,
    TIME_TYPES,
    TIMES,
    Evaluator,
    conversion_of,
    evaluator,
    is_constant,
    is_plain_type,
    ranges_for,
)
from accel_dask.sql.nodes import has_only, oriented, outermost
from accel_dask.sql.printers.duckdb import SplicedText, parameter_edits
from accel_dask.sql.rewrites.monotonic import LIMITS
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Values
from accel_dask.sql.types import TIMESTAMP, TIMESTAMPTZ, UNKNOWN, Type


class _Operand(NamedTuple):
    """A constant expression, compiled to compute its value and to print its SQL."""

    node: exp.Expr
    value: Evaluator
    sql: SqlTemplate


class Limit(NamedTuple):
    """A constant expression that a time column is compared with."""

    is_after: bool
    """Whether the comparison changes its result just after the constant, rather than at it.

    For a column `t` and a constant `c`, this is True for `t <= c` and `t > c`. It is False for `t <
    c` and `t >= c`.
    """
    is_lower: bool | None
    """True if the constant is the start of the query's time range, and False if it is the end.

    It is None unless the comparison is the WHERE clause or one of its AND terms. Elsewhere, such as
    under OR, the comparison does not restrict the rows that the query reads.
    """
    operands: tuple[_Operand, ...]
    """The constant, followed by the other end of a BETWEEN, whose type affects the comparison."""


def first_beyond(kind: str, limit: Limit, values: Values) -> int | None:
    """Return the earliest time at which the comparison with `limit` changes its result.

    For example, on a DATE column, this is March 1 for `d < '2025-03-01'`, and March 2 for `d <=
    '2025-03-01'`. The time is always a value that the column's `kind` of type can represent. Return
    None if the limit cannot be computed.
    """
    known = [constant for operand in limit.operands if (constant := operand.value(values))]
    ranges = ranges_for(kind, 0, known) if len(known) == len(limit.operands) else None
    if not ranges:
        return None
    if kind == "integer":
        low, high = ranges[0]
        if isinstance(low, str) or low != high:
            return None
        return math.floor(low) + 1 if limit.is_after else math.ceil(low)
    at = int(ranges[0][0])
    step = DAY_MICROSECONDS if kind == "date" else 1
    return at - at % step + (step if limit.is_after or at % step else 0)


def limits_of(column: exp.Column, text: SplicedText, names: Names) -> tuple[Limit, ...] | None:
    """Return the constants that `column` is compared with.

    Return None if `column` is not the operand of a range comparison with constants.
    """
    node: exp.Expr = column
    is_unix = names.type_of(column).name in UNIX_TYPES
    keeps_value = _keeps_integer if is_unix else _keeps_time
    while node.parent is not None and keeps_value(node.parent):
        node = node.parent
    comparison = node.parent
    ends: list[tuple[bool, bool, tuple[exp.Expr, ...]]]
    if isinstance(comparison, exp.Between) and has_only(comparison, "this", "low", "high"):
        low, high = comparison.args["low"], comparison.args["high"]
        ends = [(False, True, (low, high)), (True, False, (high, low))]
    elif isinstance(comparison, exp.LT | exp.LTE | exp.GT | exp.GTE):
        (end,) = LIMITS[oriented(comparison, node)]
        other = comparison.expression if comparison.this is node else comparison.this
        ends = [(end.is_after, end.is_lower, (other,))]
    else:
        return None
    if not all(is_constant(nodes[0]) and text.span(nodes[0]) for _, _, nodes in ends):
        return None
    # A string or a parameter is read as the type of the cast, instead of the column's.
    constants, cast = [nodes[0] for _, _, nodes in ends], UNKNOWN
    kinds = {kind_of(names.type_of(one)) for one in constants}
    if node.unnest() is not column and not kinds <= ({"double"} if is_unix else TIMES):
        cast = names.type_of(node)
        if cast not in {TIMESTAMP, TIMESTAMPTZ} or not all(one.is_string for one in constants):
            return None
    clause = outermost(comparison, exp.And, exp.Paren).parent
    filters = isinstance(clause, exp.Where) and isinstance(clause.parent, exp.Select)
    printer = SplicedText(text.parsed, parameter_edits(text.parsed))
    operand = partial(_operand, text=printer, cast=cast)
    return tuple(
        Limit(is_after, is_lower if filters else None, tuple(map(operand, nodes)))
        for is_after, is_lower, nodes in ends
    )


def _keeps_time(node: exp.Expr) -> bool:
    """Return whether `node` changes at most the type of a time, given that executors run in UTC."""
    if isinstance(node, exp.Cast):
        return is_plain_type(node.to, TIME_TYPES)
    zone, _ = conversion_of(node) or ("", None)
    return zone.upper() == "UTC" or isinstance(node, exp.Paren)


def _keeps_integer(node: exp.Expr) -> bool:
    """Return whether `node` does no more to an integer than a comparison with a DOUBLE does."""
    is_cast = isinstance(node, exp.Cast) and node.to.this is exp.DType.DOUBLE
    return is_cast or isinstance(node, exp.Paren)


def _operand(node: exp.Expr, text: SplicedText, cast: Type) -> _Operand:
    """Compile a constant, which is converted to the type `cast` if that is known."""
    span = text.span(node)
    assert span is not None
    value, sql = node, text.cut(*span)
    if cast:
        value, sql = exp.cast(node, cast.name, dialect="duckdb"), f"CAST({sql} AS {cast})"
    return _Operand(node, evaluator(value), SqlTemplate.parse(sql))

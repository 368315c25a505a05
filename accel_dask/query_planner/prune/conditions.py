"""Converts a query's conditions into column predicates for shard pruning.

An expression becomes UNKNOWN unless its meaning is certain. This module performs no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.model.sort_keys import COLLATOR, SORT_KEY, leading_weights
from accel_dask.query_planner.prune.predicates import (
    FALSE,
    NULL,
    TRUE,
    UNKNOWN,
    And,
    CollatedMatch,
    Comparison,
    IsNull,
    IsTruth,
    Known,
    Membership,
    Not,
    Or,
    Predicate,
    Prefix,
)
from accel_dask.sql.bind.nodes import flat, has_only
from accel_dask.sql.bind.sources import Operand, Step
from accel_dask.sql.constants import (
    DATE_TYPES,
    TIMESTAMP_TYPES,
    Constant,
    Range,
    constant_of,
    is_plain_type,
    ranges_for,
)
from accel_dask.sql.frontends.duckdb.sized_calls import called

Resolve = Callable[[exp.Column], Operand | None]
"""A function that traces a column reference to the table columns that supply its values.

The function returns None if those columns cannot be determined.
"""

OPERATORS: Final[dict[type[exp.Expr], str]] = {
    exp.EQ: "=",
    exp.NEQ: "<>",
    exp.LT: "<",
    exp.LTE: "<=",
    exp.GT: ">",
    exp.GTE: ">=",
}
_MATCHES: Final[dict[type[exp.Expr], str]] = {
    **{kind: operator for kind, operator in OPERATORS.items() if operator != "<>"},
    exp.In: "=",
    exp.Like: "=",
    exp.Between: "BETWEEN",
}
_WILD: Final = re.compile(r"[%_\\]")
_MAX_PREFIX: Final = 64
_MAX_PREFIXES: Final = 100
FLIPPED: Final = {"=": "=", "<>": "<>", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


def predicate_of(node: exp.Expr, resolve: Resolve) -> Predicate:
    """Convert the SQL condition `node` to a `Predicate` for testing against shard statistics."""
    if type(node) in _MATCHES and _unfolded(node.this) is not node.this:
        return _collated_match(node, resolve)
    convert = _CONVERSIONS.get(type(node))
    return UNKNOWN if convert is None else convert(node, resolve)


def _collated_match(node: exp.Expr, resolve: Resolve) -> Predicate:
    """Convert a condition such as `lower(column) = 'a'`, which ignores case, to a `Predicate`."""
    operand = operand_of(_unfolded(node.this), resolve)
    is_plain = has_only(node, "this", "expression", "expressions", "low", "high")
    others = [part for part in node.iter_expressions() if part is not node.this]
    if not is_plain or operand is None or operand.kind != "text":
        return UNKNOWN
    has_keys = _is_sort_key(node.this)
    if not 0 < len(others) <= _MAX_PREFIXES or any(_is_sort_key(x) != has_keys for x in others):
        return UNKNOWN
    starts = []
    for other in others:
        constant = constant_of(_unfolded(other))
        if constant is None or constant.kind != "string":
            return UNKNOWN
        text = str(constant.value)[:_MAX_PREFIX]
        starts.append(leading_weights(_WILD.split(text)[0] if isinstance(node, exp.Like) else text))
    operator = _MATCHES[type(node)]
    if operator == "=" and not (has_keys and isinstance(node, exp.Like)):
        return CollatedMatch(operand, operator, tuple(starts))
    if not has_keys or isinstance(node, exp.Like):
        return UNKNOWN
    operators = [{"low": ">=", "high": "<="}.get(x.arg_key or "", operator) for x in others]
    pairs = zip(operators, starts, strict=True)
    return And(tuple(CollatedMatch(operand, one, (start,)) for one, start in pairs))


def _is_sort_key(node: exp.Expr) -> bool:
    return called(node) == SORT_KEY and node.expressions[1:] == [exp.Literal.string(COLLATOR)]


def _unfolded(node: exp.Expr) -> exp.Expr:
    """Remove the calls around `node` that preserve the weights of its leading ASCII characters."""
    if _is_sort_key(node):
        node = node.expressions[0]
    while True:
        if isinstance(node, exp.Lower) and has_only(node, "this"):
            node = node.this
        elif called(node) == "strip_accents" and len(node.expressions) == 1:
            node = node.expressions[0]
        elif isinstance(node, exp.Replace) and _starts_outside_ascii(node.expression):
            node = node.this
        else:
            return node


def _starts_outside_ascii(node: exp.Expr) -> bool:
    return node.is_string and not node.name[:1].isascii()


def _and(node: exp.Expr, resolve: Resolve) -> Predicate:
    parts = flat(node, exp.And)
    return UNKNOWN if parts == [node] else And(tuple(predicate_of(p, resolve) for p in parts))


def _or(node: exp.Expr, resolve: Resolve) -> Predicate:
    parts = flat(node, exp.Or)
    return UNKNOWN if parts == [node] else Or(tuple(predicate_of(p, resolve) for p in parts))


def _paren(node: exp.Expr, resolve: Resolve) -> Predicate:
    return predicate_of(node.this, resolve)


def _not(node: exp.Expr, resolve: Resolve) -> Predicate:
    return Not(predicate_of(node.this, resolve)) if has_only(node, "this") else UNKNOWN


def _boolean(node: exp.Expr, resolve: Resolve) -> Predicate:  # noqa: ARG001 - a conversion
    return Known(TRUE if node.this else FALSE)


def _null(node: exp.Expr, resolve: Resolve) -> Predicate:  # noqa: ARG001 - a conversion
    return Known(NULL)


def _column(node: exp.Expr, resolve: Resolve) -> Predicate:
    assert isinstance(node, exp.Column)
    operand = resolve(node)
    if operand is None or operand.kind != "boolean":
        return UNKNOWN
    return Comparison(operand, "=", Range(1, 1))


def _comparison(node: exp.Expr, resolve: Resolve) -> Predicate:
    if not has_only(node, "this", "expression"):
        return UNKNOWN
    operator = OPERATORS[type(node)]
    left, right = constant_of(node.this), constant_of(node.expression)
    if left is not None and right is not None:
        return _constants_compared(operator, left, right)
    if right is not None:
        return _compared(operand_of(node.this, resolve), operator, [right])
    if left is not None:
        return _compared(operand_of(node.expression, resolve), FLIPPED[operator], [left])
    return UNKNOWN


def _constants_compared(operator: str, left: Constant, right: Constant) -> Predicate:
    """Evaluate a comparison of two constants, such as `1 = 0`.

    Tools send such a condition to get a table's columns without any rows.
    """
    if left.kind != "integer" or right.kind != "integer" or operator not in {"=", "<>"}:
        return UNKNOWN
    return Known(TRUE if (left.value == right.value) is (operator == "=") else FALSE)


def _compared(operand: Operand | None, operator: str, constants: list[Constant]) -> Predicate:
    """Return the predicate `operand <operator> constants[0]`.

    The other elements of `constants`, such as the other end of a BETWEEN, are not compared with
    `operand`. They only help to determine the type to which DuckDB converts both sides.
    """
    if operand is None:
        return UNKNOWN
    if constants[0].kind == "null":
        return Known(NULL)
    ranges = ranges_for(operand.kind, operand.scale, [c for c in constants if c.kind != "null"])
    if ranges is None:
        return UNKNOWN
    if operator == "<>":
        return Not(Comparison(operand, "=", ranges[0]))
    return Comparison(operand, operator, ranges[0])


def _between(node: exp.Expr, resolve: Resolve) -> Predicate:
    if not has_only(node, "this", "low", "high"):
        return UNKNOWN
    # All three operands are converted to one type, so all of them must be recognized.
    low, high = constant_of(node.args["low"]), constant_of(node.args["high"])
    subject = constant_of(node.this)
    if subject is not None:  # DATE '...' BETWEEN first_day AND last_day
        if low is not None or high is not None:
            return UNKNOWN
        first, last = (operand_of(node.args[name], resolve) for name in ("low", "high"))
        if first is None or last is None or first.kind != last.kind:
            return UNKNOWN
        return And((_compared(first, "<=", [subject]), _compared(last, ">=", [subject])))
    operand = operand_of(node.this, resolve)
    if low is None or high is None:
        return UNKNOWN
    return And((_compared(operand, ">=", [low, high]), _compared(operand, "<=", [high, low])))


def _in(node: exp.Expr, resolve: Resolve) -> Predicate:
    if not has_only(node, "this", "expressions"):
        return UNKNOWN
    operand = operand_of(node.this, resolve)
    if operand is None:
        return UNKNOWN
    constants: list[Constant] = []
    for element in node.expressions:
        constant = constant_of(element)
        if constant is None:
            return UNKNOWN
        constants.append(constant)
    values = [constant for constant in constants if constant.kind != "null"]
    ranges = ranges_for(operand.kind, operand.scale, values)
    if ranges is None:
        return UNKNOWN
    ranges.sort()
    return Membership(
        operand,
        tuple(low for low, _ in ranges),
        tuple(high for _, high in ranges),
        has_null=len(values) < len(constants),
    )


def _is(node: exp.Expr, resolve: Resolve) -> Predicate:
    if not has_only(node, "this", "expression"):
        return UNKNOWN
    match node.expression:
        case exp.Null():
            operand = operand_of(node.this, resolve)
            return Known(TRUE | FALSE) if operand is None else IsNull(operand)
        case exp.Boolean():
            truth = TRUE if node.expression.this else FALSE
            return IsTruth(predicate_of(node.this, resolve), truth)
        case _:
            return UNKNOWN


def _like(node: exp.Expr, resolve: Resolve) -> Predicate:
    if not has_only(node, "this", "expression", "negate"):
        return UNKNOWN
    operand = operand_of(node.this, resolve)
    pattern = constant_of(node.expression)
    if operand is None or operand.kind != "text" or pattern is None or pattern.kind != "string":
        return UNKNOWN
    text = str(pattern.value)
    if "\\" in text:
        return UNKNOWN
    predicate: Predicate
    wild = min((text.index(sign) for sign in "%_" if sign in text), default=None)
    if wild is None:
        predicate = Comparison(operand, "=", Range(text, text))
    else:
        predicate = Prefix(operand, text[:wild], is_plain_prefix=text[wild:].strip("%") == "")
    return Not(predicate) if node.args.get("negate") else predicate


def _starts_with(node: exp.Expr, resolve: Resolve) -> Predicate:
    if not has_only(node, "this", "expression"):
        return UNKNOWN
    operand = operand_of(node.this, resolve)
    start = constant_of(node.expression)
    if operand is None or operand.kind != "text" or start is None or start.kind != "string":
        return UNKNOWN
    return Prefix(operand, str(start.value), is_plain_prefix=True)


_CONVERSIONS: Final[dict[type[exp.Expr], Callable[[exp.Expr, Resolve], Predicate]]] = {
    exp.And: _and,
    exp.Or: _or,
    exp.Not: _not,
    exp.Paren: _paren,
    exp.Boolean: _boolean,
    exp.Null: _null,
    exp.Column: _column,
    exp.Between: _between,
    exp.In: _in,
    exp.Is: _is,
    exp.Like: _like,
    exp.StartsWith: _starts_with,
    **dict.fromkeys(OPERATORS, _comparison),
}

_PARTS: Final = frozenset(["year", "quarter", "month", "day"])
_UNITS: Final = frozenset(["year", "quarter", "month", "week", "day", "hour", "minute", "second"])
_PART_NODES: Final[dict[type[exp.Expr], str]] = {
    exp.Year: "year",
    exp.Quarter: "quarter",
    exp.Month: "month",
    exp.Day: "day",
    exp.DayOfMonth: "day",
}
_WITH_CALENDAR: Final = frozenset(["date", "truncated", "timestamp"])


def operand_of(node: exp.Expr, resolve: Resolve) -> Operand | None:
    """Return the `Operand` for a column or a function of a column, or None for anything else."""
    if isinstance(node, exp.Paren):
        return operand_of(node.this, resolve)
    if isinstance(node, exp.Column):
        return resolve(node)
    found = _step_of(node)
    if found is None:
        return None
    step, kind, inner_node = found
    inner = operand_of(inner_node, resolve)
    if inner is None or inner.kind not in _WITH_CALENDAR:
        return None
    return Operand(inner.places, kind, 0, (*inner.steps, step))


def _step_of(node: exp.Expr) -> tuple[Step, str, exp.Expr] | None:
    """Split a date function call such as `year(d)` into (function, kind of result, argument).

    Return None if shard pruning does not support the function.
    """
    match node:
        case exp.Cast() if has_only(node, "this", "to", "safe"):
            if is_plain_type(node.to, DATE_TYPES):
                return ("trunc", "day"), "date", node.this
            if is_plain_type(node.to, TIMESTAMP_TYPES):
                return ("same",), "timestamp", node.this
        case exp.TimestampTrunc() | exp.DateTrunc() if has_only(node, "this", "unit"):
            unit = _word(node.args.get("unit"))
            if unit in _UNITS:
                return ("trunc", unit), "truncated", node.this
        case exp.Extract() if has_only(node, "this", "expression"):
            part = _word(node.this)
            if part in _PARTS:
                return (part,), "integer", node.expression
        case exp.Anonymous() if str(node.this).lower() in {"date_part", "datepart"}:
            arguments = node.expressions
            part = _word(arguments[0]) if len(arguments) == 2 else ""
            if part in _PARTS:
                return (part,), "integer", arguments[1]
        case _ if type(node) in _PART_NODES and has_only(node, "this"):
            return (_PART_NODES[type(node)],), "integer", node.this
    return None


def _word(node: object) -> str:
    """Return the lowercase name of a time unit, which can be written as `DAY` or `'day'`."""
    if isinstance(node, exp.Var | exp.Literal) and isinstance(node.this, str):
        return folded(node.this)
    return ""

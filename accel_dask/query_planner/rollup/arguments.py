"""Converts an expression in a query to the expression of a measure or a dimension."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.measures import syntax
from accel_dask.model.datasets.measures.expressions import typed
from accel_dask.model.datasets.measures.syntax import Expression, UnsupportedExpression
from accel_dask.model.names import quoted_text
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.calls import distinct_argument, plain_arguments, without_filter
from accel_dask.sql.nodes import COMPARISON_SIGNS, has_only
from accel_dask.sql.rewrites.session_zone import unit_of
from accel_dask.sql.templates import marker
from accel_dask.sql.tree import IS_PLUS, called, parameter_of, span_of
from accel_dask.sql.types import BOOLEAN, INTERVAL

_ARITHMETIC: Final[dict[type, str]] = {
    exp.Add: "+", exp.Sub: "-", exp.Mul: "*", exp.Div: "/", exp.IntDiv: "//", exp.Mod: "%",
    exp.DPipe: "||",
}  # fmt: skip
_PREDICATES: Final[dict[type, str]] = COMPARISON_SIGNS | {
    exp.Between: "BETWEEN", exp.In: "IN", exp.Like: "LIKE", exp.ILike: "ILIKE", exp.Is: "IS NULL",
    exp.Glob: "GLOB", exp.NullSafeEQ: "=", exp.NullSafeNEQ: "<>",
}  # fmt: skip
_CONNECTORS: Final[dict[type, str]] = {exp.And: "AND", exp.Or: "OR", exp.Not: "NOT"}
_OPERATORS: Final = _ARITHMETIC | _PREDICATES | _CONNECTORS
_ARROWS: Final[dict[type, str]] = {exp.JSONExtract: "->", exp.JSONExtractScalar: "->>"}

Resolve = Callable[[exp.Expr], Expression]
"""Returns the typed expression for a column reference, or for a node that is treated as one."""


def measure_argument(
    call: exp.Expr, resolve: Resolve, leaves: Container[int] = ()
) -> Expression | None:
    """Return the typed argument of the aggregate `call`, including the condition of its FILTER.

    Return None for `count(*)`. `leaves` has the IDs of the nodes to treat as columns.

    Raises:
        UnsupportedExpression: If the call uses SQL that is not allowed in a measure.
    """
    arguments = plain_arguments(call)
    if arguments is None or len(arguments) > 1:
        raise UnsupportedExpression("it has additional arguments or modifiers")
    argument = _converted(arguments[0], resolve, leaves) if arguments else None
    if isinstance(call, exp.Filter):
        argument = syntax.filtered(argument, _converted(call.expression.this, resolve))
    return argument and typed(syntax.within_limits(argument), lambda column: column)


def distinct_values(call: exp.Expr, resolve: Resolve, leaves: Container[int] = ()) -> Expression:
    """Return the typed `x` of `f(DISTINCT x)`, including the condition of its FILTER.

    Raises:
        UnsupportedExpression: See `measure_argument`.
    """
    node = distinct_argument(without_filter(call))
    assert node is not None
    argument = _converted(node, resolve, leaves)
    if isinstance(call, exp.Filter):
        argument = syntax.filtered(argument, _converted(call.expression.this, resolve))
    return typed(syntax.within_limits(argument), lambda column: column)


def row_expression(node: exp.Expr, resolve: Resolve, leaves: Container[int] = ()) -> Expression:
    """Return the typed form of the scalar expression `node`; see `measure_argument`."""
    return typed(syntax.within_limits(_converted(node, resolve, leaves)), lambda column: column)


def with_markers(node: exp.Expr, resolve: Resolve) -> Expression:
    """Return the untyped form of `node`, in which each parameter is a string with its marker."""
    numbers = {id(one): n for one in node.walk() if (n := parameter_of(one)) is not None}

    def leaf(one: exp.Expr) -> Expression:
        number = numbers.get(id(one))
        return resolve(one) if number is None else Expression("STRING", value=marker(number))

    return syntax.within_limits(_converted(node, leaf, numbers))


def _converted(node: exp.Expr, resolve: Resolve, leaves: Container[int] = ()) -> Expression:  # noqa: C901, PLR0911, PLR0912 - one per node
    def each(*nodes: exp.Expr) -> tuple[Expression, ...]:
        return tuple(_converted(one, resolve, leaves) for one in nodes)

    match node:
        case _ if isinstance(node, exp.Column) or id(node) in leaves:
            return resolve(node)
        case exp.Literal() | exp.Boolean() | exp.Null() if parameter_of(node) is None:
            return _literal(node)
        case exp.Paren() if not node.meta_get(IS_PLUS):
            return _converted(node.this, resolve, leaves)
        case exp.Neg():
            return syntax.negated(*each(node.this))
        case exp.Cast() if type(node) is exp.Cast and has_only(node, "this", "to"):
            return syntax.cast_to(_converted(node.this, resolve, leaves), declared_type(node.to))
        case exp.TryCast() if has_only(node, "this", "to", "safe", "requires_string"):
            return syntax.cast_to(each(node.this)[0], declared_type(node.to), "TRY_CAST")
        case exp.Bracket(expressions=[index]) if span_of(index):
            return Expression(syntax.SUBSCRIPT, each(node.this, index))
        case exp.JSONExtract() | exp.JSONExtractScalar() if not called(node):
            return syntax.call_of(
                syntax.ARROWS[_ARROWS[type(node)]], each(node.this, node.expression)
            )
        case exp.Case():
            arms = each(*(arm.args[key] for arm in node.args["ifs"] for key in ("this", "true")))
            subject = None if node.this is None else _converted(node.this, resolve, leaves)
            return syntax.case_of(subject, arms, *each(node.args.get("default") or exp.Null()))
        case exp.DateDiff(args={"unit": exp.Var(name=unit)}):  # sqlglot reorders the arguments
            part = Expression("STRING", value=quoted_text(unit.lower()))
            return syntax.call_of(called(node), (part, *each(node.expression, node.this)))
        case (
            exp.Extract(expression=time) | exp.DateTrunc(this=time) | exp.TimestampTrunc(this=time)
        ):
            part = Expression("STRING", value=quoted_text(unit_of(node)))
            return syntax.call_of(called(node), (part, *each(time)))
        case exp.Interval(this=exp.Literal() as count) if parameter_of(count) is None:
            return _interval(count.name, node.text("unit"))
        case exp.Interval(this=exp.Literal() as text) if id(text) in leaves and not node.unit:
            return syntax.cast_to(resolve(text), INTERVAL)
        case exp.Func() if called(node):
            return syntax.call_of(called(node), each(*_arguments(node)))
        case _:
            found = Expression(_OPERATORS.get(type(node), ""), each(*_operands(node)))
            if isinstance(node, exp.Is) and isinstance(node.expression, exp.Boolean):
                test = syntax.cast_to(found.operands[0], BOOLEAN), *each(node.expression)
                found = Expression("coalesce", (Expression("=", test), _literal(exp.false())))
            if isinstance(node, exp.NullSafeEQ | exp.NullSafeNEQ):
                nulls = tuple(Expression("IS NULL", (one,)) for one in found.operands)
                found = Expression("coalesce", (found, Expression(found.operator, nulls)))
            return Expression("NOT", (found,)) if node.args.get("negate") else found


def _arguments(call: exp.Expr) -> list[exp.Expr]:
    """Return the arguments of `call`, if its node is fully described by them."""
    arguments = list(call.iter_expressions())
    if isinstance(call, exp.Log | exp.RegexpExtract | exp.UnixToTime):  # sqlglot adds a number.
        return [one for one in arguments if span_of(one) or not one.is_int]
    side = ["position"] if called(call) in {"ltrim", "rtrim"} else []
    if isinstance(call, exp.Trim | exp.Substring) and (
        not has_only(call, "this", "expression", "start", "length", *side)
        or not all(map(span_of, arguments))
        or arguments != sorted(arguments, key=lambda one: span_of(one) or ())
    ):
        raise UnsupportedExpression(f"{called(call)} is not supported with that syntax")
    return arguments


def _interval(count: str, unit: str) -> Expression:
    # DuckDB drops the fraction in `INTERVAL '1.5' DAY`, but not in `INTERVAL '1.5 days'`.
    if not (count.removeprefix("-").isdecimal() and unit):
        raise UnsupportedExpression("an interval must be a whole number of one unit")
    text = Expression("STRING", value=quoted_text(f"{count} {unit.lower()}"))
    return syntax.cast_to(text, INTERVAL)


def _literal(node: exp.Expr) -> Expression:
    if isinstance(node, exp.Null):
        return syntax.NULL
    if isinstance(node, exp.Boolean):
        return Expression("BOOLEAN", value=str(node.this).lower())
    if node.is_string:
        return Expression("STRING", value=quoted_text(node.name))
    # sqlglot reads `.5` as `0.5`, which has another type. Such a literal has no position.
    return syntax.number(node.name if node.meta_get("start") is not None else "")


def _operands(node: exp.Expr) -> list[exp.Expr]:
    """Return the operands of an operator that a measure can contain."""
    operands = list(node.iter_expressions())
    is_plain = has_only(node, "this", "expression", "expressions", "low", "high", "negate", "safe")
    if isinstance(node, exp.Is):
        is_plain &= isinstance(operands.pop(), exp.Null | exp.Boolean)
    # sqlglot and DuckDB group chains such as `a = b IS NULL` differently.
    is_chain = type(node) not in _CONNECTORS and any(
        type(one) in _PREDICATES or isinstance(one, exp.Not) for one in operands
    )
    if type(node) not in _OPERATORS or not is_plain or is_chain:
        raise UnsupportedExpression(f"{type(node).__name__} is not supported there")
    return operands

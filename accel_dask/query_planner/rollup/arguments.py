"""Converts the argument of an aggregate call in a query to the expression of a measure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.measures import syntax
from accel_dask.model.datasets.measures.expressions import typed
from accel_dask.model.datasets.measures.syntax import Expression, UnsupportedExpression
from accel_dask.model.names import quoted_text
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.nodes import has_only
from accel_dask.sql.calls import plain_arguments
from accel_dask.sql.tree import IS_PLUS, called, parameter_of

_ARITHMETIC: Final[dict[type, str]] = {
    exp.Add: "+", exp.Sub: "-", exp.Mul: "*", exp.Div: "/", exp.IntDiv: "//", exp.Mod: "%",
}  # fmt: skip
_PREDICATES: Final[dict[type, str]] = {
    exp.EQ: "=", exp.NEQ: "<>", exp.LT: "<", exp.LTE: "<=", exp.GT: ">", exp.GTE: ">=",
    exp.Between: "BETWEEN", exp.In: "IN", exp.Like: "LIKE", exp.ILike: "ILIKE", exp.Is: "IS NULL",
}  # fmt: skip
_CONNECTORS: Final[dict[type, str]] = {exp.And: "AND", exp.Or: "OR", exp.Not: "NOT"}
_OPERATORS: Final = _ARITHMETIC | _PREDICATES | _CONNECTORS

Resolve = Callable[[exp.Column], Expression]


def measure_argument(call: exp.Expr, resolve: Resolve) -> Expression | None:
    """Return the typed argument of the aggregate `call`, including the condition of its FILTER.

    Return None for `count(*)`. `resolve` returns the typed expression for a column reference.

    Raises:
        UnsupportedExpression: If the call uses SQL that is not allowed in a measure.
    """
    arguments = plain_arguments(call)
    if arguments is None or len(arguments) > 1:
        raise UnsupportedExpression("it has additional arguments or modifiers")
    argument = _converted(arguments[0], resolve) if arguments else None
    if isinstance(call, exp.Filter):
        argument = syntax.filtered(argument, _converted(call.expression.this, resolve))
    return argument and typed(syntax.within_limits(argument), lambda column: column)


def _converted(node: exp.Expr, resolve: Resolve) -> Expression:  # noqa: PLR0911 - one per node
    def each(*nodes: exp.Expr) -> tuple[Expression, ...]:
        return tuple(_converted(one, resolve) for one in nodes)

    match node:
        case exp.Column():
            return resolve(node)
        case exp.Literal() | exp.Boolean() | exp.Null() if parameter_of(node) is None:
            return _literal(node)
        case exp.Paren() if not node.meta_get(IS_PLUS):
            return _converted(node.this, resolve)
        case exp.Neg():
            return syntax.negated(*each(node.this))
        case exp.Cast() if type(node) is exp.Cast and has_only(node, "this", "to"):
            return syntax.cast_to(_converted(node.this, resolve), declared_type(node.to))
        case exp.Case() if node.this is None or isinstance(node.this, exp.Column):
            arms = each(*(arm.args[key] for arm in node.args["ifs"] for key in ("this", "true")))
            subject = None if node.this is None else resolve(node.this)
            return syntax.case_of(subject, arms, *each(node.args.get("default") or exp.Null()))
        case exp.DateDiff(args={"unit": exp.Var(name=unit)}):  # sqlglot reorders the arguments
            part = Expression("STRING", value=quoted_text(unit.lower()))
            return syntax.call_of(called(node), (part, *each(node.expression, node.this)))
        case exp.Func() if called(node):
            return syntax.call_of(called(node), each(*node.iter_expressions()))
        case _:
            found = Expression(_OPERATORS.get(type(node), ""), each(*_operands(node)))
            return Expression("NOT", (found,)) if node.args.get("negate") else found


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
    is_plain = has_only(node, "this", "expression", "expressions", "low", "high", "negate")
    if isinstance(node, exp.Is):
        is_plain &= isinstance(operands.pop(), exp.Null)
    # sqlglot and DuckDB group chains such as `a = b IS NULL` differently.
    is_chain = type(node) not in _CONNECTORS and any(
        type(one) in _PREDICATES or isinstance(one, exp.Not) for one in operands
    )
    if type(node) not in _OPERATORS or not is_plain or is_chain:
        raise UnsupportedExpression(f"{type(node).__name__} is not supported there")
    return operands

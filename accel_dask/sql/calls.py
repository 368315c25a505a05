"""Finds the calls in a syntax tree, and looks up their rows in the function table."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sqlglot import exp

from accel_dask.sql.functions.records import Function
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.tree import called

_WRAPPERS: Final = (exp.Filter, exp.IgnoreNulls, exp.RespectNulls, exp.WithinGroup)
"""Nodes that can wrap a function call."""
_MODIFIERS: Final = (exp.Distinct, exp.HavingMax, exp.Kwarg, exp.Limit, exp.Order, exp.PropertyEQ)
_GROUPING: Final = FUNCTIONS["grouping"]


def function_of(call: exp.Expr) -> exp.Expr:
    """Return the function node of `call`, without FILTER and similar wrappers."""
    while isinstance(call, _WRAPPERS):
        call = call.this
    return call


def row_of(call: exp.Expr) -> Function | None:
    """Return the row of the function that `call` calls, or None if it is not a call."""
    return FUNCTIONS.get(called(function_of(call)))


def is_aggregate(node: exp.Expr) -> bool:
    """Return whether `node` is an aggregate call. The caller must exclude calls with OVER.

    `grouping` does not count, because its arguments are grouping keys rather than values of rows.
    """
    row = row_of(node)
    return row is not None and row.is_aggregate and row is not _GROUPING


def without_filter(call: exp.Expr) -> exp.Expr:
    return call.this if isinstance(call, exp.Filter) else call


def plain_arguments(call: exp.Expr) -> list[exp.Expr] | None:
    """Return the arguments of an aggregate call. `count(*)` has none.

    Return None if the call has a modifier other than FILTER, such as DISTINCT or ORDER BY, or if
    it has the wrong number of arguments for the forms in its row.
    """
    row, arguments = _written_arguments(call)
    if row is None or any(isinstance(one, _MODIFIERS) for one in arguments):
        return None
    if row.name == "count" and arguments in ([], [exp.Star()]):
        return []
    return arguments if len(arguments) == row.arity else None


def distinct_argument(call: exp.Expr) -> exp.Expr | None:
    """Return `x` for `f(DISTINCT x)` without FILTER, if `f` has `Function.takes_distinct`."""
    match _written_arguments(call):
        case Function(takes_distinct=True), [exp.Distinct(expressions=[argument]) as distinct]:
            is_plain = not distinct.args.get("on") and not isinstance(call, exp.Filter)
            return argument if is_plain and not isinstance(argument, _MODIFIERS) else None
        case _:
            return None


def _written_arguments(call: exp.Expr) -> tuple[Function | None, list[exp.Expr]]:
    # IGNORE NULLS and WITHIN GROUP have no name, so a call with either of them has no row here.
    row = FUNCTIONS.get(called(without_filter(call)))
    if row is not None and row.is_macro and isinstance(call, exp.Filter):
        return None, []
    return row, list(function_of(call).iter_expressions())


def below(node: exp.Expr, is_windowed: bool = False) -> Iterator[tuple[exp.Expr, bool]]:
    """Yield a pair for each child of `node`: the child, and whether it is a window function call.

    For example, the flag is true for `sum(x)` in `sum(x) OVER ()`. Such a call must not be treated
    as an aggregate. Pass `is_windowed=True` if `node` itself was yielded with a true flag.
    """
    is_around = isinstance(node, exp.Window) or (is_windowed and isinstance(node, _WRAPPERS))
    for child in node.iter_expressions():
        yield child, is_around and child is node.this


def calls_in(part: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the aggregate calls in `part`, excluding those in subqueries."""
    pending = [(part, False)]
    while pending:
        node, is_windowed = pending.pop()
        if not is_windowed and is_aggregate(node):
            yield node
        elif not isinstance(node, exp.Query):
            pending += below(node, is_windowed)

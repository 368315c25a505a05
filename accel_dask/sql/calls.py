"""Finds the calls in a syntax tree, and looks up their rows in the function table."""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Any, Final

from sqlglot import exp

from accel_dask.model.sort_keys import SORT_KEY
from accel_dask.sql.functions.records import Function
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.tree import called, whole_chain

_WRAPPERS: Final = (exp.Filter, exp.IgnoreNulls, exp.RespectNulls, exp.WithinGroup)
"""Nodes that can wrap a function call."""
_MODIFIERS: Final = (exp.Distinct, exp.HavingMax, exp.Kwarg, exp.Limit, exp.Order, exp.PropertyEQ)
_AGGREGATES: Final = frozenset(
    name for name, row in FUNCTIONS.items() if row.is_aggregate and row is not FUNCTIONS["grouping"]
)
_WITHOUT_CALLS: Final = (exp.Identifier, exp.Literal, exp.DataType, exp.Query)
_SIMPLE: Final = frozenset(
    [
        exp.Select, exp.From, exp.Join, exp.Table, exp.TableAlias, exp.Where, exp.Column,
        exp.Identifier, exp.Literal, exp.Boolean, exp.Null, exp.Paren, exp.Not, exp.And, exp.Or,
        exp.EQ, exp.NEQ, exp.GT, exp.GTE, exp.LT, exp.LTE, exp.Between, exp.In, exp.Is, exp.Like,
        exp.ILike, exp.Escape, exp.Neg, exp.Cast, exp.DataType, exp.DataTypeParam, exp.Collate,
        exp.Var, exp.Coalesce, exp.Lower, exp.Upper,
    ]
)  # fmt: skip
"""The nodes that have no effect on how the rest of a statement is compiled."""
_COLLATING: Final = frozenset([SORT_KEY, "strip_accents"])
"""The functions that have no such effect either. They compare strings regardless of case."""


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
    return called(function_of(node) if isinstance(node, _WRAPPERS) else node) in _AGGREGATES


def is_in_aggregate(node: exp.Expr) -> bool:
    """Return whether `node` is in an argument or the FILTER of an aggregate of its SELECT."""
    while (parent := whole_chain(node).parent) is not None and not isinstance(parent, exp.Select):
        if is_aggregate(node := parent):
            return True
    return False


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


def is_sorted_set(function: exp.Expr) -> bool:
    """Return whether `function` is `list` or `string_agg` of `DISTINCT x ORDER BY x`."""
    match function.this if isinstance(function, exp.ArrayAgg | exp.GroupConcat) else None:
        case exp.Order(this=exp.Distinct(expressions=[value]), expressions=[key]):
            return bool(key.this == value)
        case _:
            return False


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


def calls_and_columns(part: exp.Expr, skipped: Container[int] = ()) -> list[exp.Expr]:
    """Return the aggregate calls in `part`, and the column references outside those calls.

    Subqueries are excluded, and so are the nodes whose IDs are `skipped`.
    """
    found: list[exp.Expr] = []
    pending: list[Any] = [part]
    windowed: set[int] = set()
    while pending:
        node = pending.pop()
        if type(node) is list:
            pending += node
        elif not isinstance(node, exp.Expr) or isinstance(node, _WITHOUT_CALLS):
            continue
        elif isinstance(node, exp.Column) or (is_aggregate(node) and id(node) not in windowed):
            found += () if id(node) in skipped else (node,)
        elif id(node) not in skipped:
            if isinstance(node, exp.Window) or (id(node) in windowed and type(node) in _WRAPPERS):
                windowed.add(id(node.this))
            pending += filter(None, node.args.values())
    return found


def returns_rows(node: exp.Expr) -> bool:
    """Return whether `node` is a call that can return any number of rows, such as `unnest`."""
    row = FUNCTIONS.get(called(node))
    return isinstance(node, exp.Unnest) or (row is not None and row.returns_rows)


def calls_in(part: exp.Expr) -> list[exp.Expr]:
    """Return the aggregate calls in `part`, excluding those in subqueries."""
    return [node for node in calls_and_columns(part) if not isinstance(node, exp.Column)]


def is_simple_in_filter(node: exp.Expr) -> bool:
    """Return whether `node` can be part of a filter that is compiled apart from its statement."""
    return type(node) in _SIMPLE or called(node) in _COLLATING


def runs_subquery(node: exp.Expr) -> bool:
    """Return whether DuckDB evaluates a part of `node` as a subquery, as it does `ANY (list)`."""
    return node.find(exp.Query, exp.Values, exp.Any, exp.All) is not None

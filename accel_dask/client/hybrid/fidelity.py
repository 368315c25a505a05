"""Decides whether a query returns exactly what pandas would return.

SQL has no row numbers and no order among ties, and a few methods differ from pandas by design. A
step is *faithful* if it yields the same values and dtypes as pandas, in any row order. A result is
*exact* if all of its steps are faithful, its expressions are ordinary, and its row order and labels
are also those of pandas.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from accel_dask.client.lowering.dtypes import FLOAT, Kind
from accel_dask.client.lowering.expressions import Aggregation, Call, Column, Expr, InRows, walk
from accel_dask.client.lowering.nodes import (
    Aggregate,
    Derived,
    Filter,
    Join,
    Limit,
    Node,
    Scan,
    Sort,
    Union,
    input_of,
    source_of,
)
from accel_dask.client.lowering.view import View, are_separate_groupings

REDUCTIONS: Final = frozenset([
    "all", "any", "count", "empty", "len", "max", "mean", "median", "min", "nunique", "quantile",
    "shape", "size", "std", "sum", "var",
])  # fmt: skip
"""The steps whose result does not depend on the order or labels of the rows, except by rounding."""
LABELS: Final = frozenset(["columns", "contains", "iter", "keys"])
"""The steps that read only the column labels, if they are applied to a frame."""
_FAITHFUL: Final = REDUCTIONS | frozenset([
    "abs", "add", "agg", "aggregate", "and", "assign", "between", "contains", "copy", "day",
    "delitem", "describe", "div", "drop", "dropna", "dt", "endswith", "eq", "fillna", "ge",
    "getattr", "getitem", "groupby", "gt", "head", "hour", "iloc", "insert", "invert", "isin",
    "isna", "isnull", "le", "limit_rows", "loc", "lower", "lt", "month", "mul", "ne", "neg",
    "notna", "notnull", "or", "radd", "rename", "rmul", "round", "rsub", "rtruediv",
    "select_dtypes", "set_index", "setattr", "setitem", "sort_index", "sort_values", "startswith",
    "str", "sub", "to_frame", "truediv", "upper", "year",
])  # fmt: skip

_ROW_COUNTS: Final = frozenset(["empty", "len", "shape", "size"])
"""The reductions that read no values."""
_TESTS: Final = frozenset(["eq", "ge", "gt", "isin", "le", "lt", "ne"])
_ANY_TYPE: Final = frozenset(["isna", "notna"])
_WITHOUT_ARITHMETIC: Final = _ROW_COUNTS | {"all", "any", "count", "max", "min", "nunique"}
"""The aggregates that only count or compare values."""
_ADDED_EXACTLY: Final = {"sum": (Kind.BOOL, Kind.DECIMAL, Kind.INT), "mean": (Kind.DECIMAL,)}
"""The types that an aggregate adds without rounding. Fetching would turn decimals into floats."""
_ORDINARY_CLASSES: Final = frozenset(["Index", "bool", "float64", "int64", "str_"])
"""The names of the classes from NumPy and pandas that are ordinary arguments."""


def is_ordinary_argument(value: object) -> bool:
    """Return whether `value` means the same in SQL. `numpy.float32(1)` would lose its type."""
    if isinstance(value, dt.datetime | dt.timedelta):
        return type(value).__name__ != "NaTType" and getattr(value, "unit", "us") == "us"
    is_builtin = value is None or isinstance(value, str | int | float | set)
    return is_builtin or type(value).__name__ in _ORDINARY_CLASSES


def is_faithful(name: str, inputs: list[View], options: Mapping[str, Any]) -> bool:
    """Return whether the step `name` yields the same values as pandas when applied to `inputs`.

    Most steps that renumber the rows, such as a sort with `ignore_index=True`, do not. pandas then
    matches the rows of two operands by their new numbers, whereas SQL still matches the values that
    come from the same source row. `options` are the step's keyword arguments.
    """
    if name != "isin" and not all(_aligns(inputs[0], other) for other in inputs[1:]):
        return False
    if name == "select_dtypes":
        return has_stored_dtypes(inputs[0]) and not _depends_on_ties(inputs[0])
    if options.get("ignore_index") or (name == "groupby" and not options.get("sort", True)):
        return False
    if name == "reset_index":  # Without an index, pandas adds a column of row labels.
        return all(
            view.index
            and not _depends_on_ties(view)
            and (is_in_stored_order(view) or is_in_group_order(replace(view, index=())))
            for view in inputs
        )
    return name == "limit_rows" or (name in _FAITHFUL and not any(map(_depends_on_ties, inputs)))


def is_exact_reduction(name: str, view: View) -> bool:
    """Return whether the reduction `name` of a faithful `view` gives the same value as pandas."""
    read = () if name in _ROW_COUNTS else tuple(item.expr for item in view.columns)
    if name != "count" and any(_changes_dtype(expr, if_unknown=False) for expr in read):
        return False
    reduced = Aggregation(FLOAT, name, read)  # A scalar's width does not matter.
    return not _depends_on_ties(view) and has_ordinary_expressions(view.rows, [reduced])


def _aligns(one: View, other: View) -> bool:
    """Return whether the operands need no alignment, or are joined on their labels in SQL."""
    return one.rows is other.rows or are_separate_groupings(one, other)


def is_faithful_result(name: str, inputs: list[View], result: View, *, is_series: bool) -> bool:
    """Return whether the lazy `result` of the faithful step `name` is faithful too."""
    # A filter without a mask is a selection by label. pandas rejects some of those, such as a
    # slice of an unsorted index, and reads others as a range of positions.
    if name in {"getitem", "loc"} and len(inputs) == 1 and _filters(result) > _filters(inputs[0]):
        return False
    if is_series or result.finish is not None:
        return True
    labels = result.labels
    are_names = all(isinstance(label, str | tuple) for label in labels)
    return are_names and 0 < len(labels) == len(set(labels))


def _filters(view: View) -> int:
    return sum(isinstance(node, Filter) for node in _chain(view.rows))


def has_ordinary_expressions(rows: Node, exprs: Sequence[Expr]) -> bool:
    """Return whether SQL gives `exprs` and the conditions of `rows` pandas' types and digits."""
    *steps, source = _chain(rows)
    conditions = [node.predicate for node in steps if isinstance(node, Filter)]
    found = list(walk(*exprs, *conditions))
    if any(map(_changes_dtype, exprs)) or not all(map(_is_ordinary, found)):
        return False
    if isinstance(source, Join):  # Two aggregates are combined by their keys.
        left = [column.left for column in source.columns if column.left is not None]
        right = [column.right for column in source.columns if column.right is not None]
        return all(map(has_ordinary_expressions, (source.left, source.right), (left, right)))
    if not isinstance(source, Aggregate | Derived):
        return True
    named = source.columns if isinstance(source, Derived) else (*source.keys, *source.values)
    return has_ordinary_expressions(source.input, [expr for _, expr in named])


def _is_ordinary(expr: Expr) -> bool:
    """Return whether SQL and pandas have the same rules for the operands of `expr`.

    SQL widens narrow numbers, and does not check whether a masked assignment fits a column.
    """
    if isinstance(expr, Aggregation) and _is_rounded(expr):
        return False
    if isinstance(expr, InRows) and not has_ordinary_expressions(expr.rows, [expr.column]):
        return False
    name = expr.op if isinstance(expr, Call) else getattr(expr, "func", "")
    if name in _ANY_TYPE or name == "count":
        return True
    if name == "case" or expr.dtype.kind is Kind.NULL:
        return False
    # A comparison or a float is the same whichever type pandas uses for an integer operand.
    keeps_type = name not in _TESTS and expr.dtype.kind is not Kind.FLOAT
    return not any(
        operand.dtype.has_na
        or operand.dtype.sql == "FLOAT"
        or (keeps_type and (_is_narrow(operand) or _changes_dtype(operand)))
        for operand in expr.args
    )


def _is_rounded(aggregate: Aggregation) -> bool:
    """Return whether `aggregate` uses floating-point arithmetic in SQL or in pandas.

    Its last digits then depend on the order of the additions and on the formula. This is also true
    of a mean or a quantile of integers or timestamps, and of pandas' sum of durations.
    """
    if aggregate.func in _WITHOUT_ARITHMETIC:
        return False
    exact = _ADDED_EXACTLY.get(aggregate.func, ())
    return any(operand.dtype.kind not in exact for operand in aggregate.operands)


def _is_narrow(expr: Expr) -> bool:
    return expr.dtype.kind is Kind.INT and expr.dtype.sql != "BIGINT"


def _changes_dtype(expr: Expr, *, if_unknown: bool = True) -> bool:
    """Return whether `expr` has integers or booleans, and missing values in any source row.

    pandas then uses floats or objects, even after a filter has removed the missing values.
    `if_unknown` is the assumption for a column without statistics, such as a column of a view.
    """
    if expr.dtype.kind not in {Kind.INT, Kind.BOOL} or expr.dtype.has_na:
        return False
    return _has_missing(expr, if_unknown)


def _has_missing(expr: Expr, if_unknown: bool) -> bool:
    if isinstance(expr, Aggregation) or not expr.may_null:
        return False
    if isinstance(expr, Column) and isinstance(expr.source, Scan):
        fields = expr.source.fields
        known = next(one for one in fields if one.name == expr.name).has_missing
        return if_unknown if known is None else known
    return any(_has_missing(operand, if_unknown) for operand in expr.args)


def _depends_on_ties(view: View) -> bool:
    """Return whether the order of tied rows can affect which values `view` contains."""
    *steps, source = _chain(view.rows)
    if any(isinstance(node, Limit) for node in steps) or _has_unfaithful_aggregate(source):
        return True
    return view.finish is not None and not is_in_group_order(view)


def _has_unfaithful_aggregate(source: Node) -> bool:
    values = [expr for _, expr in source.values] if isinstance(source, Aggregate) else []
    return any(
        isinstance(expr, Aggregation) and (expr.order or expr.func == "prod")
        for expr in walk(*values)
    )


def is_rearranged(view: View) -> bool:
    """Return whether `view` sorts, limits or stacks rows, or selects them by a window function.

    pandas and SQL can then choose or order the rows differently.
    """
    return any(
        isinstance(node, Sort | Limit | Union)
        or (isinstance(node, Filter) and node.predicate.has_window)
        for node in _chain(view.rows)
    )


def is_in_stored_order(view: View) -> bool:
    """Return whether `view` consists of the first rows of a dataset, as they are stored."""
    *steps, source = _chain(view.rows)
    exprs = [item.expr for item in view.items]
    return (
        isinstance(source, Scan)
        and all(isinstance(node, Limit) and not node.offset for node in steps)
        and not any(expr.has_window or isinstance(expr, InRows) for expr in walk(*exprs))
    )


def is_in_group_order(view: View) -> bool:
    """Return whether `view` is an aggregation whose row order and index match pandas'."""
    *steps, source = _chain(view.rows)
    if not isinstance(source, Aggregate) or _has_unfaithful_aggregate(source):
        return False
    if not source.keys:
        return True
    sorts = [node for node in steps if isinstance(node, Sort)]
    skips_rows = any(isinstance(node, Filter) or getattr(node, "offset", 0) for node in steps)
    if len(sorts) != 1 or (skips_rows and not view.index):
        return False
    names = [key.expr.name if isinstance(key.expr, Column) else None for key in sorts[0].keys]
    return names == [name for name, _ in source.keys]


def has_stored_dtypes(view: View) -> bool:
    """Return whether the dtypes of `view` are known without reading any rows."""
    return view.finish is None and all(
        isinstance(item.expr, Column) and isinstance(source_of(view.rows), Scan)
        for item in view.columns
    )


def _chain(rows: Node) -> Iterator[Node]:
    """Yield `rows` and the nodes beneath it, down to the source node."""
    node: Node | None = rows
    while node is not None:
        yield node
        node = input_of(node)

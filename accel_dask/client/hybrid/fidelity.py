"""Decides whether a query returns exactly what pandas would return.

SQL has no row numbers and no order among ties, and a few methods differ from pandas by design. A
step is *faithful* if it yields the same values and dtypes as pandas, in any row order. A result is
*exact* if all of its steps are faithful, and its row order and labels are also those of pandas.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from accel_dask.client.lowering.expressions import Aggregation, Column, InRows, walk
from accel_dask.client.lowering.nodes import (
    Aggregate,
    Filter,
    Limit,
    Node,
    Scan,
    Sort,
    input_of,
    source_of,
)
from accel_dask.client.lowering.view import View

REDUCTIONS: Final = frozenset([
    "all", "any", "count", "empty", "len", "max", "mean", "median", "min", "nunique", "quantile",
    "shape", "size", "std", "sum", "var",
])  # fmt: skip
"""The steps whose result does not depend on the order or the labels of the rows."""
LABELS: Final = frozenset(["columns", "contains", "iter", "keys"])
"""The steps that read only the column labels, if they are applied to a frame."""
_FAITHFUL: Final = REDUCTIONS | frozenset([
    "abs", "add", "agg", "aggregate", "and", "assign", "between", "contains", "copy", "corr", "day",
    "delitem", "describe", "div", "drop", "dropna", "dt", "endswith", "eq", "fillna", "ge",
    "getattr", "getitem", "groupby", "gt", "head", "hour", "iloc", "insert", "invert", "isin",
    "isna", "isnull", "le", "limit_rows", "loc", "lower", "lt", "month", "mul", "ne", "neg",
    "notna", "notnull", "or", "radd", "rename", "rmul", "round", "rsub", "rtruediv",
    "select_dtypes", "set_index", "setattr", "setitem", "sort_index", "sort_values", "startswith",
    "str", "sub", "to_frame", "truediv", "upper", "year",
])  # fmt: skip


def is_faithful(name: str, inputs: list[View], options: Mapping[str, Any]) -> bool:
    """Return whether the step `name` yields the same values as pandas when applied to `inputs`.

    Most steps that renumber the rows, such as a sort with `ignore_index=True`, do not. pandas then
    matches the rows of two operands by their new numbers, whereas SQL still matches the values that
    come from the same source row. `options` are the step's keyword arguments.
    """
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

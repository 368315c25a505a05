"""Pivot tables and crosstabs. One query computes the groups, and pandas arranges them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.merging import concat, listed
from accel_dask.client.frames.series import Series
from accel_dask.client.groups.group_keys import GroupKeys, keys_of
from accel_dask.client.groups.groupby import DataFrameGroupBy
from accel_dask.client.groups.groups import AggregateSpec
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import count_rows, function_name, result_type
from accel_dask.client.lowering.expressions import Key, call, literal
from accel_dask.client.lowering.nodes import Aggregate, aggregate_columns
from accel_dask.client.lowering.view import Finish, Item, View, key_expr
from accel_dask.client.results import pivots
from accel_dask.client.results.pivots import Pivot
from accel_dask.client.unsupported import refuse
from accel_dask.errors import UnsupportedOperation


def pivot_table(
    frame: DataFrame, values: Any, index: Any, columns: Any, aggfunc: Any, *,
    fill_value: Any, dropna: bool, margins: str | None,
) -> DataFrame:  # fmt: skip
    """Implement `DataFrame.pivot_table`.

    `margins` is the label for the totals, or None to omit the totals.
    """
    view = frame._sql_view("pivot_table")
    rows, across = listed(index), listed(columns)
    funcs = aggfunc if isinstance(aggfunc, Mapping) else {}
    if any(isinstance(one, list | tuple) for one in (aggfunc, *funcs.values())):
        raise refuse(
            "Calling pivot_table() with a list of aggregates in aggfunc",
            "Call pivot_table once for each aggregate.",
        )
    if not rows and not across:
        raise UnsupportedOperation(
            "pivot_table() requires the `index` argument, the `columns` argument or both."
        )
    if margins is not None and not rows:
        raise refuse("Calling pivot_table() with margins=True but without the `index` argument",
                     "Pass the keys as index=... instead of columns=..., and transpose the result "
                     "with .T.")  # fmt: skip
    keys = keys_of(frame, [*rows, *across], dropna=dropna)
    items = [view.get(one) for one in listed(values) or funcs] or [
        item for item in view.columns if item.label not in keys.columns
    ]
    wanted = [
        AggregateSpec(
            item.label, function_name(funcs.get(item.label, aggfunc), item.expr), item.expr
        )
        for item in items
        if not funcs or item.label in funcs
    ]
    for one, item in zip(wanted, items, strict=False):
        if result_type(one.func, item.expr.dtype) is None:
            raise refuse(
                f"Computing the {one.func} of the {item.expr.dtype.kind} column {one.label!r} "
                "in pivot_table()",
                "Use values=[...] to list only the columns that you want to aggregate.",
            )
    labels = [item.label for item in keys.items]
    pivot = Pivot(
        labels[: len(rows)], labels[len(rows) :], [one.label for one in wanted],
        is_one=_is_label(values), fill_value=fill_value, dropna=dropna, margins=margins,
    )  # fmt: skip
    groups = DataFrameGroupBy(frame._session, view, keys)
    result = groups._aggregated(wanted)
    kinds = [item.expr.dtype for item in result.items]
    if margins is not None:
        whole = items if values is not None else view.columns
        result = _with_totals(frame, result, keys, len(rows), wanted, whole)
    finish = Finish("pivot_table", pivots.pivoted(pivot, kinds))
    return type(frame)(frame._session, View(result.rows, result.items, (), finish))


def _with_totals(
    frame: DataFrame, groups: View, keys: GroupKeys, rows: int, wanted: Sequence[AggregateSpec],
    whole: Sequence[Item],
) -> View:  # fmt: skip
    """Add the row totals, column totals and grand total to a pivot table.

    The group keys consist of the row keys followed by the column keys. `rows` is the number of row
    keys. As in pandas, an input row counts toward the totals only if it has a value in every column
    listed in `whole`.
    """
    view = frame._view
    for item in (*keys.items, *whole) if keys.dropna else ():
        view = view.filtered(call("notna", dtypes.BOOL, item.expr))
    count = len(keys.items)
    parts = [(groups, range(count))]
    for places in (range(rows), range(rows, count), range(0)):
        total_keys = GroupKeys(tuple(keys.items[place] for place in places), dropna=keys.dropna)
        totals = DataFrameGroupBy(frame._session, view, total_keys)
        parts.append((totals._aggregated(wanted), places))
    made = []
    for kind, (part, places) in enumerate(parts):
        index = [Item(place, item.expr) for place, item in zip(places, part.index, strict=True)]
        items = [Item(count + place, item.expr) for place, item in enumerate(part.columns)]
        shown = View(part.rows, (*index, *items, Item("kind", literal(kind))))
        made.append(DataFrame(frame._session, shown))
    result = concat(made)._view
    return result.with_columns(sorted(result.columns, key=lambda item: item.label == "kind"))


def _is_label(values: Any) -> bool:
    return values is not None and not isinstance(values, list | tuple)


def crosstab(index: Any, columns: Any, normalize: Any, margins: str | None) -> DataFrame:
    """Count how often each combination of values occurs in two series."""
    for one in (index, columns):
        if isinstance(one, Lazy):
            one._sql_view("crosstab")
    if not (isinstance(index, Series) and isinstance(columns, Series)):
        raise refuse(
            "Calling crosstab() with several columns or with local values",
            "Use groupby([...]).size().",
        )
    other, rows = index._operand(columns, "crosstab")
    base = View(rows, ())
    for one in (index._expr, other):
        base = base.filtered(call("notna", dtypes.BOOL, key_expr(one, "crosstab")))
    source = Aggregate(
        base.rows, (("row", index._expr), ("column", other)), (("count", count_rows()),)
    )
    found = aggregate_columns(source)
    items = tuple(Item(name, found[name]) for name in ("row", "column", "count"))
    finish = Finish("crosstab", pivots.crossed(index.name, columns.name, normalize, margins))
    view = View(source, items, (), finish).sorted([Key(found["row"]), Key(found["column"])])
    return DataFrame(index._session, view)

"""Summaries of groups: `value_counts`, lists of quantiles and `describe`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.series import Series
from accel_dask.client.frames.summaries import described_items, stats_of
from accel_dask.client.groups.group_keys import GroupKeys
from accel_dask.client.groups.groups import AggregateSpec, Groups
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import count_rows
from accel_dask.client.lowering.expressions import Key, Literal, call
from accel_dask.client.lowering.nodes import Filter
from accel_dask.client.lowering.view import Finish, Item
from accel_dask.client.lowering.windows import share_of_all
from accel_dask.client.results import finishing
from accel_dask.client.unsupported import refuse

if TYPE_CHECKING:
    from accel_dask.client.lowering.view import View


def value_counts(
    groups: Groups, items: Sequence[Item], *, normalize: bool, sort: bool, ascending: bool,
    dropna: bool,
) -> Any:  # fmt: skip
    """Count how often each combination of values occurs in each group.

    `items` lists the columns that supply the values.
    """
    rows = groups._grouped_rows()
    for item in items if dropna else ():
        rows = Filter(rows, call("notna", dtypes.BOOL, item.expr))
    keys = groups._keys.items
    counted = [item for item in items if all(key.expr is not item.expr for key in keys)]
    inner = Groups(groups._session, rows, GroupKeys((*keys, *counted), dropna=False))
    has_na = len(items) == 1 and items[0].expr.dtype.has_na
    view = inner._aggregated([AggregateSpec("count", "", count_rows(has_na=has_na))])
    by_group, by_value = view.index[: len(keys)], view.index[len(keys) :]
    if sort:
        order = [Key(view.columns[0].expr, ascending), *(Key(item.expr) for item in by_value)]
        view = view.sorted([*(Key(item.expr) for item in by_group), *order])
    if normalize:
        view = shares(view, by_group)
    if not groups._keys.as_index:
        return DataFrame(groups._session, view.flat())
    return Series(groups._session, view)


def shares(view: View, within: Sequence[Item] = ()) -> View:
    """Convert the counts in `view` to proportions.

    Each count is divided by the total of all counts. If `within` lists group keys, each count is
    divided by the total of its own group instead.
    """
    partition = tuple(item.expr for item in within)
    share = share_of_all(view.rows, view.columns[0].expr, partition)
    return view.with_columns((Item("proportion", share),))


def quantiles(
    groups: Groups, items: Sequence[Item], wanted: Sequence[float], *, is_one: bool
) -> Any:
    """Return several quantiles of each column in each group.

    `wanted` lists the quantiles, and `items` lists the columns. The result is a series if `is_one`
    is true, and a frame otherwise.
    """
    if not groups._keys.as_index:
        raise refuse("Calling quantile() with a list and as_index=False",
                     "Omit as_index and call .reset_index() on the result.")  # fmt: skip
    if not items or not wanted:
        raise refuse(
            "Calling quantile() with no columns or with an empty list of quantiles",
            "Select numeric columns and pass at least one quantile.",
        )
    specs = [
        AggregateSpec((item.label, q), "quantile", item.expr, (("q", q),))
        for item in items
        for q in wanted
    ]
    view = groups._aggregated(specs)
    labels = [item.label for item in items]
    before = view.finish.apply if view.finish is not None else lambda frame: frame
    in_rows = finishing.columns_in_rows(labels, wanted)
    finish = Finish("groupby.quantile with a list", lambda frame: in_rows(before(frame)))
    shown = [Item(labels[0], item.expr) for item in view.columns] if is_one else view.columns
    result = replace(view.with_columns(shown), finish=finish)
    return (Series if is_one else DataFrame)(groups._session, result)


def describe(
    groups: Groups, items: Sequence[Item], percentiles: Sequence[float] | None, *, is_one: bool
) -> DataFrame:
    """Return the `describe` statistics of each group.

    The columns of the result are labeled `(column, statistic)`. If `is_one` is true, there is only
    one input column, and the labels are just the statistics.
    """
    shown = described_items(items)
    if not shown:
        what = (
            f"a column of type {items[0].expr.dtype.kind}"
            if is_one
            else "no numeric or timestamp columns"
        )
        raise refuse(f"Calling describe() on groups with {what}", "Use value_counts() instead.")
    rows = groups._grouped_rows()
    statistics = [stats_of(item.expr, rows, percentiles) for item in shown]
    labels = list(dict.fromkeys(stat for one in sorted(statistics, key=len) for stat in one))
    wanted = [
        AggregateSpec(
            stat if is_one else (item.label, stat), "",
            stats.get(stat, Literal(dtypes.FLOAT, None)),
        )
        for item, stats in zip(shown, statistics, strict=True)
        for stat in labels
    ]  # fmt: skip
    return DataFrame(groups._session, groups._aggregated(wanted))

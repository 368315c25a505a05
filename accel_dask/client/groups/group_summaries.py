"""Several figures of each group: how often its values come, and what `describe` tells of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.series import Series
from accel_dask.client.frames.summaries import described_items, stats_of
from accel_dask.client.groups.group_keys import GroupKeys
from accel_dask.client.groups.groups import Groups, Wanted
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
    """How often each combination of values of `items` comes in each group."""
    rows = groups._grouped_rows()
    for item in items if dropna else ():
        rows = Filter(rows, call("notna", dtypes.BOOL, item.expr))
    keys = groups._keys.items
    counted = [item for item in items if all(one.expr is not item.expr for one in keys)]
    inner = Groups(groups._session, rows, GroupKeys((*keys, *counted), dropna=False))
    has_na = len(items) == 1 and items[0].expr.dtype.has_na
    view = inner._aggregated([Wanted("count", "", count_rows(has_na=has_na))])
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
    """Counts as shares of all, or of those that have the same values of `within`."""
    partition = tuple(item.expr for item in within)
    share = share_of_all(view.rows, view.columns[0].expr, partition)
    return view.with_columns((Item("proportion", share),))


def quantiles(
    groups: Groups, items: Sequence[Item], wanted: Sequence[float], *, is_one: bool
) -> Any:
    """Several quantiles of each group. `is_one`: of a single column, as a series."""
    if not groups._keys.as_index:
        raise refuse("several quantiles with as_index=False",
                     "leave it out, and call .reset_index() on the answer")  # fmt: skip
    if not items or not wanted:
        raise refuse("quantiles of nothing", "name columns of numbers, and quantiles")
    figures = [
        Wanted((item.label, q), "quantile", item.expr, (("q", q),))
        for item in items
        for q in wanted
    ]
    view = groups._aggregated(figures)
    labels = [item.label for item in items]
    before = view.finish.apply if view.finish is not None else lambda frame: frame
    in_rows = finishing.columns_in_rows(labels, wanted)
    finish = Finish("quantiles of groups", lambda frame: in_rows(before(frame)))
    shown = [Item(labels[0], item.expr) for item in view.columns] if is_one else view.columns
    made = replace(view.with_columns(shown), finish=finish)
    return (Series if is_one else DataFrame)(groups._session, made)


def describe(
    groups: Groups, items: Sequence[Item], percentiles: Sequence[float] | None, *, is_one: bool
) -> DataFrame:
    """Count, mean, spread and quartiles of numbers and times in each group. `is_one`: of a single
    column, whose label the answer does not repeat."""
    shown = described_items(items)
    if not shown:
        what = f"a {items[0].expr.dtype.kind} column" if is_one else "no numbers or times"
        raise refuse(f"describe of groups with {what}", "use value_counts")
    rows = groups._grouped_rows()
    told = [stats_of(item.expr, rows, percentiles) for item in shown]
    labels = list(dict.fromkeys(stat for one in sorted(told, key=len) for stat in one))
    wanted = [
        Wanted(
            stat if is_one else (item.label, stat), "",
            stats.get(stat, Literal(dtypes.FLOAT, None)),
        )
        for item, stats in zip(shown, told, strict=True)
        for stat in labels
    ]  # fmt: skip
    return DataFrame(groups._session, groups._aggregated(wanted))

"""Summaries such as `describe` and `corr`.

Each summary computes all of its aggregates in one query, which returns a single row.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import aggregate, count_rows, function_name, result_type
from accel_dask.client.lowering.expressions import Aggregation, Expr, Key, call
from accel_dask.client.lowering.nodes import Aggregate, Node, aggregate_columns, order_of
from accel_dask.client.lowering.view import Finish, Item, View, key_expr
from accel_dask.client.lowering.windows import Over
from accel_dask.client.results import finishing
from accel_dask.client.unsupported import refuse
from accel_dask.errors import UnsupportedOperation


def one_row(rows: Node, values: Sequence[Expr], finish: Finish) -> View:
    """Return a one-row view that computes the aggregates in `values`."""
    named = tuple((f"v{i}", expr) for i, expr in enumerate(values))
    source = Aggregate(rows, (), named)
    columns = aggregate_columns(source)
    return View(source, tuple(Item(name, columns[name]) for name, _ in named), (), finish)


def several(series: Series, funcs: Sequence[str]) -> Series:
    """Compute several aggregates of a column, and return them as a series."""
    rows = series._sql_view("agg").rows
    values = [aggregate(func, series._expr, rows) for func in funcs]
    finish = Finish("agg with a list", finishing.row_as_series(funcs, series.name, is_typed=False))
    return type(series)(series._session, one_row(rows, values, finish))


def quantiles(series: Series, at: Sequence[float]) -> Series:
    """Compute several quantiles of a column, and return them as a series."""
    rows = series._sql_view("quantile").rows
    values = [aggregate("quantile", series._expr, rows, q=q) for q in at]
    finish = Finish("quantile with a list", finishing.row_as_series(at, series.name))
    return type(series)(series._session, one_row(rows, values, finish))


_DESCRIBED: Final = dtypes.TIMES | dtypes.NUMBERS - {dtypes.Kind.BOOL}
_DESCRIBED_IN_FRAMES: Final = _DESCRIBED - {dtypes.Kind.TIMESTAMPTZ}
"""The column types that `DataFrame.describe` includes.

As in pandas, timestamps with a time zone are left out.
"""


def stats_of(expr: Expr, rows: Node, percentiles: Sequence[float] | None) -> dict[str, Expr]:
    """Return the `describe` statistics of a column, keyed by their pandas labels."""
    import pandas as pd

    sample = pd.Series([pd.Timestamp(0) if expr.dtype.is_time else 0.0])
    labels = sample.describe(percentiles=percentiles).index
    fractions = iter(sorted((0.25, 0.5, 0.75) if percentiles is None else set(percentiles)))
    result = {
        label: aggregate("quantile", expr, rows, q=float(next(fractions)))
        if label.endswith("%")
        else aggregate(label, expr, rows)
        for label in labels
    }
    if expr.dtype.is_time:
        return result
    return {label: call("cast", dtypes.FLOAT, one) for label, one in result.items()}


def described_items(items: Sequence[Item]) -> list[Item]:
    """Return the columns that `describe` includes: numbers, and timestamps without a time zone."""
    return [item for item in items if item.expr.dtype.kind in _DESCRIBED_IN_FRAMES]


def describe_series(series: Series, percentiles: Sequence[float] | None) -> Series:
    """Implement `Series.describe`."""
    rows = series._sql_view("describe").rows
    kind = series._expr.dtype.kind
    if kind not in _DESCRIBED:
        raise refuse(
            f"Calling describe() on a column of type {kind}", "Use value_counts() instead."
        )
    stats = stats_of(series._expr, rows, percentiles)
    finish = Finish("describe", finishing.row_as_series(list(stats), series.name))
    return type(series)(series._session, one_row(rows, list(stats.values()), finish))


def describe_frame(frame: DataFrame, percentiles: Sequence[float] | None) -> DataFrame:
    """Implement `DataFrame.describe`."""
    view = frame._sql_view("describe")
    items = described_items(view.columns)
    if any(item.expr.dtype.kind is dtypes.Kind.DURATION for item in view.columns):
        raise refuse(
            "Calling describe() on a duration column", "Convert it with .dt.total_seconds()."
        )
    if not items:
        raise refuse(
            "Calling describe() on a frame without numeric or timestamp columns",
            "Use value_counts() instead.",
        )
    stats = [stats_of(item.expr, view.rows, percentiles) for item in items]
    values = [value for stat in stats for value in stat.values()]
    labels = [item.label for item in items]
    listed = [list(stat) for stat in stats]
    finish = Finish("describe", finishing.row_as_table(labels, listed, sorted(listed, key=len)))
    return type(frame)(frame._session, one_row(view.rows, values, finish))


def corr(frame: DataFrame, *, numeric_only: bool) -> DataFrame:
    """Return the Pearson correlation of each pair of numeric columns."""
    view = frame._sql_view("corr")
    items = _numbers(view)
    if not numeric_only and len(items) < len(view.columns):
        raise UnsupportedOperation(
            "corr() is not supported for non-numeric columns. Pass numeric_only=True, or "
            "select only numeric columns."
        )
    values = [
        Aggregation(dtypes.FLOAT, "corr", (a.expr, b.expr))
        for i, a in enumerate(items)
        for b in items[i:]
    ]
    finish = Finish("corr", finishing.row_as_matrix([item.label for item in items]))
    return type(frame)(frame._session, one_row(view.rows, values, finish))


def reduce_frame(frame: DataFrame, func: str, *, numeric_only: bool, **options: Any) -> Series:
    """Apply the aggregate `func` to each column, and return the results as a series."""
    view = frame._sql_view(func)
    items = _numbers(view) if numeric_only else list(view.columns)
    if not items:
        raise UnsupportedOperation(
            f"The frame has no columns that {func}() can aggregate. Select at least one "
            "suitable column."
        )
    for item in items:
        if result_type(func, item.expr.dtype) is None:
            raise UnsupportedOperation(
                f"{func}() is not supported for the {item.expr.dtype.kind} column "
                f"{item.label!r}. Pass numeric_only=True, or select only the columns to "
                "aggregate."
            )
    values = [aggregate(func, item.expr, view.rows, **options) for item in items]
    labels, is_count = [item.label for item in items], func in {"count", "nunique"}
    finish = Finish(func, finishing.row_as_series(labels, is_typed=not is_count))
    return Series(frame._session, one_row(view.rows, values, finish))


def aggregate_columns_of(frame: DataFrame, spec: dict[Hashable, str]) -> Series:
    """Return a series with one aggregate for each column in `spec`."""
    view = frame._sql_view("agg")
    values = [aggregate(func, view.get(label).expr, view.rows) for label, func in spec.items()]
    finish = Finish("agg", finishing.row_as_series(list(spec), is_typed=False))
    return Series(frame._session, one_row(view.rows, values, finish))


def aggregate_lists(frame: DataFrame, spec: Mapping[Hashable, Any]) -> DataFrame:
    """Return a frame with one row per aggregate and one column per key of `spec`."""
    view = frame._sql_view("agg")
    named = {
        label: [
            function_name(one, view.get(label).expr)
            for one in (funcs if isinstance(funcs, list | tuple) else [funcs])
        ]
        for label, funcs in spec.items()
    }
    values = [
        aggregate(func, view.get(label).expr, view.rows)
        for label, funcs in named.items()
        for func in funcs
    ]
    listed = list(named.values())
    finish = Finish("agg", finishing.row_as_table(list(named), listed, listed))
    return type(frame)(frame._session, one_row(view.rows, values, finish))


def mode(series: Series) -> Series:
    """Return the most frequent values in ascending order."""
    view = series._sql_view("mode")
    rows = view.filtered(series.notna()._expr).rows
    key = key_expr(series._expr, "mode")
    source = Aggregate(rows, (("key", key),), (("count", count_rows()),))
    columns = aggregate_columns(source)
    highest_count = Over(source).of(aggregate("max", columns["count"], source))
    result = View(source, (Item(series.name, columns["key"]),))
    result = result.filtered(call("eq", dtypes.BOOL, columns["count"], highest_count))
    return type(series)(series._session, result.sorted([Key(columns["key"])]))


def _numbers(view: View) -> list[Item]:
    return [item for item in view.columns if item.expr.dtype.is_number]


def label_of_extreme(series: Series, what: str, *, ascending: bool) -> Any:
    """Find the first maximum or minimum of the series, and return its index label."""
    view = series._sql_view(what)
    if len(view.index) != 1:
        raise refuse(
            f"Calling {what}() on a series that does not have exactly one index level",
            "Use sort_values(...).head(1) to get the row with the smallest or largest value.",
        )
    keys = [Key(series._expr, ascending), *order_of(view.rows), Key(view.index[0].expr)]
    found = view.filtered(call("notna", dtypes.BOOL, series._expr)).sorted(keys).limited(1)
    labels = series._like(found).compute().index
    if not len(labels):
        raise ValueError(f"{what}() requires at least one value that is not missing.")
    return labels[0]


def unstacked(series: Series, level: Any, fill_value: Any) -> DataFrame:
    """Implement `Series.unstack`. The reshaping runs in pandas after the result is fetched."""
    view = series._sql_view("unstack")
    if len(view.index) < 2:
        raise refuse(
            "Calling unstack() with fewer than two index levels", "Group by several keys first."
        )

    def unstack(found: Any) -> Any:
        return found.iloc[:, 0].unstack(level, fill_value=fill_value)

    result = DataFrame(series._session, replace(view, finish=Finish("unstack", unstack)))
    result._max_rows = series._max_rows
    return result


def value_counts(
    series: Series, *, normalize: bool, sort: bool, ascending: bool, dropna: bool
) -> Series:
    """Implement `Series.value_counts`."""
    view = series._sql_view("value_counts")
    expr = key_expr(series._expr, "value_counts")
    rows = view.filtered(series.notna()._expr).rows if dropna else view.rows
    counts = count_rows(has_na=expr.dtype.has_na)
    source = Aggregate(rows, (("key", expr),), (("count", counts),))
    columns = aggregate_columns(source)
    counted: Expr = columns["count"]
    result = View(source, (Item("count", counted),), (Item(series.name, columns["key"]),))
    by_count = [Key(counted, ascending)] if sort else []
    result = result.sorted([*by_count, Key(columns["key"])])
    if normalize:
        from accel_dask.client.groups.group_summaries import shares

        result = shares(result)
    if expr.dtype.kind is dtypes.Kind.CATEGORY:
        add_empty_categories = finishing.with_every_category(sort=sort, ascending=ascending)
        result = replace(
            result, finish=Finish("value_counts on a categorical", add_empty_categories)
        )
    return Series(series._session, result)

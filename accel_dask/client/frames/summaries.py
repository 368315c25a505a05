"""Several aggregates at once: describe, corr, quantiles. One query of one row each."""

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
    """A view of one row of aggregates."""
    named = tuple((f"v{i}", expr) for i, expr in enumerate(values))
    source = Aggregate(rows, (), named)
    columns = aggregate_columns(source)
    return View(source, tuple(Item(name, columns[name]) for name, _ in named), (), finish)


def several(series: Series, funcs: Sequence[str]) -> Series:
    """A series of several aggregates of a column."""
    rows = series._ready("agg").rows
    values = [aggregate(func, series._expr, rows) for func in funcs]
    finish = Finish("agg of a list", finishing.row_as_series(funcs, series.name, is_typed=False))
    return type(series)(series._session, one_row(rows, values, finish))


def quantiles(series: Series, at: Sequence[float]) -> Series:
    """A series of several quantiles of a column."""
    rows = series._ready("quantile").rows
    values = [aggregate("quantile", series._expr, rows, q=q) for q in at]
    finish = Finish("quantile of a list", finishing.row_as_series(at, series.name))
    return type(series)(series._session, one_row(rows, values, finish))


_DESCRIBED: Final = dtypes.TIMES | dtypes.NUMBERS - {dtypes.Kind.BOOL}
_DESCRIBED_IN_FRAMES: Final = _DESCRIBED - {dtypes.Kind.TIMESTAMPTZ}
"""Kinds that `describe` shows of a whole frame, as in pandas: times with a time zone are asked for
by name."""


def stats_of(expr: Expr, rows: Node, percentiles: Sequence[float] | None) -> dict[str, Expr]:
    """What `describe` tells of a column, by the labels that pandas gives it."""
    import pandas as pd

    sample = pd.Series([pd.Timestamp(0) if expr.dtype.is_time else 0.0])
    labels = sample.describe(percentiles=percentiles).index
    asked = iter(sorted((0.25, 0.5, 0.75) if percentiles is None else set(percentiles)))
    found = {
        label: aggregate("quantile", expr, rows, q=float(next(asked)))
        if label.endswith("%")
        else aggregate(label, expr, rows)
        for label in labels
    }
    if expr.dtype.is_time:
        return found
    return {label: call("cast", dtypes.FLOAT, one) for label, one in found.items()}


def described_items(items: Sequence[Item]) -> list[Item]:
    """The columns that `describe` shows: of numbers, and of times without a time zone."""
    return [item for item in items if item.expr.dtype.kind in _DESCRIBED_IN_FRAMES]


def describe_series(series: Series, percentiles: Sequence[float] | None) -> Series:
    """Count, mean, spread and quartiles of a number column."""
    rows = series._ready("describe").rows
    kind = series._expr.dtype.kind
    if kind not in _DESCRIBED:
        raise refuse(f"describe of a {kind} column", "use value_counts")
    stats = stats_of(series._expr, rows, percentiles)
    finish = Finish("describe", finishing.row_as_series(list(stats), series.name))
    return type(series)(series._session, one_row(rows, list(stats.values()), finish))


def describe_frame(frame: DataFrame, percentiles: Sequence[float] | None) -> DataFrame:
    """The same of all columns of numbers, and of times without a time zone."""
    view = frame._ready("describe")
    items = described_items(view.columns)
    if any(item.expr.dtype.kind is dtypes.Kind.DURATION for item in view.columns):
        raise refuse("describe of durations", "make seconds of them: .dt.total_seconds()")
    if not items:
        raise refuse("describe without columns of numbers or times", "use value_counts")
    stats = [stats_of(item.expr, view.rows, percentiles) for item in items]
    values = [value for one in stats for value in one.values()]
    labels = [item.label for item in items]
    listed = [list(one) for one in stats]
    finish = Finish("describe", finishing.row_as_table(labels, listed, sorted(listed, key=len)))
    return type(frame)(frame._session, one_row(view.rows, values, finish))


def corr(frame: DataFrame, *, numeric_only: bool) -> DataFrame:
    """Pearson's correlation of all pairs of number columns."""
    view = frame._ready("corr")
    items = _numbers(view)
    if not numeric_only and len(items) < len(view.columns):
        raise UnsupportedOperation(
            "corr of columns that are not numbers; pass numeric_only=True, or select columns"
        )
    values = [
        Aggregation(dtypes.FLOAT, "corr", (a.expr, b.expr))
        for i, a in enumerate(items)
        for b in items[i:]
    ]
    finish = Finish("corr", finishing.row_as_matrix([item.label for item in items]))
    return type(frame)(frame._session, one_row(view.rows, values, finish))


def reduce_frame(frame: DataFrame, func: str, *, numeric_only: bool, **options: Any) -> Series:
    """A series of one aggregate of every column."""
    view = frame._ready(func)
    items = _numbers(view) if numeric_only else list(view.columns)
    if not items:
        raise UnsupportedOperation(f"{func} of a frame without such columns; select some")
    for item in items:
        if result_type(func, item.expr.dtype) is None:
            raise UnsupportedOperation(
                f"{func} of the {item.expr.dtype.kind} column {item.label!r}; pass "
                "numeric_only=True, or select columns"
            )
    values = [aggregate(func, item.expr, view.rows, **options) for item in items]
    labels, is_count = [item.label for item in items], func in {"count", "nunique"}
    finish = Finish(func, finishing.row_as_series(labels, is_typed=not is_count))
    return Series(frame._session, one_row(view.rows, values, finish))


def aggregate_columns_of(frame: DataFrame, spec: dict[Hashable, str]) -> Series:
    """A series of one aggregate for each of some columns."""
    view = frame._ready("agg")
    values = [aggregate(func, view.get(label).expr, view.rows) for label, func in spec.items()]
    finish = Finish("agg", finishing.row_as_series(list(spec), is_typed=False))
    return Series(frame._session, one_row(view.rows, values, finish))


def aggregate_lists(frame: DataFrame, spec: Mapping[Hashable, Any]) -> DataFrame:
    """Several aggregates for each of some columns, a row for each aggregate."""
    view = frame._ready("agg")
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
    """The values that come most often, in order."""
    view = series._ready("mode")
    rows = view.filtered(series.notna()._expr).rows
    key = key_expr(series._expr, "mode")
    source = Aggregate(rows, (("key", key),), (("count", count_rows()),))
    columns = aggregate_columns(source)
    most = Over(source).of(aggregate("max", columns["count"], source))
    found = View(source, (Item(series.name, columns["key"]),))
    found = found.filtered(call("eq", dtypes.BOOL, columns["count"], most))
    return type(series)(series._session, found.sorted([Key(columns["key"])]))


def _numbers(view: View) -> list[Item]:
    return [item for item in view.columns if item.expr.dtype.is_number]


def label_of_extreme(series: Series, what: str, *, ascending: bool) -> Any:
    """The label of the row with the greatest or least value, of equal ones the first."""
    view = series._ready(what)
    if len(view.index) != 1:
        raise refuse(f"{what} of rows without labels", "use sort_values(...).head(1)")
    keys = [Key(series._expr, ascending), *order_of(view.rows), Key(view.index[0].expr)]
    found = view.filtered(call("notna", dtypes.BOOL, series._expr)).sorted(keys).limited(1)
    labels = series._like(found).compute().index
    if not len(labels):
        raise ValueError(f"{what} of no values")
    return labels[0]


def unstacked(series: Series, level: Any, fill_value: Any) -> DataFrame:
    """The fetched groups with one of their keys as columns."""
    view = series._ready("unstack")
    if len(view.index) < 2:
        raise refuse("unstack of fewer than two keys", "group by several keys first")

    def unstack(found: Any) -> Any:
        return found.iloc[:, 0].unstack(level, fill_value=fill_value)

    made = DataFrame(series._session, replace(view, finish=Finish("unstack", unstack)))
    made._max_rows = series._max_rows
    return made


def value_counts(
    series: Series, *, normalize: bool, sort: bool, ascending: bool, dropna: bool
) -> Series:
    """How often each value comes."""
    view = series._ready("value_counts")
    expr = key_expr(series._expr, "value_counts")
    rows = view.filtered(series.notna()._expr).rows if dropna else view.rows
    counts = count_rows(has_na=expr.dtype.has_na)
    source = Aggregate(rows, (("key", expr),), (("count", counts),))
    columns = aggregate_columns(source)
    counted: Expr = columns["count"]
    found = View(source, (Item("count", counted),), (Item(series.name, columns["key"]),))
    by_count = [Key(counted, ascending)] if sort else []
    found = found.sorted([*by_count, Key(columns["key"])])
    if normalize:
        from accel_dask.client.groups.group_summaries import shares

        found = shares(found)
    if expr.dtype.kind is dtypes.Kind.CATEGORY:
        every = finishing.with_every_category(sort=sort, ascending=ascending)
        found = replace(found, finish=Finish("value_counts of categories", every))
    return Series(series._session, found)

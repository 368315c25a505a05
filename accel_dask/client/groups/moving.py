"""Rolling and expanding windows over a series, a frame or groups."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.lowering import dtypes, frequencies
from accel_dask.client.lowering.aggregates import function_name
from accel_dask.client.lowering.expressions import Expr, Frame, Key, Literal, call, literal
from accel_dask.client.lowering.nodes import order_of
from accel_dask.client.lowering.sql import microseconds
from accel_dask.client.lowering.view import Item, View, unknown_column
from accel_dask.client.lowering.windows import Extent, Over
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse, unsupported_attribute
from accel_dask.errors import UnknownColumn, UnsupportedAttribute

if TYPE_CHECKING:
    from accel_dask.client.groups.groups import Groups


@dataclass(frozen=True, slots=True)
class WindowSpan:
    """A window's size, and how many values the window needs to produce a result."""

    min_periods: int
    rows: int | None = None
    """The size in rows. If this field and `microseconds` are both None, the window is expanding."""
    microseconds: int | None = None
    center: bool = False

    def extent(self, over: Over, time: Expr | None) -> Extent:
        """Return the row order and SQL frame of the window.

        Raises:
            OrderRequired: If the rows are unordered.
        """
        if self.microseconds is not None:
            assert time is not None
            return over.back_in_time(time, self.microseconds)
        order = over.order("a rolling or expanding window")
        if self.rows is None:
            return Extent(order, Frame(None, 0))
        after = (self.rows - 1) // 2 if self.center else 0
        return Extent(order, Frame(self.rows - 1 - after, after))


def rolling_span(
    window: Any, min_periods: int | None, *, center: bool, closed: str | None = None
) -> WindowSpan:
    """Return the `WindowSpan` for the arguments of `rolling`.

    Raises:
        UnsupportedOperation: If `window` is neither a number of rows nor a duration such as `7D`.
    """
    if closed not in {None, "right"}:
        raise refuse(
            f"rolling(closed={closed!r})",
            "Omit the `closed` argument. The current row is always the last row of its window.",
        )
    if isinstance(window, int) and not isinstance(window, bool):
        if window < 1:
            raise refuse(f"rolling({window})", "Use a window of at least 1 row.")
        min_periods_required = window if min_periods is None else min_periods
        return WindowSpan(min_periods_required, rows=window, center=center)
    if center:
        raise refuse(
            f"rolling({window!r}, center=True)",
            "Omit the `center` argument when the window is a duration.",
        )
    if isinstance(window, dt.timedelta):
        length = microseconds(window)
    else:
        length = frequencies.fixed_microseconds(window)
    return WindowSpan(1 if min_periods is None else min_periods, microseconds=length)


def expanding_span(min_periods: int) -> WindowSpan:
    return WindowSpan(min_periods)


def time_column(span: WindowSpan, on: Item | None, index: Sequence[Item]) -> Item | None:
    """Return the timestamp column of a moving window.

    For a duration window, return the column `on`, or the index if `on` is None. For a row-count
    window, return `on` unchanged.

    Raises:
        UnsupportedOperation: If a duration window has no timestamp column.
    """
    if span.microseconds is None:
        return on
    label = on or (index[0] if len(index) == 1 else None)
    if label is None or not label.expr.dtype.is_time:
        raise refuse(
            "Calling rolling() with a duration but without a timestamp column",
            "Name the timestamp column, as in df.rolling('7D', on='ts'), or make it the index "
            "with set_index().",
        )
    return label


def moved(
    over: Over, expr: Expr, time: Expr | None, span: WindowSpan, func: str, **options: Any
) -> Expr:
    """Return an expression that applies the aggregate `func` to `expr` in each row's window."""
    at = span.extent(over, time)
    min_periods_required = span.min_periods
    if func == "count":
        result = over.moving("count", expr, at, 0)
        if min_periods_required > 1:
            # For count, min_periods applies to the number of rows rather than values.
            rows = over.window("size", dtypes.INT, order=at.order, frame=at.frame)
            result = _where(call("ge", dtypes.BOOL, rows, literal(min_periods_required)), result)
    else:
        result = over.moving(
            func,
            expr,
            at,
            min_periods_required if func == "sum" else max(min_periods_required, 1),
            **options,
        )
    if span.microseconds is None or time is None or not time.may_null:
        return result
    return _where(call("notna", dtypes.BOOL, time), result)


def _where(test: Expr, value: Expr) -> Expr:
    return call("case", value.dtype, test, value, Literal(dtypes.NULL, None))


_FUNCTIONS: Final = frozenset(["sum", "mean", "min", "max", "count", "std", "var", "median"])


@pandas_compatible("Rolling")
class Aggregates(ReadOnlyAttributes):
    """The aggregates of a moving window."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        raise unsupported_attribute(name, "Rolling") or UnsupportedAttribute(
            f"Rolling has no attribute {name!r}."
        )

    def __iter__(self) -> NoReturn:
        raise refuse(
            "Iterating over windows", "Aggregate them, or call .compute() on the frame first."
        )

    def _apply(self, func: str, **options: Any) -> Any:
        raise NotImplementedError

    def _operands(self) -> list[Expr]:
        raise NotImplementedError

    def sum(self) -> Any:
        """Return the sum of each window.

        Examples:
            >>> orders.id.rolling(2).sum().compute()
            0    NaN
            1    3.0
            2    5.0
            3    7.0
            4    9.0
            Name: id, dtype: float64
        """
        return self._apply("sum")

    def mean(self) -> Any:
        """Return the mean of each window.

        Examples:
            >>> orders.id.rolling(2).mean().compute()
            0    NaN
            1    1.5
            2    2.5
            3    3.5
            4    4.5
            Name: id, dtype: float64
        """
        return self._apply("mean")

    def min(self) -> Any:
        """Return the minimum of each window.

        Examples:
            >>> orders.amount.rolling(2, min_periods=1).min().compute()
            0    10.0
            1    10.0
            2    25.0
            3    40.0
            4    15.0
            Name: amount, dtype: float64
        """
        return self._apply("min")

    def max(self) -> Any:
        """Return the maximum of each window.

        Examples:
            >>> orders.amount.expanding().max().compute()
            0    10.0
            1    25.0
            2    25.0
            3    40.0
            4    40.0
            Name: amount, dtype: float64
        """
        return self._apply("max")

    def count(self) -> Any:
        """Return the number of non-missing values in each window.

        Examples:
            >>> orders.amount.expanding().count().compute()
            0    1.0
            1    2.0
            2    2.0
            3    3.0
            4    4.0
            Name: amount, dtype: float64
        """
        return self._apply("count")

    def std(self, ddof: int = 1) -> Any:
        """Return the standard deviation of each window. `ddof` must be 1 or 0.

        Examples:
            >>> orders.amount.expanding().std().round(2).compute()
            0      NaN
            1    10.61
            2    10.61
            3    15.00
            4    13.23
            Name: amount, dtype: float64
        """
        return self._apply("std", ddof=ddof)

    def var(self, ddof: int = 1) -> Any:
        """Return the variance of each window. `ddof` must be 1 or 0.

        Examples:
            >>> orders.amount.expanding().var().round(2).compute()
            0      NaN
            1    112.5
            2    112.5
            3    225.0
            4    175.0
            Name: amount, dtype: float64
        """
        return self._apply("var", ddof=ddof)

    def median(self) -> Any:
        """Return the median of each window.

        Examples:
            >>> orders.amount.expanding().median().compute()
            0    10.0
            1    17.5
            2    17.5
            3    25.0
            4    20.0
            Name: amount, dtype: float64
        """
        return self._apply("median")

    def quantile(self, q: float) -> Any:
        """Return the quantile `q` of each window.

        Examples:
            >>> orders.amount.expanding().quantile(0.25).compute()
            0    10.00
            1    13.75
            2    13.75
            3    17.50
            4    13.75
            Name: amount, dtype: float64
        """
        return self._apply("quantile", q=q)

    def agg(self, func: Any) -> Any:
        """Apply the aggregate named `func` to each window. Lists and dicts are not supported.

        Examples:
            >>> orders.id.rolling(3).agg("sum").compute()
            0     NaN
            1     NaN
            2     6.0
            3     9.0
            4    12.0
            Name: id, dtype: float64
        """
        if isinstance(func, list | tuple | dict):
            raise refuse(
                "Calling Rolling.agg() with a list or dict",
                "Compute each aggregate separately, and assign it to its own column.",
            )
        name = function_name(func, *self._operands())
        if name not in _FUNCTIONS:
            raise refuse(f"The window aggregate {name}", f"Use {', '.join(sorted(_FUNCTIONS))}.")
        return self._apply(name)

    aggregate = agg

    def apply(self, *_: object, **__: object) -> NoReturn:
        raise refuse("rolling.apply", "Use sum, mean, min, max, count, std, var or median.")


class Moving(Aggregates):
    """A moving window over a series. Its rows must be ordered."""

    def __init__(
        self,
        over: Over,
        expr: Expr,
        time: Expr | None,
        span: WindowSpan,
        made: Callable[[Expr], Any],
    ) -> None:
        self._over, self._expr, self._time, self._reach = over, expr, time, span
        self._made = made

    def _aggregate(self, func: str, **options: Any) -> Expr:
        """Return an expression that computes the aggregate `func` for each row's window."""
        return moved(self._over, self._expr, self._time, self._reach, func, **options)

    def _apply(self, func: str, **options: Any) -> Any:
        return self._made(self._aggregate(func, **options))

    def _operands(self) -> list[Expr]:
        return [self._expr]


class MovingFrame(Aggregates):
    """A moving window over a frame. Use `window[labels]` to select columns."""

    def __init__(
        self,
        items: Sequence[Item],
        moving_of: Callable[[Item], Moving],
        made: Callable[[Sequence[Item]], Any],
        time: Hashable = None,
        made_of_selection: Callable[[Sequence[Item]], Any] | None = None,
    ) -> None:
        self._items = items
        self._moving_of = moving_of
        self._made = made
        self._time = time
        """The label of the `on` column. That column is not aggregated."""
        self._made_of_selection = made_of_selection
        """A function that builds the result if the user selects columns with `window[[...]]`.

        In that result, the window's `on` column is an index level instead of a column.
        """

    def __getitem__(self, key: Any) -> Any:
        by_label = {item.label: item for item in self._items}
        if not isinstance(key, list):
            return self._moving_of(_named(by_label, key))
        if self._made_of_selection is not None:
            selected = [_named(by_label, label) for label in key if label != self._time]
            return MovingFrame(selected, self._moving_of, self._made_of_selection)
        labels = key if self._time is None or self._time in key else [*key, self._time]
        items = [_named(by_label, label) for label in labels]
        return MovingFrame(items, self._moving_of, self._made, self._time)

    def __getattr__(self, name: str) -> Any:
        if name != "_items" and any(item.label == name for item in self._items):
            return self[name]
        return super().__getattr__(name)

    def _apply(self, func: str, **options: Any) -> Any:
        items = []
        for item in self._items:
            if item.label == self._time and self._time is not None:
                items.append(item)
                continue
            items.append(Item(item.label, self._moving_of(item)._aggregate(func, **options)))
        return self._made(items)

    def _operands(self) -> list[Expr]:
        return [item.expr for item in self._items if self._time is None or item.label != self._time]


def _named(items: dict[Hashable, Item], label: Hashable) -> Item:
    if label not in items:
        raise UnknownColumn(unknown_column(label, list(items)))
    return items[label]


# Windows within groups


def of_groups(
    groups: Groups, items: Sequence[Item], index: Sequence[Item], span: WindowSpan, on: Item | None
) -> MovingFrame:
    """Return moving windows over the columns in `items`. A window never spans two groups."""
    from accel_dask.client.frames.frame import DataFrame

    time = time_column(span, on, index)
    over = groups._over_rows()
    labels = index if on is None else (on,)  # The index to use after a column selection.
    by_time = time if span.microseconds is not None else None

    def moving_of(item: Item) -> Moving:
        return Moving(
            over, item.expr, time.expr if time is not None else None, span,
            lambda expr: _grouped_series(groups, Item(item.label, expr), labels, by_time),
        )  # fmt: skip

    def made(levels: Sequence[Item], found: Sequence[Item]) -> Any:
        return DataFrame(groups._session, _grouped_view(groups, found, levels, by_time))

    if on is not None and on.label not in {item.label for item in items}:
        items = [*items, on]
    on_label = on.label if on is not None else None
    return MovingFrame(items, moving_of, partial(made, index), on_label, partial(made, labels))


def _grouped_view(
    groups: Groups, columns: Sequence[Item], labels: Sequence[Item], time: Item | None
) -> View:
    """Return the view for a moving window over groups, sorted by group keys and then by `time`.

    pandas would add the original row numbers as an index level. That level is omitted, because lazy
    frames have no row numbers.
    """
    rows = groups._grouped_rows()
    keys = [Key(item.expr) for item in groups._keys.items]
    by_time = [Key(time.expr)] if time is not None else []
    view = View(rows, tuple(columns), (*groups._keys.items, *labels), has_row_level=not labels)
    return view.sorted([*keys, *by_time, *order_of(groups._rows)])


def _grouped_series(groups: Groups, item: Item, labels: Sequence[Item], time: Item | None) -> Any:
    from accel_dask.client.frames.series import Series

    result = Series(groups._session, _grouped_view(groups, [item], labels, time))
    result._ungrouped = Series._of(
        groups._session, groups._rows, item.label, item.expr, tuple(labels)
    )
    return result

"""The objects that `groupby` and `resample` return."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.columns.selection import labels_in
from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.methods import Aggregates, WindowMethods
from accel_dask.client.frames.series import Series
from accel_dask.client.groups import moving
from accel_dask.client.groups.group_keys import GroupKeys
from accel_dask.client.groups.groups import (
    AggregateSpec,
    Groups,
    cumcount_of,
    first_of_groups,
    size_of,
)
from accel_dask.client.groups.moving import (
    Moving,
    MovingFrame,
    WindowSpan,
    expanding_span,
    rolling_span,
)
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import aggregate, function_name, result_type
from accel_dask.client.lowering.expressions import Expr, Key, call, literal, retyped
from accel_dask.client.lowering.nodes import Filter, Node, described, order_of
from accel_dask.client.lowering.view import Item, View
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import refuse, unsupported_attribute
from accel_dask.errors import UnsupportedAttribute, UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.session import Session


_ROW_BY_ROW: Final = frozenset(["cumsum", "cummax", "cummin", "cumprod", "diff", "pct_change",
                                "rank", "shift"])  # fmt: skip


@pandas_compatible("SeriesGroupBy", Groups, Aggregates, WindowMethods)
class SeriesGroupBy(Groups):
    """One column of grouped rows, as returned by `Series.groupby` or `df.groupby(...)[name]`."""

    _is_one = True

    def __init__(
        self,
        session: Session,
        rows: Node,
        keys: GroupKeys,
        item: Item,
        index: tuple[Item, ...] = (),
    ) -> None:
        super().__init__(session, rows, keys)
        self._item = item
        self._index = index
        """The index of the ungrouped rows."""

    def _values(self) -> list[Item]:
        return [self._item]

    def _shown(self) -> Series:
        return self._windowed(self._item.expr)

    def _window(self, what: str, make: Callable[[Over, Expr], Expr]) -> Series:
        return self._windowed(make(self._over_for(what), self._item.expr))

    def _windowed(self, expr: Expr) -> Series:
        return Series._of(self._session, self._rows, self._item.label, expr, self._index)

    def _named(self, label: Hashable) -> SeriesGroupBy:
        item = Item(label, self._item.expr)
        return SeriesGroupBy(self._session, self._rows, self._keys, item, self._index)

    def __getattr__(self, name: str) -> NoReturn:
        if not name.startswith("_"):
            error = unsupported_attribute(name, "SeriesGroupBy", "Resampler")
            if error is not None:
                raise error
        raise UnsupportedAttribute(f"SeriesGroupBy has no attribute {name!r}.")

    def _reduce(self, func: str, *, numeric_only: bool = False, **options: Any) -> Any:
        if numeric_only and not self._item.expr.dtype.is_number:
            raise refuse(
                f"Calling {func}(numeric_only=True) on {described(self._item.expr)}",
                "Omit numeric_only.",
            )
        wanted = AggregateSpec(self._item.label, func, self._item.expr, tuple(options.items()))
        view = self._aggregated([wanted])
        if not self._keys.as_index:
            return DataFrame(self._session, view)
        return Series(self._session, view)

    def agg(self, func: Any = None, **named: Any) -> Any:
        """Aggregate each group.

        Pass the name of one aggregate to get a series. Pass a list of names, or keywords such as
        `total="sum"`, to get a frame.

        Examples:
            >>> orders.groupby("city").amount.agg(total="sum", largest="max").compute()
                  total  largest
            city
            Oslo   25.0     15.0
            Rome   65.0     40.0
        """
        if named and func is not None:
            return self._agg_with(func, named)
        if named:
            pairs = [(name, self._function_name(one)) for name, one in named.items()]
        elif isinstance(func, list | tuple):
            pairs = [(self._function_name(one), self._function_name(one)) for one in func]
        elif self._function_name(func) == "size":
            return self.size()
        else:
            return self._reduce(self._function_name(func))
        wanted = [AggregateSpec(label, one, self._item.expr) for label, one in pairs]
        return DataFrame(self._session, self._aggregated(wanted))

    aggregate = agg

    def transform(self, func: Any) -> Series:
        """Compute the aggregate `func` for each group, and repeat it on every row of the group.

        Examples:
            >>> orders.groupby("city").amount.transform("sum").compute()
            0    25.0
            1    65.0
            2    25.0
            3    65.0
            4    25.0
            Name: amount, dtype: float64
        """
        over = self._over_rows()
        func = func if isinstance(func, str) else self._function_name(func)
        if func in {"first", "last"}:
            return self._windowed(over.grouped(over.edge(self._item.expr, func)))
        if func in _ROW_BY_ROW:
            result: Series = getattr(self, func)()
            return result
        name = self._function_name(func)
        return self._windowed(over.grouped(over.of(aggregate(name, self._item.expr, self._rows))))

    def size(self) -> Any:
        """Return the number of rows in each group, including rows with missing values.

        Examples:
            >>> orders.groupby("city").amount.size().compute()
            city
            Oslo    3
            Rome    2
            Name: amount, dtype: int64
        """
        result = size_of(self, self._item.label)
        has_na = self._item.expr.dtype.has_na
        if not isinstance(result, Series):
            return result.astype("Int64") if has_na and self._keys.as_index else result
        return result._with(retyped(result._expr, has_na))

    def cumcount(self, ascending: bool = True) -> Series:
        """Return each row's zero-based position within its group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").amount.cumcount().compute()
            0    0
            1    0
            2    1
            3    1
            4    2
            dtype: int64
        """
        return cumcount_of(self, self._index, ascending=ascending)

    def head(self, n: int = 5) -> Series:
        """Return the first `n` rows of each group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").amount.head(1).compute()
            0    10.0
            1    25.0
            Name: amount, dtype: float64
        """
        rows = first_of_groups(self, n)
        return Series._of(self._session, rows, self._item.label, self._item.expr, self._index)

    def tail(self, n: int = 5) -> Series:
        """Return the last `n` rows of each group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").amount.tail(1).compute()
            0    40.0
            1    15.0
            Name: amount, dtype: float64
        """
        rows = first_of_groups(self, n, from_end=True)
        return Series._of(self._session, rows, self._item.label, self._item.expr, self._index)

    def nlargest(self, n: int = 5) -> Series:
        """Return the `n` largest values of each group in descending order.

        Unlike in pandas, the result's index does not include the original row numbers.

        Examples:
            >>> orders.groupby("city").amount.nlargest(1).compute()
            city
            Oslo    15.0
            Rome    40.0
            Name: amount, dtype: float64
        """
        return self._extremes(n, ascending=False)

    def nsmallest(self, n: int = 5) -> Series:
        """Return the `n` smallest values of each group in ascending order.

        Unlike in pandas, the result's index does not include the original row numbers.

        Examples:
            >>> orders.groupby("city").amount.nsmallest(1).compute()
            city
            Oslo    10.0
            Rome    25.0
            Name: amount, dtype: float64
        """
        return self._extremes(n, ascending=True)

    def _extremes(self, n: int, *, ascending: bool) -> Series:
        """Implement `nlargest` and `nsmallest`, which return `n` values from each group.

        The index of the result consists of the group keys, followed by any existing index.
        """
        order = (Key(self._item.expr, ascending), *order_of(self._rows))
        number = self._over_rows().window("row_number", dtypes.INT, order=order)
        rows = Filter(self._grouped_rows(), call("le", dtypes.BOOL, number, literal(n)))
        index = (*self._keys.items, *self._index)
        view = View(rows, (self._item,), index, has_row_level=not self._index)
        keys = [Key(item.expr) for item in self._keys.items]
        return Series(self._session, view.sorted([*keys, *order]))

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                closed: str | None = None) -> Moving:  # fmt: skip
        """Return a moving window within each group.

        `window` is a number of rows or a duration. A duration requires a timestamp index. Unlike in
        pandas, the result's index does not include the original row numbers.

        Examples:
            >>> orders.groupby("city").id.rolling(2).sum().compute()
            city
            Oslo    NaN
            Oslo    4.0
            Oslo    8.0
            Rome    NaN
            Rome    6.0
            Name: id, dtype: float64
        """
        return self._moving(rolling_span(window, min_periods, center=center, closed=closed))

    def expanding(self, min_periods: int = 1) -> Moving:
        """Return an expanding window, which covers the group's rows up to the current row.

        Examples:
            >>> orders.groupby("city").amount.expanding().sum().compute()
            city
            Oslo    10.0
            Oslo    10.0
            Oslo    25.0
            Rome    25.0
            Rome    65.0
            Name: amount, dtype: float64
        """
        return self._moving(expanding_span(min_periods))

    def _moving(self, span: WindowSpan) -> Moving:
        result = moving.of_groups(self, [self._item], self._index, span, None)[self._item.label]
        assert isinstance(result, Moving)
        return result


@pandas_compatible("DataFrameGroupBy", Groups, Aggregates, WindowMethods)
class DataFrameGroupBy(Groups):
    """The grouped rows of a frame, as returned by `DataFrame.groupby` and `DataFrame.resample`."""

    def __init__(
        self, session: Session, view: View, keys: GroupKeys, *, is_selected: bool = False
    ) -> None:
        super().__init__(session, view.rows, keys)
        self._view = view
        self._is_selected = is_selected
        """Whether the user selected columns with `groups[[...]]`.

        If so, all selected columns are aggregated, including any that are grouping keys.
        """

    def __getitem__(self, key: Any) -> Any:
        key = labels_in(key)
        if isinstance(key, list | tuple):
            view = self._view.with_columns([self._view.get(one) for one in key])
            return DataFrameGroupBy(self._session, view, self._keys, is_selected=True)
        item = self._view.get(key)
        return SeriesGroupBy(self._session, self._rows, self._keys, item, self._view.index)

    def __getattr__(self, name: str) -> Any:
        if name != "_view" and self._view.find(name) is not None:
            return self[name]
        if not name.startswith("_"):
            error = unsupported_attribute(name, "DataFrameGroupBy", "Resampler")
            if error is not None:
                raise error
        raise UnsupportedAttribute(f"DataFrameGroupBy has no attribute or column {name!r}.")

    def __dir__(self) -> list[str]:
        return [
            *super().__dir__(),
            *(label for label in self._view.labels if isinstance(label, str)),
        ]

    def _shown(self) -> DataFrame:
        return DataFrame(self._session, self._view)

    def _values(self) -> list[Item]:
        if self._is_selected:
            return list(self._view.columns)
        return [item for item in self._view.columns if item.label not in self._keys.columns]

    def _reduce(self, func: str, *, numeric_only: bool = False, **options: Any) -> DataFrame:
        items = self._values()
        if numeric_only:
            items = [one for one in items if one.expr.dtype.is_number]
        for item in items:
            if result_type(func, item.expr.dtype) is None:
                raise UnsupportedOperation(
                    f"{func}() is not supported for the {item.expr.dtype.kind} column "
                    f"{item.label!r}. Select the columns to aggregate with "
                    "df.groupby(...)[[...]], or pass numeric_only=True."
                )
        wanted = [AggregateSpec(one.label, func, one.expr, tuple(options.items())) for one in items]
        return DataFrame(self._session, self._aggregated(wanted))

    def agg(self, func: Any = None, **named: Any) -> Any:
        """Aggregate each group.

        Args:
            func: An aggregate such as `"sum"`, or a list of aggregates. A dict gives an aggregate
                or a list for each column.
            **named: Output columns, each given as `name=(column, aggregate)`.

        Raises:
            UnsupportedOperation: If an aggregate is a Python function that has no SQL equivalent.

        Examples:
            >>> orders.groupby("city").agg({"id": "count", "amount": "mean"}).compute()
                  id  amount
            city
            Oslo   3    12.5
            Rome   2    32.5
        """
        if named and func is not None:
            return self._agg_with(func, named)
        if named:
            wanted = [self._named(label, spec) for label, spec in named.items()]
        elif isinstance(func, Mapping):
            wanted = self._by_column(func)
        elif isinstance(func, list | tuple):
            wanted = self._by_column({item.label: list(func) for item in self._values()})
        elif self._function_name(func) == "size":
            return self.size()
        else:
            return self._reduce(self._function_name(func))
        return DataFrame(self._session, self._aggregated(wanted))

    aggregate = agg

    def _named(self, label: str, spec: Any) -> AggregateSpec:
        if hasattr(spec, "aggfunc"):
            if spec.args or spec.kwargs:
                raise refuse(
                    "Using a NamedAgg that passes arguments to its aggregate",
                    "Call the aggregate directly on its column, as in "
                    "df.groupby(key)[column].quantile(0.9).",
                )
            column, func = spec.column, spec.aggfunc
        elif isinstance(spec, tuple) and len(spec) == 2:
            column, func = spec
        else:
            raise UnsupportedOperation(
                f"The argument {label} of agg() must be a (column, aggregate) pair, as in "
                f"{label}=('amount', 'sum')."
            )
        expr = self._column(column)
        return AggregateSpec(label, function_name(func, expr), expr)

    def _by_column(self, spec: Mapping[Any, Any]) -> list[AggregateSpec]:
        is_nested = any(isinstance(one, list | tuple) for one in spec.values())
        wanted = []
        for label, funcs in spec.items():
            expr = self._column(label)
            for func in funcs if isinstance(funcs, list | tuple) else [funcs]:
                name = function_name(func, expr)
                wanted.append(AggregateSpec((label, name) if is_nested else label, name, expr))
        return wanted

    def _column(self, label: Hashable) -> Expr:
        result = next((item for item in self._keys.items if item.label == label), None)
        return (self._view.find(label) or result or self._view.get(label)).expr

    def transform(self, func: Any) -> DataFrame:
        """Apply the aggregate `func` to each group, and repeat the result on the group's rows.

        The key columns are omitted.

        Examples:
            >>> orders.groupby("city")[["id", "amount"]].transform("max").compute()
               id  amount
            0   5    15.0
            1   4    40.0
            2   5    15.0
            3   4    40.0
            4   5    15.0
        """
        columns = [Item(one.label, self[one.label].transform(func)._expr) for one in self._values()]
        return DataFrame(self._session, View(self._rows, tuple(columns), self._view.index))

    def _window(self, what: str, make: Callable[[Over, Expr], Expr]) -> DataFrame:
        over = self._over_for(what)
        items = tuple(Item(one.label, make(over, one.expr)) for one in self._values())
        return DataFrame(self._session, View(self._rows, items, self._view.index))

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                on: Hashable = None, closed: str | None = None) -> MovingFrame:  # fmt: skip
        """Return a moving window within each group.

        See `DataFrame.rolling` for the arguments. Unlike in pandas, the result's index does not
        include the original row numbers.

        Examples:
            >>> orders.groupby("city").rolling("3D", on="placed")["amount"].sum().compute()
            city  placed Oslo  2025-01-30 09:15:00    10.0
                  2025-02-01 07:05:00    10.0
                  2025-02-03 23:30:00    15.0
            Rome  2025-01-31 18:40:30    25.0
                  2025-02-01 12:00:00    65.0
            Name: amount, dtype: float64
        """
        span = rolling_span(window, min_periods, center=center, closed=closed)
        item = self._view.get(on) if on is not None else None
        return moving.of_groups(self, self._values(), self._view.index, span, item)

    def expanding(self, min_periods: int = 1) -> MovingFrame:
        """Return an expanding window, which covers the group's rows up to the current row.

        Examples:
            >>> orders.groupby("city")[["id", "amount"]].expanding().sum().compute()
                   id  amount
            city
            Oslo  1.0    10.0
            Oslo  4.0    10.0
            Oslo  9.0    25.0
            Rome  2.0    25.0
            Rome  6.0    65.0
        """
        span = expanding_span(min_periods)
        return moving.of_groups(self, self._values(), self._view.index, span, None)

    def size(self) -> Any:
        """Return the number of rows in each group, including rows with missing values.

        Examples:
            >>> orders.groupby("city").size().compute()
            city
            Oslo    3
            Rome    2
            dtype: int64
        """
        return size_of(self, None)

    def cumcount(self, ascending: bool = True) -> Series:
        """Return each row's zero-based position within its group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").cumcount().compute()
            0    0
            1    0
            2    1
            3    1
            4    2
            dtype: int64
        """
        return cumcount_of(self, self._view.index, ascending=ascending)

    def head(self, n: int = 5) -> DataFrame:
        """Return the first `n` rows of each group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").head(1).compute()
               id  city  amount              placed
            0   1  Oslo    10.0 2025-01-30 09:15:00
            1   2  Rome    25.0 2025-01-31 18:40:30
        """
        return DataFrame(self._session, replace(self._view, rows=first_of_groups(self, n)))

    def tail(self, n: int = 5) -> DataFrame:
        """Return the last `n` rows of each group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").tail(1).compute()
               id  city  amount              placed
            0   4  Rome    40.0 2025-02-01 12:00:00
            1   5  Oslo    15.0 2025-02-03 23:30:00
        """
        rows = first_of_groups(self, n, from_end=True)
        return DataFrame(self._session, replace(self._view, rows=rows))

"""Groups: aggregates of them, and windows within them."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.columns.selection import labels_in
from accel_dask.client.frames.arguments import explained
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.methods import Aggregates, WindowMethods
from accel_dask.client.frames.series import Series
from accel_dask.client.groups import moving
from accel_dask.client.groups.group_keys import GroupKeys
from accel_dask.client.groups.groups import Groups, Wanted, cumcount_of, first_of_groups, size_of
from accel_dask.client.groups.moving import (
    Moving,
    MovingFrame,
    Reach,
    expanding_reach,
    rolling_reach,
)
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import aggregate, function_name, result_type
from accel_dask.client.lowering.expressions import Expr, Key, call, literal, retyped
from accel_dask.client.lowering.nodes import Filter, Node, described, order_of
from accel_dask.client.lowering.view import Item, View
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import refuse, rewrite
from accel_dask.errors import UnsupportedAttribute, UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.session import Session


_ROW_BY_ROW: Final = frozenset(["cumsum", "cummax", "cummin", "cumprod", "diff", "pct_change",
                                "rank", "shift"])  # fmt: skip


@explained("SeriesGroupBy", Groups, Aggregates, WindowMethods)
class SeriesGroupBy(Groups):
    """One column of groups."""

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
        """The index of the rows that are grouped."""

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
            error = rewrite(name, "SeriesGroupBy", "Resampler")
            if error is not None:
                raise error
        raise UnsupportedAttribute(f"a column of groups has no {name!r}")

    def _reduced(self, func: str, *, numeric_only: bool = False, **options: Any) -> Any:
        if numeric_only and not self._item.expr.dtype.is_number:
            raise refuse(f"{func}(numeric_only=True) of {described(self._item.expr)}", "omit it")
        wanted = Wanted(self._item.label, func, self._item.expr, tuple(options.items()))
        view = self._aggregated([wanted])
        if not self._keys.as_index:
            return DataFrame(self._session, view)
        return Series(self._session, view)

    def agg(self, func: Any = None, **named: Any) -> Any:
        """One aggregate; or several as a frame, from a list or `name="mean"`."""
        if named and func is not None:
            return self._agg_with(func, named)
        if named:
            pairs = [(name, self._function_name(one)) for name, one in named.items()]
        elif isinstance(func, list | tuple):
            pairs = [(self._function_name(one), self._function_name(one)) for one in func]
        elif self._function_name(func) == "size":
            return self.size()
        else:
            return self._reduced(self._function_name(func))
        wanted = [Wanted(label, one, self._item.expr) for label, one in pairs]
        return DataFrame(self._session, self._aggregated(wanted))

    aggregate = agg

    def transform(self, func: Any) -> Series:
        """The aggregate of its group in every row."""
        over = self._over_rows()
        func = func if isinstance(func, str) else self._function_name(func)
        if func in {"first", "last"}:
            return self._windowed(over.grouped(over.edge(self._item.expr, func)))
        if func in _ROW_BY_ROW:
            found: Series = getattr(self, func)()
            return found
        name = self._function_name(func)
        return self._windowed(over.grouped(over.of(aggregate(name, self._item.expr, self._rows))))

    def size(self) -> Any:
        """Rows of each group."""
        found = size_of(self, self._item.label)
        has_na = self._item.expr.dtype.has_na
        if not isinstance(found, Series):
            return found.astype("Int64") if has_na and self._keys.as_index else found
        return found._with(retyped(found._expr, has_na))

    def cumcount(self, ascending: bool = True) -> Series:
        """The number of rows of its group before each row."""
        return cumcount_of(self, self._index, ascending=ascending)

    def head(self, n: int = 5) -> Series:
        """The first rows of each group."""
        rows = first_of_groups(self, n)
        return Series._of(self._session, rows, self._item.label, self._item.expr, self._index)

    def tail(self, n: int = 5) -> Series:
        """The last rows of each group."""
        rows = first_of_groups(self, n, from_end=True)
        return Series._of(self._session, rows, self._item.label, self._item.expr, self._index)

    def nlargest(self, n: int = 5) -> Series:
        """The `n` largest values of each group, in descending order."""
        return self._extremes(n, ascending=False)

    def nsmallest(self, n: int = 5) -> Series:
        """The `n` smallest values of each group, in order."""
        return self._extremes(n, ascending=True)

    def _extremes(self, n: int, *, ascending: bool) -> Series:
        """With the keys as the index, and that of the rows if they have one."""
        order = (Key(self._item.expr, ascending), *order_of(self._rows))
        number = self._over_rows().window("row_number", dtypes.INT, order=order)
        rows = Filter(self._grouped_rows(), call("le", dtypes.BOOL, number, literal(n)))
        index = (*self._keys.items, *self._index)
        view = View(rows, (self._item,), index, has_row_level=not self._index)
        keys = [Key(item.expr) for item in self._keys.items]
        return Series(self._session, view.sorted([*keys, *order]))

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                closed: str | None = None) -> Moving:  # fmt: skip
        """A window of the last rows, or of a time by the index, within each group."""
        return self._moving(rolling_reach(window, min_periods, center=center, closed=closed))

    def expanding(self, min_periods: int = 1) -> Moving:
        """A window of all rows of its group up to each."""
        return self._moving(expanding_reach(min_periods))

    def _moving(self, reach: Reach) -> Moving:
        found = moving.of_groups(self, [self._item], self._index, reach, None)[self._item.label]
        assert isinstance(found, Moving)
        return found


@explained("DataFrameGroupBy", Groups, Aggregates, WindowMethods)
class DataFrameGroupBy(Groups):
    """Groups of a frame."""

    def __init__(
        self, session: Session, view: View, keys: GroupKeys, *, is_selected: bool = False
    ) -> None:
        super().__init__(session, view.rows, keys)
        self._view = view
        self._is_selected = is_selected
        """Whether its columns were named; then keys may be among them."""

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
            error = rewrite(name, "DataFrameGroupBy", "Resampler")
            if error is not None:
                raise error
        raise UnsupportedAttribute(f"groups have no {name!r}")

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *(one for one in self._view.labels if isinstance(one, str))]

    def _shown(self) -> DataFrame:
        return DataFrame(self._session, self._view)

    def _values(self) -> list[Item]:
        if self._is_selected:
            return list(self._view.columns)
        return [item for item in self._view.columns if item.label not in self._keys.columns]

    def _reduced(self, func: str, *, numeric_only: bool = False, **options: Any) -> DataFrame:
        items = self._values()
        if numeric_only:
            items = [one for one in items if one.expr.dtype.is_number]
        for item in items:
            if result_type(func, item.expr.dtype) is None:
                raise UnsupportedOperation(
                    f"{func} of the {item.expr.dtype.kind} column {item.label!r}; select columns: "
                    "df.groupby(...)[[...]], or pass numeric_only=True"
                )
        wanted = [Wanted(one.label, func, one.expr, tuple(options.items())) for one in items]
        return DataFrame(self._session, self._aggregated(wanted))

    def agg(self, func: Any = None, **named: Any) -> Any:
        """Aggregates: `agg(total=("x", "sum"))`, a dict by column, a list, or one name."""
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
            return self._reduced(self._function_name(func))
        return DataFrame(self._session, self._aggregated(wanted))

    aggregate = agg

    def _named(self, label: str, spec: Any) -> Wanted:
        if hasattr(spec, "aggfunc"):
            if spec.args or spec.kwargs:
                raise refuse("NamedAgg with arguments", "call the aggregate on its column")
            column, func = spec.column, spec.aggfunc
        elif isinstance(spec, tuple) and len(spec) == 2:
            column, func = spec
        else:
            raise UnsupportedOperation(f'agg({label}=...): write {label}=("column", "sum")')
        expr = self._column(column)
        return Wanted(label, function_name(func, expr), expr)

    def _by_column(self, spec: Mapping[Any, Any]) -> list[Wanted]:
        is_nested = any(isinstance(one, list | tuple) for one in spec.values())
        wanted = []
        for label, funcs in spec.items():
            expr = self._column(label)
            for func in funcs if isinstance(funcs, list | tuple) else [funcs]:
                name = function_name(func, expr)
                wanted.append(Wanted((label, name) if is_nested else label, name, expr))
        return wanted

    def _column(self, label: Hashable) -> Expr:
        found = next((item for item in self._keys.items if item.label == label), None)
        return (self._view.find(label) or found or self._view.get(label)).expr

    def transform(self, func: Any) -> DataFrame:
        """The aggregate of its group in every row, of all other columns."""
        columns = [Item(one.label, self[one.label].transform(func)._expr) for one in self._values()]
        return DataFrame(self._session, View(self._rows, tuple(columns), self._view.index))

    def _window(self, what: str, make: Callable[[Over, Expr], Expr]) -> DataFrame:
        over = self._over_for(what)
        items = tuple(Item(one.label, make(over, one.expr)) for one in self._values())
        return DataFrame(self._session, View(self._rows, items, self._view.index))

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                on: Hashable = None, closed: str | None = None) -> MovingFrame:  # fmt: skip
        """A window of the last rows of each group, or of a time like `7D` by the column `on`."""
        reach = rolling_reach(window, min_periods, center=center, closed=closed)
        item = self._view.get(on) if on is not None else None
        return moving.of_groups(self, self._values(), self._view.index, reach, item)

    def expanding(self, min_periods: int = 1) -> MovingFrame:
        """A window of all rows of its group up to each."""
        reach = expanding_reach(min_periods)
        return moving.of_groups(self, self._values(), self._view.index, reach, None)

    def size(self) -> Any:
        """Rows of each group."""
        return size_of(self, None)

    def cumcount(self, ascending: bool = True) -> Series:
        """The number of rows of its group before each row."""
        return cumcount_of(self, self._view.index, ascending=ascending)

    def head(self, n: int = 5) -> DataFrame:
        """The first rows of each group."""
        return DataFrame(self._session, replace(self._view, rows=first_of_groups(self, n)))

    def tail(self, n: int = 5) -> DataFrame:
        """The last rows of each group."""
        rows = first_of_groups(self, n, from_end=True)
        return DataFrame(self._session, replace(self._view, rows=rows))

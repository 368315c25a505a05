"""The base class of `DataFrameGroupBy` and `SeriesGroupBy`. It implements the aggregates."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.lazy import piped
from accel_dask.client.frames.methods import Aggregates, WindowMethods
from accel_dask.client.frames.series import Series
from accel_dask.client.groups.group_keys import GroupKeys
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.aggregates import aggregate, count_rows, function_name
from accel_dask.client.lowering.appearance import ordered_by_appearance
from accel_dask.client.lowering.expressions import Expr, Key, call, literal
from accel_dask.client.lowering.nodes import Aggregate, Filter, Node, aggregate_columns
from accel_dask.client.lowering.view import Finish, Item, View
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse

if TYPE_CHECKING:
    from accel_dask.client.session import Session


@dataclass(frozen=True, slots=True)
class AggregateSpec:
    """One aggregate to compute."""

    label: Hashable
    func: str
    """The aggregate function to apply to `expr`, such as `sum`.

    It is empty if `expr` already contains the aggregate call, so that nothing more is applied.
    """
    expr: Expr | None
    """The operand, or None to count rows."""
    options: tuple[tuple[str, Any], ...] = ()


class Groups(Aggregates, WindowMethods, ReadOnlyAttributes):
    """Rows grouped by keys."""

    _is_one = False
    """Whether the groups have a single value column, as in `SeriesGroupBy`."""

    def __init__(self, session: Session, rows: Node, keys: GroupKeys) -> None:
        self._session = session
        self._rows = rows
        self._keys = keys

    def __iter__(self) -> NoReturn:
        raise refuse("Iterating over groups", "Aggregate them, or select one with get_group(key).")

    def __len__(self) -> int:
        return self.ngroups

    @property
    def ngroups(self) -> int:
        """The number of groups. Reading this property runs a query.

        Examples:
            >>> orders.groupby("city").ngroups
            2
        """
        return len(size_of(self, None))

    def quantile(self, q: Any = 0.5, *, numeric_only: bool = False) -> Any:
        """Return the quantile `q` of each group.

        If `q` is a list, the result has an additional index level for the quantiles.

        Examples:
            >>> orders.groupby("city").amount.quantile(0.5).compute()
            city
            Oslo    12.5
            Rome    32.5
            Name: amount, dtype: float64
        """
        if not isinstance(q, float | int):
            from accel_dask.client.groups.group_summaries import quantiles

            items = self._values()
            shown = [one for one in items if not numeric_only or one.expr.dtype.is_number]
            return quantiles(self, shown, [float(one) for one in q], is_one=self._is_one)
        return self._reduce("quantile", numeric_only=numeric_only, q=float(q))

    def first(self, *, numeric_only: bool = False) -> Any:
        """Return the first non-missing value in each group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").amount.first().compute()
            city
            Oslo    10.0
            Rome    25.0
            Name: amount, dtype: float64
        """
        return self._reduce("first", numeric_only=numeric_only)

    def last(self, *, numeric_only: bool = False) -> Any:
        """Return the last non-missing value in each group. The rows must be ordered.

        Examples:
            >>> orders.groupby("city").amount.last().compute()
            city
            Oslo    15.0
            Rome    40.0
            Name: amount, dtype: float64
        """
        return self._reduce("last", numeric_only=numeric_only)

    def apply(self, *_: object, **__: object) -> NoReturn:
        """Raise `UnsupportedOperation`, because a Python function cannot be translated to SQL."""
        raise refuse(
            "groupby.apply",
            "A Python function cannot be translated to SQL. Compute any intermediate values as "
            "columns, and then use agg() or transform().",
        )

    def filter(self, *_: object, **__: object) -> NoReturn:
        """Raise `UnsupportedOperation`, because a Python function cannot be translated to SQL."""
        raise refuse(
            "groupby.filter",
            "A Python function cannot be translated to SQL. Filter by the result of "
            "transform() instead: df[df.groupby(key)[x].transform('size') > 2].",
        )

    def get_group(self, name: Any) -> Any:
        """Return the rows of the group whose key is `name`.

        Raises:
            UnknownLabel: If there is no such group. A query checks this immediately.

        Examples:
            >>> orders.groupby("city").get_group("Rome").compute()
               id  city  amount              placed
            0   2  Rome    25.0 2025-01-31 18:40:30
            1   4  Rome    40.0 2025-02-01 12:00:00
        """
        from accel_dask.client.frames.labels import group_at

        return group_at(self._shown(), self._keys.items, name)

    def _shown(self) -> DataFrame | Series:
        """Return the ungrouped rows."""
        raise NotImplementedError

    def pipe(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Return `func(self, *args, **kwargs)`.

        Examples:
            >>> orders.groupby("city").amount.pipe(lambda g: g.max() - g.min()).compute()
            city Oslo     5.0 Rome    15.0 Name: amount, dtype: float64
        """
        return piped(self, func, args, kwargs)

    def value_counts(
        self, *, normalize: bool = False, sort: bool = True, ascending: bool = False,
        dropna: bool = True,
    ) -> Any:  # fmt: skip
        """Count how often each distinct value occurs in each group, most frequent first.

        With `normalize`, return proportions within each group instead of counts. Unlike in pandas,
        ties are sorted by value.

        Examples:
            >>> orders.placed.dt.month.groupby(orders.city).value_counts().compute()
            city  placed Oslo  2         2
                  1         1
            Rome  1         1
                  2         1
            Name: count, dtype: int64
        """
        from accel_dask.client.groups.group_summaries import value_counts

        return value_counts(
            self, self._values(), normalize=normalize, sort=sort, ascending=ascending,
            dropna=dropna,
        )  # fmt: skip

    def describe(self, percentiles: Sequence[float] | None = None) -> DataFrame:
        """Return summary statistics of each group. `percentiles` defaults to the quartiles.

        Examples:
            >>> orders.groupby("city").amount.describe().round(1).compute()
                  count  mean   std   min   25%   50%   75%   max
            city
            Oslo    2.0  12.5   3.5  10.0  11.2  12.5  13.8  15.0
            Rome    2.0  32.5  10.6  25.0  28.8  32.5  36.2  40.0
        """
        from accel_dask.client.groups.group_summaries import describe

        return describe(self, self._values(), percentiles, is_one=self._is_one)

    def _values(self) -> list[Item]:
        """Return the columns to aggregate."""
        raise NotImplementedError

    def _over_rows(self) -> Over:
        return Over(self._rows, self._partition(), keeps_missing=not self._keys.dropna)

    def _over_for(self, method: str) -> Over:
        """Return an `Over` that partitions the rows by group, for the pandas method `method`."""
        if self._keys.is_resampled and method in {"ffill", "bfill"}:
            raise refuse(
                f"Upsampling with resample(...).{method}",
                "Aggregate each time bin first, and then fill the empty bins: "
                f"resample(...).last().{method}().",
            )
        return self._over_rows()

    def _agg_with(self, func: Any, options: dict[str, Any]) -> Any:
        """Return `agg(func, **options)`, passing `options` to the aggregate."""
        if isinstance(func, list | tuple | Mapping):
            raise refuse(
                f"Passing {next(iter(options))}=... to agg() together with several aggregates",
                "Call each aggregate separately.",
            )
        return getattr(self, self._function_name(func))(**options)

    def _function_name(self, func: Any) -> str:
        return function_name(func, *(item.expr for item in self._values()))

    def _partition(self) -> tuple[Expr, ...]:
        return tuple(item.expr for item in self._keys.items)

    def _grouped_rows(self) -> Node:
        rows = self._rows
        if self._keys.dropna:
            for item in self._keys.items:
                if item.expr.may_null or item.expr.may_nan:
                    rows = Filter(rows, call("notna", dtypes.BOOL, item.expr))
        return rows

    def _aggregated(self, wanted: Sequence[AggregateSpec]) -> View:
        """Return a view with the aggregates of each group, sorted by key.

        With `sort=False` and a sorted input, the groups are instead ordered by first appearance.
        """
        rows = self._grouped_rows()
        items = [*self._keys.items, *(Item(one.label, _expression(one, rows)) for one in wanted)]
        names: list[str] = []
        for label in (item.label for item in items):
            name = "_".join(map(str, label)) if isinstance(label, tuple) else str(label)
            names.append(name if name not in names else f"{name}_{len(names)}")
        named = tuple((name, item.expr) for name, item in zip(names, items, strict=True))
        count = len(self._keys.items)
        source = Aggregate(rows, named[:count], named[count:])
        order: tuple[Key, ...] = ()
        if not self._keys.sort:
            source, order = ordered_by_appearance(source)
        columns = aggregate_columns(source)
        made = tuple(
            Item(item.label, columns[name], is_group_key=place < count)
            for place, (name, item) in enumerate(zip(names, items, strict=True))
        )
        view = View(source, made[count:], made[:count])
        if self._keys.sort:
            order = tuple(Key(item.expr) for item in view.index)
        view = view.sorted(order) if order else view
        if self._keys.frequency is not None:
            view = replace(view, finish=self._filling(wanted))
        if not self._keys.as_index:
            # As in pandas, a key is dropped if a value column has the same name.
            taken_by_values = {one.label for one in wanted}
            taken_by_values |= {one.label[0] for one in wanted if isinstance(one.label, tuple)}
            remaining_keys = tuple(item for item in view.index if item.label not in taken_by_values)
            view = replace(view, index=remaining_keys).flat()
        return view

    def _filling(self, wanted: Sequence[AggregateSpec]) -> Finish:
        from accel_dask.client.results.finishing import with_empty_bins

        frequency = self._keys.frequency
        assert frequency is not None
        fills = [_empty_bin_value(one.func) for one in wanted]
        cap = self._session.options.max_rows

        def fill(frame: Any) -> Any:
            return with_empty_bins(frame, frequency.text, fills, cap)

        return Finish("binning by time", fill)


def _expression(wanted: AggregateSpec, rows: Node) -> Expr:
    if wanted.expr is None:
        return count_rows()
    if not wanted.func:
        return wanted.expr
    return aggregate(wanted.func, wanted.expr, rows, **dict(wanted.options))


def _empty_bin_value(func: str) -> Any:
    """Return the result of the aggregate `func` for an empty bin. None means a missing value."""
    return _EMPTY_BIN_VALUES.get(func)


_EMPTY_BIN_VALUES: Final = {
    "sum": 0, "count": 0, "size": 0, "nunique": 0, "prod": 1, "any": False, "all": True,
}  # fmt: skip


def size_of(groups: Groups, label: Hashable) -> Any:
    name = label if groups._keys.as_index else "size"
    view = groups._aggregated([AggregateSpec(name if name is not None else "size", "size", None)])
    if not groups._keys.as_index:
        return DataFrame(groups._session, view)
    view = view.with_columns([Item(label, view.columns[0].expr)])
    return Series(groups._session, view)


def cumcount_of(groups: Groups, index: tuple[Item, ...], *, ascending: bool) -> Series:
    over = groups._over_rows()
    expr = over.grouped(over.count_before(ascending=ascending))
    return Series._of(groups._session, groups._rows, None, expr, index)


def first_of_groups(groups: Groups, n: int, *, from_end: bool = False) -> Node:
    over = groups._over_rows()
    # For a negative n, keep the rows that have at least -n rows after them.
    before = over.count_before(ascending=from_end is (n < 0))
    test = call("lt" if n >= 0 else "ge", dtypes.BOOL, before, literal(abs(n)))
    rows: Node = Filter(groups._rows, test)
    for expr in groups._partition() if groups._keys.dropna else ():
        rows = Filter(rows, call("notna", dtypes.BOOL, expr))
    return rows

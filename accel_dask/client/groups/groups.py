"""What groups of a frame and of a column have in common: how they are aggregated."""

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
from accel_dask.client.lowering.appearance import appearing
from accel_dask.client.lowering.expressions import Expr, Key, call, literal
from accel_dask.client.lowering.nodes import Aggregate, Filter, Node, aggregate_columns
from accel_dask.client.lowering.view import Finish, Item, View
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse

if TYPE_CHECKING:
    from accel_dask.client.session import Session


@dataclass(frozen=True, slots=True)
class Wanted:
    """One aggregate to compute."""

    label: Hashable
    func: str
    """Empty: `expr` is the aggregate itself."""
    expr: Expr | None
    """None: the rows themselves are counted."""
    options: tuple[tuple[str, Any], ...] = ()


class Groups(Aggregates, WindowMethods, ReadOnlyAttributes):
    """Groups of rows by keys: what `DataFrameGroupBy` and `SeriesGroupBy` share."""

    _is_one = False
    """Whether they are of one column."""

    def __init__(self, session: Session, rows: Node, keys: GroupKeys) -> None:
        self._session = session
        self._rows = rows
        self._keys = keys

    def __iter__(self) -> NoReturn:
        raise refuse("iterating groups", "aggregate them, or filter one key and compute")

    def __len__(self) -> int:
        return self.ngroups

    @property
    def ngroups(self) -> int:
        """How many groups there are: runs a query."""
        return len(size_of(self, None))

    def quantile(self, q: Any = 0.5, *, numeric_only: bool = False) -> Any:
        """The quantile `q`; or several, with them as the last level of the index."""
        if not isinstance(q, float | int):
            from accel_dask.client.groups.group_summaries import quantiles

            items = self._values()
            shown = [one for one in items if not numeric_only or one.expr.dtype.is_number]
            return quantiles(self, shown, [float(one) for one in q], is_one=self._is_one)
        return self._reduced("quantile", numeric_only=numeric_only, q=float(q))

    def first(self, *, numeric_only: bool = False) -> Any:
        """The first value that is not missing."""
        return self._reduced("first", numeric_only=numeric_only)

    def last(self, *, numeric_only: bool = False) -> Any:
        """The last value that is not missing."""
        return self._reduced("last", numeric_only=numeric_only)

    def apply(self, *_: object, **__: object) -> NoReturn:
        """Refused."""
        raise refuse("groupby.apply", "use agg, transform, or columns and agg")

    def filter(self, *_: object, **__: object) -> NoReturn:
        """Refused."""
        raise refuse(
            "groupby.filter", "filter by a transform: df[df.groupby(key)[x].transform('size') > 2]"
        )

    def get_group(self, name: Any) -> Any:
        """The rows of one group."""
        from accel_dask.client.frames.labels import group_at

        return group_at(self._shown(), self._keys.items, name)

    def _shown(self) -> DataFrame | Series:
        """The rows that are grouped."""
        raise NotImplementedError

    def pipe(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """`func` of this and the arguments."""
        return piped(self, func, args, kwargs)

    def value_counts(
        self, *, normalize: bool = False, sort: bool = True, ascending: bool = False,
        dropna: bool = True,
    ) -> Any:  # fmt: skip
        """How often each value comes in each group, or with `normalize` its share of the group,
        most frequent first; ties in the order of values."""
        from accel_dask.client.groups.group_summaries import value_counts

        return value_counts(
            self, self._values(), normalize=normalize, sort=sort, ascending=ascending,
            dropna=dropna,
        )  # fmt: skip

    def describe(self, percentiles: Sequence[float] | None = None) -> DataFrame:
        """Count, mean, spread and quartiles, or other `percentiles`, in each group."""
        from accel_dask.client.groups.group_summaries import describe

        return describe(self, self._values(), percentiles, is_one=self._is_one)

    def _values(self) -> list[Item]:
        """What is aggregated."""
        raise NotImplementedError

    def _over_rows(self) -> Over:
        return Over(self._rows, self._partition(), keeps_missing=not self._keys.dropna)

    def _over_for(self, method: str) -> Over:
        """Return the groups as the window of `method`."""
        if self._keys.is_resampled and method in {"ffill", "bfill"}:
            raise refuse(
                f"resample(...).{method}, which upsamples,",
                f"aggregate first: resample(...).last().{method}()",
            )
        return self._over_rows()

    def _agg_with(self, func: Any, options: dict[str, Any]) -> Any:
        """Return `agg(func, **options)`, whose options are those of the aggregate."""
        if isinstance(func, list | tuple | Mapping):
            raise refuse(f"agg of several with {next(iter(options))}=...", "call each aggregate")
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

    def _aggregated(self, wanted: Sequence[Wanted]) -> View:
        """Aggregates of each group, in the order of the keys; with `sort=False` in that of their
        first appearance, if the rows are sorted."""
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
            source, order = appearing(source)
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
            # As in pandas a key gives way to a value of its name.
            taken_by_values = {one.label for one in wanted}
            taken_by_values |= {one.label[0] for one in wanted if isinstance(one.label, tuple)}
            kept = tuple(item for item in view.index if item.label not in taken_by_values)
            view = replace(view, index=kept).flat()
        return view

    def _filling(self, wanted: Sequence[Wanted]) -> Finish:
        from accel_dask.client.results.finishing import with_empty_bins

        frequency = self._keys.frequency
        assert frequency is not None
        fills = [_of_nothing(one.func) for one in wanted]
        cap = self._session.options.max_rows

        def fill(frame: Any) -> Any:
            return with_empty_bins(frame, frequency.text, fills, cap)

        return Finish("binning by time", fill)


def _expression(wanted: Wanted, rows: Node) -> Expr:
    if wanted.expr is None:
        return count_rows()
    if not wanted.func:
        return wanted.expr
    return aggregate(wanted.func, wanted.expr, rows, **dict(wanted.options))


def _of_nothing(func: str) -> Any:
    """The aggregate of an empty bin; None: missing."""
    return _OF_NOTHING.get(func)


_OF_NOTHING: Final = {
    "sum": 0, "count": 0, "size": 0, "nunique": 0, "prod": 1, "any": False, "all": True,
}  # fmt: skip


def size_of(groups: Groups, label: Hashable) -> Any:
    name = label if groups._keys.as_index else "size"
    view = groups._aggregated([Wanted(name if name is not None else "size", "size", None)])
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
    # All but the last -n are those with so many behind them.
    before = over.count_before(ascending=from_end is (n < 0))
    test = call("lt" if n >= 0 else "ge", dtypes.BOOL, before, literal(abs(n)))
    rows: Node = Filter(groups._rows, test)
    for expr in groups._partition() if groups._keys.dropna else ():
        rows = Filter(rows, call("notna", dtypes.BOOL, expr))
    return rows

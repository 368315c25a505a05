"""A lazy column, with pandas' operators and methods."""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from numbers import Real
from typing import TYPE_CHECKING, Any, NoReturn

from accel_dask.client.frames.arguments import explained
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.methods import Aggregates, NestedParts, Operators, WindowMethods
from accel_dask.client.groups.moving import (
    Moving,
    Reach,
    expanding_reach,
    rolling_reach,
    time_column,
)
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.aggregates import aggregate, function_name
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import (
    Expr,
    InRows,
    Key,
    call,
    literal,
)
from accel_dask.client.lowering.nodes import Node, described
from accel_dask.client.lowering.view import (
    Item,
    View,
    are_other_groups,
    meeting,
    not_aligned,
    walk_columns,
)
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import (
    naming,
    no_inplace,
    of_pandas,
    refuse,
    refuse_assignment,
    rewrite,
)
from accel_dask.client.user_lines import OF_TEMPORARY, warn_if_chained
from accel_dask.errors import UnknownLabel, UnsupportedAttribute

if TYPE_CHECKING:
    from accel_dask.client.columns.datetimes import DateTimes
    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.frames.labels import Loc
    from accel_dask.client.session import Session


Word = str  # in the class below `str` is the accessor


@explained("Series", Operators, Aggregates, WindowMethods)
class Series(Operators, Aggregates, WindowMethods, NestedParts, Lazy):
    """One column over some rows. Arithmetic with other columns of the same rows, or values."""

    _is_series = True
    _beside: Series | None = None
    """For a window within groups: the same values as a column of the rows that were grouped."""

    @classmethod
    def _of(
        cls, session: Session, rows: Node, label: Hashable, expr: Expr,
        index: tuple[Item, ...] = (),
    ) -> Series:  # fmt: skip
        return cls(session, View(rows, (Item(label, expr),), index))

    @property
    def name(self) -> Hashable:
        """The column's label."""
        return self._view.columns[0].label

    @name.setter
    def name(self, label: Hashable) -> None:
        hash(label)  # raises TypeError for a list, as pandas does
        self._view = self._view.with_columns((Item(label, self._expr),))
        if self._beside is not None:
            self._beside = self._beside.rename(label)

    def __setattr__(self, name: Word, value: Any) -> None:
        """Set the name, the index, or an attribute of the caller's own."""
        if name == "index":
            from accel_dask.client.frames.assignments import assign_index

            assign_index(self, value)
            return
        is_own = name.startswith("_") or name == "name"
        # In pandas, `s.a = 1` changes the row that is labelled "a".
        if not is_own and (
            self._view.index or hasattr(type(self), name) or hasattr(of_pandas("Series"), name)
        ):
            raise refuse_assignment("Series", name)
        object.__setattr__(self, name, value)

    @property
    def _expr(self) -> Expr:
        return self._view.columns[0].expr

    @property
    def dtype(self) -> Any:
        """The pandas dtype that a column without missing values gets."""
        from accel_dask.client.results.materialize import expected_dtype

        return expected_dtype(self._expr)

    def __repr__(self) -> Word:
        return f"<accel Series {self.name!r}: {self._expr.dtype.kind}; .compute() runs it>"

    def __getattr__(self, name: Word) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        from accel_dask.client.frames.finished import step_of_answer

        step = step_of_answer(self, name)
        if step is not None:
            return step
        error = rewrite(name, "Series")
        if error is not None:
            raise error
        raise UnsupportedAttribute(f"a lazy Series has no {name!r}; for a label, write [{name!r}]")

    def __bool__(self) -> NoReturn:
        raise ValueError(
            "a lazy Series has no single truth value; use &, |, ~ or .any(), .all() on it"
        )

    def __iter__(self) -> NoReturn:
        raise refuse("iterating a lazy Series", ".compute() it first")

    def __array__(self, *_: object, **__: object) -> NoReturn:
        raise refuse(
            "a lazy Series as a NumPy array",
            "use its own methods (arithmetic, clip; in place of np.where and np.select "
            "column.where(cond, other), mask and case_when), or .compute() it first",
        )

    def __array_ufunc__(self, ufunc: Any, method: Word, *inputs: Any, **options: Any) -> Any:
        """NumPy's functions of each value; a NumPy scalar beside it is a value."""
        from accel_dask.client.columns.numpy_functions import numeric

        if options or method != "__call__":
            what = f"np.{ufunc.__name__}" + (f".{method}" if method != "__call__" else "")
            raise refuse(
                f"{what} with {', '.join(options) or 'a lazy Series'}",
                "use the Series' own methods, such as sum, cumsum and where",
            )
        found = _UFUNCS.get(ufunc.__name__) if len(inputs) == 2 else None
        if found is None:
            return numeric(self, ufunc.__name__)
        left, right = (dtypes.plain(source) for source in inputs)
        if isinstance(left, Series):
            return getattr(left, f"__{found}__")(right)
        return getattr(right, f"__{_REFLECTED.get(found, f'r{found}')}__")(left)

    def _with(self, expr: Expr, label: Hashable = ...) -> Series:
        shown = self.name if label is ... else label
        return self._like(self._view.with_columns((Item(shown, expr),)))

    def _operand(self, other: Any, what: Word) -> tuple[Expr, Node]:
        """`other` as an expression over the rows of one of the two, and those rows."""
        rows = self._ready(what).rows
        if not isinstance(other, Series):
            if isinstance(other, Lazy):
                other._ready(what)
                raise refuse(f"{what} with a whole frame", "name a column of it")
            return literal(other), rows
        other._ready(what)
        met = meeting(rows, other._view.rows, other._expr)
        if met is None:
            # A column of no rows yet, such as a literal, stands beside any.
            met = None if walk_columns(self._expr) else other._view.rows
        if met is not None:
            return other._expr, met
        raise not_aligned(what)

    def _combine(
        self, other: Any, what: Word, make: Callable[[Expr, Expr], Expr], *, flip: bool = False
    ) -> Series:
        if isinstance(other, Series) and are_other_groups(self._view, other._view):
            return self._by_label(other, lambda a, b: make(b, a) if flip else make(a, b))
        expr, rows = self._operand(other, what)
        with naming(self.name, other.name if isinstance(other, Series) else None):
            made = make(expr, self._expr) if flip else make(self._expr, expr)
        same = not isinstance(other, Series) or other.name == self.name
        view = replace(self._view, rows=rows, columns=(Item(self.name if same else None, made),))
        return self._like(view)

    def _by_label(self, other: Series, make: Callable[[Expr, Expr], Expr]) -> Series:
        """Two groupings made apart, such as `df.groupby(k).a.sum() / df.groupby(k).b.sum()`: groups
        with the same keys, in the order of the keys."""
        from accel_dask.client.frames.merging import beside

        view = beside([self.rename("left"), other.rename("right")])._view
        made = make(*(item.expr for item in view.columns))
        label = self.name if self.name == other.name else None
        sorted_view = view.sorted([Key(item.expr) for item in view.index])
        return self._like(sorted_view.with_columns((Item(label, made),)))

    def _operate(self, op: Word, other: Any, *, flip: bool = False) -> Series:
        what, make = op, operations.arithmetic
        if op in {"and", "or", "xor"}:
            what, make = "& | ^", operations.logical
        elif op in _REFLECTED:
            what, make = "a comparison", operations.compare
        return self._combine(other, what, lambda a, b: make(op, a, b), flip=flip)

    def __invert__(self) -> Series:
        with naming(self.name):
            return self._with(operations.inverse(self._expr))

    def __neg__(self) -> Series:
        with naming(self.name):
            return self._with(operations.negative(self._expr))

    def __abs__(self) -> Series:
        return self.abs()

    def __round__(self, decimals: int = 0) -> Series:
        return self.round(decimals)

    # Values of each row

    def abs(self) -> Series:
        """The absolute value."""
        kind = self._expr.dtype.kind
        if kind not in {Kind.INT, Kind.FLOAT, Kind.DECIMAL, Kind.DURATION}:
            raise refuse(f"abs of a {kind} column", "convert it with .astype")
        return self._with(call("abs", self._expr.dtype, self._expr))

    def round(self, decimals: int = 0) -> Series:
        """Rounded, halves to even."""
        kind = self._expr.dtype.kind
        if kind in {Kind.INT, Kind.BOOL} and decimals >= 0:
            return self
        if kind not in dtypes.NUMBERS:
            raise refuse(f"round of a {kind} column", "convert it with .astype(float)")
        dtype = self._expr.dtype if kind is Kind.DECIMAL else dtypes.FLOAT
        return self._with(call("round", dtype, self._expr, options=(decimals,)))

    def clip(self, lower: Any = None, upper: Any = None) -> Series:
        """Values below `lower` or above `upper` replaced by it."""
        found = self
        if isinstance(lower, Real) and isinstance(upper, Real) and upper < lower:
            lower, upper = upper, lower  # as pandas does
        if lower is not None:
            found = found._put(found < lower, lower)
        if upper is not None:
            found = found._put(found > upper, upper)
        return found

    def isna(self) -> Series:
        """Whether the value is missing."""
        return self._with(call("isna", dtypes.BOOL, self._expr))

    def notna(self) -> Series:
        """Whether the value is there."""
        return self._with(call("notna", dtypes.BOOL, self._expr))

    isnull, notnull = isna, notna

    def fillna(self, value: Any, *, inplace: bool = False) -> Series:
        """Missing values replaced by `value`, a value or a column of the same rows."""
        no_inplace(inplace)
        from accel_dask.client.columns.replacing import filled

        return self._combine(value, "fillna", filled).rename(self.name)

    def combine_first(self, other: Series) -> Series:
        """Missing values replaced by those of `other`."""
        return self.fillna(other)

    def isin(self, values: Any) -> Series:
        """Whether the value is among `values`: a list, or a column of any rows."""
        if isinstance(values, Word):
            raise TypeError("isin takes a list of values, not a text")
        if isinstance(values, Series):
            values._ready("isin")
            self._ready("isin")
            mine, members = operations.matchable(self._expr, values._expr)
            operations.check_alike(mine, members, "isin")
            is_own = self._expr.dtype.has_na and self._expr.dtype.is_number
            dtype = dtypes.nullable(dtypes.BOOL, is_own)
            in_rows = InRows(dtype, mine, values._view.rows, members)
            return self._with(in_rows)
        return self._with(operations.is_in(self._expr, list(values)))

    def between(self, left: Any, right: Any, inclusive: Word = "both") -> Series:
        """Whether it is between the two."""
        low = self._operate("ge" if inclusive in {"both", "left"} else "gt", left)
        high = self._operate("le" if inclusive in {"both", "right"} else "lt", right)
        return low & high

    def where(self, cond: Series, other: Any = None) -> Series:
        """The value where `cond` holds, else `other`."""
        return self._chosen(cond, other, keep=True)

    def mask(self, cond: Series, other: Any = None) -> Series:
        """`other` where `cond` holds, or is `pd.NA`, else the value."""
        return self._chosen(cond, other, keep=False)

    def _put(self, cond: Series, value: Any) -> Series:
        """`value` where `cond` is true."""
        return self._chosen(cond, value, keep=False, is_strict=True)

    def _chosen(self, cond: Any, other: Any, *, keep: bool, is_strict: bool = False) -> Series:
        from accel_dask.client.columns.replacing import chosen

        return chosen(self, cond, other, keep=keep, is_strict=is_strict)

    def case_when(self, caselist: list[tuple[Series, Any]]) -> Series:
        """The value of the first pair whose condition holds, else this one."""
        found = self
        for condition, value in reversed(caselist):
            found = found.mask(condition, value)
        return found

    def replace(self, to_replace: Any, value: Any = None) -> Series:
        """Values replaced, by a dict or by a value (or values) and what replaces it."""
        from accel_dask.client.columns.replacing import replaced

        return replaced(self, to_replace, value)

    def map(self, func: Any) -> Series:
        """Look up values in `func`, a dict or a pandas series with them as its index. Values that
        are not in it become missing."""
        from accel_dask.client.columns.replacing import mapped

        found: Series = mapped(self, func)
        return found

    def astype(self, dtype: Any) -> Series:
        """Converted to bool, int, float, str, a datetime or a category."""
        from accel_dask.client.frames.conversions import astype

        return self._with(astype(self._expr, dtype))

    @property
    def str(self) -> Any:
        """Operations on strings, or on the lists that `str.split` returns."""
        from accel_dask.client.columns.strings import Split, Strings

        if self._expr.dtype.is_split:
            return Split(self)
        with naming(self.name):
            return Strings(self)

    @property
    def dt(self) -> DateTimes:
        """Operations on times and durations."""
        from accel_dask.client.columns.datetimes import DateTimes

        with naming(self.name):
            return DateTimes(self)

    def explode(self) -> Series:
        """A row for each element of lists; a missing value for a list without any."""
        return self._of_frame(lambda df: df.explode(_VALUE))

    def rename(self, index: Any = None) -> Series:
        """With another name; of groups also with other labels, by a dict or function."""
        if callable(index) or not isinstance(index, Hashable):
            from accel_dask.client.frames.finished import answered

            answer = answered(self, "rename")
            if answer is None:
                raise refuse("rename of labels of rows", 'give a name: rename("total")')
            return answer.rename(index)  # type: ignore[no-any-return]
        return self._with(self._expr, index)

    def to_frame(self, name: Hashable = None) -> DataFrame:
        """A frame with this as its only column."""
        from accel_dask.client.frames.frame import DataFrame

        label = self.name if name is None else name
        label = 0 if label is None else label
        view = self._view.with_columns((Item(label, self._expr),))
        return DataFrame(self._session, view)

    def reset_index(self, level: Any = None, *, drop: bool = False, name: Hashable = None) -> Any:
        """The index as columns. Of windows within groups, `reset_index(level=0, drop=True)` gives
        the column that stands beside those it was made of."""
        if drop and level is not None:
            return self.droplevel(level)
        if drop:
            return self._like(replace(self._view, index=()))
        label = name if name is not None else self.name if self.name is not None else 0
        return self.to_frame(label).reset_index(level)

    def droplevel(self, level: Any) -> Series:
        """Without some levels of the index."""
        made = self._of_frame(lambda df: df.droplevel(level))
        if self._beside is None or len(made._view.index) != len(self._beside._view.index):
            return made
        return self._beside.copy() if not made._view.has_row_level else made

    def copy(self, deep: bool = True) -> Series:
        """Return a series that can be assigned to independently, whatever `deep` is."""
        del deep  # with copy-on-write, pandas' shallow copies are independent as well
        made = self._like(self._view)
        made._beside = self._beside
        return made

    # Rows

    def __getitem__(self, key: Any) -> Any:
        if isinstance(key, slice):
            return self._of_frame(lambda df: df[key])
        return self.loc[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        """Replace the values that a mask selects; of groups also those of labels or positions."""
        from accel_dask.client.frames.assignments import assign_in_pandas, assign_rows

        warn_if_chained(sys.getrefcount(self) - OF_TEMPORARY)
        if not assign_rows(self, key(self) if callable(key) else key, value):
            assign_in_pandas(self, key, value)

    def __delitem__(self, key: Any) -> None:
        from accel_dask.client.frames.assignments import delete_row

        delete_row(self, key)

    def _filtered(self, mask: Series) -> Series:
        return self._of_frame(lambda df: df._filtered(mask))

    @property
    def loc(self) -> Loc:
        """`s.loc[rows]`: rows by a mask, or by labels of the index."""
        from accel_dask.client.frames.labels import Loc

        return Loc(self)

    at = loc

    def xs(self, key: Any, axis: Any = 0, level: Any = None) -> Any:
        """The rows with the label `key`, of the first level of the index or of `level`."""
        if axis not in {0, "index"}:
            raise refuse("xs of columns", "select them: df[label]")
        from accel_dask.client.frames.labels import cross_section

        return cross_section(self, key, level)

    def get(self, key: Any, default: Any = None) -> Any:
        """What has the label `key` in the index, or `default` where nothing has."""
        try:
            return self.loc[key]
        except UnknownLabel:
            return default

    def __contains__(self, key: Hashable) -> bool:
        """As in pandas, whether a row has the label `key`, and not whether it is a value."""
        if not self._ready("`in`").index:
            raise refuse("`in` of a column", "write (column == value).any()")
        return self.get(key, _VALUE) is not _VALUE

    def dropna(self) -> Series:
        """Without missing values."""
        return self._like(self._view.filtered(self.notna()._expr))

    def sort_values(self, ascending: Any = True, *, na_position: Word = "last",
                    kind: Word | None = None) -> Series:  # fmt: skip
        """In order; ties as of a frame's `sort_values`."""
        return self._of_frame(lambda df: df.sort_values(
            _VALUE, ascending=ascending, na_position=na_position, kind=kind))  # fmt: skip

    def sort_index(self, ascending: Any = True) -> Series:
        """In the order of its index."""
        return self._of_frame(lambda df: df.sort_index(ascending=ascending))

    def head(self, n: int = 5) -> Series:
        """The first rows."""
        return self._of_frame(lambda df: df.head(n))

    def tail(self, n: int = 5) -> Series:
        """The last rows."""
        return self._of_frame(lambda df: df.tail(n))

    def nlargest(self, n: int = 5) -> Series:
        """The largest values, in descending order."""
        return self._of_frame(lambda df: df.nlargest(n, _VALUE))

    def nsmallest(self, n: int = 5) -> Series:
        """The smallest values, in order."""
        return self._of_frame(lambda df: df.nsmallest(n, _VALUE))

    def _of_frame(self, change: Callable[[DataFrame], DataFrame]) -> Series:
        changed = change(self.to_frame(_VALUE))._view
        return self._like(changed.with_columns((Item(self.name, changed.columns[0].expr),)))

    def sample(self, n: int = 1, *, random_state: int | None = None) -> Series:
        """`n` values by chance: the same for the same data and `random_state`."""
        return self._of_frame(lambda df: df.sample(n, random_state=random_state))

    def drop_duplicates(self) -> Series:
        """Each value once; of sorted rows in the order in which they first appear."""
        return self._of_frame(lambda df: df.drop_duplicates())

    def duplicated(self, *, keep: Any = "first") -> Series:
        """Whether the value came in a row before (`keep="last"`: comes in one behind, `False`: is
        in any other)."""
        from accel_dask.client.columns.selection import duplicated

        series = duplicated(self._session, self._ready("duplicated"), [self._expr], keep)
        return series.rename(self.name)

    def unique(self) -> Any:
        """Each value once, in order as `drop_duplicates`: runs a query and gives an array."""
        plain = Series._of(self._session, self._view.rows, self.name, self._expr)
        return plain.drop_duplicates().compute().unique()

    # Aggregates

    def agg(self, func: Any) -> Any:
        """One aggregate, or several as a series."""
        if isinstance(func, list | tuple):
            from accel_dask.client.frames.summaries import several

            return several(self, [function_name(one, self._expr) for one in func])
        return self._reduced(function_name(func, self._expr))

    aggregate = agg

    def _reduced(self, func: Word, *, numeric_only: bool = False, **options: Any) -> Any:
        rows = self._ready(func).rows
        if numeric_only and not self._expr.dtype.is_number:
            raise refuse(f"{func} of numbers only of {described(self._expr)}", "leave it out")
        return self._scalar(aggregate(func, self._expr, rows, **options))

    def quantile(self, q: Any = 0.5) -> Any:
        """The quantile `q`, or several as a series."""
        if isinstance(q, float | int):
            return self._reduced("quantile", q=float(q))
        from accel_dask.client.frames.summaries import quantiles

        return quantiles(self, [float(one) for one in q])

    def corr(self, other: Series) -> Any:
        """Pearson's correlation with `other`."""
        return self._paired("corr", other)

    def cov(self, other: Series) -> Any:
        """The covariance with `other`."""
        return self._paired("cov", other)

    def _paired(self, func: Word, other: Series) -> Any:
        from accel_dask.client.lowering.expressions import Aggregation

        expr, rows = self._operand(other, func)
        for one in (self._expr, expr):
            if not one.dtype.is_number:
                raise refuse(f"{func} of {described(one)}", "convert it with .astype")
        return self._scalar(Aggregation(dtypes.FLOAT, func, (self._expr, expr)), rows)

    @property
    def is_unique(self) -> bool:
        """Whether no value comes twice."""
        return bool(self.nunique(dropna=False) == len(self))

    @property
    def size(self) -> int:
        """How many rows there are: runs a query."""
        return len(self)

    @property
    def shape(self) -> tuple[int]:
        """The column's length: runs a query."""
        return (len(self),)

    def describe(self, percentiles: Sequence[float] | None = None) -> Any:
        """Count, mean, spread and quartiles, or other `percentiles`, as a series."""
        from accel_dask.client.frames.summaries import describe_series

        return describe_series(self, percentiles)

    def mode(self) -> Series:
        """The most frequent values, in order."""
        from accel_dask.client.frames.summaries import mode

        return mode(self)

    def idxmax(self) -> Any:
        """The label of the index (such as the group) with the greatest value: runs a query."""
        from accel_dask.client.frames.summaries import label_of_extreme

        return label_of_extreme(self, "idxmax", ascending=False)

    def idxmin(self) -> Any:
        """The label of the index (such as the group) with the least value: runs a query."""
        from accel_dask.client.frames.summaries import label_of_extreme

        return label_of_extreme(self, "idxmin", ascending=True)

    def unstack(self, level: Any = -1, fill_value: Any = None) -> DataFrame:
        """The labels of one level of the index as columns."""
        from accel_dask.client.frames.summaries import unstacked

        return unstacked(self, level, fill_value)

    def value_counts(
        self, *, normalize: bool = False, sort: bool = True, ascending: bool = False,
        dropna: bool = True,
    ) -> Series:  # fmt: skip
        """How often each value comes, most frequent first; ties, and with `sort=False` all, in the
        order of values."""
        from accel_dask.client.frames.summaries import value_counts

        return value_counts(
            self, normalize=normalize, sort=sort, ascending=ascending, dropna=dropna
        )

    def groupby(self, by: Any = None, *, level: Any = None, sort: bool = True,
                dropna: bool = True) -> Any:  # fmt: skip
        """Grouped by other columns of the same rows, or by levels of the index."""
        from accel_dask.client.groups.group_keys import keys_of
        from accel_dask.client.groups.groupby import SeriesGroupBy

        keys = keys_of(self.to_frame(_VALUE), by, level, sort=sort, dropna=dropna)
        view = self._view
        return SeriesGroupBy(self._session, view.rows, keys, view.columns[0], view.index)

    def resample(self, rule: Any) -> Any:
        """Grouped by bins of the time that is its index, empty ones included."""
        return self.to_frame(_VALUE).resample(rule)[_VALUE]._named(self.name)

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                closed: Word | None = None) -> Moving:  # fmt: skip
        """A window of the last `window` rows; or, with times as the index, of a time like `7D`."""
        return self._moving(rolling_reach(window, min_periods, center=center, closed=closed))

    def expanding(self, min_periods: int = 1) -> Moving:
        """A window of all rows up to each."""
        return self._moving(expanding_reach(min_periods))

    def _moving(self, reach: Reach) -> Moving:
        over = Over(self._ready("a window").rows)
        time = time_column(reach, None, self._view.index)
        when = time.expr if time is not None else None
        return Moving(over, self._expr, when, reach, self._with)

    def _window(self, what: Word, make: Callable[[Over, Expr], Expr]) -> Series:
        return self._with(make(Over(self._ready(what).rows), self._expr))


def column_in(given: Any, what: Word) -> Series:
    """`given`, a column of lazy rows.

    Raises:
        UnsupportedOperation: it is none.
    """
    if isinstance(given, Series):
        return given
    if isinstance(given, Lazy):
        given._ready(what)
        raise refuse(f"{what} of a whole frame", "name a column of it")
    raise refuse(f"{what} of a local {type(given).__name__}", "use pandas itself for what is local")


_VALUE = "value"
_UFUNCS = {
    "add": "add", "subtract": "sub", "multiply": "mul", "divide": "truediv",
    "true_divide": "truediv", "floor_divide": "floordiv", "remainder": "mod", "power": "pow",
    "less": "lt", "less_equal": "le", "greater": "gt", "greater_equal": "ge", "equal": "eq",
    "not_equal": "ne", "bitwise_and": "and", "bitwise_or": "or", "logical_and": "and",
    "logical_or": "or",
}  # fmt: skip
_REFLECTED = {"lt": "gt", "le": "ge", "gt": "lt", "ge": "le", "eq": "eq", "ne": "ne"}

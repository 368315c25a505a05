"""The lazy `Series`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import replace
from numbers import Real
from typing import TYPE_CHECKING, Any, NoReturn

from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.methods import Aggregates, NestedParts, Operators, WindowMethods
from accel_dask.client.groups.moving import (
    Moving,
    WindowSpan,
    expanding_span,
    rolling_span,
    time_column,
)
from accel_dask.client.hybrid.dispatch import intercept
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.aggregates import aggregate, function_name
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import (
    Expr,
    InRows,
    Key,
    call,
    literal,
    retyped,
)
from accel_dask.client.lowering.nodes import Node, described
from accel_dask.client.lowering.view import (
    Item,
    View,
    aligned_rows,
    are_separate_groupings,
    has_columns,
    not_aligned,
)
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import (
    naming,
    pandas_owner,
    refuse,
    refuse_assignment,
    unsupported_attribute,
)
from accel_dask.client.user_lines import TEMPORARY_REFCOUNT, warn_if_chained
from accel_dask.errors import UnknownLabel, UnsupportedAttribute

if TYPE_CHECKING:
    from accel_dask.client.columns.datetimes import DateTimes
    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.frames.labels import Loc
    from accel_dask.client.session import Session


Word = str  # Inside the class below, `str` names the accessor.


@pandas_compatible("Series", Operators, Aggregates, WindowMethods)
class Series(Operators, Aggregates, WindowMethods, NestedParts, Lazy):
    """A lazy column with the methods of `pandas.Series`.

    The other operand of an operator can be a scalar or a series. Two series must have the same
    rows, as two columns of one frame do. Alternatively, both can be results of `groupby`
    aggregations, whose rows are then matched by group key. Any other combination raises
    `AlignmentError`.

    Examples:
        >>> (orders.amount * 2 + orders.id).compute()
        0    21.0
        1    52.0
        2     NaN
        3    84.0
        4    35.0
        dtype: float64
    """

    _is_series = True
    _ungrouped: Series | None = None
    """This series without the group keys in its index, as `droplevel` returns it.

    The attribute is set only on the result of a moving window over groups.
    """

    @classmethod
    def _of(
        cls, session: Session, rows: Node, label: Hashable, expr: Expr,
        index: tuple[Item, ...] = (),
    ) -> Series:  # fmt: skip
        return cls(session, View(rows, (Item(label, expr),), index))

    @property
    def name(self) -> Hashable:
        """The name of the series. Assign to this attribute to rename the series.

        Examples:
            >>> orders.amount.name
            'amount'
        """
        return self._view.columns[0].label

    @name.setter
    def name(self, label: Hashable) -> None:
        hash(label)  # Raises TypeError for a list, as pandas does.
        self._view = self._view.with_columns((Item(label, self._expr),))
        if self._ungrouped is not None:
            self._ungrouped = self._ungrouped.rename(label)

    def __setattr__(self, name: Word, value: Any) -> None:
        """Set `name`, `index` or a user-defined attribute of the series."""
        if name == "index":
            from accel_dask.client.frames.assignments import assign_index

            assign_index(self, value)
            return
        is_own = name.startswith("_") or name == "name"
        # In pandas, `s.a = 1` changes the row with the label "a".
        if not is_own and (
            self._view.index or hasattr(type(self), name) or hasattr(pandas_owner("Series"), name)
        ):
            raise refuse_assignment("Series", name)
        object.__setattr__(self, name, value)

    @property
    def _expr(self) -> Expr:
        return self._view.columns[0].expr

    @property
    def dtype(self) -> Any:
        """The pandas dtype that the result will have. See `DataFrame.dtypes` for details.

        Examples:
            >>> orders.amount.dtype
            dtype('float64')
        """
        from accel_dask.client.results.materialize import expected_dtype

        return expected_dtype(self._expr)

    def __repr__(self) -> Word:
        return f"<accel Series {self.name!r}: {self._expr.dtype.kind}; call .compute() to run it>"

    def __getattr__(self, name: Word) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        error = unsupported_attribute(name, "Series")
        if error is not None:
            raise error
        raise UnsupportedAttribute(
            f"A lazy Series has no attribute {name!r}. If you meant a label of its index, write "
            f"series[{name!r}]."
        )

    def __bool__(self) -> NoReturn:
        raise ValueError(
            "A lazy Series cannot be used as a boolean. To combine conditions, use &, | and ~. "
            "To get a single boolean, use .any() or .all()."
        )

    def __iter__(self) -> NoReturn:
        raise refuse("Iterating over a lazy Series", "Call .compute() first.")

    def __array__(self, *_: object, **__: object) -> NoReturn:
        raise refuse(
            "Converting a lazy Series to a NumPy array",
            "Instead of np.where and np.select, use the Series methods where(), mask() or "
            "case_when(). For other functions, use arithmetic or clip(), or call .compute() "
            "first.",
        )

    def __array_ufunc__(self, ufunc: Any, method: Word, *inputs: Any, **options: Any) -> Any:
        """Apply a NumPy ufunc to each value. NumPy scalars are accepted as operands."""
        from accel_dask.client.columns.numpy_functions import numeric

        if options or method != "__call__":
            what = f"np.{ufunc.__name__}" + (f".{method}" if method != "__call__" else "")
            raise refuse(
                f"Calling {what}() with {', '.join(options) or 'a lazy Series'}",
                "Use Series methods such as sum(), cumsum() and where().",
            )
        operator = _UFUNCS.get(ufunc.__name__) if len(inputs) == 2 else None
        if operator is None:
            return numeric(self, ufunc.__name__)
        left, right = (dtypes.plain(source) for source in inputs)
        if isinstance(left, Series):
            return getattr(left, f"__{operator}__")(right)
        return getattr(right, f"__{_REFLECTED.get(operator, f'r{operator}')}__")(left)

    def _with(self, expr: Expr, label: Hashable = ...) -> Series:
        shown = self.name if label is ... else label
        return self._like(self._view.with_columns((Item(shown, expr),)))

    def _operand(self, other: Any, what: Word) -> tuple[Expr, Node]:
        """Convert the operand `other` to an expression that can be combined with this series.

        Return the expression and the node from which both operands read their rows.
        """
        rows = self._sql_view(what).rows
        if not isinstance(other, Series):
            if isinstance(other, Lazy):
                other._sql_view(what)
                raise refuse(
                    f"Using a whole frame as an operand of {what}", "Select one of its columns."
                )
            return literal(other), rows
        other._sql_view(what)
        shared_rows = aligned_rows(self._view, other._view)
        if shared_rows is None:
            # An expression without columns, such as a literal, aligns with any rows.
            shared_rows = None if has_columns(self._expr) else other._view.rows
        if shared_rows is not None:
            return other._expr, shared_rows
        raise not_aligned(what)

    def _combine(
        self, other: Any, what: Word, make: Callable[[Expr, Expr], Expr], *, flip: bool = False
    ) -> Series:
        if isinstance(other, Series) and are_separate_groupings(self._view, other._view):
            return self._by_label(other, lambda a, b: make(b, a) if flip else make(a, b))
        expr, rows = self._operand(other, what)
        with naming(self.name, other.name if isinstance(other, Series) else None):
            made = make(expr, self._expr) if flip else make(self._expr, expr)
        same = not isinstance(other, Series) or other.name == self.name
        view = replace(self._view, rows=rows, columns=(Item(self.name if same else None, made),))
        return self._like(view)

    def _by_label(self, other: Series, make: Callable[[Expr, Expr], Expr]) -> Series:
        """Combine this series with `other` by matching their group keys.

        The result is sorted by key. This method is used if the two series come from separate
        aggregations, as in `df.groupby(k).a.sum() / df.groupby(k).b.sum()`.
        """
        from accel_dask.client.frames.merging import concat_columns

        view = concat_columns([self.rename("left"), other.rename("right")])._view
        result = make(*(item.expr for item in view.columns))
        label = self.name if self.name == other.name else None
        sorted_view = view.sorted([Key(item.expr) for item in view.index])
        return self._like(sorted_view.with_columns((Item(label, result),)))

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

    # Elementwise operations

    def abs(self) -> Series:
        """Return the absolute value of each element.

        Examples:
            >>> (orders.amount - 20).abs().compute()
            0    10.0
            1     5.0
            2     NaN
            3    20.0
            4     5.0
            Name: amount, dtype: float64
        """
        kind = self._expr.dtype.kind
        if kind not in {Kind.INT, Kind.FLOAT, Kind.DECIMAL, Kind.DURATION}:
            raise refuse(
                f"Calling abs() on a column of type {kind}",
                "Convert the column to a numeric type with .astype().",
            )
        return self._with(call("abs", self._expr.dtype, self._expr))

    def round(self, decimals: int = 0) -> Series:
        """Round each value to `decimals` places. Halfway cases round to the nearest even digit.

        Examples:
            >>> (orders.amount / 10).round().compute()
            0    1.0
            1    2.0
            2    NaN
            3    4.0
            4    2.0
            Name: amount, dtype: float64
        """
        kind = self._expr.dtype.kind
        if kind is Kind.BOOL or (kind is Kind.INT and decimals >= 0):
            return self
        if kind not in dtypes.NUMBERS:
            raise refuse(
                f"Calling round() on a column of type {kind}", "Convert it with .astype(float)."
            )
        dtype = self._expr.dtype if kind is Kind.DECIMAL else dtypes.FLOAT
        rounded = self._with(call("round", dtype, self._expr, options=(decimals,)))
        return (
            rounded.astype("Int64" if self._expr.dtype.has_na else int)
            if kind is Kind.INT
            else rounded
        )

    def clip(self, lower: Any = None, upper: Any = None) -> Series:
        """Limit the values to the range from `lower` to `upper`.

        Examples:
            >>> orders.amount.clip(12, 30).compute()
            0    12.0
            1    25.0
            2     NaN
            3    30.0
            4    15.0
            Name: amount, dtype: float64
        """
        result = self
        if isinstance(lower, Real) and isinstance(upper, Real) and upper < lower:
            lower, upper = upper, lower  # This matches pandas.
        if lower is not None:
            result = result._put(result < lower, lower)
        if upper is not None:
            result = result._put(result > upper, upper)
        return result

    def isna(self) -> Series:
        """Return whether each value is missing.

        Examples:
            >>> orders.amount.isna().compute()
            0    False
            1    False
            2     True
            3    False
            4    False
            Name: amount, dtype: bool
        """
        return self._with(call("isna", dtypes.BOOL, self._expr))

    def notna(self) -> Series:
        """Return whether each value is not missing.

        Examples:
            >>> orders.amount.notna().compute()
            0     True
            1     True
            2    False
            3     True
            4     True
            Name: amount, dtype: bool
        """
        return self._with(call("notna", dtypes.BOOL, self._expr))

    isnull, notnull = isna, notna

    def fillna(self, value: Any) -> Series:
        """Fill missing values with `value`, which is a scalar or a series with the same rows.

        Examples:
            >>> orders.amount.fillna(0).compute()
            0    10.0
            1    25.0
            2     0.0
            3    40.0
            4    15.0
            Name: amount, dtype: float64
        """
        from accel_dask.client.columns.replacing import filled

        return self._combine(value, "fillna", filled).rename(self.name)

    def combine_first(self, other: Series) -> Series:
        """Fill missing values from `other`, which must be a series with the same rows.

        Examples:
            >>> orders.amount.combine_first(orders.id).compute()
            0    10.0
            1    25.0
            2     3.0
            3    40.0
            4    15.0
            Name: amount, dtype: float64
        """
        return self.fillna(other)._nullable_like([other])

    def _nullable_like(self, others: Iterable[Any]) -> Series:
        """Return this series with a nullable dtype if one of `others` is a series with one."""
        has_na = any(isinstance(one, Series) and one._expr.dtype.has_na for one in others)
        return self._with(retyped(self._expr, has_na=True)) if has_na else self

    def isin(self, values: Any) -> Series:
        """Return whether each value is in `values`, which is a list or any lazy series.

        Examples:
            >>> cities.city.isin(orders.city).compute()
            0    False
            1     True
            2     True
            Name: city, dtype: bool
        """
        if isinstance(values, Word):
            raise TypeError(
                "isin() requires a list of values, not a string. To test for one string, put "
                "it in a list."
            )
        if isinstance(values, Series):
            values._sql_view("isin")
            self._sql_view("isin")
            mine, members = operations.matchable(self._expr, values._expr)
            operations.check_alike(mine, members, "isin")
            is_own = self._expr.dtype.has_na and self._expr.dtype.is_number
            dtype = dtypes.nullable(dtypes.BOOL, is_own)
            in_rows = InRows(dtype, mine, values._view.rows, members)
            return self._with(in_rows)
        return self._with(operations.is_in(self._expr, list(values)))

    def between(self, left: Any, right: Any, inclusive: Word = "both") -> Series:
        """Return whether each value is between `left` and `right`.

        Args:
            inclusive: The bounds to include: `"both"`, `"neither"`, `"left"` or `"right"`.

        Examples:
            >>> orders.amount.between(15, 25).compute()
            0    False
            1     True
            2    False
            3    False
            4     True
            Name: amount, dtype: bool
        """
        low = self._operate("ge" if inclusive in {"both", "left"} else "gt", left)
        high = self._operate("le" if inclusive in {"both", "right"} else "lt", right)
        return low & high

    def where(self, cond: Series, other: Any = None) -> Series:
        """Keep the values where `cond` is true, and use `other` elsewhere.

        Examples:
            >>> orders.amount.where(orders.city == "Rome", 0).compute()
            0     0.0
            1    25.0
            2     0.0
            3    40.0
            4     0.0
            Name: amount, dtype: float64
        """
        return self._chosen(cond, other, keep=True)

    def mask(self, cond: Series, other: Any = None) -> Series:
        """Where `cond` is true or `pd.NA`, replace the value with `other`.

        Examples:
            >>> orders.amount.mask(orders.city == "Rome", 0).compute()
            0    10.0
            1     0.0
            2     NaN
            3     0.0
            4    15.0
            Name: amount, dtype: float64
        """
        return self._chosen(cond, other, keep=False)

    def _put(self, cond: Series, value: Any) -> Series:
        """Substitute `value` wherever `cond` is true. `pd.NA` in `cond` counts as false."""
        return self._chosen(cond, value, keep=False, is_strict=True)

    def _chosen(self, cond: Any, other: Any, *, keep: bool, is_strict: bool = False) -> Series:
        from accel_dask.client.columns.replacing import chosen

        return chosen(self, cond, other, keep=keep, is_strict=is_strict)

    def case_when(self, caselist: list[tuple[Series, Any]]) -> Series:
        """Replace each value according to the first `(condition, value)` pair that applies.

        Values for which no condition is true are unchanged.

        Examples:
            >>> amount = orders.amount
            >>> amount.case_when([(amount > 30, 2), (amount > 20, 1)]).compute()
            0    10.0
            1     1.0
            2     NaN
            3     2.0
            4    15.0
            Name: amount, dtype: float64
        """
        result = self
        for condition, value in reversed(caselist):
            result = result.mask(condition, value)
        return result._nullable_like(value for _, value in caselist)

    def replace(self, to_replace: Any, value: Any = None) -> Series:
        """Replace the values given in `to_replace` with `value`.

        Each argument can be a scalar or a list. Alternatively, pass one dict that maps old values
        to new values.

        Examples:
            >>> cities.city.replace({"Rome": "Roma"}).compute()
            0    Lima
            1    Oslo
            2    Roma
            Name: city, dtype: str
        """
        from accel_dask.client.columns.replacing import replaced

        return replaced(self, to_replace, value)

    def map(self, func: Any) -> Series:
        """Look up each value in `func`, which is a dict or a pandas Series.

        Values that are not found become missing.

        Examples:
            >>> cities.city.map({"Oslo": "NOK", "Rome": "EUR"}).compute()
            0    NaN
            1    NOK
            2    EUR
            Name: city, dtype: str
        """
        from accel_dask.client.columns.replacing import mapped

        return mapped(self, func)

    def astype(self, dtype: Any) -> Series:
        """Convert the values to bool, int, float, str or datetime64, or to a nullable dtype.

        Unlike pandas, `astype(int)` keeps missing values instead of raising an error, and
        `astype("category")` leaves the column unchanged.

        Raises:
            UnsupportedOperation: If the conversion cannot match the result of pandas.

        Examples:
            >>> orders.id.head(2).astype(str).compute()
            0    1
            1    2
            Name: id, dtype: str
        """
        from accel_dask.client.frames.conversions import astype

        return self._with(astype(self._expr, dtype))

    @property
    def str(self) -> Any:
        """The accessor for strings, and for the lists that `str.split` returns.

        Examples:
            >>> cities.code.str.split("-").str[0].compute()
            0    PE
            1    NO
            2    IT
            Name: code, dtype: str
        """
        from accel_dask.client.columns.strings import Split, Strings

        if self._expr.dtype.is_split:
            return Split(self)
        with naming(self.name):
            return Strings(self)

    @property
    def dt(self) -> DateTimes:
        """The accessor for timestamps, dates and durations.

        Examples:
            >>> orders.placed.head(2).dt.hour.compute()
            0     9
            1    18
            Name: placed, dtype: int32
        """
        from accel_dask.client.columns.datetimes import DateTimes

        with naming(self.name):
            return DateTimes(self)

    def explode(self) -> Series:
        """Return one row per list element. An empty list gives one missing value.

        Examples:
            >>> cities.tags.explode().compute()
            0    coast
            1    coast
            2    fjord
            3      NaN
            Name: tags, dtype: str
        """
        return self._of_frame(lambda df: df.explode(_VALUE))

    def rename(self, index: Any = None) -> Series:
        """Return the series with a new name.

        Examples:
            >>> orders.amount.rename("total").name
            'total'
        """
        if callable(index) or not isinstance(index, Hashable):
            raise refuse(
                "Renaming index labels", "To rename the series, pass a name: rename('total')."
            )
        return self._with(self._expr, index)

    def to_frame(self, name: Hashable = None) -> DataFrame:
        """Return a frame with this series as its only column.

        Examples:
            >>> cities.city.to_frame("name").compute()
               name
            0  Lima
            1  Oslo
            2  Rome
        """
        from accel_dask.client.frames.frame import DataFrame

        label = self.name if name is None else name
        label = 0 if label is None else label
        view = self._view.with_columns((Item(label, self._expr),))
        return DataFrame(self._session, view)

    def reset_index(self, level: Any = None, *, drop: bool = False, name: Hashable = None) -> Any:
        """Move the index into columns, or discard it if `drop` is true.

        A common use is after `df.groupby(...).x.rolling(...).mean()`, whose result has the group
        key in its index. Call `reset_index(level=0, drop=True)` to remove the key, and you can then
        assign the result to a column of `df`.

        Examples:
            >>> orders.groupby("city").size().reset_index(name="orders").compute()
               city  orders
            0  Oslo       3
            1  Rome       2
        """
        if drop and level is not None:
            return self.droplevel(level)
        if drop:
            return self._like(replace(self._view, index=()))
        label = name if name is not None else self.name if self.name is not None else 0
        return self.to_frame(label).reset_index(level)

    def droplevel(self, level: Any) -> Series:
        """Remove the given levels from the index.

        Examples:
            >>> orders.set_index(["city", "id"]).amount.droplevel("city").head(2).compute()
            id 1    10.0 2    25.0 Name: amount, dtype: float64
        """
        result = self._of_frame(lambda df: df.droplevel(level))
        if self._ungrouped is None or len(result._view.index) != len(self._ungrouped._view.index):
            return result
        return self._ungrouped.copy() if not result._view.has_row_level else result

    def copy(self, deep: bool = True) -> Series:
        """Return a series that can be modified independently. `deep` has no effect.

        Examples:
            >>> amount = orders.amount.copy()
            >>> amount[amount > 20] = 20
            >>> amount.max(), orders.amount.max()
            (np.float64(20.0), np.float64(40.0))
        """
        del deep  # With copy-on-write, pandas' shallow copies are independent too.
        result = self._like(self._view)
        result._ungrouped = self._ungrouped
        return result

    # Rows

    def __getitem__(self, key: Any) -> Any:
        if isinstance(key, slice):
            return self._of_frame(lambda df: df[key])
        return self.loc[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        """Replace the values that a mask selects."""
        from accel_dask.client.frames.assignments import assign_rows

        warn_if_chained(sys.getrefcount(self) - TEMPORARY_REFCOUNT, self)
        assign_rows(self, key(self) if callable(key) else key, value)

    def __delitem__(self, key: Any) -> NoReturn:
        raise refuse("Deleting a row", "Filter the rows by a condition instead.")

    def _filtered(self, mask: Series) -> Series:
        return self._of_frame(lambda df: df._filtered(mask))

    @property
    def loc(self) -> Loc:
        """The indexer that selects rows with a boolean series or with index labels.

        Looking up a single label runs a query immediately, and raises `UnknownLabel` if no row has
        the label.

        Examples:
            >>> orders.groupby("city").amount.sum().loc["Rome"]
            np.float64(65.0)
        """
        from accel_dask.client.frames.labels import Loc

        return Loc(self)

    at = loc

    def xs(self, key: Any, axis: Any = 0, level: Any = None) -> Any:
        """Return the rows that have the label `key` in one index level.

        `level` selects the level, and defaults to the first one.

        Examples:
            >>> orders.set_index(["city", "id"]).amount.xs("Rome").compute()
            id
            2    25.0
            4    40.0
            Name: amount, dtype: float64
        """
        if axis not in {0, "index"}:
            raise refuse("Calling xs() with axis=1", "Select columns with df[label].")
        from accel_dask.client.frames.labels import cross_section

        return cross_section(self, key, level)

    def get(self, key: Any, default: Any = None) -> Any:
        """Return the value with the index label `key`, or `default` if there is none.

        Examples:
            >>> orders.groupby("city").amount.sum().get("Lima", 0)
            0
        """
        try:
            return self.loc[key]
        except UnknownLabel:
            return default

    def __contains__(self, key: Hashable) -> bool:
        """Return whether `key` is an index label. As in pandas, the values are not searched."""
        if not self._sql_view("`in`").index:
            raise refuse(
                "The `in` operator on a series without an index", "Write (column == value).any()."
            )
        return self.get(key, _VALUE) is not _VALUE

    def dropna(self) -> Series:
        """Drop the missing values.

        Examples:
            >>> orders.amount.dropna().compute()
            0    10.0
            1    25.0
            2    40.0
            3    15.0
            Name: amount, dtype: float64
        """
        return self._like(self._view.filtered(self.notna()._expr))

    def sort_values(self, ascending: Any = True, *, na_position: Word = "last",
                    kind: Word | None = None) -> Series:  # fmt: skip
        """Sort the values. Ties are resolved as in `DataFrame.sort_values`.

        Examples:
            >>> orders.amount.sort_values(ascending=False).compute()
            0    40.0
            1    25.0
            2    15.0
            3    10.0
            4     NaN
            Name: amount, dtype: float64
        """
        return self._of_frame(lambda df: df.sort_values(
            _VALUE, ascending=ascending, na_position=na_position, kind=kind))  # fmt: skip

    def sort_index(self, ascending: Any = True) -> Series:
        """Sort the rows by their index. The index must come from `groupby` or `set_index`.

        Examples:
            >>> orders.groupby("city").amount.sum().sort_index(ascending=False).compute()
            city Rome    65.0 Oslo    25.0 Name: amount, dtype: float64
        """
        return self._of_frame(lambda df: df.sort_index(ascending=ascending))

    def head(self, n: int = 5) -> Series:
        """Return the first `n` values, or arbitrary values if the rows are unordered.

        Examples:
            >>> orders.amount.head(2).compute()
            0    10.0
            1    25.0
            Name: amount, dtype: float64
        """
        return self._of_frame(lambda df: df.head(n))

    def tail(self, n: int = 5) -> Series:
        """Return the last `n` values. The rows must be ordered.

        Examples:
            >>> orders.amount.tail(2).compute()
            0    40.0
            1    15.0
            Name: amount, dtype: float64
        """
        return self._of_frame(lambda df: df.tail(n))

    def nlargest(self, n: int = 5) -> Series:
        """Return the `n` largest values in descending order.

        Examples:
            >>> orders.amount.nlargest(2).compute()
            0    40.0
            1    25.0
            Name: amount, dtype: float64
        """
        return self._of_frame(lambda df: df.nlargest(n, _VALUE))

    def nsmallest(self, n: int = 5) -> Series:
        """Return the `n` smallest values in ascending order.

        Examples:
            >>> orders.amount.nsmallest(2).compute()
            0    10.0
            1    15.0
            Name: amount, dtype: float64
        """
        return self._of_frame(lambda df: df.nsmallest(n, _VALUE))

    def _of_frame(self, change: Callable[[DataFrame], DataFrame]) -> Series:
        changed = change(self.to_frame(_VALUE))._view
        return self._like(changed.with_columns((Item(self.name, changed.columns[0].expr),)))

    def sample(self, n: int = 1, *, random_state: int | None = None) -> Series:
        """Return `n` pseudorandom values. They depend only on the data and `random_state`.

        Examples:
            >>> len(orders.amount.sample(3, random_state=1))
            3
        """
        return self._of_frame(lambda df: df.sample(n, random_state=random_state))

    def drop_duplicates(self) -> Series:
        """Remove duplicate values. If the series is sorted, the remaining values stay in order.

        Examples:
            >>> orders.city.drop_duplicates().compute()
            0    Oslo
            1    Rome
            Name: city, dtype: str
        """
        return self._of_frame(lambda df: df.drop_duplicates())

    def duplicated(self, *, keep: Any = "first") -> Series:
        """Return a boolean series that marks duplicate values.

        Args:
            keep: Which duplicate to leave unmarked: `"first"`, `"last"`, or False to mark all.

        Examples:
            >>> orders.city.duplicated().compute()
            0    False
            1    False
            2     True
            3     True
            4     True
            Name: city, dtype: bool
        """
        from accel_dask.client.columns.selection import duplicated

        series = duplicated(self._session, self._sql_view("duplicated"), [self._expr], keep)
        return series.rename(self.name)

    def unique(self) -> Any:
        """Run a query and return an array of the distinct values.

        The values are in the same order as with `drop_duplicates`.

        Examples:
            >>> list(orders.city.unique())
            ['Oslo', 'Rome']
        """
        plain = Series._of(self._session, self._view.rows, self.name, self._expr)
        return plain.drop_duplicates().compute().unique()

    # Aggregates

    def agg(self, func: Any) -> Any:
        """Aggregate the values.

        If `func` names one aggregate, return a scalar. If it is a list, return a lazy series with
        one value per aggregate.

        Examples:
            >>> orders.amount.agg(["min", "max"]).compute()
            min    10.0
            max    40.0
            Name: amount, dtype: float64
        """
        if isinstance(func, list | tuple):
            from accel_dask.client.frames.summaries import several

            return several(self, [function_name(one, self._expr) for one in func])
        return self._reduce(function_name(func, self._expr))

    aggregate = agg

    def _reduce(self, func: Word, *, numeric_only: bool = False, **options: Any) -> Any:
        rows = self._sql_view(func).rows
        if numeric_only and not self._expr.dtype.is_number:
            raise refuse(
                f"Calling {func}(numeric_only=True) on {described(self._expr)}",
                "Omit numeric_only.",
            )
        value = self._scalar(aggregate(func, self._expr, rows, **options))
        return int(value) if func == "nunique" else value

    def quantile(self, q: Any = 0.5) -> Any:
        """Return the exact quantile `q`.

        If `q` is a number, the result is a scalar. If it is a list, the result is a lazy series.

        Examples:
            >>> orders.amount.quantile([0.25, 0.75]).compute()
            0.25    13.75
            0.75    28.75
            Name: amount, dtype: float64
        """
        if isinstance(q, float | int):
            return self._reduce("quantile", q=float(q))
        from accel_dask.client.frames.summaries import quantiles

        return quantiles(self, [float(one) for one in q])

    def corr(self, other: Series) -> Any:
        """Return the Pearson correlation with `other`, which must come from the same frame.

        Examples:
            >>> orders.amount.corr(orders.id).round(2)
            np.float64(0.35)
        """
        return self._paired("corr", other)

    def cov(self, other: Series) -> Any:
        """Return the sample covariance with `other`, which must come from the same frame.

        Examples:
            >>> orders.amount.cov(orders.id).round(2)
            np.float64(8.33)
        """
        return self._paired("cov", other)

    def _paired(self, func: Word, other: Series) -> Any:
        from accel_dask.client.lowering.expressions import Aggregation

        expr, rows = self._operand(other, func)
        for one in (self._expr, expr):
            if not one.dtype.is_number:
                raise refuse(
                    f"Calling {func}() on {described(one)}",
                    "Convert the column to a numeric type with .astype().",
                )
        return self._scalar(Aggregation(dtypes.FLOAT, func, (self._expr, expr)), rows)

    @property
    def is_unique(self) -> bool:
        """Whether all values are distinct. Reading this property runs two queries.

        Examples:
            >>> orders.city.is_unique
            False
        """
        return bool(self.nunique(dropna=False) == len(self))

    @property
    def size(self) -> int:
        """The number of rows. Reading this property runs a query.

        Examples:
            >>> orders.amount.size
            5
        """
        return len(self)

    @property
    def shape(self) -> tuple[int]:
        """The number of rows, as a tuple. Reading this property runs a query.

        Examples:
            >>> orders.amount.shape
            (5,)
        """
        return (len(self),)

    def describe(self, percentiles: Sequence[float] | None = None) -> Any:
        """Return summary statistics of a numeric or timestamp series.

        Args:
            percentiles: The quantiles to include. The default is the quartiles.

        Examples:
            >>> orders.amount.describe().round(1).compute()
            count     4.0
            mean     22.5
            std      13.2
            min      10.0
            25%      13.8
            50%      20.0
            75%      28.8
            max      40.0
            Name: amount, dtype: float64
        """
        from accel_dask.client.frames.summaries import describe_series

        return describe_series(self, percentiles)

    def mode(self) -> Series:
        """Return the most frequent values in ascending order.

        Examples:
            >>> orders.city.mode().compute()
            0    Oslo
            Name: city, dtype: str
        """
        from accel_dask.client.frames.summaries import mode

        return mode(self)

    def idxmax(self) -> Any:
        """Run a query and return the index label of the maximum. The index must have one level.

        Examples:
            >>> orders.groupby("city").amount.sum().idxmax()
            'Rome'
        """
        from accel_dask.client.frames.summaries import label_of_extreme

        return label_of_extreme(self, "idxmax", ascending=False)

    def idxmin(self) -> Any:
        """Run a query and return the index label of the minimum. The index must have one level.

        Examples:
            >>> orders.groupby("city").amount.sum().idxmin()
            'Oslo'
        """
        from accel_dask.client.frames.summaries import label_of_extreme

        return label_of_extreme(self, "idxmin", ascending=True)

    def unstack(self, level: Any = -1, fill_value: Any = None) -> DataFrame:
        """Pivot one index level into columns. The index must have at least two levels.

        Examples:
            >>> orders.groupby(["city", orders.placed.dt.month]).size().unstack().compute()
            placed  1  2
            city
            Oslo    1  2
            Rome    1  1
        """
        from accel_dask.client.frames.summaries import unstacked

        return unstacked(self, level, fill_value)

    def value_counts(
        self, *, normalize: bool = False, sort: bool = True, ascending: bool = False,
        dropna: bool = True,
    ) -> Series:  # fmt: skip
        """Count how often each distinct value occurs, most frequent first.

        With `normalize`, return proportions instead of counts. Unlike in pandas, rows with equal
        counts are sorted by value. If `sort` is false, the result is ordered by the values
        themselves instead of by their counts.

        Examples:
            >>> orders.city.value_counts().compute()
            city
            Oslo    3
            Rome    2
            Name: count, dtype: int64
        """
        from accel_dask.client.frames.summaries import value_counts

        return value_counts(
            self, normalize=normalize, sort=sort, ascending=ascending, dropna=dropna
        )

    def groupby(self, by: Any = None, *, level: Any = None, sort: bool = True,
                dropna: bool = True) -> Any:  # fmt: skip
        """Group the values by index levels, or by other series that have the same rows.

        Examples:
            >>> orders.amount.groupby(orders.city).sum().compute()
            city
            Oslo    25.0
            Rome    65.0
            Name: amount, dtype: float64
        """
        from accel_dask.client.groups.group_keys import keys_of
        from accel_dask.client.groups.groupby import SeriesGroupBy

        keys = keys_of(self.to_frame(_VALUE), by, level, sort=sort, dropna=dropna)
        view = self._view
        return SeriesGroupBy(self._session, view.rows, keys, view.columns[0], view.index)

    def resample(self, rule: Any) -> Any:
        """Group the values into time bins by their timestamp index. Empty bins are included.

        Examples:
            >>> orders.set_index("placed").amount.resample("MS").sum().compute()
            placed
            2025-01-01    35.0
            2025-02-01    55.0
            Freq: MS, Name: amount, dtype: float64
        """
        return self.to_frame(_VALUE).resample(rule)[_VALUE]._named(self.name)

    def rolling(self, window: Any, min_periods: int | None = None, center: bool = False,
                closed: Word | None = None) -> Moving:  # fmt: skip
        """Return a moving window. `window` is a number of rows or a duration such as `"7D"`.

        A duration requires a timestamp index. See `DataFrame.rolling` for the arguments.

        Examples:
            >>> orders.amount.rolling(2, min_periods=1).mean().compute()
            0    10.0
            1    17.5
            2    25.0
            3    40.0
            4    27.5
            Name: amount, dtype: float64
        """
        return self._moving(rolling_span(window, min_periods, center=center, closed=closed))

    def expanding(self, min_periods: int = 1) -> Moving:
        """Return an expanding window, which covers all rows up to the current row.

        Examples:
            >>> orders.amount.expanding().sum().compute()
            0    10.0
            1    35.0
            2    35.0
            3    75.0
            4    90.0
            Name: amount, dtype: float64
        """
        return self._moving(expanding_span(min_periods))

    def _moving(self, span: WindowSpan) -> Moving:
        over = Over(self._sql_view("a window").rows)
        time = time_column(span, None, self._view.index)
        when = time.expr if time is not None else None
        return Moving(over, self._expr, when, span, self._with)

    def _window(self, what: Word, make: Callable[[Over, Expr], Expr]) -> Series:
        return self._with(make(Over(self._sql_view(what).rows), self._expr))


def column_in(given: Any, what: Word) -> Series:
    """Return `given` after checking that it is a lazy series.

    Raises:
        UnsupportedOperation: If `given` is a frame or a local object.
    """
    if isinstance(given, Series):
        return given
    if isinstance(given, Lazy):
        given._sql_view(what)
        raise refuse(f"Calling {what}() on a whole frame", "Select one of its columns.")
    raise refuse(
        f"Calling {what}() on a local object of type {type(given).__name__}",
        "Use pandas directly for local data.",
    )


_VALUE = "value"
_UFUNCS = {
    "add": "add", "subtract": "sub", "multiply": "mul", "divide": "truediv",
    "true_divide": "truediv", "floor_divide": "floordiv", "remainder": "mod", "power": "pow",
    "less": "lt", "less_equal": "le", "greater": "gt", "greater_equal": "ge", "equal": "eq",
    "not_equal": "ne", "bitwise_and": "and", "bitwise_or": "or", "logical_and": "and",
    "logical_or": "or",
}  # fmt: skip
_REFLECTED = {"lt": "gt", "le": "ge", "gt": "lt", "ge": "le", "eq": "eq", "ne": "ne"}


intercept(Series)

"""Frame operations that apply to each column independently, such as operators and conversions."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace
from typing import Any, Self

from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.methods import Operators, WindowMethods
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import nodes
from accel_dask.client.lowering.expressions import Expr
from accel_dask.client.lowering.view import Item, not_aligned
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import refuse


def _is_row(value: Any) -> bool:
    """Return whether `value` is a local pandas Series.

    In an expression such as `df + series`, the Series supplies one value for each column.
    """
    return type(value).__name__ == "Series" and not isinstance(value, Lazy)


@pandas_compatible("DataFrame", Operators, WindowMethods)
class ColumnWise(Operators, WindowMethods, Lazy):
    """The part of `DataFrame` that treats each column independently."""

    def _each(self, what: str, change: Callable[[Series, Hashable], Series]) -> Self:
        """Return a frame in which each column is replaced by `change(column, label)`."""
        view = self._sql_view(what)
        rows, items = view.rows, []
        for item in view.columns:
            made = change(Series(self._session, view.with_columns((item,))), item.label)
            rows = made._view.rows
            if nodes.source_of(rows) is not nodes.source_of(view.rows):
                raise not_aligned(what)
            items.append(Item(item.label, made._expr))
        return self._like(replace(view, rows=rows, columns=tuple(items)))

    def _column_of(self, other: Any, label: Hashable, what: str) -> Any:
        """Return the part of the operand `other` that applies to the column `label`.

        For a frame, return the column with that label. For a pandas Series, return the value with
        that label. Any other operand applies to every column and is returned unchanged.
        """
        if _is_row(other):
            if set(other.index) != set(self._view.labels):
                raise refuse(
                    f"Applying {what!r} to a frame and a Series whose labels differ from the "
                    "frame's columns",
                    "Pass a Series that has one value for each column, with the column names as "
                    "its index.",
                )
            return other[label]
        if not isinstance(other, ColumnWise):
            return other
        view = other._sql_view(what)
        if set(view.labels) != set(self._view.labels):
            raise refuse(
                f"Applying {what!r} to two frames with different columns",
                "Select the same columns from both frames.",
            )
        return Series(other._session, view.with_columns((view.get(label),)))

    def _operate(self, op: str, other: Any, *, flip: bool = False) -> Self:
        if isinstance(other, Series):
            raise refuse(
                f"Applying {op!r} to a frame and a lazy series",
                "pandas would match the labels of the series with the frame's column names, but a "
                "lazy series has no known labels until it is computed. Operate on one column at a "
                "time instead, as in df[name] * other.",
            )
        return self._each(
            op,
            lambda column, label: column._operate(op, self._column_of(other, label, op), flip=flip),
        )

    def _window(self, what: str, make: Callable[[Over, Expr], Expr]) -> Self:
        return self._each(what, lambda column, _: column._window(what, make))

    def __array_ufunc__(self, ufunc: Any, method: str, *inputs: Any, **options: Any) -> Self:
        """Apply a NumPy ufunc to each value."""

        def change(column: Series, label: Hashable) -> Series:
            given = [self._column_of(one, label, f"np.{ufunc.__name__}") for one in inputs]
            result: Series = column.__array_ufunc__(ufunc, method, *given, **options)
            return result

        return self._each(f"np.{ufunc.__name__}", change)

    def __invert__(self) -> Self:
        return self._each("~", lambda column, _: ~column)

    def __neg__(self) -> Self:
        return self._each("-", lambda column, _: -column)

    def __abs__(self) -> Self:
        return self.abs()

    def __round__(self, decimals: int = 0) -> Self:
        return self.round(decimals)

    def abs(self) -> Self:
        """Return the absolute value of each element.

        Examples:
            >>> (orders[["id", "amount"]] - 20).abs().compute()
               id  amount
            0  19    10.0
            1  18     5.0
            2  17     NaN
            3  16    20.0
            4  15     5.0
        """
        return self._each("abs", lambda column, _: column.abs())

    def isna(self) -> Self:
        """Return whether each value is missing.

        Examples:
            >>> orders[["id", "amount"]].isna().compute()
                  id  amount
            0  False   False
            1  False   False
            2  False    True
            3  False   False
            4  False   False
        """
        return self._each("isna", lambda column, _: column.isna())

    def notna(self) -> Self:
        """Return whether each value is not missing.

        Examples:
            >>> orders[["id", "amount"]].notna().compute()
                 id  amount
            0  True    True
            1  True    True
            2  True   False
            3  True    True
            4  True    True
        """
        return self._each("notna", lambda column, _: column.notna())

    isnull, notnull = isna, notna

    def isin(self, values: Any) -> Self:
        """Return whether each value is in `values`.

        `values` is a list, or a dict with one list per column.

        Examples:
            >>> orders[["id", "city"]].isin({"id": [1, 2], "city": ["Rome"]}).compute()
                  id   city
            0   True  False
            1   True   True
            2  False  False
            3  False   True
            4  False  False
        """
        if isinstance(values, Lazy) or (hasattr(values, "index") and hasattr(values, "iloc")):
            raise refuse(
                "Calling DataFrame.isin() with a frame or series",
                "pandas would compare the two objects row by row, using the index, which lazy "
                "frames cannot do. Test one column instead: df[name].isin(other[name]).",
            )
        by_label = values if isinstance(values, Mapping) else None
        return self._each(
            "isin",
            lambda column, label: column.isin(
                values if by_label is None else by_label.get(label, [])
            ),
        )

    def round(self, decimals: Any = 0) -> Self:
        """Round the numeric columns to `decimals` places.

        To round each column differently, pass a dict.

        Examples:
            >>> (orders[["id", "amount"]] / 3).round({"id": 1, "amount": 2}).compute()
                id  amount
            0  0.3    3.33
            1  0.7    8.33
            2  1.0     NaN
            3  1.3   13.33
            4  1.7    5.00
        """
        decimals = decimals.to_dict() if _is_row(decimals) else decimals

        def change(column: Series, label: Hashable) -> Series:
            digits = decimals.get(label) if isinstance(decimals, Mapping) else decimals
            is_number = column._expr.dtype.is_number
            return column.round(digits) if digits is not None and is_number else column

        return self._each("round", change)

    def clip(self, lower: Any = None, upper: Any = None) -> Self:
        """Limit all values to the range from `lower` to `upper`.

        Examples:
            >>> orders[["id", "amount"]].clip(2, 20).compute()
               id  amount
            0   2    10.0
            1   2    20.0
            2   3     NaN
            3   4    20.0
            4   5    15.0
        """
        return self._each("clip", lambda column, _: column.clip(lower, upper))

    def astype(self, dtype: Any) -> Self:
        """Convert the columns to `dtype`. Pass a dict to give a dtype per column.

        See `Series.astype` for the supported types.

        Examples:
            >>> orders[["id", "amount"]].astype({"id": str}).dtypes
            id            str
            amount    float64
            dtype: object
        """
        dtype = dtype.to_dict() if _is_row(dtype) else dtype
        wanted = dtype if isinstance(dtype, Mapping) else None
        for label in wanted or ():
            self._view.get(label)

        def change(column: Series, label: Hashable) -> Series:
            if wanted is None:
                return column.astype(dtype)
            return column.astype(wanted[label]) if label in wanted else column

        return self._each("astype", change)

    def fillna(self, value: Any) -> Self:
        """Fill missing values with `value`: a scalar, or a dict with a value per column.

        Examples:
            >>> orders[["id", "amount"]].fillna({"amount": 0}).compute()
               id  amount
            0   1    10.0
            1   2    25.0
            2   3     0.0
            3   4    40.0
            4   5    15.0
        """
        by_label = value if isinstance(value, Mapping) else None
        if _is_row(value):
            by_label = value.to_dict()

        def change(column: Series, label: Hashable) -> Series:
            if by_label is None:
                return column.fillna(self._column_of(value, label, "fillna"))
            return column.fillna(by_label[label]) if label in by_label else column

        return self._each("fillna", change)

    def replace(self, to_replace: Any, value: Any = None) -> Self:
        """Replace values in all columns.

        Pass a dict that maps old values to new values. Alternatively, pass `to_replace` and `value`
        as scalars or lists. Different replacements for each column are not supported.

        Examples:
            >>> orders[["city"]].replace({"Rome": "Roma"}).compute()
               city
            0  Oslo
            1  Roma
            2  Oslo
            3  Roma
            4  Oslo
        """
        if isinstance(to_replace, Mapping) and (
            value is not None or any(isinstance(one, Mapping) for one in to_replace.values())
        ):
            raise refuse(
                "Calling replace() with different replacements for each column",
                "Replace values in one column at a time.",
            )
        return self._each("replace", lambda column, _: column.replace(to_replace, value))

    def where(self, cond: Any, other: Any = None) -> Self:
        """Keep the values where `cond` is true, and replace the rest with `other`.

        `cond` is a series or a frame.

        Examples:
            >>> orders[["id", "amount"]].where(orders.city == "Rome", 0).compute()
               id  amount
            0   0     0.0
            1   2    25.0
            2   0     0.0
            3   4    40.0
            4   0     0.0
        """
        cond, other = (one(self) if callable(one) else one for one in (cond, other))
        return self._each(
            "where",
            lambda column, label: column.where(
                self._column_of(cond, label, "where"), self._column_of(other, label, "where")
            ),
        )

    def mask(self, cond: Any, other: Any = None) -> Self:
        """Replace values with `other` where `cond` is true. `cond` is a series or a frame.

        Examples:
            >>> orders[["id", "amount"]].mask(orders.city == "Rome", 0).compute()
               id  amount
            0   1    10.0
            1   0     0.0
            2   3     NaN
            3   0     0.0
            4   5    15.0
        """
        cond, other = (one(self) if callable(one) else one for one in (cond, other))
        return self._each(
            "mask",
            lambda column, label: column.mask(
                self._column_of(cond, label, "mask"), self._column_of(other, label, "mask")
            ),
        )

"""What is done to every column of a frame on its own: operators and conversions."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace
from typing import Any, Self

from accel_dask.client.frames.arguments import explained
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.methods import Operators, WindowMethods
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import nodes
from accel_dask.client.lowering.expressions import Expr
from accel_dask.client.lowering.view import Item, not_aligned
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import no_inplace, refuse


def _is_row(value: Any) -> bool:
    """Whether it is a pandas series, such as the means of all columns, which goes by label."""
    return type(value).__name__ == "Series" and not isinstance(value, Lazy)


@explained("DataFrame", Operators, WindowMethods)
class ColumnWise(Operators, WindowMethods, Lazy):
    """Frames as far as their columns do not meet."""

    def _each(self, what: str, change: Callable[[Series, Hashable], Series]) -> Self:
        """Every column changed by `change`, which gets it and its label."""
        view = self._ready(what)
        rows, items = view.rows, []
        for item in view.columns:
            made = change(Series(self._session, view.with_columns((item,))), item.label)
            rows = made._view.rows
            if nodes.source_of(rows) is not nodes.source_of(view.rows):
                raise not_aligned(what)
            items.append(Item(item.label, made._expr))
        return self._like(replace(view, rows=rows, columns=tuple(items)))

    def _column_of(self, other: Any, label: Hashable, what: str) -> Any:
        """What stands beside the column `label`: the same column of another frame, or a value."""
        if _is_row(other):
            if set(other.index) != set(self._view.labels):
                raise refuse(f"{what} with a row of other labels", "give it a value per column")
            return other[label]
        if not isinstance(other, ColumnWise):
            return other
        view = other._ready(what)
        if set(view.labels) != set(self._view.labels):
            raise refuse(f"{what} of frames with different columns", "select the same ones of both")
        return Series(other._session, view.with_columns((view.get(label),)))

    def _operate(self, op: str, other: Any, *, flip: bool = False) -> Self:
        if isinstance(other, Series):
            raise refuse(
                f"{op} of a frame and a column, which pandas aligns with the frame's columns",
                "operate on one column after the other: df[name] * other",
            )
        return self._each(
            op,
            lambda column, label: column._operate(op, self._column_of(other, label, op), flip=flip),
        )

    def _window(self, what: str, make: Callable[[Over, Expr], Expr]) -> Self:
        return self._each(what, lambda column, _: column._window(what, make))

    def __array_ufunc__(self, ufunc: Any, method: str, *inputs: Any, **options: Any) -> Self:
        """NumPy's functions of each value."""

        def change(column: Series, label: Hashable) -> Series:
            given = [self._column_of(one, label, f"np.{ufunc.__name__}") for one in inputs]
            made: Series = column.__array_ufunc__(ufunc, method, *given, **options)
            return made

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
        """Absolute values."""
        return self._each("abs", lambda column, _: column.abs())

    def isna(self) -> Self:
        """Whether each value is missing."""
        return self._each("isna", lambda column, _: column.isna())

    def notna(self) -> Self:
        """Whether each value is there."""
        return self._each("notna", lambda column, _: column.notna())

    isnull, notnull = isna, notna

    def isin(self, values: Any) -> Self:
        """Whether each value is among `values`, a list, or a dict of lists by column."""
        if isinstance(values, Lazy) or (hasattr(values, "index") and hasattr(values, "iloc")):
            raise refuse(
                "isin of a frame or column, which pandas compares row by row with its index",
                "ask one column: df[name].isin(other[name])",
            )
        by_label = values if isinstance(values, Mapping) else None
        return self._each(
            "isin",
            lambda column, label: column.isin(
                values if by_label is None else by_label.get(label, [])
            ),
        )

    def round(self, decimals: Any = 0) -> Self:
        """Number columns rounded, by a number or a dict."""
        decimals = decimals.to_dict() if _is_row(decimals) else decimals

        def change(column: Series, label: Hashable) -> Series:
            digits = decimals.get(label) if isinstance(decimals, Mapping) else decimals
            is_number = column._expr.dtype.is_number
            return column.round(digits) if digits is not None and is_number else column

        return self._each("round", change)

    def clip(self, lower: Any = None, upper: Any = None) -> Self:
        """Values below `lower` or above `upper` replaced by it."""
        return self._each("clip", lambda column, _: column.clip(lower, upper))

    def astype(self, dtype: Any) -> Self:
        """Columns converted, all or by a dict."""
        dtype = dtype.to_dict() if _is_row(dtype) else dtype
        wanted = dtype if isinstance(dtype, Mapping) else None
        for label in wanted or ():
            self._view.get(label)

        def change(column: Series, label: Hashable) -> Series:
            if wanted is None:
                return column.astype(dtype)
            return column.astype(wanted[label]) if label in wanted else column

        return self._each("astype", change)

    def fillna(self, value: Any, *, inplace: bool = False) -> Self:
        """Missing values replaced, in all columns or by a dict in some."""
        no_inplace(inplace)
        by_label = value if isinstance(value, Mapping) else None
        if _is_row(value):
            by_label = value.to_dict()

        def change(column: Series, label: Hashable) -> Series:
            if by_label is None:
                return column.fillna(self._column_of(value, label, "fillna"))
            return column.fillna(by_label[label]) if label in by_label else column

        return self._each("fillna", change)

    def replace(self, to_replace: Any, value: Any = None) -> Self:
        """Values replaced, by a dict or by a value (or values) and what replaces it."""
        if isinstance(to_replace, Mapping) and (
            value is not None or any(isinstance(one, Mapping) for one in to_replace.values())
        ):
            raise refuse("replace with a dict by column", "replace in one column after the other")
        return self._each("replace", lambda column, _: column.replace(to_replace, value))

    def where(self, cond: Any, other: Any = None) -> Self:
        """Values where `cond`, a column or a frame, holds, else `other`."""
        cond, other = (one(self) if callable(one) else one for one in (cond, other))
        return self._each(
            "where",
            lambda column, label: column.where(
                self._column_of(cond, label, "where"), self._column_of(other, label, "where")
            ),
        )

    def mask(self, cond: Any, other: Any = None) -> Self:
        """`other` where `cond`, a column or a frame, holds, else the values."""
        cond, other = (one(self) if callable(one) else one for one in (cond, other))
        return self._each(
            "mask",
            lambda column, label: column.mask(
                self._column_of(cond, label, "mask"), self._column_of(other, label, "mask")
            ),
        )

"""The operators, aggregates and window methods that are common to frames, series and groups.

Each mixin delegates to one abstract method, which the concrete classes implement.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import TYPE_CHECKING, Any, NoReturn, Self

from accel_dask.client.lowering.expressions import Expr
from accel_dask.client.lowering.windows import Over
from accel_dask.client.unsupported import refuse

if TYPE_CHECKING:
    from accel_dask.client.columns.nested import Lists, Structs


class Operators:
    """Python's operators and the equivalent pandas methods."""

    __hash__ = None  # type: ignore[assignment]

    def _operate(self, op: str, other: Any, *, flip: bool = False) -> Self:
        """Apply the binary operator `op` to `self` and `other`. `flip` swaps the operands."""
        raise NotImplementedError

    def __add__(self, other: Any) -> Self:
        """Return `self + other` for each value.

        Examples:
            >>> orders.id.tail(2).add(3).compute()
            0    7
            1    8
            Name: id, dtype: int64
        """
        return self._operate("add", other)

    def __radd__(self, other: Any) -> Self:
        """Return `other + self` for each value.

        Examples:
            >>> orders.id.tail(2).radd(10).compute()
            0    14
            1    15
            Name: id, dtype: int64
        """
        return self._operate("add", other, flip=True)

    def __sub__(self, other: Any) -> Self:
        """Return `self - other` for each value.

        Examples:
            >>> orders.id.tail(2).sub(3).compute()
            0    1
            1    2
            Name: id, dtype: int64
        """
        return self._operate("sub", other)

    def __rsub__(self, other: Any) -> Self:
        """Return `other - self` for each value.

        Examples:
            >>> orders.id.tail(2).rsub(10).compute()
            0    6
            1    5
            Name: id, dtype: int64
        """
        return self._operate("sub", other, flip=True)

    def __mul__(self, other: Any) -> Self:
        """Return `self * other` for each value.

        Examples:
            >>> orders.id.tail(2).mul(3).compute()
            0    12
            1    15
            Name: id, dtype: int64
        """
        return self._operate("mul", other)

    def __rmul__(self, other: Any) -> Self:
        """Return `other * self` for each value.

        Examples:
            >>> orders.id.tail(2).rmul(10).compute()
            0    40
            1    50
            Name: id, dtype: int64
        """
        return self._operate("mul", other, flip=True)

    def __truediv__(self, other: Any) -> Self:
        """Return `self / other` for each value.

        Examples:
            >>> orders.id.tail(2).truediv(3).compute()
            0    1.333333
            1    1.666667
            Name: id, dtype: float64
        """
        return self._operate("div", other)

    def __rtruediv__(self, other: Any) -> Self:
        """Return `other / self` for each value.

        Examples:
            >>> orders.id.tail(2).rtruediv(10).compute()
            0    2.5
            1    2.0
            Name: id, dtype: float64
        """
        return self._operate("div", other, flip=True)

    def __floordiv__(self, other: Any) -> Self:
        """Return `self // other` for each value.

        Examples:
            >>> orders.id.tail(2).floordiv(3).compute()
            0    1
            1    1
            Name: id, dtype: int64
        """
        return self._operate("floordiv", other)

    def __rfloordiv__(self, other: Any) -> Self:
        """Return `other // self` for each value.

        The result is a float, because the divisor `self` could contain zeros. As in pandas,
        dividing by zero gives infinity, which an integer cannot hold.

        Examples:
            >>> orders.id.tail(2).rfloordiv(10).compute()
            0    2.0
            1    2.0
            Name: id, dtype: float64
        """
        return self._operate("floordiv", other, flip=True)

    def __mod__(self, other: Any) -> Self:
        """Return `self % other` for each value.

        Examples:
            >>> orders.id.tail(2).mod(3).compute()
            0    1
            1    2
            Name: id, dtype: int64
        """
        return self._operate("mod", other)

    def __rmod__(self, other: Any) -> Self:
        """Return `other % self` for each value.

        Examples:
            >>> orders.id.tail(2).rmod(10).compute()
            0    2
            1    0
            Name: id, dtype: int64
        """
        return self._operate("mod", other, flip=True)

    def __pow__(self, other: Any) -> Self:
        """Return `self ** other` for each value.

        Examples:
            >>> orders.id.tail(2).pow(3).compute()
            0     64
            1    125
            Name: id, dtype: int64
        """
        return self._operate("pow", other)

    def __rpow__(self, other: Any) -> Self:
        """Return `other ** self` for each value, as a float.

        Examples:
            >>> orders.id.tail(2).rpow(10).compute()
            0     10000.0
            1    100000.0
            Name: id, dtype: float64
        """
        return self._operate("pow", other, flip=True)

    def __lt__(self, other: Any) -> Self:
        """Return `self < other` for each value.

        Examples:
            >>> orders.amount.head(3).lt(25).compute()
            0     True
            1    False
            2    False
            Name: amount, dtype: bool
        """
        return self._operate("lt", other)

    def __le__(self, other: Any) -> Self:
        """Return `self <= other` for each value.

        Examples:
            >>> orders.amount.head(3).le(25).compute()
            0     True
            1     True
            2    False
            Name: amount, dtype: bool
        """
        return self._operate("le", other)

    def __gt__(self, other: Any) -> Self:
        """Return `self > other` for each value.

        Examples:
            >>> orders.amount.head(3).gt(20).compute()
            0    False
            1     True
            2    False
            Name: amount, dtype: bool
        """
        return self._operate("gt", other)

    def __ge__(self, other: Any) -> Self:
        """Return `self >= other` for each value.

        Examples:
            >>> orders.amount.head(3).ge(25).compute()
            0    False
            1     True
            2    False
            Name: amount, dtype: bool
        """
        return self._operate("ge", other)

    def __eq__(self, other: object) -> Self:  # type: ignore[override]
        """Return `self == other` for each value.

        Examples:
            >>> orders.amount.head(3).eq(25).compute()
            0    False
            1     True
            2    False
            Name: amount, dtype: bool
        """
        return self._operate("eq", other)

    def __ne__(self, other: object) -> Self:  # type: ignore[override]
        """Return `self != other` for each value.

        Examples:
            >>> orders.amount.head(3).ne(25).compute()
            0     True
            1    False
            2     True
            Name: amount, dtype: bool
        """
        return self._operate("ne", other)

    def __and__(self, other: Any) -> Self:
        return self._operate("and", other)

    def __or__(self, other: Any) -> Self:
        return self._operate("or", other)

    def __xor__(self, other: Any) -> Self:
        return self._operate("xor", other)

    def __pos__(self) -> Self:
        return copy(self)

    def __divmod__(self, other: Any) -> tuple[Self, Self]:
        return self // other, self % other

    def __rdivmod__(self, other: Any) -> tuple[Self, Self]:
        return self.__rfloordiv__(other), self.__rmod__(other)

    def __matmul__(self, _other: Any) -> NoReturn:
        raise refuse("The @ operator", "Write (a * b).sum().")

    __rmatmul__ = __matmul__
    __rand__, __ror__, __rxor__ = __and__, __or__, __xor__

    add, sub, mul, div, truediv = __add__, __sub__, __mul__, __truediv__, __truediv__
    radd, rsub, rmul, rdiv, rtruediv = __radd__, __rsub__, __rmul__, __rtruediv__, __rtruediv__
    floordiv, mod, pow, rfloordiv = __floordiv__, __mod__, __pow__, __rfloordiv__
    rmod, rpow, multiply, subtract, divide = __rmod__, __rpow__, __mul__, __sub__, __truediv__
    lt, le, gt, ge, eq, ne = __lt__, __le__, __gt__, __ge__, __eq__, __ne__


class NestedParts:
    """The accessors of nested columns."""

    @property
    def struct(self) -> Structs:
        """The accessor for the fields of a struct column.

        Examples:
            >>> cities.location.struct.field("lon").compute()
            0   -77
            1    11
            2    12
            Name: lon, dtype: int64
        """
        from accel_dask.client.columns.nested import Structs

        return Structs(self)  # type: ignore[arg-type]

    @property
    def list(self) -> Lists:
        """The accessor for the elements of a list column.

        Examples:
            >>> cities.tags.list[-1].compute()
            0    coast
            1    fjord
            2      NaN
            Name: tags, dtype: str
        """
        from accel_dask.client.columns.nested import Lists

        return Lists(self)  # type: ignore[arg-type]


class Aggregates:
    """The aggregate methods, such as `sum`, for series, frames and groups.

    An aggregate of a series runs a query immediately and returns a scalar. Aggregates of frames and
    groups are lazy.
    """

    def _reduce(self, func: str, *, numeric_only: bool = False, **options: Any) -> Any:
        raise NotImplementedError

    def sum(self, *, numeric_only: bool = False, min_count: int = 0) -> Any:
        """Return the sum, ignoring missing values.

        The sum is 0 if there are no values. If there are fewer than `min_count` non-missing values,
        the result is a missing value.

        Examples:
            >>> orders.amount.sum()
            np.float64(90.0)
            >>> orders.sum(numeric_only=True).compute()
            id        15.0
            amount    90.0
            dtype: float64
            >>> orders.groupby("city").amount.sum().compute()
            city
            Oslo    25.0
            Rome    65.0
            Name: amount, dtype: float64
        """
        return self._reduce("sum", numeric_only=numeric_only, min_count=min_count)

    def mean(self, *, numeric_only: bool = False) -> Any:
        """Return the mean, ignoring missing values.

        Examples:
            >>> orders.amount.mean()
            np.float64(22.5)
            >>> orders.groupby("city").amount.mean().compute()
            city
            Oslo    12.5
            Rome    32.5
            Name: amount, dtype: float64
        """
        return self._reduce("mean", numeric_only=numeric_only)

    def median(self, *, numeric_only: bool = False) -> Any:
        """Return the exact median, ignoring missing values.

        Examples:
            >>> orders.amount.median()
            np.float64(20.0)
        """
        return self._reduce("median", numeric_only=numeric_only)

    def std(self, ddof: int = 1, *, numeric_only: bool = False) -> Any:
        """Return the standard deviation. `ddof` must be 1 (sample) or 0 (population).

        Examples:
            >>> orders.amount.std().round(2)
            np.float64(13.23)
        """
        return self._reduce("std", numeric_only=numeric_only, ddof=ddof)

    def var(self, ddof: int = 1, *, numeric_only: bool = False) -> Any:
        """Return the variance. `ddof` must be 1 (sample) or 0 (population).

        Examples:
            >>> orders.amount.var().round(2)
            np.float64(175.0)
        """
        return self._reduce("var", numeric_only=numeric_only, ddof=ddof)

    def sem(self, *, numeric_only: bool = False) -> Any:
        """Return the standard error of the mean.

        Examples:
            >>> orders.amount.sem().round(2)
            np.float64(6.61)
        """
        return self._reduce("sem", numeric_only=numeric_only)

    def skew(self, *, numeric_only: bool = False) -> Any:
        """Return the sample skewness.

        Examples:
            >>> orders.amount.skew().round(2)
            np.float64(0.86)
        """
        return self._reduce("skew", numeric_only=numeric_only)

    def kurt(self, *, numeric_only: bool = False) -> Any:
        """Return the sample excess kurtosis.

        Examples:
            >>> orders.amount.kurt().round(2)
            np.float64(-0.29)
        """
        return self._reduce("kurt", numeric_only=numeric_only)

    kurtosis = kurt

    def prod(self, *, numeric_only: bool = False) -> Any:
        """Return the product of the values.

        The product is 1 if there are no values. Unlike in pandas, the result is always a float.

        Examples:
            >>> orders.id.prod()
            np.float64(120.0)
        """
        return self._reduce("prod", numeric_only=numeric_only)

    def min(self, *, numeric_only: bool = False) -> Any:
        """Return the minimum, ignoring missing values.

        Examples:
            >>> orders.placed.min()
            Timestamp('2025-01-30 09:15:00')
        """
        return self._reduce("min", numeric_only=numeric_only)

    def max(self, *, numeric_only: bool = False) -> Any:
        """Return the maximum, ignoring missing values.

        Examples:
            >>> orders.amount.max()
            np.float64(40.0)
            >>> orders.groupby("city").amount.max().compute()
            city
            Oslo    15.0
            Rome    40.0
            Name: amount, dtype: float64
        """
        return self._reduce("max", numeric_only=numeric_only)

    def count(self) -> Any:
        """Return the number of non-missing values.

        Examples:
            >>> orders.amount.count()
            np.int64(4)
            >>> orders.count().compute()
            id        5
            city      5
            amount    4
            placed    5
            dtype: int64
        """
        return self._reduce("count")

    def nunique(self, dropna: bool = True) -> Any:
        """Return the number of distinct values, ignoring missing values if `dropna` is true.

        Examples:
            >>> orders.city.nunique()
            2
        """
        return self._reduce("nunique", **({} if dropna else {"with_missing": True}))

    def any(self) -> Any:
        """Return whether any value is true.

        Examples:
            >>> (orders.amount > 30).any()
            np.True_
        """
        return self._reduce("any")

    def all(self) -> Any:
        """Return whether all values are true.

        Examples:
            >>> (orders.amount > 30).all()
            np.False_
        """
        return self._reduce("all")


class WindowMethods:
    """The window methods, such as `cumsum`, for series, frames and groups.

    If the rows are unordered, every method except `rank` raises `OrderRequired`.
    """

    def _window(self, what: str, make: Callable[[Over, Expr], Expr]) -> Any:
        """Apply a window function to each column.

        `make(over, column)` builds the expression for one column. `over` describes how the rows are
        partitioned: one partition per group, or a single partition if the rows are not grouped.
        """
        raise NotImplementedError

    def shift(self, periods: int = 1, fill_value: Any = None) -> Any:
        """Shift the values down by `periods` rows, filling the vacated rows with `fill_value`.

        The rows must be ordered. A negative `periods` shifts the values up.

        Examples:
            >>> orders.amount.shift().compute()
            0     NaN
            1    10.0
            2    25.0
            3     NaN
            4    40.0
            Name: amount, dtype: float64
        """
        return self._window("shift", lambda over, expr: over.shift(expr, periods, fill_value))

    def ffill(self) -> Any:
        """Fill missing values with the last non-missing value. The rows must be ordered.

        Examples:
            >>> orders.amount.ffill().compute()
            0    10.0
            1    25.0
            2    25.0
            3    40.0
            4    15.0
            Name: amount, dtype: float64
        """
        return self._window("ffill", lambda over, expr: over.filled(expr, backwards=False))

    def bfill(self) -> Any:
        """Fill missing values with the next non-missing value. The rows must be ordered.

        Examples:
            >>> orders.amount.bfill().compute()
            0    10.0
            1    25.0
            2    40.0
            3    40.0
            4    15.0
            Name: amount, dtype: float64
        """
        return self._window("bfill", lambda over, expr: over.filled(expr, backwards=True))

    def diff(self, periods: int = 1) -> Any:
        """Return the change since `periods` rows earlier. The rows must be ordered.

        Examples:
            >>> orders.amount.diff().compute()
            0     NaN
            1    15.0
            2     NaN
            3     NaN
            4   -25.0
            Name: amount, dtype: float64
        """
        return self._window("diff", lambda over, expr: over.diff(expr, periods))

    def pct_change(self, periods: int = 1) -> Any:
        """Return the fractional change since `periods` rows earlier.

        The rows must be ordered.

        Examples:
            >>> orders.amount.pct_change().compute()
            0      NaN
            1    1.500
            2      NaN
            3      NaN
            4   -0.625
            Name: amount, dtype: float64
        """
        return self._window("pct_change", lambda over, expr: over.change(expr, periods))

    def cumsum(self) -> Any:
        """Return the cumulative sum. The rows must be ordered.

        Examples:
            >>> orders.amount.cumsum().compute()
            0    10.0
            1    35.0
            2     NaN
            3    75.0
            4    90.0
            Name: amount, dtype: float64
            >>> orders.groupby("city").amount.cumsum().compute()
            0    10.0
            1    25.0
            2     NaN
            3    65.0
            4    25.0
            Name: amount, dtype: float64
        """
        return self._window("cumsum", lambda over, expr: over.cumulative("sum", expr))

    def cummax(self) -> Any:
        """Return the cumulative maximum. The rows must be ordered.

        Examples:
            >>> orders.amount.cummax().compute()
            0    10.0
            1    25.0
            2     NaN
            3    40.0
            4    40.0
            Name: amount, dtype: float64
        """
        return self._window("cummax", lambda over, expr: over.cumulative("max", expr))

    def cummin(self) -> Any:
        """Return the cumulative minimum. The rows must be ordered.

        Examples:
            >>> orders.amount.cummin().compute()
            0    10.0
            1    10.0
            2     NaN
            3    10.0
            4    10.0
            Name: amount, dtype: float64
        """
        return self._window("cummin", lambda over, expr: over.cumulative("min", expr))

    def cumprod(self) -> Any:
        """Return the cumulative product. The rows must be ordered, and integers are not supported.

        Examples:
            >>> orders.amount.cumprod().compute()
            0        10.0
            1       250.0
            2         NaN
            3     10000.0
            4    150000.0
            Name: amount, dtype: float64
        """
        return self._window("cumprod", lambda over, expr: over.cumulative("prod", expr))

    def rank(self, method: str = "average", *, ascending: bool = True, pct: bool = False) -> Any:
        """Return the rank of each value, starting at 1. Missing values have no rank.

        Args:
            method: How ties are ranked: `"average"`, `"min"`, `"max"`, `"first"` or `"dense"`.
            ascending: Whether the smallest value has rank 1.
            pct: Whether to return ranks as fractions.

        Examples:
            >>> orders.amount.rank(ascending=False).compute()
            0    4.0
            1    2.0
            2    NaN
            3    1.0
            4    3.0
            Name: amount, dtype: float64
        """
        return self._window(
            "rank", lambda over, expr: over.rank(expr, method, ascending=ascending, pct=pct)
        )

"""pandas' methods that frames, columns and their groups have in common: operators, aggregates, and
functions of neighbouring rows. Each class says in one method of its own how it does them all."""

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
    """Python's operators, and the methods that pandas names like them."""

    __hash__ = None  # type: ignore[assignment]

    def _operate(self, op: str, other: Any, *, flip: bool = False) -> Self:
        """`self op other`; with `flip` it is `other op self`."""
        raise NotImplementedError

    def __add__(self, other: Any) -> Self:
        return self._operate("add", other)

    def __radd__(self, other: Any) -> Self:
        return self._operate("add", other, flip=True)

    def __sub__(self, other: Any) -> Self:
        return self._operate("sub", other)

    def __rsub__(self, other: Any) -> Self:
        return self._operate("sub", other, flip=True)

    def __mul__(self, other: Any) -> Self:
        return self._operate("mul", other)

    def __rmul__(self, other: Any) -> Self:
        return self._operate("mul", other, flip=True)

    def __truediv__(self, other: Any) -> Self:
        return self._operate("div", other)

    def __rtruediv__(self, other: Any) -> Self:
        return self._operate("div", other, flip=True)

    def __floordiv__(self, other: Any) -> Self:
        return self._operate("floordiv", other)

    def __rfloordiv__(self, other: Any) -> Self:
        return self._operate("floordiv", other, flip=True)

    def __mod__(self, other: Any) -> Self:
        return self._operate("mod", other)

    def __rmod__(self, other: Any) -> Self:
        return self._operate("mod", other, flip=True)

    def __pow__(self, other: Any) -> Self:
        return self._operate("pow", other)

    def __rpow__(self, other: Any) -> Self:
        return self._operate("pow", other, flip=True)

    def __lt__(self, other: Any) -> Self:
        return self._operate("lt", other)

    def __le__(self, other: Any) -> Self:
        return self._operate("le", other)

    def __gt__(self, other: Any) -> Self:
        return self._operate("gt", other)

    def __ge__(self, other: Any) -> Self:
        return self._operate("ge", other)

    def __eq__(self, other: object) -> Self:  # type: ignore[override]
        return self._operate("eq", other)

    def __ne__(self, other: object) -> Self:  # type: ignore[override]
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
        raise refuse("the operator @", "write (a * b).sum()")

    __rmatmul__ = __matmul__
    __rand__, __ror__, __rxor__ = __and__, __or__, __xor__

    add, sub, mul, div, truediv = __add__, __sub__, __mul__, __truediv__, __truediv__
    radd, rsub, rmul, rdiv, rtruediv = __radd__, __rsub__, __rmul__, __rtruediv__, __rtruediv__
    floordiv, mod, pow, rfloordiv = __floordiv__, __mod__, __pow__, __rfloordiv__
    rmod, rpow, multiply, subtract, divide = __rmod__, __rpow__, __mul__, __sub__, __truediv__
    lt, le, gt, ge, eq, ne = __lt__, __le__, __gt__, __ge__, __eq__, __ne__


class NestedParts:
    """What is in the values of a column."""

    @property
    def struct(self) -> Structs:
        """The fields of structs."""
        from accel_dask.client.columns.nested import Structs

        return Structs(self)  # type: ignore[arg-type]

    @property
    def list(self) -> Lists:
        """The elements of lists."""
        from accel_dask.client.columns.nested import Lists

        return Lists(self)  # type: ignore[arg-type]


class Aggregates:
    """One value of a column, of every column of a frame, or of each group."""

    def _reduced(self, func: str, *, numeric_only: bool = False, **options: Any) -> Any:
        raise NotImplementedError

    def sum(self, *, numeric_only: bool = False, min_count: int = 0) -> Any:
        """The sum; 0 of nothing."""
        return self._reduced("sum", numeric_only=numeric_only, min_count=min_count)

    def mean(self, *, numeric_only: bool = False) -> Any:
        """The mean."""
        return self._reduced("mean", numeric_only=numeric_only)

    def median(self, *, numeric_only: bool = False) -> Any:
        """The median."""
        return self._reduced("median", numeric_only=numeric_only)

    def std(self, ddof: int = 1, *, numeric_only: bool = False) -> Any:
        """The standard deviation."""
        return self._reduced("std", numeric_only=numeric_only, ddof=ddof)

    def var(self, ddof: int = 1, *, numeric_only: bool = False) -> Any:
        """The variance."""
        return self._reduced("var", numeric_only=numeric_only, ddof=ddof)

    def sem(self, *, numeric_only: bool = False) -> Any:
        """The standard error of the mean."""
        return self._reduced("sem", numeric_only=numeric_only)

    def skew(self, *, numeric_only: bool = False) -> Any:
        """The skewness."""
        return self._reduced("skew", numeric_only=numeric_only)

    def kurt(self, *, numeric_only: bool = False) -> Any:
        """The excess kurtosis."""
        return self._reduced("kurt", numeric_only=numeric_only)

    kurtosis = kurt

    def prod(self, *, numeric_only: bool = False) -> Any:
        """The product; 1 of nothing."""
        return self._reduced("prod", numeric_only=numeric_only)

    def min(self, *, numeric_only: bool = False) -> Any:
        """The least value."""
        return self._reduced("min", numeric_only=numeric_only)

    def max(self, *, numeric_only: bool = False) -> Any:
        """The greatest value."""
        return self._reduced("max", numeric_only=numeric_only)

    def count(self) -> Any:
        """How many values are not missing."""
        return self._reduced("count")

    def nunique(self, dropna: bool = True) -> Any:
        """How many different values there are."""
        return self._reduced("nunique", **({} if dropna else {"with_missing": True}))

    def any(self) -> Any:
        """Whether any value is true."""
        return self._reduced("any")

    def all(self) -> Any:
        """Whether all values are true."""
        return self._reduced("all")


class WindowMethods:
    """Functions of neighbouring rows: of a column, of every column of a frame, or within groups."""

    def _window(self, what: str, make: Callable[[Over, Expr], Expr]) -> Any:
        """What `make` gives of the rows, or the groups in them, and a column."""
        raise NotImplementedError

    def shift(self, periods: int = 1, fill_value: Any = None) -> Any:
        """The value `periods` rows before."""
        return self._window("shift", lambda over, expr: over.shift(expr, periods, fill_value))

    def ffill(self) -> Any:
        """Missing values replaced by the last one before them."""
        return self._window("ffill", lambda over, expr: over.filled(expr, backwards=False))

    def bfill(self) -> Any:
        """Missing values replaced by the first one behind them."""
        return self._window("bfill", lambda over, expr: over.filled(expr, backwards=True))

    def diff(self, periods: int = 1) -> Any:
        """The difference to the value `periods` rows before."""
        return self._window("diff", lambda over, expr: over.diff(expr, periods))

    def pct_change(self, periods: int = 1) -> Any:
        """The relative change from the value `periods` rows before."""
        return self._window("pct_change", lambda over, expr: over.change(expr, periods))

    def cumsum(self) -> Any:
        """The sum up to each row."""
        return self._window("cumsum", lambda over, expr: over.cumulative("sum", expr))

    def cummax(self) -> Any:
        """The greatest value up to each row."""
        return self._window("cummax", lambda over, expr: over.cumulative("max", expr))

    def cummin(self) -> Any:
        """The least value up to each row."""
        return self._window("cummin", lambda over, expr: over.cumulative("min", expr))

    def cumprod(self) -> Any:
        """The product up to each row."""
        return self._window("cumprod", lambda over, expr: over.cumulative("prod", expr))

    def rank(self, method: str = "average", *, ascending: bool = True, pct: bool = False) -> Any:
        """The rank of each value; missing values have none."""
        return self._window(
            "rank", lambda over, expr: over.rank(expr, method, ascending=ascending, pct=pct)
        )

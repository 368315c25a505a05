"""Summaries that pandas reshapes after their query, such as `pivot_table` and `resample` results.

No SQL can follow such a *finishing step*, so the result is a `Finished` object instead of a lazy
`DataFrame` or `Series`. It stays lazy through operators, selections and the methods that are listed
here, which pandas applies on every fetch. Hybrid execution runs all other steps.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sized
from copy import copy
from dataclasses import replace
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

from accel_dask.client.frames.labels import is_label
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.hybrid.dispatch import intercept
from accel_dask.client.lowering.view import Finish, View, refused_after
from accel_dask.client.results.arrow_forms import as_narwhals
from accel_dask.client.unsupported import ReadOnlyAttributes, pandas_owner, refuse
from accel_dask.client.user_lines import user_line
from accel_dask.errors import UnsupportedAttribute

if TYPE_CHECKING:
    from accel_dask.client.session import Session

_SAME_KIND: Final = frozenset([
    "abs", "add", "add_prefix", "add_suffix", "assign", "astype", "between", "bfill", "clip",
    "convert_dtypes", "copy", "cummax", "cummin", "cumprod", "cumsum", "describe", "diff", "div",
    "divide", "drop", "drop_duplicates", "droplevel", "dropna", "eq", "ffill", "fillna", "filter",
    "floordiv", "ge", "gt", "head", "infer_objects", "interpolate", "isin", "isna", "isnull", "le",
    "lt", "map", "mask", "melt", "mod", "mode", "mul", "multiply", "ne", "nlargest", "notna",
    "notnull", "nsmallest", "pct_change", "pow", "radd", "rank", "rdiv", "reindex", "rename",
    "rename_axis", "reorder_levels", "replace", "rfloordiv", "rmod", "rmul", "round", "rpow",
    "rsub", "rtruediv", "sample", "select_dtypes", "set_axis", "set_index", "shift", "sort_index",
    "sort_values", "sub", "subtract", "swaplevel", "tail", "transpose", "truediv", "truncate",
    "where",
])  # fmt: skip
"""Methods that preserve the type: a frame stays a frame, and a series stays a series."""
_TO_FRAME: Final = frozenset(["reset_index", "to_frame", "unstack"])
_TO_SERIES: Final = frozenset(["duplicated", "value_counts"])
_REDUCTIONS: Final = frozenset([
    "all", "any", "count", "idxmax", "idxmin", "kurt", "kurtosis", "max", "mean", "median", "min",
    "nunique", "prod", "product", "sem", "skew", "std", "sum", "var",
])  # fmt: skip
"""Aggregating methods. On a frame, they return a lazy series. On a series, they run the query
immediately and return a scalar.
"""
_INDEXERS: Final = frozenset(["at", "iat", "iloc", "loc"])
_OPERATORS: Final = (
    "add", "radd", "sub", "rsub", "mul", "rmul", "truediv", "rtruediv", "floordiv", "rfloordiv",
    "mod", "rmod", "pow", "rpow", "lt", "le", "gt", "ge", "eq", "ne", "and", "rand", "or", "ror",
    "xor", "rxor", "neg", "pos", "invert", "abs", "round", "matmul", "rmatmul",
)  # fmt: skip


class Finished(Lazy):
    """A lazy frame or series whose last steps run in pandas, after the query has returned."""

    __hash__ = None  # type: ignore[assignment]

    def __new__(cls, *_: Any, **__: Any) -> Self:
        """Create an instance without calling `Lazy.__new__`, which would call this method again."""
        return object.__new__(cls)

    def __init__(
        self, session: Session, view: View | None = None, *, is_series: bool = False,
        root: View | None = None,
    ) -> None:  # fmt: skip
        super().__init__(session, view)
        assert view is not None
        self._is_series = is_series
        self._root = root or view
        """The view as it was before any pandas operations were recorded.

        Two `Finished` objects with the same root come from one query, and can be combined.
        """

    def _like(self, view: View) -> Self:
        result = type(self)(self._session, view, is_series=self._is_series, root=self._root)
        result._max_rows = self._max_rows
        return result

    def __repr__(self) -> str:
        kind = "Series" if self._is_series else "DataFrame"
        return f"<accel {kind} from {self._finish.what}; call .compute() to run it>"

    @property
    def _finish(self) -> Finish:
        assert self._view.finish is not None
        return self._view.finish

    def _then(
        self, method: str | Callable[..., Any], /, *given: Any, is_series: bool | None = None,
        **named: Any,
    ) -> Self:  # fmt: skip
        """Return a new `Finished` object that also calls `method` on the fetched result.

        `method` is a function or the name of a pandas method. The arguments can include other
        `Finished` objects from the same query.
        """
        before, line = self._finish.apply, user_line()
        operands = [self._operand(one) for one in given]
        options = {name: self._operand(one) for name, one in named.items()}

        def apply(found: Any) -> Any:
            result = before(found)
            others = [operand(found) for operand in operands]
            by_name = {name: operand(found) for name, operand in options.items()}
            step = (
                methodcaller(method, *others, **by_name) if isinstance(method, str)
                else lambda result: method(result, *others, **by_name)
            )  # fmt: skip
            return line.run(step, result)

        made = self._like(replace(self._view, finish=Finish(self._finish.what, apply)))
        made._is_series = self._is_series if is_series is None else is_series
        return made

    def _operand(self, given: Any) -> Callable[[Any], Any]:
        if not isinstance(given, Lazy):
            # Copy a list or array now, because the caller may modify it before the step runs.
            copied = copy(given) if isinstance(given, Sized) else given
            return lambda _: copied
        if isinstance(given, Finished) and given._root is self._root:
            return given._finish.apply
        raise refused_after(self._finish.what, "an operation with another lazy frame")

    def __getattr__(self, name: str) -> Any:
        """Return a lazy version of the pandas method `name`.

        Calls of the method are recorded, and pandas runs them after the result is fetched.

        Raises:
            UnsupportedAttribute: If the method is not one of those that are recorded.
        """
        if name.startswith("_"):
            raise AttributeError(name)
        owner = "Series" if self._is_series else "DataFrame"
        if name == "T":
            return self.transpose()
        if not hasattr(pandas_owner(owner), name):
            raise UnsupportedAttribute(
                f"pandas.{owner} has no attribute {name!r}. To get a column from the result of "
                f"{self._finish.what}, use [{name!r}] or call .compute() first."
            )
        if name in _INDEXERS:
            return ResultIndexer(self, name)
        if name not in _SAME_KIND | _TO_FRAME | _TO_SERIES | _REDUCTIONS:
            raise UnsupportedAttribute(str(refused_after(self._finish.what, name)))

        def step(*given: Any, **named: Any) -> Any:
            if named.get("inplace"):
                raise refused_after(self._finish.what, "inplace=True")
            if name in _REDUCTIONS and self._is_series:
                return self._then(name, *given, **named).compute()
            is_dropped = name == "reset_index" and bool(named.get("drop"))
            is_series = (
                False if name in _TO_FRAME and not is_dropped
                else True if name in _TO_SERIES | _REDUCTIONS
                else self._is_series
            )  # fmt: skip
            return self._then(name, *given, is_series=is_series, **named)

        step.__name__ = name
        return step

    def __getitem__(self, key: Any) -> Any:
        if self._is_series and is_label(key):
            return self.loc[key]
        return self._then("__getitem__", key, is_series=is_label(key) or None)

    def __setitem__(self, key: Any, value: Any) -> NoReturn:
        raise refused_after(self._finish.what, "assignment")

    def __delitem__(self, key: Any) -> NoReturn:
        raise refused_after(self._finish.what, "del")

    def _update(self, operator: str, other: Any) -> Self:
        def update(result: Any, operand: Any) -> Any:
            return getattr(result.copy(), f"__i{operator}__")(operand)

        self._view = self._then(update, other)._view
        return self

    def __divmod__(self, other: Any) -> tuple[Self, Self]:
        return self._then("__floordiv__", other), self._then("__mod__", other)

    def __rdivmod__(self, other: Any) -> tuple[Self, Self]:
        return self._then("__rfloordiv__", other), self._then("__rmod__", other)

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_"):
            raise refused_after(self._finish.what, f"assignment to .{name}")
        object.__setattr__(self, name, value)

    def __len__(self) -> int:
        return len(self.compute())

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of the result. Reading this property runs the query."""
        result: tuple[int, ...] = self.compute().shape
        return result

    @property
    def size(self) -> int:
        """The number of values. Reading this property runs the query."""
        return int(self.compute().size)

    @property
    def ndim(self) -> int:
        """The number of dimensions: 1 for a series and 2 for a frame."""
        return 1 if self._is_series else 2

    def __narwhals_dataframe__(self) -> Any:
        return as_narwhals(self.to_arrow())

    def __bool__(self) -> NoReturn:
        raise ValueError("A lazy result cannot be used as a boolean. Call .compute() first.")

    def __iter__(self) -> NoReturn:
        raise refused_after(self._finish.what, "iteration")

    def __contains__(self, _: Hashable) -> NoReturn:
        raise refused_after(self._finish.what, "`in`")

    def __array__(self, *_: object, **__: object) -> NoReturn:
        raise refused_after(self._finish.what, "conversion to a NumPy array")


class ResultIndexer(ReadOnlyAttributes):
    """The `loc`, `iloc`, `at` or `iat` indexer of a `Finished` result."""

    def __init__(self, result: Finished, kind: str) -> None:
        self._result = result
        self._kind = kind

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise refuse(f"{self._kind}(axis=...)", f"Write .{self._kind}[rows, columns].")

    def __getitem__(self, key: Any) -> Any:
        """Return the rows or values that `key` selects. A single label runs the query at once."""
        parts = key if isinstance(key, tuple) else (key,)

        def pick(result: Any, *parts: Any) -> Any:
            return getattr(result, self._kind)[parts if isinstance(key, tuple) else parts[0]]

        found = self._result._then(pick, *parts)
        if not is_label(parts[0]):
            found._is_series = self._result._is_series or (len(parts) > 1 and is_label(parts[1]))
            return found
        value_or_rows = found.compute()
        return found if getattr(value_or_rows, "ndim", 0) == self._result.ndim else value_or_rows

    def __setitem__(self, key: Any, value: Any) -> NoReturn:
        raise refused_after(self._result._finish.what, "assignment")


def finished(session: Session, view: View, *, is_series: bool) -> Finished:
    """Wrap `view` in a `Finished` object. Use this if the view's last steps run in pandas."""
    finish = view.finish
    assert finish is not None
    if is_series:
        label, before = view.columns[0].label, finish.apply

        def apply(found: Any) -> Any:
            result = before(found)
            # After binning by time, a single column is still a one-column frame.
            return result.iloc[:, 0].rename(label) if result.ndim == 2 else result

        view = replace(view, finish=Finish(finish.what, apply))
    return Finished(session, view, is_series=is_series)


def _operator(name: str) -> Callable[..., Any]:
    def operate(self: Finished, *other: Any) -> Any:
        return self._then(name, *other)

    operate.__name__ = name
    return operate


for _one in _OPERATORS:
    setattr(Finished, f"__{_one}__", _operator(f"__{_one}__"))


intercept(Finished)

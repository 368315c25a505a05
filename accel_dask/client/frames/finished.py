"""Answers whose last step is made here, in pandas, such as `pivot_table` and `resample`.

No method of lazy frames, all of which write SQL, may follow such a step. So a view that has one
never becomes a `DataFrame` or `Series`, but this: what pandas can do with the bounded answer is
noted down and done by pandas itself each time it is fetched; the rest is refused by name.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Sized
from copy import copy
from dataclasses import replace
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

from accel_dask.client.frames.labels import is_label
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.lowering.nodes import order_of
from accel_dask.client.lowering.view import Finish, View, refused_after
from accel_dask.client.results.arrow_forms import as_narwhals
from accel_dask.client.unsupported import ReadOnlyAttributes, no_inplace, of_pandas, refuse
from accel_dask.client.user_lines import OF_TEMPORARY, user_line, warn_if_chained
from accel_dask.errors import UnsupportedAttribute

if TYPE_CHECKING:
    from accel_dask.client.session import Session

_ALIKE: Final = frozenset([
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
"""Methods that give a frame of a frame, and a series of a series."""
_TO_FRAME: Final = frozenset(["reset_index", "to_frame", "unstack"])
_TO_SERIES: Final = frozenset(["duplicated", "value_counts"])
_REDUCTIONS: Final = frozenset([
    "all", "any", "count", "idxmax", "idxmin", "kurt", "kurtosis", "max", "mean", "median", "min",
    "nunique", "prod", "product", "sem", "skew", "std", "sum", "var",
])  # fmt: skip
"""Methods that give a series of a frame, and of a series one value, which is asked for at once."""
_PLACES: Final = frozenset(["at", "iat", "iloc", "loc"])
_WINDOWS: Final = frozenset(["ewm", "expanding", "rolling"])
_OF_WINDOWS: Final = frozenset([
    "count", "max", "mean", "median", "min", "quantile", "rank", "std", "sum", "var",
])  # fmt: skip
_OPERATORS: Final = (
    "add", "radd", "sub", "rsub", "mul", "rmul", "truediv", "rtruediv", "floordiv", "rfloordiv",
    "mod", "rmod", "pow", "rpow", "lt", "le", "gt", "ge", "eq", "ne", "and", "rand", "or", "ror",
    "xor", "rxor", "neg", "pos", "invert", "abs", "round", "matmul", "rmatmul",
)  # fmt: skip


class Finished(Lazy):
    """A frame or series that pandas completes once its one query is answered."""

    __hash__ = None  # type: ignore[assignment]

    def __new__(cls, *_: Any, **__: Any) -> Self:
        """Itself: it is what `Lazy` looks for."""
        return object.__new__(cls)

    def __init__(
        self, session: Session, view: View | None = None, *, is_series: bool = False,
        root: View | None = None,
    ) -> None:  # fmt: skip
        super().__init__(session, view)
        assert view is not None
        self._is_series = is_series
        self._root = root or view
        """What the first of its steps was made of: whatever has the same is of the same query."""

    def _like(self, view: View) -> Self:
        made = type(self)(self._session, view, is_series=self._is_series, root=self._root)
        made._max_rows = self._max_rows
        return made

    def __repr__(self) -> str:
        kind = "Series" if self._is_series else "DataFrame"
        return f"<accel {kind} by {self._finish.what}; .compute() runs it>"

    @property
    def _finish(self) -> Finish:
        assert self._view.finish is not None
        return self._view.finish

    def _then(
        self, method: str | Callable[..., Any], /, *given: Any, is_series: bool | None = None,
        in_place: bool = False, **named: Any,
    ) -> Self:  # fmt: skip
        """With `method`, a name or a function, of the answer called with `given`, which may be
        other answers of the same query. `in_place`: it changes the answer."""
        before, line = self._finish.apply, user_line()
        operands = [self._operand(one) for one in given]
        options = {name: self._operand(one) for name, one in named.items()}

        def apply(found: Any) -> Any:
            answer = before(found).copy() if in_place else before(found)
            others = [operand(found) for operand in operands]
            by_name = {name: operand(found) for name, operand in options.items()}
            step = (
                methodcaller(method, *others, **by_name) if isinstance(method, str)
                else lambda answer: method(answer, *others, **by_name)
            )  # fmt: skip
            made = line.run(step, answer)
            return answer if in_place else made

        made = self._like(replace(self._view, finish=Finish(self._finish.what, apply)))
        made._is_series = self._is_series if is_series is None else is_series
        return made

    def _operand(self, given: Any) -> Callable[[Any], Any]:
        if not isinstance(given, Lazy):
            # The step runs later, when the caller may have changed a list or an array.
            kept = copy(given) if isinstance(given, Sized) else given
            return lambda _: kept
        if isinstance(given, Finished) and given._root is self._root:
            return given._finish.apply
        raise refused_after(self._finish.what, "a step with rows that are not fetched")

    def __getattr__(self, name: str) -> Any:
        """A step of pandas, noted down.

        Raises:
            UnsupportedAttribute: it gives no frame, series or value.
        """
        if name.startswith("_"):
            raise AttributeError(name)
        owner = "Series" if self._is_series else "DataFrame"
        if name == "T":
            return self.transpose()
        if not hasattr(of_pandas(owner), name):
            raise UnsupportedAttribute(
                f"pandas' {owner} has no {name!r}; write [{name!r}] for a column of what "
                f"{self._finish.what} gives, or .compute() it first"
            )
        if name in _PLACES:
            return Places(self, name)
        if name in _WINDOWS:
            return lambda *given, **named: Windows(self._then(name, *given, **named), name)
        if name not in _ALIKE | _TO_FRAME | _TO_SERIES | _REDUCTIONS:
            raise UnsupportedAttribute(str(refused_after(self._finish.what, name)))

        def step(*given: Any, **named: Any) -> Any:
            no_inplace(named.get("inplace", False))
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
            return Places(self, "loc")[key]
        return self._then("__getitem__", key, is_series=is_label(key) or None)

    def __setitem__(self, key: Any, value: Any) -> None:
        warn_if_chained(sys.getrefcount(self) - OF_TEMPORARY)
        self._view = self._then("__setitem__", key, value, in_place=True)._view

    def __delitem__(self, key: Any) -> None:
        self._view = self._then("__delitem__", key, in_place=True)._view

    def _update(self, operator: str, other: Any) -> Self:
        self._view = self._then(f"__i{operator}__", other, in_place=True)._view
        return self

    def __divmod__(self, other: Any) -> tuple[Self, Self]:
        return self._then("__floordiv__", other), self._then("__mod__", other)

    def __rdivmod__(self, other: Any) -> tuple[Self, Self]:
        return self._then("__rfloordiv__", other), self._then("__rmod__", other)

    def __setattr__(self, name: str, value: Any) -> None:
        """`.columns`, `.index` and `.name` can be replaced."""
        if name.startswith("_"):
            object.__setattr__(self, name, value)
            return
        if name not in {"columns", "index", "name"}:
            raise refused_after(self._finish.what, f"assigning to .{name}")

        self._view = self._then("__setattr__", name, value, in_place=True)._view

    def __len__(self) -> int:
        return len(self.compute())

    @property
    def shape(self) -> tuple[int, ...]:
        """As pandas': runs the query."""
        found: tuple[int, ...] = self.compute().shape
        return found

    @property
    def size(self) -> int:
        """How many values there are: runs the query."""
        return int(self.compute().size)

    @property
    def ndim(self) -> int:
        """1 or 2."""
        return 1 if self._is_series else 2

    def __narwhals_dataframe__(self) -> Any:
        return as_narwhals(self.to_arrow())

    def __bool__(self) -> NoReturn:
        raise ValueError("a lazy answer has no truth value; .compute() it first")

    def __iter__(self) -> NoReturn:
        raise refused_after(self._finish.what, "iterating")

    def __contains__(self, _: Hashable) -> NoReturn:
        raise refused_after(self._finish.what, "`in`")

    def __array__(self, *_: object, **__: object) -> NoReturn:
        raise refused_after(self._finish.what, "a NumPy array")


class Places(ReadOnlyAttributes):
    """Values, rows and columns of an answer by their labels or places."""

    def __init__(self, answer: Finished, kind: str, owner: Lazy | None = None) -> None:
        """`kind`: pandas' name of the accessor, such as `loc`. `owner`: the lazy frame that
        `answer` stands for, and that assignments change."""
        self._answer = answer
        self._kind = kind
        self._owner = owner

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise refuse(f"{self._kind}(axis=...)", f"write .{self._kind}[rows, columns]")

    def __getitem__(self, key: Any) -> Any:
        """One label is looked up at once, by a query; what has several rows again is lazy."""
        parts = key if isinstance(key, tuple) else (key,)

        def pick(answer: Any, *parts: Any) -> Any:
            return getattr(answer, self._kind)[parts if isinstance(key, tuple) else parts[0]]

        found = self._answer._then(pick, *parts)
        if not is_label(parts[0]):
            found._is_series = self._answer._is_series or (len(parts) > 1 and is_label(parts[1]))
            return found
        told = found.compute()
        return found if getattr(told, "ndim", 0) == self._answer.ndim else told

    def __setitem__(self, key: Any, value: Any) -> None:
        parts = key if isinstance(key, tuple) else (key,)

        def put(answer: Any, value: Any, *parts: Any) -> None:
            getattr(answer, self._kind)[parts if isinstance(key, tuple) else parts[0]] = value

        self._answer._view = self._answer._then(put, value, *parts, in_place=True)._view
        if self._owner is not None:
            self._owner._become(self._answer)


class Windows(ReadOnlyAttributes):
    """Windows over the rows of an answer, such as the last seven days of each of its days."""

    def __init__(self, windows: Finished, kind: str) -> None:
        """`windows`: what pandas' method `kind` of the answer gives."""
        self._windows = windows
        self._kind = kind

    def __getattr__(self, name: str) -> Any:
        """An aggregate of each window, a step of pandas.

        Raises:
            UnsupportedAttribute: it is none of those that give a value for each row.
        """
        if name.startswith("_"):
            raise AttributeError(name)
        if name not in _OF_WINDOWS:
            what = f"{self._windows._finish.what} and {self._kind}"
            raise UnsupportedAttribute(str(refused_after(what, name)))
        return lambda *given, **named: self._windows._then(name, *given, **named)

    def __getitem__(self, key: Any) -> Windows:
        selected = self._windows._then("__getitem__", key, is_series=is_label(key) or None)
        return Windows(selected, self._kind)

    def __iter__(self) -> NoReturn:
        raise refused_after(self._windows._finish.what, "iterating windows")


def finished(session: Session, view: View, *, is_series: bool) -> Finished:
    """What `view` is: its query, and how pandas completes it."""
    finish = view.finish
    assert finish is not None
    if is_series:
        label, before = view.columns[0].label, finish.apply

        def apply(found: Any) -> Any:
            answer = before(found)
            # A column among bins is still a frame of one.
            return answer.iloc[:, 0].rename(label) if answer.ndim == 2 else answer

        view = replace(view, finish=Finish(finish.what, apply))
    return Finished(session, view, is_series=is_series)


def answered(owner: Any, what: str) -> Finished | None:
    """`owner` for the step `what` of pandas on its answer; None: its rows have no labels or no
    order, which such steps are about."""
    view = owner._view
    if not view.index or not order_of(view.rows, declared=False):
        return None
    made: Finished = owner._like(replace(view, finish=Finish(what, lambda found: found)))
    return made


def step_of_answer(owner: Any, name: str) -> Any:
    """pandas' method or accessor `name` of the answer of `owner`; None: it is none that can be
    noted down."""
    answer = answered(owner, name)
    if answer is not None and name in _PLACES:
        return Places(answer, name, owner)
    try:
        return None if answer is None else getattr(answer, name)
    except UnsupportedAttribute:
        return None


def _operator(name: str) -> Callable[..., Any]:
    def operate(self: Finished, *other: Any) -> Any:
        return self._then(name, *other)

    operate.__name__ = name
    return operate


for _one in _OPERATORS:
    setattr(Finished, f"__{_one}__", _operator(f"__{_one}__"))

"""The pandas objects that hybrid execution returns.

They are ordinary pandas objects that also have `compute` and `explain`. A script therefore works
regardless of where each of its steps runs.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import partial, wraps
from typing import Any, ClassVar, Final

import pandas as pd

from accel_dask.client.display import Text
from accel_dask.client.frames.lazy import Lazy, table_of
from accel_dask.client.hybrid.dispatch import as_pandas
from accel_dask.client.hybrid.steps import substitute
from accel_dask.errors import AlignmentError

_ARITHMETIC: Final = ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "divmod")
_COMPARISONS: Final = ("eq", "ne", "lt", "le", "gt", "ge")
_OPERATORS: Final = (*_ARITHMETIC, *_COMPARISONS, "and", "or", "xor", "matmul")
_ALIGNING: Final = (
    *(f"__{prefix}{name}__" for name in _OPERATORS for prefix in ("", "r", "i")),
    *(f"{prefix}{name}" for name in (*_ARITHMETIC, "div") for prefix in ("", "r")),
    *_COMPARISONS, "__array_ufunc__", "__getitem__", "__setitem__", "align", "assign", "between",
    "case_when", "clip", "combine", "combine_first", "compare", "corr", "corrwith", "cov", "divide",
    "dot", "drop", "fillna", "groupby", "insert", "join", "mask", "multiply", "reindex",
    "reindex_like", "subtract", "update", "where",
)  # fmt: skip
"""The methods in which pandas matches the rows of the operands by their labels."""
_RENUMBERING: Final = (
    "drop_duplicates", "dropna", "explode", "reset_index", "sort_index", "sort_values",
)  # fmt: skip
"""The methods with which the user asks for new row numbers, and thus for alignment by position."""


class Local:
    """The methods of lazy frames that remain useful after the rows have been fetched."""

    _origin = ""
    """A description of the step that ran in pandas, and of the queries that fetched its input."""
    _numbering: frozenset[str] = frozenset()
    """The queries from which this object's row numbers come.

    The rows of each query are numbered from 0 when they are fetched, so the same number in the
    results of two queries does not identify the same row.
    """

    def compute(self, *, dtype_backend: str = "numpy") -> Any:
        """Return the data as a plain pandas object. No query runs."""
        plain = pd.Series(self) if isinstance(self, pd.Series) else pd.DataFrame(self)
        if dtype_backend == "numpy":
            return plain
        return plain.convert_dtypes(dtype_backend=dtype_backend)

    to_pandas = compute

    def limit_rows(self, count: int) -> Any:
        """Return a copy. The rows have been fetched, so `count` has no effect."""
        del count
        return copy(self)

    def to_arrow(self) -> Any:
        """Return the data as an Arrow table."""
        return table_of(self.compute(), "a step in pandas")

    to_polars = Lazy.to_polars

    def explain(self) -> str:
        """Describe the step that ran in pandas, and the queries that fetched its input."""
        return Text(self._origin or "pandas   The result was computed from fetched rows.")

    def info(self, *args: Any, **kwargs: Any) -> None:
        """Print the output of pandas' `info`, showing pandas' class name instead of this one."""
        self.compute().info(*args, **kwargs)


class DataFrame(Local, pd.DataFrame):  # type: ignore[misc]
    """A pandas DataFrame that was computed from fetched rows."""

    _metadata: ClassVar[list[str]] = ["_numbering", "_origin"]
    _constructor = property(lambda _: DataFrame)
    _constructor_sliced = property(lambda _: Series)


class Series(Local, pd.Series):  # type: ignore[misc]
    """A pandas Series that was computed from fetched rows."""

    _metadata: ClassVar[list[str]] = ["_name", "_numbering", "_origin"]
    _constructor = property(lambda _: Series)
    _constructor_expanddim = property(lambda _: DataFrame)


class NumberedFrame(DataFrame):
    """A DataFrame whose rows were numbered when they were fetched. It checks each alignment."""

    _constructor = property(lambda _: NumberedFrame)
    _constructor_sliced = property(lambda _: NumberedSeries)


class NumberedSeries(Series):
    """A Series whose rows were numbered when they were fetched. It checks each alignment."""

    _constructor = property(lambda _: NumberedSeries)
    _constructor_expanddim = property(lambda _: NumberedFrame)


def set_origin(value: Any, origin: str, numbering: frozenset[str]) -> None:
    """Record where the rows of `value` come from, if it is a `Local` object or row numbers."""
    if isinstance(value, pd.Index) and _is_row_numbers(value):
        vars(value)["_numbering"] = numbering
    if not isinstance(value, Local):
        return
    vars(value).update(_origin=origin, _numbering=numbering)
    if numbering:
        kind = NumberedSeries if isinstance(value, Series) else NumberedFrame
        object.__setattr__(value, "__class__", kind)


def numbering_of(value: Any) -> frozenset[str]:
    """Return the queries from which the row numbers of `value` come.

    The result is empty unless `value` is a `Local` object whose index consists of row numbers.
    """
    is_numbered = isinstance(value, DataFrame | Series) and _is_row_numbers(value.index)
    return value._numbering if is_numbered else frozenset()


def _is_row_numbers(index: Any) -> bool:
    return bool(index.names == [None] and index.dtype.kind == "i")


def check_numbering(name: str, operands: list[Any], known: frozenset[str] = frozenset()) -> None:
    """Raise `AlignmentError` unless the same queries numbered the rows of all `operands`.

    pandas would match the rows by their numbers, and would thus combine unrelated rows. `known`
    lists the queries that numbered any further operands. An operand can also be the index of a
    lazy frame, as in `a.drop(b.index)`.
    """
    numberings = {known, *map(numbering_of, operands)} - {frozenset()}
    indexes = [vars(one).get("_numbering") for one in operands if isinstance(one, pd.Index)]
    if len(numberings) > 1 or any(
        index.isdisjoint(rows) for index in filter(None, indexes) for rows in numberings
    ):
        raise misaligned(name)


def _checked(name: str, owner: Any, arguments: Any) -> Any:
    """Check that `arguments` can be aligned with `owner`. Return them with lazy frames fetched."""
    if not numbering_of(owner):
        return arguments
    operands = [owner]

    def collect(value: Any) -> Any:
        operands.append(as_pandas(value) if isinstance(value, Lazy) else value)
        return operands[-1]

    arguments = substitute(arguments, collect)
    check_numbering(name.strip("_"), operands)
    return arguments


def _aligning(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        args, kwargs = _checked(name, self, (args, kwargs))
        return original(self, *args, **kwargs)

    return call


def _renumbering(name: str, original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        result = original(self, *args, **kwargs)
        if name == "reset_index" or kwargs.get("ignore_index"):
            (self if result is None else result)._numbering = frozenset()
        return result

    return call


class _CheckedLoc(type(pd.DataFrame().loc)):  # type: ignore[misc]
    def __getitem__(self, key: Any) -> Any:
        return super().__getitem__(_checked("loc", self.obj, key))

    def __setitem__(self, key: Any, value: Any) -> None:
        super().__setitem__(*_checked("loc", self.obj, (key, value)))


for _class in (NumberedFrame, NumberedSeries):
    _class.loc = property(lambda self: _CheckedLoc("loc", self))
    for _names, _wrap in ((_ALIGNING, _aligning), (_RENUMBERING, _renumbering)):
        for _name in filter(partial(hasattr, _class), _names):
            setattr(_class, _name, _wrap(_name, getattr(_class, _name)))


def misaligned(name: str) -> AlignmentError:
    """Return the error for operands of the step `name` whose row numbers are unrelated."""
    return AlignmentError(
        f"The operands of {name!r} come from separate queries, so their row numbers do not "
        "identify the same rows. Merge them on a key, or call set_index() on each."
    )


def as_local(value: Any) -> Any:
    """Return a pandas frame or series as a `Local` object. Return any other value unchanged."""
    if type(value) is pd.DataFrame:
        return DataFrame(value)
    return Series(value) if type(value) is pd.Series else value

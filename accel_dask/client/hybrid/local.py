"""The pandas objects that hybrid execution returns.

They are ordinary pandas objects that also have `compute` and `explain`. A script therefore works
regardless of where each of its steps runs.
"""

from __future__ import annotations

from copy import copy
from typing import Any, ClassVar

import pandas as pd

from accel_dask.client.display import Text
from accel_dask.client.frames.lazy import Lazy, table_of
from accel_dask.errors import AlignmentError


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

    def __setitem__(self, key: Any, value: Any) -> None:
        check_numbering("setitem", numbering_of(self), [value])
        pd.DataFrame.__setitem__(self, key, value)


class Series(Local, pd.Series):  # type: ignore[misc]
    """A pandas Series that was computed from fetched rows."""

    _metadata: ClassVar[list[str]] = ["_name", "_numbering", "_origin"]
    _constructor = property(lambda _: Series)
    _constructor_expanddim = property(lambda _: DataFrame)


def numbering_of(value: Any) -> frozenset[str]:
    """Return the queries from which the row numbers of `value` come.

    The result is empty unless `value` is a `Local` object whose index consists of row numbers.
    """
    is_numbered = isinstance(value, Local) and _has_row_numbers(value)
    return value._numbering if is_numbered else frozenset()


def _has_row_numbers(value: Any) -> bool:
    return bool(value.index.names == [None] and value.index.dtype.kind == "i")


def check_numbering(name: str, numbering: frozenset[str], operands: list[Any]) -> None:
    """Raise `AlignmentError` if an operand's row numbers come from other queries than `numbering`.

    pandas would match the rows by these numbers, and would thus combine unrelated rows.
    """
    if numbering and any(theirs and theirs != numbering for theirs in map(numbering_of, operands)):
        raise misaligned(name)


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

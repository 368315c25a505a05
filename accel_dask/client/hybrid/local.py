"""The pandas objects that hybrid execution returns.

They are ordinary pandas objects that also have `compute` and `explain`. A script therefore works
regardless of where each of its steps runs.
"""

from __future__ import annotations

from copy import copy
from typing import Any, ClassVar

import pandas as pd

from accel_dask.client.display import Text
from accel_dask.client.frames.lazy import table_of


class Local:
    """The methods of lazy frames that remain useful after the rows have been fetched."""

    _origin = ""
    """The description of the step that left SQL, and of the queries that fetched its input."""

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

    def explain(self) -> str:
        """Describe the step that ran in pandas, and the queries that fetched its input."""
        return Text(self._origin or "pandas   The result was computed from fetched rows.")

    def info(self, *args: Any, **kwargs: Any) -> None:
        """Print pandas' summary, with the name of pandas' own class."""
        self.compute().info(*args, **kwargs)


class DataFrame(Local, pd.DataFrame):  # type: ignore[misc]
    """A pandas DataFrame that was computed from fetched rows."""

    _metadata: ClassVar[list[str]] = ["_origin"]
    _constructor = property(lambda _: DataFrame)
    _constructor_sliced = property(lambda _: Series)


class Series(Local, pd.Series):  # type: ignore[misc]
    """A pandas Series that was computed from fetched rows."""

    _metadata: ClassVar[list[str]] = ["_name", "_origin"]
    _constructor = property(lambda _: Series)
    _constructor_expanddim = property(lambda _: DataFrame)


def as_local(value: Any) -> Any:
    """Return a pandas frame or series as a `Local` object. Return any other value unchanged."""
    if type(value) is pd.DataFrame:
        return DataFrame(value)
    return Series(value) if type(value) is pd.Series else value

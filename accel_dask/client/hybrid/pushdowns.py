"""SQL forms of the pandas steps that must also work on frames that are too large to fetch.

Each function takes the arguments of its pandas method, and raises `UnsupportedOperation` for the
arguments that it cannot translate.
"""

from __future__ import annotations

import operator
import sys
from collections.abc import Callable
from typing import Any, Final

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import literal
from accel_dask.client.unsupported import COMPUTE_FIRST, ReadOnlyAttributes, is_whole_slice, refuse
from accel_dask.errors import ResultTooLarge, UnsupportedAttribute


def by_position(frame: Any, key: Any) -> Any:
    """Implement `iloc` for whole columns and for slices of rows."""
    rows, columns = key if isinstance(key, tuple) and len(key) == 2 else (key, slice(None))
    if frame._view.finish is not None or not isinstance(rows, slice):
        return frame.iloc[key]
    if not is_whole_slice(columns):
        if frame._is_series or not frame.columns.is_unique or callable(columns):
            return frame.iloc[key]
        frame = frame[frame.columns[columns]]
    return frame.copy() if is_whole_slice(rows) else frame[rows]


def info(frame: Any, *, buf: Any = None) -> None:
    """Print the number of rows, and each column's dtype and count of non-missing values."""
    import pandas as pd

    frame = frame.to_frame() if frame._is_series else frame
    counts = frame.count().compute()
    table = pd.DataFrame(
        {
            "Column": list(frame.columns),
            "Non-Null Count": [f"{count} non-null" for count in counts],
            "Dtype": list(frame.dtypes),
        }
    )
    (buf or sys.stdout).write(
        f"{len(frame)} entries\nData columns (total {len(table)} columns):\n{table.to_string()}\n"
    )


def describe(frame: Any, *, include: Any = None, exclude: Any = None) -> Any:
    """Describe columns of any type. Among equally frequent values, `top` is the smallest."""
    import pandas as pd

    if frame._is_series:
        if frame._expr.dtype.kind not in {Kind.STRING, Kind.BOOL, Kind.CATEGORY}:
            return frame.describe().compute()
        top = frame.value_counts().head(1).compute()
        label, count = next(iter(top.items()), (float("nan"), float("nan")))
        stats = {"count": frame.count(), "unique": frame.nunique(), "top": label, "freq": count}
        return pd.Series(stats, name=frame.name, dtype=object)
    if include != "all" and (include is not None or exclude is not None):
        frame = frame.select_dtypes(include, exclude)
    columns = [describe(frame[label]) for label in frame.columns]
    rows = dict.fromkeys(name for one in sorted(columns, key=len) for name in one.index)
    return pd.concat([one.reindex(list(rows)) for one in columns], axis=1)


def hist(frame: Any, *, bins: Any = 10, ax: Any = None, **options: Any) -> Any:
    """Draw a histogram of a series, or of each numeric column, from counts made in SQL."""
    import numpy as np
    import pandas as pd

    if options.keys() & {"by", "range", "weights"}:
        raise refuse("A histogram with the argument `by`, `range` or `weights`", COMPUTE_FIRST)
    if not frame._is_series:
        from matplotlib import pyplot as plt

        labels = options.pop("column", None) or list(frame.select_dtypes("number").columns)
        labels = labels if isinstance(labels, list) else [labels]
        size = options.pop("figsize", None)
        axes = plt.subplots(len(labels), squeeze=False, figsize=size)[1] if ax is None else ax
        for label, one in zip(labels, np.ravel(axes), strict=True):
            hist(frame[label], bins=bins, ax=one, **options).set_title(label)
        return axes
    edges, counts = bin_counts(frame, bins)
    return pd.Series(edges[:-1]).hist(bins=edges, weights=counts, ax=ax, **options)


def bin_counts(column: Any, bins: Any) -> tuple[Any, Any]:
    """Return the edges and the counts that `numpy.histogram` would return for `column`."""
    import numpy as np

    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.lowering.view import Item

    if isinstance(bins, str) or not column._expr.dtype.is_number:
        raise refuse(
            "A histogram of a non-numeric column, or with a string such as 'auto' for `bins`,",
            COMPUTE_FIRST,
        )
    bounds = column.agg(["min", "max"]).compute().dropna().to_numpy(float)
    edges = np.histogram_bin_edges(bounds, bins)
    # Only the last bin includes its right edge.
    below = [*(column < float(edge) for edge in edges[:-1]), column <= float(edges[-1])]
    view = column._view.with_columns(Item(place, one._expr) for place, one in enumerate(below))
    return edges, np.diff(DataFrame(column._session, view).sum().compute().to_numpy(int))


def where(condition: Any, chosen: Any, other: Any) -> Any:
    """Implement `numpy.where`. The result is a lazy series instead of an array."""
    if not isinstance(condition, Lazy) or not condition._is_series:
        raise refuse("Calling np.where() with a condition that is not a series", COMPUTE_FIRST)
    mask: Any = condition
    values: Any = chosen if isinstance(chosen, Lazy) else mask._with(literal(dtypes.plain(chosen)))
    return values.where(mask, other).rename(None)


class LargePlot:
    """The `plot` accessor of a frame that is too large to fetch. It draws only histograms."""

    def __init__(self, frame: Any) -> None:
        self._frame = frame

    def __call__(self, *_: Any, kind: str = "line", **options: Any) -> Any:
        """Draw a plot of the given `kind`."""
        return getattr(self, kind)(**options)

    def __getattr__(self, kind: str) -> Any:
        if kind.startswith("_"):
            raise AttributeError(kind)
        if kind != "hist" or not self._frame._is_series:
            raise ResultTooLarge(
                f"A {kind} plot needs all {len(self._frame):,} rows, which exceeds max_local_rows="
                f"{self._frame._session.options.max_local_rows:,}. Aggregate or sample the rows "
                "first, or draw a histogram of one column."
            )
        return self._hist

    def _hist(self, *, bins: Any = 10, **options: Any) -> Any:
        import pandas as pd

        if options.keys() & {"by", "range", "weights"}:
            raise refuse("A histogram with the argument `by`, `range` or `weights`", COMPUTE_FIRST)
        edges, counts = bin_counts(self._frame, bins)
        starts = pd.Series(edges[:-1], name=self._frame.name)
        return starts.plot.hist(bins=edges, weights=counts, **options)


class LazyIndex(ReadOnlyAttributes):
    """The index of a frame that is too large to fetch. It supports aggregates and comparisons."""

    __hash__ = None  # type: ignore[assignment]
    _FORWARDED: Final = frozenset(
        ["dtype", "is_unique", "isin", "isna", "max", "min", "name", "notna", "nunique", "size"]
    )

    def __init__(self, frame: Any) -> None:
        from accel_dask.client.frames.series import Series

        view = frame._sql_view("index")
        if len(view.index) != 1:
            raise refuse(
                "Reading .index of a large frame that has no index or has several index levels",
                "Use reset_index() to turn the index levels into columns.",
            )
        self._labels = Series(frame._session, view.with_columns(view.index))

    def __repr__(self) -> str:
        return f"<accel Index {self._labels.name!r}; call .to_series() to use its values>"

    def __len__(self) -> int:
        return len(self._labels)

    def to_series(self) -> Any:
        """Return the labels as a lazy series."""
        return self._labels.copy()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        if name in self._FORWARDED:
            return getattr(self._labels, name)
        if self._labels._expr.dtype.is_time:
            return getattr(self._labels.dt, name)
        raise UnsupportedAttribute(
            f"Index.{name} on a large frame is not supported. Convert the index to a series with "
            ".index.to_series(), and use its methods."
        )


def _comparison(name: str) -> Callable[[LazyIndex, Any], Any]:
    return lambda index, other: getattr(operator, name)(index._labels, other)


for _name in ("eq", "ne", "lt", "le", "gt", "ge"):
    setattr(LazyIndex, f"__{_name}__", _comparison(_name))

FOR_LARGE_FRAMES: Final[dict[str, Callable[..., Any]]] = {
    "describe": describe, "hist": hist, "index": LazyIndex, "info": info, "np.where": where,
    "plot": LargePlot,
}  # fmt: skip
"""The SQL forms that are used only if the input cannot be fetched, by the name of the step."""

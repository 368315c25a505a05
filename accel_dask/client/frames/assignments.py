"""The assignments to frames and series that have a SQL form."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.expressions import Literal, Window, walk
from accel_dask.client.lowering.nodes import Filter
from accel_dask.client.lowering.view import Item
from accel_dask.client.unsupported import is_whole_slice, refuse
from accel_dask.errors import UnsupportedOperation


def assign_index(owner: Any, labels: Any) -> None:
    """Perform `owner.index = labels`."""
    view = owner._sql_view("assignment of an index")
    if not (isinstance(labels, Series) and labels._view.rows is view.rows):
        raise refuse(
            "Assigning an index that is not computed from the frame's own columns",
            "Use set_index(column) or reset_index().",
        )
    index = (Item(labels.name, labels._expr),)
    owner._replace_with(owner._like(replace(view, index=index, has_row_level=False)))


def assign_rows(series: Any, rows: Any, value: Any) -> None:
    """Perform `series[rows] = value`."""
    if is_whole_slice(rows):
        rows = series._with(Literal(dtypes.BOOL, True))
    if not isinstance(rows, Series):
        raise refused_selection(series)
    series._replace_with(series._put(rows, _unfiltered(value, rows)))


def assign_cells(frame: Any, rows: Any, label: Any, value: Any) -> None:
    """Perform `frame.loc[rows, label] = value`."""
    if is_whole_slice(rows):
        if label not in frame:
            frame._view = frame._with_column(label, value)
            return
        # Unlike `frame[label] = value`, this assignment keeps the column's dtype.
        rows = frame[label]._with(Literal(dtypes.BOOL, True))
    if not isinstance(rows, Series):
        raise refused_selection(frame)
    missing = Literal(dtypes.NULL, None)
    column = (
        frame[label]
        if label in frame
        else Series._of(frame._session, frame._view.rows, label, missing, frame._view.index)
    )
    frame._view = frame._with_column(label, column._put(rows, _unfiltered(value, rows)))


def refused_selection(owner: Lazy) -> UnsupportedOperation:
    """Return the error for an assignment to a selection that has no SQL form."""
    example = "s[mask] = value" if owner._is_series else "df.loc[mask, name] = value"
    return refuse("Assignment to this selection", f"Use {example}.")


def _unfiltered(value: Any, mask: Series) -> Any:
    """Remove the filter `mask` from `value`, so that `s[mask] + 1` becomes `s + 1`.

    Such a value occurs in `df.loc[mask, "a"] += 1`, for example. Any other value is returned
    unchanged.
    """
    rows = value._view.rows if isinstance(value, Series) else None
    if not isinstance(rows, Filter) or rows.predicate is not mask._expr:
        return value
    if any(isinstance(node, Window) for node in walk(value._expr)):
        return value
    return value._like(replace(value._view, rows=rows.input))

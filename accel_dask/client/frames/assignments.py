"""Assignments to frames and series: each takes effect as in pandas, or is refused.

An assignment is compiled to SQL where that is possible. On rows that have labels and an order, such
as groups, pandas applies the remaining forms to the fetched result.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from accel_dask.client.frames.finished import Finished, answered
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.expressions import Literal, Window, walk
from accel_dask.client.lowering.nodes import Filter
from accel_dask.client.lowering.view import Item
from accel_dask.client.unsupported import is_whole_slice, refuse


def assign_index(owner: Any, labels: Any) -> None:
    """Perform `owner.index = labels`."""
    view = owner._ready("assigning an index")
    if isinstance(labels, Series) and labels._view.rows is view.rows:
        index = (Item(labels.name, labels._expr),)
        owner._become(owner._like(replace(view, index=index, has_row_level=False)))
        return
    result = _in_pandas(owner, "assigning an index", "use set_index(column) or reset_index()")
    result.index = labels
    owner._become(result)


def assign_rows(owner: Any, rows: Any, value: Any) -> bool:
    """Perform `owner[rows] = value` on a series in SQL, and return whether that was possible."""
    if is_whole_slice(rows):
        rows = owner._with(Literal(dtypes.BOOL, True))
    if not isinstance(rows, Series):
        return False
    owner._become(owner._put(rows, _unfiltered(value, rows)))
    return True


def assign_cells(frame: Any, rows: Any, label: Any, value: Any) -> bool:
    """Perform `frame.loc[rows, label] = value` in SQL, and return whether that was possible."""
    if is_whole_slice(rows):
        frame._view = frame._with_column(label, value)
        return True
    if not isinstance(rows, Series):
        return False
    missing = Literal(dtypes.NULL, None)
    column = (
        frame[label]
        if label in frame
        else Series._of(frame._session, frame._view.rows, label, missing)
    )
    frame._view = frame._with_column(label, column._put(rows, _unfiltered(value, rows)))
    return True


def _unfiltered(value: Any, mask: Series) -> Any:
    """Return `value` over all rows if it was computed from the rows of `mask`, as in
    `df.loc[mask, "a"] += 1`."""
    rows = value._view.rows if isinstance(value, Series) else None
    if not isinstance(rows, Filter) or rows.predicate is not mask._expr:
        return value
    if any(isinstance(node, Window) for node in walk(value._expr)):
        return value
    return value._like(replace(value._view, rows=rows.input))


def assign_in_pandas(owner: Lazy, key: Any, value: Any, *, by_label: bool = False) -> None:
    """Have pandas perform `owner[key] = value`, or with `by_label` `owner.loc[key] = value`."""
    example = "s[mask] = value" if owner._is_series else "df.loc[mask, name] = value"
    result = _in_pandas(owner, "assigning to that selection", f"use {example}")
    (result.loc if by_label else result)[key] = value
    owner._become(result)


def delete_row(owner: Series, label: Any) -> None:
    """Perform `del owner[label]`."""
    result = _in_pandas(owner, "deleting a row", "filter by a comparison")
    del result[label]
    owner._become(result)


def _in_pandas(owner: Lazy, what: str, advice: str) -> Finished:
    result = answered(owner, what)
    if result is None:
        raise refuse(f"{what} of rows without labels and an order", advice)
    return result

"""Assignments to frames and series. An assignment either behaves as in pandas or is rejected.

An assignment is compiled to SQL if possible. Otherwise, pandas applies it to the fetched result.
The second method requires an index and a defined row order, as in the result of a `groupby`
aggregation.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from accel_dask.client.frames.finished import Finished, deferred_to_pandas
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.expressions import Literal, Window, walk
from accel_dask.client.lowering.nodes import Filter
from accel_dask.client.lowering.view import Item
from accel_dask.client.unsupported import is_whole_slice, refuse


def assign_index(owner: Any, labels: Any) -> None:
    """Perform `owner.index = labels`."""
    view = owner._sql_view("assignment of an index")
    if isinstance(labels, Series) and labels._view.rows is view.rows:
        index = (Item(labels.name, labels._expr),)
        owner._replace_with(owner._like(replace(view, index=index, has_row_level=False)))
        return
    result = _in_pandas(owner, "assignment of an index", "Use set_index(column) or reset_index().")
    result.index = labels
    owner._replace_with(result)


def assign_rows(owner: Any, rows: Any, value: Any) -> bool:
    """Try to compile the series assignment `owner[rows] = value` to SQL. Return True on success."""
    if is_whole_slice(rows):
        rows = owner._with(Literal(dtypes.BOOL, True))
    if not isinstance(rows, Series):
        return False
    owner._replace_with(owner._put(rows, _unfiltered(value, rows)))
    return True


def assign_cells(frame: Any, rows: Any, label: Any, value: Any) -> bool:
    """Try to compile `frame.loc[rows, label] = value` to SQL. Return whether that succeeded."""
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
    """Return the unfiltered series `s` if `value` has the form `s[mask]`.

    Such a value occurs in `df.loc[mask, "a"] += 1`, for example.
    """
    rows = value._view.rows if isinstance(value, Series) else None
    if not isinstance(rows, Filter) or rows.predicate is not mask._expr:
        return value
    if any(isinstance(node, Window) for node in walk(value._expr)):
        return value
    return value._like(replace(value._view, rows=rows.input))


def assign_in_pandas(owner: Lazy, key: Any, value: Any, *, by_label: bool = False) -> None:
    """Record `owner[key] = value` as a step that pandas applies after the result is fetched.

    If `by_label` is true, the assignment is `owner.loc[key] = value`.
    """
    example = "s[mask] = value" if owner._is_series else "df.loc[mask, name] = value"
    result = _in_pandas(owner, "assignment to this selection", f"Use {example}.")
    (result.loc if by_label else result)[key] = value
    owner._replace_with(result)


def delete_row(owner: Series, label: Any) -> None:
    """Perform `del owner[label]`."""
    result = _in_pandas(owner, "deletion of a row", "Filter the rows by a condition instead.")
    del result[label]
    owner._replace_with(result)


def _in_pandas(owner: Lazy, what: str, advice: str) -> Finished:
    result = deferred_to_pandas(owner, what)
    if result is None:
        needs = "This operation requires the rows to have an index and a defined order."
        raise refuse(what.capitalize(), f"{needs} {advice}")
    return result

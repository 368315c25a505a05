"""Row selection by index label, as in `totals["Zoo"]` and `.loc[...]`."""

from __future__ import annotations

import sys
from collections.abc import Hashable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.columns.nested import VALUE_OF_MAP
from accel_dask.client.columns.selection import column_labels, labels_in
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, nodes, operations
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Expr, Key, Literal, call, literal
from accel_dask.client.lowering.view import Item, View
from accel_dask.client.unsupported import ReadOnlyAttributes, is_whole_slice, refuse
from accel_dask.client.user_lines import warn_if_chained
from accel_dask.errors import UnknownLabel, UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.frames.frame import DataFrame

_ROUNDED: Final = {"D": "D", "h": "h", "min": "min", "s": "s"}
"""The `dt.floor` frequency for each precision that a label such as `2024-03-01 10:30` can have."""


class Loc(ReadOnlyAttributes):
    """The `loc` indexer, which selects rows by mask or label, and columns by label."""

    def __init__(self, owner: DataFrame | Series) -> None:
        self._owner: Any = owner

    def __getitem__(self, key: Any) -> Any:
        owner = self._owner
        if owner._is_series or not isinstance(key, tuple):
            return rows_at(owner, key)
        if len(owner._view.index) > 1 and all(is_label(one, in_tuple=True) for one in key):
            # As in pandas, try the tuple as a row label first, and then as (row, column).
            try:
                return rows_at(owner, key)
            except UnknownLabel:
                if len(key) != 2 or owner._view.find(key[1]) is None:
                    raise
        if len(key) != 2:
            return rows_at(owner, key)
        rows, columns = key
        columns = column_labels(owner._view, columns(owner) if callable(columns) else columns)
        # The mask stays valid even if it refers to a column that is not selected.
        return rows_at(owner[columns], rows(owner) if callable(rows) else rows)

    def __setitem__(self, key: Any, value: Any) -> None:
        from accel_dask.client.frames.assignments import (
            assign_cells,
            assign_rows,
            refused_selection,
        )

        # Do not count the two references that come from this indexer and from the call's argument.
        warn_if_chained(sys.getrefcount(self._owner) - 2, self._owner)
        owner = self._owner
        parts = [one(owner) if callable(one) else one for one in _parts(key)]
        if owner._is_series and len(parts) == 1:
            assign_rows(owner, parts[0], value)
        elif not owner._is_series and len(parts) == 2 and is_label(parts[1]):
            assign_cells(owner, parts[0], parts[1], value)
        else:
            raise refused_selection(owner)

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise refuse("loc(axis=...)", "Write .loc[rows, columns].")


def _parts(key: Any) -> tuple[Any, ...]:
    return key if isinstance(key, tuple) else (key,)


def is_label(key: Any, *, in_tuple: bool = False) -> bool:
    """Return whether `key` is a single label rather than a list, slice, mask or function.

    Set `in_tuple` if `key` is itself an element of a tuple. A nested tuple does not count as a
    label.
    """
    several = Lazy | list | slice | tuple if in_tuple else Lazy | list | slice
    return not (isinstance(key, several) or callable(key) or getattr(key, "ndim", 0) > 0)


def rows_at(owner: Any, key: Any) -> Any:
    """Return `owner.loc[key]` with the semantics of pandas.

    A single label is looked up immediately with a query. The result is a scalar, a row, or a lazy
    frame of the matching rows.

    Raises:
        UnknownLabel: If no row has the label.
        UnsupportedOperation: If the rows have no index.
    """
    key = key(owner) if callable(key) and not isinstance(key, Lazy) else key
    if isinstance(key, Lazy):
        return owner._filtered(key)
    if is_whole_slice(key):
        return owner._like(owner._view)
    view = owner._sql_view("loc")
    key = labels_in(key)
    if isinstance(owner, Series) and owner._expr.dtype.kind is Kind.MAP:
        raise refuse("Looking up a key in a map column", VALUE_OF_MAP)
    if not view.index:
        raise refuse(
            "Looking up a label in a frame or series that has no index",
            "Set an index with df.set_index(name).loc[...], or filter with df[df[name] == value].",
        )
    if isinstance(key, slice):
        return owner._like(_between(view, key))
    if isinstance(key, list):
        return owner._like(_listed(view, key, owner))
    if not isinstance(key, tuple):
        period = _period(key, view.index[0], owner)
        if period is not None:
            return owner._like(view.filtered(period))
        key = (key,)
    return _look_up(owner, view, key)


def _look_up(owner: Any, view: View, key: tuple[Any, ...], *, has_rows: bool = False) -> Any:
    """Look up an index label, and return the matching value, row or rows.

    The tuple `key` is compared with the first levels of the index. Within `key`, `slice(None)`
    matches any label. If `has_rows` is true, the result is a lazy frame or series even if only one
    row matches.
    """
    what = key[0] if len(key) == 1 else key
    if len(key) > len(view.index):
        raise UnknownLabel(
            f"The key {what!r} has more levels than the index. The index levels are {_names(view)}."
        )
    if any(not is_label(one) and not is_whole_slice(one) for one in key):
        raise refuse(
            "Indexing .loc with a tuple that contains a list or slice of labels",
            "Look up one index level at a time. For example, instead of s.loc[['a', 'b'], 'x'], "
            "write s.loc[:, 'x'].loc[['a', 'b']].",
        )
    given_levels = {place for place, one in enumerate(key) if is_label(one)}
    if not given_levels:
        return owner._like(view)
    rest = tuple(item for place, item in enumerate(view.index) if place not in given_levels)
    result, sample = _labelled(owner, view, key)
    if len(sample) == 1 and not (rest or has_rows):
        return sample.iloc[0]
    return owner._like(replace(result, index=rest or view.index))


def _labelled(owner: Any, view: View, key: tuple[Any, ...]) -> tuple[View, Any]:
    """Select the rows whose index matches `key`. Return a view and a sample of these rows.

    The sample is a pandas object with at most two rows. Fetching it runs a query.
    """
    result = view.filtered(_is_at(view, key))
    sample = owner._like(result.limited(2)).compute()
    if not len(sample):
        what = key[0] if len(key) == 1 else key
        raise UnknownLabel(f"No row has the label {what!r} in the index {_names(view)}.")
    return result, sample


def group_at(owner: Any, keys: tuple[Item, ...], label: Any) -> Any:
    """Return the rows of `owner` whose group keys (`keys`) equal `label`.

    If there are several keys, `label` is a tuple.
    """
    view = owner._view
    by_key = replace(view, index=keys)
    result, _ = _labelled(owner, by_key, label if isinstance(label, tuple) else (label,))
    return owner._like(replace(result, index=view.index))


def cross_section(owner: Any, key: Any, level: Any) -> Any:
    """Return the rows that have the label `key` at the index level `level`."""
    if level is None:
        return rows_at(owner, key)
    view = owner._sql_view("xs")
    labels = key if isinstance(key, tuple) else (key,)
    wanted = dict(zip(_level_positions(view, level), labels, strict=True))
    parts = tuple(wanted.get(place, slice(None)) for place in range(len(view.index)))
    return _look_up(owner, view, parts, has_rows=True)


def _names(view: View) -> str:
    return ", ".join(repr(item.label) for item in view.index)


def _is_at(view: View, key: Sequence[Any]) -> Expr:
    """Return a predicate that compares the first levels of the index with the labels in `key`."""
    tests = [
        _is(item, label) for item, label in zip(view.index, key, strict=False) if is_label(label)
    ]
    return tests[0] if len(tests) == 1 else call("and", dtypes.BOOL, *tests)


def _is(item: Item, label: Any) -> Expr:
    dtype = item.expr.dtype
    if dtype.kind is Kind.CATEGORY and not isinstance(label, str):
        import pandas as pd

        try:  # For example, find the interval that contains a number.
            code = pd.Index(dtype.categories).get_loc(label)
        except KeyError as error:
            raise UnknownLabel(
                f"The value {label!r} is not in any bin of the index level {item.label!r}."
            ) from error
        return call("eq", dtypes.BOOL, item.expr, Literal(dtype, int(code)))
    return operations.is_in(item.expr, [label])


def _listed(view: View, keys: list[Any], owner: Any) -> View:
    """Return the rows that have any of the labels `keys`, in the order of `keys`."""
    if len(set(keys)) < len(keys):
        raise refuse("Passing duplicate labels to .loc", "Pass each label only once.")
    if not keys:
        return view.filtered(Literal(dtypes.BOOL, False))
    operands: list[Expr] = []
    for place, key in enumerate(keys):
        is_whole = isinstance(key, tuple) and len(view.index) > 1
        operands += (_is_at(view, key if is_whole else (key,)), literal(place))
    position_expr = call("case", dtypes.INT, *operands, Literal(dtypes.NULL, None))
    result = view.filtered(call("notna", dtypes.BOOL, position_expr))
    matched = set(Series._of(owner._session, result.rows, None, position_expr).unique())
    absent = [key for place, key in enumerate(keys) if place not in matched]
    if absent:
        raise UnknownLabel(f"No row has the labels {absent} in the index {_names(view)}.")
    return result.sorted([Key(position_expr)])


def _between(view: View, key: slice) -> View:
    """Return the rows between two labels, inclusive.

    Raises:
        UnsupportedOperation: If the rows are not sorted by their labels.
    """
    item = view.index[0]
    order = nodes.order_of(view.rows, declared=False)
    is_sorted = bool(order) and order[0].expr is item.expr
    if key.step is not None:
        raise refuse("Slicing .loc with a step", "Omit the step.")
    if not is_sorted and (order or not item.expr.dtype.is_time):
        raise refuse(
            "Slicing by label when the rows are not sorted by their index", "Call .sort_index()."
        )
    is_ascending = not is_sorted or order[0].is_ascending
    low, high = (key.start, key.stop) if is_ascending else (key.stop, key.start)
    for op, label in (("ge", low), ("le", high)):
        if label is not None:
            view = view.filtered(_compared(op, item.expr, label))
    return view


def _compared(op: str, expr: Expr, label: Any) -> Expr:
    """Return a condition that compares `expr` with the slice bound `label`.

    If `label` names a period, such as `2024-03`, the slice includes that whole period.
    """
    span = _span(label) if expr.dtype.is_time else None
    if span is None:
        return operations.compare(op, expr, literal(label))
    if op == "ge":
        return operations.compare("ge", expr, literal(span[0]))
    return operations.compare("lt", expr, literal(span[1]))


def _span(text: Any) -> tuple[str, str, str] | None:
    """Return the start, exclusive end and frequency of a period such as `2024-03`.

    Return None if `text` does not name a period.
    """
    if not isinstance(text, str):
        return None
    import pandas as pd

    try:
        period = pd.Period(text)
    except ValueError:
        return None
    return str(period.start_time), str((period + 1).start_time), period.freqstr


def is_long_period(text: Any) -> bool:
    """Return whether the string `text` names a month, a quarter or a year, such as `2024-03`."""
    span = _span(text)
    return span is not None and span[2][0] in "MQY"


def _period(key: Any, item: Item, owner: Any) -> Expr | None:
    """Return a condition that selects the timestamps in the period `key`, such as `2024-03`.

    Return None if `key` is not a period. As in pandas, a string counts as a period only if it is
    less precise than the timestamps in the index. For example, `2024-03-01` is a period if the
    index has hourly timestamps, but a single label if they are all at midnight.
    """
    span = _span(key) if item.expr.dtype.is_time else None
    if span is None:
        return None
    start, end, freq = span
    if not is_long_period(key):
        if item.expr.dtype.kind is Kind.DATE or freq not in _ROUNDED:
            return None
        times = Series._of(owner._session, owner._view.rows, None, item.expr)
        if not (times > times.dt.floor(_ROUNDED[freq])).any():
            return None
    since = operations.compare("ge", item.expr, literal(start))
    return call("and", dtypes.BOOL, since, operations.compare("lt", item.expr, literal(end)))


# Levels


def _level_positions(view: View, level: Any) -> list[int]:
    """Return the positions of the index levels that `level` refers to.

    `level` is a position, a name, or a list of positions and names.

    Raises:
        UnknownLabel: If a level does not exist.
        UnsupportedOperation: If the rows have no index.
    """
    if not view.index:
        raise refuse(
            "Selecting an index level of a frame or series that has no index",
            "Use a column name instead of a level.",
        )
    names: list[Hashable] = [item.label for item in view.index]
    count, places = len(names) + view.has_row_level, []
    for one in level if isinstance(level, list | tuple) else [level]:
        if one in names:
            places.append(names.index(one))
        elif isinstance(one, int) and -count <= one < count:
            places.append(one % count)
        else:
            raise UnknownLabel(f"The index has no level {one!r}. Its levels are {_names(view)}.")
    return places


def index_items(view: View, level: Any) -> tuple[Item, ...]:
    """Return the given index levels.

    Raises:
        UnsupportedOperation: If `level` refers to the level that holds the row numbers in pandas.
            Lazy frames do not number their rows.
    """
    places = _level_positions(view, level)
    if len(view.index) in places:
        raise refuse(
            "Selecting the index level that holds the row numbers",
            "Unlike in pandas, the rows of a lazy frame are not numbered. Select another level.",
        )
    return tuple(view.index[place] for place in places)


def without_levels(view: View, level: Any = None) -> View:
    """Remove the given index levels from `view`. If `level` is None, remove the whole index."""
    dropped = range(len(view.index) + 1) if level is None else _level_positions(view, level)
    remaining = tuple(item for place, item in enumerate(view.index) if place not in dropped)
    has_row_level = view.has_row_level and bool(remaining) and len(view.index) not in dropped
    return replace(view, index=remaining, has_row_level=has_row_level)


def levels_as_columns(view: View, level: Any = None) -> View:
    """Turn the index levels of `view` into leading columns, and return the new view.

    If `level` is given, only those levels are moved.
    """
    if not view.index:
        return view
    moved = view.index if level is None else index_items(view, level)
    taken = {item.label for item in view.columns}
    for item in moved:
        if item.label in taken:
            raise UnsupportedOperation(
                f"reset_index() cannot add the column {item.label!r}, because a column with "
                "that name already exists. Rename the existing column first, or pass drop=True."
            )
    items = tuple(Item("index" if item.label is None else item.label, item.expr) for item in moved)
    remaining = tuple(item for item in view.index if item not in moved)
    return replace(replace(view, index=items).flat(), index=remaining)

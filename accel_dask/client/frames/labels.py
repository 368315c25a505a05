"""Rows by the labels of their index, such as the keys of groups: `totals["Zoo"]`, `.loc[...]`."""

from __future__ import annotations

import sys
from collections.abc import Hashable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.columns.nested import VALUE_OF_MAP
from accel_dask.client.columns.selection import column_labels, is_mask, labels_in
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
"""How times are rounded to periods of these frequencies; longer ones are no time of any index."""


class Loc(ReadOnlyAttributes):
    """Selection by a mask or labels of rows, and labels of columns."""

    def __init__(self, owner: DataFrame | Series) -> None:
        self._owner: Any = owner

    def __getitem__(self, key: Any) -> Any:
        owner = self._owner
        if owner._view.finish is not None:  # an earlier assignment through this indexer
            return owner.loc[key]
        if owner._is_series or not isinstance(key, tuple):
            return rows_at(owner, key)
        if len(owner._view.index) > 1 and all(is_label(one, in_tuple=True) for one in key):
            # As in pandas the labels of a row come first, then those of a row and a column.
            try:
                return rows_at(owner, key)
            except UnknownLabel:
                if len(key) != 2 or owner._view.find(key[1]) is None:
                    raise
        if len(key) != 2:
            return rows_at(owner, key)
        rows, columns = key
        columns = column_labels(owner._view, columns(owner) if callable(columns) else columns)
        # A mask may be of a column that is not selected, which makes no difference to it.
        return rows_at(owner[columns], rows(owner) if callable(rows) else rows)

    def __setitem__(self, key: Any, value: Any) -> None:
        from accel_dask.client.frames.assignments import (
            assign_cells,
            assign_in_pandas,
            assign_rows,
        )

        warn_if_chained(sys.getrefcount(self._owner) - 2)  # this indexer, and the argument
        owner = self._owner
        parts = [one(owner) if callable(one) else one for one in _parts(key)]
        if owner._view.finish is not None:  # an earlier assignment through this indexer
            owner.loc[key] = value
            return
        if owner._is_series:
            is_done = len(parts) == 1 and assign_rows(owner, parts[0], value)
        else:
            is_one_column = len(parts) == 2 and is_label(parts[1])
            is_done = is_one_column and assign_cells(owner, parts[0], parts[1], value)
        if not is_done:
            assign_in_pandas(owner, key, value, by_label=True)

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise refuse("loc(axis=...)", "write .loc[rows, columns]")


def _parts(key: Any) -> tuple[Any, ...]:
    return key if isinstance(key, tuple) else (key,)


def is_label(key: Any, *, in_tuple: bool = False) -> bool:
    """Whether `key` is a label (`in_tuple`: of one level), and no selection of several."""
    several = Lazy | list | slice | tuple if in_tuple else Lazy | list | slice
    return not (isinstance(key, several) or callable(key) or getattr(key, "ndim", 0) > 0)


def rows_at(owner: Any, key: Any) -> Any:
    """What pandas' `owner.loc[key]` gives. One label is looked up at once, by a query: it gives a
    value, a row, or those rows that have it, as a frame to go on from.

    Raises:
        UnknownLabel: no row has it.
        UnsupportedOperation: the rows have no labels.
    """
    key = key(owner) if callable(key) and not isinstance(key, Lazy) else key
    if isinstance(key, Lazy):
        return owner._filtered(key)
    if is_whole_slice(key):
        return owner._like(owner._view)
    view = owner._ready("loc")
    if is_mask(key):
        from accel_dask.client.frames.finished import answered

        answer = answered(owner, "loc")
        if answer is not None:
            return answer.loc[key]
    key = labels_in(key)
    if isinstance(owner, Series) and owner._expr.dtype.kind is Kind.MAP:
        raise refuse("a value of a map by its key", VALUE_OF_MAP)
    if not view.index:
        raise refuse(
            "a lookup by label in rows that have none",
            "name the column that has the labels: df.set_index(name).loc[...], or compare: "
            "df[df[name] == value]",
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
    return _looked_up(owner, view, key)


def _looked_up(owner: Any, view: View, key: tuple[Any, ...], *, has_rows: bool = False) -> Any:
    """The value, row or rows (with `has_rows` always these) with the labels `key` of the first
    levels of the index, of which `slice(None)` stands for any."""
    what = key[0] if len(key) == 1 else key
    if len(key) > len(view.index):
        raise UnknownLabel(f"{what!r} has more labels than the index {_names(view)}")
    if any(not is_label(one) and not is_whole_slice(one) for one in key):
        raise refuse(
            "loc with several labels of one level among others",
            "look up one level after the other: .loc[:, label].loc[[...]]",
        )
    told = {place for place, one in enumerate(key) if is_label(one)}
    if not told:
        return owner._like(view)
    rest = tuple(item for place, item in enumerate(view.index) if place not in told)
    found, sample = _labelled(owner, view, key)
    if len(sample) == 1 and not (rest or has_rows):
        return sample.iloc[0]
    return owner._like(replace(found, index=rest or view.index))


def _labelled(owner: Any, view: View, key: tuple[Any, ...]) -> tuple[View, Any]:
    """The rows with the labels `key`, and the first two of them."""
    found = view.filtered(_is_at(view, key))
    sample = owner._like(found.limited(2)).compute()
    if not len(sample):
        what = key[0] if len(key) == 1 else key
        raise UnknownLabel(f"no row is labelled {what!r} in the index {_names(view)}")
    return found, sample


def group_at(owner: Any, keys: tuple[Item, ...], label: Any) -> Any:
    """The rows of `owner` whose `keys` have the value, or values, `label`."""
    view = owner._view
    by_key = replace(view, index=keys)
    found, _ = _labelled(owner, by_key, label if isinstance(label, tuple) else (label,))
    return owner._like(replace(found, index=view.index))


def cross_section(owner: Any, key: Any, level: Any) -> Any:
    """The rows that have the label `key`, or several, at the `level`, or levels, of the index."""
    if level is None:
        return rows_at(owner, key)
    view = owner._ready("xs")
    labels = key if isinstance(key, tuple) else (key,)
    wanted = dict(zip(_places(view, level), labels, strict=True))
    parts = tuple(wanted.get(place, slice(None)) for place in range(len(view.index)))
    return _looked_up(owner, view, parts, has_rows=True)


def _names(view: View) -> str:
    return ", ".join(repr(item.label) for item in view.index)


def _is_at(view: View, key: Sequence[Any]) -> Expr:
    """Whether a row has the labels `key` of the first levels."""
    tests = [
        _is(item, label) for item, label in zip(view.index, key, strict=False) if is_label(label)
    ]
    return tests[0] if len(tests) == 1 else call("and", dtypes.BOOL, *tests)


def _is(item: Item, label: Any) -> Expr:
    dtype = item.expr.dtype
    if dtype.kind is Kind.CATEGORY and not isinstance(label, str):
        import pandas as pd

        try:  # such as the interval that has the number
            code = pd.Index(dtype.categories).get_loc(label)
        except KeyError as error:
            raise UnknownLabel(f"{label!r} is none of the bins of {item.label!r}") from error
        return call("eq", dtypes.BOOL, item.expr, Literal(dtype, int(code)))
    return operations.is_in(item.expr, [label])


def _listed(view: View, keys: list[Any], owner: Any) -> View:
    """The rows with any of the labels `keys`, in the order of these."""
    if len(set(keys)) < len(keys):
        raise refuse("loc with a label twice", "name each label once")
    if not keys:
        return view.filtered(Literal(dtypes.BOOL, False))
    operands: list[Expr] = []
    for place, key in enumerate(keys):
        is_whole = isinstance(key, tuple) and len(view.index) > 1
        operands += (_is_at(view, key if is_whole else (key,)), literal(place))
    place_of = call("case", dtypes.INT, *operands, Literal(dtypes.NULL, None))
    found = view.filtered(call("notna", dtypes.BOOL, place_of))
    there = set(Series._of(owner._session, found.rows, None, place_of).unique())
    absent = [key for place, key in enumerate(keys) if place not in there]
    if absent:
        raise UnknownLabel(f"no row is labelled {absent} in the index {_names(view)}")
    return found.sorted([Key(place_of)])


def _between(view: View, key: slice) -> View:
    """The rows from one label to another, both included.

    Raises:
        UnsupportedOperation: rows in another order than that of their labels.
    """
    item = view.index[0]
    order = nodes.order_of(view.rows, declared=False)
    is_sorted = bool(order) and order[0].expr is item.expr
    if key.step is not None:
        raise refuse("loc with steps", "leave the step out")
    if not is_sorted and (order or not item.expr.dtype.is_time):
        raise refuse("a slice from label to label of rows in another order", "call .sort_index()")
    is_up = not is_sorted or order[0].is_ascending
    low, high = (key.start, key.stop) if is_up else (key.stop, key.start)
    for op, label in (("ge", low), ("le", high)):
        if label is not None:
            view = view.filtered(_compared(op, item.expr, label))
    return view


def _compared(op: str, expr: Expr, label: Any) -> Expr:
    """Whether `expr` is at least, or at most, `label`, with all of the period that this may be."""
    span = _span(label) if expr.dtype.is_time else None
    if span is None:
        return operations.compare(op, expr, literal(label))
    if op == "ge":
        return operations.compare("ge", expr, literal(span[0]))
    return operations.compare("lt", expr, literal(span[1]))


def _span(text: Any) -> tuple[str, str, str] | None:
    """The first instants of the period that `text` names, as `2024-03` a month, and of the next
    one, and its frequency; None: it names none."""
    if not isinstance(text, str):
        return None
    import pandas as pd

    try:
        period = pd.Period(text)
    except ValueError:
        return None
    return str(period.start_time), str((period + 1).start_time), period.freqstr


def is_long_period(text: Any) -> bool:
    """Whether `text` names a month or a longer time, which is never the label of one instant."""
    span = _span(text)
    return span is not None and span[2][0] in "MQY"


def _period(key: Any, item: Item, owner: Any) -> Expr | None:
    """Whether a row is of the period that the text `key` names, if pandas takes it for one: if it
    is longer than what the times of the index are told apart by."""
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


def _places(view: View, level: Any) -> list[int]:
    """The places of the levels of the index that `level`, a place, a name or a list of them, means.

    Raises:
        UnknownLabel: there is none such.
        UnsupportedOperation: the rows have no index.
    """
    if not view.index:
        raise refuse("a level of the index of rows that have none", "name a column")
    names: list[Hashable] = [item.label for item in view.index]
    count, places = len(names) + view.has_row_level, []
    for one in level if isinstance(level, list | tuple) else [level]:
        if one in names:
            places.append(names.index(one))
        elif isinstance(one, int) and -count <= one < count:
            places.append(one % count)
        else:
            raise UnknownLabel(f"no level {one!r} in the index {_names(view)}")
    return places


def index_items(view: View, level: Any) -> tuple[Item, ...]:
    """Some levels of the index.

    Raises:
        UnsupportedOperation: one of them is the number of the row.
    """
    places = _places(view, level)
    if len(view.index) in places:
        raise refuse("the number of the row, which rows do not have here,", "name another level")
    return tuple(view.index[place] for place in places)


def without_levels(view: View, level: Any = None) -> View:
    """Without the index, or some levels of it."""
    gone = range(len(view.index) + 1) if level is None else _places(view, level)
    kept = tuple(item for place, item in enumerate(view.index) if place not in gone)
    has_row_level = view.has_row_level and bool(kept) and len(view.index) not in gone
    return replace(view, index=kept, has_row_level=has_row_level)


def levels_as_columns(view: View, level: Any = None) -> View:
    """With the index, or some levels of it, as the first columns."""
    if not view.index:
        return view
    moved = view.index if level is None else index_items(view, level)
    taken = {item.label for item in view.columns}
    for item in moved:
        if item.label in taken:
            raise UnsupportedOperation(f"reset_index: there is a column {item.label!r} already")
    items = tuple(Item("index" if item.label is None else item.label, item.expr) for item in moved)
    kept = tuple(item for item in view.index if item not in moved)
    return replace(replace(view, index=items).flat(), index=kept)

"""What rows are grouped by: columns, levels of the index, and times cut into bins."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Hashable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from accel_dask.client.frames.labels import index_items
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.groups.cutting import epochs_of, pinned
from accel_dask.client.lowering import dtypes, frequencies, operations
from accel_dask.client.lowering.expressions import Expr, call, literal
from accel_dask.client.lowering.frequencies import Frequency
from accel_dask.client.lowering.view import Item, View, key_expr, meeting, not_aligned
from accel_dask.client.unsupported import only_one, refuse
from accel_dask.errors import UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.frames.frame import DataFrame


@dataclass(frozen=True, slots=True)
class Bins:
    """A column or a level of the index, cut into bins of time if there is a frequency."""

    key: Hashable = None
    freq: Any = None
    level: Any = None


@dataclass(frozen=True, slots=True)
class GroupKeys:
    """What is grouped by, and how."""

    items: tuple[Item, ...]
    frequency: Frequency | None = None
    """Frequency of the only key: empty bins in between are shown, too."""
    sort: bool = True
    """Whether groups come in the order of their keys."""
    dropna: bool = True
    """Whether rows whose key is missing are left out."""
    as_index: bool = True
    """Whether aggregates have the keys as their index, rather than as columns."""
    is_resampled: bool = False
    """Whether `resample` made the groups."""
    columns: frozenset[Hashable] = frozenset()
    """Labels of the columns that are keys as they stand, and so no values of the groups."""


def keys_of(frame: DataFrame, by: Any, level: Any = None, **how: Any) -> GroupKeys:
    """The keys that `by`, a label, a column, a Grouper or a list of them, means; or `level`, one or
    several levels of the index. `how`: the rest of `GroupKeys`.

    Raises:
        UnknownColumn, AlignmentError, UnsupportedOperation: there is none such.
    """
    only_one("groupby", by=by, level=level)
    if level is not None:
        return GroupKeys(index_items(frame._view, level), **how)
    is_local = hasattr(by, "__array__") and not hasattr(by, "_view")
    is_labels = is_local and type(by).__name__ in {"Index", "ndarray"}
    listed = list(by) if isinstance(by, list) or is_labels else [by]
    if not listed or by is None:
        raise UnsupportedOperation("groupby needs a key: groupby('name'), or groupby(level=0)")
    listed = [_bins_of(one) for one in listed]
    if not isinstance(by, list | Bins) and isinstance(listed[0], Bins) and by.freq is None:
        how["sort"] = by.sort  # as in pandas, the option of a single Grouper decides
    items = [_key(frame, one) for one in listed]
    taken = frozenset(
        item.label
        for one, item in zip(listed, items, strict=True)
        if (column := frame._view.find(item.label)) is not None
        and (not isinstance(one, Series) or column.expr is item.expr)
    )
    frequency = None
    if len(listed) == 1 and isinstance(listed[0], Bins) and listed[0].freq is not None:
        frequency = frequencies.parse(_freq_text(listed[0].freq))
    return GroupKeys(tuple(items), frequency, columns=taken, **how)


def _key(frame: DataFrame, by: Any) -> Item:
    from accel_dask.client.columns.datetimes import local

    view = frame._view
    if isinstance(by, Series):
        if meeting(view.rows, by._view.rows, by._expr) is not view.rows:
            raise not_aligned("groupby")
        return Item(by.name, key_expr(by._expr, "groupby"))
    if isinstance(by, Lazy):
        by._ready("groupby")
        raise refuse("groupby by a whole frame", "name columns of it")
    if isinstance(by, Bins):
        item = _binned(view, by)
        if by.freq is None:
            return item
        if not item.expr.dtype.is_time:
            raise refuse(f"Grouper(freq=...) on a {item.expr.dtype.kind} column", "use a time")
        frequency = frequencies.parse(_freq_text(by.freq))
        is_zoned = item.expr.dtype.kind is dtypes.Kind.TIMESTAMPTZ
        zone = frequencies.zone_of_bins(frequency, item.expr.dtype.zone) if is_zoned else ""
        clock = local(item.expr, zone)
        if clock.dtype.kind is dtypes.Kind.DATE:
            clock = call("cast", dtypes.TIMESTAMP, clock)
        label = frequencies.bin_label(clock, frequency, _first_of(frame))
        if is_zoned:
            label = call("timezone", item.expr.dtype, label, options=(zone,))
        return Item(item.label, label)
    if callable(by) or isinstance(by, Mapping) or hasattr(by, "__array__"):
        raise refuse(
            "groupby by a function, dict or local values", "compute the key as a column first"
        )
    item = _found(view, by)
    return Item(item.label, key_expr(item.expr, "groupby"))


def _first_of(frame: DataFrame) -> Callable[[Expr], Expr]:
    """Asks for the least value of times of `frame`, from which some bins are counted, and pins what
    is made of it to the epoch that told it."""

    def ask(times: Expr) -> Expr:
        told = Series._of(frame._session, frame._view.rows, None, times).agg(["min"]).compute()
        first = literal(told["min"])
        if first.value is None:  # no row is put into a bin
            first = literal(dt.datetime(1970, 1, 1))  # noqa: DTZ001 - as the clock shows it
        return pinned(operations.time_literal(first, times.dtype), epochs_of(told))

    return ask


def _bins_of(by: Any) -> Any:
    """Return pandas' `Grouper` as `Bins`, and any other key as it is.

    Raises:
        UnsupportedOperation: it has an option that moves or labels the bins differently.
    """
    import pandas as pd

    if not isinstance(by, pd.Grouper):
        return by
    usual = pd.Grouper(key=by.key, freq=by.freq)
    for option in ("closed", "label", "origin", "offset", "convention", "dropna"):
        if getattr(by, option, None) != getattr(usual, option, None):
            raise refuse(f"Grouper({option}=...)", "pass only key or level, and freq")
    only_one("Grouper", key=by.key, level=by.level)
    return Bins(by.key, by.freq, by.level)


def _binned(view: View, bins: Bins) -> Item:
    if bins.key is not None:
        return _found(view, bins.key)
    levels = view.index if bins.level is None else index_items(view, bins.level)
    if len(levels) != 1:
        raise refuse("a Grouper without a key", "name the time: Grouper(key='ts', freq='D')")
    return levels[0]


def _found(view: View, label: Hashable) -> Item:
    """A column, or else a part of the index."""
    return view.find(label) or view.find_in_index(label) or view.get(label)


def _freq_text(freq: Any) -> str:
    return str(getattr(freq, "freqstr", freq))

"""Grouping keys: columns, index levels and time bins."""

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
from accel_dask.client.lowering.view import Item, View, aligned_rows, key_expr, not_aligned
from accel_dask.client.unsupported import only_one, refuse
from accel_dask.errors import UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.frames.frame import DataFrame


@dataclass(frozen=True, slots=True)
class Bins:
    """A grouping key from a `Grouper`. It names a column or level, and can have a frequency."""

    key: Hashable = None
    freq: Any = None
    level: Any = None


@dataclass(frozen=True, slots=True)
class GroupKeys:
    """The keys and options of a grouping."""

    items: tuple[Item, ...]
    frequency: Frequency | None = None
    """The frequency of the time bins. It is set only if time bins are the sole grouping key.

    When it is set, the result also has a row for each bin that contains no data.
    """
    sort: bool = True
    """Whether the groups are sorted by key."""
    dropna: bool = True
    """Whether rows with a missing key are dropped."""
    as_index: bool = True
    """Whether the group keys become the result's index rather than columns."""
    is_resampled: bool = False
    """Whether `resample` created the groups."""
    columns: frozenset[Hashable] = frozenset()
    """The labels of the columns that are grouping keys. These columns are not aggregated."""


def keys_of(frame: DataFrame, by: Any, level: Any = None, **how: Any) -> GroupKeys:
    """Resolve `by` or `level` to grouping keys.

    `by` is a label, a series, a `Grouper` or a list of these. `how` holds the other fields of
    `GroupKeys`.

    Raises:
        UnknownColumn: If a label does not exist.
        AlignmentError: If a series in `by` does not have the same rows as `frame`.
        UnsupportedOperation: If a key has an unsupported type.
    """
    only_one("groupby", by=by, level=level)
    if level is not None:
        return GroupKeys(index_items(frame._view, level), **how)
    is_local = hasattr(by, "__array__") and not hasattr(by, "_view")
    is_labels = is_local and type(by).__name__ in {"Index", "ndarray"}
    listed = list(by) if isinstance(by, list) or is_labels else [by]
    if not listed or by is None:
        raise UnsupportedOperation(
            "groupby requires a key, as in groupby('name') or groupby(level=0)."
        )
    listed = [_bins_of(one) for one in listed]
    if not isinstance(by, list | Bins) and isinstance(listed[0], Bins) and by.freq is None:
        how["sort"] = by.sort  # As in pandas, a single Grouper's option takes precedence.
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
        if aligned_rows(view, by._view) is not view.rows:
            raise not_aligned("groupby")
        return Item(by.name, key_expr(by._expr, "groupby"))
    if isinstance(by, Lazy):
        by._sql_view("groupby")
        raise refuse(
            "Calling groupby() with a whole frame as the key", "Pass column labels instead."
        )
    if isinstance(by, Bins):
        item = _binned(view, by)
        if by.freq is None:
            return item
        if not item.expr.dtype.is_time:
            raise refuse(
                f"Using Grouper(freq=...) on a column of type {item.expr.dtype.kind}",
                "Use a date or timestamp column.",
            )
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
            "Calling groupby() with a function, dict or local array as the key",
            "Compute the key as a column first.",
        )
    item = _column_or_level(view, by)
    return Item(item.label, key_expr(item.expr, "groupby"))


def _first_of(frame: DataFrame) -> Callable[[Expr], Expr]:
    """Return a function that finds the earliest value of a timestamp expression in `frame`.

    With a frequency such as `2W`, the first bin is placed according to the earliest timestamp. The
    function runs a query and returns that timestamp as a literal. Any query that uses the literal
    then reads the same snapshot (epoch), because another snapshot could start earlier.
    """

    def query_earliest(times: Expr) -> Expr:
        minimum = Series._of(frame._session, frame._view.rows, None, times).agg(["min"]).compute()
        first = literal(minimum["min"])
        if first.value is None:  # There are no rows to bin, so any origin works.
            first = literal(dt.datetime(1970, 1, 1))  # noqa: DTZ001 - local wall-clock time
        return pinned(operations.time_literal(first, times.dtype), epochs_of(minimum))

    return query_earliest


def _bins_of(by: Any) -> Any:
    """Convert a pandas `Grouper` to `Bins`, and return any other key unchanged.

    Raises:
        UnsupportedOperation: If the Grouper has an option that shifts or relabels the bins.
    """
    import pandas as pd

    if not isinstance(by, pd.Grouper):
        return by
    usual = pd.Grouper(key=by.key, freq=by.freq)
    for option in ("closed", "label", "origin", "offset", "convention", "dropna"):
        if getattr(by, option, None) != getattr(usual, option, None):
            raise refuse(f"Grouper({option}=...)", "Pass only the arguments key, level and freq.")
    only_one("Grouper", key=by.key, level=by.level)
    return Bins(by.key, by.freq, by.level)


def _binned(view: View, bins: Bins) -> Item:
    if bins.key is not None:
        return _column_or_level(view, bins.key)
    levels = view.index if bins.level is None else index_items(view, bins.level)
    if len(levels) != 1:
        raise refuse(
            "Using a Grouper that does not identify exactly one column or index level",
            "Name the timestamp column: Grouper(key='ts', freq='D').",
        )
    return levels[0]


def _column_or_level(view: View, label: Hashable) -> Item:
    """Return the column named `label`. If there is none, return the index level of that name."""
    return view.find(label) or view.find_in_index(label) or view.get(label)


def _freq_text(freq: Any) -> str:
    return str(getattr(freq, "freqstr", freq))

"""An instance of every public client class, paired with its pandas counterpart.

Code that runs on both must either give pandas' result in the client or be rejected by it.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import local_session, same

import accel_dask.client.pandas as apd
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.lowering.nodes import order_of
from accel_dask.client.results.running import InterruptibleQuery
from accel_dask.errors import ClientError

ROWS: Final = pd.DataFrame(
    {
        "row": range(10),
        "k": list("bacabcbacb"),
        "g": [2, 1, 1, 1, 2, 2, 2, 1, 1, 2],
        "i": [3, 1, 4, 1, 5, 9, 3, 6, 5, 2],
        "f": [2.25, None, -1.5, None, None, 8.75, 2.25, 0.0, 31.5, 0.5],
        "s": [" a-B ", "a-b-c", None, "A.b", "-12", "a b  c", "", "ab, ba", "12", "a-B"],
        "t": pd.date_range("2024-02-27 01:20", periods=10, freq="17h", unit="us"),
    }
)
_NESTED: Final = pa.table(
    {
        "l": [[n, n + 1, 7][: n % 4] for n in range(10)],
        "r": [{"a": n, "b": str(n)} for n in range(10)],
    }
)
SUBJECTS: Final[Mapping[str, tuple[str, ...]]] = {
    "DataFrame": ("df[['g', 'i', 'f']]", "df.groupby(['k', 'row'])[['g', 'i', 'f']].max()"),
    "Series": ("df.f", "df.groupby(['k', 'g']).i.sum()"),
    "DataFrameGroupBy": ("df[['k', 'i', 'f']].groupby('k')",),
    "SeriesGroupBy": ("df.groupby('k').f",),
    "Resampler": (
        "df[['t', 'i', 'f']].resample('2D', on='t')", "df.set_index('t').f.resample('D')",
    ),
    "Rolling": ("df.f.rolling(3, min_periods=1)", "df[['i', 'f']].expanding()"),
    "str": ("df.s.str", "df.s.str.split('-').str"),
    "dt": ("df.t.dt", "df.t.dt.tz_localize('UTC').dt"),
    "list": ("df.l.list",),
    "struct": ("df.r.struct",),
    "module": ("pd",),
    "Finished": (
        "df.set_index('t')[['g', 'i', 'f']].resample('D').max()",
        "df.set_index('t').f.resample('D').max()",
    ),
    "indexer": ("df[['g', 'i', 'f']].loc", "df[['i', 'f']].sum().iloc"),
}  # fmt: skip
"""Expressions for objects of each kind, in which `df` is `ROWS`."""


@dataclass(frozen=True)
class Outcome:
    """The value that some code returned or the error that it raised."""

    value: Any = None
    error: Exception | None = None
    is_ordered: bool = True
    has_index: bool = True

    @property
    def is_refused(self) -> bool:
        return isinstance(self.error, ClientError)


@dataclass(frozen=True)
class Sides:
    """The variables that code sees with the client and with pandas."""

    ours: dict[str, Any]
    theirs: dict[str, Any]


@contextmanager
def both_sides() -> Iterator[Sides]:
    """Yield the variables for both sides, with `ROWS` in memory and query results cached."""
    session, transport = local_session()
    table = pa.Table.from_pandas(ROWS)
    for name in _NESTED.column_names:
        table = table.append_column(name, _NESTED[name])
    transport.put("t", table, ("row",), loaded=True)
    query = transport.query
    cached = cache(lambda sql: query(sql, timeout_ms=0, headers={}, name=""))
    transport.query = lambda sql, **_: cached(sql)
    local = ROWS.join(_NESTED.to_pandas(types_mapper=pd.ArrowDtype))
    with session, pytest.MonkeyPatch.context() as patch:
        patch.setitem(apd._DEFAULT, "session", session)
        patch.setattr(
            InterruptibleQuery, "_watch", lambda _, work: work()
        )  # This saves one thread per query.
        yield Sides(
            {"df": session.table("t").sort_values("row"), "pd": apd, "np": np, "pandas": pd},
            {"df": local, "pd": pd, "np": np, "pandas": pd},
        )


def outcome_of(run: Callable[[], Any]) -> Outcome:
    """Run code and compute its result. Group-bys and windows are reduced with `max`."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            return _computed(run())
        except Exception as error:  # noqa: BLE001 - the error is the outcome
            return Outcome(error=error)


def _computed(value: Any) -> Outcome:
    if not isinstance(value, Lazy | pd.DataFrame | pd.Series | pd.Index | np.ndarray | np.generic):
        is_groups = type(value).__module__.startswith(_GROUP_MODULES)
        value = value.max() if is_groups else value
    if not isinstance(value, Lazy):
        return Outcome(value)
    view = value._view
    is_finished = view.finish is not None
    return Outcome(
        value.compute(),
        is_ordered=is_finished or bool(order_of(view.rows, declared=False)),
        has_index=is_finished or bool(view.index),
    )


_GROUP_MODULES: Final = (
    "accel_dask.client.groups", "pandas.api.typing",
    "pandas.core.groupby", "pandas.core.resample", "pandas.core.window",
)  # fmt: skip


def fault(ours: Outcome, theirs: Outcome) -> str:
    """Describe how `ours` is wrong, or return an empty string if it matches or is a rejection."""
    if ours.is_refused:
        return ""
    if ours.error is not None:
        is_alike = isinstance(ours.error, type(theirs.error))
        return "" if is_alike else f"raises {ours.error!r}; pandas: {theirs.error!r}"
    if theirs.error is not None:
        return f"is accepted; pandas raises {theirs.error!r}"
    try:
        _assert_same(ours, theirs.value)
    except AssertionError, AttributeError, TypeError, ValueError:
        return f"gives\n{ours.value!r}\npandas:\n{theirs.value!r}"
    return ""


def _assert_same(ours: Outcome, expected: Any) -> None:
    found = ours.value
    if isinstance(expected, tuple):
        for one, other in zip(found, expected, strict=True):
            _assert_same(_computed(one), other)
    elif isinstance(expected, pd.DataFrame | pd.Series):
        if len(found) and type(found) is type(expected) and found.equals(expected):
            assert [one.names for one in found.axes] == [one.names for one in expected.axes]
            assert found.ndim == 2 or found.name == expected.name
            return
        if (
            len(expected)
            and expected.index.nlevels == found.index.nlevels + 1
            and expected.index.names[-1] is None
        ):
            expected = expected.droplevel(-1)  # The client has no row labels.
        has_index = bool(len(expected)) and (ours.has_index or expected.index.names != [None])
        same(_plain(found), _plain(expected), ordered=ours.is_ordered, index=has_index)
    elif np.ndim(expected):
        same(pd.Series(list(found)), pd.Series(list(expected)), ordered=False, index=False)
    else:
        same(found, expected)


def _plain(values: Any) -> Any:
    """Return `values` without Arrow's types, and with lists and dicts as strings."""

    def column(one: pd.Series) -> pd.Series:
        if one.dtype != object and not isinstance(one.dtype, pd.ArrowDtype):
            return one
        cells = [cell.tolist() if isinstance(cell, np.ndarray) else cell for cell in one.tolist()]
        shown = [str(cell) if isinstance(cell, list | dict) else cell for cell in cells]
        return pd.Series(shown, one.index, object, one.name)

    if values.ndim == 1:
        return column(values)
    values = values.copy()
    for place in range(values.shape[1]):
        values.isetitem(place, column(values.iloc[:, place]))
    return values

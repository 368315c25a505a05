"""A lazy, pandas-like client. Each frame compiles to one SQL query with a row limit.

The examples in the client's docstrings use the two small datasets below. Both are sorted here,
because rows have no order in SQL. The examples connect with `strict=True`, so every result comes
from one SQL query, and its rows are numbered from 0 unless it has an index. Without `strict`, the
rows of such small datasets would keep their original index labels after a filter or sort, as they
do in pandas.

Examples:
    >>> import accel_dask.client.pandas as pd
    >>> from accel_dask.client import connect
    >>> session = connect(strict=True)
    >>> orders = session.table("orders").sort_values("id")
    >>> orders.compute()
       id  city  amount              placed
    0   1  Oslo    10.0 2025-01-30 09:15:00
    1   2  Rome    25.0 2025-01-31 18:40:30
    2   3  Oslo     NaN 2025-02-01 07:05:00
    3   4  Rome    40.0 2025-02-01 12:00:00
    4   5  Oslo    15.0 2025-02-03 23:30:00
    >>> cities = session.table("cities").sort_values("city")
    >>> cities.compute()
       city    code            tags                  location
    0  Lima  PE-LIM         [coast]  {'lat': -12, 'lon': -77}
    1  Oslo   NO-03  [coast, fjord]    {'lat': 60, 'lon': 11}
    2  Rome   IT-62              []    {'lat': 42, 'lon': 12}
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pandas import Grouper, NamedAgg

    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.frames.series import Series
    from accel_dask.client.options import Fallback, Options
    from accel_dask.client.results.batches import BatchResult
    from accel_dask.client.results.provenance import Provenance
    from accel_dask.client.session import Session, connect

__all__ = [
    "BatchResult",
    "DataFrame",
    "Fallback",
    "Grouper",
    "NamedAgg",
    "Options",
    "Provenance",
    "Series",
    "Session",
    "connect",
]

# These names are imported on first use, because the command line and the drivers need only the
# transport and not the frame compiler.
_MODULES = {
    "BatchResult": "results.batches",
    "DataFrame": "frames.frame",
    "Fallback": "options",
    "Grouper": "pandas",
    "NamedAgg": "pandas",
    "Options": "options",
    "Provenance": "results.provenance",
    "Series": "frames.series",
    "Session": "session",
    "connect": "session",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

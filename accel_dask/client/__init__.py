"""A lazy, pandas-like client: `connect()`, then frames that compile to one bounded query each."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pandas import Grouper, NamedAgg

    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.frames.series import Series
    from accel_dask.client.options import Fallback, Options
    from accel_dask.client.results.provenance import Provenance
    from accel_dask.client.session import Session, connect

__all__ = [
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

# Imported when first used: the command line needs the transport alone, not the compiler of frames.
_HOMES = {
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
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(importlib.import_module(f"{__name__}.{_HOMES[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

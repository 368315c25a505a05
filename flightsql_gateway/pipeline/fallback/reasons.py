"""Determines which errors justify running a query on a fallback engine."""

from __future__ import annotations

from accel_dask.errors import (
    AccelError,
    LimitExceeded,
    NotResident,
    ResourceExhausted,
    RoutingError,
)
from accel_dask.model.datasets.fallback import FallbackReason


def reason_of(error: AccelError) -> FallbackReason | None:
    """Return the fallback reason that corresponds to `error`.

    Return None if a fallback would not help or is not allowed.
    """
    if isinstance(error, NotResident):
        return FallbackReason.MISS
    if not error.falls_back and not isinstance(error, RoutingError):
        return None
    if isinstance(error, ResourceExhausted):
        return FallbackReason.OVERLOAD
    if isinstance(error, LimitExceeded):
        return FallbackReason.BREACH
    return FallbackReason.ERROR if isinstance(error, RoutingError) else None

"""Limits that a client sets in request headers. They can only lower the tenant's limits."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.tenant import Quota

RequestedLimits = tuple[tuple[str, int], ...]
"""The requested limits, as pairs of a `Quota` field name and a value. The pairs are in the same
order as `LIMITS`.
"""

PREFIX: Final = "x-accel-"
LIMITS: Final = (
    "deadline_ms",
    "max_cpu_ms",
    "max_scan_rows",
    "max_scan_bytes",
    "max_gather_rows",
    "max_gather_bytes",
    "max_result_rows",
    "max_result_bytes",
)
_BY_HEADER: Final = {PREFIX + name.replace("_", "-"): name for name in LIMITS}
_LIMITING: Final = (PREFIX + "max-", PREFIX + "deadline", PREFIX + "timeout")
_MAX_DIGITS: Final = 18


def read_limits(headers: Mapping[str, Iterable[str]]) -> RequestedLimits:
    """Parse the limits in the headers of a request.

    Raises:
        InvalidQuery: If a limit is unknown or its value is not a positive integer.
    """
    requested: dict[str, int] = {}
    for header, values in headers.items():
        key = header.lower()
        name = _BY_HEADER.get(key)
        if name is not None:
            for value in values:
                requested[name] = min(_number(key, value), requested.get(name, 10**_MAX_DIGITS))
        elif key.startswith(_LIMITING):
            raise InvalidQuery(
                f"The request header {key[:60]} is not a known limit. Supported limits: "
                f"{', '.join(_BY_HEADER)}."
            )
    return tuple((name, requested[name]) for name in LIMITS if name in requested)


def _number(key: str, value: str) -> int:
    if not (value.isascii() and value.isdecimal() and len(value) <= _MAX_DIGITS and int(value)):
        raise InvalidQuery(f"Header {key} must be a positive integer, not {value[:30]!r}.")
    return int(value)


def lowered(quota: Quota, requested: RequestedLimits) -> Quota:
    """Return `quota` with the requested limits applied. A request can only lower a limit."""
    if not requested:
        return quota
    lower = {name: value for name, value in requested if value < getattr(quota, name)}
    return replace(quota, **lower)


def lowered_at_engine(quota: Quota, requested: RequestedLimits) -> Quota:
    """Return `quota` with the client's requested limits applied to fallback queries.

    Only the limits on rows and bytes are affected, and they can only decrease.
    """
    wanted, rows, size = dict(requested), quota.fallback_max_rows, quota.fallback_max_bytes
    return replace(
        quota,
        fallback_max_rows=min(rows, wanted.get("max_result_rows", rows)),
        fallback_max_bytes=min(size, wanted.get("max_result_bytes", size)),
    )


def limit_origin(quota: Quota, requested: RequestedLimits, name: str, tenant: str) -> str:
    """Return a phrase that says who set the limit `name`: the client or the tenant's quota.

    The phrase is the end of an error message, and includes the final period.
    """
    value = dict(requested).get(name)
    if value is not None and value < getattr(quota, name):
        return f"the limit that the client set ({PREFIX}{name.replace('_', '-')})."
    return (
        f"the limit of tenant {tenant} ({name}). An administrator can raise it with `accel-dask "
        f"tenant quota {tenant} {name}=NUMBER`."
    )

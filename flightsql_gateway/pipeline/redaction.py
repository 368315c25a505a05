"""Rewrites the error messages for a restricted user, so that they do not reveal hidden data."""

from __future__ import annotations

from typing import Final

from accel_dask import errors
from accel_dask.errors import AccelError

_PUBLIC: Final = frozenset([
    errors.InvalidQuery, errors.UnknownTable, errors.UnsupportedQuery, errors.ReadOnly,
    errors.TextLimit, errors.RowLimit, errors.ByteLimit, errors.CpuLimit, errors.MemoryLimit,
    errors.DeadlineExceeded, errors.QueryCancelled, errors.Unauthenticated, errors.PermissionDenied,
    errors.ResourceExhausted, errors.GatewayShuttingDown,
])  # fmt: skip
"""The errors that are shown in full to a restricted user.

Their messages describe only the statement, its visible rows and its limits. The messages of other
errors can quote row counts, shards, files or the names of hidden datasets.
"""


def redact(error: AccelError, *, has_tried_fallback: bool) -> None:
    """Replace the message of `error` with a generic one if it could reveal hidden data.

    The message is always replaced if the query tried a fallback engine.
    """
    if type(error) in _PUBLIC and not has_tried_fallback:
        return
    summary = " ".join((type(error).__doc__ or "").split("\n\n")[0].split())
    error.args = (f"{summary} {error.advice} The tenant's administrators can see the details.",)

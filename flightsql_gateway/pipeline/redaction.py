"""Rewrites the error messages for a restricted user, so that they do not reveal hidden data."""

from __future__ import annotations

import re
from typing import Final

from accel_dask import errors
from accel_dask.errors import AccelError
from accel_dask.sql.frontends.raised_errors import without_details
from flightsql_gateway.pipeline.requests.query import Query

_ABOUT_REQUEST: Final = frozenset([
    errors.ReadOnly, errors.RowLimit, errors.ByteLimit, errors.CpuLimit, errors.MemoryLimit,
    errors.DeadlineExceeded, errors.QueryCancelled, errors.Unauthenticated, errors.PermissionDenied,
    errors.ResourceExhausted, errors.GatewayShuttingDown,
])  # fmt: skip
"""The errors whose messages describe only the request and its limits.

The messages of other errors can quote row counts, shards, files or the names of hidden datasets.
"""
_ABOUT_STATEMENT: Final = frozenset(
    [errors.InvalidQuery, errors.UnknownTable, errors.UnsupportedQuery, errors.TextLimit]
)
"""The errors whose messages can quote the statement's SQL, its tables and their values.

They are shown in full only if the statement was not rewritten to apply grants or views.
"""
_RUN_TIME_ERRORS: Final = {
    "by zero": "The query failed because of a division by zero. Use NULLIF on the divisor.",
    "out of range|overflow|digit": "A value is out of range for its type. Cast it to a wider type.",
    "more than one row": "A scalar subquery returned more than one row. Add an aggregate to it.",
    "convert|conversion|parse|format": "The query could not convert a value to the required type. "
    "Check its literals and casts, or use TRY_CAST.",
    "": "The query failed. Check its column names, literals and patterns, or use TRY.",
}
"""The messages for a statement that failed only on the real tables, by a pattern in the original.

The messages contain the words from which PostgreSQL's SQLSTATE is derived.
"""
_QUOTED: Final = re.compile(r"""(?<!\w)(['"]).*\1""", re.DOTALL)


def redact(error: AccelError, query: Query, *, has_tried_fallback: bool) -> None:
    """Replace the message of `error` with a generic one if it could reveal hidden data.

    The message is replaced regardless of the error's class if `query` tried a fallback engine.
    The caller of an endpoint learns nothing about the statement, even if it is granted its tables.
    """
    kind, is_hidden = type(error), query.principal.hides_statement
    is_own = kind in _ABOUT_STATEMENT and not query.is_protected and not is_hidden
    is_harmless = (kind in _ABOUT_REQUEST or is_own) and not has_tried_fallback
    if is_harmless or (error.is_public and not is_hidden):
        return
    if is_hidden and kind in _ABOUT_STATEMENT:
        message = f"Endpoint {query.principal.endpoint} failed."
    elif kind is errors.InvalidQuery and query.authorization and not has_tried_fallback:
        message = without_details(error, query.authorization.statement) or _run_time_message(error)
    elif kind is errors.UnsupportedQuery and query.is_protected:
        message = "A construct or value in the query, such as a time zone, is not supported."
    else:
        summary = " ".join((kind.__doc__ or "").split("\n\n")[0].split())
        message = f"{summary} {error.advice}"
    error.args = (f"{message} The tenant's administrators can see the details.",)
    error.public()


def _run_time_message(error: AccelError) -> str:
    words = _QUOTED.sub("", str(error).lower())  # A quoted value must not choose the message.
    return next(text for pattern, text in _RUN_TIME_ERRORS.items() if re.search(pattern, words))

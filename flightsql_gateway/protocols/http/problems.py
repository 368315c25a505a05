"""Converts errors to HTTP statuses and problem details (RFC 9457)."""

from __future__ import annotations

import logging
import math
from typing import Final

import msgspec
from starlette.responses import Response

from accel_dask import errors
from accel_dask.errors import AccelError
from flightsql_gateway.protocols.http.messages import Position, Problem

log = logging.getLogger(__name__)

MEDIA_TYPE: Final = "application/problem+json"
_CLIENT_CLOSED: Final = 499
"""The status that nginx logs for a client that has disconnected."""
STATUSES: Final[dict[type[AccelError], int]] = {
    errors.QueryError: 400,
    errors.ConfigError: 400,
    errors.Unauthenticated: 401,
    errors.PermissionDenied: 403,
    errors.UnknownTable: 404,
    errors.NotResident: 409,
    errors.EpochRetired: 410,
    errors.TextLimit: 413,
    errors.LimitExceeded: 422,
    errors.NotPortable: 422,
    errors.QuotaExceeded: 422,
    errors.LoadError: 422,
    errors.ResourceExhausted: 429,
    errors.QueryCancelled: _CLIENT_CLOSED,
    errors.EngineFailed: 502,
    errors.EngineDisagrees: 502,
    errors.WaitTimedOut: 504,
}
"""The status of each error class and its subclasses.

Any other error has the status 503 if it is retryable, and otherwise 500.
"""


def problem_of(error: BaseException) -> Problem:
    """Describe `error` for a client. An unexpected error is logged, and its text is not shown."""
    if not isinstance(error, AccelError):
        log.error("An HTTP request failed unexpectedly.", exc_info=error)
        error = AccelError("Internal error. The gateway's log has the details.")
    statuses = (STATUSES[kind] for kind in type(error).__mro__ if kind in STATUSES)
    status = next(statuses, 503 if error.retryable else 500)
    position = error.position if isinstance(error, errors.QueryError) else None
    return Problem(
        title=error.code.replace("_", " ").capitalize(),
        status=error.status if isinstance(error, errors.InvalidRequest) else status,
        detail=str(error).encode(errors="replace").decode(),
        code=error.code,
        retryable=error.retryable,
        query_id=error.query_id,
        retry_after_ms=error.retry_after_ms if isinstance(error, errors.ResourceExhausted) else 0,
        position=Position(*position) if position else None,
    )


def problem_response(error: BaseException) -> Response:
    """Return the response that reports `error`."""
    problem = problem_of(error)
    headers = {"cache-control": "no-store"}
    if problem.status in {429, 503}:
        headers["retry-after"] = str(max(math.ceil(problem.retry_after_ms / 1000), 1))
    elif problem.status == 401:
        headers["www-authenticate"] = "Bearer"
    return Response(msgspec.json.encode(problem), problem.status, headers, MEDIA_TYPE)
